//! Decides which members of a watched tree a check has to compare.
//!
//! A member is due from its event until a comparison has found it right. So nothing depends on what becomes of a check
//! or its repair, and each check reports all that differs. Everything is due whenever something has changed that the
//! watch does not report. This module must not know how members are compared.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::HostServices;
use mgmt_host::system::watches::PathRecorder;
use mgmt_host::system::watches::touched::{Touch, TouchedPaths};
use parking_lot::Mutex;
use rustix::fs::{FileType, Stat};

use crate::kinds::file::attributes::{OwnerIds, file_type};
use crate::kinds::file::desired::FileSpec;
use crate::kinds::file::other_resources::MembersOfOthers;
use crate::kinds::file::protected::ProtectedPaths;

/// The watch of a managed directory and its source, and what the checks have learnt while it was armed.
#[derive(Debug)]
pub(in crate::kinds::file) struct WatchedTree {
    recorder: PathRecorder,
    /// Locked during a comparison, because that of a cancelled check still runs to its end.
    known: Mutex<Option<KnownTree>>,
    #[cfg(test)]
    pub(in crate::kinds::file) mutant: std::sync::OnceLock<TreeMutant>,
}

/// A deliberate defect, which only tests can activate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::kinds::file) enum TreeMutant {
    DriftForgotten,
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
        }
    }

    /// Calls `compare` for the members that are due. Blocks.
    pub(in crate::kinds::file) fn compare_due<T>(
        &self,
        desired: &FileSpec,
        host: &HostServices,
        premises: TreePremises,
        compare: impl Fn(&TreePremises, &MembersOfOthers, &TouchedPaths) -> Result<(T, DueMembers), Fault>,
    ) -> Result<T, Fault> {
        let mut known = self.known.lock();
        let touched = self.recorder.take();
        let valid = known.take().filter(|known| {
            (known.premises == premises || self.has(TreeMutant::RecheckIgnored))
                && (known.others.is_current(&desired.graph_paths, host) || self.has(TreeMutant::OthersNotLookedUp))
        });
        let KnownTree { premises, others, due } = known.insert(valid.unwrap_or_else(|| KnownTree {
            premises,
            others: MembersOfOthers::find(&desired.path, &desired.graph_paths, host),
            due: DueMembers { paths: TouchedPaths::everything(), linked: HashSet::new() },
        }));
        due.paths.merge(&touched);
        let result = compare(premises, others, &due.paths);
        if result.is_err() && self.has(TreeMutant::FailureForgets) {
            due.paths = TouchedPaths::default();
        }
        let (mut steps, mut still_due) = result?;
        // The other names of a new hard link may be anywhere.
        let may_have_new_link = still_due.paths.is_everything() || !still_due.linked.is_subset(&due.linked);
        if may_have_new_link && !due.paths.is_everything() && !self.has(TreeMutant::NewHardLinkIgnored) {
            due.paths = TouchedPaths::everything();
            (steps, still_due) = compare(premises, others, &due.paths)?;
        }
        *due = if self.has(TreeMutant::DriftForgotten) { DueMembers::default() } else { still_due };
        Ok(steps)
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
