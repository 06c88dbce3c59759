//! Finds the resources that `mgmt undo` or `mgmt edit` paused, and whose declarations a new site changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use mgmt_agent::handover::have_same_contents;
use mgmt_agent::kinds::KINDS;
use mgmt_agent::service::index::{HostIndex, StoredId};
use mgmt_agent::service::pauses::HostPause;
use mgmt_agent::settings::GraphSource;
use mgmt_base::failure::Failure;
use mgmt_engine::{Graph, Id};
use mgmt_host::HostServices;
use mgmt_resources::kind::{DependencyKey, ResourceRelations};
use mgmt_site::assemble::{self, AssembleOptions, GraphSite, KnownExports};

use crate::cli::args::SiteReplacement;
use crate::cli::graph::source;

/// The graph that the agent runs.
pub(super) struct RunningDeclarations<'r> {
    /// `None` if there is none to compare with.
    graph: Option<Graph>,
    replacement: &'r SiteReplacement,
}

impl<'r> RunningDeclarations<'r> {
    /// `options` are those of the copy.
    pub(super) fn read(
        replacement: &'r SiteReplacement,
        options: &AssembleOptions,
        exports: &KnownExports,
        host: &Arc<HostServices>,
    ) -> Result<Self, Failure> {
        let Some(path) = replacement.running_graph.as_ref().map(|graph| replacement.site.join(graph)) else {
            return Ok(Self { graph: None, replacement });
        };
        let mut own = source::assemble_options(&GraphSource::File(path.clone()), &options.hostname)?;
        own.site.clone_from(&options.site);
        own.site.later_move = None;
        let graph = assemble::assemble(&mut GraphSite::open(&path), &own, exports, KINDS, host).graph;
        Ok(Self { graph, replacement })
    }

    /// `index`, `graph` and `relations` are those of the copy. An earlier unattended apply may have made the correction.
    pub(super) fn corrected(
        &self,
        pauses: &[HostPause],
        index: &HostIndex,
        graph: &Graph,
        relations: &[ResourceRelations],
    ) -> BTreeSet<StoredId> {
        let mut corrected = BTreeSet::new();
        for pause in pauses.iter().filter(|pause| pause.awaits_correction) {
            let covered = pause.covered(index).into_iter().map(|resource| &resource.id);
            let is_corrected = |id: &&StoredId| pause.corrected.contains(id) || self.differs(&id.0, graph, relations);
            corrected.extend(covered.filter(is_corrected).cloned());
        }
        corrected
    }

    fn differs(&self, id: &Id, graph: &Graph, relations: &[ResourceRelations]) -> bool {
        let (Some(running), Some(number)) = (&self.graph, graph.number(id)) else { return false };
        let before = running.number(id).map(|number| running.vertices()[number].declaration);
        let has_other_source = |key: &DependencyKey| {
            let DependencyKey::Path(source) = key else { return false };
            let relative = source.strip_prefix(&self.replacement.copy);
            relative.is_ok_and(|relative| !have_same_contents(source, &self.replacement.site.join(relative)))
        };
        before != Some(graph.vertices()[number].declaration) || relations[number].wants.iter().any(has_other_source)
    }
}
