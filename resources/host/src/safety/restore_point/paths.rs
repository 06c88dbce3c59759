//! Restores the files, links and directories of a restore point, and destroys nothing.
//!
//! An entry in the way is removed only if the version has left it so, or if it equals the copy. All else is kept.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use rustix::fs::{self, AtFlags, CWD, Gid, OFlags, Uid};
use rustix::io::Errno;

use super::compare::{has_same_contents, other_attributes};
use super::entry::EarlierState;
use super::stamps::read_stamps;
use super::{
    DIFFERENCE_ENDING, KEPT_FOLDER, ORIGINAL_ENDING, OVERWRITTEN_FOLDER, TREE_DEPTH_MAX, copy_path, in_place_marker,
    is_node_copy, security,
};
use crate::safety::undo::change::UndoChange;
use crate::safety::undo::copy::copy_entry;
use crate::safety::undo::{KeptVersion, UndoStore};
use crate::system::files::FileStamp;
use crate::system::files::writers::{IgnoredWriters, find_writers};
use crate::system::files::{if_present, ignore_missing, sync_directory};
use crate::system::paths::resolver::{ResolveError, ResolvedEntry, is_trusted};

/// One pass over the paths of a restore point.
pub(super) struct PathRestorer {
    directory: PathBuf,
    left: BTreeMap<PathBuf, FileStamp>,
    copies: BTreeMap<PathBuf, PathBuf>,
    /// The files that a program has open for writing.
    written: BTreeSet<PathBuf>,
    store: UndoStore,
    micros: u128,
    /// The paths whose entries were moved into the store.
    pub(super) kept: RefCell<BTreeSet<PathBuf>>,
}

fn descriptor_path(descriptor: BorrowedFd<'_>) -> PathBuf {
    format!("/proc/self/fd/{}", descriptor.as_raw_fd()).into()
}

impl PathRestorer {
    pub(super) fn new(directory: &Path, entries: &[EarlierState]) -> io::Result<Self> {
        let copy = |entry: &EarlierState| match entry {
            EarlierState::Copy(path, number) => Some((path.clone(), copy_path(directory, *number))),
            _ => None,
        };
        let (left, paths) =
            (read_stamps(directory)?, entries.iter().map(|entry| entry.subject().1).collect::<Vec<_>>());
        let writers = find_writers(left.keys().chain(&paths), IgnoredWriters::ThisProcess).into_iter();
        Ok(Self {
            directory: directory.to_owned(),
            copies: entries.iter().filter_map(copy).collect(),
            written: writers.map(|writer| writer.path).collect(),
            left,
            store: UndoStore::at(directory.with_file_name(KEPT_FOLDER)),
            micros: UndoChange::begin(None).micros,
            kept: RefCell::default(),
        })
    }

    /// Moves what repairs have replaced of other programs' work to the store that outlasts the restore point.
    pub(super) fn keep_overwritten(&self) -> io::Result<()> {
        for version in UndoStore::at(self.directory.join(OVERWRITTEN_FOLDER)).versions()? {
            let micros = version.replaced_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
            let place = self.store.place_of(&version.path, micros)?;
            std::fs::rename(&version.stored, &place)?;
            place.parent().map_or(Ok(()), sync_directory)?;
            self.kept.borrow_mut().insert(version.path);
        }
        Ok(())
    }

    /// Restores one entry. Returns what differs from the earlier state nevertheless.
    pub(super) fn restore(&self, entry: &EarlierState) -> io::Result<Vec<String>> {
        match entry {
            EarlierState::Copy(path, number) => return self.put_back(path, &copy_path(&self.directory, *number)),
            EarlierState::Absent(path) => ignore_missing(self.remove(path, 0))?,
            EarlierState::WithoutTree(path) => ignore_missing(self.remove(path, TREE_DEPTH_MAX))?,
            EarlierState::Attributes(path, attributes) => {
                ignore_missing(set_attributes(&self.directory, path, *attributes))?
            }
            _ => {}
        }
        Ok(Vec::new())
    }

    fn put_back(&self, path: &Path, copy: &Path) -> io::Result<Vec<String>> {
        if if_present(copy.symlink_metadata())?.is_none() {
            return Err(io::Error::other("no backup copy could be saved"));
        }
        let entry = ResolvedEntry::of(path)?;
        let present = &entry.pinned_path();
        if is_node_copy(copy) && has_same_contents(copy, present) {
            // A program may have made it anew, and listen there.
            return other_attributes(copy, present);
        }
        // The file itself, if it has other names, and its attributes are as they were.
        let original =
            Some(copy.with_extension(ORIGINAL_ENDING)).filter(|original| original.symlink_metadata().is_ok());
        let usable =
            original.as_deref().filter(|file| other_attributes(copy, file).is_ok_and(|names| names.is_empty()));
        let identity = |path: &Path| path.symlink_metadata().ok().map(|file| (file.dev(), file.ino()));
        let is_back = match usable {
            Some(original) => identity(original) == identity(present),
            None => has_same_contents(copy, present) && other_attributes(copy, present)?.is_empty(),
        };
        if !is_back {
            let (path, stored) = (path.to_owned(), copy.to_owned());
            let version = KeptVersion { replaced_at: UNIX_EPOCH, path, stored, strayed_at: None };
            if in_place_marker(&self.directory, &version.path).exists() && version.can_overwrite() {
                self.keep_before_overwrite(&entry, &version.path)?;
                version.overwrite()?;
            } else {
                version.put_back(usable, |directory, name, replace| {
                    self.displace(directory, name, &version.path, replace)
                })?;
            }
        }
        let mut differences = other_attributes(copy, present)?;
        differences.extend(if_present(std::fs::read_to_string(copy.with_extension(DIFFERENCE_ENDING)))?);
        differences
            .extend(original.filter(|file| identity(file) != identity(present)).map(|_| "hard links".to_owned()));
        Ok(differences)
    }

    /// Removes an entry, and its members down to `depth`. Others are the data of other programs, and keep it in place.
    fn remove(&self, path: &Path, depth: usize) -> io::Result<()> {
        let entry = match ResolvedEntry::of(path) {
            Err(ResolveError::Os(Errno::NOTDIR)) => return Ok(()),
            result => result?,
        };
        let (parent, name, present) = (entry.directory(), entry.name(), entry.metadata()?);
        if !present.is_dir() {
            let unlink = || Ok(fs::unlinkat(parent, name, AtFlags::empty())?);
            self.displace(parent, name, path, &unlink)?;
        } else if present.dev() != descriptor_path(parent).metadata()?.dev() {
            return Err(io::Error::other(format!("a file system is mounted at {}", path.display())));
        } else {
            for member in if depth > 0 { entry.member_names()? } else { Vec::new() } {
                ignore_missing(self.remove(&path.join(member), depth - 1))?;
            }
            // `mgmt undo` needs it for the kept members.
            if self.kept.borrow().range(path.to_owned()..).next().is_some_and(|kept| kept.starts_with(path)) {
                let place = self.store.place_of(path, self.micros)?;
                if !place.exists() {
                    copy_entry((parent, name), (CWD, &place))?;
                }
            }
            fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?;
        }
        // The removal of a tree is synced once.
        if [0, TREE_DEPTH_MAX].contains(&depth) { entry.sync_directory() } else { Ok(()) }
    }

    /// Whether nothing is lost with `file`, which is or was at `path`.
    fn is_expendable(&self, file: &Path, path: &Path) -> bool {
        let is_as_left = self.left.get(path).is_some_and(|left| FileStamp::of(file) == Some(*left));
        !self.written.contains(path)
            && (is_as_left || self.copies.get(path).is_some_and(|copy| has_same_contents(copy, file)))
    }

    /// Calls `replace`, and keeps the entry that it removes, unless that is expendable.
    fn displace(
        &self,
        directory: BorrowedFd<'_>,
        name: &Path,
        path: &Path,
        replace: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let file = descriptor_path(directory).join(name);
        let has_data = if_present(file.symlink_metadata())?.is_some_and(|file| file.is_file() || file.is_symlink());
        if !has_data || self.is_expendable(&file, path) {
            return replace();
        }
        let place = self.free_place(path)?;
        // With a link, a program that has the file open writes on into the kept one.
        if fs::linkat(directory, name, CWD, &place, AtFlags::empty()).is_err() {
            self.keep_copy(directory, name, path, &place)?;
        }
        replace().inspect_err(|_| drop(std::fs::remove_file(&place)))?;
        self.kept.borrow_mut().insert(path.to_owned());
        Ok(())
    }

    fn free_place(&self, path: &Path) -> io::Result<PathBuf> {
        let mut places = (self.micros..).map(|micros| self.store.place_of(path, micros));
        let is_free = |place: &io::Result<PathBuf>| !place.as_ref().is_ok_and(|place| place.symlink_metadata().is_ok());
        places.find(is_free).expect("the times do not end")
    }

    fn keep_before_overwrite(&self, entry: &ResolvedEntry, path: &Path) -> io::Result<()> {
        if !self.is_expendable(&entry.pinned_path(), path) {
            self.keep_copy(entry.directory(), entry.name(), path, &self.free_place(path)?)?;
            self.kept.borrow_mut().insert(path.to_owned());
        }
        Ok(())
    }

    /// Fails while the file is being written, because the rest would be lost.
    fn keep_copy(&self, directory: BorrowedFd<'_>, name: &Path, path: &Path, place: &Path) -> io::Result<()> {
        let file = descriptor_path(directory).join(name);
        let stamp = FileStamp::of(&file);
        if let Some(mut writer) = find_writers([&path.to_owned()], IgnoredWriters::ThisProcess).pop() {
            writer.find_name();
            return Err(io::Error::other(writer.to_string()));
        }
        copy_entry((directory, name), (CWD, place))?.map_or(Ok(()), |copy| copy.sync_all())?;
        place.parent().map_or(Ok(()), sync_directory)?;
        if FileStamp::of(&file) == stamp {
            return Ok(());
        }
        std::fs::remove_file(place).and(Err(io::Error::other("another program is writing it")))
    }
}

fn set_attributes(directory: &Path, path: &Path, [user, group, mode]: [u32; 3]) -> io::Result<()> {
    let entry = match ResolvedEntry::of(path) {
        Err(ResolveError::Os(Errno::NOTDIR)) => return Ok(()),
        result => result?.open(OFlags::PATH)?,
    };
    let present = entry.metadata()?;
    if present.is_symlink() && is_trusted(user) && !is_trusted(present.uid()) {
        return Err(io::Error::other("it is another user's symbolic link now"));
    }
    fs::chownat(&entry, "", Some(Uid::from_raw(user)), Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH)?;
    security::restore(directory, path, entry.as_fd())?;
    if present.is_symlink() {
        return Ok(());
    }
    std::fs::set_permissions(descriptor_path(entry.as_fd()), std::fs::Permissions::from_mode(mode))
}
