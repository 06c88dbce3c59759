//! `svc`: keeps a systemd unit running or stopped, and enabled, disabled or masked.

mod decide;
mod environment;
mod files;
mod forecast;
mod history;
mod init_script;
mod install;
mod lost_process;
pub mod name;
mod nginx;
mod not_running;
pub(crate) mod objects;
mod parts;
mod refresh_command;
mod repair;
mod runs;
mod sockets;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, Disturbance, Fault, Forecast, Purpose, Resource,
    ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::HostRef;
use mgmt_host::gates::rights;
use mgmt_host::system::systemd::{ActiveState, EventMute, LoadState, ServiceManager, SystemdUnit, UnitClaim};

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KeptState, KindInfo, ParamProblem, ParamType, Params,
    ResourceRelations, Teardown, field,
};
use crate::kinds::common::check_command::{CheckCommand, SERVICE_CHECK};
use crate::kinds::common::socket_ports;
use crate::kinds::common::unit_state::keep_unit_state;
use crate::kinds::svc::decide::{DesiredUnitState, RefreshAction, RunState, StartupState, UnitDecision, UnitDrift};
use crate::kinds::svc::environment::EnvironmentFiles;
use crate::kinds::svc::files::{UnitFileStamps, UnitFiles};
use crate::kinds::svc::forecast::PlannedUnit;
use crate::kinds::svc::history::UnitHistory;
use crate::kinds::svc::init_script::{InitScript, has_dead_daemon};
use crate::kinds::svc::install::{KnownLinks, LinkChanges};
use crate::kinds::svc::not_running::StoppedRefresh;
use crate::kinds::svc::refresh_command::RefreshCommand;
use crate::traits::{KindTraits, Subject};
use crate::uncompared::Uncompared;

pub use crate::kinds::common::unit_settings::environment_files_in;

/// How a plan describes a refresh.
pub const PLANNED_RESTART: &str = "would be restarted";
const PLANNED_RELOAD: &str = "would be reloaded";
const PLANNED_REFRESHCMD: &str = "would run its refreshcmd";

/// Whether a plan's description of a change says that the service keeps running.
pub fn is_planned_reload(description: &str) -> bool {
    [PLANNED_RELOAD, PLANNED_REFRESHCMD].contains(&description)
}

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "svc",
    traits: KindTraits { is_refreshable: true, subject: Subject::Unit, is_merged: true, ..KindTraits::RESTORED },
    summary: "manages a service or another systemd unit: running or stopped, enabled or disabled",
    notes: "\
The resource name is the unit name. `nginx` means `nginx.service`. Other unit types need their suffix
(`fstrim.timer`), and templates need an instance (`getty@tty1.service`). Parameters that you omit are not managed. If
you declare both a unit and its alias, such as `ssh` and `sshd`, their states must agree.

## Starting and stopping

mgmt calls systemd over D-Bus and waits until the unit has started or stopped, even if another program began the start
or stop. A failed unit counts as stopped. If a start fails, the error includes systemd's reason and the unit's last
journal lines. The agent retries at increasing intervals, or as soon as a dependency changes. A hung start is cancelled
after `meta.timeout`, or when mgmt gets a second Ctrl-C or SIGTERM. If the agent cannot reach systemd for ten seconds,
its services wait and the host's health is WARNING.

After a change has started or refreshed a service, the resource is pending until the service has run for a second, and
fails if it exits. [Verification](../reference/verification.md#services) has the rules for crashes and restart loops.
systemd's start limit (`StartLimitBurst=`) applies only to repairs of drift: mgmt resets it for a change or a rollback.

An active socket, timer or path unit can restart a stopped service. mgmt logs which units can restart the service, so
that you can stop them too.

systemd considers an `/etc/init.d` script active even after its daemon died. mgmt runs the script's `status` when the
unit has no process of its own, and restarts the unit if the script says that the daemon is not running. No event shows
that, so set `meta.poll` to have the agent notice it.

## Wrappers and targets

Some units, such as Debian's `postgresql` and `postfix`, run nothing themselves, and stay active when the real service
fails. Such a wrapper, or a target, stands for its parts: the units that are `PartOf=` it. A change fails if a part
that was running does not keep running.

With `state: running`, mgmt starts a failed part that the wrapper wants. If that part has never run, and other parts
work, its failure is only a WARNING. So is a part that somebody has stopped, because it may be a fenced database: mgmt
leaves it stopped, and a refresh restarts only the other parts. To manage a part separately, declare it with its own
`state`, for example `postgresql@15-old`. When the wrapper itself starts, systemd starts all parts that it wants.

## Reloading and restarting

When another resource changes and notifies the service (a refresh), mgmt reloads the unit, or restarts it if it does
not support reloading. A plan shows which. A unit that mgmt has just started is not refreshed, except at the end of
a list with `ordered: true`. If a service ignores some settings on reload, set `refresh: restart` or `refreshcmd`.

A notified unit that has failed is restarted, unless it is declared stopped or disabled, or is masked, a one-shot or a
timer's job. If systemd is about to restart a notified service, mgmt restarts it without waiting for `RestartSec=`.
If the service has crashed within the last minute, its process may be about to crash again, so mgmt restarts it
instead of reloading it, unless you set `refresh: reload` or `refreshcmd`.
A stopped unit without `state` stays stopped. If it is enabled, mgmt warns, unless it is a one-shot, is activated by a
socket, timer or path unit, or has an unmet condition. To have a stopped unit started, set `state: running`.

A service may not accept a reload right after its start, for example by its package. During its first 20 seconds, mgmt
therefore repeats a failed reload or `refreshcmd`. If a reload ends the service within a second, as it does for sshd
under `ssh.socket`, mgmt restarts the service. With `refresh: reload` or `refreshcmd`, it does so only in those 20 seconds.

When the agent reverts an edit or a `chmod` of a file, it skips the restart if the service cannot have read the drift:
the drift lasted at most ten seconds, and systemd neither started nor reloaded the unit meanwhile. The event says so.
mgmt restarts the service after a pause or downtime of the agent, if the file has another hard link, or if the repair
was slow and the service may still have been starting. Reloads and `refreshcmd` always run. For a service that rereads
its files automatically, set `refreshcmd: systemctl restart NAME`.

A reload cannot change a process's environment, so mgmt restarts instead of reloading if the unit file or an
`EnvironmentFile` changed since the unit started. If you set `refresh: reload` or `refreshcmd`, mgmt instead warns when
the service still has its old environment.

## Socket activation and ports

A socket-activated service gets its port from its socket unit. On Ubuntu, a generator copies sshd's `Port` into
`ssh.socket`. When you notify such a service or its socket, mgmt performs a daemon-reload first. If the socket's
addresses changed, mgmt restarts the socket and the running service. A service with `refresh: reload` or `refreshcmd`
keeps its old port. If another program listens on sshd's new port, the resource fails without a restart. With
`state: running`, mgmt also restarts an active socket that does not listen on its TCP ports.

If `ssh.socket` still listens on different ports than sshd's configuration sets, mgmt warns. That happens on Debian,
which has no such generator: set `ListenStream=` in a drop-in of the socket, or stop and disable the socket.

## Unit files and daemon-reload

A service automatically waits for the resources that provide its unit file, drop-ins and package. mgmt performs a
daemon-reload after it changes or removes a file in a directory of system units, with or without a `svc` for that unit.
Files that change together share one daemon-reload. If someone else changed the unit file, or it is linked from
elsewhere, the unit's `svc` performs the daemon-reload. A daemon-reload does not restart the unit.

While a unit is missing, invalid or masked, starting or enabling it fails, but stopping or disabling it succeeds. The
resource recovers as soon as the unit is fixed. Before reporting a missing unit, mgmt reloads systemd once so that
generators, such as podman's Quadlet, can create it. A masked unit that is already running satisfies `state: running`.

## Enabling and masking

`startup: masked` prevents a unit from starting, even before it is installed. Add `state: stopped` to stop it too. A
unit whose file is in /etc/systemd/system cannot be masked. No `startup` value removes a mask: use `systemctl unmask`.

`startup: enabled` follows the unit's `[Install]` section. If you change `WantedBy=`, `RequiredBy=` or `Alias=`, mgmt
creates the new link and removes the old one. If you empty the section, the old links stay.

Enabling a running service that has an `Alias=` can make systemd lose track of its process. mgmt then restarts the service.

A unit without an `[Install]` section (static, generated or transient) can be started but not enabled. With
`startup: enabled` on such a unit, mgmt logs a message once, and the resource does not fail. A generated unit starts at
boot if its source file has `WantedBy=` in `[Install]`. A unit that `systemctl is-enabled` reports as `indirect` or
`linked` counts as disabled, so mgmt tries to enable it. `/etc/init.d` scripts are enabled and disabled as with
`systemctl`. Generated units, except those for init scripts, cannot be disabled: mask them instead.

## Removing a service

Set `state: stopped` and `startup: disabled` on the service, and `state: absent` on its files and user. mgmt stops and
disables the service before removing its unit file and drop-ins. mgmt also stops the service before removing its user,
group, environment files, working directory, or a path used in a command such as `ExecStart=`. If the service fails to
stop, mgmt keeps its files.

## Limits

nginx can reject a reload although systemd reports success, for example if a port is in use. mgmt therefore waits for a
new worker process, and fails the resource if none starts. It does the same after a `refreshcmd` that contains the word
`reload`. For other services, mgmt relies on systemd's result.

mgmt postpones service repairs and refreshes while a package manager runs or the host shuts down. The resource fails
unless systemd is the host's init system.",
    watches: "\
Watches the unit's state, file and drop-ins, and the links that enable it. If the connection to systemd is lost, mgmt
warns, and rechecks all units after reconnecting. A refresh reloads or restarts the unit.",
    undo: "\
A rollback restores whether the unit is running, enabled or masked. If the change refreshed the unit, the rollback
reloads or restarts it with the restored files.",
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
    task_examples: include_str!("examples/svc.yaml"),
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
            "Whether the unit starts at boot, or with the units listed in its install section. `masked` prevents any \
             start.",
        ),
        field(
            "refresh",
            ParamType::Choice(&["reload", "restart"]),
            "reload if possible, or else restart",
            "What to do when notified. `reload` fails if the unit does not support it.",
        ),
        field(
            "refreshcmd",
            ParamType::Text,
            "",
            "A command to run instead of a reload or restart when the running unit is notified. Runs with /bin/sh, \
             for at most five minutes. Not allowed with `refresh`.",
        ),
        SERVICE_CHECK,
        field(
            "worker",
            ParamType::Bool,
            "false",
            "Whether the service exits on purpose, as a queue worker with `Restart=always` does. Otherwise, an exit \
             soon after a change is a failure, even without an error.",
        ),
        field("session", ParamType::Bool, "false", "Manage a user unit (`systemctl --user`) of the agent's user."),
    ],
    rare_fields: &["refreshcmd", "worker", "session"],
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
    is_worker: bool,
    /// Set if the resource has a `state`.
    claim: Option<UnitClaim>,
    session: bool,
    sensitive: bool,
    files: UnitFiles,
    environment: Uncompared<EnvironmentFiles>,
    links: Uncompared<KnownLinks>,
    host: HostRef,
    /// What has been learnt about the unit since the resource was created. Always equal, because it is not a parameter.
    history: Uncompared<UnitHistory>,
}

impl Resource for Svc {
    type Drift = UnitDrift;

    fn traits(&self) -> ResourceTraits {
        let planned_refresh = (self.desired.state != Some(RunState::Stopped)).then_some(match self.on_refresh {
            Some(RefreshAction::Reload) => PLANNED_RELOAD,
            Some(RefreshAction::Restart) => PLANNED_RESTART,
            None if self.refreshcmd.is_some() => PLANNED_REFRESHCMD,
            None => "would be reloaded or restarted",
        });
        ResourceTraits {
            planned_refresh,
            confirms_changes: true,
            uses_shipped_objects: true,
            disturbed_by: Disturbance::Both,
            ..ResourceTraits::PROVABLE
        }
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
        let result = self.check_state(context).await?;
        let is_planned_refresh = context.purpose != Purpose::Converge && context.refresh_pending;
        if !is_planned_refresh || result != CheckResult::Converged || self.desired.state == Some(RunState::Stopped) {
            return Ok(result);
        }
        // If the unit cannot be read, the plan has only `planned_refresh`.
        match self.describe_refresh(context).await {
            Ok(Some(words)) => Err(Fault::with_forecast(Forecast::Refresh, words)),
            Ok(None) | Err(_) => Ok(result),
        }
    }

    async fn apply(&self, drift: UnitDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        keep_unit_state(&self.host, self.session, &self.unit).await?;
        let mute = self.mute_events();
        let context = &if drift.is_notified { runs::notified(context) } else { context.clone() };
        let applied = self.repair(drift, context).await;
        self.unmute_events(mute, applied.is_ok()).await;
        applied
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        if self.desired.state == Some(RunState::Stopped) {
            return Ok(Applied::Unchanged);
        }
        keep_unit_state(&self.host, self.session, &self.unit).await?;
        let mute = self.mute_events();
        let applied = self.reload_or_restart(&runs::notified(context)).await;
        self.unmute_events(mute, applied.is_ok()).await;
        applied
    }
}

impl Svc {
    fn manager(&self) -> &ServiceManager {
        if self.session { self.host.systemd.session() } else { self.host.systemd.system() }
    }

    fn exclusive_name(&self) -> String {
        name::exclusive_name(&self.unit, self.session)
    }

    fn may_change(&self) -> bool {
        self.session || rights::is_root()
    }

    async fn check_state(&self, context: &CheckContext) -> Result<CheckResult<UnitDrift>, Fault> {
        let is_plan = context.purpose != Purpose::Converge;
        if self.desired == DesiredUnitState::default() && (is_plan || self.manager().missing().is_some()) {
            return Ok(CheckResult::Converged);
        }
        let mut result = self.compare(context).await;
        if is_plan {
            let unit = PlannedUnit {
                name: &self.unit,
                files: &self.files,
                desired: self.desired,
                may_change: self.may_change(),
            };
            result = unit.forecast(result, context);
        }
        match result {
            Err(_) if self.manager().is_disconnected() => Ok(CheckResult::not_ready("systemd to reconnect to D-Bus")),
            Ok(CheckResult::Drifted(drift)) if is_plan && !self.may_change() => {
                Ok(CheckResult::Unknown(format!("it {drift}, and changing it needs root or a polkit rule")))
            }
            result => result,
        }
    }

    /// What a refresh would do after the planned changes. `None` if the present unit does not tell.
    async fn describe_refresh(&self, context: &CheckContext) -> Result<Option<String>, Fault> {
        let planned = &context.planned_effects;
        let unit = self.manager().read_unit(&self.unit).await?;
        // An effect on a directory above, as that of a command, says nothing about a file.
        let is_written = |path: &PathBuf| {
            planned.effect_on(path).is_some_and(|(changed, ..)| changed == path) || planned.effect_below(path).is_some()
        };
        if unit.load != LoadState::Loaded {
            let may_come = planned.package().is_some() || self.files.unit_paths.iter().any(is_written);
            return Ok(match unit.load {
                LoadState::Missing if !may_come => {
                    Some(format!("would be refreshed only if it exists by then: there is no unit {}", self.unit))
                }
                LoadState::Masked if !may_come => Some("would not be refreshed: it is masked".to_owned()),
                _ => None,
            });
        }
        if matches!(unit.active, ActiveState::Inactive | ActiveState::Failed) {
            // An earlier package may start it.
            return Ok(match StoppedRefresh::of(&unit, self.desired, self.manager()).await? {
                _ if planned.package().is_some() => None,
                StoppedRefresh::Restart => Some("would be restarted, because it has failed".to_owned()),
                StoppedRefresh::Missed(why) => Some(format!("would not be refreshed: {why}")),
                StoppedRefresh::Needless | StoppedRefresh::Skipped => {
                    Some("would be refreshed only if it is running by then".to_owned())
                }
            });
        }
        if unit.awaits_restart() {
            return Ok(Some(PLANNED_RESTART.to_owned()));
        }
        if self.on_refresh.is_some() || self.refreshcmd.is_some() {
            return Ok(None);
        }
        let environment: Vec<_> = self.files.settings().environment_files().collect();
        let needs_restart =
            self.files.unit_paths.iter().chain(&self.files.drop_ins).chain(&environment).any(is_written);
        let is_reloaded = !needs_restart && !unit.needs_reload && self.reload_suffices(&unit).await?;
        Ok(Some(if is_reloaded { PLANNED_RELOAD } else { PLANNED_RESTART }.to_owned()))
    }

    /// Compares the unit with its desired state.
    async fn compare(&self, context: &CheckContext) -> Result<CheckResult<UnitDrift>, Fault> {
        let unit = match self.read_unit().await {
            // Nothing is declared that could be wrong. A refresh reports the fault.
            Err(_) if self.desired == DesiredUnitState::default() => return Ok(CheckResult::Converged),
            unit => unit?,
        };
        if let Some(subscriber) = self.history.subscriber() {
            self.manager().record_kept(subscriber, &unit, self.desired.words())?;
        }
        let decision = match self.decide_with_grace(&unit, context.cause).await {
            _ if self.desired == DesiredUnitState::default() => UnitDecision::Converged,
            Err(fault) if fault.is_missing() => return self.search_missing(fault, context),
            decision => decision?,
        };
        // The change behind a pending refresh may be the remedy.
        if !context.refresh_pending
            && self.desired.state != Some(RunState::Stopped)
            && let Some(result) = self.judge_runs(&unit, matches!(decision, UnitDecision::Drifted(_)), context).await?
        {
            return Ok(result);
        }
        match decision {
            UnitDecision::Converged => {
                self.warn_of_triggers(&unit).await?;
                let may_ask_script = self.desired.state == Some(RunState::Running)
                    && context.purpose.allows_guards()
                    && rights::is_root();
                if may_ask_script && has_dead_daemon(&unit).await {
                    return Ok(CheckResult::Drifted(UnitDrift { has_dead_daemon: true, ..UnitDrift::default() }));
                }
                // A refresh restarts the socket anyway.
                let lost_ports = if context.refresh_pending { BTreeSet::new() } else { self.lost_ports(&unit).await? };
                if lost_ports.is_empty() {
                    return self.check_parts(&unit, context).await;
                }
                Ok(CheckResult::Drifted(UnitDrift { lost_ports, ..UnitDrift::default() }))
            }
            UnitDecision::Wait(awaited) => Ok(CheckResult::not_ready(awaited)),
            UnitDecision::Drifted(drift) => {
                Ok(CheckResult::Drifted(UnitDrift { is_notified: context.refresh_pending, ..drift }))
            }
        }
    }

    /// The TCP ports of a socket unit that should be open, but are not.
    async fn lost_ports(&self, unit: &SystemdUnit) -> Result<BTreeSet<u16>, Fault> {
        match self.desired.state {
            Some(RunState::Running) => socket_ports::lost_ports(unit, self.session, self.manager()).await,
            _ => Ok(BTreeSet::new()),
        }
    }

    /// The result for a missing unit. A generator may make it from another file, but only when systemd reloads.
    fn search_missing(&self, fault: Fault, context: &CheckContext) -> Result<CheckResult<UnitDrift>, Fault> {
        match context.purpose {
            _ if self.host.noop || !self.may_change() => Err(fault),
            Purpose::Converge if context.refresh_pending || self.history.may_be_generated() => {
                Ok(CheckResult::Drifted(UnitDrift { reload: true, is_missing: true, ..UnitDrift::default() }))
            }
            _ => Err(fault),
        }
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
                self.history.record_state(&unit);
                if let Some(subscriber) = self.history.subscriber() {
                    self.manager().record_seen(subscriber, &unit);
                }
                if self.desired.state != Some(RunState::Stopped) {
                    self.follow_runs(&unit, false).await?;
                }
                unit.needs_reload |= self.files.has_unread_drop_in(&unit);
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

    /// Examines the result of an action before events count again. If it succeeded but the unit is not in the desired
    /// state, another program has interfered. That counts as an event.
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
        let links = match self.files.link_directory() {
            Some(top)
                if self.desired.startup == Some(StartupState::Enabled)
                    && unit.file_state == "enabled"
                    && !unit.needs_reload =>
            {
                self.links.changes(unit, top)
            }
            _ => LinkChanges::default(),
        };
        Ok(match decision {
            UnitDecision::Drifted(drift) if !links.is_empty() => UnitDecision::Drifted(UnitDrift { links, ..drift }),
            UnitDecision::Converged if !links.is_empty() => {
                UnitDecision::Drifted(UnitDrift { links, ..UnitDrift::default() })
            }
            UnitDecision::Wait(_) if self.history.is_given_up(unit) => {
                let action = if unit.active == ActiveState::Activating { "start" } else { "stop" };
                return Err(Fault::new(format!(
                    "the unit's {action} is hanging and mgmt stopped waiting; the unit is not changed until that job \
                     finishes"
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
}

fn describe_triggers(triggers: &[String]) -> String {
    format!("{} will start it again: stop that, too", triggers.join(", "))
}

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let unit = name::unit_name(context.original_name).map_err(|message| vec![ParamProblem::new("", message)])?;
    let objects = objects::objects(&unit, params, context);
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
    let only_reloads =
        refreshcmd.as_ref().map_or(on_refresh == Some(RefreshAction::Reload), |it| !it.contains("start"));
    let unread_environment = (only_reloads && !is_own_unit).then(|| files.settings().environment_files().collect());
    let manager = if session { context.host.systemd.session() } else { context.host.systemd.system() };
    let svc = Svc {
        is_worker: params.bool("worker").unwrap_or(false),
        claim: state.map(|_| manager.claim(&unit)),
        check: CheckCommand::parse(params, false)?,
        desired,
        on_refresh,
        refreshcmd: refreshcmd.map(|text| RefreshCommand { text, session, sensitive: context.sensitive }),
        unit,
        session,
        sensitive: context.sensitive,
        environment: Uncompared(EnvironmentFiles::of(&files)),
        links: if startup == Some(StartupState::Enabled) {
            Uncompared(KnownLinks::of(files.present_files()))
        } else {
            Uncompared::default()
        },
        files,
        host: HostRef(Arc::clone(context.host)),
        history: Uncompared::default(),
    };
    Ok(BuiltResource {
        resource: Arc::new(svc),
        relations: ResourceRelations { objects, unread_environment, ..relations },
        warnings: Vec::new(),
    })
}

fn parse_refreshcmd(
    params: &mut Params,
    on_refresh: Option<RefreshAction>,
    is_own_unit: bool,
) -> Result<Option<String>, ParamProblem> {
    let problem = match params.non_empty_text("refreshcmd") {
        Some(_) if on_refresh.is_some() => "cannot be combined with refresh: give only one of them",
        Some(_) if is_own_unit => "is not allowed for the agent's own unit, which a refresh always reloads",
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
    let kept = ["state", "startup"].into_iter().zip(desired.words()).filter_map(|(name, value)| {
        Some(KeptState {
            property: format!("the {name} of {}", name::exclusive_name(&files.own_name, session)),
            value: value?,
        })
    });
    // A unit that has to be enabled keeps its file, and may wait for the removal of its mask.
    let is_retired = desired.state == Some(RunState::Stopped) && desired.startup != Some(StartupState::Enabled);
    ResourceRelations {
        teardown: is_retired.then(|| Teardown::releasing(files.settings().in_use())),
        exclusive_name: Some(name::exclusive_name(unit, session)),
        keeps: kept.collect(),
        // systemd refuses to start a socket while its service runs, and a socket starts its stopped service again.
        provides: name::triggered_service(unit).filter(|_| !session).map(DependencyKey::Unit).into_iter().collect(),
        wants,
        ..ResourceRelations::default()
    }
}

#[cfg(test)]
mod tests;
