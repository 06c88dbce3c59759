//! A reader that counts what it takes, within limits.

use std::error::Error;
use std::io::{self, Read};

use mgmt_engine::resource::Fault;

use crate::kinds::archive::member::RawMember;

const TRUNCATED: &str = "the archive is truncated";

/// Receives a member, and reads as much of its contents as it needs.
pub(super) type MemberVisitor<'a> = &'a mut dyn FnMut(&RawMember, &mut dyn Read) -> Result<(), Fault>;

/// A readable fault for a read error.
pub(super) fn read_fault(error: &io::Error) -> Fault {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => Fault::new(TRUNCATED),
        _ => Fault::new(format!("cannot read the archive: {error}")),
    }
}

/// Each decoder has its own words for input that ends early.
fn name_truncation(error: io::Error) -> io::Error {
    let outermost: &(dyn Error + 'static) = &error;
    let is_truncated = std::iter::successors(Some(outermost), |&error| error.source())
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::UnexpectedEof);
    if is_truncated { io::Error::new(io::ErrorKind::UnexpectedEof, TRUNCATED) } else { error }
}

/// Limits the total number of decoded bytes, and ends the reading when `stopped` returns true.
pub(crate) struct ReadLimit {
    bytes_left: std::cell::Cell<u64>,
    bytes_max: u64,
    stopped: Box<dyn Fn() -> bool>,
}

impl ReadLimit {
    pub(crate) fn new(bytes_max: u64, stopped: impl Fn() -> bool + 'static) -> Self {
        Self { bytes_left: bytes_max.into(), bytes_max, stopped: Box::new(stopped) }
    }

    /// Wraps a stream so that its bytes count.
    pub(crate) fn wrap<R: Read>(&self, stream: R) -> LimitedReader<'_, R> {
        LimitedReader { limit: self, inner: stream }
    }
}

/// A stream whose bytes count for the limit.
pub(crate) struct LimitedReader<'m, R> {
    limit: &'m ReadLimit,
    inner: R,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if (self.limit.stopped)() {
            return Err(io::Error::other("stopped"));
        }
        let count = self.inner.read(buffer).map_err(name_truncation)?;
        let bytes_left = self.limit.bytes_left.get().checked_sub(count as u64);
        self.limit.bytes_left.set(bytes_left.ok_or_else(|| {
            io::Error::other(format!("it unpacks to more than bytes_max ({} bytes)", self.limit.bytes_max))
        })?);
        Ok(count)
    }
}
