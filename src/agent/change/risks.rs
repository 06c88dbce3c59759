//! What a plan means for its verification and its rollback.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::{Graph, Id};
use mgmt_host::HostServices;
use mgmt_resources::kind::ResourceRelations;
use serde::{Deserialize, Serialize};

use super::unloaded_files::{UnloadedFile, unloaded_files};
use crate::plan::Plan;
use crate::prune::{AccessChanges, AccessReview};
use crate::service::index::{HostIndex, StoredId};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PlanRisks {
    pub access: AccessReview,
    /// The resources that are already failing.
    pub failing: BTreeSet<String>,
    /// The changes that a rollback would not undo.
    pub irreversible: BTreeSet<StoredId>,
    /// Whether the plan only writes files, and none that a login or the start of the agent depends on.
    pub only_changes_files: bool,
}

fn concerns_agent(path: &Path) -> bool {
    path.starts_with("/etc/systemd") || path.iter().any(|part| part.as_encoded_bytes().starts_with(b"mgmt"))
}

impl PlanRisks {
    /// `plan` is that of `graph`, which may be a part of `whole`. `relations` belong to the vertices of `whole`. Blocks.
    pub fn of(
        (plan, graph): (&Plan, &Graph),
        (whole, relations): (&Graph, &[ResourceRelations]),
        access: &AccessChanges,
        failing: &BTreeSet<Id>,
        host: &Arc<HostServices>,
    ) -> Self {
        let changing = plan.changing(graph);
        let access = access.review(&changing, failing, whole, relations, host);
        let mut irreversible = BTreeSet::new();
        let mut only_changes_files = !access.needs_login_test;
        for id in changing {
            let Some(relations) = whole.number(id).and_then(|number| relations.get(number)) else { continue };
            if !relations.traits.is_reversible && !plan.is_restorable(graph, id) {
                irreversible.insert(StoredId(id.clone()));
            }
            only_changes_files &= relations.traits.writes_contents() && !relations.written_paths().any(concerns_agent);
        }
        Self { access, failing: failing.iter().map(Id::to_string).collect(), irreversible, only_changes_files }
    }
}

/// A mistake in a file that nothing loads would pass verification, and strike at the next restart.
pub fn unloaded_warnings(changing: &[&Id], index: &HostIndex, host: &HostServices) -> Vec<String> {
    let warning = |UnloadedFile { file, reader, .. }| {
        format!(
            "{file} does not notify {reader}, so its change takes effect only at the next restart, unverified. Add `notify` before you apply it"
        )
    };
    unloaded_files(&changing.iter().copied().cloned().collect(), index, &host.machine)
        .into_iter()
        .map(warning)
        .collect()
}
