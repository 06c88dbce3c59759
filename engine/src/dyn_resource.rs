//! The object-safe form of [`Resource`], so that one graph can hold resources of many kinds.

use std::any::Any;
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::resource::{
    Applied, ApplyContext, BoxedFuture, CheckContext, CheckEffect, CheckResult, ContentChange, Drift, Fault,
    PackageOverlap, PlannedEffect, Resource, ResourceWatch, Signal,
};

/// A resource of any kind.
pub type AnyResource = Arc<dyn DynResource>;

/// A drift and the resource that can repair it.
pub trait PendingRepair: Display + Debug + Send {
    /// Contents before and after, for a diff.
    fn content_change(&self) -> Option<ContentChange>;
    /// What the repair would do to paths, for a plan.
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)>;
    /// See [`Drift::undo_refusal`].
    fn undo_refusal(&self) -> Option<&'static str>;
    /// See [`Drift::package_overlap`].
    fn package_overlap(&self) -> PackageOverlap;
    /// Repairs the drift.
    fn apply(self: Box<Self>, context: ApplyContext) -> BoxedFuture<Result<Applied, Fault>>;
}

/// Object-safe form of [`Resource`]. Every resource implements it.
pub trait DynResource: Any + Debug + Send + Sync {
    /// See [`Resource::watch`].
    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault>;
    /// See [`Resource::check`].
    fn check(self: Arc<Self>, context: CheckContext)
    -> BoxedFuture<Result<CheckResult<Box<dyn PendingRepair>>, Fault>>;
    /// See [`Resource::refresh`].
    fn refresh(self: Arc<Self>, context: ApplyContext) -> BoxedFuture<Result<Applied, Fault>>;
    /// See [`Resource::planned_refresh`].
    fn planned_refresh(&self) -> Option<&'static str>;
    /// See [`Resource::installs_package`].
    fn installs_package(&self) -> bool;
    /// See [`Resource::uses_shipped_things`].
    fn uses_shipped_things(&self) -> bool;
    /// See [`Resource::waits_for_new_graph`].
    fn waits_for_new_graph(&self) -> bool;
    /// See [`Resource::runs_last`].
    fn runs_last(&self) -> bool;
    /// See [`Resource::passes_refresh`].
    fn passes_refresh(&self) -> bool;
    /// See [`Resource::check_effect`].
    fn check_effect(&self) -> CheckEffect;
    /// See [`Resource::validate_draft`].
    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>>;
    /// Whether both are of the same kind and equal in every parameter.
    fn equals(&self, other: &dyn DynResource) -> bool;
}

impl PartialEq for dyn DynResource {
    fn eq(&self, other: &Self) -> bool {
        self.equals(other)
    }
}

/// The drift of a resource that wraps another one.
impl Drift for Box<dyn PendingRepair> {
    fn content_change(&self) -> Option<ContentChange> {
        (**self).content_change()
    }

    fn undo_refusal(&self) -> Option<&'static str> {
        (**self).undo_refusal()
    }

    fn package_overlap(&self) -> PackageOverlap {
        (**self).package_overlap()
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        (**self).planned_effects()
    }
}

struct BoundDrift<R: Resource> {
    resource: Arc<R>,
    drift: R::Drift,
}

impl<R: Resource> Display for BoundDrift<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Display::fmt(&self.drift, f)
    }
}

impl<R: Resource> Debug for BoundDrift<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Debug::fmt(&self.drift, f)
    }
}

impl<R: Resource> PendingRepair for BoundDrift<R> {
    fn content_change(&self) -> Option<ContentChange> {
        self.drift.content_change()
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.drift.planned_effects()
    }

    fn undo_refusal(&self) -> Option<&'static str> {
        self.drift.undo_refusal()
    }

    fn package_overlap(&self) -> PackageOverlap {
        self.drift.package_overlap()
    }

    fn apply(self: Box<Self>, context: ApplyContext) -> BoxedFuture<Result<Applied, Fault>> {
        Box::pin(async move { self.resource.apply(self.drift, &context).await })
    }
}

impl<R: Resource> DynResource for R {
    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        Resource::watch(self, signal)
    }

    fn check(
        self: Arc<Self>,
        context: CheckContext,
    ) -> BoxedFuture<Result<CheckResult<Box<dyn PendingRepair>>, Fault>> {
        Box::pin(async move {
            Ok(match Resource::check(&*self, &context).await? {
                CheckResult::Converged => CheckResult::Converged,
                CheckResult::Unknown(why) => CheckResult::Unknown(why),
                CheckResult::NotReady(what) => CheckResult::NotReady(what),
                CheckResult::Drifted(drift) => {
                    let repair: Box<dyn PendingRepair> = Box::new(BoundDrift { resource: self, drift });
                    CheckResult::Drifted(repair)
                }
            })
        })
    }

    fn refresh(self: Arc<Self>, context: ApplyContext) -> BoxedFuture<Result<Applied, Fault>> {
        Box::pin(async move { Resource::refresh(&*self, &context).await })
    }

    fn planned_refresh(&self) -> Option<&'static str> {
        Resource::planned_refresh(self)
    }

    fn installs_package(&self) -> bool {
        Resource::installs_package(self)
    }

    fn uses_shipped_things(&self) -> bool {
        Resource::uses_shipped_things(self)
    }

    fn waits_for_new_graph(&self) -> bool {
        Resource::waits_for_new_graph(self)
    }

    fn runs_last(&self) -> bool {
        Resource::runs_last(self)
    }

    fn passes_refresh(&self) -> bool {
        Resource::passes_refresh(self)
    }

    fn check_effect(&self) -> CheckEffect {
        Resource::check_effect(self)
    }

    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        Resource::validate_draft(self, draft)
    }

    fn equals(&self, other: &dyn DynResource) -> bool {
        (other as &dyn Any).downcast_ref::<R>().is_some_and(|other| self == other)
    }
}
