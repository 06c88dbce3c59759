//! What stays after going back, until a person drops it: the work of other programs that was in the way, and the
//! copies that could not be put back.
//!
//! The first is an undo store without limits, `kept`. For the second, the restore point stays as `unrestored-TIME`
//! without the copies that were put back. A link `pending-N` in it marks entry N of its list for another attempt. None
//! of this needs a free block, because a full disk is the usual cause.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mgmt_engine::Clock;

use super::compare::has_same_contents;
use super::entry::{EarlierState, read_list};
use super::paths::PathRestorer;
use super::{KEPT_FOLDER, LIST_FILE, ORIGINAL_ENDING, copy_path, is_node_copy};
use crate::safety::undo::{KeptVersion, UndoStore};
use crate::system::files::{if_present, ignore_missing, paths_in, sync_directory};

const UNRESTORED_PREFIX: &str = "unrestored";
/// The target of a mark if nothing was at the path.
const ABSENT: &str = "absent";

/// The leftovers beside the restore points in one directory.
#[derive(Debug, Clone)]
pub struct RestoreLeftovers(pub PathBuf);

/// A restore point that has stayed.
struct UnrestoredPoint {
    directory: PathBuf,
    failed_at: SystemTime,
    entries: Vec<EarlierState>,
}

fn mark_of(directory: &Path, number: usize) -> PathBuf {
    directory.join(format!("pending-{number}"))
}

fn copy_of(directory: &Path, entry: &EarlierState) -> Option<PathBuf> {
    if let EarlierState::Copy(_, number) = entry { Some(copy_path(directory, *number)) } else { None }
}

/// Removes the mark and the copy of an entry.
fn drop_entry(directory: &Path, number: usize, entry: &EarlierState) -> io::Result<()> {
    let copies = copy_of(directory, entry).into_iter().flat_map(|copy| [copy.with_extension(ORIGINAL_ENDING), copy]);
    copies.chain([mark_of(directory, number)]).try_for_each(|path| match std::fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => std::fs::remove_dir(&path),
        result => ignore_missing(result),
    })
}

/// Lets a restore point stay for the entries with these numbers. With an unreadable list, all of it stays.
pub(super) fn set_aside(directory: &Path, entries: &[EarlierState], failed: &BTreeSet<usize>) -> io::Result<()> {
    let micros = Clock::wall().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    let aside = directory.with_file_name(format!("{UNRESTORED_PREFIX}-{micros}"));
    std::fs::rename(directory, &aside)?;
    aside.parent().map_or(Ok(()), sync_directory)?;
    let mut restored = entries.iter().enumerate().filter(|(number, _)| !failed.contains(number));
    restored.try_for_each(|(number, entry)| drop_entry(&aside, number, entry))?;
    failed.iter().try_for_each(|number| {
        let is_there = entries[*number].subject().1.symlink_metadata().is_ok();
        std::os::unix::fs::symlink(if is_there { "present" } else { ABSENT }, mark_of(&aside, *number))
    })
}

impl UnrestoredPoint {
    /// The entries that are marked, and whose copy is still there.
    fn pending(&self) -> impl DoubleEndedIterator<Item = (usize, &EarlierState)> {
        self.entries.iter().enumerate().filter(|(number, entry)| {
            mark_of(&self.directory, *number).is_symlink()
                && copy_of(&self.directory, entry).is_none_or(|copy| copy.symlink_metadata().is_ok())
        })
    }

    fn versions(&self) -> impl Iterator<Item = KeptVersion> {
        self.entries.iter().filter_map(|entry| {
            let stored = copy_of(&self.directory, entry)
                .filter(|copy| copy.symlink_metadata().is_ok() && !is_node_copy(copy))?;
            Some(KeptVersion { replaced_at: self.failed_at, path: entry.subject().1, stored, strayed_at: None })
        })
    }

    fn is_as_left(&self, number: usize, path: &Path) -> bool {
        match path.symlink_metadata() {
            Ok(file) => {
                let nanos = u32::try_from(file.ctime_nsec()).unwrap_or(0);
                UNIX_EPOCH + Duration::new(file.ctime().unsigned_abs(), nanos) <= self.failed_at
            }
            Err(_) => mark_of(&self.directory, number).read_link().is_ok_and(|target| target == Path::new(ABSENT)),
        }
    }

    fn retry(&self, is_excluded: &dyn Fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
        let (mut restorer, mut restored) = (None, Vec::new());
        for (number, entry) in self.pending().rev() {
            let (path, copy) = (entry.subject().1, copy_of(&self.directory, entry));
            let is_due = self.is_as_left(number, &path) && !is_excluded(&path);
            if is_due && restorer.is_none() {
                restorer = Some(PathRestorer::new(&self.directory, &self.entries)?);
            }
            let is_settled = match (restorer.as_ref().filter(|_| is_due), copy.filter(|copy| !is_node_copy(copy))) {
                // The cause of a further failure was logged when the host went back.
                (Some(restorer), _) => restorer.restore(entry).inspect(|_| restored.push(path)).is_ok(),
                (None, Some(copy)) => has_same_contents(&copy, &path),
                // Nothing is lost if a file stays that another program has taken over.
                (None, None) => !self.is_as_left(number, &path),
            };
            if is_settled {
                drop_entry(&self.directory, number, entry)?;
            }
        }
        if self.pending().next().is_none() && self.versions().next().is_none() {
            std::fs::remove_dir_all(&self.directory)?;
        }
        Ok(restored)
    }
}

impl RestoreLeftovers {
    fn points(&self) -> io::Result<Vec<UnrestoredPoint>> {
        let mut points = Vec::new();
        for directory in paths_in(&self.0)? {
            let name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let Some(time) = name.strip_prefix(UNRESTORED_PREFIX) else { continue };
            // Another process may have removed it.
            let Some(list) = if_present(directory.join(LIST_FILE).metadata())? else { continue };
            // Earlier releases kept one, without a time and without marks.
            let micros = time.trim_start_matches('-').parse().map(Duration::from_micros);
            let failed_at = micros.map_or_else(|_| list.modified(), |micros| Ok(UNIX_EPOCH + micros))?;
            points.push(UnrestoredPoint { entries: read_list(&directory.join(LIST_FILE))?.0, directory, failed_at });
        }
        Ok(points)
    }

    /// The entries of other programs that going back has moved away.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn displaced(&self) -> io::Result<Vec<KeptVersion>> {
        UndoStore::at(self.0.join(KEPT_FOLDER)).versions()
    }

    /// These, and the copies that were not put back.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn versions(&self) -> io::Result<Vec<KeptVersion>> {
        Ok(self.points()?.iter().flat_map(UnrestoredPoint::versions).chain(self.displaced()?).collect())
    }

    /// The paths that are not restored yet.
    ///
    /// # Errors
    /// A list cannot be read.
    pub fn unrestored(&self) -> io::Result<BTreeSet<PathBuf>> {
        Ok(self.points()?.iter().flat_map(|point| point.pending().map(|(_, entry)| entry.subject().1)).collect())
    }

    /// Tries again to restore the paths that are as the failure has left them. Returns those that are restored now.
    ///
    /// # Errors
    /// The leftovers cannot be read or removed.
    pub fn retry(&self, is_excluded: &dyn Fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
        let restored = self.points()?.into_iter().rev().map(|point| point.retry(is_excluded));
        restored.collect::<io::Result<Vec<_>>>().map(|paths| paths.concat())
    }
}
