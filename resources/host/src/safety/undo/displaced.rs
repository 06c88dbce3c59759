//! Keeps displaced files: those that other programs put into a directory which a repair replaces.
//!
//! A displaced file may be the only copy of someone's data, so the undo store's limits on size and number do not apply.
//! It expires after the same number of days. The layout is that of the undo store, in the folder `displaced` beside it.

use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::fs::{AtFlags, CWD, StatxFlags, linkat, statx};

use super::copy::copy_entry;
use super::prune::{PARTIAL_ENDING, remove_if_unused, remove_surplus};
use super::{KeptVersion, UndoStore, VERSION_BYTES_MIN, remove_stored};
use crate::system::checksum::short_digest;
use crate::system::files::{paths_in, sync_directory};

/// The displaced files of a host.
#[derive(Debug)]
pub struct DisplacedFiles(UndoStore);

/// Whether the store can keep files of one directory tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisplacedRoom {
    /// Undo is turned off.
    Disabled,
    /// The tree is on the store's file system, so hard links keep any number of bytes.
    Links,
    /// The files have to be copied, and this many bytes fit.
    Copies(u64),
}

impl DisplacedRoom {
    /// Counts a file of this size. Returns why it cannot be kept, as a fragment, or `None` if it can.
    pub fn refusal(&mut self, bytes: u64) -> Option<&'static str> {
        match self {
            Self::Disabled => Some("undo is disabled"),
            Self::Links => None,
            Self::Copies(room) => {
                let Some(left) = room.checked_sub(bytes.max(VERSION_BYTES_MIN)) else {
                    return Some("the disk of mgmt's state directory has no room for a backup");
                };
                *room = left;
                None
            }
        }
    }
}

impl UndoStore {
    /// The displaced files beside this store.
    pub fn displaced(&self) -> DisplacedFiles {
        let store = Self::at(self.directory.with_file_name("displaced"));
        store.set_limits(self.limits());
        DisplacedFiles(store)
    }
}

/// The mount and the device of an entry. A hard link crosses neither. Before Linux 5.8, the mount is always 0.
fn mount_of(directory: BorrowedFd<'_>, name: &Path) -> io::Result<(u64, u32, u32)> {
    let stat = statx(directory, name, AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)?;
    Ok((stat.stx_mnt_id, stat.stx_dev_major, stat.stx_dev_minor))
}

impl DisplacedFiles {
    /// How many days a file is kept.
    pub fn days(&self) -> u64 {
        self.0.limits().days
    }

    /// All files, the oldest first.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn versions(&self) -> io::Result<Vec<KeptVersion>> {
        self.0.versions()
    }

    /// Whether a version is one of these files.
    pub fn contains(&self, version: &KeptVersion) -> bool {
        version.stored.starts_with(&self.0.directory)
    }

    /// The room for files in or below this directory.
    ///
    /// # Errors
    /// One of the file systems cannot be examined.
    pub fn room_for(&self, tree: BorrowedFd<'_>) -> io::Result<DisplacedRoom> {
        let limits = self.0.limits();
        if limits.versions == 0 || limits.days == 0 {
            return Ok(DisplacedRoom::Disabled);
        }
        let existing = self.0.directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
        if mount_of(CWD, existing)? == mount_of(tree, Path::new(""))? {
            return Ok(DisplacedRoom::Links);
        }
        Ok(DisplacedRoom::Copies(self.0.room()?))
    }

    /// Keeps the entry `name` of `directory` as a version of `path`. A directory is kept without its members. The
    /// caller removes the entry afterwards, which no crash can turn into a loss.
    pub(in crate::safety) fn keep(
        &self,
        (directory, name): (BorrowedFd<'_>, &Path),
        path: &Path,
        mut micros: u128,
    ) -> io::Result<()> {
        let mut place = self.0.place_of(path, micros)?;
        // A program may create the file again during the removal. The first version remains the one that undo restores.
        while place.symlink_metadata().is_ok() {
            micros = micros.checked_sub(1).ok_or(io::ErrorKind::AlreadyExists)?;
            place = self.0.place_of(path, micros)?;
        }
        // A link is on the file system of the removal, which cannot become durable before it.
        if linkat(directory, name, CWD, &place, AtFlags::empty()).is_ok() {
            return Ok(());
        }
        let partial = partial_path(&place);
        remove_stored(&partial)?;
        if let Some(copy) = copy_entry((directory, name), (CWD, &partial), u64::MAX)? {
            copy.sync_all()?;
        }
        std::fs::rename(partial, &place)?;
        place.parent().map_or(Ok(()), sync_directory)
    }

    /// Removes the files that have expired, until `has_time` is false.
    pub(super) fn expire(&self, now: SystemTime, has_time: &dyn Fn() -> bool) -> io::Result<()> {
        for version in self.versions()?.iter().take_while(|_| has_time()) {
            if now.duration_since(version.replaced_at).is_ok_and(|age| age.as_secs() / 86_400 >= self.days()) {
                version.forget()?;
            }
        }
        for folder in paths_in(&self.0.directory)?.iter().filter(|folder| folder.is_dir()).take_while(|_| has_time()) {
            // Without a limit on versions, this removes only the copies that a crash left unfinished.
            remove_surplus(folder, u64::MAX, has_time)?;
            remove_if_unused(folder, now)?;
        }
        Ok(())
    }
}

fn partial_path(place: &Path) -> PathBuf {
    place.with_file_name(short_digest(place.as_os_str().as_bytes())).with_extension(PARTIAL_ENDING)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd as _;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_displaced_file_of_any_size_stays_until_it_expires() {
        let directory = tempfile::tempdir().unwrap();
        let (store, path) = (UndoStore::in_directory(directory.path()), directory.path().join("upload"));
        File::create(&path).unwrap().set_len(store.limits().size + 1).unwrap();
        let parent = File::open(directory.path()).unwrap();
        store.displaced().keep((parent.as_fd(), Path::new("upload")), &path, 0).unwrap();
        for (days, count) in [(6, 1), (7, 0)] {
            store.prune(UNIX_EPOCH + Duration::from_secs(days * 86_400)).unwrap();
            assert_eq!(store.displaced().versions().unwrap().len(), count, "after {days} days");
        }
    }

    #[test]
    fn copies_use_up_the_room() {
        let mut room = DisplacedRoom::Copies(20_000);
        let fits = [10_000, 15_000, 1, 1, 1].map(|bytes| room.refusal(bytes).is_none());
        assert_eq!(fits, [true, false, true, true, false]);
    }
}
