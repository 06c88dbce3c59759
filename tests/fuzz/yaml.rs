//! YAML, which a quick reader and the full parser must understand alike.

use mgmt_site::document::{parse, parse_in_full};

/// Compares the tree, the positions and the problem of both.
pub fn yaml(bytes: &[u8]) {
    assert_eq!(parse(bytes), parse_in_full(bytes), "{:?}", String::from_utf8_lossy(bytes));
}

/// Only parses.
pub fn read_yaml(bytes: &[u8]) -> Box<dyn FnOnce()> {
    // The full parser keeps all tokens in brackets, so its memory is no measure of wrong lengths.
    let bytes = bytes[..bytes.len().min(128)].to_vec();
    Box::new(move || drop(parse(&bytes)))
}
