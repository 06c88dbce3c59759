//! The `cron` kind: a command that runs on a schedule, started by a systemd timer.
//!
//! The two unit files are written, checked and watched like other file resources. The submodules parse the schedule and
//! produce the text of the units. This file compares them with the state of systemd, and decides what has to be done.

mod clock_change;
mod command;
mod schedule;
mod units;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Fault, PlannedEffect, Purpose, Resource, ResourceWatch, Signal,
};

use crate::host::HostRef;
use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamInfo, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::kinds::cron::clock_change::{ClockChanges, LOCAL_ZONE};
use crate::kinds::cron::command::CronCommand;
use crate::kinds::cron::schedule::Schedule;
use crate::kinds::cron::units::CronJob;
use crate::kinds::file::{self, FileResource};
use crate::kinds::unit_state::keep_unit_state;
use crate::safety::restore_point::EarlierState;
use crate::system::accounts::editing;
use crate::system::blocking::run_blocking;
use crate::system::paths::{normalize_path, paths_in_text};
use crate::system::systemd::{ActiveState, JobResult, JobType, LoadState, ServiceManager, SystemdUnit};
use crate::system::tools::{self, Tool};

/// The directory for units of the administrator.
const UNIT_DIR: &str = "/etc/systemd/system";
/// The directory with the links that start timers at boot.
const TIMERS_WANTS_DIR: &str = "timers.target.wants";
/// Validates calendar events and explains errors in them.
const ANALYZE: &str = "systemd-analyze";
/// The default accuracy. systemd's own default would be a minute.
const DEFAULT_ACCURACY: Duration = Duration::from_secs(1);

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "cron",
    summary: "runs a command on a schedule, with a systemd timer",
    notes: "\
Runs `cmd` at the times in `schedule`, like a crontab: with /bin/sh, in the home directory of the user, and with HOME,
LOGNAME, USER and SHELL. Only PATH is longer: it also has the sbin directories and those in /usr/local.

mgmt writes a systemd timer, `mgmt-NAME.timer`, and the service that it starts, `mgmt-NAME.service`, into
/etc/systemd/system. It enables and starts the timer. The name of the resource can have letters, digits, `-`, `_`, `.`
and `:`.

`schedule` is a calendar event of systemd.time(7), such as `Mon..Fri 22:30` or `hourly`. The five fields of a crontab
line, such as `*/15 8-18 * * mon-fri`, are accepted as well, and so are `@yearly`, `@monthly`, `@weekly`, `@daily`,
`@hourly` and `@reboot`, which runs once after each boot. If a crontab line restricts both the day of the month and the
day of the week, the command runs on days that match either, as with cron.

A command with `\\%` is read as in a crontab: `\\%` is a percent sign, the first `%` without a backslash ends the command,
and the text after it is the standard input, where each further `%` starts a new line. In a command without `\\%`, a
percent sign is only itself, as in `date +%F`.

When the clock goes forward, runs in the skipped hour are left out; cron would make them up afterwards. When it goes
back, the repeated hour counts once; cron would run jobs with a `*` as the hour or minute in both. `mgmt plan` names the
runs that this concerns.

The command never runs twice at the same time. `journalctl -u mgmt-NAME` shows its output, and `systemctl list-timers`
the next run.

Watches both unit files, the link that enables the timer, and the state of the timer. If one of them is changed,
removed, disabled or stopped, it is restored. With `state: absent` the timer is stopped and both units are removed; a
command that is running ends normally. A refresh does nothing.

Without systemd the resource fails. Use a `file` resource for a crontab of that machine instead.",
    example: "\
resources:
  cron:
  - name: backup
    schedule: 30 2 * * *
    cmd: /usr/local/bin/backup --all
    user: backup
    persistent: true
",
    fields: FIELDS,
    build,
};

static FIELDS: &[ParamInfo] = &[
    field(
        "schedule",
        ParamType::Text,
        "",
        "Required. When to run: a calendar event of systemd, a crontab schedule, or a word such as `@daily`.",
    ),
    field("cmd", ParamType::Text, "", "Required. The command, run by /bin/sh."),
    field("stdin", ParamType::Text, "", "The text that the command gets as its standard input."),
    field("user", ParamType::Text, "root", "The user that runs the command. It has to exist."),
    field(
        "persistent",
        ParamType::Bool,
        "false",
        "After a boot, run once if a run was missed while the machine was off.",
    ),
    field(
        "delay",
        ParamType::Seconds,
        "0",
        "Delay each run by a random time up to this many seconds, so that not all machines start at once.",
    ),
    field(
        "accuracy",
        ParamType::Seconds,
        "1",
        "How late a run may start, in seconds. systemd combines timers within it.",
    ),
    field("state", ParamType::Choice(&["exists", "absent"]), "exists", "Whether the timer exists."),
];

/// A timer and its service. `job` is `None` if they should not exist.
#[derive(Debug, PartialEq)]
struct Cron {
    stem: String,
    job: Option<CronJob>,
    timer: FileResource,
    service: FileResource,
    host: HostRef,
    schedule_validated: ScheduleValidated,
}

/// Whether the schedule was validated. Always equal: it is not a parameter.
#[derive(Debug, Default)]
struct ScheduleValidated(AtomicBool);

impl PartialEq for ScheduleValidated {
    fn eq(&self, _: &Self) -> bool {
        true
    }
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
    changes: UnitChanges,
    /// In a plan: how the runs differ from those of cron.
    difference: Option<String>,
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (name, drift) in [("timer", &self.timer), ("service", &self.service)] {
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
        self.difference.as_ref().map_or(Ok(()), |difference| write!(f, "; {difference}"))
    }
}

impl mgmt_engine::resource::Drift for Drift {
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.timer.iter().chain(&self.service).flat_map(file::FileDrift::planned_effects).collect()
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
        if self.schedule_validated.0.load(Ordering::Relaxed) || !tools::is_installed(ANALYZE) {
            return Ok(());
        }
        let Schedule::Calendar(events) = &job.schedule else { return Ok(()) };
        let output = Tool::new(ANALYZE).arg("calendar").arg("--").args(events).run().await?;
        if !output.status.success() {
            return Err(Fault::new(format!("schedule: {}", output.last_lines())));
        }
        self.schedule_validated.0.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// How the runs differ from those of cron when the clock of this machine changes.
    fn difference_from_cron(&self) -> Option<String> {
        let job = self.job.as_ref()?;
        let Schedule::Calendar(events) = &job.schedule else { return None };
        ClockChanges::read(Path::new(LOCAL_ZONE))?.difference(&job.schedule_text, events)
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
        let Drift { timer: timer_file, service: service_file, changes, .. } = drift;
        keep_unit_state(&self.host, false, &timer).await?;
        self.host.safety.restore_point.keep(EarlierState::Restarted(timer.clone()))?;
        let changed = timer_file.is_some();
        let reload = changes.reload || changed || service_file.is_some();
        // The timer is stopped before its files are removed, so that it starts nothing in between.
        if changes.stop {
            self.run_job(JobType::Stop, &timer, context).await?;
            // Clears a failed state. The error for a unit that has not failed does not matter.
            manager.reset_failed(&timer).await.ok();
        }
        if changes.disable {
            manager.disable(&[&timer], false).await?;
        }
        for (file, drift) in [(&self.timer, timer_file), (&self.service, service_file)] {
            if let Some(drift) = drift {
                file.apply(drift, context).await?;
            }
        }
        if reload {
            manager.reload().await?;
        }
        let Some(job) = &self.job else { return Ok("removed") };
        if changes.enable {
            manager.enable(&[&timer]).await?;
        }
        if job.schedule == Schedule::Boot {
            return Ok("written for the next boot");
        }
        match (changed, changes.start) {
            // A running timer reads its schedule only when it starts.
            (true, _) => self.run_job(JobType::Restart, &timer, context).await?,
            (false, true) => self.run_job(JobType::Start, &timer, context).await?,
            (false, false) => {}
        }
        Ok(match (changed, changes) {
            (true, UnitChanges { start: true, .. }) => "written, enabled and started",
            (true, _) => "written and restarted",
            (false, UnitChanges { start: true, .. }) => "started",
            (false, UnitChanges { enable: true, .. }) => "enabled",
            _ => "written",
        })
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

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let link = Path::new(UNIT_DIR).join(TIMERS_WANTS_DIR).join(self.unit_name("timer"));
        let files =
            (self.timer.watch(signal)?, self.service.watch(signal)?, self.host.watches.watch_path(&link, signal)?);
        let units = (
            self.manager().subscribe(&self.unit_name("timer"), signal),
            self.manager().subscribe(&self.unit_name("service"), signal),
        );
        let has_user = self.job.as_ref().is_some_and(|job| job.user.is_some());
        let accounts = has_user.then(|| self.host.accounts.watch(&self.host.watches, signal)).transpose()?;
        Ok(ResourceWatch::Held(Box::new((files, units, accounts))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Drift>, Fault> {
        let manager = self.manager();
        if let Some(missing) = manager.missing() {
            return Err(Fault::new(missing));
        }
        if manager.is_disconnected() {
            return Ok(CheckResult::NotReady("systemd, which is not running".into()));
        }
        if let Err(fault) = self.check_user().await {
            return editing::fail_or_unknown(context, fault);
        }
        let mut files = [None, None];
        for (file, file_drift) in [&self.timer, &self.service].into_iter().zip(&mut files) {
            *file_drift = match file.check(context).await? {
                CheckResult::Converged => None,
                CheckResult::Drifted(drift) => Some(drift),
                CheckResult::Unknown(why) => return Ok(CheckResult::Unknown(why)),
                CheckResult::NotReady(awaited) => return Ok(CheckResult::NotReady(awaited)),
            };
        }
        let [timer, service] = files;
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
            return Err(Fault::new(format!("systemd refuses {}: {}", timer_unit.id, timer_unit.load_error)));
        }
        let schedule = self.job.as_ref().map(|job| &job.schedule);
        let changes = unit_changes(schedule, changed, &timer_unit, &service_unit);
        if !changed && changes == UnitChanges::default() {
            return Ok(CheckResult::Converged);
        }
        let difference = (context.purpose != Purpose::Converge).then(|| self.difference_from_cron()).flatten();
        Ok(CheckResult::Drifted(Drift { timer, service, changes, difference }))
    }

    async fn apply(&self, drift: Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        self.repair(drift, context).await.map(Applied::changed)
    }
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    let stem = units::unit_stem(context.original_name)
        .map_err(|why| problems.push(ParamProblem::new("", why)))
        .unwrap_or_default();
    let wanted = params.non_empty_text("state").as_deref() != Some("absent");
    let job = parse_job(params, wanted, &mut problems, &mut warnings);
    if !problems.is_empty() {
        return Err(problems);
    }
    let job = job.filter(|_| wanted);
    let mode = if context.sensitive { "0600" } else { "0644" };
    let file = |suffix: &str, text: fn(&str, &CronJob) -> String| {
        let path = Path::new(UNIT_DIR).join(format!("{stem}.{suffix}"));
        let contents = job.as_ref().map(|job| text(context.original_name, job).into_bytes());
        FileResource::with_contents(&path, contents, mode, context).map(|file| (path, file))
    };
    let (timer_path, timer) = file("timer", units::timer_text)?;
    let (service_path, service) = file("service", units::service_text)?;
    let relations = relations(&stem, job.as_ref(), timer_path, service_path);
    let host = HostRef(Arc::clone(context.host));
    let cron = Cron { stem, job, timer, service, host, schedule_validated: ScheduleValidated::default() };
    Ok(BuiltResource { resource: Arc::new(cron), relations, warnings })
}

/// Parses the parameters of a job; `None` if there are problems, or if the timer should not exist.
fn parse_job(
    params: &mut Params,
    wanted: bool,
    problems: &mut Vec<ParamProblem>,
    warnings: &mut Vec<ParamProblem>,
) -> Option<CronJob> {
    let mut report = |field, why: &str| problems.push(ParamProblem::new(field, why));
    let (schedule, cmd) = (params.non_empty_text("schedule"), params.non_empty_text("cmd"));
    let (user, input) = (params.non_empty_text("user"), params.text("stdin"));
    let mut seconds = |field, default: Duration| match params.seconds(field).map(Duration::try_from_secs_f64) {
        None => default,
        Some(Ok(time)) => time,
        Some(Err(_)) => {
            report(field, "is too long");
            default
        }
    };
    let (delay, accuracy) = (seconds("delay", Duration::ZERO), seconds("accuracy", DEFAULT_ACCURACY));
    if !wanted {
        return None;
    }
    let schedule_text = schedule.unwrap_or_default();
    let schedule = Schedule::parse(&schedule_text).map_err(|why| report("schedule", &why)).ok();
    if schedule.as_ref().is_some_and(Schedule::never_comes) {
        warnings.push(ParamProblem::new("schedule", "names a day that no year has, so the job never runs"));
    }
    if input.is_none() && cmd.as_ref().is_some_and(|cmd| command::may_expect_input(cmd)) {
        let message = "a % is only a percent sign here. Put text for the standard input into stdin, or quote the word";
        warnings.push(ParamProblem::new("cmd", message));
    }
    let command = cmd.ok_or("is required").and_then(|cmd| CronCommand::parse(&cmd, input));
    let command = command.map_err(|why| report("cmd", why)).ok();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if user.as_ref().is_some_and(|user| !user.chars().all(is_allowed)) {
        report("user", "is not a valid user name");
    }
    let persistent = params.bool("persistent").unwrap_or(false);
    Some(CronJob { schedule: schedule?, schedule_text, command: command?, user, persistent, accuracy, delay })
}

fn relations(stem: &str, job: Option<&CronJob>, timer: PathBuf, service: PathBuf) -> ResourceRelations {
    let mut relations = ResourceRelations { owns: Some(timer.clone()), ..ResourceRelations::default() };
    relations.wants.push(DependencyKey::NearestParent(timer.clone()));
    let Some(job) = job else { return relations };
    let units = ["timer", "service"].map(|suffix| DependencyKey::Unit(format!("{stem}.{suffix}")));
    relations.provides = [timer, service].map(DependencyKey::Path).into_iter().chain(units).collect();
    relations.wants.extend(job.user.clone().map(DependencyKey::User));
    // The program that it runs, if the path is given: often a script of another resource, or a file of a package.
    if let Some(program) = job.command.shell_text.split_ascii_whitespace().next().filter(|word| word.starts_with('/')) {
        let program = normalize_path(Path::new(program));
        relations.wants.extend([DependencyKey::Path(program.clone()), DependencyKey::PackageOf(program)]);
    }
    relations.uses = paths_in_text(&job.command.shell_text, None).collect();
    relations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bed::{self, TestBed};

    #[test]
    fn invalid_parameters_are_refused() {
        let bed = TestBed::new();
        let problems_of = |pairs: &[(&str, &str)]| bed.build(&INFO, &build, pairs).unwrap_err();
        assert_eq!(problems_of(&[]), "schedule: is required\ncmd: is required");
        let message = problems_of(&[("schedule", "99 * * * *"), ("cmd", "x"), ("user", "a\nb"), ("delay", "1e30")]);
        let fields: Vec<_> = message.lines().map(|line| line.split(':').next().unwrap()).collect();
        assert_eq!(fields, ["delay", "schedule", "user"], "{message}");
        assert!(bed.build(&INFO, &build, &[("state", "absent")]).is_ok());
        let built =
            bed.build(&INFO, &build, &[("schedule", "hourly"), ("cmd", "/opt/x.sh a"), ("user", "app")]).unwrap();
        assert!(built.relations.wants.contains(&DependencyKey::Path("/opt/x.sh".into())));
        assert!(built.relations.wants.contains(&DependencyKey::User("app".into())));
        assert_eq!(built.relations.owns, Some("/etc/systemd/system/mgmt-it.timer".into()));
    }

    #[tokio::test]
    async fn without_systemd_a_check_fails() {
        let bed = TestBed::new();
        if bed.host.system_info.has_systemd() {
            return;
        }
        let cron = bed.build(&INFO, &build, &[("schedule", "hourly"), ("cmd", "x")]).unwrap().resource;
        let message = bed::check_text(&cron).await.unwrap_err();
        assert!(message.contains("needs systemd"), "{message}");
    }
}
