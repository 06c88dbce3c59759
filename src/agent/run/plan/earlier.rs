//! What earlier runs have left to a plan.

use std::collections::BTreeSet;

use mgmt_engine::failed_repairs::FailedRepairs;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::{Id, Vertex};

use super::predict::PlannedResult;

#[derive(Debug, Default)]
pub struct EarlierRuns {
    /// The refreshes that are still due.
    pub refreshes: BTreeSet<Id>,
    pub failures: FailedRepairs,
    /// The vertices that a running engine has in the same form. `None` without such an engine.
    pub kept: Option<BTreeSet<Id>>,
    /// Those of them that it runs again only if they are refreshed.
    pub settled: BTreeSet<Id>,
    /// Whether the changes would be those of a trial.
    pub has_restore_point: bool,
}

impl EarlierRuns {
    pub(super) fn is_unfinished(&self, vertex: &Vertex) -> bool {
        self.failures.get(&vertex.id, vertex.declaration).is_some_and(|entry| entry.aftermath.doubts_check())
    }

    /// Whether a failed repair of the vertex has yet to notify its successors.
    pub(super) fn owes_refreshes(&self, vertex: &Vertex) -> bool {
        self.failures.of(&vertex.id).any(|(_, entry)| entry.owes_refreshes)
    }

    /// Corrects a result that is right only because a failed repair has left something behind.
    pub(super) fn doubt(&self, vertex: &Vertex, result: PlannedResult) -> PlannedResult {
        let is_new = self.kept.as_ref().is_some_and(|kept| !kept.contains(&vertex.id));
        let mut entries = self.failures.of(&vertex.id).map(|(_, entry)| entry);
        let other = entries.find(|entry| entry.aftermath.doubts_check() && (entry.owes_refreshes || is_new));
        let deferral = match (self.failures.get(&vertex.id, vertex.declaration), other) {
            (Some(own), _) if self.is_unfinished(vertex) && result.is_quiet() => {
                Deferral::new(Reason::Unfinished, own.unfinished_text(&vertex.id))
            }
            (None, Some(other)) if result == PlannedResult::Ok => {
                let text = format!(
                    "it counts as right, but an earlier declaration has failed halfway ({}). If that has left a \
                     marker, such as the path in `creates`, remove it first",
                    other.fault
                );
                Deferral::new(Reason::LeftAloneWarning, text)
            }
            _ => return result,
        };
        PlannedResult::Deferred(deferral)
    }
}
