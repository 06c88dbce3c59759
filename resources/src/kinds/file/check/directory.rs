//! The check of a directory, and of its members.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use mgmt_engine::resource::{CheckResult, Fault};
use mgmt_host::system::watches::touched::TouchedPaths;
use rustix::fs::FileType;
use tokio::time::Instant;

use super::{FileCheck, FileCheckError, FileCheckResult};
use crate::kinds::file::attributes::{self, OwnerIds, file_type};
use crate::kinds::file::desired::FileSpec;
use crate::kinds::file::desired::access::OTHERS_ENTER;
use crate::kinds::file::drift::{FileDifference, FileDrift, FileRepair};
use crate::kinds::file::exposure::Exposed;
use crate::kinds::file::other_resources::MembersOfOthers;
use crate::kinds::file::parent_dir::ParentDir;
use crate::kinds::file::protected::ProtectedPaths;
use crate::kinds::file::tree::watched::{DueMembers, TreePremises};
use crate::kinds::file::tree::{TreeAction, TreeComparison, TreeDifferences, TreeScope};

impl FileCheck<'_> {
    /// Leaves out the owner and mode of a directory that a tree is only copied into.
    pub(super) fn for_own_directory(self) -> Result<Self, FileCheckError> {
        let declared = self.declared;
        if declared.is_tree() && !self.may_block {
            return Err(FileCheckError::TooSlow);
        } else if !declared.copies_tree() || !declared.has_attributes() {
            return Ok(self);
        }
        let is_new = self.present_entry()?.is_none_or(|stat| file_type(&stat) != FileType::Directory);
        let is_created = || self.host.safety.file_records.is_created(self.path());
        let yields = declared.yields_directory();
        if !yields && (is_new || declared.owns_all_entries() || is_created()) {
            return Ok(self);
        }
        let mut desired = FileSpec { mode: None, ..declared.clone() };
        if yields {
            desired.options.directory_mode = None;
        }
        Ok(Self { desired: Arc::new(desired), ids: OwnerIds::default(), ..self })
    }

    pub(super) fn check_directory(&self) -> FileCheckResult {
        if self.warn && self.desired.graph_paths.waiting_purges.contains(self.path()) {
            if !self.may_block {
                return Err(FileCheckError::TooSlow);
            }
            self.report_waiting_purge();
        }
        let check = match self.present_entry()? {
            None if !self.desired.create => return Ok(CheckResult::Converged),
            None => {
                self.check_creatable()?;
                attributes::check_chown(self.path(), self.ids, None)?;
                self.drifted(vec![FileDifference::Missing], FileRepair::Directory { remove_first: false }, None)?
            }
            Some(stat) if file_type(&stat) == FileType::Directory => self.check_attributes(stat, Vec::new())?,
            Some(stat) if !self.desired.options.replace => return self.check_attributes(stat, Vec::new()),
            Some(stat) => {
                self.replace_wrong_type(&stat, FileType::Directory, |_| FileRepair::Directory { remove_first: true })?
            }
        };
        if self.declared.is_tree() { self.check_members(check) } else { Ok(check) }
    }

    /// Adds the differences below a directory.
    fn check_members(&self, check: CheckResult<FileDrift>) -> FileCheckResult {
        if let CheckResult::Drifted(drift) = &check
            && drift.becomes_inaccessible()
        {
            let why = format!("mode {:04o} would make it inaccessible to mgmt", drift.final_bits());
            return Err(Fault::path("manage the contents of", self.path(), why).into());
        }
        let will_be_created =
            matches!(&check, CheckResult::Drifted(FileDrift { repair: FileRepair::Directory { .. }, .. }));
        let directory = match will_be_created {
            true => None,
            false => Some(self.entry_ref()?.open_directory().map_err(|error| Fault::path("read", self.path(), error))?),
        };
        let is_open = match &check {
            CheckResult::Drifted(drift) => drift.final_bits() & OTHERS_ENTER != 0,
            _ => self.present_entry()?.is_some_and(|stat| stat.st_mode & OTHERS_ENTER != 0),
        };
        let TreeDifferences { steps, exposed } =
            self.compare_members(directory.as_ref(), is_open, self.desired.purge)?;
        if steps.is_empty() {
            return Ok(match (check, exposed.first()) {
                (CheckResult::Converged, Some(path)) => CheckResult::Deferred(Exposed::PrivateSource.warning(path)),
                (check, _) => check.map(|drift| FileDrift { exposed_members: exposed, ..drift }),
            });
        }
        let check = match check {
            CheckResult::Drifted(_) => check,
            _ => self.drifted(Vec::new(), FileRepair::Members, self.present_entry()?)?,
        };
        Ok(check.map(|drift| FileDrift { steps, exposed_members: exposed, ..drift }))
    }

    /// `is_open`: whether the mode of the directory will let all users enter it.
    fn compare_members(
        &self,
        directory: Option<&OwnedFd>,
        is_open: bool,
        purge: bool,
    ) -> Result<TreeDifferences, Fault> {
        let declared = self.declared;
        let premises = TreePremises {
            epoch: self.memory.epoch,
            ids: self.declared_ids,
            scope: TreeScope::of_top(declared, is_open, purge),
            resolved: ParentDir::resolved_path(&self.desired),
            protected: ProtectedPaths::new(&self.host.protected_paths),
        };
        let compare = |premises: &TreePremises, others: &MembersOfOthers, touched: &TouchedPaths| {
            let mut comparison = TreeComparison {
                desired: declared,
                root: self.path(),
                resolved: &premises.resolved,
                source: declared.entry_type.sources().next(),
                ids: premises.ids,
                options: &declared.options,
                scope: premises.scope,
                safety: &self.host.safety,
                keeps_records: self.memory.keeps_records,
                others,
                protected: &premises.protected,
                warn: self.warn,
                touched,
                contents: self.memory.contents,
                found: TreeDifferences::default(),
                still_due: DueMembers::default(),
            };
            comparison.compare(directory)?;
            Ok((comparison.found, comparison.still_due))
        };
        // What is known of the tree does not hold for the preview of a purge that waits.
        if let Some(tree) = self.memory.tree.as_ref().filter(|_| purge == self.desired.purge) {
            return tree.compare_due(declared, self.host, premises, compare);
        }
        let graph = &self.desired.graph_paths;
        let resolved = graph.resolve(self.host, self.memory.plan_start.unwrap_or_else(Instant::now));
        let others = MembersOfOthers::find(declared, resolved);
        Ok(compare(&premises, &others, &TouchedPaths::everything())?.0)
    }

    /// Logs what a purge would remove if it did not have to wait. A directory that cannot be read is reported by the check.
    fn report_waiting_purge(&self) {
        const NAMES_SHOWN_MAX: usize = 10;
        let Some(directory) = self.entry_ref().ok().and_then(|entry| entry.open_directory().ok()) else { return };
        let mut steps = self.compare_members(Some(&directory), false, true).unwrap_or_default().steps;
        steps.retain(|step| matches!(step.action, TreeAction::Remove));
        if !steps.is_empty() {
            let names: Vec<_> = steps.iter().take(NAMES_SHOWN_MAX).map(|step| &step.path).collect();
            tracing::warn!(
                "the purge of {:?} is postponed until other hosts' exports are known; it would currently delete {} \
                 of the entries: {names:?}. If no other host exports anything, run `mgmt exports --none` on an admin \
                 host",
                self.path(),
                steps.len()
            );
        }
    }
}
