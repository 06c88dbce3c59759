//! Opens the paths that a graph names, without following another user's symbolic link to files of somebody else.
//!
//! A link is followed only if it belongs to root, to this process's user, or to the owner of its target. An application's
//! `current -> releases/42` therefore works, but the application cannot send root to `/etc`. A missing target counts as
//! belonging to the owner of the directory that lacks it.
//!
//! There is no gap between checking and using: each link is read through the descriptor whose owner was checked, and the
//! result is the descriptor of the checked target. Callers keep that guarantee by working relative to the result, with
//! the `*at` system calls. An open directory that a user moves away stays open, which gives that user nothing new.
//!
//! A path without links costs one system call. This module must not know what is done with a path.

mod entry;
mod error;
#[cfg(test)]
mod tests;
mod walk;

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;

pub use entry::ResolvedEntry;
pub use error::{ResolveError, UntrustedLink};
use walk::Automount;
pub use walk::is_trusted;

/// How often an entry is looked up again because it was replaced while it was being opened.
const OPEN_ATTEMPTS_MAX: usize = 100;

/// Opens an existing entry. A link in the last component is followed by the same rule as the others.
///
/// # Errors
/// The entry cannot be opened, or is behind an untrusted link.
pub fn open(path: &Path, flags: OFlags) -> Result<OwnedFd, ResolveError> {
    let flags = flags | OFlags::CLOEXEC;
    match openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS) {
        // There is a link on the way, or an old kernel or a seccomp filter rejects the call.
        Err(Errno::LOOP | Errno::NOSYS | Errno::PERM) => {}
        result => return Ok(result?),
    }
    for _ in 0..OPEN_ATTEMPTS_MAX {
        if let Some(opened) = walk::resolve(path, Automount::Trigger)?.open(flags)? {
            return Ok(opened);
        }
    }
    Err(Errno::AGAIN.into())
}

/// Opens a directory as the base for `*at` system calls. It need not be readable, and the result cannot be listed or
/// synced.
///
/// # Errors
/// See [`open`].
pub fn open_directory(path: &Path) -> Result<OwnedFd, ResolveError> {
    open(path, OFlags::PATH | OFlags::DIRECTORY)
}

/// Opens an entry for reading, without waiting for the writer of a pipe.
///
/// # Errors
/// See [`open`].
pub fn open_file(path: &Path) -> io::Result<File> {
    Ok(open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY)?.into())
}

/// Like [`std::fs::metadata`].
///
/// # Errors
/// See [`open`].
pub fn metadata(path: &Path) -> io::Result<Metadata> {
    File::from(open(path, OFlags::PATH)?).metadata()
}

/// Like [`std::fs::canonicalize`]. The result is only a name: open it with this module too.
///
/// # Errors
/// See [`open`].
pub fn real_path(path: &Path) -> Result<PathBuf, ResolveError> {
    walk::resolve(path, Automount::Leave).map(walk::Reached::into_path)
}

/// The text of the symbolic link at `path`. `None` if there is no link, or if it must not be followed.
pub fn read_link(path: &Path) -> Option<PathBuf> {
    walk::followable_text(path.parent()?, path.file_name()?)
}

/// Checks a path before another program gets it. That program looks the path up again, so a user who swaps a link in
/// between is not stopped. A path that is missing or inaccessible passes, because the program reports that itself.
///
/// # Errors
/// The path leads through an untrusted link, or is one.
pub fn check(path: &Path) -> Result<(), Box<UntrustedLink>> {
    match walk::resolve(path, Automount::Leave) {
        Err(ResolveError::Untrusted(link)) => Err(link),
        Ok(_) | Err(ResolveError::Os(_)) => Ok(()),
    }
}
