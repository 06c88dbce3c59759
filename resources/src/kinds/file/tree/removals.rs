//! Lists the files that a removal would take, and tells whether a source has become empty.

use std::fs::Metadata;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use mgmt_host::system::files::if_present;
use mgmt_host::system::paths::resolver::{self, ResolvedEntry};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::kinds::file::remove::{DEPTH_MAX, unsorted_names};

/// Whether [`visit_files`] would visit anything. Each check asks, so no directory is read beyond the first file.
pub(in crate::kinds::file) fn has_files(path: &Path, depth: usize) -> Result<bool, Errno> {
    /// A file among these spares the descent into directories, of which thousands may be empty.
    const FIRST_NAMES: usize = 32;
    let follow = if depth == 0 { OFlags::empty() } else { OFlags::NOFOLLOW };
    let directory = match rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC | follow, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(false),
        Err(Errno::NOTDIR) => return Ok(true),
        _ if depth > DEPTH_MAX => return Ok(true),
        other => other?,
    };
    let is_file = |name| path.join(name).symlink_metadata().is_ok_and(|entry| !entry.is_dir());
    if unsorted_names(&directory)?.take(FIRST_NAMES).any(|name| name.is_ok_and(is_file)) {
        return Ok(true);
    }
    // A directory that cannot be read matters only if no other has a file.
    let mut answer = Ok(false);
    for name in unsorted_names(directory)? {
        match has_files(&path.join(name?), depth + 1) {
            Ok(true) => return Ok(true),
            other => answer = answer.and(other),
        }
    }
    answer
}

/// Visits all but directories at and below a path. A symbolic link is followed only at depth 0.
pub(crate) fn visit_files(
    path: &Path,
    depth: usize,
    visit: &mut dyn FnMut(&Path, &Metadata) -> ControlFlow<()>,
) -> io::Result<ControlFlow<()>> {
    let real_path = if depth == 0 { resolver::real_path(path) } else { Ok(path.to_owned()) };
    match real_path.and_then(|real_path| ResolvedEntry::of(&real_path)) {
        Err(error) if error.is_missing() => Ok(ControlFlow::Continue(())),
        entry => visit_entry(&entry?, path, depth, visit),
    }
}

fn visit_entry(
    entry: &ResolvedEntry,
    path: &Path,
    depth: usize,
    visit: &mut dyn FnMut(&Path, &Metadata) -> ControlFlow<()>,
) -> io::Result<ControlFlow<()>> {
    let Some(metadata) = if_present(entry.metadata())? else { return Ok(ControlFlow::Continue(())) };
    if !metadata.is_dir() || depth > DEPTH_MAX {
        return Ok(visit(path, &metadata));
    }
    for name in if_present(entry.member_names())?.unwrap_or_default() {
        let Some(member) = if_present(entry.member(&name))? else { break };
        if visit_entry(&member, &path.join(name), depth + 1, visit)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}
