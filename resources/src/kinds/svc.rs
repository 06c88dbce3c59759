//! `svc`: keeps a systemd unit running or stopped, and enabled, disabled or masked.

mod crashes;
mod decide;
mod files;
mod history;
mod name;
mod refresh_command;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use mgmt_engine::Clock;
use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, Fault, PlannedEffects, Resource, ResourceWatch, Signal,
    Urgency,
};
use tokio::time::Instant;

use crate::host::HostRef;
use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KeptState, KindInfo, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::kinds::check_command::{CheckCommand, SERVICE_CHECK};
use crate::kinds::svc::crashes::CRASHES_MAX;
use crate::kinds::svc::decide::{DesiredUnitState, RefreshAction, RunState, StartupState, UnitDecision, UnitDrift};
use crate::kinds::svc::files::{UnitFileStamps, UnitFiles};
use crate::kinds::svc::history::UnitHistory;
use crate::kinds::svc::refresh_command::RefreshCommand;
use crate::kinds::unit_state::keep_unit_state;
use crate::safety::restore_point::{EarlierState, PathChange};
use crate::system::systemd::{
    ActiveState, EventMute, InitScript, JobResult, JobType, LinkChange, LoadState, ServiceManager, SystemdUnit,
    UnitActivity,
};
use crate::system::tools::Tool;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "svc",
    summary: "manages a service or another systemd unit: running or stopped, enabled or disabled",
    notes: "\
The name of the resource is the name of the unit. `nginx` stands for `nginx.service`; other types need their suffix
(`fstrim.timer`, `getty@tty1.service`). Parameters that are not given are not managed. Two resources for one unit are an
error, even if its name is spelled differently. A unit and its alias (`ssh` and `sshd`) may both be in a graph, but only
in the same state.

Changes are requested from systemd over D-Bus, and the resulting job is waited for. A unit that is already being
started or stopped is waited for, too. A failed unit counts as stopped. If a start fails, the error contains the reason
from systemd and the last lines of the unit's journal; the start is retried after the next change, or later. A start
that hangs is cancelled after `meta.timeout`, or by the second ^C or SIGTERM to mgmt. `mgmt apply` checks a service
again one second after its start, and reports it as failed if it has ended.

A service that systemd restarts counts as failed after three failures within a minute. For `mgmt apply`, one failure
within five seconds after such a restart is enough.

A socket, timer or path unit can start a stopped unit again. If one is active, its name is logged: stop it, too.

If the unit's file on disk has changed, systemd first reloads its unit files. That alone does not restart a
running unit. Services that are due together share one reload, also after they are enabled, disabled or masked.

Starting or enabling a unit fails if its file is missing, unusable or masked, and works as soon as that is repaired. A
masked unit that already runs satisfies `state: running`. Stopping and disabling such units is no error. An alias
stands for the unit behind it. A template needs an instance name.

`startup: masked` masks the unit, also one that is not installed yet, so that nothing can start it. A running unit keeps
running without `state: stopped`. A unit whose file is in /etc/systemd/system cannot be masked. No value of `startup`
removes a mask: use `systemctl unmask`.

A unit without an install section (static, generated, transient) can be started but not enabled. That is logged once
and is no failure. An indirect or linked unit is enabled as far as systemd allows. A script in `/etc/init.d` is enabled
and disabled as with `systemctl`. Other generated units cannot be disabled: mask them instead.

Watches the unit in systemd, its file, its drop-ins, and the links that enable it. The unit waits for the files of the
graph that are its unit file or drop-ins, and for the package that ships it. While the connection to systemd is lost, a
warning is logged; all units are checked again when it is back.

A refresh (a notify edge whose source changed) reloads the unit if it supports that and its own unit file is unchanged,
and restarts it otherwise. Some services ignore a part of their configuration in a reload: use `refresh: restart` for
them, or give a command in `refreshcmd`. A stopped unit is left alone, and a unit that has just been started is not
refreshed.

On a host without systemd as its init process, the resource fails.",
    example: "\
resources:
  file:
  - name: /etc/nginx/conf.d/site.conf
    content: |
      server { listen 8080; }
    state: exists
    notify: [\"svc[nginx]\"]
  svc:
  - name: nginx
    state: running
    startup: enabled
",
    fields: &[
        field(
            "state",
            ParamType::Choice(&["running", "stopped", "undefined"]),
            "undefined (not managed)",
            "Whether the unit runs.",
        ),
        field(
            "startup",
            ParamType::Choice(&["enabled", "disabled", "masked", "undefined"]),
            "undefined (not managed)",
            "Whether the unit starts at boot, or together with the units that its install section names. `masked` \
             prevents every start.",
        ),
        field(
            "refresh",
            ParamType::Choice(&["reload", "restart"]),
            "reload if possible, or else restart",
            "What a notify edge does to the running unit. `reload` fails if the unit does not support it.",
        ),
        field(
            "refreshcmd",
            ParamType::Text,
            "",
            "A command that a notify edge runs instead of a reload or restart, if the unit runs. It runs with /bin/sh, \
             for at most five minutes. Not allowed with `refresh`.",
        ),
        SERVICE_CHECK,
        field(
            "session",
            ParamType::Bool,
            "false",
            "Manage a unit of the user that mgmt runs as, instead of a system unit.",
        ),
    ],
    build,
};

/// How long a missing unit may stay missing before the check fails. The resource that created it, a package or a file,
/// notices the loss through its own watch.
const MISSING_UNIT_GRACE: Duration = Duration::from_millis(300);

#[derive(Debug, PartialEq)]
struct Svc {
    /// The full name of the unit.
    unit: String,
    desired: DesiredUnitState,
    /// What a refresh does; `None` reloads the unit if that is enough.
    on_refresh: Option<RefreshAction>,
    refreshcmd: Option<RefreshCommand>,
    check: Option<CheckCommand>,
    session: bool,
    sensitive: bool,
    files: UnitFiles,
    host: HostRef,
    /// What has been learnt about the unit since the resource was created. Always equal, because it is not a parameter.
    history: UnitHistory,
}

impl Resource for Svc {
    type Drift = UnitDrift;

    fn uses_shipped_things(&self) -> bool {
        true
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let mut guards = Vec::new();
        let file_signal = self.history.file_signal(&self.files, signal);
        if self.manager().missing().is_none() {
            for path in &self.files.unit_paths {
                guards.push(self.host.watches.watch_path(path, &file_signal)?);
            }
            for path in &self.files.drop_ins {
                guards.push(self.host.watches.watch_tree(path, &file_signal)?);
            }
        }
        let subscription = self.manager().subscribe(&self.unit, signal);
        let armed_watches = self.history.arm(&self.host.watches, signal, file_signal, subscription.subscriber());
        Ok(ResourceWatch::Guard(Box::new((armed_watches, subscription, guards))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<UnitDrift>, Fault> {
        if self.desired == DesiredUnitState::default() {
            return Ok(CheckResult::Converged);
        }
        if let Some(resource) = self.earlier_change(&context.planned_effects) {
            return Ok(CheckResult::Unknown(format!("{resource} would change first")));
        }
        let unit = match self.read_unit().await {
            Ok(unit) => unit,
            Err(_) if self.manager().is_disconnected() => {
                return Ok(CheckResult::NotReady("systemd to be back on its bus".into()));
            }
            Err(fault) => return Err(fault),
        };
        if let Some(subscriber) = self.history.subscriber() {
            self.manager().record_kept(subscriber, &unit, self.desired.words())?;
        }
        let decision = self.decide_with_grace(&unit, context.cause).await?;
        if context.refresh_pending {
            // The change behind the refresh may be the remedy.
            self.history.with_crashes(std::mem::take);
        } else if self.desired.state == Some(RunState::Running) && !matches!(decision, UnitDecision::Drifted(_)) {
            self.check_crashes(&unit).await?;
        }
        match decision {
            UnitDecision::Converged => {
                if self.history.is_unstable() {
                    self.confirm_running("restart", &ApplyContext::for_cause(context.cause)).await?;
                }
                self.warn_of_triggers(&unit).await?;
                Ok(CheckResult::Converged)
            }
            UnitDecision::Wait(awaited) => Ok(CheckResult::NotReady(awaited.into())),
            UnitDecision::Drifted(drift) => Ok(CheckResult::Drifted(drift)),
        }
    }

    async fn apply(&self, drift: UnitDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        keep_unit_state(&self.host, self.session, &self.unit).await?;
        let mute = self.mute_events();
        let applied = self.repair(drift, context).await;
        self.unmute_events(mute, applied.is_ok()).await;
        applied
    }

    fn planned_refresh(&self) -> Option<&'static str> {
        (self.desired.state != Some(RunState::Stopped)).then_some(match self.on_refresh {
            Some(RefreshAction::Reload) => "would be reloaded",
            Some(RefreshAction::Restart) => "would be restarted",
            None if self.refreshcmd.is_some() => "would run its refreshcmd",
            None => "would be reloaded or restarted",
        })
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        if self.desired.state == Some(RunState::Stopped) {
            return Ok(Applied::Unchanged);
        }
        keep_unit_state(&self.host, self.session, &self.unit).await?;
        let mute = self.mute_events();
        let applied = self.reload_or_restart(context).await;
        self.unmute_events(mute, applied.is_ok()).await;
        applied
    }
}

impl Svc {
    fn manager(&self) -> &ServiceManager {
        if self.session { self.host.systemd.session() } else { self.host.systemd.system() }
    }

    /// Reads the unit's present state, and updates which of its files are watched.
    async fn read_unit(&self) -> Result<SystemdUnit, Fault> {
        // With the right watches in advance, the first read is enough.
        if self.history.has_never_read() && self.manager().missing().is_none() {
            self.history.watch_paths(self.files.expected_links())?;
        }
        loop {
            let stamps = self.history.file_stamps(&self.files);
            let mut unit = self.manager().read_unit(&self.unit).await?;
            // A change in a directory that was not watched yet may have been missed. With the new watches, look again.
            if !self.history.watch_paths(self.files.related_paths(&unit))? {
                self.history.record_seen_files(stamps);
                if let Some(subscriber) = self.history.subscriber() {
                    self.manager().record_seen(subscriber, &unit);
                }
                // systemd does not know whether init scripts are enabled.
                if self.desired.startup.is_some()
                    && let Some(script) = InitScript::of(&unit)
                {
                    unit.file_state = if script.is_enabled().await? { "enabled" } else { "disabled" }.to_owned();
                }
                return Ok(unit);
            }
        }
    }

    /// The active sockets, timers and path units that will start the unit again.
    async fn active_triggers(&self, unit: &SystemdUnit) -> Result<Vec<String>, Fault> {
        let mut active = Vec::new();
        for name in &unit.triggered_by {
            let trigger = self.manager().read_unit(name).await?;
            if matches!(trigger.active, ActiveState::Active | ActiveState::Activating | ActiveState::Reloading) {
                active.push(trigger.id);
            }
        }
        Ok(active)
    }

    /// Logs once that other units will start the stopped unit again.
    async fn warn_of_triggers(&self, unit: &SystemdUnit) -> Result<(), Fault> {
        if self.desired.state != Some(RunState::Stopped) {
            return Ok(());
        }
        let triggers = self.active_triggers(unit).await?;
        if !triggers.is_empty() && !self.history.record_trigger_warning() {
            tracing::warn!("svc: {} is stopped, but {}", self.unit, describe_triggers(&triggers));
        }
        Ok(())
    }

    /// Decides what to do. If a unit has just disappeared, waits for a moment: the resource that created it may not
    /// have noticed yet and is about to create it again.
    async fn decide_with_grace(&self, unit: &SystemdUnit, cause: Cause) -> Result<UnitDecision, Fault> {
        let decision = self.decide(unit);
        if decision.is_ok() || unit.load != LoadState::Missing || cause != Cause::Drift {
            return decision;
        }
        tokio::time::sleep(MISSING_UNIT_GRACE).await;
        self.decide(&self.read_unit().await?)
    }

    /// Suppresses events from changes that mgmt makes itself. Otherwise a failed change would trigger its own retry
    /// forever.
    fn mute_events(&self) -> Option<(EventMute, UnitFileStamps)> {
        let subscriber = self.history.subscriber()?;
        self.history.begin_change();
        Some((self.manager().mute(subscriber), self.files.stamps()))
    }

    /// Examines the result of a change before events count again. If the change succeeded but the unit is not in the
    /// desired state, another program has interfered. That counts as an event.
    async fn unmute_events(&self, mute: Option<(EventMute, UnitFileStamps)>, succeeded: bool) {
        let Some((mute, files_before)) = mute else { return };
        mute.begin_last_read();
        let is_converged = match self.read_unit().await {
            Ok(unit) => matches!(self.decide(&unit), Ok(UnitDecision::Converged)),
            Err(_) => false,
        };
        drop(mute);
        // mgmt itself changes only links. A unit file that has changed meanwhile may be the repair of a failed start.
        let has_new_files = self.history.end_change(&self.files) || self.files.stamps() != files_before;
        if (succeeded && !is_converged) || has_new_files {
            self.history.raise();
        }
    }

    /// Decides what to do, taking into account what earlier attempts have shown.
    fn decide(&self, unit: &SystemdUnit) -> Result<UnitDecision, Fault> {
        let already_reloaded = unit.needs_reload && self.history.is_reload_pending(|| self.files.stamps());
        let unit = &if already_reloaded { SystemdUnit { needs_reload: false, ..unit.clone() } } else { unit.clone() };
        let decision = decide::decide(&self.desired, unit).map_err(|error| match unit.load {
            LoadState::Missing => Fault::missing(error.to_string()),
            _ => Fault::new(error.to_string()),
        })?;
        Ok(match decision {
            UnitDecision::Wait(_) if self.history.is_given_up(unit) => {
                let action = if unit.active == ActiveState::Activating { "start" } else { "stop" };
                return Err(Fault::new(format!(
                    "its {action} hangs and was given up; nothing is changed until it ends"
                )));
            }
            UnitDecision::Drifted(mut drift) => {
                if drift.enable && self.history.cannot_be_enabled(unit) {
                    drift.enable = false;
                }
                if drift.is_empty() { UnitDecision::Converged } else { UnitDecision::Drifted(drift) }
            }
            UnitDecision::Converged => {
                self.history.warn_not_enabled(&self.unit, &self.desired, unit);
                UnitDecision::Converged
            }
            wait => wait,
        })
    }

    /// The resource that would first change the unit's files. Always `None` outside of a plan.
    fn earlier_change<'p>(&self, planned: &'p PlannedEffects) -> Option<&'p str> {
        let unit_file_change = self.files.unit_paths.iter().find_map(|path| planned.effect_on(path));
        let drop_in_change = || {
            self.files.drop_ins.iter().find_map(|path| planned.effect_on(path).or_else(|| planned.effect_below(path)))
        };
        unit_file_change.or_else(drop_in_change).map(|(_, _, resource)| resource)
    }
}

fn describe_triggers(triggers: &[String]) -> String {
    format!("{} will start it again: stop that, too", triggers.join(", "))
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let state = params.non_empty_text("state").and_then(|text| match text.as_str() {
        "running" => Some(RunState::Running),
        "stopped" => Some(RunState::Stopped),
        _ => None,
    });
    let startup = params.non_empty_text("startup").and_then(|text| match text.as_str() {
        "enabled" => Some(StartupState::Enabled),
        "disabled" => Some(StartupState::Disabled),
        "masked" => Some(StartupState::Masked),
        _ => None,
    });
    let on_refresh = params.non_empty_text("refresh").and_then(|text| match text.as_str() {
        "reload" => Some(RefreshAction::Reload),
        "restart" => Some(RefreshAction::Restart),
        _ => None,
    });
    let session = params.bool("session").unwrap_or(false);
    let unit = name::unit_name(context.original_name).map_err(|message| vec![ParamProblem::new("", message)])?;
    let is_own_unit = context.host.is_service && unit == "mgmt.service" && !session;
    if is_own_unit
        && (state == Some(RunState::Stopped) || matches!(startup, Some(StartupState::Disabled | StartupState::Masked)))
    {
        return Err(vec![ParamProblem::new(
            "",
            "the agent cannot stop or disable itself: use `systemctl disable --now mgmt`",
        )]);
    }
    if state == Some(RunState::Running) && startup == Some(StartupState::Masked) {
        return Err(vec![ParamProblem::new(
            "startup",
            "masked contradicts `state: running`: a masked unit cannot start",
        )]);
    }
    let refreshcmd = parse_refreshcmd(params, on_refresh, is_own_unit).map_err(|problem| vec![problem])?;
    let on_refresh = if is_own_unit { Some(RefreshAction::Reload) } else { on_refresh };
    let files = UnitFiles::of(&unit, session);
    let desired = DesiredUnitState { state, startup };
    let relations = relations(&unit, session, &files, &desired);
    let svc = Svc {
        check: CheckCommand::parse(params, false)?,
        desired,
        on_refresh,
        refreshcmd: refreshcmd.map(|text| RefreshCommand { text, session, sensitive: context.sensitive }),
        unit,
        session,
        sensitive: context.sensitive,
        files,
        host: HostRef(Arc::clone(context.host)),
        history: UnitHistory::default(),
    };
    Ok(BuiltResource { resource: Arc::new(svc), relations, warnings: Vec::new() })
}

fn parse_refreshcmd(
    params: &mut Params,
    on_refresh: Option<RefreshAction>,
    is_own_unit: bool,
) -> Result<Option<String>, ParamProblem> {
    let problem = match params.non_empty_text("refreshcmd") {
        Some(_) if on_refresh.is_some() => "cannot be combined with refresh: give only one of them",
        Some(_) if is_own_unit => "is not allowed for the unit of the agent, which a refresh always reloads",
        Some(text) if text.contains('\0') => "contains a zero byte, which no command accepts",
        text => return Ok(text),
    };
    Err(ParamProblem::new("refreshcmd", problem))
}

fn relations(unit: &str, session: bool, files: &UnitFiles, desired: &DesiredUnitState) -> ResourceRelations {
    let mut wants: Vec<DependencyKey> = files.unit_paths.iter().cloned().map(DependencyKey::Path).collect();
    wants.extend(files.drop_ins.iter().cloned().map(DependencyKey::ChildrenOf));
    if !session {
        wants.push(DependencyKey::Unit(unit.to_owned()));
        // A package ships the template but not its instances.
        wants.extend(name::template_name(unit).map(DependencyKey::Unit));
    }
    let label = if session { "the session's unit" } else { "the unit" };
    let kept = ["state", "startup"].into_iter().zip(desired.words()).filter_map(|(name, value)| {
        Some(KeptState { property: format!("the {name} of {label} {}", files.own_name), value: value? })
    });
    ResourceRelations {
        exclusive_name: Some(format!("{label} {unit}")),
        keeps: kept.collect(),
        // systemd refuses to start a socket while its service runs, and a socket starts its stopped service again.
        provides: name::triggered_service(unit).filter(|_| !session).map(DependencyKey::Unit).into_iter().collect(),
        wants,
        ..ResourceRelations::default()
    }
}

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
/// How long a service must run after its start in a run that ends soon.
const SECOND_LOOK_DELAY: Duration = Duration::from_secs(1);
/// How long it must run there after systemd has restarted it, and how often it is read meanwhile.
const RESTARTED_RUN_MIN: Duration = Duration::from_secs(5);
const RESTARTED_RUN_POLL: Duration = Duration::from_millis(25);

/// Brings a unit into its desired state, and explains failures.
impl Svc {
    /// Repairs the differences that the check has found.
    async fn repair(&self, mut drift: UnitDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let mut summaries: Vec<String> = Vec::new();
        for _ in 0..RELOADS_MAX {
            if !drift.reload {
                break;
            }
            self.history.record_outdated(&self.read_unit().await?);
            let stamps = self.files.stamps();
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
                // An impossible state is reported by the next check.
                Ok(UnitDecision::Converged | UnitDecision::Wait(_)) | Err(_) => UnitDrift::default(),
            };
        }
        // Disabling a unit removes its other names, which may include the one in the graph. So it is stopped before.
        let mut stopped = None;
        if drift.stop && self.run_job(JobType::Stop, "stop", context).await? {
            let triggers = self.active_triggers(&self.read_unit().await?).await?;
            stopped = Some(if triggers.is_empty() {
                "stopped".to_owned()
            } else {
                self.history.record_trigger_warning();
                format!("stopped, but {}", describe_triggers(&triggers))
            });
        }
        summaries.extend(self.set_startup(&drift).await?.map(str::to_owned));
        let mut refreshed = false;
        if drift.start && self.start(&drift, context).await? {
            summaries.push("started".to_owned());
            refreshed = true;
        }
        summaries.extend(stopped);
        if summaries.is_empty() {
            return Ok(Applied::Unchanged);
        }
        Ok(Applied::Changed { summary: summaries.join(", ").into(), refreshed })
    }

    async fn set_startup(&self, drift: &UnitDrift) -> Result<Option<&'static str>, Fault> {
        if drift.mask {
            return self.mask().await.map(|()| Some("masked"));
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
        let has_changed = self.manager().change_links_and_reload(&unit, change).await?;
        if !has_changed && drift.enable {
            self.history.record_not_enabled(&unit);
        }
        Ok(has_changed.then_some(summary))
    }

    /// The unit as the last read has found it.
    async fn checked_unit(&self) -> Result<SystemdUnit, Fault> {
        match self.history.subscriber().and_then(|subscriber| self.manager().seen_unit(subscriber)) {
            Some(unit) => Ok(unit),
            None => self.manager().read_unit(&self.unit).await,
        }
    }

    async fn mask(&self) -> Result<(), Fault> {
        let unit = self.checked_unit().await?;
        let name = &unit.id;
        let link = self.files.mask_link(name);
        self.host.safety.restore_point.keep_paths(link.map(|link| (link, PathChange::Entry)))?;
        let masked = self.manager().change_links_and_reload(&unit, LinkChange::Mask).await;
        masked.map_err(|fault| Fault::new(format!("cannot mask {name}: {fault}")))?;
        // The file of a transient unit has priority over the link.
        match self.manager().read_unit(name).await?.file_state.as_str() {
            "masked" => Ok(()),
            state => Err(Fault::new(format!("cannot mask {name}: it is still {state}"))),
        }
    }

    /// Starts the unit. Returns false if another program has requested something else meanwhile.
    async fn start(&self, drift: &UnitDrift, context: &ApplyContext) -> Result<bool, Fault> {
        self.run_check(context).await?;
        let held = self.manager().hold(&self.unit).await;
        let started = self.start_held(drift, context).await;
        // Without the hold, only the reason of an unmet condition may be missing.
        if let Err(fault) = async { self.manager().release(held.map(|()| self.unit.as_str())?).await }.await {
            tracing::debug!("svc: cannot hold {}: {fault}", self.unit);
        }
        started
    }

    async fn run_check(&self, context: &ApplyContext) -> Result<(), Fault> {
        match &self.check {
            Some(check) => check.run(None, &context.stop).await,
            None => Ok(()),
        }
    }

    async fn start_held(&self, drift: &UnitDrift, context: &ApplyContext) -> Result<bool, Fault> {
        let started_before = self.history.record_start();
        let mut started = self.run_job(JobType::Start, "start", context).await;
        if let Err(fault) = &started {
            // systemd refuses a unit that has been started too often in a short time: the unit fails, and there was no
            // new run. This limit is meant for units that fail again and again. A unit that others have stopped, or
            // that failed before mgmt started, gets another attempt.
            let unit = self.manager().read_activity(&self.unit).await?;
            if unit.active != ActiveState::Failed || unit.invocation_id != drift.invocation_id {
                return started;
            }
            if drift.failed && started_before {
                return Err(Fault::new(format!(
                    "{fault}; systemd refuses to start it again so soon (StartLimitBurst=)"
                )));
            }
            self.manager().reset_failed(&self.unit).await?;
            started = self.run_job(JobType::Start, "start", context).await;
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
            return Err(self.not_running_fault().await?);
        }
        self.confirm_running("start", context).await?;
        Ok(true)
    }

    /// The fault for a unit that does not run although systemd has started it without an error.
    async fn not_running_fault(&self) -> Result<Fault, Fault> {
        let unmet = self.manager().unmet_conditions(&self.unit).await?;
        Ok(Fault::new(if unmet.is_empty() {
            format!(
                "{} started and exited at once without an error. A oneshot service needs RemainAfterExit=yes, and one \
                 that forks into the background needs Type=forking",
                self.unit
            )
        } else {
            format!("systemd does not start {}: {} is not met", self.unit, unmet.join(", "))
        }))
    }

    /// Reads a service again some time after `action`. Only needed in a run that ends soon, because later events would
    /// show a failure.
    async fn confirm_running(&self, action: &str, context: &ApplyContext) -> Result<(), Fault> {
        if !self.host.single_run || !self.unit.ends_with(".service") {
            return Ok(());
        }
        let before = self.manager().read_activity(&self.unit).await?;
        if before.sub_state == "exited" {
            return Ok(());
        }
        let restarts = self.restart_count().await?;
        let until_deadline = context.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()) / 2);
        tokio::select! {
            biased;
            () = context.stop.wait_for(Urgency::Cancel) => return Ok(()),
            () = tokio::time::sleep(until_deadline.map_or(SECOND_LOOK_DELAY, |time| time.min(SECOND_LOOK_DELAY))) => {}
        }
        let unit = self.manager().read_activity(&self.unit).await?;
        let is_running = matches!(unit.active, ActiveState::Active | ActiveState::Reloading);
        // With a job, another program is changing the unit.
        if unit.job.is_some() || (is_running && self.restart_count().await? == restarts) {
            self.history.set_unstable(false);
            return Ok(());
        }
        self.history.set_unstable(true);
        Err(self.explain(format!("{} ended within a second after its {action}", self.unit), &before).await)
    }

    /// Fails if the service keeps failing, although systemd restarts it each time.
    async fn check_crashes(&self, unit: &SystemdUnit) -> Result<(), Fault> {
        // A run that ends soon cannot count for a minute. It relies on the restarts that systemd has counted.
        let was_restarted = self.host.single_run && self.restart_count().await?.is_some_and(|count| count != "0");
        let limit = if was_restarted { 1 } else { CRASHES_MAX };
        let is_failing = || self.history.with_crashes(|crashes| crashes.are_at_least(limit, Instant::now()));
        let unit = if was_restarted && !is_failing() { &self.follow_young_run().await? } else { unit };
        if unit.awaits_restart() && self.unit_result().await.is_some_and(|result| result != "success") {
            self.history.with_crashes(|crashes| crashes.record(&unit.invocation_id, Instant::now()));
        }
        if is_failing() {
            let message =
                format!("{0} keeps failing, and systemd keeps restarting it; see `journalctl -u {0}`", self.unit);
            return Err(Fault::new(message));
        }
        Ok(())
    }

    /// Reads the service until it waits for a restart, or its present run has lasted long enough.
    async fn follow_young_run(&self) -> Result<SystemdUnit, Fault> {
        let start = self.manager().type_property(&self.unit, "ExecMainStartTimestamp").await?;
        let start = UNIX_EPOCH + Duration::from_micros(start.and_then(|micros| micros.parse().ok()).unwrap_or(0));
        let age = Clock::wall().duration_since(start).unwrap_or(Duration::ZERO);
        let deadline = Instant::now() + RESTARTED_RUN_MIN.saturating_sub(age);
        loop {
            let unit = self.manager().read_unit(&self.unit).await?;
            if unit.awaits_restart() || Instant::now() >= deadline {
                return Ok(unit);
            }
            tokio::time::sleep(RESTARTED_RUN_POLL).await;
        }
    }

    /// How often systemd has restarted the service by itself.
    async fn restart_count(&self) -> Result<Option<String>, Fault> {
        self.manager().type_property(&self.unit, "NRestarts").await
    }

    /// The `Result` property of the unit, such as `exit-code`.
    async fn unit_result(&self) -> Option<String> {
        self.manager().type_property(&self.unit, "Result").await.ok().flatten()
    }

    /// Carries out a refresh.
    async fn reload_or_restart(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        let mut unit = self.read_unit().await?;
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
        if !matches!(unit.active, ActiveState::Active | ActiveState::Reloading | ActiveState::Activating) {
            return Ok(Applied::Unchanged);
        }
        if let Some(command) = &self.refreshcmd {
            return self.run_refreshcmd(command, &unit, context).await;
        }
        self.run_check(context).await?;
        // Between two automatic restarts, no process runs that could reload anything.
        if !unit.awaits_restart() && self.reload_suffices(&unit)? {
            match self.run_job(JobType::Reload, "reload", context).await {
                Ok(true) => {
                    self.confirm_running("reload", context).await?;
                    return Ok(Applied::changed("reloaded"));
                }
                Ok(false) => return Err(job_replaced_fault("reload")),
                // It has just ended, and systemd is about to restart it.
                Err(_) if self.read_unit().await?.awaits_restart() => {}
                Err(fault) => return Err(fault),
            }
        }
        if !self.run_job(JobType::Restart, "restart", context).await? {
            return Err(job_replaced_fault("restart"));
        }
        self.confirm_running("restart", context).await?;
        Ok(Applied::changed("restarted"))
    }

    async fn run_refreshcmd(
        &self,
        command: &RefreshCommand,
        unit: &SystemdUnit,
        context: &ApplyContext,
    ) -> Result<Applied, Fault> {
        // No process runs, and the next one reads the new configuration.
        if unit.awaits_restart() {
            return Ok(Applied::Unchanged);
        }
        self.run_check(context).await?;
        // The command may restart the unit.
        self.host.safety.restore_point.keep(EarlierState::Restarted(self.unit.clone()))?;
        command.run(&context.stop).await?;
        self.confirm_running("refreshcmd", context).await?;
        Ok(Applied::changed("ran refreshcmd"))
    }

    /// Whether a refresh has to reload the running unit instead of restarting it.
    fn reload_suffices(&self, unit: &SystemdUnit) -> Result<bool, Fault> {
        match self.on_refresh {
            Some(RefreshAction::Restart) => Ok(false),
            Some(RefreshAction::Reload) if !unit.can_reload => {
                Err(Fault::new(format!("{} does not support a reload; use `refresh: restart`", self.unit)))
            }
            Some(RefreshAction::Reload) => Ok(true),
            None => Ok(unit.can_reload && !self.history.is_outdated(unit)),
        }
    }

    /// Runs a job. Returns false if another program has cancelled or replaced it.
    async fn run_job(&self, job_type: JobType, action: &str, context: &ApplyContext) -> Result<bool, Fault> {
        if context.stop.urgency() >= Urgency::Cancel {
            return Err(Fault::new(format!("cancelled before its {action}")));
        }
        if job_type != JobType::Reload {
            self.host.safety.restore_point.keep(EarlierState::Restarted(self.unit.clone()))?;
        }
        let result = self.manager().run_job(job_type, &self.unit, &context.stop).await?;
        let result = match result {
            JobResult::Done => return Ok(true),
            JobResult::Other(result) if result == "canceled" => return Ok(false),
            JobResult::Cancelled => {
                let unit = self.manager().read_unit(&self.unit).await?;
                self.history.record_given_up(&unit);
                tracing::warn!("svc: cancelled the {action} of {}: it took too long, or mgmt is stopping", self.unit);
                return Err(Fault::new(format!("its {action} was cancelled before it finished")));
            }
            JobResult::Other(result) => result,
            JobResult::Unknown => "unknown".to_owned(),
        };
        let unit = self.manager().read_activity(&self.unit).await?;
        let is_in_state = match job_type {
            JobType::Stop => matches!(unit.active, ActiveState::Inactive | ActiveState::Failed),
            JobType::Start | JobType::Restart => unit.active == ActiveState::Active,
            JobType::Reload => false,
        };
        if result == "unknown" && (is_in_state || job_type == JobType::Reload) {
            return Ok(true);
        }
        Err(self.job_fault(action, &result, &unit).await)
    }

    /// The fault for a failed job, with systemd's reason, the unit's result and the last lines of its journal.
    async fn job_fault(&self, action: &str, result: &str, unit: &UnitActivity) -> Fault {
        let mut text = format!("its {action} job ended with '{result}'");
        if result == "assert"
            && let Ok(unmet) = self.manager().unmet_conditions(&self.unit).await
        {
            text.push_str(&format!(": {} is not met", unmet.join(", ")));
        }
        if result == "dependency" {
            text.push_str(&format!(": a dependency has failed (see `systemctl list-dependencies {}`)", self.unit));
        }
        self.explain(text, unit).await
    }

    /// Adds the unit's result and the last lines of its journal to a fault.
    async fn explain(&self, mut text: String, unit: &UnitActivity) -> Fault {
        if let Some(unit_result) = self.unit_result().await
            && unit_result != "success"
            && !text.ends_with(&format!("'{unit_result}'"))
        {
            text.push_str(&format!(", Result={unit_result}"));
        }
        if let Some(lines) = self.journal_tail(unit).await {
            text.push_str(&format!("; its journal: {lines}"));
        }
        Fault::new(text)
    }

    /// The last lines of this run's journal, joined into one line; `None` if there are none.
    async fn journal_tail(&self, unit: &UnitActivity) -> Option<String> {
        if self.sensitive || unit.invocation_id.is_empty() {
            return None;
        }
        let invocation_id = &unit.invocation_id;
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
        let text: String = lines.join(" | ").chars().filter(|c| !c.is_control()).collect();
        (!text.is_empty()).then_some(text)
    }
}

fn job_replaced_fault(action: &str) -> Fault {
    Fault::new(format!("its {action} was cancelled or replaced by another job"))
}

#[cfg(test)]
mod tests;
