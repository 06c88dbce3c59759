//! Predicts whether the undo store has room for files that mgmt did not write. No limit of the store applies to them, only
//! the free space of its disk.

use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::{UndoStore, VERSION_BYTES_MIN};

/// How a file gets into the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupMethod {
    /// The file loses its name, so a hard link keeps it if it is on the store's file system.
    Link,
    /// The file is overwritten.
    Copy,
}

/// Why a file gets no backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoBackup {
    Disabled,
    NoRoom,
}

impl NoBackup {
    pub const fn text(self) -> &'static str {
        match self {
            Self::Disabled => "undo is disabled",
            Self::NoRoom => "the disk of mgmt's state directory has no room for a backup",
        }
    }
}

/// The room for the files of one repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupRoom {
    Disabled,
    /// Hard links keep any number of bytes.
    Unlimited,
    Bytes(u64),
}

impl BackupRoom {
    /// Counts a file of this size. Returns `None` if it can be kept.
    pub fn refusal(&mut self, bytes: u64) -> Option<NoBackup> {
        match self {
            Self::Disabled => Some(NoBackup::Disabled),
            Self::Unlimited => None,
            Self::Bytes(room) => {
                let Some(left) = room.checked_sub(bytes.max(VERSION_BYTES_MIN)) else { return Some(NoBackup::NoRoom) };
                *room = left;
                None
            }
        }
    }
}

/// The mount and the device of a directory, or of the nearest one that exists. A hard link crosses neither. Before
/// Linux 5.8, the mount is always 0.
fn mount_of(directory: &Path) -> io::Result<(u64, u32, u32)> {
    let existing = directory.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("."));
    let stat = statx(CWD, existing, AtFlags::empty(), StatxFlags::MNT_ID)?;
    Ok((stat.stx_mnt_id, stat.stx_dev_major, stat.stx_dev_minor))
}

impl UndoStore {
    /// The room for files in or below this directory.
    ///
    /// # Errors
    /// One of the file systems cannot be examined.
    pub fn room_for(&self, directory: &Path, method: BackupMethod) -> io::Result<BackupRoom> {
        if self.limits().is_disabled() {
            return Ok(BackupRoom::Disabled);
        }
        if method == BackupMethod::Link && mount_of(&self.directory)? == mount_of(directory)? {
            return Ok(self.room_for_links()?.map_or(BackupRoom::Unlimited, BackupRoom::Bytes));
        }
        Ok(BackupRoom::Bytes(self.room()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_use_up_the_room() {
        let mut room = BackupRoom::Bytes(20_000);
        let fits = [10_000, 15_000, 1, 1, 1].map(|bytes| room.refusal(bytes).is_none());
        assert_eq!(fits, [true, false, true, true, false]);
    }
}
