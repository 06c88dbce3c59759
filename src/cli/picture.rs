//! Drawings of a graph, for Graphviz, for Mermaid, and as SVG.
//!
//! The output depends only on the graph and the states of its vertices. Names are escaped, so that they cannot break
//! out of their labels. Drawings show kinds and names, never parameters.

mod dot;
mod layout;
mod mermaid;
mod svg;

use std::borrow::Cow;

use mgmt_engine::graph::{Edge, Graph};
use mgmt_engine::report::VertexState;

pub use dot::dot;
pub use mermaid::mermaid;
pub use svg::{DrawingTooLarge, SVG_VERTICES_MAX, svg};

/// The colour of a vertex in this state.
const fn state_colour(state: VertexState) -> &'static str {
    match state {
        VertexState::Clean => "#d5f0d5",
        VertexState::Changed => "#8fd694",
        VertexState::Failed => "#f28b82",
        VertexState::Blocked => "#d0d0d0",
        VertexState::Busy => "#fff3a3",
        VertexState::Retrying => "#ffe08a",
        VertexState::Waiting => "#f7f7f7",
        VertexState::WouldChange => "#a8cdf5",
        VertexState::Paused => "#b8e6e2",
        VertexState::Held => "#f2a0c8",
        VertexState::Contested => "#ffbe76",
    }
}

/// The state of a vertex, if it is known.
fn vertex_state(states: Option<&[VertexState]>, number: usize) -> Option<VertexState> {
    states.and_then(|states| states.get(number).copied())
}

/// Longest label, in characters. Longer names are cut.
const LABEL_MAX: usize = 60;

/// The label of a vertex: `kind[name]` without control characters.
fn label(graph: &Graph, number: usize) -> String {
    let id = graph.vertices()[number].id.to_string();
    let mut label: String = id.chars().take(LABEL_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
    if id.chars().nth(LABEL_MAX).is_some() {
        label.push('…');
    }
    label
}

/// Replaces characters that have a meaning in the syntax of a drawing.
fn escape_with(text: &str, escape: impl Fn(char) -> Option<&'static str>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut buffer = [0; 4];
    for c in text.chars() {
        out += escape(c).unwrap_or_else(|| c.encode_utf8(&mut buffer));
    }
    out
}

/// The name of the graph, for titles.
fn title(graph: &Graph) -> Cow<'_, str> {
    if graph.name().is_empty() { Cow::Borrowed("graph") } else { Cow::Borrowed(graph.name()) }
}

const fn edge_label(edge: &Edge) -> Option<&'static str> {
    if edge.notify { Some("notify") } else { None }
}

#[cfg(test)]
mod tests;
