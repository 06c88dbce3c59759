//! `exec`: runs a command when a run is due.
//!
//! `Exec::decide` and the guards decide whether to run. `run` carries it out, on top of the host's runner
//! of processes. This module examines only what its parameters name. It must not know when the engine checks
//! a resource, or which other commands run.

pub(crate) mod captured;
mod command;
pub(crate) mod creates;
pub mod declaration;
pub mod identity;
mod mtimes;
mod output;
mod properties;
mod read_only;
mod run;
pub(crate) mod scope;
mod settings;
mod shell_syntax;
mod start_errors;
mod watchers;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use tokio::time::Instant;

use mgmt_engine::report::drift_phrases::{ALSO_REFRESHED, NOT_RUN, REFRESHED, RUNS_AGAIN};
use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, Cause, CheckContext, CheckEffect, CheckResult, Disturbance, Drift, Fault,
    PlannedEffects, Purpose, RepairTarget, Resource, ResourceTraits, ResourceWatch, Signal, Urgency,
};
use mgmt_host::system::process::RunError;

use command::CommandLine;
use mtimes::FileMtimes;
use settings::CommandSettings;

/// A command, the conditions under which it runs, and its environment.
#[derive(Debug, PartialEq)]
struct Exec {
    name: String,
    settings: Arc<CommandSettings>,
    command: CommandLine,
    /// Runs in place of `command` for a refresh.
    refreshcmd: Option<CommandLine>,
    /// The exit codes of `command` and `refreshcmd` that count as success.
    returns: Vec<u8>,
    timeout: Option<Duration>,
    /// How often `command` is started until it succeeds, and the delay in between.
    tries: (u64, Duration),
    guard_rules: run::GuardRules,
    refreshonly: bool,
    watchcmd: Option<CommandLine>,
    watchfiles: Vec<PathBuf>,
    ifcmd: Option<CommandLine>,
    /// Output of `ifcmd` that prevents a run.
    ifequals: Option<String>,
    nifcmd: Option<CommandLine>,
    creates: Option<PathBuf>,
    /// Whether the loss of `creates` is an event.
    watches_creates: bool,
    mtimes: Vec<PathBuf>,
    donecmd: Option<CommandLine>,
}

/// The reason why the command has to run.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RunReason {
    NotRun,
    Refreshed,
    Event,
    Tick,
    Poll,
    Newer(PathBuf),
    /// `cmd` is due for this reason, and `refreshcmd` follows it.
    AlsoRefreshed(Box<RunReason>),
}

impl fmt::Display for RunReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotRun => f.write_str(NOT_RUN),
            Self::Refreshed => write!(f, "{RUNS_AGAIN}{REFRESHED}"),
            Self::Event => write!(f, "{RUNS_AGAIN}something it watches changed"),
            Self::Tick => write!(f, "{RUNS_AGAIN}its timer ticked"),
            Self::Poll => write!(f, "{RUNS_AGAIN}its poll is due"),
            Self::Newer(path) => write!(f, "{RUNS_AGAIN}{} is newer than at its last success", path.display()),
            Self::AlsoRefreshed(reason) => write!(f, "{reason}{ALSO_REFRESHED}"),
        }
    }
}

/// Keeps the default planned effect, "anything", because a command may change anything.
impl Drift for RunReason {
    /// A run for a refresh brings something new only if its notifier has.
    fn target(&self) -> RepairTarget {
        if *self == Self::Refreshed { RepairTarget::Fixed } else { RepairTarget::Moving }
    }
}

/// The decision from the facts that can be found out without starting a process.
#[derive(Debug, PartialEq, Eq)]
enum ExecDecision {
    Converged,
    /// The command has to run, whatever the guards say.
    Run(RunReason),
    /// The command has to run if the guards agree.
    AskGuards,
}

impl Exec {
    /// All command lines of the resource.
    fn command_lines(&self) -> impl Iterator<Item = &CommandLine> {
        let others = [&self.refreshcmd, &self.watchcmd, &self.ifcmd, &self.nifcmd, &self.donecmd];
        std::iter::once(&self.command).chain(others.into_iter().flatten())
    }

    fn has_guards(&self) -> bool {
        self.ifcmd.is_some() || self.nifcmd.is_some()
    }

    fn decide(&self) -> Result<ExecDecision, Fault> {
        if !self.mtimes.is_empty()
            && let Some(then) = FileMtimes::load(&self.settings.host.saved_state, &self.name)?
            && let Some(path) = FileMtimes::read(&self.mtimes)?.newer_than(&then)
        {
            return Ok(ExecDecision::Run(RunReason::Newer(path.to_path_buf())));
        }
        match &self.creates {
            Some(path) if creates::path_exists(path)? => Ok(ExecDecision::Converged),
            _ => Ok(ExecDecision::AskGuards),
        }
    }

    /// The resource that would first change something that this one depends on. Only a plan has such effects.
    fn earlier_change<'p>(&self, planned: &'p PlannedEffects) -> Result<Option<&'p str>, Fault> {
        let root = Path::new("/");
        let any_change =
            planned.effect_on(root).or_else(|| planned.effect_below(root)).map(|(_, _, resource)| resource);
        if any_change.is_none() || self.has_guards() {
            return Ok(any_change);
        }
        let directory = self.settings.directory(&self.command)?;
        let mut paths = Vec::new();
        for line in std::iter::once(&self.command).chain(&self.refreshcmd) {
            paths.extend(line.candidates(self.settings.path(), &directory));
            paths.extend(line.script.clone());
        }
        paths.extend(self.settings.cwd.clone());
        paths.extend(self.creates.clone());
        paths.extend(self.mtimes.iter().chain(&self.watchfiles).cloned());
        Ok(paths.iter().find_map(|path| planned.effect_on(path)).map(|(_, _, resource)| resource))
    }

    fn run_reason(&self, decision: &ExecDecision, context: &CheckContext) -> RunReason {
        let reason = match (decision, context.cause) {
            (ExecDecision::Run(reason), _) => reason.clone(),
            _ if context.refresh_pending && self.refreshcmd.is_none() => RunReason::Refreshed,
            (_, Cause::First | Cause::Reload) => RunReason::NotRun,
            (_, Cause::Refresh) => RunReason::Refreshed,
            (_, Cause::Drift) => RunReason::Event,
            (_, Cause::Tick) => RunReason::Tick,
            (_, Cause::Poll) => RunReason::Poll,
        };
        match reason {
            reason if !context.refresh_pending || self.refreshcmd.is_none() => reason,
            reason if self.refreshonly || reason == RunReason::Refreshed => RunReason::Refreshed,
            reason => RunReason::AlsoRefreshed(Box::new(reason)),
        }
    }

    /// The result when this parameter keeps the command from running.
    async fn nothing_to_do(&self, guard: &str, context: &CheckContext) -> Result<CheckResult<RunReason>, Fault> {
        if context.refresh_pending && context.purpose == Purpose::Converge {
            let id = &self.settings.id;
            tracing::warn!(target: "exec", id, "notified, but not run: its guard `{guard}` says that there is nothing to do");
        }
        // A command that has never had to run needs times to compare with, too.
        let host = &self.settings.host;
        if !self.mtimes.is_empty()
            && context.purpose == Purpose::Converge
            && !host.noop
            && FileMtimes::load(&host.saved_state, &self.name)?.is_none()
        {
            self.save_mtimes(FileMtimes::read(&self.mtimes)?).await?;
        }
        Ok(CheckResult::Converged)
    }

    /// `refreshcmd`, if it runs in place of `cmd` for this reason.
    fn only_refreshcmd(&self, reason: &RunReason) -> Option<&CommandLine> {
        self.refreshcmd.as_ref().filter(|_| *reason == RunReason::Refreshed)
    }

    /// Runs the commands that are due. Returns the exit code of the last one before `donecmd`.
    async fn run(&self, reason: &RunReason, context: &ApplyContext, has_started: &AtomicBool) -> Result<u8, Fault> {
        mgmt_host::system::packages::needrestart::renew_exception().await;
        // Recorded before the run, so that a file that changes during the run counts as newer.
        let mtimes = FileMtimes::read(&self.mtimes)?;
        let checked_settings = self.settings.check_settings().await?.under_lock_of(context)?;
        let start = |command, returns| {
            run::run_command(&self.settings, &checked_settings, command, returns, self.timeout, &context.stop).inspect(
                |result| {
                    has_started.fetch_or(!matches!(result, Err(RunError::NotStarted(_))), Ordering::Relaxed);
                },
            )
        };
        let runs_cmd = self.only_refreshcmd(reason).is_none();
        let (mut code, (tries, delay)) = (0, self.tries);
        for tries_left in (0..tries).rev().filter(|_| runs_cmd) {
            // A command that was killed for its time may have done half of its work.
            let began = tokio::time::Instant::now();
            let is_in_time = || self.timeout.is_none_or(|limit| began.elapsed() < limit);
            match start(&self.command, self.returns.as_slice()).await {
                Err(fault) if tries_left > 0 && is_in_time() && context.stop.urgency() == Urgency::None => {
                    tracing::debug!(target: "exec", id = &self.settings.id, "failed; tries left: {tries_left}");
                    tokio::select! {
                        () = tokio::time::sleep(delay) => {}
                        () = context.stop.wait_for(Urgency::Cancel) => return Err(fault.into()),
                    }
                }
                result => {
                    code = result?;
                    break;
                }
            }
        }
        if let (Some(command), RunReason::Refreshed | RunReason::AlsoRefreshed(_)) = (&self.refreshcmd, reason) {
            code = start(command, self.returns.as_slice()).await.map_err(|fault| name_command("refreshcmd", fault))?;
        }
        if let Some(command) = &self.donecmd {
            start(command, run::ONLY_ZERO).await.map_err(|fault| name_command("donecmd", fault))?;
        }
        // A file that has changed since the check still has to cause a run of `cmd`.
        if !self.mtimes.is_empty() && (runs_cmd || self.refreshonly) {
            self.save_mtimes(mtimes).await?;
        }
        Ok(code)
    }

    async fn save_mtimes(&self, mtimes: FileMtimes) -> Result<(), Fault> {
        let (host, name) = (self.settings.host.clone(), self.name.clone());
        // Saving syncs a file, which takes milliseconds.
        let saved = tokio::task::spawn_blocking(move || mtimes.save(&host.saved_state, &name)).await;
        saved.map_err(|error| Fault::new(format!("cannot save mtimes: {error}")))?
    }
}

/// Whether a part of a command names apt, as in `apt-get update`, `add-apt-repository` or `/etc/apt`.
fn mentions_apt(text: &str) -> bool {
    text.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word == "apt")
}

impl Resource for Exec {
    type Drift = RunReason;

    fn traits(&self) -> ResourceTraits {
        let check_effect = match self.has_guards() || self.creates.is_some() {
            _ if self.refreshonly => CheckEffect::Compares,
            true => CheckEffect::AsksGuard,
            false => CheckEffect::Runs,
        };
        let may_lose_path = self.watches_creates && self.creates.is_some();
        let disturbed_by = if may_lose_path { Disturbance::BothAfterConvergence } else { Disturbance::OwnPathsOnly };
        ResourceTraits {
            check_effect,
            disturbed_by,
            check_starts_processes: self.has_guards(),
            configures_packages: self.command.args.iter().chain([&self.command.program]).any(|it| mentions_apt(it)),
            ..ResourceTraits::DEFAULT
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let watches = &self.settings.host.watches;
        let watchfiles = self.watchfiles.iter().map(|path| watches.watch_parts(path, signal));
        let mtimes = self.mtimes.iter().map(|path| watches.watch_target(path, signal));
        let guards = watchfiles.chain(mtimes).collect::<Result<Vec<_>, Fault>>()?;
        let mut tasks: Vec<BoxedFuture<Result<(), Fault>>> = Vec::new();
        if let Some(command) = self.watchcmd.clone() {
            tasks.push(Box::pin(watchers::run_watchcmd(Arc::clone(&self.settings), command, signal.clone())));
        }
        if let Some(path) = self.creates.clone().filter(|_| self.watches_creates) {
            tasks.push(creates::watch(Arc::clone(&self.settings), path, signal.clone())?);
        }
        let task: Option<BoxedFuture<_>> = match tasks.is_empty() {
            true => None,
            false => Some(Box::pin(async { try_join_all(tasks).await.map(drop) })),
        };
        Ok(match (guards.is_empty(), task) {
            (true, None) => ResourceWatch::Nothing,
            (true, Some(task)) => ResourceWatch::Task(task),
            (false, None) => ResourceWatch::Guard(Box::new(guards)),
            (false, Some(task)) => ResourceWatch::Both(Box::new(guards), task),
        })
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<RunReason>, Fault> {
        if self.refreshonly && !context.refresh_pending {
            return Ok(CheckResult::Converged);
        }
        if let Some(resource) = self.earlier_change(&context.planned_effects)? {
            return Ok(CheckResult::Unknown(format!("{resource} would change first")));
        }
        let decision = self.decide()?;
        if decision == ExecDecision::Converged {
            return self.nothing_to_do("creates", context).await;
        }
        let reason = self.run_reason(&decision, context);
        // A missing user, directory or program is reported by the check, and so also by a plan.
        let checked_settings = self.settings.check_settings().await?;
        checked_settings.locate(self.only_refreshcmd(&reason).unwrap_or(&self.command))?;
        if matches!(decision, ExecDecision::Run(_)) {
            return Ok(CheckResult::Drifted(reason));
        }
        if self.has_guards() && !context.purpose.allows_guards() {
            return Ok(CheckResult::Unknown("its guard was not run".to_owned()));
        }
        let guards = [(&self.ifcmd, "ifcmd", self.ifequals.as_deref(), true), (&self.nifcmd, "nifcmd", None, false)];
        for (command, name, refused_output, expected) in guards {
            if let Some(command) = command
                && run::run_guard(&self.settings, &checked_settings, (name, command), refused_output, self.guard_rules)
                    .await?
                    != expected
            {
                return self.nothing_to_do(name, context).await;
            }
        }
        Ok(CheckResult::Drifted(reason))
    }

    async fn apply(&self, reason: RunReason, context: &ApplyContext) -> Result<Applied, Fault> {
        let start = Instant::now();
        let has_started = AtomicBool::new(false);
        let result = self.run(&reason, context, &has_started).await;
        let code = result.map_err(|fault| fault.untouched_if(!has_started.into_inner()))?;
        let summary = format!("exit {code}, {}", format_duration(start.elapsed()));
        if let Some(path) =
            self.creates.as_ref().filter(|path| creates::path_exists(path) == Ok(false) && !self.settings.sensitive)
        {
            let id = &self.settings.id;
            tracing::warn!(target: "exec", id, "the command did not create {path:?}, so it runs each time; \
                correct `creates`");
        }
        Ok(Applied::Changed { summary: summary.into(), refreshed: true })
    }
}

/// Starts the message of a fault with the parameter whose command has failed.
fn name_command(field: &str, error: impl Into<Fault>) -> Fault {
    let fault: Fault = error.into();
    let message = format!("{field}: {fault}");
    fault.with_message(message)
}

fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs_f64();
    if seconds < 1.0 { format!("{:.1} ms", seconds * 1e3) } else { format!("{seconds:.1} s") }
}

#[cfg(test)]
mod tests;

/// A host for tests, with its saved state below `directory`.
#[cfg(test)]
pub(crate) fn test_host(directory: &Path) -> Arc<mgmt_host::HostServices> {
    Arc::new(mgmt_host::HostServices {
        saved_state: mgmt_host::system::saved_state::SavedState::new(directory.join("memory")),
        ..mgmt_host::HostServices::for_tests()
    })
}
