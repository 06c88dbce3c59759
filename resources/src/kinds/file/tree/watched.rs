//! Decides which members of a watched tree a check has to compare.
//!
//! A member is due from its event until a comparison has found it right. So nothing depends on what becomes of a check
//! or its repair, and each check reports all that differs. Everything is due whenever something has changed that the
//! watch does not report. This module must not know how members are compared.

use std::cell::RefCell;
use std::collections::HashSet;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::HostServices;
use mgmt_host::system::watches::PathRecorder;
use mgmt_host::system::watches::touched::{Touch, TouchedPaths};
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{FileType, Stat};
use tokio::time::Instant;

use crate::kinds::file::attributes::{OwnerIds, file_type};
use crate::kinds::file::desired::FileSpec;
use crate::kinds::file::other_resources::MembersOfOthers;
use crate::kinds::file::protected::ProtectedPaths;
use crate::kinds::file::tree::TreeScope;

/// The watch of a managed directory and its source, and what the checks have learnt while it was armed.
#[derive(Debug)]
pub(in crate::kinds::file) struct WatchedTree {
    recorder: PathRecorder,
    /// Locked during a check, because that of a cancelled check still runs to its end.
    known: Mutex<Option<KnownTree>>,
    #[cfg(test)]
    pub(in crate::kinds::file) mutant: std::sync::OnceLock<TreeMutant>,
    /// The next check waits here twice, after it has opened the directory. A test changes the tree in between.
    #[cfg(test)]
    pub(in crate::kinds::file) interruption: Mutex<Option<std::sync::mpsc::SyncSender<()>>>,
}

/// One check of a watched tree.
#[derive(Debug)]
pub(in crate::kinds::file) struct TreeCheck<'a> {
    tree: &'a WatchedTree,
    known: RefCell<MutexGuard<'a, Option<KnownTree>>>,
}

/// A deliberate defect, which only tests can activate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::kinds::file) enum TreeMutant {
    DriftForgotten,
    EventsTakenLate,
    FailureForgets,
    NewHardLinkIgnored,
    OthersNotLookedUp,
    RecheckIgnored,
}

#[derive(Debug)]
struct KnownTree {
    premises: TreePremises,
    others: MembersOfOthers,
    due: DueMembers,
}

/// What the result for each member depends on, besides the two trees and the other resources.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::kinds::file) struct TreePremises {
    pub(in crate::kinds::file) epoch: Option<u64>,
    pub(in crate::kinds::file) ids: OwnerIds,
    pub(in crate::kinds::file) scope: TreeScope,
    pub(in crate::kinds::file) resolved: PathBuf,
    pub(in crate::kinds::file) protected: ProtectedPaths,
}

/// The members that the next check compares even without an event: they differ, or can change without one.
#[derive(Debug, Default)]
pub(in crate::kinds::file) struct DueMembers {
    paths: TouchedPaths,
    /// Device and inode of those with several hard links.
    linked: HashSet<(u64, u64)>,
}

impl DueMembers {
    pub(super) fn add(&mut self, member: &Path, touch: Touch) {
        self.paths.add(member, touch);
    }

    /// A change of a file with several names is an event for one of them at most.
    pub(super) fn add_if_linked(&mut self, member: &Path, stat: &Stat) {
        if stat.st_nlink > 1 && file_type(stat) != FileType::Directory && !self.paths.is_everything() {
            self.paths.add(member, Touch::Whole);
            self.linked.insert((stat.st_dev, stat.st_ino));
        }
    }
}

impl WatchedTree {
    pub(in crate::kinds::file) fn new(recorder: PathRecorder) -> Self {
        Self {
            recorder,
            known: Mutex::new(None),
            #[cfg(test)]
            mutant: std::sync::OnceLock::new(),
            #[cfg(test)]
            interruption: Mutex::default(),
        }
    }

    /// Takes the events so far. Call it before anything is opened: an event that is taken later may be about a directory
    /// that has replaced the open one, and would be used up on the wrong one. Blocks.
    pub(in crate::kinds::file) fn begin_check(&self) -> TreeCheck<'_> {
        let mut known = self.known.lock();
        self.take_events(&mut known);
        TreeCheck { tree: self, known: RefCell::new(known) }
    }

    fn take_events(&self, known: &mut Option<KnownTree>) {
        let touched = self.recorder.take();
        known.iter_mut().for_each(|known| known.due.paths.merge(&touched));
    }

    #[cfg(test)]
    fn has(&self, mutant: TreeMutant) -> bool {
        self.mutant.get() == Some(&mutant)
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "tests replace the answer")]
    const fn has(&self, _: TreeMutant) -> bool {
        false
    }
}

impl TreeCheck<'_> {
    /// Calls `compare` for the members that are due. Blocks.
    pub(in crate::kinds::file) fn compare_due<T>(
        &self,
        desired: &FileSpec,
        host: &HostServices,
        premises: TreePremises,
        compare: impl Fn(&TreePremises, &MembersOfOthers, &TouchedPaths) -> Result<(T, DueMembers), Fault>,
    ) -> Result<T, Fault> {
        let (tree, mut known) = (self.tree, self.known.borrow_mut());
        #[cfg(test)]
        if let Some(test) = tree.interruption.lock().take() {
            [(); 2].into_iter().try_for_each(|()| test.send(())).expect("the test waits");
        }
        if tree.has(TreeMutant::EventsTakenLate) {
            tree.take_events(&mut known);
        }
        let resolved = desired.graph_paths.resolve(host, Instant::now());
        let valid = known.take().filter(|known| {
            (known.premises == premises || tree.has(TreeMutant::RecheckIgnored))
                && (known.others.is_current(&resolved) || tree.has(TreeMutant::OthersNotLookedUp))
        });
        let KnownTree { premises, others, due } = known.insert(valid.unwrap_or_else(|| KnownTree {
            premises,
            others: MembersOfOthers::find(desired, resolved),
            due: DueMembers { paths: TouchedPaths::everything(), linked: HashSet::new() },
        }));
        let result = compare(premises, others, &due.paths);
        if result.is_err() && tree.has(TreeMutant::FailureForgets) {
            due.paths = TouchedPaths::default();
        }
        let (mut steps, mut still_due) = result?;
        // The other names of a new hard link may be anywhere.
        let may_have_new_link = still_due.paths.is_everything() || !still_due.linked.is_subset(&due.linked);
        if may_have_new_link && !due.paths.is_everything() && !tree.has(TreeMutant::NewHardLinkIgnored) {
            due.paths = TouchedPaths::everything();
            (steps, still_due) = compare(premises, others, &due.paths)?;
        }
        *due = if tree.has(TreeMutant::DriftForgotten) { DueMembers::default() } else { still_due };
        Ok(steps)
    }
}
