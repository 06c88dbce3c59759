//! What the agent knows about the result of a site that was handed to it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_base::verdict::{Consumer, Grade, HealthFacts, ResourceFacts, verdict};
use mgmt_engine::Id;
use mgmt_engine::report::VertexState;
use mgmt_host::system::paths::normalize_path;
use tokio::task::block_in_place;

use super::AgentControlHandler;
use crate::handover::applies::FinalReport;
use crate::run_result::{RunEnding, RunResult};

impl AgentControlHandler {
    /// The paths that the graph manages within a directory, relative to it. Parents come first.
    pub(super) fn managed_paths_in(&self, site: &Path) -> Vec<PathBuf> {
        let index = self.records.index();
        let site = normalize_path(site);
        let paths = index.resources.iter().flat_map(|resource| &resource.paths);
        let inside: BTreeSet<_> = paths.filter_map(|path| path.strip_prefix(&site).ok()).collect();
        inside.into_iter().map(Path::to_owned).collect()
    }

    /// The path of the agent's own graph relative to a directory, if it is a file there.
    pub(in crate::run) fn running_graph_in(&self, site: &Path) -> Option<PathBuf> {
        let graph = normalize_path(self.deploys.own_graph.lock().source.file()?);
        graph.strip_prefix(normalize_path(site)).ok().filter(|_| graph.is_file()).map(Path::to_owned)
    }

    /// Unlike a single run, an agent waits forever for a missing disk or a flapping resource. Waiting is not work, and
    /// neither is what the resources in `given_up` do.
    pub(in crate::run) fn has_work(&self, given_up: &BTreeMap<Id, String>) -> bool {
        let is_running = || self.engine.working().iter().any(|(id, _)| !given_up.contains_key(id));
        let is_due =
            |it: &ResourceFacts| it.waits_for.is_empty() && !given_up.keys().any(|id| id.to_string() == it.name);
        let is_awaited = || verdict(&self.health(), Consumer::Run).resources_with(Grade::Waits).any(is_due);
        let is_busy = !self.engine.is_settled() && (is_running() || is_awaited());
        // The graph may just have made a file that it reads.
        is_busy || (self.refusal().is_none() && block_in_place(|| self.records.index().inputs.has_arrival()))
    }

    /// The command measures the duration itself. Blocks.
    pub(in crate::run) fn final_report(&self, ending: RunEnding) -> FinalReport {
        let vertices = self.snapshot().vertices;
        let health = HealthFacts::new(self.conditions(), &vertices);
        let verdict = verdict(&health, Consumer::Run);
        let of_host = verdict.conditions.iter().filter(|(grade, _)| *grade >= Grade::Unmet);
        let unmet = verdict.resources_with(Grade::Unmet).filter(|it| it.state != VertexState::Blocked);
        let name = self.engine.graph_size().0;
        FinalReport {
            obstacles: of_host.map(|(_, it)| it.to_string()).chain(unmet.map(ToString::to_string)).collect(),
            result: RunResult::new(&name, (ending, Duration::ZERO), &vertices, &health, self.remnants()),
        }
    }
}
