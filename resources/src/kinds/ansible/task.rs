//! The resource that keeps a state: checks with a module's check mode, repairs with a real call, and checks again.
//!
//! Check mode does not try all that a call does. So each declaration gets one real call, and where the two disagree, the
//! real call is right.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::resource::{
    Applied, ApplyContext, Cause, CheckContext, CheckResult, ContentChange, Disturbance, Drift, Fault, FaultEffect,
    PackageOverlap, PlannedEffect, Purpose, Resource, ResourceTraits, ResourceWatch, Signal, StopSignal,
};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::watches::polls;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::invocation::{ACTION_REMEDY, CheckAnswer, Invocation, differences_text};
use super::modules::overstates_changes;
use super::paths::{PathVersions, planned_change};
use super::record::{CallRecord, RealCall};
use super::resident::CallTurn;
use crate::uncompared::Uncompared;

/// The calls in one repair of a module that is known to settle. Another program may write between a call and its check.
const ATTEMPTS_MAX: usize = 3;
/// An event during a call leads to a check at once, which keeps the cause of that call. No poll is this short.
const ECHO_TIME: Duration = Duration::from_millis(500);

/// The digests of the calls that this process has had in force. A plan without guards may repeat their checks.
fn trusted_calls() -> MutexGuard<'static, BTreeSet<String>> {
    static DIGESTS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    DIGESTS.lock()
}

#[derive(Debug, PartialEq)]
pub(super) struct AnsibleTask {
    pub(super) invocation: Invocation,
    pub(super) poll: Duration,
    /// Follows from the rest of the resource.
    pub(super) record: Uncompared<CallRecord>,
    pub(super) history: Uncompared<Mutex<CallHistory>>,
}

#[derive(Debug, Default)]
pub(super) struct CallHistory {
    /// Whether any check has found nothing.
    has_settled: bool,
    /// The failure of a plan. That plan asks once more, without guards, whether another resource could prevent it.
    planned_fault: Option<Fault>,
    /// The watched paths after a call that check mode has not confirmed. Its own events must not cause the next one.
    unconfirmed_at: Option<(PathVersions, Instant)>,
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
            uses_shipped_objects: true,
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
        let unconfirmed_at = self.history.lock().unconfirmed_at.clone();
        if let Some((versions, ended_at)) = unconfirmed_at
            && (context.cause == Cause::Drift || ended_at.elapsed() < ECHO_TIME)
            && self.invocation.paths.has_watches()
            && versions == self.path_versions().await?
        {
            return Ok(CheckResult::Converged);
        }
        let call = self.record.load()?;
        let earlier_change = planned_change(&context.planned_effects, Path::new("/"));
        let planned_fault = self.history.lock().planned_fault.take().filter(|_| earlier_change.is_some());
        let result = match (context.purpose, planned_fault) {
            (Purpose::PlanWithoutGuards, Some(fault)) => Err(fault),
            (Purpose::PlanAhead, _) => return Ok(CheckResult::Unknown("its predecessors come first".to_owned())),
            (Purpose::PlanWithoutGuards, None) if !trusted_calls().contains(&self.invocation.digest()) => {
                return Ok(CheckResult::Unknown(
                    "the module's check mode was not run, because it counts as a guard".to_owned(),
                ));
            }
            _ => self.ask_module(call).await,
        };
        self.history.lock().planned_fault = result.as_ref().err().filter(|_| context.purpose == Purpose::Plan).cloned();
        let answer = match (result, earlier_change) {
            (Err(fault), Some(resource)) if fault.is_missing() => return unknown(resource),
            (result, _) => result?,
        };
        if let Some(resource) = self.invocation.paths.changed_by(&context.planned_effects) {
            return unknown(resource);
        }
        let module = &self.invocation.module;
        let doubt = match answer {
            CheckAnswer::Differs(result) if call != RealCall::Unconfirmed => {
                let text = format!("{module} reports a difference{}", differences_text(&result));
                return Ok(CheckResult::Drifted(self.drift(text, result.contents).await?));
            }
            CheckAnswer::Differs(_) => "its check mode reports a change even when there is none".to_owned(),
            CheckAnswer::NeedsWriting => "its check mode needs to write, which `read_only: false` allows".to_owned(),
            CheckAnswer::Fails(fault) => {
                format!("it has not run with these arguments, and its check mode fails ({fault})")
            }
            // A module that describes a state can be called again.
            CheckAnswer::Converged if context.is_unfinished => "its last run did not finish".to_owned(),
            CheckAnswer::Converged if call == RealCall::Due => "it has not run with these arguments".to_owned(),
            CheckAnswer::Converged => return Ok(CheckResult::Converged),
        };
        if context.purpose != Purpose::Converge {
            return Ok(CheckResult::Unknown(format!("{module} would run, and may change the host: {doubt}")));
        }
        // The module may need a library or a program of any package.
        let drift = self.drift(format!("{module} has to run: {doubt}"), None).await?;
        Ok(CheckResult::Drifted(ModuleDrift { overlap: PackageOverlap::Creates, ..drift }))
    }

    async fn apply(&self, _: ModuleDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let (module, _locks) = (&self.invocation.module, self.invocation.lock(&context.stop).await?);
        let before = self.record.load()?;
        if before == RealCall::Due {
            // If this call fails, the declaration before it needs a new one too.
            self.record.save(RealCall::Due).await.map_err(Fault::untouched)?;
        }
        self.history.lock().unconfirmed_at = None;
        let is_overstated = before == RealCall::Unconfirmed || overstates_changes(module);
        // The check follows at once: a write in between would look like a module that never settles.
        let mut turn = CallTurn::default();
        let attempts = if self.history.lock().has_settled { ATTEMPTS_MAX } else { 1 };
        let mut applied = Applied::Unchanged;
        for _ in 0..attempts {
            let result = self.invocation.run(&mut turn, &context.stop).await?;
            if result.changed {
                applied = Applied::changed(format!("ran {module}{}", differences_text(&result)));
            }
            let versions = self.path_versions().await?;
            let call = match self.check_module(&mut turn, &context.stop).await? {
                CheckAnswer::Converged => RealCall::Done,
                CheckAnswer::Differs(_) if result.changed && !is_overstated => continue,
                CheckAnswer::Differs(_) | CheckAnswer::NeedsWriting => RealCall::Unconfirmed,
                CheckAnswer::Fails(fault) => {
                    self.record.save(RealCall::Done).await?;
                    return Err(Fault::new(format!(
                        "the module ran, but its check mode fails: {fault}. If check mode needs to write files, set \
                         `read_only: false`; otherwise {ACTION_REMEDY}"
                    )));
                }
            };
            if call != before {
                self.record.save(call).await?;
            }
            self.history.lock().unconfirmed_at = (call == RealCall::Unconfirmed).then(|| (versions, Instant::now()));
            return Ok(applied);
        }
        Err(self.unsettled_fault())
    }
}

impl AnsibleTask {
    /// The failure of a repair that has left a difference.
    fn unsettled_fault(&self) -> Fault {
        let module = &self.invocation.module;
        if self.history.lock().has_settled {
            return Fault::new(format!(
                "{module} still reports a change after {ATTEMPTS_MAX} runs: look for a program that undoes its work"
            ));
        }
        // Each further call could add the same line again.
        let message = format!(
            "{module} reports a change every time (it is not idempotent). The module ran once and may have changed \
             the host, and would run again whenever mgmt starts. Look for a resource that undoes its work, use \
             arguments that describe a state, or {ACTION_REMEDY}"
        );
        Fault::new(message).with_effect(FaultEffect::Futile)
    }

    async fn check_module(&self, turn: &mut CallTurn, stop: &StopSignal) -> Result<CheckAnswer, Fault> {
        let answer = self.invocation.check(turn, stop).await?;
        self.history.lock().has_settled |= matches!(answer, CheckAnswer::Converged);
        Ok(answer)
    }

    async fn ask_module(&self, call: RealCall) -> Result<CheckAnswer, Fault> {
        match self.check_module(&mut CallTurn::default(), &StopSignal::never()).await? {
            // The first call may fetch what check mode lacks, as `apt` does with its lists. An edit of a file does not.
            CheckAnswer::Fails(fault) if call != RealCall::Due || self.invocation.paths.are_complete() => Err(fault),
            answer => Ok(answer),
        }
    }

    async fn path_versions(&self) -> Result<PathVersions, Fault> {
        let paths = Arc::clone(&self.invocation.paths);
        run_blocking(move || paths.versions()).await
    }

    async fn drift(&self, text: String, contents: Option<(String, String)>) -> Result<ModuleDrift, Fault> {
        let paths = Arc::clone(&self.invocation.paths);
        run_blocking(move || {
            let change = contents.map(|(before, after)| ContentChange {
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
