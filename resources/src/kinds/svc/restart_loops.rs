//! Judges a service that systemd restarts by itself (`Restart=`): a crash is a failure, and a clean exit is not.

use std::time::{Duration, UNIX_EPOCH};

use mgmt_engine::Clock;
use mgmt_engine::resource::{CheckContext, CheckResult, Fault, Purpose};
use mgmt_host::system::systemd::{ActiveState, SystemdUnit};
use tokio::time::Instant;

use super::Svc;
use super::crashes::{CRASHES_MAX, CRASHES_WITHIN};
use super::decide::UnitDrift;

/// How long a service must run after a crash, if somebody waits for the result, and how often it is read meanwhile.
pub(super) const RESTARTED_RUN_MIN: Duration = Duration::from_secs(5);
const RESTARTED_RUN_POLL: Duration = Duration::from_millis(25);
/// The advice for a service that exits cleanly right after its start, and that systemd restarts.
pub(super) const EARLY_EXIT_REMEDY: &str =
    "A daemon that forks into the background needs Type=forking, and a short job needs a timer instead of Restart=";

/// How the last run of a service ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunEnd {
    CleanExit,
    Crash,
}

impl Svc {
    /// The result for a service that is between two runs. `awaited` says what it waits for.
    pub(super) async fn judge_between_runs(
        &self,
        unit: &SystemdUnit,
        awaited: String,
        context: &CheckContext,
    ) -> Result<CheckResult<UnitDrift>, Fault> {
        // The refresh restarts the service, so that a fix does not have to wait for `RestartSec=`.
        if context.refresh_pending {
            return Ok(CheckResult::Converged);
        }
        let end = match self.last_run_end(unit).await? {
            Some(RunEnd::CleanExit) if !self.history.is_unstable() => return Ok(CheckResult::Converged),
            Some(end) if context.purpose == Purpose::Converge => end,
            _ => return Ok(CheckResult::not_ready(awaited)),
        };
        let Some(wait) = self.manager().describe_long_restart_delay(&self.unit).await? else {
            return Ok(CheckResult::not_ready(awaited));
        };
        Err(Fault::new(match end {
            RunEnd::Crash => format!("{} has crashed, and {wait}", self.unit),
            RunEnd::CleanExit => format!("{} exited right after its start, and {wait}. {EARLY_EXIT_REMEDY}", self.unit),
        }))
    }

    /// Fails if the service keeps failing, although systemd restarts it each time.
    pub(super) async fn check_crashes(&self, unit: &SystemdUnit) -> Result<(), Fault> {
        // Nobody should wait a minute for a result, so this then relies on the restarts that systemd has counted.
        let was_restarted = self.is_result_awaited() && self.was_restarted().await?;
        let limit = if was_restarted { 1 } else { CRASHES_MAX };
        let is_failing = || self.history.with_crashes(|crashes| crashes.are_at_least(limit, Instant::now()));
        // A worker may exit cleanly every few seconds. If each of its runs were followed, its check would never rest.
        let is_suspect = was_restarted && !self.history.with_crashes(|crashes| crashes.has_clean_exit);
        let unit = if is_suspect && !is_failing() { &self.follow_young_run().await? } else { unit };
        let end = self.last_run_end(unit).await?;
        self.history.with_crashes(|crashes| match end {
            Some(RunEnd::Crash) => crashes.record(&unit.invocation_id, Instant::now()),
            Some(RunEnd::CleanExit) => crashes.has_clean_exit = true,
            None => {}
        });
        if is_failing() {
            let message =
                format!("{0} keeps failing, and systemd keeps restarting it; see `journalctl -u {0}`", self.unit);
            return Err(Fault::new(message));
        }
        Ok(())
    }

    /// `None` unless the service waits for systemd to restart it.
    pub(super) async fn last_run_end(&self, unit: &SystemdUnit) -> Result<Option<RunEnd>, Fault> {
        if !unit.awaits_restart() {
            return Ok(None);
        }
        Ok(match self.unit_result().await.as_deref() {
            // A new run resets the result, so "success" counts only if none has started in the meantime.
            Some("success") => {
                let is_same_run = self.manager().read_activity(&self.unit).await?.invocation_id == unit.invocation_id;
                is_same_run.then_some(RunEnd::CleanExit)
            }
            Some(_) => Some(RunEnd::Crash),
            None => None,
        })
    }

    /// Reads the service until its present run has ended, or has lasted long enough.
    pub(super) async fn follow_young_run(&self) -> Result<SystemdUnit, Fault> {
        let start = UNIX_EPOCH + self.manager().time_property(&self.unit, "ExecMainStartTimestamp").await?;
        let age = Clock::wall().duration_since(start).unwrap_or(Duration::ZERO);
        let deadline = Instant::now() + RESTARTED_RUN_MIN.saturating_sub(age);
        loop {
            let unit = self.manager().read_unit(&self.unit).await?;
            let has_ended = unit.awaits_restart() || unit.active == ActiveState::Failed || unit.sub_state == "exited";
            if has_ended || Instant::now() >= deadline {
                return Ok(unit);
            }
            tokio::time::sleep(RESTARTED_RUN_POLL).await;
        }
    }

    /// Whether systemd started the present run lately, after another one ended. This asks systemd, because a plan and a
    /// rollback do not have the resource's history.
    pub(super) async fn may_be_in_restart_loop(&self, unit: &SystemdUnit) -> Result<bool, Fault> {
        let is_young = Clock::wall().duration_since(unit.started_at).is_ok_and(|age| age < CRASHES_WITHIN);
        Ok(is_young && self.was_restarted().await?)
    }

    /// How often systemd has restarted the service automatically.
    pub(super) async fn restart_count(&self) -> Result<Option<String>, Fault> {
        self.manager().type_property(&self.unit, "NRestarts").await
    }

    async fn was_restarted(&self) -> Result<bool, Fault> {
        Ok(self.restart_count().await?.is_some_and(|count| count != "0"))
    }
}
