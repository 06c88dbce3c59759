//! A Puppet catalog beside the same graph in YAML, and its import: `cargo bench --bench catalog`.

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::disallowed_methods, reason = "a bench")]

use std::fmt::Write as _;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mgmt_agent::kinds::KINDS;
use mgmt_host::HostServices;
use mgmt_host::Machine;
use mgmt_host::system::watches::FileWatches;
use mgmt_site::assemble::{AssembleOptions, KnownExports, parse_and_assemble};
use serde_json::json;

const RUNS: usize = 9;
const CLASSES: usize = 50;

/// Chained classes of files: as a catalog, and as YAML with one noop between two classes.
fn texts(files: usize) -> [String; 2] {
    let (mut resources, mut edges) = (Vec::new(), Vec::new());
    let (mut yaml, mut noops) = ("resources:\n  file:\n".to_owned(), "  noop:\n".to_owned());
    for class in 0..CLASSES {
        let relation = if class == 0 { json!({}) } else { json!({"require": format!("Class[C{}]", class - 1)}) };
        resources
            .push(json!({"type": "Class", "title": format!("C{class}"), "tags": ["class"], "parameters": relation}));
        writeln!(noops, "  - name: c{class}").unwrap();
        for file in 0..files / CLASSES {
            let (path, content) = (format!("/srv/bench/{class}-{file}"), format!("file {file}\n"));
            resources.push(json!({
                "type": "File", "title": path, "tags": ["file", "class", format!("c{class}")], "exported": false,
                "file": "/code/site.pp", "line": class + 1, "kind": "compilable_type",
                "parameters": {"content": content, "mode": "0644"},
            }));
            edges.push(json!({"source": format!("Class[C{class}]"), "target": format!("File[{path}]")}));
            writeln!(yaml, "  - name: {path}\n    content: {content:?}\n    mode: '0644'").unwrap();
            if class > 0 {
                writeln!(yaml, "    after: ['noop[c{}]']", class - 1).unwrap();
            }
            if class + 1 < CLASSES {
                writeln!(yaml, "    notify: ['noop[c{class}]']").unwrap();
            }
        }
    }
    [json!({"catalog_format": 2, "resources": resources, "edges": edges}).to_string(), yaml + &noops]
}

/// The median time of `mgmt import` for a catalog.
fn import_time(catalog: &str) -> Duration {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("node.json"), catalog).unwrap();
    let import = |_| {
        let (start, mut command) = (Instant::now(), Command::new(env!("CARGO_BIN_EXE_mgmt")));
        let output = command.args(["import", "node.json"]).current_dir(&directory).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        start.elapsed()
    };
    *(0..RUNS).map(import).collect::<Vec<_>>().select_nth_unstable(RUNS / 2).1
}

fn main() {
    let [small, large] = [2_000, 20_000].map(|files| import_time(&texts(files)[0]));
    println!("import: 2000 files {small:.1?}; 20000 files {large:.1?}; ratio {:.1}", large.div_duration_f64(small));
    let (host, options) =
        (Arc::new(HostServices::new(Machine::of_process(), FileWatches::start().unwrap())), AssembleOptions::default());
    for files in [1_000, 10_000] {
        let measure = |text: &String| {
            let start = Instant::now();
            let assembled = parse_and_assemble(text.as_bytes(), &options, &KnownExports::default(), KINDS, &host);
            (start.elapsed(), assembled.graph.unwrap().edges().len())
        };
        let texts = texts(files);
        let mut runs: Vec<_> = (0..RUNS).map(|_| texts.each_ref().map(measure)).collect();
        let [catalog, yaml] = [0, 1].map(|which| runs.select_nth_unstable_by_key(RUNS / 2, |run| run[which]).1[which]);
        println!(
            "{files} files in {CLASSES} classes: catalog {:.1?} with {} edges; YAML {:.1?} with {} edges; ratio {:.2}",
            catalog.0,
            catalog.1,
            yaml.0,
            yaml.1,
            catalog.0.div_duration_f64(yaml.0)
        );
    }
}
