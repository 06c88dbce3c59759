//! The one way for a repair to record what it changes. It feeds the undo store and the restore point of a deploy.

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::{Cause, Fault};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, openat};

use super::Safeguards;
use super::restore_point::UntouchedPaths;
pub use super::restore_point::{EarlierState, EarlierUnit, PathChange};
use super::undo::UndoStore;
use super::undo::change::UndoChange;
use crate::system::files::fsync::FsyncBatcher;
use crate::system::files::{if_present, paths_in};

/// What the earlier versions are kept for.
#[derive(Debug, Clone, Copy)]
pub struct Keep {
    pub for_undo: bool,
    pub for_deploy: bool,
}

impl Keep {
    pub const ALWAYS: Self = Self::by_sensitivity(false);

    /// Sensitive contents are kept only as long as a deploy may go back.
    pub const fn by_sensitivity(is_sensitive: bool) -> Self {
        Self { for_undo: !is_sensitive, for_deploy: true }
    }
}

/// The paths that one repair changes. Its versions for undo are complete after [`Change::sync`].
#[derive(Debug)]
pub struct Change<'a> {
    safety: Option<&'a Safeguards>,
    undo: UndoChange<'a>,
    untouched: UntouchedPaths,
    repairs_drift: bool,
    /// In a repair of drift: the first file that was replaced, until it has been asked for a writer.
    replaced: Mutex<Option<(PathBuf, File)>>,
}

impl Safeguards {
    /// Records paths, in the order in which they are about to change. Undo gets a [`PathChange::Entry`] only at
    /// [`Change::replacing`], where a link to the old file spares the repair the wait for a copy.
    ///
    /// # Errors
    /// A deploy is on trial, and a path cannot be copied. It must not change then.
    pub fn change(&self, paths: &[(PathBuf, PathChange)], cause: Cause, keep: Keep) -> Result<Change<'_>, Fault> {
        let untouched = self.restore_point.keep_paths(paths.iter().filter(|_| keep.for_deploy).cloned())?;
        let ordinary_store = if keep.for_undo { self.undo.as_ref() } else { None };
        let store = self.store_for_secret_edit(paths, cause).or(ordinary_store);
        let undo = UndoChange::for_repair(store, cause);
        for (path, change) in paths {
            match change {
                PathChange::Attributes | PathChange::Entry => {}
                PathChange::Security => self.restore_point.keep_security(path)?,
                PathChange::ByProgram | PathChange::InPlace => undo.keep_copy(path),
                PathChange::Tree => match whole_tree(path, &UndoChange::preview(store)) {
                    Ok(WholeTree::Members(members)) => members.iter().for_each(|member| undo.keep_copy(member)),
                    // The plan names these limits.
                    Ok(WholeTree::Refused(_)) => {}
                    Err(error) => tracing::warn!("undo keeps no copy of {path:?}: cannot read all of it: {error}"),
                },
            }
        }
        Ok(Change { safety: Some(self), undo, untouched, repairs_drift: cause == Cause::Drift, replaced: None.into() })
    }

    /// `None` unless the repair reverts an edit of one file that contains a secret, and undo is enabled.
    fn store_for_secret_edit(&self, paths: &[(PathBuf, PathChange)], cause: Cause) -> Option<&UndoStore> {
        let [(path, PathChange::Entry | PathChange::InPlace)] = paths else { return None };
        let edits = self.secret_edits.as_ref().filter(|edits| edits.keeps(path, cause))?;
        (self.undo.as_ref()?.limits().versions > 0).then_some(&edits.store)
    }

    /// For a plan: why undo would not keep the tree that a [`PathChange::Tree`] replaces.
    pub fn tree_refusal(&self, path: &Path, keep: Keep) -> Option<&'static str> {
        let store = self.undo.as_ref()?;
        match whole_tree(path, &UndoChange::preview(keep.for_undo.then_some(store))) {
            Ok(WholeTree::Members(_)) => None,
            Ok(WholeTree::Refused(why)) => Some(why),
            Err(_) => Some("not all of it can be read"),
        }
    }

    /// Records a state that is no file. Only a deploy restores those.
    pub fn change_state(&self, state: EarlierState) -> Result<(), Fault> {
        self.restore_point.keep(state)
    }

    /// Whether a deploy may roll back, so that states are recorded, and recording waits for the disk.
    pub fn is_being_verified(&self) -> bool {
        self.restore_point.is_open()
    }
}

enum WholeTree {
    Members(Vec<PathBuf>),
    Refused(&'static str),
}

/// All entries of a tree, if undo can keep them all. A part would come back as a mixture of two versions.
fn whole_tree(top: &Path, room: &UndoChange<'_>) -> io::Result<WholeTree> {
    let (mut unread, mut members) = (vec![top.to_owned()], Vec::new());
    while let Some(path) = unread.pop() {
        let Some(entry) = if_present(path.symlink_metadata())? else { continue };
        if let Some(why) = room.refusal(entry.len()) {
            return Ok(WholeTree::Refused(why));
        } else if entry.is_dir() {
            unread.extend(paths_in(&path)?);
        }
        members.push(path);
    }
    Ok(WholeTree::Members(members))
}

impl Change<'_> {
    /// For temporary files of this program.
    pub fn unrecorded() -> Self {
        let (undo, untouched) = (UndoChange::begin(None), UntouchedPaths::default());
        Self { safety: None, undo, untouched, repairs_drift: false, replaced: None.into() }
    }

    /// Keeps the entry `name` of `directory`, whose full path is `path`, and then calls `replace`.
    ///
    /// # Errors
    /// Those of `replace`.
    pub fn replacing<E>(
        &self,
        directory: BorrowedFd<'_>,
        name: &Path,
        path: &Path,
        replace: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        if self.repairs_drift && self.replaced.lock().is_none() {
            let old = openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
            *self.replaced.lock() = old.ok().map(|old| (path.to_owned(), old.into()));
        }
        self.undo.replacing(directory, name, path, replace)
    }

    /// Keeps the entry `name` of `directory`, which another program created at `path`, whatever its size. The caller
    /// removes the entry afterwards.
    ///
    /// # Errors
    /// The entry cannot be kept, so it must stay.
    pub fn keep_displaced(&self, directory: BorrowedFd<'_>, name: &Path, path: &Path) -> io::Result<()> {
        let store = self.safety.and_then(|safety| safety.undo.as_ref());
        let store = store.ok_or_else(|| io::Error::other("there is no undo store"))?;
        store.displaced().keep((directory, name), path, self.undo.micros)
    }

    /// Notes that the paths now hold the work of the repair, which going back need not keep. `written` is a file of
    /// them, and the number of its bytes.
    pub fn done(&mut self, written: Option<(&Path, u64)>) {
        if let Some(safety) = self.safety {
            safety.restore_point.note_left(std::mem::take(&mut self.untouched), written);
        }
    }

    /// The same for a new tree, before it moves from `staging` to `path`.
    pub fn staged(&self, staging: &Path, path: &Path) {
        self.safety.inspect(|safety| safety.restore_point.note_tree(staging, path));
    }

    /// In a repair of drift, lets a program finish writing the first file that was replaced, so that undo has all of it.
    /// Call it before [`Change::sync`].
    pub async fn keep_late_writes(&self) {
        let replaced = self.replaced.lock().take();
        if let Some((_, old)) = &replaced {
            self.undo.keep_late_writes(old).await;
        }
        *self.replaced.lock() = replaced;
    }

    /// Makes the versions that were kept so far durable, together with the syncs of other repairs.
    pub async fn sync(&self, batcher: &FsyncBatcher) {
        self.undo.finish_in_batch(batcher).await;
        let replaced = self.replaced.lock().take();
        if let Some((safety, (path, old))) = self.safety.zip(replaced) {
            safety.open_writers.note_replaced(path, &old);
        }
    }

    /// Like [`Change::sync`], on a thread that may block.
    pub fn sync_blocking(&self) {
        self.undo.finish();
    }

    /// Drops old versions for a repair that has found the disk of `directory` full. Returns whether it can try again.
    pub fn make_room(&mut self, directory: &Path, bytes: u64) -> bool {
        self.undo = self.undo.again();
        let store = self.safety.and_then(|safety| safety.undo.as_ref());
        store.is_some_and(|store| matches!(store.make_room(directory, bytes), Ok(true)))
    }
}
