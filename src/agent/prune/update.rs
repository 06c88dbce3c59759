//! New contents for some resources of the running graph, whose things keep their names. The rest is not looked at.

use std::io;
use std::sync::Arc;

use mgmt_engine::{Graph, Vertex};
use mgmt_host::HostServices;
use mgmt_host::system::paths::RealPaths;
use mgmt_resources::kind::ResourceRelations;
use mgmt_resources::objects::ObjectRole;

use super::decide::{Described, HostView as _, Remnant, Verdict};
use super::described::own_objects;
use super::host_view::LocalView;
use super::ledger::{Entry, GraphNumber, Usage};
use super::ledger_file::OpenLedger;

/// Only the changed resources.
#[derive(Default)]
pub(super) struct ChangedResources {
    pub(super) graph: Graph,
    pub(super) relations: Vec<ResourceRelations>,
}

impl ChangedResources {
    pub(super) fn new(changed: Vec<(Vertex, ResourceRelations)>) -> Self {
        let mut update = Self::default();
        for (vertex, relations) in changed.into_iter().filter(|(vertex, _)| !vertex.is_stand_in()) {
            update.graph.add(vertex).expect("the vertices are of one graph");
            update.relations.push(relations);
        }
        update
    }

    pub(super) fn view<'a>(&'a self, host: &'a Arc<HostServices>) -> LocalView<'a> {
        LocalView::new(host, &self.graph, &self.relations)
    }

    /// Whether a verdict could change: the old or new contents may be what needs a remnant.
    pub(super) fn may_affect(&self, remnants: &[Remnant], host: &Arc<HostServices>) -> bool {
        let (view, mut real) = (self.view(host), RealPaths::default().for_managed_paths());
        let edited = self.relations.iter().flat_map(|it| &it.edited_file).map(|file| real.of_entry(&file.path));
        let edited = Vec::from_iter(edited);
        remnants.iter().any(|Remnant { graph, entry, verdict, .. }| {
            let Some(departure) = entry.departure(*graph) else { return false };
            matches!(verdict, Verdict::Prune | Verdict::Wait(_) | Verdict::Postponed(_))
                || matches!(&departure.usage, Some(Usage::Needed(by) | Usage::Covered(by)) if self.graph.number(&by.0).is_some())
                || entry.object.evidence.edited_file().is_some_and(|file| edited.iter().any(|it| it == file))
                || view.usage(entry).is_some()
        })
    }

    /// Loads their entries. `None` if one is missing, belongs to another resource, or has dropped a setting.
    pub(super) fn take_objects(
        &mut self,
        open: &mut OpenLedger,
        own: GraphNumber,
    ) -> io::Result<Option<Vec<Described>>> {
        let (mut real, mut described) = (RealPaths::default().for_managed_paths(), Vec::new());
        for (vertex, relations) in self.graph.vertices().iter().zip(&mut self.relations) {
            for mut object in own_objects(vertex, relations) {
                object.resolve(&mut real);
                open.load(&object.name)?;
                let is_own = |old: &&Entry| old.resource.0 == vertex.id && old.is_described_by(own);
                match open.ledger.entries.get(&object.name).filter(is_own) {
                    None if object.role != ObjectRole::Wanted => {}
                    Some(old) if old.object.settings == object.settings && old.dropped.is_empty() => {
                        described.push(Described { entry: Entry { object, ..old.clone() }, is_noop: vertex.meta.noop });
                    }
                    _ => return Ok(None),
                }
            }
        }
        Ok(Some(described))
    }
}
