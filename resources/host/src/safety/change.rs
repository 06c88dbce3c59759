//! The one way for a repair to record what it changes. It feeds the undo store and the restore point of a deploy.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use mgmt_engine::Id;
use mgmt_engine::resource::{Cause, Fault};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

use super::Safeguards;
use super::held_change::HeldChange;
use super::removals::removal_item;
use super::restore_point::UntouchedPaths;
pub use super::restore_point::{EarlierState, EarlierUnit, PathChange};
use super::undo::UndoStore;
use super::undo::change::UndoChange;
use crate::system::files::fsync::FsyncBatcher;
use crate::system::files::{FileStamp, if_present, paths_in};

/// Which earlier versions `mgmt undo` gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UndoCopies {
    All,
    /// Only those that mgmt did not write, in the store for secrets.
    Private,
    /// Like `Private` for a file that the graph puts a secret into. A file with `sensitive: true` gets none.
    Sensitive,
}

/// What the earlier versions are kept for.
#[derive(Debug, Clone, Copy)]
pub struct Keep<'a> {
    pub for_undo: UndoCopies,
    pub for_deploy: bool,
    /// The resource, if its repair stops at a file that cannot be backed up, until an operator confirms
    /// the loss. `None` for a repair that nothing may hold, such as `state: absent` or a revocation.
    pub held_as: Option<&'a Id>,
}

impl UndoCopies {
    pub const fn by_sensitivity(is_sensitive: bool) -> Self {
        if is_sensitive { Self::Sensitive } else { Self::All }
    }
}

impl Keep<'_> {
    /// For a repair that is never held.
    pub const ALWAYS: Self = Self::by_sensitivity(false);

    /// For a repair that is never held. Sensitive contents are kept as long as a deploy may roll back.
    pub const fn by_sensitivity(is_sensitive: bool) -> Self {
        Self { for_undo: UndoCopies::by_sensitivity(is_sensitive), for_deploy: true, held_as: None }
    }
}

/// The paths that one repair changes. Its versions for undo are complete after [`Change::sync`].
#[derive(Debug)]
pub struct Change<'a> {
    safety: Option<&'a Safeguards>,
    store: Option<&'a UndoStore>,
    undo: UndoChange<'a>,
    untouched: UntouchedPaths,
    /// The files that another program writes for mgmt.
    delegated: Vec<PathBuf>,
    repairs_drift: bool,
    /// In a repair of drift: the first file that was replaced, until it has been asked for a writer.
    replaced: Mutex<Option<(PathBuf, File)>>,
    held_as: Option<&'a Id>,
    confirmed_losses: OnceLock<BTreeSet<String>>,
    /// Why the repair stopped before it lost a file.
    backup_fault: Mutex<Option<Fault>>,
}

impl Safeguards {
    /// Records paths, in the order in which they are about to change. Undo gets a [`PathChange::Entry`] only at
    /// [`Change::replacing`], where a link to the old file spares the repair the wait for a copy.
    ///
    /// # Errors
    /// A path cannot be copied, and must not change without a copy.
    pub fn change<'a>(
        &'a self,
        paths: &[(PathBuf, PathChange)],
        cause: Cause,
        keep: Keep<'a>,
    ) -> Result<Change<'a>, Fault> {
        let untouched = self.restore_point.keep_paths(paths.iter().filter(|_| keep.for_deploy).cloned())?;
        let store = self.undo_store(paths.iter().map(|(path, _)| path.as_path()), keep.for_undo);
        let delegated = paths.iter().filter(|(_, change)| *change == PathChange::ByProgram);
        let change = Change {
            safety: Some(self),
            store,
            undo: UndoChange::for_repair(store, &self.file_records, cause),
            untouched,
            delegated: delegated.map(|(path, _)| path.clone()).collect(),
            repairs_drift: cause == Cause::Drift,
            held_as: keep.held_as,
            ..Change::unrecorded()
        };
        for (path, path_change) in paths {
            match path_change {
                PathChange::Attributes | PathChange::Entry => {}
                PathChange::Security => self.restore_point.keep_security(path)?,
                PathChange::ByProgram | PathChange::InPlace => change.keep_copy(path)?,
                PathChange::Tree => match whole_tree(path, &UndoChange::preview(store)) {
                    Ok(WholeTree::Members(members)) => members.iter().try_for_each(|it| change.keep_copy(it))?,
                    // The plan names these limits.
                    Ok(WholeTree::Refused(_)) => {}
                    Err(error) => tracing::warn!("undo keeps no copy of {path:?}: cannot read all of it: {error}"),
                },
            }
        }
        Ok(change)
    }

    /// The store for the earlier versions of a repair's paths. `None` if they get no backup on purpose.
    pub fn undo_store<'p>(
        &self,
        mut paths: impl ExactSizeIterator<Item = &'p Path>,
        copies: UndoCopies,
    ) -> Option<&UndoStore> {
        let ordinary = self.undo.as_ref()?;
        let edits = self.secret_edits.as_ref()?;
        let has_secret = match copies {
            // A resource without a secret may edit a file that has one.
            UndoCopies::All => paths.len() == 1 && paths.any(|path| edits.covers(path)),
            UndoCopies::Private => true,
            UndoCopies::Sensitive => paths.any(|path| edits.covers(path)),
        };
        if has_secret {
            (!ordinary.limits().is_disabled()).then_some(&edits.store)
        } else {
            (copies == UndoCopies::All).then_some(ordinary)
        }
    }

    /// For a plan: why undo would not keep the tree that a [`PathChange::Tree`] replaces.
    pub fn tree_refusal(&self, path: &Path, is_sensitive: bool) -> Option<&'static str> {
        let store = self.undo.as_ref()?;
        match whole_tree(path, &UndoChange::preview((!is_sensitive).then_some(store))) {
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
        if let Some(why) = room.exceeded_limit(entry.len()) {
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
        Self {
            safety: None,
            store: None,
            undo: UndoChange::begin(None),
            untouched: UntouchedPaths::default(),
            delegated: Vec::new(),
            repairs_drift: false,
            replaced: None.into(),
            held_as: None,
            confirmed_losses: OnceLock::new(),
            backup_fault: None.into(),
        }
    }

    /// Keeps the entry `name` of `directory`, whose full path is `path`, and then calls `replace`.
    ///
    /// # Errors
    /// Those of `replace`. Or the entry cannot be kept and must stay, which [`Change::explain`] then tells.
    pub fn replacing<E: From<Errno>>(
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
        let on_loss = |cause: &io::Error| {
            self.allow_loss(path, cause).map_err(|fault| {
                *self.backup_fault.lock() = Some(fault);
                E::from(Errno::CANCELED)
            })
        };
        self.undo.replacing((directory, name), path, on_loss, replace)
    }

    /// The fault of a failed repair, or that of the backup at which it stopped.
    pub fn explain(&self, fault: Fault) -> Fault {
        self.backup_fault.lock().take().unwrap_or(fault)
    }

    fn keep_copy(&self, path: &Path) -> Result<(), Fault> {
        self.undo.keep_copy(path).or_else(|cause| self.allow_loss(path, &cause).map(|()| self.undo.report(Err(cause))))
    }

    /// Fails unless the entry at `path` may go without a backup. `mgmt confirm` then offers its loss.
    ///
    /// # Errors
    /// The loss needs confirmation.
    pub fn allow_loss(&self, path: &Path, cause: &io::Error) -> Result<(), Fault> {
        let guard = self.safety.and_then(|safety| safety.removals.as_ref());
        let Some((guard, resource)) = guard.zip(self.held_as) else { return Ok(()) };
        let resource = &resource.to_string();
        let item = removal_item(path);
        if self.confirmed_losses.get_or_init(|| guard.accepted(resource)).contains(&item) {
            return Ok(());
        }
        let reason = format!("would lose {item}, which cannot be backed up: {cause}");
        Err(Fault::new(guard.hold(&HeldChange::removal(resource, reason, [item].into())).to_string()))
    }

    /// Keeps the entry `name` of `directory`, which another program created at `path`, whatever the sensitivity of the
    /// resource. The caller removes the entry afterwards. Returns `false` if another resource makes the file sensitive.
    ///
    /// # Errors
    /// The entry cannot be kept.
    pub fn keep_removed(&self, directory: BorrowedFd<'_>, name: &Path, path: &Path) -> io::Result<bool> {
        let store = self.safety.and_then(|safety| safety.undo_store(std::iter::once(path), UndoCopies::All));
        let store = store.ok_or_else(|| io::Error::other("there is no undo store"))?;
        if store.is_secret(path) {
            return Ok(false);
        }
        store.keep_removed((directory, name), path, self.undo.micros).map(|()| true)
    }

    /// Notes that mgmt wrote this version of a file, if that spares its backup later.
    pub fn note_written(&self, path: &Path, version: FileStamp) {
        if let Some((safety, store)) = self.safety.zip(self.store) {
            safety.file_records.set_written(path, (!store.keeps_own(version.size())).then_some(version));
        }
    }

    /// Notes that the repair has created the directory at `path`.
    pub fn note_created(&self, path: &Path) {
        self.safety.inspect(|safety| safety.file_records.set_created(path));
    }

    /// Notes that the repair has removed the entry at `path`.
    pub fn note_removed(&self, path: &Path) {
        self.safety.inspect(|safety| safety.file_records.forget(path));
    }

    /// Notes that the paths now hold the work of the repair, which a rollback need not keep. `written` is a file of
    /// them, and the number of its bytes.
    pub fn done(&mut self, written: Option<(&Path, u64)>) {
        for path in &self.delegated {
            FileStamp::of(path).into_iter().for_each(|version| self.note_written(path, version));
        }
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
