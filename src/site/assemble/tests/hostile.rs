//! Tests that no input causes a panic or takes long.

use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::assemble::options::AssembleOptions;
use crate::known_exports::KnownExports;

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

fn files(count: usize) -> String {
    let file = |n: usize| {
        let path = format!("/tmp/directory/{}/file{n}", n % 50);
        format!(
            "  - name: \"file number {n}\"\n    path: \"{path}\"\n    content: \"this is file {n}\\n\"\n    state: \"exists\"\n"
        )
    };
    "---\ngraph: big\nresources:\n  file:\n".to_owned() + &(0..count).map(file).collect::<String>()
}

/// Run with `cargo test --release --lib -- --ignored --nocapture speed`.
#[test]
#[ignore = "a measurement"]
fn speed_of_many_files() {
    let host = host();
    let text = files(5_000);
    let mut times: Vec<_> = (0..21)
        .map(|_| {
            let start = cpu();
            drop(crate::document::parse(text.as_bytes()).expect("a document"));
            let (parsed, start) = (cpu() - start, cpu());
            let assembled = parse_and_assemble(text.as_bytes(), &options(), &KnownExports::default(), KINDS, &host);
            let total = cpu() - start;
            assert!(assembled.problems.is_empty());
            (total, parsed)
        })
        .collect();
    times.sort();
    let ((least, _), (median, parsed)) = (times[0], times[10]);
    println!("5,000 files, {} bytes: {least:?} at least, median {median:?}, {parsed:?} of it parsing", text.len());
}

#[test]
#[ignore = "a measurement"]
fn speed_of_automatic_edges() {
    let host = host();
    let mut text = String::from("graph: g\nresources:\n  file:\n");
    for n in 0..10_000 {
        // A tree where each directory has ten entries.
        let path: String = n.to_string().chars().map(|c| format!("/{c}")).collect();
        text += &format!("  - {{name: '/{n}', path: '/x{path}'}}\n");
    }
    let mut site = crate::assemble::GraphSite::from_bytes(text.as_bytes());
    let mut times: Vec<_> = [false, true]
        .map(|no_autoedge| {
            let start = cpu();
            let assembled = assemble(
                &mut site,
                &AssembleOptions { no_autoedge, ..options() },
                &KnownExports::default(),
                KINDS,
                &host,
            );
            let graph = assembled.graph.expect("a graph");
            (cpu() - start, graph.edges().len())
        })
        .into();
    times.sort();
    println!("10,000 files in a tree: without and with automatic edges {times:?}");
}

#[test]
#[ignore = "a measurement"]
fn speed_of_rejecting() {
    for (what, text) in [
        ("deep", "[".repeat(1 << 24)),
        ("deep blocks", "- ".repeat(1 << 23)),
        ("many nodes", "- a\n".repeat(1 << 22)),
        ("wide flow", format!("a: [{}]", "x,".repeat(1 << 20))),
        ("wide flow in a list", format!("- [{}]", "x,".repeat((1 << 23) - 10))),
        ("the widest flow in a list", format!("- [{}]", "x,".repeat(1_999_000))),
        ("one long text", format!("graph: '{}'", "x".repeat((1 << 24) - 20))),
        ("anchors", (0..200_000).map(|n| format!("- &a{n} x\n")).collect()),
        (
            "10,000 unknown kinds",
            format!("graph: g\nresources:\n{}", (0..10_000).map(|n| format!("  k{n}: []\n")).collect::<String>()),
        ),
        (
            "10,000 bad edges",
            format!(
                "graph: g\nresources:\n  noop:\n{}edges:\n{}",
                (0..10_000).map(|n| format!("  - name: n{n}\n")).collect::<String>(),
                (0..10_000)
                    .map(|n| format!("- {{from: {{kind: noop, name: x{n}}}, to: {{kind: noop, name: n1}}}}\n"))
                    .collect::<String>()
            ),
        ),
    ] {
        // Resets the peak memory usage.
        let _ignored = std::fs::write("/proc/self/clear_refs", "5");
        let before = peak();
        let start = cpu();
        let assembled = assemble_text(&text, &options());
        let line = assembled.problems.shown().first().map(|problem| problem.line("g").to_string()).unwrap_or_default();
        println!("{what}: {:?}, {} MiB {:.100}", cpu() - start, peak().saturating_sub(before) >> 10, line);
    }
}

/// Peak memory of this process in KiB.
fn peak() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
    line.trim().trim_end_matches(" kB").parse().unwrap_or_default()
}

/// CPU time of this thread. On a busy machine, wall-clock time would be misleading.
fn cpu() -> Duration {
    let status = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(status.split(' ').next().and_then(|nanos| nanos.parse().ok()).unwrap_or_default())
}
