//! A resource of a catalog that one of our kinds applies while the host is in a state where that is known to mean the same.
//! In any other state Puppet applies it. Our kind watches in both cases, so the repair still follows the event.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use mgmt_engine::Id;
use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, Cause, CheckContext, CheckResult, Drift, Fault, FaultEffect, Resource,
    ResourceTraits, ResourceWatch, Signal, Urgency,
};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::{HostRef, HostServices};
use mgmt_resources::kind::BuiltResource;
use serde_json::Value;

use super::batches::PuppetAction;
use super::equivalence::{Difference, Equivalence, HostState, Refusals};
use super::kind::{PuppetDrift, PuppetResource};
use super::known::KnownResources;
use super::program::{NOT_INSTALLED, find_puppet};

/// Puppet may report a change in every run and write the same again, which is an event for our kind.
const ROUNDS_MAX: u32 = 5;

/// What Puppet needs to apply one resource of a catalog.
#[derive(Debug)]
pub(crate) struct Fallback {
    pub(super) equivalence: Equivalence,
    pub(super) declaration: Value,
    pub(super) modules: Arc<[PathBuf]>,
    pub(super) known: Arc<KnownResources>,
}

#[derive(Debug)]
struct TranslatedResource {
    own: AnyResource,
    fallback: Arc<Fallback>,
    host: HostRef,
    /// Whether Puppet has made the last check. The refresh is then its task too.
    is_with_puppet: AtomicBool,
    /// How often in a row Puppet has found that it differs.
    rounds: AtomicU32,
}

/// Another catalog around it is no reason to run a command again.
impl PartialEq for TranslatedResource {
    fn eq(&self, other: &Self) -> bool {
        self.fallback.declaration == other.fallback.declaration && self.own.equals(&*other.own)
    }
}

#[derive(Debug)]
enum TranslatedDrift {
    Own(Box<dyn PendingRepair>),
    /// With the reason why Puppet repairs it.
    Puppet(PuppetDrift, String),
}

impl fmt::Display for TranslatedDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own(repair) => fmt::Display::fmt(repair, f),
            Self::Puppet(drift, reason) => write!(f, "{drift}; left to Puppet: {reason}"),
        }
    }
}

impl Drift for TranslatedDrift {
    fn inner(&self) -> Option<&dyn Drift> {
        Some(match self {
            Self::Own(repair) => repair,
            Self::Puppet(drift, _) => drift,
        })
    }
}

/// Lets Puppet step in for the resources that have a fallback.
pub(crate) fn add_fallbacks(
    all: &mut [(&Id, &mut BuiltResource)],
    fallbacks: &HashMap<Id, Arc<Fallback>>,
    host: &Arc<HostServices>,
) {
    for (id, built) in all {
        let Some(fallback) = fallbacks.get(*id).cloned() else { continue };
        let (own, host) = (Arc::clone(&built.resource), HostRef(Arc::clone(host)));
        let (is_with_puppet, rounds) = Default::default();
        built.resource = Arc::new(TranslatedResource { own, fallback, host, is_with_puppet, rounds });
    }
}

impl TranslatedResource {
    fn puppet(&self) -> PuppetResource {
        let Fallback { declaration, modules, known, .. } = &*self.fallback;
        PuppetResource::new(declaration.clone(), modules.iter().cloned(), Some(Arc::clone(known)))
    }

    /// Whether it is a unit that ends after its start. Puppet counts that as a success.
    async fn is_oneshot(&self) -> Result<bool, Fault> {
        let Some(unit) = &self.fallback.equivalence.started_unit else { return Ok(false) };
        let has = async |property, value| {
            Ok::<_, Fault>(self.host.systemd.system().type_property(unit, property).await?.as_deref() == Some(value))
        };
        Ok(has("Type", "oneshot").await? && has("RemainAfterExit", "false").await?)
    }

    /// How the host differs from the states in which the result of our kind is that of Puppet.
    async fn difference(
        &self,
        is_converged: Result<bool, Fault>,
        context: &CheckContext,
    ) -> Result<Option<Difference>, Fault> {
        let (fallback, host) = (Arc::clone(&self.fallback), self.host.clone());
        let (needs_repair, refresh_pending) = (is_converged != Ok(true), context.refresh_pending);
        let look = move || {
            fallback.equivalence.difference(&HostState { needs_repair, refresh_pending, is_import: false, host: &host })
        };
        let found = if self.fallback.equivalence.has_conditions() { run_blocking(look).await? } else { None };
        let is_passed_on = |fault: &&Fault| match self.fallback.equivalence.refusals {
            Refusals::Stand => false,
            Refusals::AskIfMissing => fault.is_missing(),
            Refusals::Ask | Refusals::AskAlsoAfterRepair => true,
        };
        let refusal = is_converged.as_ref().err().filter(is_passed_on);
        Ok(found.or_else(|| refusal.map(|_| Difference::Harmless("mgmt's own kind cannot apply it here".to_owned()))))
    }
}

impl Resource for TranslatedResource {
    type Drift = TranslatedDrift;

    fn traits(&self) -> ResourceTraits {
        self.own.traits()
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let (own, paths) = (self.own.watch(signal)?, &self.fallback.equivalence.sources);
        if paths.is_empty() {
            return Ok(own);
        }
        let sources: Result<Vec<_>, _> =
            paths.iter().map(|path| self.host.watches.watch_target(path, signal)).collect();
        let (guard, task) = own.into_parts();
        Ok(ResourceWatch::Both(Box::new((guard, sources?)), task.unwrap_or_else(|| Box::pin(async { Ok(()) }))))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<TranslatedDrift>, Fault> {
        let own = Arc::clone(&self.own).check(context.clone()).await;
        if matches!(own, Ok(CheckResult::Unknown(_) | CheckResult::Deferred(_))) {
            return own.map(|result| result.map(TranslatedDrift::Own));
        }
        let is_converged = own.as_ref().map(|result| matches!(result, CheckResult::Converged)).map_err(Clone::clone);
        let difference = if is_converged == Ok(false) && self.is_oneshot().await? && find_puppet().is_some() {
            // Its own end is such an event.
            if context.cause == Cause::Drift && !context.refresh_pending {
                return Ok(CheckResult::Converged);
            }
            Some(Difference::Harmless("the unit exits after starting".to_owned()))
        } else {
            self.difference(is_converged, context).await?
        };
        let reason = match (difference.as_ref().and_then(|_| find_puppet()), difference) {
            (Some(_), Some(Difference::Harmless(reason) | Difference::Harmful(reason))) => Some(reason),
            (None, Some(Difference::Harmful(reason))) => {
                return Err(Fault::new(format!("only Puppet can apply it, because {reason}. {NOT_INSTALLED}")));
            }
            _ => None,
        };
        if let Some(reason) = &reason {
            let (kind, title) = (&self.fallback.declaration["type"], &self.fallback.declaration["title"]);
            tracing::debug!("Puppet checks {}[{title}], because {reason}", kind.as_str().unwrap_or_default());
        }
        self.is_with_puppet.store(reason.is_some(), Ordering::Relaxed);
        let rounds = self.rounds.swap(0, Ordering::Relaxed);
        match (reason, own) {
            (None, own) => own.map(|result| result.map(TranslatedDrift::Own)),
            (Some(reason), own) => match self.puppet().check(context).await {
                Ok(CheckResult::Drifted(drift)) if context.cause == Cause::Drift && rounds >= ROUNDS_MAX => {
                    let remedy = "declare all of its properties, or look for a program that changes it back";
                    Err(Fault::new(format!("still {drift} after {rounds} repairs by Puppet: {remedy}")))
                }
                Ok(CheckResult::Drifted(drift)) => {
                    self.rounds.store(if context.cause == Cause::Drift { rounds + 1 } else { 1 }, Ordering::Relaxed);
                    Ok(CheckResult::Drifted(TranslatedDrift::Puppet(drift, reason)))
                }
                Ok(result) => Ok(result.map(|drift| TranslatedDrift::Puppet(drift, reason))),
                // Our own fault tells the engine whether a package may bring what is missing.
                Err(fault) => Err(own.err().filter(Fault::is_missing).unwrap_or(fault)),
            },
        }
    }

    async fn apply(&self, drift: TranslatedDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let fault = match drift {
            TranslatedDrift::Puppet(drift, _) => return self.puppet().apply(drift, context).await,
            TranslatedDrift::Own(repair) => match repair.apply(context.clone()).await {
                Ok(applied) => return Ok(applied),
                Err(fault) => fault,
            },
        };
        let is_final = self.fallback.equivalence.refusals != Refusals::AskAlsoAfterRepair
            || fault.effect() == FaultEffect::Outdated
            || context.stop.urgency() != Urgency::None;
        if is_final {
            Err(fault)
        } else {
            self.puppet().change(PuppetAction::Apply, context).await.map_err(|_| fault.after_change(true))
        }
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        match self.is_with_puppet.load(Ordering::Relaxed) {
            true => self.puppet().refresh(context).await,
            false => Arc::clone(&self.own).refresh(context.clone()).await,
        }
    }

    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        self.own.validate_draft(draft)
    }
}
