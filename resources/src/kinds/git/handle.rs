//! An open work tree, through which mgmt reaches the files in it.
//!
//! The resolver opens the top directory. The owner of the clone can put a symbolic link anywhere below it, and git
//! tracks no file behind a link, so none is followed there.

use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

use mgmt_engine::resource::Fault;
use mgmt_host::system::paths::resolver::{self, ResolveError};

use crate::kinds::file::entry_names;

const DIRECTORY: OFlags = OFlags::PATH.union(OFlags::DIRECTORY);

#[derive(Debug, Clone)]
pub(super) struct DirectoryHandle(Arc<OwnedFd>);

impl From<OwnedFd> for DirectoryHandle {
    fn from(directory: OwnedFd) -> Self {
        Self(Arc::new(directory))
    }
}

impl AsFd for DirectoryHandle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl DirectoryHandle {
    /// `None` if the directory is missing.
    pub(super) fn resolve(path: &Path) -> Result<Option<Self>, Fault> {
        match resolver::open_directory(path) {
            Ok(directory) => Ok(Some(directory.into())),
            Err(ResolveError::Os(Errno::NOENT)) if path.is_symlink() => {
                Err(Fault::path("use", path, "it is a symbolic link to a missing directory"))
            }
            Err(ResolveError::Os(Errno::NOENT)) => Ok(None),
            Err(ResolveError::Os(error)) => Err(Fault::path("use", path, error)),
            Err(ResolveError::Untrusted(link)) => Err(link.fault(path)),
        }
    }

    /// The descriptor, as the working directory of a program.
    pub(super) fn shared(&self) -> Arc<OwnedFd> {
        Arc::clone(&self.0)
    }

    /// Opens the entry at a relative path. `.` is the directory itself.
    pub(super) fn open(&self, path: impl AsRef<Path>, flags: OFlags) -> io::Result<File> {
        let always = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let mut names = path.as_ref().iter();
        let last = names.next_back().ok_or(Errno::INVAL)?;
        let mut parent = self.clone();
        for name in names {
            parent = openat(&parent, name, DIRECTORY | always, Mode::empty())?.into();
        }
        Ok(openat(&parent, last, flags | always, Mode::empty())?.into())
    }

    /// Like [`std::fs::symlink_metadata`].
    pub(super) fn metadata(&self, path: impl AsRef<Path>) -> io::Result<Metadata> {
        self.open(path, OFlags::PATH)?.metadata()
    }

    pub(super) fn contains(&self, path: impl AsRef<Path>) -> bool {
        self.metadata(path).is_ok()
    }

    pub(super) fn subdirectory(&self, path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(OwnedFd::from(self.open(path, DIRECTORY)?).into())
    }

    pub(super) fn names(&self) -> io::Result<Vec<OsString>> {
        Ok(entry_names(self.open(".", OFlags::DIRECTORY)?)?)
    }
}
