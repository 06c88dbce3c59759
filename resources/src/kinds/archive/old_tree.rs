//! Removes the tree in the staging directory: the old version after a swap, or what an interrupted run left there.
//!
//! Each foreign file moves to the undo store first. A file that cannot be kept stays where it is, unless
//! the operator has confirmed its loss. The marker goes last, so a later run continues an interrupted removal in the
//! same way. A tree without a marker is an unfinished new one, or one that `force` has replaced, whose
//! files are therefore kept before the swap.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, unlinkat};
use rustix::io::Errno;

use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::safety::change::Change;
use mgmt_host::safety::removals::removal_item;
use mgmt_host::safety::undo::room::BackupRoom;
use mgmt_host::shell::quoted_if_needed;
use mgmt_host::system::files::{if_present, ignore_missing};

use super::Archive;
use super::manifest::{KnownChecksums, is_manifest};
use super::marker::MARKER_FILE;
use super::origin::{FileOrigin, FileOrigins, is_record};
use super::target_dir::TargetDir;
use super::walk::{TreeEntry, walk};
use crate::kinds::common::file_names::list_names;
use crate::kinds::file::entry_names;

/// A program whose working directory is in the old tree can keep adding files to it.
const PASSES_MAX: usize = 10;

/// What became of the foreign files. The paths are relative to the top of the tree.
#[derive(Debug, Default)]
pub(super) struct RemovedFiles {
    kept: Vec<PathBuf>,
    discarded: Vec<PathBuf>,
    /// The directories that also had members of the archive in or below them.
    mixed_directories: BTreeSet<PathBuf>,
}

impl RemovedFiles {
    /// The part of a summary that lists the files and says how to get them back. `None` if there were none.
    pub(super) fn describe(&self, top: &Path, days: u64, is_sensitive: bool) -> Option<String> {
        let list = |paths: &[PathBuf]| match paths.len() {
            1 if is_sensitive => Some("file".to_owned()),
            count @ 2.. if is_sensitive => Some(format!("files ({count})")),
            _ => list_names(&paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>()),
        };
        let discarded = list(&self.discarded).map(|names| format!("discarded the added or changed {names}"));
        let kept = list(&self.kept).map(|names| {
            let time = if days == 1 { "1 day".to_owned() } else { format!("{days} days") };
            let advice = self.restore_advice(top, is_sensitive);
            format!("removed the added or changed {names}. The backup is kept for {time}. {advice}")
        });
        discarded.into_iter().chain(kept).reduce(|first, second| format!("{first}; {second}"))
    }

    /// Undoing a directory with members of the archive would also bring back the old release. Only the members of a
    /// sensitive resource have no backups.
    fn restore_advice(&self, top: &Path, is_sensitive: bool) -> String {
        let command = |place: &Path| format!("mgmt undo {}", quoted_if_needed(&place.to_string_lossy()));
        if is_sensitive {
            return format!("To restore: {}", command(top));
        }
        let mut places = self.kept.iter().filter_map(|file| self.highest_foreign_entry(file));
        match places.find(|place| place.to_str().is_some_and(|text| !text.contains(char::is_control))) {
            None => format!("To list the backups: {} --list", command(top)),
            Some(place) if self.kept.iter().all(|path| path.starts_with(place)) => {
                format!("To restore: {}", command(&top.join(place)))
            }
            Some(place) => format!("Restore each file by its path, as in: {}", command(&top.join(place))),
        }
    }

    /// The file, or the highest directory above it that had only foreign files.
    fn highest_foreign_entry<'p>(&self, file: &'p Path) -> Option<&'p Path> {
        let is_foreign = |path: &&Path| !path.as_os_str().is_empty() && !self.mixed_directories.contains(*path);
        file.ancestors().take_while(is_foreign).last()
    }

    fn note_member(&mut self, member: &Path) {
        for directory in member.ancestors().skip(1) {
            if !self.mixed_directories.insert(directory.to_owned()) {
                break;
            }
        }
    }

    /// A summary lists only the first files, and caches such as `views.cpython-311.pyc` must not hide the others.
    fn with_caches_last(mut self) -> Self {
        self.kept.sort_by_key(|path| path.file_stem().is_some_and(|stem| Path::new(stem).extension().is_some()));
        self
    }
}

/// One removal of an old tree.
struct OldTree<'a> {
    archive: &'a Archive,
    /// Where the tree was.
    path: &'a Path,
    change: &'a Change<'a>,
    origins: FileOrigins,
    room: BackupRoom,
    /// The removals that the operator has confirmed.
    accepted: BTreeSet<String>,
    /// The directories above kept files, which `mgmt undo` needs to put those back.
    needed_directories: BTreeSet<PathBuf>,
    has_kept_members: bool,
    removed: RemovedFiles,
}

/// Removes the staging directory of `target`, if it exists. Kept files become a part of `change`.
pub(super) fn remove(
    archive: &Archive,
    target: &TargetDir,
    change: &Change<'_>,
    known: &mut KnownChecksums,
    stop: &StopSignal,
) -> Result<RemovedFiles, Fault> {
    let Some(top) = target.lock_staging()? else { return Ok(RemovedFiles::default()) };
    let fault = |error: io::Error| Fault::path("remove the old version in", &target.staging_path(), error);
    let origins = FileOrigins::read(top.as_fd()).map_err(fault)?;
    if matches!(origins, FileOrigins::AllForeign) {
        return target.remove_staging(stop).map(|()| RemovedFiles::default());
    }
    let mut tree = OldTree::new(archive, target, change, origins).map_err(fault)?;
    for _ in 0..PASSES_MAX {
        walk(top.as_fd(), &mut |entry| match stop.urgency() {
            Urgency::None => tree.remove_entry(entry, known),
            _ => Err(io::Error::other("stopped")),
        })
        .map_err(fault)?;
        tree.remove_records(top.as_fd()).map_err(fault)?;
        match target.remove_empty_staging() {
            Ok(()) => return Ok(tree.removed.with_caches_last()),
            Err(Errno::NOTEMPTY | Errno::EXIST) => {}
            Err(error) => return Err(fault(error.into())),
        }
    }
    Err(fault(io::Error::other("another program keeps adding files to it. Stop that program")))
}

/// Keeps all files of a directory that did not come from an archive.
pub(super) fn back_up_all(archive: &Archive, target: &TargetDir, change: &Change<'_>) -> Result<RemovedFiles, Fault> {
    let back_up = || {
        let mut tree = OldTree::new(archive, target, change, FileOrigins::AllForeign)?;
        walk(target.open()?.as_fd(), &mut |entry| tree.back_up(entry, &mut KnownChecksums::default()))?;
        Ok(tree.removed.with_caches_last())
    };
    back_up().map_err(|error: io::Error| Fault::path("replace", target.path(), error))
}

impl<'a> OldTree<'a> {
    fn new(
        archive: &'a Archive,
        target: &'a TargetDir,
        change: &'a Change<'a>,
        origins: FileOrigins,
    ) -> io::Result<Self> {
        let guard = archive.host.safety.removals.as_ref();
        Ok(Self {
            archive,
            path: target.path(),
            change,
            origins,
            room: archive.room_for_backups(target.path())?,
            accepted: guard.map(|guard| guard.accepted(&archive.removal_owner.resource)).unwrap_or_default(),
            needed_directories: BTreeSet::new(),
            has_kept_members: false,
            removed: RemovedFiles::default(),
        })
    }

    fn back_up(&mut self, entry: TreeEntry<'_>, known: &mut KnownChecksums) -> io::Result<()> {
        if entry.status.file_type() == FileType::Directory {
            if self.needed_directories.contains(entry.path) {
                self.keep(entry).or_else(|error| self.tolerate_loss(entry, &error))?;
            }
        } else if entry.status.has_contents() {
            let origin = self.origins.of(entry, known)?;
            if origin != FileOrigin::Foreign {
                self.removed.note_member(entry.path);
            }
            match origin {
                FileOrigin::Archive => {}
                FileOrigin::Unverified => self.keep_unverified(entry)?,
                FileOrigin::Foreign => self.keep_foreign(entry)?,
            }
        }
        Ok(())
    }

    fn remove_entry(&mut self, entry: TreeEntry<'_>, known: &mut KnownChecksums) -> io::Result<()> {
        if is_record(entry) {
            return Ok(());
        }
        self.back_up(entry, known)?;
        let flags = if entry.status.file_type() == FileType::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        match unlinkat(entry.parent, entry.name, flags) {
            // The next pass finds what has arrived in the meantime.
            Ok(()) | Err(Errno::NOENT | Errno::NOTEMPTY | Errno::EXIST) => Ok(()),
            Err(error) => Err(io::Error::other(format!("{:?}: {error}", entry.path))),
        }
    }

    /// Returns whether the entry has a backup now. One that has gone, or is sensitive, has none.
    fn keep(&mut self, entry: TreeEntry<'_>) -> io::Result<bool> {
        let kept = self.change.keep_removed(entry.parent, entry.name, &self.path.join(entry.path));
        self.needed_directories.extend(entry.path.parent().map(Path::to_owned));
        Ok(if_present(kept)? == Some(true))
    }

    /// It is probably a member of the old archive, so it is kept only where that costs no copy.
    fn keep_unverified(&mut self, entry: TreeEntry<'_>) -> io::Result<()> {
        if self.room == BackupRoom::Unlimited && !self.archive.sensitive {
            self.has_kept_members |= self.keep(entry).or_else(|error| self.tolerate_loss(entry, &error))?;
        }
        Ok(())
    }

    fn keep_foreign(&mut self, entry: TreeEntry<'_>) -> io::Result<()> {
        let kept = match self.room.refusal(entry.status.size) {
            Some(why) => Err(io::Error::other(why.text())),
            None => self.keep(entry),
        };
        match kept {
            Ok(is_kept) => self.removed.kept.extend(is_kept.then(|| entry.path.to_owned())),
            Err(error) => {
                self.tolerate_loss(entry, &error)?;
                self.removed.discarded.push(entry.path.to_owned());
            }
        }
        Ok(())
    }

    /// Fails unless the entry may be removed without a backup.
    fn tolerate_loss(&self, entry: TreeEntry<'_>, cause: &io::Error) -> io::Result<bool> {
        let is_forced = self.archive.force && self.room == BackupRoom::Disabled;
        let needs_confirmation = !is_forced && self.archive.host.safety.removals.is_some();
        if !needs_confirmation || self.accepted.contains(&removal_item(&self.path.join(entry.path))) {
            return Ok(false);
        }
        Err(io::Error::other(format!(
            "cannot back up {:?}: {cause}. Move the files that you need out of that directory, then delete it",
            entry.path
        )))
    }

    /// Removes the marker and the manifests, if nothing else is left.
    fn remove_records(&self, top: BorrowedFd<'_>) -> io::Result<()> {
        let names = entry_names(top)?;
        if !names.iter().all(|name| name == MARKER_FILE || is_manifest(Path::new(name))) {
            return Ok(());
        }
        // If `mgmt undo` brings back old members, the directory must not pass for the new version.
        if self.has_kept_members {
            if_present(self.change.keep_removed(top, Path::new(MARKER_FILE), &self.path.join(MARKER_FILE)))?;
        }
        // The marker sorts first. Without its manifest, it would stand for a tree of an earlier release.
        names.iter().try_for_each(|name| ignore_missing(unlinkat(top, name, AtFlags::empty()).map_err(Into::into)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_scattered_files_does_not_undo_the_release() {
        let kept = ["__pycache__/a.cpython-311.pyc", "lib/plugins/own/a.py", "app.db"].map(PathBuf::from).into();
        let mut removed = RemovedFiles { kept, ..RemovedFiles::default() }.with_caches_last();
        removed.note_member(Path::new("lib/plugins/shipped.py"));
        assert_eq!(
            removed.describe(Path::new("/srv/blog"), 7, false).unwrap(),
            "removed the added or changed lib/plugins/own/a.py, app.db, __pycache__/a.cpython-311.pyc. The backup is kept \
             for 7 days. Restore each file by its path, as in: mgmt undo /srv/blog/lib/plugins/own"
        );
    }
}
