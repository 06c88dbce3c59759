//! A restore point: the state before each repair since it was opened, so that a deploy can go back.
//!
//! Its directory has the file `list`, with one line for each entry, and numbered copies. An entry is durable before the
//! change that it describes. Unlike the undo store it has no limits, and a failure here stops the repair.
//!
//! The program of an earlier release may have to read the list, as the rescue of a trial. So what it does not know
//! stands in files of its own.

mod compare;
mod entry;
mod leftovers;
mod paths;
mod reloads;
mod restore;
mod security;
mod stamps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;
use rustix::fs::CWD;
use rustix::io::Errno;

use crate::safety::undo::UndoStore;
use crate::safety::undo::change::UndoChange;
use crate::safety::undo::copy::{copy_entry, extended_attributes, is_node};
use crate::system::checksum::short_digest;
use crate::system::files::FileStamp;
use crate::system::files::fsync::SINGLE_SYNCS_MAX;
use crate::system::files::{create_private_directories, if_present, paths_in, sync_directory};
use crate::system::paths::resolver::{ResolveError, ResolvedEntry};

pub use entry::{EarlierState, EarlierUnit};
pub use leftovers::RestoreLeftovers;
pub use restore::{RestoreOutcome, interrupted_units, restore};

const LIST_FILE: &str = "list";
/// The store of displaced entries, beside the restore points.
const KEPT_FOLDER: &str = "kept";
/// In a restore point: the store of what other programs have written since it was opened, and repairs have replaced.
const OVERWRITTEN_FOLDER: &str = "overwritten";
/// Beside a copy: a hard link to the file itself, if that has other names.
const ORIGINAL_ENDING: &str = "original";
/// The copy of a pipe, a socket or a device. An earlier release would read it like a file, and so must not find it.
const NODE_ENDING: &str = "node";
/// Beside a copy: the names of what it lacks.
const DIFFERENCE_ENDING: &str = "lacks";
/// Deeper trees are not removed either.
const TREE_DEPTH_MAX: usize = 256;

/// What a repair is about to do to a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathChange {
    /// It sets the owner or the mode.
    Attributes,
    /// It also sets the ACLs or the label.
    Security,
    /// It creates, replaces or removes the entry, with everything below it.
    Entry,
    /// Another program does that, or writes the file in place.
    ByProgram,
    /// It overwrites the file, whose inode a rollback has to keep too.
    InPlace,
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
    /// The copies that are not synced yet.
    unsynced: Vec<PathBuf>,
    /// What the repairs have left at each path.
    left: BTreeMap<PathBuf, FileStamp>,
    /// The last version of each file that was copied or kept.
    secured: BTreeMap<PathBuf, FileStamp>,
}

/// The paths of a repair that hold nothing which would be lost with them.
#[derive(Debug, Default)]
pub struct UntouchedPaths(Vec<PathBuf>);

impl RestorePoint {
    /// Records in this directory from now on, after the entries that it has.
    ///
    /// # Errors
    /// The directory cannot be written, or its list is damaged.
    pub fn open(&self, directory: &Path) -> io::Result<()> {
        create_private_directories(directory)?;
        let (entries, length) = entry::read_list(&directory.join(LIST_FILE))?;
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(directory.join(LIST_FILE))?;
        if entries.is_empty() {
            reloads::begin(directory)?;
        }
        directory.ancestors().take(2).try_for_each(sync_directory)?;
        // A crash may have left copies without an entry.
        let numbers =
            paths_in(directory)?.into_iter().filter_map(|path| path.file_stem()?.to_str()?.parse::<u64>().ok());
        let next_copy = numbers.max().map_or(0, |number| number + 1);
        let subjects = entries.iter().map(EarlierState::subject).collect();
        let (left, unsynced, secured) = (stamps::read_stamps(directory)?, Vec::new(), BTreeMap::new());
        let directory = directory.to_owned();
        *self.list.lock() = Some(OpenList { directory, file, length, subjects, next_copy, unsynced, left, secured });
        self.is_open.store(true, Ordering::Release);
        Ok(())
    }

    /// Records nothing more.
    pub fn close(&self) {
        self.is_open.store(false, Ordering::Release);
        *self.list.lock() = None;
    }

    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Whether the earlier state of this path is recorded.
    pub fn has_path(&self, path: &Path) -> bool {
        self.list.lock().as_ref().is_some_and(|list| list.subjects.contains(&(entry::PATH_SUBJECT, path.to_owned())))
    }

    /// Lets a kind write records of its own into the directory, one writer at a time.
    pub fn keep_beside(&self, write: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), Fault> {
        self.append(|list, _| write(&list.directory))
    }

    /// Records paths, in the order in which they are about to change.
    ///
    /// # Errors
    /// A path cannot be copied. It must not change then.
    pub fn keep_paths(&self, paths: impl IntoIterator<Item = (PathBuf, PathChange)>) -> Result<UntouchedPaths, Fault> {
        let mut untouched = Vec::new();
        self.append(|list, entries| {
            for (path, change) in paths {
                let describe = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
                let change = match change {
                    PathChange::Security => PathChange::Attributes,
                    PathChange::InPlace => {
                        std::fs::File::create(in_place_marker(&list.directory, &path)).map_err(describe)?;
                        PathChange::ByProgram
                    }
                    other => other,
                };
                list.add_path(&path, change, 0, entries).map_err(describe)?;
                if matches!(change, PathChange::Entry | PathChange::ByProgram)
                    && FileStamp::of(&path).is_none_or(|stamp| list.has(&path, stamp))
                {
                    untouched.push(path);
                }
            }
            Ok(())
        })?;
        Ok(UntouchedPaths(untouched))
    }

    /// Records what a repair has left at its paths. `written` is a file of them, and the number of its bytes.
    pub fn note_left(&self, paths: UntouchedPaths, written: Option<(&Path, u64)>) {
        let stamps = paths.0.into_iter().filter_map(|path| Some((FileStamp::of(&path)?, path)));
        // Another program may have been quicker than this.
        self.add_stamps(
            stamps.filter(|(stamp, path)| written.is_none_or(|(own, size)| own != path || size == stamp.size)),
        );
    }

    /// Records the members of a new tree, before it moves from `staging` to `path`.
    pub(super) fn note_tree(&self, staging: &Path, path: &Path) {
        let mut unread = Vec::from_iter(self.is_open().then(|| staging.to_owned()));
        let members = std::iter::from_fn(|| {
            let member = unread.pop()?;
            // A member that is missed here is kept when the host goes back.
            unread.extend(if member.is_symlink() { Vec::new() } else { paths_in(&member).unwrap_or_default() });
            Some(member)
        });
        self.add_stamps(
            members.filter_map(|member| Some((FileStamp::of(&member)?, path.join(member.strip_prefix(staging).ok()?)))),
        );
    }

    fn add_stamps(&self, stamps: impl Iterator<Item = (FileStamp, PathBuf)>) {
        let stamps: Vec<_> = stamps.collect();
        if stamps.is_empty() {
            return;
        }
        let mut guard = self.list.lock();
        let Some(list) = guard.as_mut() else { return };
        let lines: String = stamps.iter().map(|(stamp, path)| stamp.to_line(path)).collect();
        let path = list.directory.join(stamps::STAMPS_FILE);
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path);
        if let Err(error) = file.and_then(|mut file| file.write_all(lines.as_bytes())) {
            tracing::warn!("cannot write {}: {error}; a rollback will keep more files than needed", path.display());
        }
        list.left.extend(stamps.into_iter().map(|(stamp, path)| (path, stamp)));
    }

    /// Records the ACLs and the label of a path, in addition to [`PathChange::Attributes`].
    pub(super) fn keep_security(&self, path: &Path) -> Result<(), Fault> {
        self.append(|list, _| security::record(&list.directory, path))
    }

    /// Records that a unit is about to be reloaded, so that a rollback reloads it too.
    pub fn keep_reload(&self, unit: &str) -> Result<(), Fault> {
        self.append(|list, _| reloads::record(&list.directory, unit))
    }

    /// Records a state that is no file.
    pub(super) fn keep(&self, state: EarlierState) -> Result<(), Fault> {
        self.append(|list, entries| {
            entries.extend(Some(state).filter(|state| !list.subjects.contains(&state.subject())));
            Ok(())
        })
    }

    fn append(&self, find: impl FnOnce(&mut OpenList, &mut Vec<EarlierState>) -> io::Result<()>) -> Result<(), Fault> {
        if !self.is_open() {
            return Ok(());
        }
        let mut guard = self.list.lock();
        let Some(list) = guard.as_mut() else { return Ok(()) };
        let mut entries = Vec::new();
        find(list, &mut entries).and_then(|()| list.write(&entries)).map_err(|error| {
            Fault::new(format!("not changed, because its present state cannot be saved for a rollback: {error}"))
        })
    }
}

fn copy_path(directory: &Path, number: u64) -> PathBuf {
    let plain = directory.join(number.to_string());
    Some(plain.with_extension(NODE_ENDING)).filter(|node| node.exists()).unwrap_or(plain)
}

/// An empty file that exists if a repair overwrote `path` in place.
fn in_place_marker(directory: &Path, path: &Path) -> PathBuf {
    directory.join(format!("in-place-{}", short_digest(path.as_os_str().as_encoded_bytes())))
}

fn is_node_copy(copy: &Path) -> bool {
    copy.extension().is_some_and(|ending| ending == NODE_ENDING)
}

/// Whether a file gives rights to the one who runs it. A new owner clears them, and could rewrite the file before it
/// gets them back. So its contents are kept too.
fn is_privileged(path: &Path, file: &std::fs::Metadata) -> io::Result<bool> {
    Ok(file.is_file() && (file.mode() & 0o6000 != 0 || extended_attributes(path)?.contains_key(compare::CAPABILITIES)))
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
        let entry = match ResolvedEntry::of(path) {
            // A file or an untrusted link is in the place of a directory that the same repair creates.
            Err(ResolveError::Os(Errno::NOENT | Errno::NOTDIR) | ResolveError::Untrusted(_)) => None,
            entry => Some(entry?),
        };
        let metadata = entry.as_ref().map(|entry| if_present(entry.metadata())).transpose()?.flatten();
        let present = entry.zip(metadata);
        if let Some((directory, _)) = present.as_ref().filter(|(_, file)| file.is_dir())
            && change != PathChange::Attributes
            && depth < TREE_DEPTH_MAX
        {
            for name in if_present(directory.member_names())?.unwrap_or_default() {
                self.add_path(&path.join(name), PathChange::Entry, depth + 1, entries)?;
            }
        }
        let path = path.to_owned();
        let is_known = |subject| self.subjects.contains(&(subject, path.clone()));
        match present {
            Some((entry, file))
                if file.is_file() && change != PathChange::Attributes && is_known(entry::PATH_SUBJECT) =>
            {
                self.keep_overwritten(&entry, &path, change)?;
            }
            _ if is_known(entry::PATH_SUBJECT) => {}
            None => entries.push(EarlierState::Absent(path.clone())),
            Some(_) if change == PathChange::Attributes && is_known(entry::ATTRIBUTES_SUBJECT) => {}
            Some((entry, file)) if change == PathChange::Attributes && !is_privileged(&entry.pinned_path(), &file)? => {
                entries.push(EarlierState::Attributes(path.clone(), [file.uid(), file.gid(), file.mode() & 0o7777]));
            }
            Some((entry, file)) => entries.push(EarlierState::Copy(path.clone(), self.add_copy(&entry, &path, &file)?)),
        }
        if change == PathChange::Tree {
            entries.push(EarlierState::WithoutTree(path));
        }
        Ok(())
    }

    /// Whether this version of an entry is the work of a repair, or is safe in the restore point.
    fn has(&self, path: &Path, stamp: FileStamp) -> bool {
        [&self.left, &self.secured].iter().any(|stamps| stamps.get(path) == Some(&stamp))
    }

    /// Keeps a file that another program has written after an earlier repair.
    fn keep_overwritten(&mut self, entry: &ResolvedEntry, path: &Path, change: PathChange) -> io::Result<()> {
        let original = &entry.pinned_path();
        let Some(stamp) = FileStamp::of(original).filter(|stamp| !self.has(path, *stamp)) else { return Ok(()) };
        let store = UndoStore::at(self.directory.join(OVERWRITTEN_FOLDER));
        let place = store.place_of(path, UndoChange::begin(None).micros)?;
        // With a link, a program that has the file open writes on into the kept one.
        if change == PathChange::ByProgram || std::fs::hard_link(original, &place).is_err() {
            copy_entry((CWD, original), (CWD, &place))?.map_or(Ok(()), |copy| copy.sync_all())?;
        }
        place.parent().map_or(Ok(()), sync_directory)?;
        self.secured.insert(path.to_owned(), stamp);
        Ok(())
    }

    fn add_copy(&mut self, entry: &ResolvedEntry, path: &Path, file: &std::fs::Metadata) -> io::Result<u64> {
        let original = &entry.pinned_path();
        self.secured.extend(FileStamp::of(original).map(|stamp| (path.to_owned(), stamp)));
        let number = self.next_copy;
        let is_node = is_node(file.mode());
        let copy = self.directory.join(number.to_string()).with_extension(if is_node { NODE_ENDING } else { "" });
        self.next_copy += 1;
        match copy_entry((CWD, original), (CWD, &copy)) {
            // A container may remove a device, but not make one. Going back then names the entry without a copy.
            Err(error) if is_node && error.kind() == io::ErrorKind::PermissionDenied => return Ok(number),
            result => self.unsynced.extend(result?.map(|_| copy.clone())),
        }
        let mut lacks = compare::other_attributes(original, &copy)?;
        if (file.is_file() || file.is_dir()) && compare::has_flags(original)? {
            lacks.push("chattr flags".to_owned());
        }
        // Only the node itself leads to the program that has it open.
        let has_names = !file.is_dir() && file.nlink() > 1;
        if (has_names || is_node) && std::fs::hard_link(original, copy.with_extension(ORIGINAL_ENDING)).is_err() {
            lacks.extend(has_names.then(|| "hard links".to_owned()));
            lacks.extend(file.file_type().is_socket().then(|| "the listening process".to_owned()));
        }
        if !lacks.is_empty() {
            std::fs::write(copy.with_extension(DIFFERENCE_ENDING), lacks.join(", "))?;
        }
        Ok(number)
    }

    fn write(&mut self, entries: &[EarlierState]) -> io::Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        match std::mem::take(&mut self.unsynced) {
            copies if copies.len() > SINGLE_SYNCS_MAX => rustix::fs::syncfs(&self.file)?,
            copies => copies.iter().try_for_each(|copy| File::open(copy)?.sync_all())?,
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
