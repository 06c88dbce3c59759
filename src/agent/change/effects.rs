//! What a plan means for its verification and its rollback.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_engine::{Graph, Id};
use mgmt_host::HostServices;
use mgmt_resources::kind::ResourceRelations;
use serde::{Deserialize, Serialize};

use super::unloaded_files::{UnloadedFile, unloaded_files};
use crate::service::index::{HostIndex, StoredId};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PlannedEffects {
    /// The changes that a rollback would not undo.
    pub irreversible: BTreeSet<StoredId>,
    /// Whether the plan only writes files, and none that the agent needs in order to start.
    pub only_changes_files: bool,
}

fn concerns_agent(path: &Path) -> bool {
    path.starts_with("/etc/systemd") || path.iter().any(|part| part.as_encoded_bytes().starts_with(b"mgmt"))
}

impl PlannedEffects {
    pub fn of(changing: &[&Id], graph: &Graph, relations: &[ResourceRelations]) -> Self {
        let mut effects = Self { irreversible: BTreeSet::new(), only_changes_files: true };
        for id in changing {
            let Some(relations) = graph.number(id).and_then(|number| relations.get(number)) else { continue };
            if !relations.traits.is_reversible {
                effects.irreversible.insert(StoredId((*id).clone()));
            }
            effects.only_changes_files &=
                relations.traits.writes_contents() && !relations.written_paths().any(concerns_agent);
        }
        effects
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
