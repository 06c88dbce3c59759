//! The `cron` kind: a command that runs on a schedule, started by a systemd timer, or else by cron (`crontab`).
//!
//! The two unit files are written, checked and watched like other file resources. The submodules parse the schedule and
//! produce the text of the units. This file compares them with the state of systemd, and decides what has to be done.

mod clock_change;
mod command;
mod crontab;
mod crontab_entry;
mod declaration;
mod duplicates;
pub mod examine;
mod last_run;
mod schedule;
mod units;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use mgmt_engine::reason::Deferral;
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Disturbance, Fault, PlannedEffect, Purpose, RepairTarget,
    Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::HostRef;
use mgmt_host::gates::rights;
use mgmt_host::safety::change::EarlierState;
use mgmt_host::system::accounts::editing;
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::ignore_missing;
use mgmt_host::system::systemd::{
    ActiveState, JobResult, JobType, LinkChange, LoadState, ServiceManager, SystemdUnit, UNIT_DIRECTORY,
};
use mgmt_host::system::tools::{self, Tool};

use crate::kinds::common::unit_state::keep_unit_state;
use crate::kinds::cron::clock_change::{ClockChanges, LOCAL_ZONE};
use crate::kinds::cron::duplicates::DuplicateSearch;
use crate::kinds::cron::last_run::LastRun;
use crate::kinds::cron::schedule::Schedule;
use crate::kinds::cron::units::CronJob;
use crate::kinds::file::{self, FileResource};
use crate::uncompared::Uncompared;

pub use declaration::INFO;

/// The directory with the links that start timers at boot.
const TIMERS_WANTS_DIR: &str = "timers.target.wants";
/// Where systemd records the last run of each persistent timer.
const STAMP_DIRECTORY: &str = "/var/lib/systemd/timers";
/// Validates calendar events and explains errors in them.
const ANALYZE: &str = "systemd-analyze";

/// A timer and its service. `job` is `None` if they should not exist.
#[derive(Debug, PartialEq)]
struct Cron {
    /// As `cron[name]`.
    resource: String,
    stem: String,
    job: Option<CronJob>,
    timer: FileResource,
    service: FileResource,
    /// Exists only for a sensitive job.
    script: FileResource,
    host: HostRef,
    schedule_validated: Uncompared<AtomicBool>,
}

/// What has to be done to the units, besides writing their files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct UnitChanges {
    /// systemd has loaded an older version of a file.
    reload: bool,
    enable: bool,
    disable: bool,
    start: bool,
    stop: bool,
}

/// What is wrong with the files and units.
#[derive(Debug)]
struct Drift {
    timer: Option<file::FileDrift>,
    service: Option<file::FileDrift>,
    script: Option<file::FileDrift>,
    changes: UnitChanges,
    /// In a plan: how the runs differ from those of cron, and which other jobs run the command.
    remarks: Vec<String>,
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (name, drift) in [("timer", &self.timer), ("service", &self.service), ("script", &self.script)] {
            parts.extend(drift.as_ref().map(|drift| format!("{name}: {drift}")));
        }
        let UnitChanges { reload, enable, disable, start, stop } = self.changes;
        let unit_states = [
            (reload && parts.is_empty(), "systemd has loaded an older version"),
            (enable, "not enabled"),
            (disable, "enabled"),
            (start, "not running"),
            (stop, "running"),
        ];
        parts.extend(unit_states.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()));
        f.write_str(&parts.join(", "))?;
        self.remarks.iter().try_for_each(|remark| write!(f, "; {remark}"))
    }
}

impl mgmt_engine::resource::Drift for Drift {
    fn target(&self) -> RepairTarget {
        RepairTarget::Fixed
    }

    fn written_files(&self) -> Vec<mgmt_engine::resource::WrittenFile> {
        self.timer
            .iter()
            .chain(&self.service)
            .chain(&self.script)
            .filter_map(file::FileDrift::as_written_file)
            .collect()
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.timer.iter().chain(&self.service).chain(&self.script).flat_map(file::FileDrift::planned_effects).collect()
    }
}

/// Compares the state of the timer with what is wanted. `schedule` is `None` if the timer should not exist.
/// `file_changed`: its file is about to be written.
fn unit_changes(
    schedule: Option<&Schedule>,
    file_changed: bool,
    timer: &SystemdUnit,
    service: &SystemdUnit,
) -> UnitChanges {
    let enabled = timer.file_state.starts_with("enabled");
    let is_running = matches!(timer.active, ActiveState::Active | ActiveState::Activating | ActiveState::Reloading);
    let mut changes = UnitChanges { reload: timer.needs_reload || service.needs_reload, ..UnitChanges::default() };
    if let Some(schedule) = schedule {
        changes.enable = !enabled || file_changed && timer.load == LoadState::Missing;
        // A timer for the next boot would run the command at once if it was started now.
        match schedule {
            Schedule::Calendar(_) => changes.start = !is_running,
            Schedule::Boot => changes.stop = is_running && file_changed,
        }
    } else {
        changes.disable = enabled;
        changes.stop = is_running || timer.active == ActiveState::Failed;
        // If the files are gone already, it does not matter that systemd still has the old units loaded.
        changes.reload &= timer.load == LoadState::Loaded && file_changed;
    }
    changes
}

impl Cron {
    fn unit_name(&self, suffix: &str) -> String {
        format!("{}.{suffix}", self.stem)
    }

    fn manager(&self) -> &ServiceManager {
        self.host.systemd.system()
    }

    /// Validates the schedule with systemd-analyze, once. Without that program, a wrong schedule fails when the timer
    /// starts.
    async fn validate_schedule(&self, job: &CronJob) -> Result<(), Fault> {
        if self.schedule_validated.load(Ordering::Relaxed) || !tools::is_installed(ANALYZE) {
            return Ok(());
        }
        let Schedule::Calendar(events) = &job.schedule else { return Ok(()) };
        let output = Tool::new(ANALYZE).arg("calendar").arg("--").args(events).run().await?;
        if !output.status.success() {
            let remedy = "Schedules look like `daily`, `Mon *-*-* 02:30` or `30 2 * * 1`";
            return Err(Fault::new(format!("schedule: {}. {remedy}", output.last_lines())));
        }
        self.schedule_validated.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// How the runs differ from those of cron when the clock of this machine changes.
    fn difference_from_cron(&self) -> Option<String> {
        let job = self.job.as_ref()?;
        let Schedule::Calendar(events) = &job.schedule else { return None };
        ClockChanges::read(Path::new(LOCAL_ZONE))?.difference(&job.schedule_text, events)
    }

    fn duplicates(&self) -> Option<DuplicateSearch> {
        let job = self.job.as_ref()?;
        Some(DuplicateSearch::new(job.user.as_deref().unwrap_or("root"), &job.command.shell_text, &self.host))
    }

    async fn report_duplicates(&self) -> Result<Option<Deferral>, Fault> {
        match self.duplicates() {
            Some(search) => search.report(None).await,
            None => Ok(None),
        }
    }

    /// What is left to report when the units are as declared.
    async fn report(&self, service: &SystemdUnit, purpose: Purpose) -> Result<Option<Deferral>, Fault> {
        let failure = if self.job.is_some() { self.last_run(service).warning(purpose).await? } else { None };
        if failure.is_some() { Ok(failure) } else { self.report_duplicates().await }
    }

    fn last_run<'a>(&'a self, service: &'a SystemdUnit) -> LastRun<'a> {
        LastRun { resource: self.resource.clone(), service, host: &self.host }
    }

    /// Why the user of the job cannot run it.
    async fn check_user(&self) -> Result<(), Fault> {
        let Some(user) = self.job.as_ref().and_then(|job| job.user.clone()) else { return Ok(()) };
        // systemd does not run a command for a number without an account either.
        let is_number = user.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number && self.host.accounts.cached_uid(&user)?.is_some() {
            return Ok(());
        }
        let host = self.host.clone();
        run_blocking(move || host.accounts.user(&user)).await?.map(drop)
    }

    async fn repair(&self, drift: Drift, context: &ApplyContext) -> Result<&'static str, Fault> {
        let (manager, timer) = (self.manager(), self.unit_name("timer"));
        let Drift { timer: timer_file, service: service_file, script: script_file, changes, .. } = drift;
        keep_unit_state(&self.host, false, &timer).await?;
        let changed = timer_file.is_some();
        if changed || changes.stop {
            self.host.safety.change_state(EarlierState::Restarted(timer.clone()))?;
        }
        let reload = changes.reload || changed || service_file.is_some();
        // The timer is stopped before its files are removed, so that it starts nothing in between.
        if changes.stop {
            self.run_job(JobType::Stop, &timer, context).await?;
            // Clears a failed state. The error for a unit that has not failed does not matter.
            manager.reset_failed(&timer).await.ok();
        }
        if changes.disable {
            manager.change_links(&timer, LinkChange::Disable).await?;
        }
        let has_calendar = self.job.as_ref().is_some_and(|job| job.schedule != Schedule::Boot);
        let is_renewed = has_calendar && (changed || changes.start) && self.stop_known_timer(context).await?;
        if has_calendar && changed {
            // With `persistent`, systemd would count the times of the new schedule since the last run as missed.
            let stamp = Path::new(STAMP_DIRECTORY).join(format!("stamp-{timer}"));
            ignore_missing(std::fs::remove_file(&stamp)).map_err(|error| Fault::path("remove", &stamp, error))?;
        }
        let mut has_changed = changes.stop || changes.disable || is_renewed;
        for (file, drift) in [(&self.script, script_file), (&self.timer, timer_file), (&self.service, service_file)] {
            if let Some(drift) = drift {
                file.apply(drift, context).await.map_err(|fault| fault.after_change(has_changed))?;
                has_changed = true;
            }
        }
        // A timer counts from its last start or run, and would run the job immediately for a time that has passed since.
        // systemd forgets both only when it unloads the timer, which needs a timer that nothing refers to.
        if is_renewed {
            manager.change_links(&timer, LinkChange::Disable).await?;
            manager.reload().await?;
        }
        let enable = changes.enable || is_renewed;
        if enable {
            manager.change_links(&timer, LinkChange::Enable).await?;
        }
        // After a change of links, systemd 257 calls all units of the host outdated until it has reloaded.
        if reload || enable || changes.disable {
            manager.reload().await?;
        }
        let Some(job) = &self.job else { return Ok("removed") };
        if job.schedule == Schedule::Boot {
            return Ok("written for the next boot");
        }
        if changed || changes.start {
            self.run_job(JobType::Start, &timer, context).await?;
        }
        Ok(match (changed, changes) {
            (true, UnitChanges { start: true, .. }) => "written, enabled and started",
            (true, _) => "written and restarted",
            (false, UnitChanges { start: true, .. }) => "started",
            (false, UnitChanges { enable: true, .. }) => "enabled",
            _ => "written",
        })
    }

    /// Returns whether systemd has loaded the timer.
    async fn stop_known_timer(&self, context: &ApplyContext) -> Result<bool, Fault> {
        let timer = self.unit_name("timer");
        let unit = self.manager().read_unit(&timer).await?;
        match unit.active {
            ActiveState::Inactive => return Ok(unit.load != LoadState::Missing),
            ActiveState::Failed => self.manager().reset_failed(&timer).await?,
            _ => self.run_job(JobType::Stop, &timer, context).await?,
        }
        Ok(true)
    }

    async fn run_job(&self, job_type: JobType, unit: &str, context: &ApplyContext) -> Result<(), Fault> {
        match self.manager().run_job(job_type, unit, &context.stop).await? {
            JobResult::Done | JobResult::Unknown => Ok(()),
            JobResult::Cancelled => Err(Fault::new(format!("stopped while waiting for {unit}"))),
            JobResult::Other(result) => Err(Fault::new(format!("the job for {unit} ended with '{result}'"))),
        }
    }
}

impl Resource for Cron {
    type Drift = Drift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { disturbed_by: Disturbance::Both, ..ResourceTraits::PROVABLE }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let link = Path::new(UNIT_DIRECTORY).join(TIMERS_WANTS_DIR).join(self.unit_name("timer"));
        let link = self.host.watches.watch_path(&link, signal)?;
        let files = (self.timer.watch(signal)?, self.service.watch(signal)?, self.script.watch(signal)?, link);
        let units = (
            self.manager().subscribe(&self.unit_name("timer"), signal),
            self.manager().subscribe(&self.unit_name("service"), signal),
        );
        let has_user = self.job.as_ref().is_some_and(|job| job.user.is_some());
        let accounts = has_user.then(|| self.host.accounts.watch(&self.host.watches, signal)).transpose()?;
        let crontabs = self.duplicates().map(|search| search.watch(true, signal)).transpose()?;
        Ok(ResourceWatch::Guard(Box::new((files, units, accounts, crontabs))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        let manager = self.manager();
        if let Some(missing) = manager.missing() {
            return Err(Fault::new(missing));
        }
        if manager.is_disconnected() {
            return Ok(CheckResult::not_ready("systemd to reconnect to D-Bus"));
        }
        if let Err(fault) = self.check_user().await {
            return editing::fail_or_unknown(context, fault);
        }
        let mut files = [None, None, None];
        for (file, file_drift) in [&self.timer, &self.service, &self.script].into_iter().zip(&mut files) {
            *file_drift = match file.check(context).await? {
                CheckResult::Converged => None,
                CheckResult::Drifted(drift) => Some(drift),
                CheckResult::Unknown(why) => return Ok(CheckResult::Unknown(why)),
                CheckResult::Deferred(awaited) => return Ok(CheckResult::Deferred(awaited)),
            };
        }
        let [timer, service, script] = files;
        if let Some(job) = self.job.as_ref().filter(|_| timer.is_some()) {
            self.validate_schedule(job).await?;
        }
        let (timer_unit, service_unit) = (self.unit_name("timer"), self.unit_name("service"));
        let (timer_unit, service_unit) =
            (manager.read_unit(&timer_unit).await?, manager.read_unit(&service_unit).await?);
        let changed = timer.is_some() || service.is_some();
        if timer_unit.load == LoadState::Masked && self.job.is_some() {
            return Err(Fault::new(format!("the timer is masked. Run: systemctl unmask {}", timer_unit.id)));
        }
        if timer_unit.load == LoadState::Bad && !changed && !timer_unit.needs_reload {
            return Err(Fault::new(format!("systemd rejects {}: {}", timer_unit.id, timer_unit.load_error)));
        }
        let schedule = self.job.as_ref().map(|job| &job.schedule);
        let changes = unit_changes(schedule, changed, &timer_unit, &service_unit);
        if !changed && script.is_none() && changes == UnitChanges::default() {
            return Ok(self
                .report(&service_unit, context.purpose)
                .await?
                .map_or(CheckResult::Converged, CheckResult::Deferred));
        }
        if context.purpose != Purpose::Converge && !rights::is_root() {
            return Ok(CheckResult::Unknown("the timer differs, and changing it needs root or a polkit rule".into()));
        }
        let mut remarks = Vec::new();
        if context.purpose != Purpose::Converge {
            remarks.extend(self.difference_from_cron());
            remarks.extend(self.report_duplicates().await?.map(|report| report.to_string()));
        }
        Ok(CheckResult::Drifted(Drift { timer, service, script, changes, remarks }))
    }

    async fn apply(&self, drift: Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let done = self.repair(drift, context).await?;
        let service = self.manager().read_unit(&self.unit_name("service")).await?;
        if self.job.is_none() {
            self.last_run(&service).forget().await?;
        }
        Ok(match self.report(&service, Purpose::Converge).await? {
            None => Applied::changed(done),
            Some(deferral) => Applied::Deferred { deferral, done: Some(done.to_owned()) },
        })
    }
}
