//! The resource that keeps a state: checks with a module's check mode, repairs with a real call, and checks again.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, ContentChange, Drift, Fault, PackageOverlap,
    PlannedEffect, Purpose, Resource, ResourceWatch, Signal, StopSignal,
};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::watches::polls;
use tokio::time::Instant;

use super::invocation::{ACTION_REMEDY, CallMode, Invocation, differences_text};
use super::paths::{PathVersions, planned_change};
use super::resident::{CallTurn, ModuleResult};

/// For this long, a check stays valid if no watched file differs. Some modules open a file for writing even in check
/// mode, and each check would cause the next.
const CHECK_REUSE_TIME: Duration = Duration::from_secs(1);
/// The calls in one repair of a module that is known to settle. Another program may write between a call and its check.
const ATTEMPTS_MAX: usize = 3;

/// The digests of the calls that this process has had in force. A plan without guards may repeat their checks.
fn trusted_calls() -> MutexGuard<'static, BTreeSet<String>> {
    static DIGESTS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    DIGESTS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug, PartialEq)]
pub(super) struct AnsibleTask {
    pub(super) invocation: Invocation,
    pub(super) poll: Duration,
    pub(super) history: SharedCallHistory,
}

#[derive(Debug, Default)]
struct CallHistory {
    /// The end of the last check that found nothing, and the files before it.
    last_right: Option<(Instant, PathVersions)>,
    /// When a repair has left a difference, unless a later check has found none.
    unsettled_at: Option<Instant>,
    /// The failure of a plan. That plan asks once more, without guards, whether another resource could prevent it.
    planned_fault: Option<Fault>,
}

/// Always equal, because it is not part of the desired state.
#[derive(Debug, Default)]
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

impl Resource for AnsibleTask {
    type Drift = ModuleDrift;

    fn uses_shipped_things(&self) -> bool {
        true
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let guards = self.invocation.paths.watch(&self.invocation.host.watches, signal)?;
        Ok(ResourceWatch::Both(Box::new(guards), polls::poll(self.poll, signal)))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<ModuleDrift>, Fault> {
        let unknown = |resource: &str| Ok(CheckResult::Unknown(format!("{resource} would change first")));
        if self.is_still_right(context).await? {
            return Ok(CheckResult::Converged);
        }
        if context.purpose == Purpose::Converge {
            trusted_calls().insert(self.invocation.digest());
        }
        let earlier_change = planned_change(&context.planned_effects, Path::new("/"));
        let planned_fault = self.history().planned_fault.take().filter(|_| earlier_change.is_some());
        let result = match (context.purpose, planned_fault) {
            (Purpose::PlanWithoutGuards, Some(fault)) => Err(fault),
            (Purpose::PlanWithoutGuards, None) if !trusted_calls().contains(&self.invocation.digest()) => {
                return Ok(CheckResult::Unknown("its module was not asked, because that counts as a guard".to_owned()));
            }
            _ => self.check_module(&mut CallTurn::default(), &StopSignal::never()).await,
        };
        self.history().planned_fault = result.as_ref().err().filter(|_| context.purpose == Purpose::Plan).cloned();
        let result = match (result, earlier_change) {
            (Err(fault), Some(resource)) if fault.is_missing() => return unknown(resource),
            (result, _) => result?,
        };
        if let Some(resource) = self.invocation.paths.changed_by(&context.planned_effects) {
            return unknown(resource);
        }
        if !result.changed {
            return Ok(CheckResult::Converged);
        }
        self.check_may_repeat()?;
        if let Some(wait) = self.invocation.delay(context).await {
            return Ok(CheckResult::NotReady(wait));
        }
        self.drift_of(result).await.map(CheckResult::Drifted)
    }

    async fn apply(&self, _: ModuleDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let _locks = self.invocation.lock(&context.stop).await?;
        // The check follows at once: a write in between would look like a module that never settles.
        let mut turn = CallTurn::default();
        let attempts = if self.history().last_right.is_some() { ATTEMPTS_MAX } else { 1 };
        let mut applied = Applied::Unchanged;
        for _ in 0..attempts {
            let result = self.invocation.call(&mut turn, CallMode::Change, &context.stop).await?;
            if result.changed {
                applied = Applied::changed(format!("ran {}{}", self.invocation.module, differences_text(&result)));
            }
            if !self.check_module(&mut turn, &context.stop).await?.changed {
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
        let paths = Arc::clone(&self.invocation.paths);
        run_blocking(move || paths.versions()).await
    }

    async fn is_still_right(&self, context: &CheckContext) -> Result<bool, Fault> {
        let may_be_own_event = matches!(context.cause, Cause::First | Cause::Reload | Cause::Drift)
            && context.purpose == Purpose::Converge
            && self.invocation.paths.has_watches();
        let last = self.history().last_right.clone();
        match last.filter(|(at, _)| may_be_own_event && at.elapsed() < CHECK_REUSE_TIME) {
            Some((_, versions)) => Ok(versions == self.path_versions().await?),
            None => Ok(false),
        }
    }

    /// Fails if the last repair has left a difference. Each further call could add the same line again.
    fn check_may_repeat(&self) -> Result<(), Fault> {
        let (history, module) = (self.history(), &self.invocation.module);
        match (history.unsettled_at, &history.last_right) {
            (Some(_), None) => Err(Fault::new(format!(
                "{module} reports a change every time. It has run once, and may have changed the host; so would each \
                 further start of mgmt. Look for a resource that undoes its work, give it arguments that describe a \
                 state, or {ACTION_REMEDY}"
            ))),
            (Some(at), Some(_)) if at.elapsed() < self.poll => Err(Fault::new(format!(
                "{module} still reports a change after {ATTEMPTS_MAX} runs, and runs again after the next poll: look \
                 for a program that undoes its work"
            ))),
            _ => Ok(()),
        }
    }

    async fn check_module(&self, turn: &mut CallTurn, stop: &StopSignal) -> Result<ModuleResult, Fault> {
        let versions = self.path_versions().await?;
        let result = self.invocation.call(turn, CallMode::Check, stop).await?;
        if !result.changed {
            *self.history() = CallHistory { last_right: Some((Instant::now(), versions)), ..CallHistory::default() };
        }
        Ok(result)
    }

    async fn drift_of(&self, result: ModuleResult) -> Result<ModuleDrift, Fault> {
        let text = format!("{} finds a difference{}", self.invocation.module, differences_text(&result));
        let paths = Arc::clone(&self.invocation.paths);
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
