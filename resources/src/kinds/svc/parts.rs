//! Lets a wrapper or target stand for its parts.
//!
//! A wrapper such as Debian's `postgresql.service` runs nothing, and stays active when the units that do the work fail.
//! Those are `PartOf=` it. A part whose state has a resource of its own is left to that resource.

use mgmt_engine::resource::{Applied, ApplyContext, CheckContext, CheckResult, Fault, ReportedOnly};
use mgmt_host::shell::quoted_if_needed;
use mgmt_host::system::systemd::{ActiveState, JobType, SystemdUnit, Touch};

use super::Svc;
use super::decide::{DesiredUnitState, RunState, UnitDrift};
use super::not_running::StoppedRefresh;
use super::runs::{follows_change, prepare_start, record_touch};
use crate::kinds::common::unit_state::keep_unit_state;

#[derive(Debug, Default)]
pub(super) struct UnitParts {
    /// Also those that are starting, or that systemd is about to restart.
    pub(super) running: Vec<SystemdUnit>,
    /// Those that the wrapper wants, and that have failed.
    pub(super) failed: Vec<SystemdUnit>,
    /// Those that the wrapper wants, and that somebody has stopped. One may be a fenced database.
    pub(super) stopped: Vec<SystemdUnit>,
    /// The others, which only a verdict on mgmt's own change can concern.
    idle: Vec<SystemdUnit>,
}

/// A unit with a process of its own has no parts.
fn is_wrapper(unit: &SystemdUnit) -> bool {
    unit.active == ActiveState::Active && (unit.sub_state == "exited" || unit.id.ends_with(".target"))
}

impl Svc {
    /// Reads and follows the parts.
    pub(super) async fn read_parts(&self, unit: &SystemdUnit) -> Result<UnitParts, Fault> {
        let manager = self.manager();
        let mut parts = UnitParts::default();
        if !is_wrapper(unit) {
            return Ok(parts);
        }
        for (name, is_wanted) in unit.parts.iter().filter(|(name, _)| !manager.is_claimed(name)) {
            let mut part = manager.read_unit(name).await?;
            self.follow_runs(&part, true).await?;
            // Being wanted has the same meaning as being enabled.
            "enabled".clone_into(&mut part.file_state);
            let list = match part.active {
                ActiveState::Inactive | ActiveState::Failed if part.job.is_none() && !is_wanted => &mut parts.idle,
                ActiveState::Inactive | ActiveState::Failed if part.job.is_none() => {
                    match StoppedRefresh::of(&part, DesiredUnitState::default(), manager).await? {
                        StoppedRefresh::Restart => &mut parts.failed,
                        StoppedRefresh::Missed(_) => &mut parts.stopped,
                        StoppedRefresh::Needless | StoppedRefresh::Skipped => &mut parts.idle,
                    }
                }
                _ => &mut parts.running,
            };
            list.push(part);
        }
        Ok(parts)
    }

    /// The result for a unit that is as declared itself.
    pub(super) async fn check_parts(
        &self,
        unit: &SystemdUnit,
        context: &CheckContext,
    ) -> Result<CheckResult<UnitDrift>, Fault> {
        let parts = self.read_parts(unit).await?;
        if context.refresh_pending {
            return Ok(CheckResult::Converged);
        }
        for part in parts.failed.iter().chain(&parts.stopped).chain(&parts.idle) {
            if let Some(result) = self.judge_runs(part, true, context).await? {
                return Ok(result);
            }
        }
        let repairable = parts.failed.iter().filter(|part| !self.history.is_given_up(part));
        let failed_parts: Vec<_> = repairable.map(|part| part.id.clone()).collect();
        if self.desired.state == Some(RunState::Running) && !failed_parts.is_empty() {
            return Ok(CheckResult::Drifted(UnitDrift { failed_parts, ..UnitDrift::default() }));
        }
        for part in &parts.running {
            if let Some(result) = self.judge_runs(part, false, context).await? {
                return Ok(result);
            } else if part.job.is_some() {
                return Ok(CheckResult::not_ready(format!("the job of {} to finish", part.id)));
            }
        }
        let warn = |part| CheckResult::reported_only(ReportedOnly::Warning, self.describe_down_part(part));
        Ok(parts.failed.iter().chain(&parts.stopped).next().map_or(CheckResult::Converged, warn))
    }

    fn describe_down_part(&self, part: &SystemdUnit) -> String {
        let state = if part.active == ActiveState::Failed { "has failed" } else { "is stopped" };
        let systemctl = if self.session { "systemctl --user" } else { "systemctl" };
        format!(
            "its part {} {state}. Start it with `{systemctl} start {}`, or declare it with `state: stopped`",
            part.id,
            quoted_if_needed(&part.id)
        )
    }

    /// Starts the failed parts. One that has never run must not fail a wrapper whose other parts work.
    pub(super) async fn start_parts(&self, names: &[String], context: &ApplyContext) -> Result<Applied, Fault> {
        self.run_check(context).await?;
        let has_running_parts = !self.read_parts(&self.checked_unit().await?).await?.running.is_empty();
        let mut started = Vec::new();
        for name in names {
            keep_unit_state(&self.host, self.session, name).await?;
            let is_required = !has_running_parts || self.manager().with_runs(name, |runs| runs.has_run());
            if follows_change(context) {
                self.manager().reset_failed(name).await?;
            }
            match self.run_job(JobType::Start, name, context).await {
                Ok(_) => started.push(name.as_str()),
                Err(fault) if is_required => return Err(fault.after_change(!started.is_empty())),
                Err(fault) => {
                    tracing::warn!("svc: {}: {fault}", self.unit);
                    self.history.record_given_up(&self.manager().read_unit(name).await?);
                }
            }
        }
        if follows_change(context) {
            started.iter().for_each(|name| record_touch(self.manager(), name, Touch::Refresh));
        }
        Ok(match started.join(", ") {
            names if names.is_empty() => Applied::Noted("could not start its failed parts".into()),
            names => Applied::changed(format!("started {names}")),
        })
    }

    /// Restarts the unit with its parts. Restarting the wrapper itself would also start a part that somebody has stopped.
    pub(super) async fn restart_with_parts(&self, unit: &SystemdUnit, context: &ApplyContext) -> Result<(), Fault> {
        let mut parts = self.read_parts(unit).await?;
        for (name, is_wanted) in
            unit.parts.iter().filter(|(name, _)| is_wrapper(unit) && self.manager().is_claimed(name))
        {
            let part = self.manager().read_unit(name).await?;
            match part.active {
                ActiveState::Inactive | ActiveState::Failed => parts.stopped.extend(is_wanted.then_some(part)),
                _ => parts.running.push(part),
            }
        }
        self.keep_parts(unit).await?;
        for part in &parts.running {
            keep_unit_state(&self.host, self.session, &part.id).await?;
            prepare_start(self.manager(), &part.id, context).await?;
        }
        if parts.stopped.is_empty() {
            prepare_start(self.manager(), &unit.id, context).await?;
            return self.run_whole_job(JobType::Restart, &self.unit, context).await;
        }
        for part in &parts.running {
            self.run_whole_job(JobType::Restart, &part.id, context).await?;
        }
        Ok(())
    }

    /// Records the state of the wanted parts in the restore point, before a job of the unit starts them.
    pub(super) async fn keep_parts(&self, unit: &SystemdUnit) -> Result<(), Fault> {
        for (name, _) in unit.parts.iter().filter(|(_, is_wanted)| **is_wanted) {
            keep_unit_state(&self.host, self.session, name).await?;
        }
        Ok(())
    }

    /// Records a touch of the present runs of the unit and its parts.
    pub(super) async fn touch_runs(&self, unit: &SystemdUnit, touch: Touch) -> Result<(), Fault> {
        record_touch(self.manager(), &unit.id, touch);
        for part in self.read_parts(unit).await?.running {
            keep_unit_state(&self.host, self.session, &part.id).await?;
            record_touch(self.manager(), &part.id, touch);
        }
        Ok(())
    }
}
