//! The resource that keeps a state: checks with a module's check mode, repairs with a real call, and checks again.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, ContentChange, Disturbance, Drift, Fault, FaultEffect,
    PackageOverlap, PlannedEffect, Purpose, Resource, ResourceTraits, ResourceWatch, Signal, StopSignal,
};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::watches::polls;

use super::invocation::{ACTION_REMEDY, CallMode, Invocation, differences_text};
use super::paths::planned_change;
use super::resident::{CallTurn, ModuleResult};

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
    /// Whether any check has found nothing.
    has_settled: bool,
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

    fn traits(&self) -> ResourceTraits {
        ResourceTraits {
            uses_shipped_things: true,
            disturbed_by: Disturbance::Both,
            check_starts_processes: true,
            ..ResourceTraits::DEFAULT
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let guards = self.invocation.paths.watch(&self.invocation.host.watches, signal)?;
        Ok(ResourceWatch::Both(Box::new(guards), polls::poll(self.poll, signal)))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<ModuleDrift>, Fault> {
        let unknown = |resource: &str| Ok(CheckResult::Unknown(format!("{resource} would change first")));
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
        // Check mode does not try all that a call does, and a module that describes a state can be called again.
        if !result.changed && !context.is_unfinished {
            return Ok(CheckResult::Converged);
        }
        self.drift_of(result).await.map(CheckResult::Drifted)
    }

    async fn apply(&self, _: ModuleDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let _locks = self.invocation.lock(&context.stop).await?;
        // The check follows at once: a write in between would look like a module that never settles.
        let mut turn = CallTurn::default();
        let attempts = if self.history().has_settled { ATTEMPTS_MAX } else { 1 };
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
        Err(self.unsettled_fault())
    }
}

impl AnsibleTask {
    fn history(&self) -> MutexGuard<'_, CallHistory> {
        self.history.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The failure of a repair that has left a difference.
    fn unsettled_fault(&self) -> Fault {
        let module = &self.invocation.module;
        if self.history().has_settled {
            return Fault::new(format!(
                "{module} still reports a change after {ATTEMPTS_MAX} runs: look for a program that undoes its work"
            ));
        }
        // Each further call could add the same line again.
        let message = format!(
            "{module} reports a change every time. It has run once, and may have changed the host; so would each \
             further start of mgmt. Look for a resource that undoes its work, give it arguments that describe a \
             state, or {ACTION_REMEDY}"
        );
        Fault::new(message).with_effect(FaultEffect::Futile)
    }

    async fn check_module(&self, turn: &mut CallTurn, stop: &StopSignal) -> Result<ModuleResult, Fault> {
        let result = self.invocation.call(turn, CallMode::Check, stop).await?;
        self.history().has_settled |= !result.changed;
        Ok(result)
    }

    async fn drift_of(&self, result: ModuleResult) -> Result<ModuleDrift, Fault> {
        let finding = if result.changed { "finds a difference" } else { "has not finished its last run" };
        let text = format!("{} {finding}{}", self.invocation.module, differences_text(&result));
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
