//! Applies the safeguards of the host to the result of a check.

use std::time::Duration;

use mgmt_engine::resource::Cause;
use mgmt_engine::resource::{CheckContext, CheckResult, Fault, Purpose};

use super::check::PathForecast;
use crate::system::blocking::run_blocking;

use super::FileResource;
use super::drift::{FileDrift, FileRepair};
use super::tree::TreeAction;
use super::tree::purge_limit::PlannedPurge;

/// A purge waits this long for further files to remove, at most [`STEADY_ROUNDS_MAX`] times.
const STEADY_TIME: Duration = Duration::from_millis(50);
const STEADY_ROUNDS_MAX: usize = 20;

impl FileResource {
    /// Checks again while the removals grow. Otherwise a purge would follow an `rm` of its source in steps below the limit.
    pub(super) async fn check_until_steady(
        &self,
        context: &CheckContext,
        forecast: PathForecast,
    ) -> Result<CheckResult<FileDrift>, Fault> {
        let guard = self.host.safety.removals.as_ref().zip(self.removal_owner.as_ref());
        let may_hold = guard.is_some_and(|(guard, owner)| {
            self.desired.entry_type.sources().next().is_some()
                || guard.limit_for(owner).is_some_and(|limit| limit < u32::MAX)
        });
        let (mut rounds_left, mut known) =
            (if may_hold && context.cause == Cause::Drift { STEADY_ROUNDS_MAX } else { 0 }, 0);
        loop {
            let result = self.check_path(context, forecast).await?;
            let CheckResult::Drifted(drift) = &result else { return Ok(result) };
            let removals = drift.steps.iter().filter(|step| matches!(step.action, TreeAction::Remove)).count();
            if removals <= known || rounds_left == 0 {
                return Ok(result);
            }
            (rounds_left, known) = (rounds_left - 1, removals);
            tokio::time::sleep(STEADY_TIME).await;
        }
    }

    pub(super) async fn guard(
        &self,
        result: Result<CheckResult<FileDrift>, Fault>,
        context: &CheckContext,
    ) -> Result<CheckResult<FileDrift>, Fault> {
        let desired = &*self.desired;
        // A directory that the graph mounts something on has to come before that mount.
        let writes_members = desired.is_tree() && !desired.graph_paths.used.contains(&desired.path);
        let mut result =
            self.host.safety.mounts.guard(if writes_members { &desired.path } else { desired.parent() }, result)?;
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
