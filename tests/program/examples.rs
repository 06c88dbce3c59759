//! Everything that users are shown loads: the examples, the first graph of `mgmt init`, and the example of each kind.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_agent::kinds::KINDS;
use mgmt_host::HostServices;
use mgmt_site::assemble::{self, AssembleOptions, KnownExports};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn host() -> Arc<HostServices> {
    Arc::new(HostServices::for_tests())
}

/// All graph files below a directory, sorted by path.
fn graphs(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("the directory is there");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("it can be read").path()).collect();
    paths.sort();
    let inside = |path: PathBuf| match path.is_dir() {
        // The tests of authoring validate these sites for all their hosts.
        true if path.join("fleet.yaml").exists() => Vec::new(),
        true => graphs(&path),
        false => vec![path],
    };
    paths.into_iter().flat_map(inside).filter(|path| path.extension().is_some_and(|end| end == "yaml")).collect()
}

/// Checks that a graph file loads without a warning.
fn check(shown: &str, text: &[u8], host: &Arc<HostServices>) {
    let options = AssembleOptions {
        file: shown.to_owned(),
        directory: "/nowhere".into(),
        hostname: "web1".to_owned(),
        strict: true,
        ..AssembleOptions::default()
    };
    let assembled = assemble::parse_and_assemble(text, &options, &KnownExports::default(), KINDS, host);
    assert!(assembled.problems.is_empty(), "{}", assembled.problems);
    let graph = assembled.graph.expect("a file without problems gives a graph");
    assert!(!graph.vertices().is_empty(), "{shown}: no resources");
}

#[test]
fn every_example_loads() {
    let files = graphs(&root().join("examples"));
    assert!(files.len() >= 7, "{files:?}");
    let host = host();
    for path in files.into_iter().chain([root().join("src/cli/graph/init/graph.yaml")]) {
        check(&path.display().to_string(), &fs::read(&path).expect("it can be read"), &host);
    }
}

#[test]
fn every_example_has_a_page() {
    for entry in fs::read_dir(root().join("examples")).expect("the directory is there") {
        let page = entry.expect("it can be read").path().join("README.md");
        assert!(page.is_file(), "{} is missing", page.display());
    }
}

#[test]
fn the_example_of_every_kind_loads() {
    let host = host();
    for info in assemble::shipped_kinds(&[]) {
        check(info.name, info.example.as_bytes(), &host);
    }
    for info in KINDS {
        for format in ["", "graph: example\n"] {
            check(&format!("explain {}", info.name), format!("{format}{}", info.example).as_bytes(), &host);
        }
    }
}
