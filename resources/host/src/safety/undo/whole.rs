//! Keeps an entry whatever its size, in a way that no crash can turn into a loss: as a hard link, or else as a copy that
//! is synced before the entry goes.

use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::atomic::Ordering;

use rustix::fs::{AtFlags, CWD, linkat, statat};

use super::change::partial_path;
use super::copy::copy_entry;
use super::room::{BackupMethod, BackupRoom};
use super::{UndoStore, remove_stored};
use crate::system::files::{FileStamp, sync_directory};

impl UndoStore {
    /// Keeps the entry `name` of `directory` at `place`, whose folder exists. A directory is kept without its members.
    pub(super) fn keep_whole(
        &self,
        (directory, name): (BorrowedFd<'_>, &Path),
        place: &Path,
        method: BackupMethod,
    ) -> io::Result<()> {
        self.has_grown.store(true, Ordering::Relaxed);
        let stat = || statat(directory, name, AtFlags::SYMLINK_NOFOLLOW);
        let stamp = || stat().map(|stat| FileStamp::from(&stat));
        let before = stat()?;
        let refusal = || io::Result::Ok(BackupRoom::Bytes(self.room()?).refusal(before.st_size.unsigned_abs()));
        // A file with another name could still be changed through that, so it is linked only for lack of room.
        let may_link = method == BackupMethod::Link && (before.st_nlink == 1 || refusal()?.is_some());
        // A link is on the file system of the removal, which cannot become durable before it.
        if may_link && linkat(directory, name, CWD, place, AtFlags::empty()).is_ok() {
            return Ok(());
        }
        if let Some(why) = refusal()? {
            return Err(io::Error::other(why.text()));
        }
        let partial = partial_path(place);
        remove_stored(&partial)?;
        if let Some(copy) = copy_entry((directory, name), (CWD, &partial))? {
            copy.sync_all()?;
            if copy.metadata()?.is_file() && stamp()? != FileStamp::from(&before) {
                return remove_stored(&partial).and(Err(io::Error::other("another program is writing it")));
            }
        }
        std::fs::rename(partial, place)?;
        place.ancestors().skip(1).take(2).try_for_each(sync_directory)
    }

    /// Keeps an entry as a version of `path` from this time. The caller removes the entry afterwards.
    pub(in crate::safety) fn keep_removed(
        &self,
        (directory, name): (BorrowedFd<'_>, &Path),
        path: &Path,
        mut micros: u128,
    ) -> io::Result<()> {
        let stamp = FileStamp::from(&statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?);
        let mut place = self.place_of(path, micros)?;
        // A program may create the file again during the removal. The first version remains the one that undo restores.
        while let Ok(kept) = place.symlink_metadata() {
            if kept.is_dir() || FileStamp::from(&kept) == stamp {
                return Ok(());
            }
            micros = micros.checked_sub(1).ok_or(io::ErrorKind::AlreadyExists)?;
            place = self.place_of(path, micros)?;
        }
        self.keep_whole((directory, name), &place, BackupMethod::Link)
    }
}
