//! The resource that takes the place of an excepted one that is notified. Its refresh stays pending for a later run.

use std::sync::Arc;

use mgmt_engine::dyn_resource::PendingRepair;
use mgmt_engine::graph::Vertex;
use mgmt_engine::graph::meta::Meta;
use mgmt_engine::reason::Reason;
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Fault, ReportedOnly, Resource, ResourceTraits,
};

#[derive(Debug, PartialEq)]
struct LeftOutResource;

impl Resource for LeftOutResource {
    type Drift = Box<dyn PendingRepair>;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { placeholder_reason: Some(Reason::ReportedOnlyWarning), ..ResourceTraits::DEFAULT }
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Self::Drift>, Fault> {
        Ok(match context.refresh_pending {
            true => CheckResult::reported_only(
                ReportedOnly::Warning,
                "--except leaves it out, so its refresh waits for a later run",
            ),
            false => CheckResult::Converged,
        })
    }

    async fn apply(&self, _drift: Self::Drift, _context: &ApplyContext) -> Result<Applied, Fault> {
        Ok(Applied::Unchanged)
    }
}

pub(super) fn stand_in(vertex: &Vertex) -> Vertex {
    Vertex::new(vertex.id.clone(), Arc::new(LeftOutResource), Meta::default())
}
