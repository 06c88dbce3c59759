//! Brings a unit into its desired state, refreshes it, and explains failures.

use std::time::Duration;

use mgmt_engine::Clock;
use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{Applied, ApplyContext, Cause, Fault, FaultEffect, Urgency};
use mgmt_host::safety::change::{EarlierState, Keep, PathChange};
use mgmt_host::safety::restarts::DrainGuard;
use mgmt_host::system::systemd::{ActiveState, JobResult, JobType, LinkChange, SystemdUnit, Touch, UnitRuns};
use mgmt_host::system::tools::Tool;
use tokio::time::Instant;

use super::decide::{RefreshAction, UnitDecision, UnitDrift};
use super::lost_process::LostProcess;
use super::nginx::NginxWorkers;
use super::not_running::StoppedRefresh;
use super::refresh_command::RefreshCommand;
use super::runs::{follows_change, prepare_start};
use super::sockets::PortSockets;
use super::{Svc, describe_triggers};
use crate::kinds::svc::init_script::{InitScript, has_dead_daemon};

/// How many of the last lines of a failed unit's journal the error shows.
const JOURNAL_LINES: &str = "5";
/// The time limit for reading the journal, which may be busy. Without these lines, the failure is reported all the
/// same.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of the journal's output is kept.
const JOURNAL_BYTES_MAX: usize = 4 * 1024;
/// How often one repair tells systemd to reload its files, if another program keeps changing them.
const RELOADS_MAX: usize = 3;
/// The value of `ExecMainCode` for a process that a signal has ended (`CLD_KILLED`).
const ENDED_BY_SIGNAL: &str = "2";
/// How long the daemon of an init script may take to write its PID file.
const PID_FILE_DELAY: Duration = Duration::from_secs(1);
/// The age of drift that was reverted within a moment. It includes the second by which an event may be late.
const INSTANT_REPAIR_MAX: Duration = Duration::from_millis(1500);
/// For this long, a service that systemd calls active may still be about to read its files, and so meet longer drift.
const START_UP_MAX: Duration = Duration::from_secs(300);
/// For this long after its start, a service may be unable to reload, for example because its control socket is missing.
const FIRST_RELOAD_MAX: Duration = Duration::from_secs(20);
/// The first delay before such a reload is repeated. Each further delay is twice as long, up to the maximum.
const RELOAD_DELAY_MIN: Duration = Duration::from_millis(500);
const RELOAD_DELAY_MAX: Duration = Duration::from_secs(4);

impl Svc {
    /// Repairs the differences that the check has found.
    pub(super) async fn repair(&self, mut drift: UnitDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        if drift.has_dead_daemon {
            // A start would do nothing, because the unit is active.
            self.run_check(context).await?;
            self.restart(context).await?;
            return Ok(Applied::Changed { summary: "restarted".into(), refreshed: true });
        } else if let Some(unit) = &drift.ended_by_reload {
            self.manager().reset_failed(unit).await?;
            super::runs::record_touch(self.manager(), unit, Touch::Start);
            return self.run_whole_job(JobType::Restart, unit, context).await.map(|()| Applied::changed("restarted"));
        } else if !drift.failed_parts.is_empty() {
            return self.start_parts(&drift.failed_parts, context).await;
        }
        let mut summaries: Vec<String> = Vec::new();
        let is_notified = drift.is_notified;
        for _ in 0..RELOADS_MAX {
            if !drift.reload {
                break;
            }
            self.history.record_outdated(&self.read_unit().await?);
            let stamps = self.files.stamps();
            if drift.is_missing {
                self.history.record_search();
            }
            self.manager().reload().await?;
            let unit = self.read_unit().await?;
            if unit.needs_reload {
                // For some units, systemd always reports that a reload is needed, such as a masked unit with drop-ins.
                self.history.record_reload_pending(stamps);
            } else {
                summaries = vec!["unit files reloaded".to_owned()];
            }
            drift = match self.decide(&unit) {
                Ok(UnitDecision::Drifted(drift)) => drift,
                Err(fault) if drift.is_missing => return Err(fault.untouched()),
                // An impossible state is reported by the next check.
                Ok(UnitDecision::Converged | UnitDecision::Wait(_)) | Err(_) => UnitDrift::default(),
            };
        }
        // Disabling a unit removes its other names, which may include the one in the graph. So it is stopped before.
        let mut stopped = None;
        if drift.stop && self.run_job(JobType::Stop, &self.unit, context).await? {
            let triggers = self.active_triggers(&self.read_unit().await?).await?;
            stopped = Some(if triggers.is_empty() {
                "stopped".to_owned()
            } else {
                self.history.record_trigger_warning();
                format!("stopped, but {}", describe_triggers(&triggers))
            });
        }
        let startup = self.set_startup(&drift).await?;
        summaries.extend(startup.map(str::to_owned));
        let has_new_links = drift.enable || !drift.links.is_empty();
        if startup.is_some() && has_new_links && !drift.start && self.stop_lost_process(context).await? {
            summaries.push("stopped because systemd lost track of its process".to_owned());
            drift.start = true;
        }
        let mut refreshed = false;
        if drift.start {
            let started = self.start(&UnitDrift { is_notified, ..drift }, context).await;
            let started = started.map_err(|fault| fault.after_change(!summaries.is_empty()))?;
            refreshed = started.is_some();
            summaries.extend(started);
        } else if !is_notified && self.unit.ends_with(".socket") {
            // A daemon-reload of this repair may have closed a port too.
            let reopened = self.reopen_ports(context).await;
            summaries.extend(reopened.map_err(|fault| fault.after_change(!summaries.is_empty()))?);
        }
        summaries.extend(stopped);
        if summaries.is_empty() {
            return Ok(Applied::Unchanged);
        }
        Ok(Applied::Changed { summary: summaries.join(", ").into(), refreshed })
    }

    /// Fails if an init script exited without an error, but left no daemon.
    async fn confirm_daemon(&self, action: &str) -> Result<(), Fault> {
        if self.checked_unit().await?.source_path.is_none() {
            return Ok(());
        }
        let unit = self.manager().read_unit(&self.unit).await?;
        if !has_dead_daemon(&unit).await {
            return Ok(());
        }
        tokio::time::sleep(PID_FILE_DELAY).await;
        if !has_dead_daemon(&unit).await {
            return Ok(());
        }
        let text = format!("the init script of {} says that it is not running after its {action}", self.unit);
        Err(self.with_journal(text, &self.unit, &unit.invocation_id).await)
    }

    /// Restarts an active socket that does not listen on its ports, and returns the summary.
    async fn reopen_ports(&self, context: &ApplyContext) -> Result<Option<String>, Fault> {
        let unit = self.read_unit().await?;
        if self.lost_ports(&unit).await?.is_empty() {
            return Ok(None);
        }
        self.run_check(context).await?;
        let sockets = PortSockets::of(&unit, self.session, &self.host).await?;
        Ok((!sockets.update(Some(&unit.id), context).await?.is_empty()).then(|| "restarted".to_owned()))
    }

    async fn set_startup(&self, drift: &UnitDrift) -> Result<Option<&'static str>, Fault> {
        if drift.mask {
            return self.mask().await.map(|()| Some("masked"));
        }
        if !drift.links.is_empty() {
            drift.links.make(&self.host.safety)?;
            self.manager().reload().await.map_err(|fault| fault.with_effect(FaultEffect::Unseen))?;
            return Ok(Some("enabled as its [Install] section says"));
        }
        if !drift.enable && drift.disable.is_none() {
            return Ok(None);
        }
        let unit = self.checked_unit().await?;
        if let Some(script) = InitScript::of(&unit) {
            script.set_enabled(drift.enable).await?;
            self.manager().reload().await?;
            return Ok(Some(if drift.enable { "enabled" } else { "disabled" }));
        }
        let (change, summary) = match drift.disable {
            None => (LinkChange::Enable, "enabled"),
            Some(false) => (LinkChange::Disable, "disabled"),
            Some(true) => (LinkChange::DisableRuntime, "disabled"),
        };
        let linked = self.manager().change_links_and_reload(&unit, change).await;
        // systemd calls a unit enabled as soon as one of its links exists.
        let has_changed =
            linked.map_err(|fault| if drift.enable { fault.with_effect(FaultEffect::Unseen) } else { fault })?;
        if !has_changed && drift.enable {
            self.history.record_not_enabled(&unit);
        }
        Ok(has_changed.then_some(summary))
    }

    /// Returns whether the unit had a [`LostProcess`].
    async fn stop_lost_process(&self, context: &ApplyContext) -> Result<bool, Fault> {
        let unit = self.checked_unit().await?;
        let Some(process) = LostProcess::find(self.manager(), &unit.id).await? else { return Ok(false) };
        process.stop(context).await.map(|()| true).map_err(|fault| fault.after_change(true))
    }

    /// The unit as the last read has found it.
    pub(super) async fn checked_unit(&self) -> Result<SystemdUnit, Fault> {
        match self.history.subscriber().and_then(|subscriber| self.manager().seen_unit(subscriber)) {
            Some(unit) => Ok(unit),
            None => self.manager().read_unit(&self.unit).await,
        }
    }

    async fn mask(&self) -> Result<(), Fault> {
        let unit = self.checked_unit().await?;
        let name = &unit.id;
        let link = self.files.link_directory().map(|directory| (directory.join(name), PathChange::Entry));
        let mut change = self.host.safety.change(link.as_slice(), Cause::Reload, Keep::ALWAYS)?;
        let masked = self.manager().change_links_and_reload(&unit, LinkChange::Mask).await;
        change.done(None);
        masked.map_err(|fault| Fault::new(format!("cannot mask {name}: {fault}")))?;
        // The file of a transient unit has priority over the link.
        match self.manager().read_unit(name).await?.file_state.as_str() {
            "masked" => Ok(()),
            state => Err(Fault::new(format!("cannot mask {name}: it is still {state}"))),
        }
    }

    /// Starts the unit, and returns the summary. `None` if another program has requested something else meanwhile.
    async fn start(&self, drift: &UnitDrift, context: &ApplyContext) -> Result<Option<String>, Fault> {
        self.run_check(context).await?;
        if !drift.is_notified {
            return Ok(self.start_unit(drift, context).await?.then(|| "started".to_owned()));
        }
        let sockets = PortSockets::of(&self.checked_unit().await?, self.session, &self.host).await?;
        let summary = match &sockets.update(None, context).await?[..] {
            [] => "started".to_owned(),
            restarted => format!("started, after a restart of {}", restarted.join(", ")),
        };
        match self.start_unit(drift, context).await? {
            true => self.with_port_warning(summary, &sockets).await.map(Some),
            false => Ok(None),
        }
    }

    async fn start_unit(&self, drift: &UnitDrift, context: &ApplyContext) -> Result<bool, Fault> {
        let held = self.manager().hold(&self.unit).await;
        let started = self.start_held(drift, context).await;
        // Without the hold, only the reason of an unmet condition may be missing.
        if let Err(fault) = async { self.manager().release(held.map(|()| self.unit.as_str())?).await }.await {
            tracing::debug!("svc: cannot hold {}: {fault}", self.unit);
        }
        started
    }

    pub(super) async fn run_check(&self, context: &ApplyContext) -> Result<(), Fault> {
        match &self.check {
            Some(check) => check.run(None, &context.stop).await,
            None => Ok(()),
        }
    }

    async fn start_held(&self, drift: &UnitDrift, context: &ApplyContext) -> Result<bool, Fault> {
        let started_before = self.history.record_start();
        let unit = self.checked_unit().await?;
        self.keep_parts(&unit).await?;
        prepare_start(self.manager(), &unit.id, context).await?;
        let mut started = self.run_job(JobType::Start, &self.unit, context).await;
        if let Err(fault) = &started {
            // systemd refuses a unit that has been started too often in a short time: the unit fails, and there was no
            // new run. This limit is meant for units that fail again and again. A unit that others have stopped, or
            // that failed before mgmt started, gets another attempt.
            let unit = self.manager().read_activity(&self.unit).await?;
            if follows_change(context)
                || unit.active != ActiveState::Failed
                || unit.invocation_id != drift.invocation_id
            {
                return started;
            }
            if drift.failed && started_before {
                return Err(Fault::new(format!(
                    "{fault}; systemd refuses to start it again so soon (StartLimitBurst=)"
                )));
            }
            self.manager().reset_failed(&self.unit).await?;
            started = self.run_job(JobType::Start, &self.unit, context).await;
        }
        if !started? {
            return Ok(false);
        }
        let unit = self.manager().read_activity(&self.unit).await?;
        if unit.active == ActiveState::Inactive && unit.job.is_none() {
            // A signal has ended it without a failure: another program has stopped it again.
            if self.manager().type_property(&self.unit, "ExecMainCode").await?.as_deref() == Some(ENDED_BY_SIGNAL) {
                return Ok(false);
            }
            self.manager().with_runs(&self.checked_unit().await?.id, UnitRuns::record_report);
            return Err(self.not_running_fault().await?);
        }
        if follows_change(context) && !self.checked_unit().await?.parts.is_empty() {
            self.touch_runs(&self.read_unit().await?, Touch::Refresh).await?;
        }
        self.confirm_daemon("start").await?;
        Ok(true)
    }

    /// The fault for a unit that does not run although systemd has started it without an error.
    async fn not_running_fault(&self) -> Result<Fault, Fault> {
        let unmet = self.manager().unmet_conditions(&self.unit).await?;
        Ok(Fault::new(if unmet.is_empty() {
            format!(
                "{} started and exited immediately without an error. A oneshot service needs RemainAfterExit=yes, \
                 and one that forks into the background needs Type=forking",
                self.unit
            )
        } else {
            format!("systemd did not start {}: {} is not met", self.unit, unmet.join(", "))
        }))
    }

    /// Carries out a refresh.
    pub(super) async fn reload_or_restart(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        let mut unit = self.read_unit().await?;
        let sockets = PortSockets::of(&unit, self.session, &self.host).await?;
        if unit.needs_reload {
            self.history.record_outdated(&unit);
            self.manager().reload().await?;
            unit = self.read_unit().await?;
        }
        if let Some(job) = unit.job {
            // The present job may have started before the change that caused this refresh.
            self.manager().wait_for_job(job, &context.stop).await?;
            unit = self.read_unit().await?;
        }
        let is_running = matches!(unit.active, ActiveState::Active | ActiveState::Reloading | ActiveState::Activating);
        let is_requested = self.host.safety.restarts.is_requested(&self.exclusive_name());
        self.history.forget_given_up();
        let applied = match &self.refreshcmd {
            _ if !is_running => self.refresh_stopped(&unit, &sockets, context).await?,
            _ if is_requested => {
                self.run_check(context).await?;
                self.restart(context).await.map(|()| Applied::changed("restarted on request"))?
            }
            Some(command) => self.run_refreshcmd(command, &unit, context).await?,
            None => self.refresh_running(&unit, &sockets, context).await?,
        };
        if is_requested {
            self.host.safety.restarts.request(None);
        }
        Ok(match applied {
            Applied::Changed { summary, .. } => {
                Applied::changed(self.with_port_warning(summary.into(), &sockets).await?)
            }
            unchanged => self.port_warning(&sockets).await.map(|_| unchanged)?,
        })
    }

    async fn refresh_stopped(
        &self,
        unit: &SystemdUnit,
        sockets: &PortSockets<'_>,
        context: &ApplyContext,
    ) -> Result<Applied, Fault> {
        // The next connection starts the service with its new configuration, but only on the port of its socket.
        let restarted = sockets.update(None, context).await?;
        Ok(match StoppedRefresh::of(unit, self.desired, self.manager()).await? {
            StoppedRefresh::Restart => {
                self.run_check(context).await?;
                // Its failures may have used up StartLimitBurst=.
                self.manager().reset_failed(&self.unit).await?;
                self.restart(context).await?;
                Applied::changed("restarted, because it had failed")
            }
            _ if !restarted.is_empty() => Applied::changed(format!("restarted {}", restarted.join(", "))),
            StoppedRefresh::Needless => Applied::Unchanged,
            StoppedRefresh::Skipped => Applied::Noted("skipped, because it is stopped".into()),
            StoppedRefresh::Missed(why) => {
                tracing::warn!("svc: {} was notified, but not refreshed: {why}", self.unit);
                Applied::Noted(format!("skipped: {why}").into())
            }
        })
    }

    async fn restart(&self, context: &ApplyContext) -> Result<(), Fault> {
        self.restart_with_parts(&self.checked_unit().await?, context).await?;
        self.confirm_daemon("restart").await
    }

    /// Runs a reload, and repeats a failed one while the service may still be starting. Returns false if the service
    /// has ended instead, and needs a restart. That is allowed if the service is young, or the site did not ask for the
    /// reload.
    async fn reload_patiently<F: Future<Output = Result<(), Fault>>>(
        &self,
        unit: &SystemdUnit,
        context: &ApplyContext,
        reload: impl Fn() -> F,
    ) -> Result<bool, Fault> {
        let age = Clock::wall().duration_since(unit.started_at).unwrap_or(FIRST_RELOAD_MAX);
        let start = Instant::now();
        let patience = context.deadline.map_or(Duration::MAX, |it| it.saturating_duration_since(start) / 2);
        let deadline = start + FIRST_RELOAD_MAX.saturating_sub(age).min(patience);
        let may_restart = age < FIRST_RELOAD_MAX || (self.on_refresh.is_none() && self.refreshcmd.is_none());
        let touch = if may_restart { Touch::TentativeReload } else { Touch::Refresh };
        let mut delay = RELOAD_DELAY_MIN;
        loop {
            self.touch_runs(unit, touch).await?;
            let result = reload().await;
            self.touch_runs(unit, touch).await?;
            let Err(fault) = result else { return self.confirm_daemon("refresh").await.map(|()| true) };
            let left = deadline.saturating_duration_since(Instant::now());
            let unit = self.read_unit().await?;
            let has_ended = matches!(unit.active, ActiveState::Inactive | ActiveState::Failed);
            if unit.awaits_restart() || (has_ended && may_restart) {
                return Ok(false);
            } else if left.is_zero() {
                return Err(fault);
            }
            tokio::select! {
                biased;
                () = context.stop.wait_for(Urgency::Cancel) => return Err(fault),
                () = tokio::time::sleep(delay.min(left)) => delay = (delay * 2).min(RELOAD_DELAY_MAX),
            }
        }
    }

    /// Logs and returns why a configured port is not in effect.
    async fn port_warning(&self, sockets: &PortSockets<'_>) -> Result<Option<String>, Fault> {
        let remedy = match self.refreshcmd.is_some() || self.on_refresh == Some(RefreshAction::Reload) {
            true => "Use `refresh: restart`, and run `systemctl daemon-reload` before you restart the socket by hand",
            false => "Set ListenStream= in a drop-in of the socket, or stop and disable the socket",
        };
        let problem = sockets.ignored_ssh_ports().await?;
        Ok(problem.inspect(|problem| tracing::warn!("svc: {}: {problem}. {remedy}", self.unit)))
    }

    async fn with_port_warning(&self, done: String, sockets: &PortSockets<'_>) -> Result<String, Fault> {
        Ok(match self.port_warning(sockets).await? {
            Some(problem) => format!("{done}, but {problem}"),
            None => done,
        })
    }

    async fn refresh_running(
        &self,
        unit: &SystemdUnit,
        sockets: &PortSockets<'_>,
        context: &ApplyContext,
    ) -> Result<Applied, Fault> {
        if self.has_missed_drift(unit, context) && !self.reload_suffices(unit).await? {
            return Ok(Applied::Noted("not restarted, because it cannot have read the reverted change".into()));
        }
        self.run_check(context).await?;
        if self.on_refresh != Some(RefreshAction::Reload) {
            let restarted = sockets.update(Some(&unit.id), context).await?;
            if restarted == [&unit.id] {
                return Ok(Applied::changed("restarted"));
            } else if !restarted.is_empty() {
                self.environment.record(&self.files);
                return Ok(Applied::changed(format!("restarted, together with {}", restarted.join(", "))));
            }
        }
        // Between two automatic restarts, no process runs that could reload anything.
        if !unit.awaits_restart() && self.reload_suffices(unit).await? {
            let nginx = NginxWorkers::of(self.manager(), &self.unit).await?;
            let reload = || self.run_whole_job(JobType::Reload, &self.unit, context);
            if self.reload_patiently(unit, context, reload).await? {
                if let Some(nginx) = nginx {
                    nginx.confirm_reload(context).await?;
                }
                return self.report_refresh("reloaded", unit).await;
            }
        }
        self.restart(context).await?;
        Ok(Applied::changed("restarted"))
    }

    /// Whether the refresh only follows reverted drift, and the service has not started or reloaded since that began.
    /// The parts of a wrapper may have.
    fn has_missed_drift(&self, unit: &SystemdUnit, context: &ApplyContext) -> bool {
        let Some(age) = context.reverted_drift_age else { return false };
        let start_up = if age > INSTANT_REPAIR_MAX { START_UP_MAX } else { Duration::ZERO };
        unit.active == ActiveState::Active
            && unit.parts.is_empty()
            && self.history.is_unchanged_for(unit, age + start_up)
    }

    async fn run_refreshcmd(
        &self,
        command: &RefreshCommand,
        unit: &SystemdUnit,
        context: &ApplyContext,
    ) -> Result<Applied, Fault> {
        self.run_check(context).await?;
        // No process runs that the command could refresh.
        if unit.awaits_restart() {
            return self.restart(context).await.map(|()| Applied::changed("restarted"));
        }
        // The command may restart the unit.
        self.host.safety.change_state(EarlierState::Restarted(self.unit.clone()))?;
        let nginx = if command.reloads() { NginxWorkers::of(self.manager(), &self.unit).await? } else { None };
        if !self.reload_patiently(unit, context, || command.run(&context.stop)).await? {
            return self.restart(context).await.map(|()| Applied::changed("restarted"));
        }
        if let Some(nginx) = nginx {
            nginx.confirm_reload(context).await?;
        }
        self.report_refresh("ran refreshcmd", unit).await
    }

    /// The result of a refresh without a restart by mgmt. Warns if the service still has its old environment.
    async fn report_refresh(&self, done: &'static str, unit: &SystemdUnit) -> Result<Applied, Fault> {
        let Some(file) = self.environment.changed(self.manager(), unit).await? else {
            return Ok(Applied::changed(done));
        };
        let problem = format!("its changed EnvironmentFile {} is not in effect", file.display());
        tracing::warn!("svc: {}: {problem}. Restart it, and use `refresh: restart`", self.unit);
        Ok(Applied::changed(format!("{done}, but {problem}")))
    }

    /// Whether a refresh has to reload the running unit instead of restarting it.
    pub(super) async fn reload_suffices(&self, unit: &SystemdUnit) -> Result<bool, Fault> {
        match self.on_refresh {
            Some(RefreshAction::Restart) => Ok(false),
            Some(RefreshAction::Reload) if !unit.can_reload => {
                Err(Fault::new(format!("{} does not support a reload; use `refresh: restart`", self.unit)).untouched())
            }
            Some(RefreshAction::Reload) => Ok(true),
            None => Ok(unit.can_reload
                && !self.history.is_outdated(unit)
                && self
                    .manager()
                    .last_change(|path| self.files.contains(unit, path))
                    .is_none_or(|at| at < unit.started_at)
                && self.environment.changed(self.manager(), unit).await?.is_none()
                && !self.is_unstable(unit)
                && !self.read_parts(unit).await?.running.iter().any(|part| self.is_unstable(part))),
        }
    }

    /// Takes the host out of its load balancers, unless the service is down anyway.
    async fn drain(&self, context: &ApplyContext) -> Result<Option<DrainGuard>, Fault> {
        let restarts = &self.host.safety.restarts;
        if !restarts.is_announced(&self.exclusive_name()) {
            return Ok(None);
        }
        let unit = self.manager().read_unit(&self.unit).await?;
        if !matches!(unit.active, ActiveState::Active | ActiveState::Reloading) || has_dead_daemon(&unit).await {
            return Ok(None);
        }
        restarts.drain(self.exclusive_name(), context).await
    }

    /// Runs a job that no other program may cancel or replace.
    pub(super) async fn run_whole_job(&self, job: JobType, name: &str, context: &ApplyContext) -> Result<(), Fault> {
        match self.run_job(job, name, context).await? {
            true => Ok(()),
            false => Err(Fault::new(format!("its {job} was cancelled or replaced by another job"))),
        }
    }

    /// Runs a job of the unit or of a part. Returns false if another program has cancelled or replaced it.
    pub(super) async fn run_job(&self, job: JobType, name: &str, context: &ApplyContext) -> Result<bool, Fault> {
        if context.stop.urgency() >= Urgency::Cancel {
            return Err(Fault::new(format!("cancelled before its {job}")));
        }
        let _drained = match job {
            JobType::Stop | JobType::Restart => self.drain(context).await?,
            JobType::Start | JobType::Reload => None,
        };
        if job == JobType::Reload {
            self.host.safety.restore_point.keep_reload(name)?;
        } else {
            self.environment.record(&self.files);
            self.host.safety.change_state(EarlierState::Restarted(name.to_owned()))?;
        }
        let result = match self.manager().run_job(job, name, &context.stop).await? {
            JobResult::Done => return Ok(true),
            result => result,
        };
        let unit = self.manager().read_unit(name).await?;
        let is_in_state = match job {
            JobType::Stop => matches!(unit.active, ActiveState::Inactive | ActiveState::Failed),
            JobType::Start | JobType::Restart => unit.active == ActiveState::Active,
            JobType::Reload => true,
        };
        if job != JobType::Reload {
            self.manager().with_runs(&unit.id, UnitRuns::record_report);
        }
        match result {
            JobResult::Other(result) if result == "canceled" => Ok(false),
            JobResult::Other(result) => Err(self.job_fault(job, &result, name, &unit).await),
            JobResult::Cancelled => {
                self.history.record_given_up(&unit);
                tracing::warn!("svc: cancelled the {job} of {name}: it took too long, or mgmt is stopping");
                Err(Fault::new(format!("its {job} was cancelled before it finished")))
            }
            JobResult::Done | JobResult::Unknown if is_in_state => Ok(true),
            JobResult::Done | JobResult::Unknown => Err(self.job_fault(job, "unknown", name, &unit).await),
        }
    }

    /// The fault for a failed job, with systemd's reason, the unit's result and the last lines of its journal.
    async fn job_fault(&self, job: JobType, result: &str, name: &str, unit: &SystemdUnit) -> Fault {
        let mut text = format!("systemd could not {job} {}", if name == self.unit { "it" } else { name });
        if result != "failed" {
            text.push_str(&format!(": the job ended with '{result}'"));
        }
        if result == "assert"
            && let Ok(unmet) = self.manager().unmet_conditions(name).await
        {
            text.push_str(&format!(": {} is not met", unmet.join(", ")));
        }
        if result == "dependency" {
            text.push_str(&format!(": a dependency failed (see `systemctl list-dependencies {name}`)"));
        }
        if let Ok(Some(unit_result)) = self.manager().type_property(name, "Result").await
            && !["success", result].contains(&&*unit_result)
        {
            text.push_str(&format!(", Result={unit_result}"));
        }
        self.with_journal(text, name, &unit.invocation_id).await
    }

    /// Adds the last lines of a run's journal to a fault.
    pub(super) async fn with_journal(&self, text: String, name: &str, invocation_id: &str) -> Fault {
        let command = format!("`journalctl{} -u {name}`", if self.session { " --user" } else { "" });
        Fault::new(match self.journal_tail(invocation_id).await {
            Some(lines) => format!("{text}; journal: {lines} (full log: {command})"),
            None => format!("{text}; see {command}"),
        })
    }

    /// The last lines of this run's journal, joined into one line; `None` if there are none.
    async fn journal_tail(&self, invocation_id: &str) -> Option<String> {
        if self.sensitive || invocation_id.is_empty() {
            return None;
        }
        let mut tool = Tool::new("journalctl").args(["--no-pager", "--quiet", "-o", "cat", "-n", JOURNAL_LINES]);
        if self.session {
            tool = tool.arg("--user");
        }
        // Both the unit's own output and systemd's messages about it.
        let id_field = if self.session { "USER_INVOCATION_ID" } else { "INVOCATION_ID" };
        let tool = tool.args([
            format!("_SYSTEMD_INVOCATION_ID={invocation_id}"),
            "+".to_owned(),
            format!("{id_field}={invocation_id}"),
        ]);
        // The failure is reported even without its journal.
        let output = tool.within(JOURNAL_TIMEOUT).output_bytes_max(JOURNAL_BYTES_MAX).run_successfully().await.ok()?;
        let lines: Vec<&str> = output.stdout.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let text: String = blank_secrets(&lines.join(" | ")).chars().filter(|c| !c.is_control()).collect();
        (!text.is_empty()).then_some(text)
    }
}
