//! Output for Mermaid, which many web pages can render.

use std::collections::BTreeSet;

use mgmt_engine::graph::{Edge, Graph};
use mgmt_engine::report::VertexState;

use crate::cli::picture::{edge_label, escape_with, label, state_colour, vertex_state};

/// Draws the graph as a Mermaid flow chart. With states, by vertex number, boxes are coloured.
pub fn mermaid(graph: &Graph, states: Option<&[VertexState]>) -> String {
    let mut out = "flowchart LR\n".to_owned();
    let mut used_states = BTreeSet::new();
    for number in 0..graph.vertices().len() {
        let state = vertex_state(states, number);
        used_states.extend(state);
        let class = state.map(|state| format!(":::{}", class(state))).unwrap_or_default();
        out += &format!("    v{number}[\"{}\"]{class}\n", escape(&label(graph, number)));
    }
    for edge in graph.all_edges() {
        let text = edge_label(edge).map(|text| format!("|{text}|")).unwrap_or_default();
        out += &format!("    v{} {}{text} v{}\n", edge.from, arrow(edge), edge.to);
    }
    for state in used_states {
        out += &format!("    classDef {} fill:{},color:#000\n", class(state), state_colour(state));
    }
    out
}

const fn arrow(edge: &Edge) -> &'static str {
    match (edge.notify, edge.automatic || edge.order_only) {
        (true, _) => "==>",
        (false, true) => "-.->",
        (false, false) => "-->",
    }
}

/// The CSS class of a state. It must be a single word.
fn class(state: VertexState) -> String {
    state.word().replace(' ', "_")
}

/// Escapes a label. Inside quotes, `#` starts an entity, and the label is HTML.
fn escape(text: &str) -> String {
    escape_with(text, |c| match c {
        '"' => Some("#quot;"),
        '#' => Some("#35;"),
        '&' => Some("#amp;"),
        '<' => Some("#lt;"),
        '>' => Some("#gt;"),
        '`' => Some("#96;"),
        '\\' => Some("#92;"),
        _ => None,
    })
}
