//! Finds the edges that a person has to write: those that neither mgmt nor other edges imply.

use std::collections::HashSet;

use mgmt_engine::graph::{Edge, Graph};

/// Most vertices for which all paths are searched. That takes their number squared in bits.
const VERTICES_MAX: usize = 20_000;

/// The edges to write. mgmt finds those in `automatic` by itself.
pub fn needed_edges(graph: &Graph, automatic: &HashSet<(usize, usize)>) -> Vec<Edge> {
    let is_found = |edge: &Edge| edge.automatic || (!edge.notify && automatic.contains(&(edge.from, edge.to)));
    let written = graph.edges().iter().copied().filter(|edge| !is_found(edge));
    if graph.vertices().len() > VERTICES_MAX {
        return written.collect();
    }
    let (dependents, later) = (LongPaths::new(graph, false), LongPaths::new(graph, true));
    written.filter(|edge| edge.notify || !if edge.order_only { &later } else { &dependents }.connect(edge)).collect()
}

/// For each vertex: those that it leads to over two edges or more.
struct LongPaths(Vec<Vec<u64>>);

impl LongPaths {
    fn new(graph: &Graph, with_order: bool) -> Self {
        let count = graph.vertices().len();
        let mut successors = vec![Vec::new(); count];
        graph
            .edges()
            .iter()
            .filter(|edge| with_order || !edge.order_only)
            .for_each(|edge| successors[edge.from].push(edge.to));
        let mut far = vec![vec![0_u64; count.div_ceil(64)]; count];
        for vertex in graph.order().into_iter().rev() {
            let mut bits = std::mem::take(&mut far[vertex]);
            for next in &successors[vertex] {
                bits.iter_mut().zip(&far[*next]).for_each(|(own, other)| *own |= other);
                successors[*next].iter().for_each(|second| bits[second / 64] |= 1 << (second % 64));
            }
            far[vertex] = bits;
        }
        Self(far)
    }

    fn connect(&self, edge: &Edge) -> bool {
        self.0[edge.from][edge.to / 64] & (1 << (edge.to % 64)) != 0
    }
}
