//! The inputs of kinds: manifests, answers of scripts, package sources, their keys, and ACLs.

use mgmt_base::diagnostic::GraphProblems;
use mgmt_resources::kinds::file::examine::{completed_acl, count_acl_entries, described_capabilities};
use mgmt_resources::kinds::pkg::source::examine::{public_keys, without_source};
use mgmt_resources::kinds::script::answer::{Answer, Argument};
use mgmt_resources::kinds::script::manifest::{Comparison, ValueType, fill_in};
use mgmt_site::assemble::read_manifest;
use mgmt_site::document::parse;

/// A manifest is refused with a reason, or all its defaults and paths can be used.
pub fn manifest(bytes: &[u8]) {
    let (Ok(document), mut problems) = (parse(bytes), GraphProblems::default()) else { return };
    let Some(manifest) = read_manifest("fuzz", &document, &mut problems) else {
        return assert_ne!(problems.errors(), 0);
    };
    for parameter in &manifest.parameters {
        assert!(parameter.default.iter().all(|default| parameter.check(default).is_ok()));
    }
    for path in manifest.owns.iter().chain(&manifest.watch.paths).chain(&manifest.needs.paths) {
        let filled = fill_in(path, |name| manifest.parameters.iter().any(|it| it.name == name).then_some("/a"));
        assert!(filled.is_ok_and(|path| path.starts_with('/')));
    }
}

/// An answer counts as right only if it has each wanted line, and its words cannot control a terminal.
pub fn answer(bytes: &[u8]) {
    let arguments = [
        ("state", ValueType::Words(vec!["on".into(), "absent".into()]), Comparison::Value, "on"),
        ("size", ValueType::Count, Comparison::Value, "7"),
        ("flag", ValueType::Boolean, Comparison::Value, "true"),
        ("some", ValueType::Set, Comparison::Subset, "a"),
        ("pin", ValueType::Secret, Comparison::Script, "1234"),
    ]
    .map(|(name, value_type, comparison, value)| Argument {
        name: name.into(),
        value_type,
        comparison,
        value: Some(value.into()),
    });
    let result = Answer::parse(bytes, &arguments).and_then(|answer| answer.compare(&arguments));
    let words = result.map_or_else(|why| why, |differences| differences.to_string());
    assert!(!words.contains(char::is_control));
    let is_reason = |line: &[u8]| line.starts_with(b"!error=") || line.starts_with(b"!warning=");
    assert!(!words.is_empty() || !bytes.split(|byte| *byte == b'\n').any(is_reason));
    let has_line = |line: &str| bytes.split(|byte| *byte == b'\n').any(|other| other == line.as_bytes());
    assert!(!words.is_empty() || ["state=on", "size=7", "flag=true", "some=a", "pin=same"].into_iter().all(has_line));
}

/// Taking a source out of a file settles at once, and each line stays, at least as a comment.
pub fn sources(bytes: &[u8]) {
    for ending in ["list", "sources", "repo"] {
        let Some(after) = without_source(ending, bytes) else { continue };
        assert_eq!(without_source(ending, &after), None);
        let mut kept = after.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        for line in bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty()) {
            assert!(kept.any(|other| other.ends_with(line)));
        }
    }
}

/// A key that is written for the package tool has its fingerprint, and hides no further key.
pub fn keys(bytes: &[u8]) {
    for key in public_keys(bytes) {
        assert_eq!(public_keys(key.1.as_bytes()), [key]);
    }
}

/// Reads the input as the attribute of an ACL, as its text, and as capabilities.
pub fn acl(bytes: &[u8]) {
    let (complete, text) = (completed_acl(bytes), String::from_utf8_lossy(bytes));
    assert_eq!(completed_acl(&complete), complete);
    assert_eq!(count_acl_entries(&format!("{text},{text}")), count_acl_entries(&text));
    if let Some(words) = described_capabilities(&text) {
        assert_eq!(described_capabilities(&words), Some(words));
    }
}

/// Runs a target on the start of its input. A text has no lengths that could be wrong, and a key has its first one there.
pub fn read_start(target: fn(&[u8]), bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = bytes[..bytes.len().min(512)].to_vec();
    Box::new(move || target(&bytes))
}
