//! Warns if a resource manages a setting of sshd that has no effect. sshd uses the first value that it reads, and
//! distributions include their drop-ins at the top of its configuration.
//!
//! It wraps any resource that writes or edits a file there, and knows that resource only by its relations.

mod search;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, CheckContext, CheckResult, Drift, Fault, Purpose, Resource, ResourceTraits,
    ResourceWatch, Signal,
};
use mgmt_host::HostServices;

use crate::kind::BuiltResource;

use search::OverrideSearch;

/// Adds the warning to a resource that may manage settings of sshd. Returns any other resource as it is.
pub fn with_sshd_warning(mut built: BuiltResource, host: &Arc<HostServices>) -> BuiltResource {
    if let Some(search) = OverrideSearch::of(&built.relations, host) {
        built.resource = Arc::new(SshdResource { inner: built.resource, search });
    }
    built
}

/// The resource that [`with_sshd_warning`] was given.
pub(in crate::kinds) fn unwrapped(resource: &AnyResource) -> &AnyResource {
    (&**resource as &dyn Any).downcast_ref::<SshdResource>().map_or(resource, |wrapper| &wrapper.inner)
}

#[derive(Debug)]
struct SshdResource {
    inner: AnyResource,
    search: OverrideSearch,
}

impl PartialEq for SshdResource {
    /// The search follows from the inner resource.
    fn eq(&self, other: &Self) -> bool {
        self.inner.equals(&*other.inner)
    }
}

#[derive(Debug)]
struct SshdDrift {
    inner: Box<dyn PendingRepair>,
    /// In a plan: why the repair would have no effect.
    remark: Option<String>,
}

impl fmt::Display for SshdDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.inner)?;
        self.remark.as_ref().map_or(Ok(()), |remark| write!(f, "; {remark}"))
    }
}

impl Drift for SshdDrift {
    fn inner(&self) -> Option<&dyn Drift> {
        Some(&self.inner)
    }

    fn sensitive_text(&self) -> String {
        self.inner.sensitive_text()
    }
}

impl Resource for SshdResource {
    type Drift = SshdDrift;

    fn traits(&self) -> ResourceTraits {
        self.inner.traits()
    }

    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        self.inner.validate_draft(draft)
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let (own, task) = self.inner.watch(signal)?.into_parts();
        let guard = Box::new((own, self.search.watch(signal)?));
        Ok(match task {
            Some(task) => ResourceWatch::Both(guard, task),
            None => ResourceWatch::Guard(guard),
        })
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<SshdDrift>, Fault> {
        let result = Arc::clone(&self.inner).check(context.clone()).await?;
        let found = match &result {
            CheckResult::Converged => self.search.present().await?,
            CheckResult::Drifted(_) if context.purpose != Purpose::Converge => self.search.planned().await?,
            _ => None,
        };
        Ok(match (result, found) {
            (CheckResult::Converged, Some(found)) => match found.changed_by(context) {
                Some(resource) => CheckResult::Unknown(format!("{resource} would change first")),
                None => CheckResult::Deferred(found.deferral()),
            },
            (result, found) => {
                let remark = found.filter(|found| found.changed_by(context).is_none()).map(|found| found.text);
                result.map(|inner| SshdDrift { inner, remark })
            }
        })
    }

    async fn apply(&self, drift: SshdDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let applied = drift.inner.apply(context.clone()).await?;
        let done = match &applied {
            Applied::Deferred { .. } => return Ok(applied),
            Applied::Changed { summary, .. } => Some(summary.to_string()),
            Applied::Unchanged => None,
        };
        Ok(self.search.present().await?.map_or(applied, |found| Applied::Deferred { deferral: found.deferral(), done }))
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        Arc::clone(&self.inner).refresh(context.clone()).await
    }
}
