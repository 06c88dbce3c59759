//! Resolves the cycles that arise only from ordering modules.
//!
//! A resource that several modules declare runs with the earliest of them. A notification of a resource in an earlier
//! module becomes a [late one](Graph::notify_late). A graph without a cycle keeps all its edges.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use mgmt_engine::Id;
use mgmt_engine::graph::{Cycle, Edge, Graph};

use crate::assemble::automatic::reachable;
use crate::assemble::model::{EmptyModuleOrder, SkippedModuleOrder, VertexTable};

/// The origins of the dependencies in a graph with ordered modules, as pairs of vertex numbers.
#[derive(Default)]
pub(in crate::assemble) struct ModuleEdges {
    /// From the order of modules.
    pub(super) generated: HashSet<(usize, usize)>,
    /// From `after` of a resource, or from `edges`.
    pub(super) written: HashSet<(usize, usize)>,
}

impl ModuleEdges {
    /// Whether the order of modules is the only reason for an edge.
    pub(super) fn is_only_generated(&self, edge: &Edge) -> bool {
        let ends = (edge.from, edge.to);
        !edge.notify && self.generated.contains(&ends) && !self.written.contains(&ends)
    }

    /// Like [`Graph::finish`]. `duplicates` are the vertices with several declarations.
    pub(in crate::assemble) fn finish(
        &self,
        graph: &mut Graph,
        duplicates: &HashSet<usize>,
        optional: &[Edge],
    ) -> Result<Vec<Edge>, Cycle> {
        match graph.finish(optional) {
            Err(_) if !self.generated.is_empty() => {
                self.resolve_cycles(graph, duplicates)?;
                graph.finish(optional)
            }
            result => result,
        }
    }

    fn resolve_cycles(&self, graph: &mut Graph, duplicates: &HashSet<usize>) -> Result<(), Cycle> {
        // What would be a cycle without modules stays an error.
        let all = graph.take_edges();
        all.iter().filter(|edge| !self.is_only_generated(edge)).for_each(|edge| graph.insert_edge(*edge));
        graph.finish(&[])?;
        graph.take_edges();
        let awaited: HashSet<usize> = self.generated.iter().map(|(from, _)| *from).collect();
        let is_flexible = |edge: &Edge| match edge.notify {
            true => {
                let ends = (edge.from, edge.to);
                awaited.contains(&edge.to) && !self.generated.contains(&ends) && !self.written.contains(&ends)
            }
            false => self.is_only_generated(edge) && duplicates.contains(&edge.to),
        };
        let (mut flexible, fixed): (Vec<_>, Vec<_>) = all.into_iter().partition(is_flexible);
        fixed.into_iter().for_each(|edge| graph.insert_edge(edge));
        flexible.sort_by_key(|edge| edge.notify);
        for edge in graph.finish(&flexible)?.into_iter().filter(|edge| edge.notify) {
            graph.notify_late(edge.from, edge.to);
        }
        Ok(())
    }

    /// Adjusts the edges that leave the receivers of late notifications. The graph has to have all other edges.
    ///
    /// What depends on a receiver also waits for the notifiers where possible, and so sees the refreshed service. A failed
    /// service does not block the modules that lead to its notifiers, because their files may be what it needs to start.
    pub(in crate::assemble) fn order_around_receivers(&self, graph: &mut Graph) -> Result<(), Cycle> {
        let mut notifiers = BTreeMap::<usize, BTreeSet<usize>>::new();
        graph.late_notifications().iter().for_each(|edge| _ = notifiers.entry(edge.to).or_default().insert(edge.from));
        if notifiers.is_empty() {
            return Ok(());
        }
        let (mut edges, mut waits) = (graph.take_edges(), Vec::new());
        let mut predecessors = vec![Vec::new(); graph.vertices().len()];
        edges.iter().for_each(|edge| predecessors[edge.to].push(edge.from));
        for (receiver, notifiers) in notifiers {
            let is_before_notifier = reachable(&predecessors, notifiers.iter().copied());
            let is_service = graph.vertices()[receiver].resource.traits().planned_refresh.is_some();
            for edge in edges.iter_mut().filter(|edge| edge.from == receiver && !edge.order_only) {
                let is_notifier = notifiers.contains(&edge.to);
                if self.is_only_generated(edge) && (is_notifier || is_before_notifier[edge.to]) {
                    edge.order_only = is_service;
                } else if !is_notifier {
                    let wait = |from: &usize| Edge { automatic: true, ..Edge::dependency(*from, edge.to, false) };
                    waits.extend(notifiers.iter().map(wait));
                }
            }
        }
        edges.into_iter().for_each(|edge| graph.insert_edge(edge));
        graph.finish(&waits).map(drop)
    }
}

/// The vertices that a resource or a group of names stands for.
fn numbers(graph: &Graph, vertices: &VertexTable, id: &Id) -> Vec<usize> {
    let members = vertices.groups.get(id).map_or(std::slice::from_ref(id), Vec::as_slice);
    members.iter().filter_map(|id| graph.number(id).or(vertices.other_names.get(id).copied())).collect()
}

fn first_existing(graph: &Graph, vertices: &VertexTable, ids: &[Id]) -> Vec<usize> {
    ids.iter().map(|id| numbers(graph, vertices, id)).find(|found| !found.is_empty()).unwrap_or_default()
}

/// Continues the order of modules through skipped ones, without a dependency. These edges yield to all others.
///
/// If a resource cannot wait for the end of a module without a cycle, it waits for each of its members where it can.
pub(in crate::assemble) fn order_through_skipped_modules(
    graph: &mut Graph,
    vertices: &VertexTable,
    modules: &ModuleEdges,
) -> Result<(), Cycle> {
    let mut edges = Vec::new();
    for SkippedModuleOrder { from, later } in &vertices.gaps.skipped_module_order {
        let later: Vec<_> = later.iter().flat_map(|id| numbers(graph, vertices, id)).collect();
        for from in first_existing(graph, vertices, from) {
            edges.extend(later.iter().map(|to| Edge::order(from, *to)));
        }
    }
    if edges.is_empty() {
        return Ok(());
    }
    let generated: BTreeSet<_> = modules.generated.iter().map(|(from, to)| (*to, *from)).collect();
    let of_members = |edge: Edge| {
        generated.range((edge.from, 0)..(edge.from + 1, 0)).map(move |(_, member)| Edge::order(*member, edge.to))
    };
    let edges: Vec<_> = graph.finish(&edges)?.into_iter().flat_map(of_members).collect();
    graph.finish(&edges).map(drop)
}

/// Continues the order of modules through those without resources.
///
/// Earlier releases lacked these edges, so they yield to all others. If the end of a module cannot wait without a
/// cycle, each of its successors waits where it can.
pub(in crate::assemble) fn order_through_empty_modules(graph: &mut Graph, vertices: &VertexTable) -> Result<(), Cycle> {
    let mut pairs = BTreeSet::new();
    for EmptyModuleOrder { from, end } in &vertices.gaps.empty_module_order {
        let from = first_existing(graph, vertices, from);
        pairs.extend(from.into_iter().filter_map(|from| Some((from, graph.number(end)?))));
    }
    let mut successors = BTreeMap::from_iter(pairs.iter().map(|(_, end)| (*end, Vec::new())));
    let written = graph.edges().iter().filter(|edge| !edge.order_only).map(|edge| (edge.from, edge.to));
    for (from, to) in written.chain(pairs.iter().copied()) {
        successors.entry(from).and_modify(|later: &mut Vec<usize>| later.push(to));
    }
    let mut untried = Vec::from_iter(pairs.iter().copied());
    while !untried.is_empty() {
        let edges = Vec::from_iter(untried.iter().map(|(from, to)| Edge::dependency(*from, *to, false)));
        untried.clear();
        for Edge { from, to, .. } in graph.finish(&edges)? {
            let later = successors.get(&to).into_iter().flatten().map(|later| (from, *later));
            untried.extend(later.filter(|pair| pairs.insert(*pair)));
        }
    }
    Ok(())
}
