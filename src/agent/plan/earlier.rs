//! What earlier runs have left to a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use mgmt_base::failure::Failure;
use mgmt_engine::failed_repairs::FailedRepairs;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::CheckEffect;
use mgmt_engine::runner::Engine;
use mgmt_engine::{Graph, Id, Vertex};
use mgmt_mesh::messages::printable;
use mgmt_resources::traits::Subject;

use super::predict::PlannedResult;
use crate::content_hash::ContentHash;
use crate::kinds::{is_command, subject_of};
use crate::service::pending_refreshes::{PendingRefreshFile, RefreshOwner};
use crate::service::unfinished::{UnfinishedFile, edited_failures};

/// Whether a running agent knows better than a check that this resource is OK, as long as it is unchanged. The agent
/// does not run a command or send a message again, keeps testing a condition, and alone can read the mesh's store.
pub fn takes_agents_answer(graph: &Graph, vertex: &Vertex) -> bool {
    is_command(graph, &vertex.id)
        || vertex.resource.traits().check_effect == CheckEffect::Observes
        || subject_of(&vertex.id) == Subject::MeshKey
        || vertex.id.kind.as_str() == "msg"
}

/// Equal in the agent and in another process if the resource is unchanged.
pub fn agent_fingerprint(vertex: &Vertex) -> ContentHash {
    ContentHash::of(format!("{:?}", (&vertex.id, vertex.declaration, &vertex.meta, vertex.gates.declared().count())))
}

#[derive(Debug, Default)]
pub struct EarlierRuns {
    /// The refreshes that are still due.
    pub refreshes: BTreeSet<Id>,
    pub failures: FailedRepairs,
    /// The vertices that a running engine has in the same form. `None` without such an engine.
    pub kept: Option<BTreeSet<Id>>,
    /// The unchanged vertices that count as OK unless they are refreshed: see [`takes_agents_answer`].
    pub settled: BTreeSet<Id>,
    /// Whether the changes would be those of a trial.
    pub has_restore_point: bool,
}

impl EarlierRuns {
    /// Reads what the state directory of a host holds for this graph, which stands for `owners`. Every plan starts
    /// from this. An agent passes its `engine`, which also knows what could not be stored.
    ///
    /// # Errors
    /// The file of failed repairs is unreadable or too new.
    pub fn load(
        directory: &Path,
        owners: &[RefreshOwner],
        graph: &Graph,
        engine: Option<&Engine>,
    ) -> Result<Self, Failure> {
        let contains = |id: &Id| graph.number(id).is_some();
        // Finished refreshes are removed from the file with a delay.
        engine.inspect(|engine| engine.flush());
        let file = PendingRefreshFile::in_directory(directory);
        let mut refreshes: BTreeSet<_> = owners.iter().flat_map(|owner| file.load(owner.clone(), contains)).collect();
        refreshes.extend(engine.into_iter().flat_map(Engine::pending_refreshes).filter(contains));
        let failures = match engine {
            Some(engine) => engine.failed_repairs(),
            None => UnfinishedFile::in_directory(directory).read()?,
        };
        Ok(Self { refreshes, failures, ..Self::default() })
    }

    pub(super) fn is_unfinished(&self, vertex: &Vertex) -> bool {
        self.failures.get(&vertex.id, vertex.declaration).is_some_and(|entry| entry.aftermath.doubts_check())
    }

    /// Whether a failed repair of the vertex has yet to notify its successors.
    pub(super) fn owes_refreshes(&self, vertex: &Vertex) -> bool {
        self.failures.of(&vertex.id).any(|(_, entry)| entry.owes_refreshes) && !vertex.is_stand_in()
    }

    /// Corrects a result that is right only because a failed repair has left something behind.
    pub(super) fn correct_for_failed_repair(&self, vertex: &Vertex, result: PlannedResult) -> PlannedResult {
        match self.failures.get(&vertex.id, vertex.declaration) {
            Some(own) if self.is_unfinished(vertex) && result.is_quiet() => {
                PlannedResult::Deferred(Deferral::new(Reason::Unfinished, own.unfinished_text(&vertex.id)))
            }
            _ => result,
        }
    }

    /// Names the resources that may be right only by what an earlier declaration has left behind.
    pub(super) fn warnings(&self, graph: &Graph, results: &[PlannedResult]) -> Vec<String> {
        let mut warnings = BTreeMap::new();
        for (old, entry, number) in edited_failures(&self.failures, graph) {
            let id = &graph.vertices()[number].id;
            let is_new = self.kept.as_ref().is_some_and(|kept| !kept.contains(id));
            let is_right = results[number] == PlannedResult::Ok && !graph.vertices()[number].is_stand_in();
            if is_right && (entry.owes_refreshes || is_new) {
                let quoted = mgmt_host::shell::quoted(&old.to_string());
                let [id, fault, quoted] = [&id.to_string(), &entry.fault, &quoted].map(|text| printable(text));
                let text = format!(
                    "{id} counts as ok and will not run, but an earlier declaration failed partway ({fault}). If no \
                     run has succeeded since, remove what the failed run left behind, such as the `creates` path. To \
                     accept the current state and clear this warning, run `mgmt confirm {quoted}` on the host"
                );
                warnings.insert(old, text);
            }
        }
        warnings.into_values().collect()
    }
}
