//! What the agent knows about the site that it runs, for `mgmt apply` with and without `--agent`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_base::control::host::EnforcedGraph;
use mgmt_base::verdict::{Consumer, Grade, ResourceFacts, verdict};
use mgmt_engine::Id;
use mgmt_engine::report::VertexState;
use mgmt_host::system::paths::normalize_path;
use tokio::task::block_in_place;

use super::AgentControlHandler;
use crate::change::failing_services::waits_for_systemd;
use crate::handover::applies::FinalReport;
use crate::kinds::is_command;
use crate::run_result::{RunEnding, RunResult};
use crate::service::index::IndexedResource;

impl AgentControlHandler {
    /// The paths that the graph manages within a directory, relative to it. Parents come first.
    pub(super) fn managed_paths_in(&self, site: &Path) -> Vec<PathBuf> {
        let index = self.records.index();
        let site = normalize_path(site);
        let paths = index.resources.iter().flat_map(|resource| &resource.paths);
        let inside: BTreeSet<_> = paths.filter_map(|path| path.strip_prefix(&site).ok()).collect();
        inside.into_iter().map(Path::to_owned).collect()
    }

    /// The path of the agent's own graph relative to a directory, if it exists there.
    pub(in crate::run) fn running_graph_in(&self, site: &Path) -> Option<PathBuf> {
        let graph = normalize_path(self.deploys.own_graph.lock().source.file()?);
        graph.strip_prefix(normalize_path(site)).ok().filter(|_| graph.exists()).map(Path::to_owned)
    }

    /// Unlike a single run, an agent waits forever for a missing disk or a flapping resource. Waiting is not work, and
    /// neither is what the resources in `given_up` do.
    pub(in crate::run) fn has_work(&self, given_up: &BTreeSet<Id>) -> bool {
        let is_running = || self.engine.working().iter().any(|(id, _)| !given_up.contains(id));
        let is_due =
            |it: &ResourceFacts| it.waits_for.is_empty() && !given_up.iter().any(|id| id.to_string() == it.name);
        let is_awaited = || verdict(&self.health(), Consumer::Run).resources_with(Grade::Waits).any(is_due);
        let is_busy = !self.engine.is_settled() && (is_running() || is_awaited());
        // The graph may just have made a file that it reads.
        is_busy || (self.refusal().is_none() && block_in_place(|| self.records.index().inputs.has_arrival()))
    }

    /// The command measures the duration itself. Blocks.
    pub(in crate::run) fn final_report(&self, ending: RunEnding) -> FinalReport {
        let vertices = self.snapshot().vertices;
        let health = self.health_of(&vertices);
        let verdict = verdict(&health, Consumer::Run);
        let of_host = verdict.conditions.iter().filter(|(grade, _)| *grade >= Grade::Unmet);
        let unmet = verdict.resources_with(Grade::Unmet).filter(|it| it.state != VertexState::Blocked);
        let name = self.engine.graph_size().0;
        let mut result = RunResult::new(&name, (ending, Duration::ZERO), &vertices, &health, self.remnants());
        // The apply did not wait for a service that had crashed before it.
        result.is_stuck |= ending == RunEnding::Finished && health.resources.iter().any(waits_for_systemd);
        FinalReport {
            obstacles: of_host.map(|(_, it)| it.to_string()).chain(unmet.map(ToString::to_string)).collect(),
            result,
        }
    }
}

/// The agent's answer to a plain `mgmt apply`.
pub(super) fn enforced_graph(control: &AgentControlHandler) -> EnforcedGraph {
    let index = control.records.index();
    let graph = control.engine.graph();
    let is_enforcing = !control.host.noop;
    let vertices = control.snapshot_where(|it| is_enforcing && it.state.is_right() && it.reason.is_none()).vertices;
    let enforced = vertices.iter().map(|vertex| &vertex.id).filter(|id| {
        let is_noop = graph.number(id).is_none_or(|number| graph.vertices()[number].meta.noop);
        !is_noop && !control.pauses.is_paused(id) && !is_command(&graph, id)
    });
    let own_graph = control.deploys.own_graph.lock().source.file().map(Into::into);
    EnforcedGraph {
        graph: own_graph.filter(|_| control.deploys.state().active().is_none()),
        is_service: control.host.is_service,
        resources: enforced.map(|id| (id.to_string(), index.get(id).and_then(IndexedResource::subject_key))).collect(),
    }
}
