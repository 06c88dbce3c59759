//! The resource: checks with a module's check mode, repairs with a real call, and checks again.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, ContentChange, Drift, Fault, PackageOverlap,
    PlannedEffect, Purpose, Resource, ResourceWatch, Signal, StopSignal, Urgency,
};
use tokio::time::Instant;

use super::installation::Installation;
use super::modules::replacing_kind;
use super::paths::{CallPaths, PathVersions, planned_change};
use super::resident::{CallLock, CallOutcome, ModuleCall, ModuleResult};
use crate::host::HostRef;
use crate::kinds::file::edited::lock_edits;
use crate::system::blocking::run_blocking;
use crate::system::watches::polls;

const CHECK_TIME_MAX: Duration = Duration::from_secs(60);
const CHANGE_TIME_MAX: Duration = Duration::from_secs(600);
/// For this long, a check stays valid if no watched file differs. Some modules open a file for writing even in check
/// mode, and each check would cause the next.
const CHECK_REUSE_TIME: Duration = Duration::from_secs(1);
/// The calls in one repair of a module that is known to settle. Another program may write between a call and its check.
const ATTEMPTS_MAX: usize = 3;

#[derive(PartialEq)]
pub(super) struct AnsibleTask {
    pub(super) module: String,
    /// A map as JSON.
    pub(super) args: String,
    pub(super) env: BTreeMap<String, String>,
    pub(super) user: Option<String>,
    pub(super) python: Option<PathBuf>,
    pub(super) paths: Arc<CallPaths>,
    pub(super) poll: Duration,
    pub(super) timeout: Option<Duration>,
    pub(super) sensitive: bool,
    pub(super) host: HostRef,
    pub(super) history: SharedCallHistory,
}

/// Without the arguments, which may have passwords.
impl fmt::Debug for AnsibleTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AnsibleTask").field(&self.module).finish()
    }
}

#[derive(Default)]
struct CallHistory {
    /// The end of the last check that found nothing, and the files before it.
    last_right: Option<(Instant, PathVersions)>,
    /// When a repair has left a difference, unless a later check has found none.
    unsettled_at: Option<Instant>,
    /// The failure of a plan. That plan asks once more, without guards, whether another resource could prevent it.
    planned_fault: Option<Fault>,
}

/// Always equal, because it is not part of the desired state.
#[derive(Default)]
pub(super) struct SharedCallHistory(Mutex<CallHistory>);

impl PartialEq for SharedCallHistory {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Debug)]
pub(super) struct ModuleDrift {
    text: String,
    change: Option<ContentChange>,
    effects: Vec<(PathBuf, PlannedEffect)>,
    overlap: PackageOverlap,
}

impl fmt::Display for ModuleDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Drift for ModuleDrift {
    fn content_change(&self) -> Option<ContentChange> {
        self.change.clone()
    }

    fn package_overlap(&self) -> PackageOverlap {
        self.overlap
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.effects.clone()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallMode {
    Check,
    Change,
}

impl Resource for AnsibleTask {
    type Drift = ModuleDrift;

    fn uses_shipped_things(&self) -> bool {
        true
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let guards = self.paths.watch(&self.host.watches, signal)?;
        Ok(ResourceWatch::Both(Box::new(guards), polls::poll(self.poll, signal)))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<ModuleDrift>, Fault> {
        let unknown = |resource: &str| Ok(CheckResult::Unknown(format!("{resource} would change first")));
        if self.is_still_right(context).await? {
            return Ok(CheckResult::Converged);
        }
        let earlier_change = planned_change(&context.planned_effects, Path::new("/"));
        let planned_fault = self.history().planned_fault.take().filter(|_| earlier_change.is_some());
        let result = match (context.purpose, planned_fault) {
            (Purpose::PlanWithoutGuards, Some(fault)) => Err(fault),
            (Purpose::PlanWithoutGuards, None) => {
                return Ok(CheckResult::Unknown("only its module can check it, which may run commands".to_owned()));
            }
            _ => self.check_module(&mut CallLock::acquire().await, &StopSignal::never()).await,
        };
        self.history().planned_fault = result.as_ref().err().filter(|_| context.purpose == Purpose::Plan).cloned();
        let result = match (result, earlier_change) {
            (Err(fault), Some(resource)) if fault.is_missing() => return unknown(resource),
            (result, _) => result?,
        };
        if let Some(resource) = self.paths.changed_by(&context.planned_effects) {
            return unknown(resource);
        }
        if !result.changed {
            return Ok(CheckResult::Converged);
        }
        self.check_may_repeat()?;
        if context.purpose == Purpose::Converge
            && !self.host.noop
            && let Some(wait) = self.host.busy_with().await
        {
            return Ok(CheckResult::NotReady(wait));
        }
        self.drift_of(result).await.map(CheckResult::Drifted)
    }

    async fn apply(&self, _: ModuleDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let (mut lock, _edit_locks) = tokio::select! {
            locks = async { (CallLock::acquire().await, lock_edits(&self.paths.written).await) } => locks,
            () = context.stop.wait_for(Urgency::Cancel) => return Err(Fault::new("cancelled")),
        };
        let attempts = if self.history().last_right.is_some() { ATTEMPTS_MAX } else { 1 };
        let mut applied = Applied::Unchanged;
        for _ in 0..attempts {
            let result = self.call(&mut lock, CallMode::Change, &context.stop).await?;
            for warning in result.warnings.iter().filter(|_| !self.sensitive) {
                tracing::warn!("{} warns: {}", self.module, one_line(warning));
            }
            if result.changed {
                applied = Applied::changed(format!("ran {}{}", self.module, differences_text(&result)));
            }
            if !self.check_module(&mut lock, &context.stop).await?.changed {
                return Ok(applied);
            }
        }
        self.history().unsettled_at = Some(Instant::now());
        self.check_may_repeat().map(|()| applied)
    }
}

impl AnsibleTask {
    fn history(&self) -> MutexGuard<'_, CallHistory> {
        self.history.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn path_versions(&self) -> Result<PathVersions, Fault> {
        let paths = Arc::clone(&self.paths);
        run_blocking(move || paths.versions()).await
    }

    async fn is_still_right(&self, context: &CheckContext) -> Result<bool, Fault> {
        let may_be_own_event = matches!(context.cause, Cause::First | Cause::Reload | Cause::Drift)
            && context.purpose == Purpose::Converge
            && self.paths.has_watches();
        let last = self.history().last_right.clone();
        match last.filter(|(at, _)| may_be_own_event && at.elapsed() < CHECK_REUSE_TIME) {
            Some((_, versions)) => Ok(versions == self.path_versions().await?),
            None => Ok(false),
        }
    }

    /// Fails if the last repair has left a difference. Each further call could add the same line again.
    fn check_may_repeat(&self) -> Result<(), Fault> {
        let (history, module) = (self.history(), &self.module);
        match (history.unsettled_at, &history.last_right) {
            (Some(_), None) => Err(Fault::new(format!(
                "{module} reports a change every time, so this agent does not run it again: give it arguments that \
                 describe a state, or use an exec"
            ))),
            (Some(at), Some(_)) if at.elapsed() < self.poll => Err(Fault::new(format!(
                "{module} still reports a change after {ATTEMPTS_MAX} runs, and runs again after the next poll: look \
                 for a program that undoes its work"
            ))),
            _ => Ok(()),
        }
    }

    async fn check_module(&self, lock: &mut CallLock, stop: &StopSignal) -> Result<ModuleResult, Fault> {
        let versions = self.path_versions().await?;
        let result = self.call(lock, CallMode::Check, stop).await?;
        if !result.changed {
            *self.history() = CallHistory { last_right: Some((Instant::now(), versions)), ..CallHistory::default() };
        }
        Ok(result)
    }

    async fn call(&self, lock: &mut CallLock, mode: CallMode, stop: &StopSignal) -> Result<ModuleResult, Fault> {
        let (python, host) = (self.python.clone(), self.host.clone());
        let installation = run_blocking(move || Installation::find(python.as_deref(), &host.accounts)).await??;
        let (Self { module, args, env, .. }, check) = (self, mode == CallMode::Check);
        let time_max = self.timeout.unwrap_or(if check { CHECK_TIME_MAX } else { CHANGE_TIME_MAX });
        let call = ModuleCall { module, args, env, user: self.user.as_deref(), check, time_max };
        result_of(module, Box::pin(lock.call(&installation, &call, stop)).await?)
    }

    async fn drift_of(&self, result: ModuleResult) -> Result<ModuleDrift, Fault> {
        let text = format!("{} finds a difference{}", self.module, differences_text(&result));
        let paths = Arc::clone(&self.paths);
        run_blocking(move || {
            let change = result.contents.map(|(before, after)| ContentChange {
                before: Some(before.into()),
                after: Some(after.into()),
                hidden: !paths.are_public(),
            });
            let creates = paths.written.iter().any(|path| !path.exists());
            let overlap = if creates { PackageOverlap::Creates } else { PackageOverlap::ChangesOptional };
            ModuleDrift { text, change, effects: paths.effects(), overlap }
        })
        .await
    }
}

/// Names properties and never their values, which are the arguments.
fn differences_text(result: &ModuleResult) -> String {
    match result.differences.is_empty() {
        true => String::new(),
        false => format!(" ({})", one_line(&result.differences.join(", "))),
    }
}

fn one_line(text: &str) -> String {
    blank_secrets(text).split(char::is_control).filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Why a module with an action plug-in is refused.
pub(super) fn plugin_refusal(module: &str) -> String {
    let kind = replacing_kind(module).unwrap_or("exec");
    format!("{module} needs an action plug-in, which only a playbook can run: use the kind `{kind}`")
}

fn result_of(module: &str, outcome: CallOutcome) -> Result<ModuleResult, Fault> {
    Err(match outcome {
        CallOutcome::Done(result) => return Ok(result),
        // A module does not tell whether it lacks a library, a program or a file that a package is about to bring.
        CallOutcome::Failed(reason) => Fault::missing(format!("{module}: {}", one_line(&reason))),
        CallOutcome::Invalid(reason) | CallOutcome::Broken(reason) => {
            Fault::new(format!("{module}: {}", one_line(&reason)))
        }
        CallOutcome::Skipped(reason) => Fault::new(format!(
            "{module} cannot be checked, because it skips its work ({}): use an exec with a guard",
            one_line(&reason)
        )),
        CallOutcome::NoCollection(name) => Fault::missing(format!(
            "the collection {name} is not installed: add a pkg for ansible, or run `ansible-galaxy collection install \
             {name}`"
        )),
        CallOutcome::NoModule => {
            Fault::missing(format!("there is no module {module}: `ansible-doc --list` shows the full names"))
        }
        CallOutcome::Removed(advice) => {
            Fault::new(format!("{module} was removed from its collection. {}", one_line(&advice)).trim_end())
        }
        CallOutcome::NeedsPlugin(name) => Fault::new(plugin_refusal(&name)),
        CallOutcome::NotPython => Fault::new(format!(
            "{module} cannot be checked, because it is no Python program with Ansible's library: use an exec"
        )),
    })
}
