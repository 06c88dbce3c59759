//! The kind `line` in graphs: its own keys that resources of all kinds have too, and contradictions.

use super::*;

fn show_lines(resources: &str, strict: bool) -> String {
    let text = format!("graph: g\nresources:\n  noop: [{{name: x}}]\n  line:\n{resources}");
    let options = AssembleOptions { strict, ..options() };
    let exports = KnownExports::default();
    let assembled = parse_and_assemble(text.as_bytes(), &options, &exports, mgmt_resources::KINDS, &host());
    assembled.graph.as_ref().map(edges).unwrap_or_default() + &assembled.problems.to_string()
}

#[test]
fn a_resource_in_after_is_an_edge_and_a_text_a_place() {
    for (after, wanted) in [
        ("'noop[x]'", "noop[x] -> line[a]\n"),
        ("['noop[x]']", "noop[x] -> line[a]\n"),
        ("'[section]'", ""),
        ("'server[1]'", ""),
    ] {
        let resource = format!("  - {{name: a, path: f, line: y, after: {after}}}\n");
        assert_eq!(show_lines(&resource, true), wanted, "{after}");
    }
    let before = show_lines("  - {name: a, path: f, line: y, before: 'noop[x]'}\n", true);
    let wanted = "g:5:41: line[a]: before: expected a line of the file, found a resource (to order them, write after: \
                  [\"line[a]\"] in that resource)\n";
    assert_eq!(before, wanted);
}

#[test]
fn contradicting_lines_are_reported() {
    let resources = "  - {name: a, path: f, starts: 'Port ', line: Port 22}\n  - {name: b, path: ./f, starts: 'Port ', \
                     line: Port 2222}\n  - {name: c, path: other, line: Port 2222}\n";
    let wanted = "g:6:5: line[b]: contradicts line[a]: each would undo the change of the other in /nowhere/f (also at \
                  g:5:5)\n";
    assert_eq!(show_lines(resources, true), wanted);
    let lenient = show_lines(resources, false);
    assert!(lenient.contains("contradicts line[a]"), "{lenient}");
}
