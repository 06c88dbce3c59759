//! YAML, whose tree must stay within the limits when aliases and merge keys are resolved.

use mgmt_site::document::{ALIAS_NODES_MAX, NODES_MAX, YamlNode, YamlValue, parse};

/// Visits every node of a document that is accepted.
pub fn yaml(bytes: &[u8]) {
    if let Ok(document) = parse(bytes) {
        assert!(count_nodes(document.root()) <= NODES_MAX as u64 + ALIAS_NODES_MAX);
    }
}

fn count_nodes(node: YamlNode<'_>) -> u64 {
    match node.value() {
        YamlValue::List(items) => 1 + items.map(count_nodes).sum::<u64>(),
        YamlValue::Map(pairs) => 1 + pairs.map(|pair| count_nodes(pair.value)).sum::<u64>(),
        _ => 1,
    }
}

/// Only parses.
pub fn read_yaml(bytes: &[u8]) -> Box<dyn FnOnce()> {
    // The parser keeps all tokens in brackets, so its memory is no measure of wrong lengths.
    let bytes = bytes[..bytes.len().min(128)].to_vec();
    Box::new(move || drop(parse(&bytes)))
}
