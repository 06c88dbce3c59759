//! Output for Graphviz.

use mgmt_base::wording::state_label;
use mgmt_engine::graph::{Edge, Graph};
use mgmt_engine::report::VertexState;

use crate::cli::picture::{edge_label, escape_with, label, state_colour, title, vertex_state};

/// Draws the graph in dot format. With states, by vertex number, boxes are coloured and show their state as a tooltip.
pub fn dot(graph: &Graph, states: Option<&[VertexState]>) -> String {
    let mut out = format!("digraph {} {{\n", quoted(&title(graph)));
    out += "\trankdir=LR;\n\tnode [shape=box, style=\"rounded,filled\", fillcolor=white, fontname=\"sans-serif\"];\n";
    out += "\tedge [fontname=\"sans-serif\", fontsize=10];\n";
    for number in 0..graph.vertices().len() {
        let state_attributes = vertex_state(states, number).map(|state| {
            format!(", fillcolor={}, tooltip={}", quoted(state_colour(state)), quoted(state_label(state.word())))
        });
        let state_attributes = state_attributes.unwrap_or_default();
        out += &format!("\tv{number} [label={}{state_attributes}];\n", quoted(&label(graph, number)));
    }
    for edge in graph.all_edges() {
        out += &format!("\tv{} -> v{}{};\n", edge.from, edge.to, attributes(edge));
    }
    out + "}\n"
}

fn attributes(edge: &Edge) -> String {
    let mut list = Vec::new();
    if let Some(text) = edge_label(edge) {
        list.push(format!("label={}", quoted(text)));
    }
    match (edge.notify, edge.automatic || edge.order_only) {
        (true, _) => list.push("style=bold".to_owned()),
        (false, true) => list.push("style=dashed".to_owned()),
        (false, false) => {}
    }
    if list.is_empty() { String::new() } else { format!(" [{}]", list.join(", ")) }
}

/// Quotes a text. Backslashes are doubled, because `\n`, `\l`, `\N` and others have a meaning in labels.
fn quoted(text: &str) -> String {
    let escape = |c: char| match c {
        '"' => Some("\\\""),
        '\\' => Some("\\\\"),
        c if c.is_control() => Some(" "),
        _ => None,
    };
    format!("\"{}\"", escape_with(text, escape))
}
