//! Connects a resource with the record of its service's runs: what mgmt touched, and what the verdict means for a check.

use mgmt_engine::resource::{ApplyContext, Cause, CheckContext, CheckResult, Fault, Purpose, ReportedOnly};
use mgmt_host::system::systemd::{
    FollowedService, RunRules, RunVerdict, ServiceManager, ServiceRole, SystemdUnit, Touch,
};
use tokio::time::Instant;

use super::Svc;
use super::decide::{RunState, UnitDrift};

/// Whether an action is more than the repair of drift.
pub(super) fn follows_change(context: &ApplyContext) -> bool {
    !matches!(context.cause, Cause::Drift | Cause::Poll) && context.reverted_drift_age.is_none()
}

/// The engine keeps the cause of a failure, even when a notification follows.
pub(super) fn notified(context: &ApplyContext) -> ApplyContext {
    ApplyContext { cause: Cause::Refresh, ..context.clone() }
}

pub(super) fn record_touch(manager: &ServiceManager, unit: &str, touch: Touch) {
    if unit.ends_with(".service") {
        manager.with_runs(unit, |runs| runs.record_touch(touch, Instant::now()));
    }
}

/// Call it before a start or restart. systemd's start limit is meant for a unit that fails again and again, so only a
/// repair of drift is subject to it.
pub(super) async fn prepare_start(manager: &ServiceManager, unit: &str, context: &ApplyContext) -> Result<(), Fault> {
    if follows_change(context) {
        manager.reset_failed(unit).await?;
        record_touch(manager, unit, Touch::Start);
    }
    Ok(())
}

impl Svc {
    /// A service that a socket or timer starts on demand may exit when it is idle.
    fn role(&self, unit: &SystemdUnit) -> ServiceRole {
        let is_kept_running = self.desired.state == Some(RunState::Running);
        let is_on_demand = !is_kept_running && !unit.triggered_by.is_empty();
        ServiceRole { is_kept_running, is_worker: self.is_worker || is_on_demand }
    }

    pub(super) async fn follow_runs(&self, unit: &SystemdUnit, is_part: bool) -> Result<(), Fault> {
        let service =
            FollowedService { owner: self.unit.clone(), unit: unit.id.clone(), is_part, role: self.role(unit) };
        self.manager().follow_runs(self.history.subscriber(), service, unit).await
    }

    pub(super) fn is_unstable(&self, unit: &SystemdUnit) -> bool {
        self.manager().with_runs(&unit.id, |runs| runs.is_unstable(Instant::now()))
    }

    /// The result for a followed unit. `None` if its runs have no say. `needs_repair` tells that the unit has drifted,
    /// which only the failure of mgmt's own change overrides.
    pub(super) async fn judge_runs(
        &self,
        unit: &SystemdUnit,
        needs_repair: bool,
        context: &CheckContext,
    ) -> Result<Option<CheckResult<UnitDrift>>, Fault> {
        let name = &unit.id;
        let is_plan = context.purpose != Purpose::Converge;
        let mut role = self.role(unit);
        role.is_kept_running &= !needs_repair;
        let verdict = self.manager().with_runs(name, |runs| runs.judge(&RunRules::OF_CHECK, role, Instant::now()));
        Ok(match verdict {
            RunVerdict::NeedsRestart => {
                Some(CheckResult::Drifted(UnitDrift { ended_by_reload: Some(name.clone()), ..UnitDrift::default() }))
            }
            RunVerdict::Failed(_) if is_plan && needs_repair => None,
            RunVerdict::Failed(failure) if is_plan => Some(CheckResult::not_ready(format!("a fix: {name} {failure}"))),
            RunVerdict::Failed(failure) => {
                let run = self.manager().with_runs(name, |runs| {
                    runs.record_report();
                    runs.last_ended_run().to_owned()
                });
                return Err(self.with_journal(format!("{name} {failure}"), name, &run).await);
            }
            RunVerdict::Up => None,
            _ if needs_repair => None,
            RunVerdict::Watched(_) if is_plan && !self.is_unstable(unit) => None,
            RunVerdict::Watched(left) => Some(CheckResult::not_ready_for(left, format!("{name} to keep running"))),
            RunVerdict::Awaits(what) => Some(CheckResult::not_ready(what)),
            RunVerdict::KeepsExiting => Some(CheckResult::reported_only(
                ReportedOnly::Warning,
                format!("{name} exits instead of staying up. If that is intended, set `worker: true`"),
            )),
        })
    }
}
