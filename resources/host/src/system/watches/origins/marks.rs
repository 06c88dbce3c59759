//! The directories that fanotify observes, and the watched names in them. It turns an event into paths.
//!
//! The registry of the watches makes all changes, one at a time. The lock is never held during a system call, because a
//! file server that hangs must not stop the thread that reads events.

use std::ffi::OsStr;
use std::hash::BuildHasher as _;
use std::io;
use std::path::PathBuf;

use foldhash::HashMap;
use foldhash::fast::FixedState;
use parking_lot::Mutex;

use super::fanotify::{DirectoryHandle, NotificationGroup};

/// The marks of directories that were moved away can only be removed together with all others. That happens once there
/// may be this many, and more than there are others.
const ABANDONED_MARKS_MIN: usize = 1024;

/// A directory whose entries are watched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::system::watches) struct MarkedDirectory {
    pub(in crate::system::watches) path: PathBuf,
    /// Differs when the path leads to another directory.
    pub(in crate::system::watches) watch_number: i32,
    /// Whether all of its entries are watched.
    pub(in crate::system::watches) is_in_tree: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum EventTarget {
    Unwatched,
    /// Symbolic links can give a directory several paths.
    Paths(Vec<PathBuf>),
    /// The attributes of a subdirectory changed. Such an event has only that subdirectory's handle.
    UnmarkedDirectory,
}

#[derive(Debug, Default)]
pub(in crate::system::watches) struct DirectoryMarks(Mutex<Marks>);

#[derive(Debug, Default)]
struct Marks {
    /// By node of the registry. Without a handle, the kernel has refused the mark.
    directories: HashMap<usize, (MarkedDirectory, Option<DirectoryHandle>)>,
    nodes: HashMap<DirectoryHandle, Vec<usize>>,
    /// The number of subscriptions by the hash of their name. A match in another directory only costs a lookup.
    names: HashMap<u64, u32>,
    abandoned: usize,
}

fn hash_of(name: &OsStr) -> u64 {
    FixedState::default().hash_one(name)
}

impl DirectoryMarks {
    pub(in crate::system::watches) fn add_name(&self, name: &OsStr) {
        *self.0.lock().names.entry(hash_of(name)).or_default() += 1;
    }

    pub(in crate::system::watches) fn remove_name(&self, name: &OsStr) {
        let (names, hash) = (&mut self.0.lock().names, hash_of(name));
        if let Some(count @ 2..) = names.remove(&hash) {
            names.insert(hash, count - 1);
        }
    }

    /// The directories on file systems that fanotify cannot observe, in order.
    pub(in crate::system::watches) fn refused(&self) -> Vec<PathBuf> {
        let marks = self.0.lock();
        let refused = marks.directories.values().filter(|(_, handle)| handle.is_none());
        let mut paths: Vec<_> = refused.map(|(directory, _)| directory.path.clone()).collect();
        paths.sort_unstable();
        paths
    }

    pub(super) fn set(&self, group: &NotificationGroup, node: usize, directory: Option<MarkedDirectory>) {
        if self.0.lock().directories.get(&node).map(|(known, _)| known) == directory.as_ref() {
            return;
        }
        let new = directory.and_then(|directory| match group.mark(&directory.path) {
            // The registry is about to get an event for that.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => None,
            result => Some((directory, result.ok())),
        });
        let unneeded = self.0.lock().replace(node, new);
        if unneeded.is_some_and(|(path, handle)| group.unmark(&path, &handle).is_err()) {
            self.0.lock().abandoned += 1;
        }
    }

    /// Removes abandoned marks if there are many. Returns whether it did, in which case events may have been missed.
    pub(super) fn renew_if_cluttered(&self, group: &NotificationGroup) -> bool {
        let mut marks = self.0.lock();
        if marks.abandoned < ABANDONED_MARKS_MIN.max(marks.directories.len()) {
            return false;
        }
        let directories = std::mem::take(&mut marks.directories);
        (marks.nodes, marks.abandoned) = (HashMap::default(), 0);
        drop(marks);
        group.unmark_all();
        directories.into_iter().for_each(|(node, (directory, _))| self.set(group, node, Some(directory)));
        true
    }

    pub(super) fn target_of(&self, directory: &[u8], name: &OsStr) -> EventTarget {
        let marks = self.0.lock();
        let is_watched = name == "." || marks.names.contains_key(&hash_of(name));
        match marks.paths(directory, name, is_watched) {
            paths if !paths.is_empty() => EventTarget::Paths(paths),
            _ if name == "." => EventTarget::UnmarkedDirectory,
            _ => EventTarget::Unwatched,
        }
    }

    /// The paths of an entry in watched trees.
    pub(super) fn tree_members(&self, directory: &[u8], name: &OsStr) -> Vec<PathBuf> {
        self.0.lock().paths(directory, name, false)
    }
}

impl Marks {
    fn paths(&self, directory: &[u8], name: &OsStr, also_outside_trees: bool) -> Vec<PathBuf> {
        let directories = self.nodes.get(directory).into_iter().flatten().map(|node| &self.directories[node].0);
        let path_in = |it: &MarkedDirectory| if name == "." { it.path.clone() } else { it.path.join(name) };
        directories.filter(|it| also_outside_trees || it.is_in_tree).map(path_in).collect()
    }

    /// Returns the node's previous mark, if no other node needs it.
    fn replace(
        &mut self,
        node: usize,
        new: Option<(MarkedDirectory, Option<DirectoryHandle>)>,
    ) -> Option<(PathBuf, DirectoryHandle)> {
        let old = self.directories.remove(&node).and_then(|(directory, handle)| Some((directory.path, handle?)));
        if let Some(nodes) = old.as_ref().and_then(|(_, handle)| self.nodes.get_mut(handle)) {
            nodes.retain(|other| *other != node);
        }
        if let Some(new) = new {
            new.1.iter().for_each(|handle| self.nodes.entry(handle.clone()).or_default().push(node));
            self.directories.insert(node, new);
        }
        let (path, handle) = old.filter(|(_, handle)| self.nodes.get(handle).is_some_and(Vec::is_empty))?;
        self.nodes.remove(&handle);
        Some((path, handle))
    }
}
