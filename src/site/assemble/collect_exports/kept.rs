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
pub(in crate::assemble) struct KeptExports {
    pub(in crate::assemble) items: Vec<CollectItem>,
    pub(in crate::assemble) by_vertex: HashMap<Id, Box<KeptExport>>,
}

pub(in crate::assemble) struct KeptExport {
    pub(in crate::assemble) exported: Id,
    pub(in crate::assemble) record: ValueBytes,
    pub(in crate::assemble) resource: AnyResource,
    pub(in crate::assemble) relations: ResourceRelations,
    pub(in crate::assemble) dropped_parameters: Vec<String>,
}

impl KeptExport {
    /// Whether building this export would give the same. A part that was told of secrets in its file cannot forget them.
    pub(in crate::assemble) fn is_for(&self, exported: &Id, record: &ValueBytes) -> bool {
        let was_marked = self.relations.edited_file.as_ref().is_some_and(|file| file.has_secrets.get().is_some());
        (&self.exported, &self.record) == (exported, record) && !was_marked
    }
}
