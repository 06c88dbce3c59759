//! The error that stops a log until it is opened again.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

/// The failure that stopped a log. After it the log writes nothing and acknowledges nothing.
///
/// After a failed write or sync it is unknown which bytes are on the disk. A second sync may succeed although the
/// kernel has dropped the pages, so there is no retry. Opening the journal again rewrites what was not acknowledged.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot {operation} {file}: {source}")]
pub struct LogFault {
    /// The operation that failed: `write`, `sync`, …
    pub operation: &'static str,
    /// The file it was for, as a path on the log's disk.
    pub file: String,
    /// The error from the disk.
    #[source]
    pub source: Arc<io::Error>,
}

impl LogFault {
    pub(crate) fn new(operation: &'static str, file: &str, error: &io::Error) -> Self {
        // Keep the number of a system error: it says more than the kind.
        let source = match error.raw_os_error() {
            Some(number) => io::Error::from_raw_os_error(number),
            None => io::Error::new(error.kind(), error.to_string()),
        };
        Self { operation, file: file.to_owned(), source: Arc::new(source) }
    }

    /// A record that contradicts the log was about to be written.
    pub(super) fn broken_invariant(what: &impl Display) -> Self {
        Self::new("prepare", "the journal", &io::Error::other(what.to_string()))
    }

    pub(super) fn stopped() -> Self {
        Self::new("write", "the journal", &io::Error::other("the log has been stopped"))
    }

    pub(super) fn panicked() -> Self {
        Self::new("write", "the journal", &io::Error::other("its writer panicked"))
    }
}

impl From<LogFault> for io::Error {
    fn from(fault: LogFault) -> Self {
        Self::new(fault.source.kind(), fault)
    }
}
