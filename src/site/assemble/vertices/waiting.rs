//! The resource that takes the place of one whose value is not there yet. What comes after it waits. A file is still
//! repaired to its last version.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::reason::Deferral;
use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckResult, Fault, Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kind::{BuiltResource, DependencyKey, ParamValue, ResourceRelations};
use mgmt_resources::traits::Subject;

use crate::assemble::model::DeclaredResource;

#[derive(Debug, PartialEq)]
struct WaitingResource {
    reason: Deferral,
    last_version: Option<AnyResource>,
}

impl Resource for WaitingResource {
    type Drift = Box<dyn PendingRepair>;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits { placeholder_reason: Some(self.reason.reason), ..ResourceTraits::PROVABLE }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        self.last_version.as_ref().map_or(Ok(ResourceWatch::Nothing), |last| last.watch(signal))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<Self::Drift>, Fault> {
        if let Some(last) = &self.last_version
            && let drifted @ CheckResult::Drifted(_) = Arc::clone(last).check(context.clone()).await?
        {
            return Ok(drifted);
        }
        Ok(CheckResult::Deferred(self.reason.clone()))
    }

    async fn apply(&self, drift: Self::Drift, context: &ApplyContext) -> Result<Applied, Fault> {
        let done = match drift.apply(context.clone()).await? {
            Applied::Changed { summary, .. } | Applied::Noted(summary) => Some(summary.into_owned()),
            Applied::Unchanged | Applied::Deferred { .. } => None,
        };
        Ok(Applied::Deferred { deferral: self.reason.clone(), done })
    }
}

/// The paths that a resource makes. They are known even if it cannot be built.
pub(super) fn known_paths(declared: &DeclaredResource<'_>) -> Vec<PathBuf> {
    declared
        .params
        .iter()
        .filter_map(|parameter| match parameter {
            ("path" | "creates", ParamValue::Text(path)) if path.starts_with('/') => {
                Some(normalize_path(Path::new(path)))
            }
            _ => None,
        })
        .collect()
}

/// `built` is the last version, or the resource as far as it is known. Its place in the order stays, and no purge
/// removes its paths.
pub(super) fn waiting(
    declared: &mut DeclaredResource<'_>,
    built: Option<BuiltResource>,
    paths: Vec<PathBuf>,
    reason: Deferral,
) -> BuiltResource {
    let (resource, relations) = built.map(|built| (built.resource, built.relations)).unzip();
    let mut relations = relations.unwrap_or_else(|| {
        let made = paths.iter().filter(|_| declared.info.traits.subject != Subject::FilePart);
        ResourceRelations { provides: made.cloned().map(DependencyKey::Path).collect(), ..ResourceRelations::default() }
    });
    // A command would run again, and a directory may have unknown members.
    let is_repaired =
        !declared.note.is_incomplete && declared.info.traits.writes_contents() && !relations.manages_members;
    if !is_repaired {
        (relations.purges, relations.manages_members, relations.edits, relations.edited_file) =
            (None, false, None, None);
        relations.shares_directory = false;
        relations.uses.extend(paths);
        declared.meta.sema.clear();
    }
    let resource = WaitingResource { reason, last_version: resource.filter(|_| is_repaired) };
    BuiltResource { resource: Arc::new(resource), relations, warnings: Vec::new() }
}
