//! Which entry of the mesh a `kv` of the second format writes. Each entry has one resource, and an announcement is
//! withdrawn when its resource goes.

use mgmt_resources::kind::BuiltResource;
use mgmt_resources::traits::Subject;

use crate::assemble::model::{DeclaredResource, GraphFormat};
use crate::exports::GraphExchange;

/// A key, or this host's entry in a map.
pub(super) struct MeshEntry {
    name: String,
    is_mapped: bool,
    value: Option<String>,
}

impl MeshEntry {
    pub(super) fn of(declared: &DeclaredResource<'_>) -> Option<Self> {
        if declared.info.traits.subject != Subject::MeshKey
            || declared.format != GraphFormat::Second
            || declared.note.is_placeholder
        {
            return None;
        }
        let mut params = declared.params.clone();
        let name = params.non_empty_text("key").unwrap_or_else(|| declared.id.name.to_string());
        Some(Self { name, is_mapped: params.bool("mapped") == Some(true), value: params.text("value") })
    }

    pub(super) fn record(
        self,
        declared: &DeclaredResource<'_>,
        built: &mut BuiltResource,
        exchange: &mut GraphExchange,
    ) {
        let label = if self.is_mapped { "this host's entry in the map" } else { "the key" };
        built.relations.exclusive_name = Some(format!("{label} {}", self.name));
        let entries =
            if self.is_mapped { exchange.announcements.get_or_insert_default() } else { &mut exchange.written_keys };
        entries.insert(self.name, self.value.filter(|_| !declared.note.is_incomplete));
    }
}
