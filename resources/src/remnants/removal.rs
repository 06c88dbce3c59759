//! A removal that ends with its first success, and spares a thing that has changed since the decision.

use std::any::Any;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, ContentChange, Drift, Fault, PlannedEffect, PlannedEffects,
    Purpose, RepairTarget, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::safety::undo::NO_UNDO;

use crate::objects::{Evidence, ManagedObject, Presence};

type Probe = Box<dyn Fn() -> Presence + Send + Sync>;

struct Removal {
    inner: AnyResource,
    object: ManagedObject,
    text: String,
    probe: Probe,
    is_done: AtomicBool,
}

pub(super) fn once(inner: AnyResource, object: &ManagedObject, text: String, probe: Probe) -> AnyResource {
    Arc::new(Removal { inner, object: object.clone(), text, probe, is_done: AtomicBool::new(false) })
}

/// Whether a resource prunes something.
pub fn is_removal(resource: &AnyResource) -> bool {
    (&**resource as &dyn Any).is::<Removal>()
}

impl PartialEq for Removal {
    fn eq(&self, other: &Self) -> bool {
        // A thing that is due again needs another removal.
        let is_done = |removal: &Self| removal.is_done.load(Ordering::Relaxed);
        self.object == other.object && is_done(self) == is_done(other)
    }
}

impl fmt::Debug for Removal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[derive(Debug)]
struct RemovalDrift {
    text: String,
    /// `None` in the plan for something that other removals empty first.
    repair: Option<Box<dyn PendingRepair>>,
}

impl fmt::Display for RemovalDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.undo_refusal().iter().try_for_each(|why| write!(f, "; {NO_UNDO}: {why}"))
    }
}

impl Drift for RemovalDrift {
    fn inner(&self) -> Option<&dyn Drift> {
        self.repair.as_ref().map(|repair| repair as _)
    }

    fn sensitive_text(&self) -> String {
        self.text.clone()
    }

    /// The lines around a part may be secrets of a resource that has left too.
    fn content_change(&self) -> Option<ContentChange> {
        self.inner()?.content_change().map(|change| ContentChange { hidden: true, ..change })
    }

    fn target(&self) -> RepairTarget {
        RepairTarget::Moving
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.inner().map_or_else(Vec::new, Drift::planned_effects)
    }
}

impl Removal {
    fn must_stay(&self) -> bool {
        let path = Path::new(&self.object.name);
        match (&self.object.evidence, (self.probe)()) {
            (_, Presence::Changed) => true,
            (_, Presence::Unreadable) => self.object.file().is_some(),
            (Evidence::Directory, _) => path.read_dir().is_ok_and(|mut members| members.next().is_some()),
            (Evidence::Container, _) => path.metadata().is_ok_and(|file| file.len() > 0),
            _ => false,
        }
    }
}

impl Resource for Removal {
    type Drift = RemovalDrift;

    fn traits(&self) -> ResourceTraits {
        self.inner.traits()
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        self.inner.watch(signal)
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<RemovalDrift>, Fault> {
        let is_plan = context.purpose != Purpose::Converge;
        let drift = |repair| RemovalDrift { text: self.text.clone(), repair };
        if self.is_done.load(Ordering::Relaxed) {
            return Ok(CheckResult::Converged);
        } else if is_plan && matches!(self.object.evidence, Evidence::Directory | Evidence::Container) {
            return Ok(CheckResult::Drifted(drift(None)));
        }
        // The decision to prune has taken the other resources into account.
        let context = CheckContext { planned_effects: PlannedEffects::none(), ..context.clone() };
        let result =
            if self.must_stay() { CheckResult::Converged } else { Arc::clone(&self.inner).check(context).await? };
        let result = match result {
            // A resource that only disables a login would create a missing one.
            CheckResult::Drifted(repair) if self.object.grants_access && repair.is_object_missing() => {
                CheckResult::Converged
            }
            result => result,
        };
        self.is_done.fetch_or(!is_plan && matches!(result, CheckResult::Converged), Ordering::Relaxed);
        Ok(result.map(|repair| drift(Some(repair))))
    }

    async fn apply(&self, drift: RemovalDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let applied = match drift.repair.filter(|_| !self.must_stay()) {
            Some(repair) => repair.apply(context.clone()).await?,
            None => Applied::Unchanged,
        };
        self.is_done.store(!matches!(applied, Applied::Deferred { .. }), Ordering::Relaxed);
        Ok(applied)
    }
}
