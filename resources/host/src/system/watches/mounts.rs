//! Detects changes of the mount table. The kernel only reports that the table has changed. inotify reports nothing if a
//! file system is mounted over a directory.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;

use crate::system::paths::mount_table::{MOUNT_TABLE, MountTable};

/// The mount table of this process, as last read.
#[derive(Debug)]
pub(super) struct MountWatch {
    file: File,
    /// The mount points, with the IDs of their mounts.
    known: BTreeSet<(PathBuf, u32)>,
}

impl MountWatch {
    /// Opens and reads the table. Fails without `/proc`; then changes of mounts are not noticed.
    pub(super) fn open() -> io::Result<Self> {
        let mut mounts = Self { file: File::open(MOUNT_TABLE)?, known: BTreeSet::new() };
        mounts.read_changes()?;
        Ok(mounts)
    }

    /// Reads the table again, and returns the mount points that have changed.
    pub(super) fn read_changes(&mut self) -> io::Result<BTreeSet<PathBuf>> {
        let table = MountTable::read_from(&self.file)?;
        let current: BTreeSet<_> = table.entries().iter().map(|mount| (mount.point.clone(), mount.id)).collect();
        let changed = current.symmetric_difference(&self.known).map(|(point, _)| point.clone()).collect();
        self.known = current;
        Ok(changed)
    }
}

impl AsFd for MountWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
