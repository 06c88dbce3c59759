//! The resource that takes the place of one with a key that must not be ignored. It changes nothing and always fails,
//! so that what depends on it is blocked.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use mgmt_engine::reason::Reason;
use mgmt_engine::resource::{Applied, ApplyContext, CheckContext, CheckResult, Drift, Fault, Resource, ResourceTraits};
use mgmt_resources::kind::{BuiltResource, ResourceRelations};

#[derive(Debug, PartialEq, Eq)]
struct RejectedResource {
    reason: String,
}

/// The drift of a rejected resource. It has no values.
#[derive(Debug)]
struct NoDrift(Infallible);

impl fmt::Display for NoDrift {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {}
    }
}

impl Drift for NoDrift {}

impl Resource for RejectedResource {
    type Drift = NoDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { placeholder_reason: Some(Reason::UnknownKey), ..ResourceTraits::DEFAULT }
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<NoDrift>, Fault> {
        Err(Fault::new(self.reason.clone()).with_reason(Reason::UnknownKey))
    }

    async fn apply(&self, drift: NoDrift, _: &ApplyContext) -> Result<Applied, Fault> {
        match drift.0 {}
    }
}

/// A resource that fails for these reasons. It keeps the relations of the one that it replaces, so that its place in
/// the order stays, and no purge removes what is there.
pub(super) fn rejected(reasons: &[String], relations: ResourceRelations) -> BuiltResource {
    let reason = format!("not applied: {}", reasons.join("; "));
    BuiltResource {
        resource: Arc::new(RejectedResource { reason }),
        relations: ResourceRelations { purges: None, ..relations },
        warnings: Vec::new(),
    }
}
