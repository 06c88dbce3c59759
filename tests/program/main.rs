//! The tests that run the real program, and those that need several of its crates. They need no root.
//!
//! They share one process, so none may change its environment or its working directory, or use a fixed port; only
//! the stored meshes of `stored_state` have their recorded ones. Hosts find each other only below a common `--prefix`,
//! which each test has for itself.
//!
//! No test has an upper bound on real time: the benches measure speed. `MGMT_SLOW=1` selects the long forms.

#![allow(clippy::unwrap_used, clippy::print_stderr, reason = "a test")]
#![allow(clippy::disallowed_methods, reason = "real processes use the real clock")]

mod authoring;
mod background_processes;
mod batch_mesh;
mod bench_processes;
mod bench_verdicts;
mod cli;
mod data_loss;
mod deploys;
mod destructive_commands;
mod etcd;
mod examples;
mod exchange;
mod files;
mod fuzz_corpora;
mod interface;
mod invalid_graphs;
mod kind_parameters;
mod kv_resources;
mod locks;
mod machine;
mod manual;
mod mesh_commands;
mod mesh_forming;
mod mesh_repairs;
mod mesh_status;
mod misreads;
mod plans;
mod puppet;
mod reasons;
mod script_kinds;
mod semaphores;
mod service;
mod site;
mod stored_state;
mod stories;
mod untrusted_links;
mod watches;
mod wording;

use std::fs;
use std::path::{Path, PathBuf};

/// The Rust files at or below `folder` that have no `mod` line in the file that should declare them.
fn undeclared_files(folder: &Path, parent: &Path) -> Vec<PathBuf> {
    let declarations = fs::read_to_string(parent).unwrap_or_default();
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(undeclared_files(&path, &path.with_extension("rs")));
        } else if path.extension().is_some_and(|extension| extension == "rs") && path != parent {
            let wanted = format!("mod {};", path.file_stem().unwrap().display());
            if !declarations.lines().any(|line| line.trim_start_matches("pub(crate) ") == wanted) {
                found.push(path);
            }
        }
    }
    found
}

#[test]
fn every_file_is_a_module() {
    let folder = mgmt_testkit::repository_path("tests/program");
    let files = undeclared_files(&folder, &folder.join("main.rs"));
    assert!(files.is_empty(), "the tests of these files never run: add a `mod` line for each of {files:#?}");
}
