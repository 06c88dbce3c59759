//! The object-safe form of [`Resource`], so that one graph can hold resources of many kinds.

use std::any::Any;
use std::fmt::{Debug, Display};
use std::path::Path;
use std::sync::Arc;

use crate::resource::{
    Applied, ApplyContext, BoxedFuture, CheckContext, CheckResult, Drift, Fault, Prefetch, Resource, ResourceTraits,
    ResourceWatch, Signal,
};

/// A resource of any kind.
pub type AnyResource = Arc<dyn DynResource>;

/// A drift and the resource that can repair it.
pub trait PendingRepair: Drift {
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
    /// See [`Resource::traits`].
    fn traits(&self) -> ResourceTraits;
    /// See [`Resource::validate_draft`].
    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>>;
    /// See [`Resource::prefetch`].
    fn prefetch(&self) -> Option<Prefetch>;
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
    fn sensitive_text(&self) -> String {
        (**self).sensitive_text()
    }

    fn inner(&self) -> Option<&dyn Drift> {
        Some(&**self)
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

impl<R: Resource> Drift for BoundDrift<R> {
    fn sensitive_text(&self) -> String {
        self.drift.sensitive_text()
    }

    fn inner(&self) -> Option<&dyn Drift> {
        Some(&self.drift)
    }
}

impl<R: Resource> PendingRepair for BoundDrift<R> {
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
            let result = Resource::check(&*self, &context).await?;
            Ok(result.map(|drift| -> Box<dyn PendingRepair> { Box::new(BoundDrift { resource: self, drift }) }))
        })
    }

    fn refresh(self: Arc<Self>, context: ApplyContext) -> BoxedFuture<Result<Applied, Fault>> {
        Box::pin(async move { Resource::refresh(&*self, &context).await })
    }

    fn traits(&self) -> ResourceTraits {
        Resource::traits(self)
    }

    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        Resource::validate_draft(self, draft)
    }

    fn prefetch(&self) -> Option<Prefetch> {
        Resource::prefetch(self)
    }

    fn equals(&self, other: &dyn DynResource) -> bool {
        (other as &dyn Any).downcast_ref::<R>().is_some_and(|other| std::ptr::eq(self, other) || self == other)
    }
}
