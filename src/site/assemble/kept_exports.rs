//! The collected files and parts of files of the last assembly. When one export comes or goes, the others are not decoded
//! and built again. Other kinds are not kept, because they look at the host while they are built.

use foldhash::HashMap;
use mgmt_engine::dyn_resource::AnyResource;
use mgmt_engine::id::Id;
use mgmt_resources::kind::ResourceRelations;
use mgmt_store::ValueBytes;

use crate::assemble::collect::CollectItem;

/// They stay valid while the `collect` items are the same.
#[derive(Default)]
pub(super) struct KeptExports {
    pub(super) items: Vec<CollectItem>,
    pub(super) by_vertex: HashMap<Id, Box<KeptExport>>,
}

pub(super) struct KeptExport {
    pub(super) exported: Id,
    pub(super) record: ValueBytes,
    pub(super) resource: AnyResource,
    pub(super) relations: ResourceRelations,
    pub(super) is_sensitive: bool,
    pub(super) dropped_parameters: Vec<String>,
}

impl KeptExport {
    /// Whether building this export would give the same. A part that was told of secrets in its file cannot forget them.
    pub(super) fn is_for(&self, exported: &Id, record: &ValueBytes) -> bool {
        let was_marked = self.relations.edited_file.as_ref().is_some_and(|file| file.has_secrets.get().is_some());
        (&self.exported, &self.record) == (exported, record) && (self.is_sensitive || !was_marked)
    }
}
