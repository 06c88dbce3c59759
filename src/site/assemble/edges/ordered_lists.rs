//! Tells the engine about the `use` lists with `ordered: true`: where their modules end, and which refreshes wait.

use std::collections::{BTreeSet, HashSet};

use mgmt_engine::graph::{Edge, Graph, OrderedLists};
use mgmt_resources::kind::DependencyKey;
use mgmt_resources::traits::Subject;

use super::modules::ModuleEdges;
use crate::assemble::model::VertexTable;

/// Marks the checkpoints and handlers. The graph has to have all its edges.
///
/// A handler is a service that a list declares or notifies. With nested lists, it waits for the outermost one.
pub(in crate::assemble) fn mark_lists(graph: &mut Graph, vertices: &VertexTable, modules: &ModuleEdges) {
    if vertices.gaps.ordered_lists.is_empty() {
        return;
    }
    let subject = |number: usize| vertices.relations[number].traits.subject;
    let is_explicit_wait = |edge: &&Edge| {
        let leads_to_module_end = modules.is_only_generated(edge) && subject(edge.to) == Subject::Junction;
        !edge.automatic && !edge.notify && !edge.order_only && !leads_to_module_end
    };
    // What lists a service in `after` needs the refreshed service.
    let mut awaited: HashSet<_> = graph.edges().iter().filter(is_explicit_wait).map(|edge| edge.from).collect();
    awaited.extend(modules.written.iter().map(|(from, _)| *from));
    let is_handler = |edge: &&Edge| edge.notify && subject(edge.to) == Subject::Unit && !awaited.contains(&edge.to);
    let notifications: Vec<_> = graph.all_edges().filter(is_handler).collect();
    let mut lists = OrderedLists::default();
    for list in &vertices.gaps.ordered_lists {
        let ends: Vec<_> = list.ends.iter().filter_map(|end| graph.number(end)).collect();
        let Some(last) = ends.last().copied() else { continue };
        let ends = BTreeSet::from_iter(ends);
        let members: HashSet<_> =
            modules.generated.iter().filter(|(_, to)| ends.contains(to)).map(|(from, _)| *from).collect();
        for edge in notifications.iter().filter(|edge| members.contains(&edge.from) || members.contains(&edge.to)) {
            lists.handlers.entry(edge.to).or_insert(last);
        }
        lists.checkpoints.extend(ends);
    }
    let is_path = |key: &DependencyKey| matches!(key, DependencyKey::Path(_));
    let copiers =
        vertices.relations.iter().enumerate().filter(|(_, it)| it.owns.is_some() && it.wants.iter().any(is_path));
    lists.copiers = copiers.map(|(number, _)| number).collect();
    graph.set_lists(lists);
}
