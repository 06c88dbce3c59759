//! Automatic edges in graphs like those of servers, beside a floor: one insertion into a hash table and one lookup for
//! each path.
//!
//! `cargo bench --bench edges` measures the assembly of a graph with and without automatic edges in turn, and prints
//! the difference. The graph uses the packages of this machine, because their file lists are realistic.
//! Without a package database it uses invented names, which count as packages that are not installed.

#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "a bench measures and prints")]

use std::collections::HashMap;
use std::fmt::Write as _;
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mgmt_agent::kinds::KINDS;
use mgmt_host::HostServices;
use mgmt_host::Machine;
use mgmt_host::system::watches::FileWatches;
use mgmt_site::assemble::{self, AssembleOptions, KnownExports};

const RUNS: usize = 21;

/// A graph with `count` resources. Of ten, two are packages, two services, four files, one a user, and one a group.
fn graph(count: usize) -> String {
    let status = std::fs::read_to_string("/var/lib/dpkg/status").unwrap_or_default();
    let mut names = status.lines().filter_map(|line| line.strip_prefix("Package: ")).filter(|name| !name.contains('+'));
    let mut parts: [String; 5] = Default::default();
    let [packages, services, files, users, groups] = &mut parts;
    for n in 0..count / 10 {
        for half in 0..2 {
            let name = names.next().map_or_else(|| format!("invented{n}-{half}"), str::to_owned);
            writeln!(packages, "  - {{name: {name:?}, state: installed}}").expect("a string takes all");
            writeln!(services, "  - {{name: {:?}, state: running}}", format!("{name}.service")).expect("as above");
            for place in [format!("/etc/{name}/"), format!("/etc/{name}/{n}.conf")] {
                let rest = "state: exists, owner: ";
                writeln!(files, "  - {{name: 'f{place}{half}', path: {place:?}, {rest} u{n}, group: g{n}}}")
                    .expect("as above");
            }
        }
        writeln!(users, "  - {{name: u{n}, state: exists, groups: [g{n}]}}").expect("as above");
        writeln!(groups, "  - {{name: g{n}, state: exists}}").expect("as above");
    }
    let kinds = ["pkg", "svc", "file", "user", "group"].iter().zip(&parts);
    let list: String = kinds.map(|(kind, part)| format!("  {kind}:\n{part}")).collect();
    format!("graph: server\nresources:\n{list}")
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// The floor for matching paths.
fn floor(paths: &[String]) -> Duration {
    let began = Instant::now();
    let mut table = HashMap::with_capacity(paths.len());
    for (number, path) in paths.iter().enumerate() {
        table.insert(path.as_bytes(), number);
    }
    let found = paths.iter().filter(|path| table.contains_key(path.as_bytes())).count();
    black_box(found);
    began.elapsed()
}

fn main() {
    let host = Arc::new(HostServices::new(Machine::of_process(), FileWatches::start().expect("inotify is available")));
    for count in [1_000, 10_000] {
        let mut site = assemble::GraphSite::from_bytes(graph(count).as_bytes());
        let paths: Vec<String> = (0..count).map(|n| format!("/etc/some-package/{n}.conf")).collect();
        let (mut with, mut without, mut least, mut edges) = (Vec::new(), Vec::new(), Vec::new(), 0);
        for _ in 0..RUNS {
            for no_autoedge in [false, true] {
                let options = AssembleOptions {
                    file: "bench".into(),
                    hostname: "h".into(),
                    no_autoedge,
                    ..AssembleOptions::default()
                };
                let began = Instant::now();
                let assembled = assemble::assemble(&mut site, &options, &KnownExports::default(), KINDS, &host);
                let took = began.elapsed();
                let graph = assembled.graph.unwrap_or_else(|| panic!("{}", assembled.problems));
                if no_autoedge {
                    without.push(took);
                } else {
                    with.push(took);
                    edges = graph.edges().len();
                }
            }
            least.push(floor(&paths));
        }
        let (with, without, least) = (median(with), median(without), median(least));
        println!(
            "{count} vertices, {edges} automatic edges: {:.2} ms of {:.2} ms (floor {:.2} ms)",
            with.saturating_sub(without).as_secs_f64() * 1e3,
            with.as_secs_f64() * 1e3,
            least.as_secs_f64() * 1e3,
        );
    }
}
