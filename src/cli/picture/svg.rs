//! Output as SVG, for browsers.

use mgmt_base::wording::state_label;
use mgmt_engine::graph::{Edge, Graph};
use mgmt_engine::report::VertexState;

use crate::cli::picture::layout::{self, BOX_HEIGHT, Point};
use crate::cli::picture::{edge_label, escape_with, label, state_colour, title, vertex_state};

/// Largest number of vertices. A larger drawing would not be readable, and Graphviz does it better.
pub const SVG_VERTICES_MAX: usize = 2_000;

/// Largest number of edges.
const EDGES_MAX: usize = 10_000;

/// Approximate width of a character, in pixels. `textLength` fits each label into its box.
const CHARACTER_WIDTH: f64 = 7.5;
const PADDING: f64 = 10.0;

/// The graph is too large for an SVG drawing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the graph has {vertices} resources and {edges} edges, too many for a readable drawing: use the dot format and \
     Graphviz instead"
)]
pub struct DrawingTooLarge {
    /// Number of vertices.
    pub vertices: usize,
    /// Number of edges.
    pub edges: usize,
}

/// Draws the graph as SVG. With states, by vertex number, boxes are coloured and show their state as a tooltip.
///
/// # Errors
/// The graph is too large.
pub fn svg(graph: &Graph, states: Option<&[VertexState]>) -> Result<String, DrawingTooLarge> {
    let (vertices, edges) = (graph.vertices().len(), graph.all_edges().count());
    if vertices > SVG_VERTICES_MAX || edges > EDGES_MAX {
        return Err(DrawingTooLarge { vertices, edges });
    }
    let labels: Vec<_> = (0..vertices).map(|number| label(graph, number)).collect();
    let widths: Vec<_> = labels.iter().map(|label| text_width(label) + 2.0 * PADDING).collect();
    // A late notification points against the order, so it is laid out in reverse.
    let late = graph.late_notifications().iter().map(|edge| (edge.to, edge.from));
    let ends: Vec<_> = graph.edges().iter().map(|edge| (edge.from, edge.to)).chain(late).collect();
    let mut layout = layout::compute_layout(&widths, &ends);
    layout.edges[graph.edges().len()..].iter_mut().for_each(|points| points.reverse());
    let mut out = header(layout.size, &title(graph));
    for (edge, points) in graph.all_edges().zip(&layout.edges) {
        draw_edge(&mut out, edge, points);
    }
    for (number, label) in labels.iter().enumerate() {
        draw_box(&mut out, label, layout.boxes[number], widths[number], vertex_state(states, number));
    }
    Ok(out + "</svg>\n")
}

fn text_width(label: &str) -> f64 {
    label.chars().count() as f64 * CHARACTER_WIDTH
}

fn header((width, height): Point, title: &str) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width:.0}\" height=\"{height:.0}\" \
         viewBox=\"0 0 {width:.0} {height:.0}\" font-family=\"monospace\" font-size=\"12\">\n\
         <title>{}</title>\n\
         <defs><marker id=\"tip\" viewBox=\"0 0 8 8\" refX=\"8\" refY=\"4\" markerWidth=\"8\" markerHeight=\"8\" \
         markerUnits=\"userSpaceOnUse\" orient=\"auto\"><path d=\"M0 0 8 4 0 8z\" fill=\"#555\"/></marker></defs>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n",
        escape(title)
    )
}

fn draw_edge(out: &mut String, edge: &Edge, points: &[Point]) {
    let [start, .., _] = points else { return };
    let mut path = format!("M{:.1} {:.1}", start.0, start.1);
    for pair in points.windows(2) {
        let ((x, y), (to_x, to_y)) = (pair[0], pair[1]);
        let middle = f64::midpoint(x, to_x);
        path += &format!(" C{middle:.1} {y:.1} {middle:.1} {to_y:.1} {to_x:.1} {to_y:.1}");
    }
    let style = match (edge.notify, edge.automatic || edge.order_only) {
        (true, _) => " stroke-width=\"2.5\"",
        (false, true) => " stroke-dasharray=\"5 4\"",
        (false, false) => "",
    };
    *out += &format!("<path d=\"{path}\" fill=\"none\" stroke=\"#555\"{style} marker-end=\"url(#tip)\"/>\n");
    if let Some(text) = edge_label(edge) {
        let ((x, y), (to_x, to_y)) = (points[0], points[1]);
        let (x, y) = (f64::midpoint(x, to_x), f64::midpoint(y, to_y) - 4.0);
        *out += &format!(
            "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"middle\" font-size=\"10\" fill=\"#555\">{text}</text>\n"
        );
    }
}

fn draw_box(out: &mut String, label: &str, (x, y): Point, width: f64, state: Option<VertexState>) {
    let colour = state.map_or("#fff", state_colour);
    let tooltip = state.map(|state| format!("<title>{}</title>", state_label(state.word()))).unwrap_or_default();
    *out += &format!(
        "<g>{tooltip}<rect x=\"{x:.1}\" y=\"{:.1}\" width=\"{width:.1}\" height=\"{BOX_HEIGHT}\" rx=\"5\" \
         fill=\"{colour}\" stroke=\"#333\"/><text x=\"{:.1}\" y=\"{:.1}\" textLength=\"{:.1}\" \
         lengthAdjust=\"spacingAndGlyphs\">{}</text></g>\n",
        y - BOX_HEIGHT / 2.0,
        x + PADDING,
        y + 4.0,
        text_width(label),
        escape(label),
    );
}

fn escape(text: &str) -> String {
    escape_with(text, |c| match c {
        '&' => Some("&amp;"),
        '<' => Some("&lt;"),
        '>' => Some("&gt;"),
        '"' => Some("&quot;"),
        '\'' => Some("&#39;"),
        // XML cannot represent these characters.
        c if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => Some(" "),
        _ => None,
    })
}
