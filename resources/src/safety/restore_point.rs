//! A restore point: the state before each repair since it was opened, so that a deploy can go back.
//!
//! Its directory has the file `list`, with one line for each entry, and numbered copies. An entry is durable before the
//! change that it describes. Unlike the undo store it has no limits, and a failure here stops the repair.

mod entry;
mod restore;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use mgmt_engine::resource::Fault;
use rustix::fs::CWD;

use crate::safety::undo::copy::copy_entry;
use crate::system::files::{create_private_directories, if_present, paths_in, sync_directory};

pub(crate) use entry::{EarlierState, EarlierUnit};
pub use restore::restore;

const LIST_FILE: &str = "list";
/// Deeper trees are not removed either.
const TREE_DEPTH_MAX: usize = 256;

/// What a repair is about to do to a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathChange {
    /// It sets the owner or the mode.
    Attributes,
    /// It creates, replaces or removes the entry, with everything below it.
    Entry,
    /// It puts a tree there whose members it does not name.
    Tree,
}

/// The restore point of a host. It records nothing while it is closed.
#[derive(Debug, Default)]
pub struct RestorePoint {
    is_open: AtomicBool,
    /// Locked while entries are written.
    list: Mutex<Option<OpenList>>,
}

#[derive(Debug)]
struct OpenList {
    directory: PathBuf,
    file: File,
    /// The length of its complete lines.
    length: u64,
    /// What the entries are about. Only the first state of each counts.
    subjects: BTreeSet<(&'static str, PathBuf)>,
    next_copy: u64,
}

impl RestorePoint {
    fn list(&self) -> MutexGuard<'_, Option<OpenList>> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records in this directory from now on, after the entries that it has.
    ///
    /// # Errors
    /// The directory cannot be written, or its list is damaged.
    pub fn open(&self, directory: &Path) -> io::Result<()> {
        create_private_directories(directory)?;
        let (entries, length) = entry::read_list(&directory.join(LIST_FILE))?;
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(directory.join(LIST_FILE))?;
        directory.ancestors().take(2).try_for_each(sync_directory)?;
        // A crash may have left copies without an entry.
        let numbers =
            paths_in(directory)?.into_iter().filter_map(|path| path.file_name()?.to_str()?.parse::<u64>().ok());
        let next_copy = numbers.max().map_or(0, |number| number + 1);
        let subjects = entries.iter().map(EarlierState::subject).collect();
        *self.list() = Some(OpenList { directory: directory.to_owned(), file, length, subjects, next_copy });
        self.is_open.store(true, Ordering::Release);
        Ok(())
    }

    /// Records nothing more.
    pub fn close(&self) {
        self.is_open.store(false, Ordering::Release);
        *self.list() = None;
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Records paths, in the order in which they are about to change.
    pub(crate) fn keep_paths(&self, paths: impl IntoIterator<Item = (PathBuf, PathChange)>) -> Result<(), Fault> {
        self.append(|list, entries| {
            for (path, change) in paths {
                let describe = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
                list.add_path(&path, change, 0, entries).map_err(describe)?;
            }
            Ok(())
        })
    }

    /// Records a state that is no file.
    pub(crate) fn keep(&self, state: EarlierState) -> Result<(), Fault> {
        self.append(|list, entries| {
            entries.extend(Some(state).filter(|state| !list.subjects.contains(&state.subject())));
            Ok(())
        })
    }

    fn append(&self, find: impl FnOnce(&mut OpenList, &mut Vec<EarlierState>) -> io::Result<()>) -> Result<(), Fault> {
        if !self.is_open() {
            return Ok(());
        }
        let mut guard = self.list();
        let Some(list) = guard.as_mut() else { return Ok(()) };
        let mut entries = Vec::new();
        find(list, &mut entries).and_then(|()| list.write(&entries)).map_err(|error| {
            Fault::new(format!("not changed, because the state before the deploy cannot be kept: {error}"))
        })
    }
}

impl OpenList {
    /// Members come before their directory, because entries are restored from the last to the first.
    fn add_path(
        &mut self,
        path: &Path,
        change: PathChange,
        depth: usize,
        entries: &mut Vec<EarlierState>,
    ) -> io::Result<()> {
        let present = match path.symlink_metadata() {
            // A file is in the place of a directory that the same repair creates.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => None,
            result => if_present(result)?,
        };
        if change != PathChange::Attributes
            && present.as_ref().is_some_and(std::fs::Metadata::is_dir)
            && depth < TREE_DEPTH_MAX
        {
            for member in paths_in(path)? {
                self.add_path(&member, PathChange::Entry, depth + 1, entries)?;
            }
        }
        let path = path.to_owned();
        let is_known = |subject| self.subjects.contains(&(subject, path.clone()));
        match present {
            _ if is_known(entry::PATH_SUBJECT) => {}
            None => entries.push(EarlierState::Absent(path.clone())),
            Some(_) if change == PathChange::Attributes && is_known(entry::ATTRIBUTES_SUBJECT) => {}
            Some(file) if change == PathChange::Attributes => {
                entries.push(EarlierState::Attributes(path.clone(), [file.uid(), file.gid(), file.mode() & 0o7777]));
            }
            Some(file) if file.is_file() || file.is_dir() || file.is_symlink() => {
                self.next_copy += 1;
                let copy = self.directory.join((self.next_copy - 1).to_string());
                copy_entry((CWD, &path), (CWD, &copy), u64::MAX)?.map_or(Ok(()), |copy| copy.sync_all())?;
                entries.push(EarlierState::Copy(path.clone(), self.next_copy - 1));
            }
            // A device, pipe or socket cannot be copied.
            Some(_) => {}
        }
        if change == PathChange::Tree {
            entries.push(EarlierState::WithoutTree(path));
        }
        Ok(())
    }

    fn write(&mut self, entries: &[EarlierState]) -> io::Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        if entries.iter().any(|entry| matches!(entry, EarlierState::Copy(..))) {
            sync_directory(&self.directory)?;
        }
        let lines: String = entries.iter().map(EarlierState::to_line).collect();
        // A crash or a full disk may have left a part of a line.
        self.file.set_len(self.length)?;
        self.file.write_all(lines.as_bytes())?;
        self.file.sync_data()?;
        self.length += lines.len() as u64;
        self.subjects.extend(entries.iter().map(EarlierState::subject));
        Ok(())
    }
}
