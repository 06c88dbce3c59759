//! A reference to an entry of an open directory. Nothing at a managed path is read, created, changed or removed in any
//! other way, so renaming a directory on the way cannot redirect an operation.
//!
//! The resolver opens the directory of a path from this host's own graph. A path that another host has chosen is confined
//! to a directory, below which the kernel follows no symbolic link at all. Mounts on the way are crossed, because only
//! root can create them. This module must not know what is done with an entry.

use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

use mgmt_engine::resource::Fault;
use mgmt_host::system::paths::resolver::ResolvedEntry;
use mgmt_host::system::selinux;
use rustix::fs::FileType;
use rustix::fs::{AtFlags, Mode, OFlags, Stat, openat, statat};
use rustix::io::Errno;

/// An entry of a directory: a name in an open directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryRef<'a> {
    pub(super) dir: BorrowedFd<'a>,
    pub(super) name: &'a Path,
    /// The full path, for messages.
    pub(super) path: &'a Path,
    /// Whether the path is confined.
    pub(super) confined: bool,
}

impl<'a> EntryRef<'a> {
    /// The entry at `path`, whose directory the resolver has opened.
    pub(super) fn resolved(entry: &'a ResolvedEntry, path: &'a Path) -> EntryRef<'a> {
        EntryRef { dir: entry.directory(), name: entry.name(), path, confined: false }
    }

    pub(super) fn stat(self) -> Result<Stat, Errno> {
        statat(self.dir, self.name, AtFlags::SYMLINK_NOFOLLOW)
    }

    /// Opens the entry for reading. Does not follow a symbolic link and does not block.
    pub(super) fn open(self, extra_flags: OFlags) -> Result<OwnedFd, Errno> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC | extra_flags;
        openat(self.dir, self.name, flags, Mode::empty())
    }

    /// Opens the entry with `O_PATH`. Opening a device otherwise can have any effect, from resetting a line to arming a
    /// watchdog.
    pub(super) fn open_path(self, extra_flags: OFlags) -> Result<OwnedFd, Fault> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC | extra_flags;
        openat(self.dir, self.name, flags, Mode::empty()).map_err(|error| Fault::path("open", self.path, error))
    }

    /// Opens the entry, which has to be a directory.
    pub(super) fn open_directory(self) -> Result<OwnedFd, Errno> {
        self.open(OFlags::DIRECTORY)
    }
}

impl EntryRef<'_> {
    /// Creates a directory with its SELinux label. The inner error is that of `mkdir`.
    pub(super) fn create_directory(self, mode: Mode) -> Result<Result<(), Errno>, Fault> {
        selinux::creating(self.path, FileType::Directory, || rustix::fs::mkdirat(self.dir, self.name, mode))
    }
}
