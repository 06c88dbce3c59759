//! Applies the safeguards of the host to the result of a check.

use mgmt_engine::resource::{CheckContext, CheckResult, Fault, Purpose};

use crate::system::blocking::run_blocking;

use super::FileResource;
use super::drift::{FileDrift, FileRepair};
use super::tree::TreeAction;
use super::tree::purge_limit::PlannedPurge;

impl FileResource {
    pub(super) async fn guard(
        &self,
        result: Result<CheckResult<FileDrift>, Fault>,
        context: &CheckContext,
    ) -> Result<CheckResult<FileDrift>, Fault> {
        let desired = &*self.desired;
        // A directory that the graph mounts something on has to come before that mount.
        let writes_members = desired.is_tree() && !desired.graph_paths.used.contains(&desired.path);
        let mut result =
            self.host.safety.mounts.guard(if writes_members { &desired.path } else { &desired.parent }, result)?;
        let is_plan = context.purpose != Purpose::Converge || self.host.noop;
        if is_plan
            && let CheckResult::Drifted(drift) = &mut result
            && self.loses_version(drift)
        {
            drift.remark = "; cannot be undone: the old version is too large to keep".to_owned();
        }
        let Some(owner) = self.removal_owner.clone() else { return Ok(result) };
        let Self { desired, host, .. } = self.clone();
        run_blocking(move || {
            let steps = match &result {
                CheckResult::Drifted(drift) => &drift.steps[..],
                CheckResult::Converged => &[],
                CheckResult::Unknown(_) | CheckResult::NotReady(_) => return Ok(result),
            };
            let source = desired.entry_type.sources().next();
            let purge =
                PlannedPurge { owner: &owner, root: &desired.path, source, steps, sensitive: desired.sensitive };
            if let (Some(remark), CheckResult::Drifted(drift)) = (purge.judge(&host.safety, is_plan)?, &mut result) {
                drift.remark = format!("; {remark}");
            }
            Ok(result)
        })
        .await?
    }

    /// Whether the repair replaces a file that the undo store has no room for.
    fn loses_version(&self, drift: &FileDrift) -> bool {
        let own = drift.replaced_file().filter(|_| drift.repair != FileRepair::Attributes);
        let members = drift.steps.iter().filter_map(|step| match &step.action {
            TreeAction::Copy { replaces, .. } => replaces.as_ref(),
            _ => None,
        });
        let change = super::repair::begin_undo(&self.host, &self.desired);
        self.host.safety.undo.is_some() && members.chain(own).any(|file| !change.reserve(file.st_size.unsigned_abs()))
    }
}
