//! Removes a whole subtree, without following symbolic links or crossing into another file system.
//!
//! If there is a mount point anywhere inside, the removal fails before anything is removed. This module must not know
//! which paths are protected; the caller checks that first.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{Access, AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, accessat, openat2, statat, unlinkat};
use rustix::io::Errno;

use mgmt_engine::resource::PathProblem;
use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::safety::change::Change;

use super::entry_ref::EntryRef;
use crate::kinds::file::attributes::file_type;
use crate::kinds::file::protected::is_mount_point;

/// The greatest depth of a tree. Each level holds a descriptor and a stack frame.
pub(super) const DEPTH_MAX: usize = 200;

/// An error of a walk through a tree. Such walks use `openat2`, so the message explains a kernel that lacks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TreeError(pub(crate) Errno);

impl From<Errno> for TreeError {
    fn from(error: Errno) -> Self {
        Self(error)
    }
}

impl PathProblem for TreeError {
    fn is_not_found(&self) -> bool {
        self.0.is_not_found()
    }
}

impl fmt::Display for TreeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Errno::NOSYS => f.write_str(
                "this needs Linux 5.6 or later, for the system call openat2: upgrade the kernel, or allow the call in \
                 the container",
            ),
            error => error.fmt(f),
        }
    }
}

/// Opens a directory in `parent`. Fails if it is on another file system or is reached through a symbolic link.
pub(crate) fn open_subdirectory(parent: impl AsFd, name: &Path) -> Result<OwnedFd, TreeError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let resolve_flags =
        ResolveFlags::NO_XDEV | ResolveFlags::NO_SYMLINKS | ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    Ok(openat2(parent, name, flags, Mode::empty(), resolve_flags)?)
}

/// The names in a directory, sorted.
pub(crate) fn entry_names(directory: impl AsFd) -> Result<Vec<OsString>, Errno> {
    let mut names = unsorted_names(directory)?.collect::<Result<Vec<_>, _>>()?;
    names.sort_unstable();
    Ok(names)
}

/// The names in a directory, which is read only as far as they are asked for.
pub(super) fn unsorted_names(directory: impl AsFd) -> Result<impl Iterator<Item = Result<OsString, Errno>>, Errno> {
    let names = Dir::read_from(directory)?.map(|entry| Ok(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned()));
    Ok(names.filter(|name| !name.as_ref().is_ok_and(|name| name == "." || name == "..")))
}

/// Whether an entry that is to be removed is a mount point or contains one. Fails if an entry inside could not be
/// removed from its directory.
pub(super) fn contains_mount(parent: impl AsFd, name: &OsStr, depth: usize) -> Result<bool, TreeError> {
    if is_mount_point(&parent, name)? {
        return Ok(true);
    }
    let stat = statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    if file_type(&stat) != FileType::Directory {
        return Ok(false);
    }
    if depth > DEPTH_MAX {
        return Err(Errno::NAMETOOLONG.into());
    }
    let directory = match open_subdirectory(&parent, Path::new(name)) {
        Err(TreeError(Errno::XDEV)) => return Ok(true),
        other => other?,
    };
    let names = entry_names(&directory)?;
    if !names.is_empty() {
        accessat(&directory, c".", Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)?;
    }
    for name in names {
        if contains_mount(&directory, &name, depth + 1)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes an entry and everything below it. `path` is for messages.
pub(crate) fn remove(
    parent: impl AsFd,
    name: &OsStr,
    path: &Path,
    change: &Change<'_>,
    stop: &StopSignal,
) -> Result<(), Fault> {
    match contains_mount(&parent, name, 0) {
        Ok(false) => remove_recursively(&parent, name, path, change, stop, 0),
        Ok(true) => Err(Fault::path("remove", path, "it is or contains a mount point")),
        Err(TreeError(Errno::NOENT)) => Ok(()),
        Err(error) => Err(Fault::path("remove", path, error)),
    }
}

fn remove_recursively(
    parent: &impl AsFd,
    name: &OsStr,
    path: &Path,
    change: &Change<'_>,
    stop: &StopSignal,
    depth: usize,
) -> Result<(), Fault> {
    if stop.urgency() != Urgency::None {
        return Err(Fault::path("remove", path, "cancelled"));
    }
    // The depth was checked for the whole tree before, but another program may have moved a deeper tree into it since.
    if depth > DEPTH_MAX {
        return Err(Fault::path("remove", path, format!("it is deeper than {DEPTH_MAX} directories")));
    }
    let fault = |error| Fault::path("remove", path, error);
    let entry = EntryRef { dir: parent.as_fd(), name: Path::new(name), path, confined: false };
    match unlink(entry, AtFlags::empty(), change) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        // For a directory, Linux returns EISDIR and POSIX specifies EPERM.
        Err(Errno::ISDIR | Errno::PERM) => {}
        Err(error) => return Err(fault(error)),
    }
    let directory = match open_subdirectory(parent, Path::new(name)) {
        Ok(directory) => directory,
        // It is not a directory, so EPERM was the real reason why it could not be unlinked.
        Err(TreeError(Errno::NOTDIR | Errno::LOOP)) => return Err(fault(Errno::PERM)),
        Err(error) => return Err(Fault::path("remove", path, error)),
    };
    for member in entry_names(&directory).map_err(fault)? {
        remove_recursively(&directory, &member, &path.join(&member), change, stop, depth + 1)?;
    }
    match unlink(entry, AtFlags::REMOVEDIR, change) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(fault(error)),
    }
}

/// Like `unlinkat`, but keeps the entry in the undo store.
pub(super) fn unlink(entry: EntryRef<'_>, flags: AtFlags, change: &Change<'_>) -> Result<(), Errno> {
    if flags.is_empty() && file_type(&entry.stat()?) == FileType::Directory {
        return Err(Errno::ISDIR);
    }
    change.replacing(entry.dir, entry.name, entry.path, || unlinkat(entry.dir, entry.name, flags))?;
    change.note_removed(entry.path);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_tree_that_has_grown_too_deep_fails() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("d");
        std::fs::create_dir_all((0..DEPTH_MAX + 50).fold(path.clone(), |path, _| path.join("d"))).unwrap();
        let at: OwnedFd = std::fs::File::open(directory.path()).unwrap().into();
        let removed = remove_recursively(&at, OsStr::new("d"), &path, &Change::unrecorded(), &StopSignal::never(), 0);
        assert!(removed.unwrap_err().to_string().contains("deeper than"));
    }
}
