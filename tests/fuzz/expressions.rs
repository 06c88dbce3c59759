//! Expressions in a graph file: how a text is divided at `{{ }}`, how comparisons are rewritten, and how errors are placed.

use mgmt_agent::kinds::KINDS;
use mgmt_site::assemble::{AssembleOptions, AssembledGraph, KnownExports, parse_and_assemble};

use super::exchange::HOST;

fn assemble(bytes: &[u8]) -> AssembledGraph {
    let text = String::from_utf8_lossy(bytes).replace('\'', "''");
    let graph = format!(
        "values: {{n: 3, t: 1.10, l: [a, b], m: {{k: 1}}}}\nresources:\n  noop:\n  - name: a\n    comment: '{text}'"
    );
    let options = AssembleOptions { file: "g".into(), directory: "/none".into(), ..AssembleOptions::default() };
    parse_and_assemble(graph.as_bytes(), &options, &KnownExports::default(), KINDS, &HOST)
}

/// Any text gives a graph, or problems that can be printed.
pub fn expression(bytes: &[u8]) {
    let assembled = assemble(bytes);
    assert!(!assembled.problems.to_string().is_empty() || assembled.graph.is_some());
}

/// Only reads the text.
pub fn read_expression(bytes: &[u8]) -> Box<dyn FnOnce()> {
    // The first graph prepares what all later ones share.
    assemble(b"{{ 1 }}");
    let bytes = bytes.to_vec();
    Box::new(move || drop(assemble(&bytes)))
}
