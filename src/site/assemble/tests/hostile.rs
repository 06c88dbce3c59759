//! Tests that no input causes a panic.

use proptest::prelude::*;

use super::*;

const VALID: &str = "
graph: g
comment: &c {path: /c, content: 'x', state: exists}
types:
  noop: [{name: n, comment: a}]
resources:
  file:
  - name: a
    path: \"/a\"
    content: |
      hello
    state: exists
    meta: {retry: -1, sema: ['x:2'], limit: 1, burst: 2}
  - {<<: *c, name: c, after: ['file[a]']}
  exec:
  - {name: run, cmd: /a, env: {A: b}, hosts: ['*'], notify: 'noop[n]'}
edges:
- {name: e, from: {kind: file, name: a}, to: {kind: exec, name: run}, notify: true}
";

#[test]
fn the_valid_file_is_valid() {
    let assembled = assemble_text(VALID, &options());
    assert!(assembled.problems.is_empty(), "{}", assembled.problems);
}

#[test]
fn a_truncated_file_never_panics() {
    for end in 0..VALID.len() {
        drop(assemble_text(&VALID[..end], &options()));
    }
}

/// Parses a corpus of dangerous files, and every beginning of them.
#[test]
fn the_corpus_never_panics() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fuzz/corpus/graph");
    let host = host();
    let mut count = 0;
    for entry in std::fs::read_dir(directory).expect("the corpus is there") {
        let bytes = std::fs::read(entry.expect("it can be listed").path()).expect("it can be read");
        for end in (0..bytes.len()).step_by(1 + bytes.len() / 100).chain([bytes.len()]) {
            drop(parse_and_assemble(&bytes[..end], &options(), &KnownExports::default(), KINDS, &host));
        }
        count += 1;
    }
    assert!(count >= 5, "the corpus has been lost");
}

proptest! {
    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        drop(parse_and_assemble(&bytes, &options(), &KnownExports::default(), KINDS, &host()));
    }

    #[test]
    fn a_changed_file_never_panics(
        changes in prop::collection::vec((0..VALID.len(), "[-a&*!|>'\":@{}\\[\\],?#~<. \\n0]{0,3}", 0usize..12), 1..6)
    ) {
        let mut text = VALID.to_owned();
        for (at, new, length) in changes {
            let at = at.min(text.len());
            let end = (at + length).min(text.len());
            text.replace_range(at..end, &new);
        }
        drop(assemble_text(&text, &options()));
    }
}
