//! The edges of a graph from a front end: its relations, then the automatic ones, then the order in which it is written.

use std::collections::HashMap;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_engine::graph::{Edge, Graph};
use mgmt_resources::traits::Subject;

use super::written_order::add_written_order;
use crate::assemble::automatic::reachable;
use crate::assemble::model::VertexTable;
use crate::front_end::Translation;
use crate::translation::OrderRole;

/// A vertex with this many automatic edges loses those that the relations imply. The search costs one pass over the graph.
const CROWDED_EDGES: usize = 256;

pub(in crate::assemble) fn finish(
    graph: &mut Graph,
    translation: &Translation,
    vertices: &VertexTable,
    automatic: Vec<Edge>,
    problems: &mut GraphProblems,
) {
    // An item without a vertex has an error, which was reported.
    let find = |id| graph.number(id).or_else(|| vertices.other_names.get(id).copied());
    let numbers: Vec<_> = translation.vertices.iter().map(|item| find(&item.id)).collect();
    let mut optional = Vec::new();
    for edge in &translation.edges {
        let (Some(from), Some(to)) = (numbers[edge.from], numbers[edge.to]) else { continue };
        match edge.is_automatic {
            true => optional.push(Edge::dependency(from, to, edge.notify)),
            false if from == to && edge.from != edge.to => {}
            false => graph.connect(from, to, edge.notify),
        }
    }
    optional.extend(without_implied(graph, automatic));
    match graph.finish(&optional) {
        Ok(left_out) => {
            for edge in left_out {
                let (from, to) = (&graph.vertices()[edge.from].id, &graph.vertices()[edge.to].id);
                tracing::debug!(
                    "{:?} does not wait for {:?}: an explicit relationship takes precedence",
                    to.to_string(),
                    from.to_string()
                );
            }
        }
        Err(cycle) => {
            let is_resource = |number: &&usize| vertices.relations[**number].traits.subject != Subject::Junction;
            let first = cycle.vertices.iter().find(is_resource).unwrap_or(&cycle.vertices[0]);
            return problems.push(GraphProblem::error(vertices.locations[*first], "", cycle.to_string()));
        }
    }
    let mut roles = vec![(0, OrderRole::Plain); graph.vertices().len()];
    for (number, item) in
        numbers.iter().zip(&translation.vertices).filter_map(|(number, item)| Some(((*number)?, item)))
    {
        roles[number] = (item.position, item.role);
    }
    add_written_order(graph, &roles, &vertices.relations);
}

fn without_implied(graph: &Graph, mut automatic: Vec<Edge>) -> Vec<Edge> {
    let mut counts: HashMap<usize, usize> = HashMap::new();
    automatic.iter().for_each(|edge| *counts.entry(edge.from).or_default() += 1);
    counts.retain(|_, count| *count >= CROWDED_EDGES);
    if counts.is_empty() {
        return automatic;
    }
    let mut successors = vec![Vec::new(); graph.vertices().len()];
    graph.edges().iter().for_each(|edge| successors[edge.from].push(edge.to));
    for from in counts.into_keys() {
        let is_after = reachable(&successors, [from]);
        automatic.retain(|edge| edge.from != from || !is_after[edge.to]);
    }
    automatic
}
