//! Follows changes of the known exports without assembling the graph again, where the result is the same: most changes
//! in a large mesh concern other hosts, and most others only give a collected resource new contents.

use std::fmt;
use std::sync::Arc;

use mgmt_consensus::mutant::{self, Mutant};
use mgmt_engine::dyn_resource::AnyResource;
use mgmt_engine::graph::Graph;
use mgmt_engine::id::Id;
use mgmt_host::HostServices;
use mgmt_resources::kind::ResourceRelations;
use mgmt_store::Key;

use crate::assemble::builder::VertexBuilder;
use crate::assemble::claims::Claims;
use crate::assemble::collect::CollectItem;
use crate::assemble::collect_exports::{BuiltExport, ExportCandidate, ExportSource};
use crate::assemble::options::AssembleOptions;
use crate::known_exports::KnownExports;

/// What one graph collects, and the exports that it reflects.
#[derive(Default)]
pub struct Collection {
    pub(super) known: KnownExports,
    pub(super) items: Vec<CollectItem>,
    /// `None` if each change of a collected export needs a new graph.
    pub(super) claims: Option<Claims>,
}

impl fmt::Debug for Collection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Collection").field(&self.items).finish()
    }
}

impl Collection {
    /// The vertices of `graph`, by number, that get another resource with the exports of `now`, and the collection after
    /// that. `None` if more than that may change, so that the graph has to be assembled again.
    #[must_use]
    pub fn follow(
        mut self,
        graph: &Graph,
        now: &KnownExports,
        options: &AssembleOptions,
        host: &Arc<HostServices>,
    ) -> Option<(Self, Vec<(usize, AnyResource)>)> {
        let KnownExports { mesh, view, earlier, unconfirmed, may_be_old, gone } =
            std::mem::replace(&mut self.known, now.clone());
        if (mesh, view.kinds(), &earlier) != (now.mesh, now.view.kinds(), &now.earlier)
            || (unconfirmed, may_be_old, &gone) != (now.unconfirmed, now.may_be_old, &now.gone)
        {
            return None;
        }
        let (builder, mut changed) = (VertexBuilder { options, known_exports: now, host }, Vec::new());
        for key in view.differing_keys(&now.view) {
            let versions = [&view, &now.view].map(|view| view.get(key).map(|value| &**value));
            self.follow_export(graph, &builder, (key, versions), &mut changed)?;
        }
        changed.sort_by_key(|(number, _)| *number);
        Some((self, changed))
    }

    fn follow_export(
        &mut self,
        graph: &Graph,
        builder: &VertexBuilder<'_>,
        (key, [before, now]): (&Key, [Option<&[u8]>; 2]),
        changed: &mut Vec<(usize, AnyResource)>,
    ) -> Option<()> {
        // Other keys are in a view only because an expression reads them.
        let ((kind, name), host) = key.export().zip(key.host())?;
        // The file of this host counts, not what it has published.
        if host == builder.options.hostname {
            return Some(());
        }
        let id = &Id::new(kind, name);
        let candidate = |record| ExportCandidate { host, id, source: ExportSource::StoredRecord(record) };
        for (index, item) in candidate(&[]).matching_items(&self.items).iter().enumerate() {
            let [before, now] = [before?, now?].map(|record| candidate(record).build(builder, item, index > 0).ok());
            let (before, now) = (before?, now?);
            let number = graph.number(&now.declared.id)?;
            let claims = self.claims.as_mut().filter(|_| differ_only_in_contents(&before, &now))?;
            claims.change_contents(&now.declared.id, &now.built.relations).then_some(())?;
            if !now.built.resource.equals(&*graph.vertices()[number].resource)
                && !mutant::is(Mutant::ChangedExportIgnored)
            {
                changed.push((number, now.built.resource));
            }
        }
        Some(())
    }
}

/// Whether edges, purges, the index and all reports are the same for both.
fn differ_only_in_contents(before: &BuiltExport, now: &BuiltExport) -> bool {
    let without_contents = |export: &BuiltExport| {
        let relations = &export.built.relations;
        (relations.edits.is_some(), ResourceRelations { edits: None, ..relations.clone() })
    };
    // Such a resource is built with the paths of the whole graph.
    !now.built.relations.manages_members
        && (&before.declared.meta, &before.dropped_parameters) == (&now.declared.meta, &now.dropped_parameters)
        && before.declared.digest == now.declared.digest
        && without_contents(before) == without_contents(now)
}
