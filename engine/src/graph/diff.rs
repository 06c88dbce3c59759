//! Compares two graphs: which vertices are kept, replaced, added or removed.

use std::collections::BTreeSet;

use crate::Id;
use crate::graph::Graph;

/// How a vertex of the new graph relates to the old graph.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VertexDiff {
    /// Equal to this vertex of the old graph, which continues.
    Kept(usize),
    /// Replaces this vertex of the old graph, which has the same id.
    Replaced(usize),
    /// Not in the old graph.
    Added,
}

/// The difference between an old and a new graph.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GraphDiff {
    /// One entry for each vertex of the new graph, by number.
    pub vertices: Vec<VertexDiff>,
    /// Numbers of the vertices of the old graph that are removed or replaced, in order.
    pub removed_vertices: Vec<usize>,
}

impl GraphDiff {
    /// Number of vertices that continue.
    pub fn kept(&self) -> usize {
        self.vertices.iter().filter(|diff| matches!(diff, VertexDiff::Kept(_))).count()
    }

    /// Number of vertices that are replaced by another version of themselves.
    pub fn replaced(&self) -> usize {
        self.vertices.iter().filter(|diff| matches!(diff, VertexDiff::Replaced(_))).count()
    }

    /// Number of vertices that are new.
    pub fn added(&self) -> usize {
        self.vertices.iter().filter(|diff| matches!(diff, VertexDiff::Added)).count()
    }

    /// Number of vertices that are removed without a replacement.
    pub fn removed(&self) -> usize {
        self.removed_vertices.len() - self.replaced()
    }
}

/// Compares two graphs.
pub fn diff_graphs(old: &Graph, new: &Graph) -> GraphDiff {
    let mut is_kept = vec![false; old.vertices().len()];
    let vertices = new
        .vertices()
        .iter()
        .enumerate()
        .map(|(number, vertex)| {
            // Most new graphs are the old one with a small edit, so the vertex usually has the same number.
            let old_number = match old.vertices().get(number) {
                Some(candidate) if candidate.id == vertex.id => Some(number),
                _ if old.vertices().is_empty() => None,
                _ => old.number(&vertex.id),
            };
            match old_number {
                Some(old_number) if vertex.equals(&old.vertices()[old_number]) => {
                    is_kept[old_number] = true;
                    VertexDiff::Kept(old_number)
                }
                Some(old_number) => VertexDiff::Replaced(old_number),
                None => VertexDiff::Added,
            }
        })
        .collect();
    let removed_vertices =
        is_kept.iter().enumerate().filter(|(_, is_kept)| !**is_kept).map(|(number, _)| number).collect();
    GraphDiff { vertices, removed_vertices }
}

/// The vertices of `new` that are added or declared differently.
pub fn changed_declarations(old: &Graph, new: &Graph) -> BTreeSet<Id> {
    // The stand-ins of two declarations that wait for the same value are equal.
    let is_same = |number: usize, declaration| old.vertices()[number].declaration == declaration;
    let vertices = new.vertices().iter().zip(diff_graphs(old, new).vertices);
    let changed =
        vertices.filter(|(vertex, diff)| !matches!(diff, VertexDiff::Kept(it) if is_same(*it, vertex.declaration)));
    changed.map(|(vertex, _)| vertex.id.clone()).collect()
}
