//! Reads an edited file. It follows no symbolic link at the path itself, and does not wait for a pipe.

use std::fs::File as Open;
use std::io::Read as _;
use std::path::Path;

use mgmt_engine::resource::Fault;
use mgmt_host::system::paths::resolver::{ResolveError, ResolvedEntry};
use rustix::buffer::spare_capacity;
use rustix::fs::{FileType, OFlags, fstat};
use rustix::io::{Errno, retry_on_intr};

use crate::kinds::file::attributes::file_type;
use crate::kinds::file::entry_ref::EntryRef;

/// The largest file to edit. Larger files are not edited by lines.
pub(crate) const EDITED_BYTES_MAX: u64 = 16 << 20;

/// Reads the file at a path: `Some(None)` if there is no file, `None` if it is larger than `bytes_max` bytes.
pub(in crate::kinds::file) fn read_bounded(path: &Path, bytes_max: u64) -> Result<Option<Option<Vec<u8>>>, Fault> {
    let fault = |error: Errno| Fault::path("read", path, error);
    let entry = match ResolvedEntry::of(path) {
        Ok(entry) => entry,
        Err(error) if error.is_missing() => return Ok(Some(None)),
        Err(ResolveError::Os(error)) => return Err(fault(error)),
        Err(ResolveError::Untrusted(link)) => return Err(link.fault(path)),
    };
    let file = match EntryRef::resolved(&entry, path).open(OFlags::empty()) {
        Ok(file) => file,
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(Some(None)),
        Err(Errno::LOOP) => {
            let why = "it is a symbolic link, which is never followed; manage the link's target instead";
            return Err(Fault::path("edit", path, why));
        }
        Err(error) => return Err(fault(error)),
    };
    let stat = fstat(&file).map_err(fault)?;
    if file_type(&stat) != FileType::RegularFile {
        return Err(Fault::path("edit", path, "it is not a regular file"));
    }
    let Some(size) = usize::try_from(stat.st_size).ok().filter(|size| *size as u64 <= bytes_max) else {
        return Ok(None);
    };
    let mut bytes = Vec::with_capacity(size + 1);
    // One call usually gets all of it, while `read_to_end` begins with small pieces.
    let count = retry_on_intr(|| rustix::io::read(&file, spare_capacity(&mut bytes))).map_err(fault)?;
    Open::from(file)
        .take((bytes_max + 1).saturating_sub(count as u64))
        .read_to_end(&mut bytes)
        .map_err(|error| Fault::path("read", path, error))?;
    Ok((bytes.len() as u64 <= bytes_max).then_some(Some(bytes)))
}
