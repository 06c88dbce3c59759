//! Finds the edges that a person has to write: those that neither mgmt nor other edges imply.

use std::collections::HashSet;

use mgmt_engine::graph::{Edge, Graph};

/// Most vertices that are visited for one edge. It keeps the time linear; an edge that stays for it does no harm.
const VISITS_MAX: usize = 128;

/// The edges to write. mgmt finds those in `automatic` by itself.
pub fn needed_edges(graph: &Graph, automatic: &HashSet<(usize, usize)>) -> Vec<Edge> {
    let is_found = |edge: &Edge| edge.automatic || (!edge.notify && automatic.contains(&(edge.from, edge.to)));
    let written = graph.edges().iter().copied().filter(|edge| !is_found(edge));
    let (dependents, later) = (Paths::new(graph, false), Paths::new(graph, true));
    written.filter(|edge| edge.notify || !if edge.order_only { &later } else { &dependents }.imply(edge)).collect()
}

/// The edges of a graph, with or without those that only order.
struct Paths {
    edges: HashSet<(usize, usize)>,
    predecessors: Vec<Vec<usize>>,
    /// The position of each vertex in a topological order.
    ranks: Vec<usize>,
}

impl Paths {
    fn new(graph: &Graph, with_order: bool) -> Self {
        let count = graph.vertices().len();
        let mut paths = Self { edges: HashSet::new(), predecessors: vec![Vec::new(); count], ranks: vec![0; count] };
        for edge in graph.edges().iter().filter(|edge| with_order || !edge.order_only) {
            paths.edges.insert((edge.from, edge.to));
            paths.predecessors[edge.to].push(edge.from);
        }
        graph.order().into_iter().enumerate().for_each(|(rank, vertex)| paths.ranks[vertex] = rank);
        paths
    }

    /// Whether two edges or more lead from the start of an edge to its end.
    fn imply(&self, edge: &Edge) -> bool {
        let (mut found, mut visits_left) = (vec![edge.to], VISITS_MAX);
        for next in 0.. {
            let Some(vertex) = found.get(next) else { break };
            for earlier in self.predecessors[*vertex].iter().take(visits_left) {
                visits_left -= 1;
                if self.ranks[*earlier] <= self.ranks[edge.from] || found.contains(earlier) {
                    continue;
                }
                if self.edges.contains(&(edge.from, *earlier)) {
                    return true;
                }
                found.push(*earlier);
            }
        }
        false
    }
}
