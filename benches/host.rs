//! The whole program, on one host and in a mesh. Each figure stands beside a floor or a peer, and beside its target.
//!
//! | `cargo bench --bench host -- …` | effect |
//! | --- | --- |
//! | nothing | all rows but `crowd`, `thousand` and `light…`, at full size, in about 20 minutes |
//! | `quick` | every row at a small size, in a few minutes; the targets are meant for the full sizes |
//! | `drift files` | only these rows |
//! | `against=OLD_BINARY` | measures both binaries, and exits with 1 if a figure is worse by more than a fifth |
//!
//! `MGMT_BIN` names another binary to measure, such as the shipped one. `TMPDIR` selects the file system.
//! If one of its processes exits unexpectedly, the bench prints the log of that process and exits with 1.
//!
//! A floor makes the fewest system calls with the same result. It is a process like the program: this bench starts
//! itself with `floor …`. The peer of the mesh is etcd, if it is in `PATH`. All contenders run in turn, because other
//! work on the machine affects them alike. Compare only figures of one run.

#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "a bench measures and prints")]

#[path = "host/agent.rs"]
mod agent;
#[path = "host/busy_server.rs"]
mod busy_server;
#[path = "host/changed_inputs.rs"]
mod changed_inputs;
#[path = "host/cluster.rs"]
mod cluster;
#[path = "host/commands.rs"]
mod commands;
#[path = "host/deploy_traffic.rs"]
mod deploy_traffic;
#[path = "host/drift.rs"]
mod drift;
#[path = "host/etcd.rs"]
mod etcd;
#[path = "host/etcd_flood.rs"]
mod etcd_flood;
#[path = "host/exchange.rs"]
mod exchange;
#[path = "host/figure.rs"]
mod figure;
#[path = "host/files.rs"]
mod files;
#[path = "host/fleet.rs"]
mod fleet;
#[path = "host/floor.rs"]
mod floor;
#[path = "host/growth.rs"]
mod growth;
#[path = "host/kv_pipe.rs"]
mod kv_pipe;
#[path = "host/light.rs"]
mod light;
#[path = "host/light_deploy.rs"]
mod light_deploy;
#[path = "host/light_host.rs"]
mod light_host;
#[path = "host/light_process.rs"]
mod light_process;
#[path = "host/lines.rs"]
mod lines;
#[path = "host/lost_events.rs"]
mod lost_events;
#[path = "host/mesh.rs"]
mod mesh;
#[path = "host/origins.rs"]
mod origins;
#[path = "host/priorities.rs"]
mod priorities;
#[path = "host/process.rs"]
mod process;
#[path = "host/process_costs.rs"]
mod process_costs;
#[path = "host/put_floor.rs"]
mod put_floor;
#[path = "host/service.rs"]
mod service;
#[path = "host/supervisor.rs"]
mod supervisor;
#[path = "host/tools.rs"]
mod tools;
#[path = "host/trees.rs"]
mod trees;
#[path = "host/writers.rs"]
mod writers;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use figure::{Figure, format_table, measure_until_sure};
use tools::{BenchRun, describe_machine, load_average};

type Row = (&'static str, fn(&BenchRun) -> Vec<Figure>);

const ROWS: &[Row] = &[
    ("files", files::first_converge),
    ("dirty", files::first_converge_on_busy_disk),
    ("recheck", files::recheck),
    ("commands", commands::layers),
    ("drift", drift::repairs),
    ("origins", origins::cost),
    ("put", mesh::one_client),
    ("rate", mesh::many_clients),
    ("etcd-api", mesh::etcd_api),
    ("etcd-flood", etcd_flood::delays),
    ("idle", mesh::idle),
    ("failover", mesh::failover),
    ("memory", process_costs::memory),
    ("mesh-memory", mesh::memory),
    ("join", exchange::join),
    ("start", process_costs::start),
    ("busy-server", busy_server::costs),
    ("more-files", files::growth),
    ("more-removals", growth::removals),
    ("more-trees", growth::planned_trees),
    ("more-users", growth::created_users),
    ("tree", trees::one_member),
    ("more-hosts", exchange::growth_with_hosts),
    ("more-exports", exchange::growth_with_exports),
    ("one-export", fleet::one_changed_export),
    ("lines", lines::one_of_many),
    ("deploy-traffic", deploy_traffic::growth),
    ("more-reloads", process_costs::growth_with_reloads),
    ("announced", changed_inputs::announced),
    ("edited-value", changed_inputs::edited_value),
    ("export", exchange::change),
    ("events", exchange::followed_event),
    ("invalid", process_costs::invalid_graphs),
    ("chain", commands::chain),
    ("idle-alone", process_costs::idle),
    ("undo", service::undo),
    ("requests", service::requests),
    ("apply", service::applied_file),
    ("lost", lost_events::edits),
];

/// At full size, these run only if they are named: they take long, and the first two need more inotify instances than
/// Linux allows by default. `thousand` needs root.
const LARGE_ROWS: &[Row] = &[
    ("crowd", fleet::crowd),
    ("thousand", fleet::thousand),
    ("light", light::costs),
    ("light-feeder", light::killed_feeder),
    ("light-leases", light::leases),
    ("light-deploy", light_deploy::deploy),
    ("light-join", light::new_host),
];

const SERVICES_NOTE: &str = "200 services need a host with systemd: \
                             MGMT_SLOW=1 cargo test --release --test lab -- two_hundred_services --nocapture";

fn main() -> ExitCode {
    let mut words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    if words.first().is_some_and(|word| word == "floor") {
        floor::run(&words[1..]);
        return ExitCode::SUCCESS;
    } else if words.first().is_some_and(|word| word == deploy_traffic::METER) {
        deploy_traffic::run_meter(&words[1..]);
        return ExitCode::SUCCESS;
    }
    if words.first().is_some_and(|word| word == "light-hosts") {
        light_process::run(&words[1..]);
        return ExitCode::SUCCESS;
    }
    let quick = words.iter().any(|word| word == "quick");
    let old = words.iter().find_map(|word| word.strip_prefix("against=").map(PathBuf::from));
    words.retain(|word| word != "quick" && !word.starts_with("against="));
    if let Some(unknown) = words.iter().find(|word| ROWS.iter().chain(LARGE_ROWS).all(|(name, _)| name != word)) {
        let known: Vec<_> = ROWS.iter().chain(LARGE_ROWS).map(|(name, _)| *name).collect();
        println!("there is no row '{unknown}': use one of {}", known.join(" "));
        return ExitCode::from(64);
    }
    let new = std::env::var_os("MGMT_BIN").map_or_else(|| env!("CARGO_BIN_EXE_mgmt").into(), PathBuf::from);
    let binaries: Vec<_> = [new].into_iter().chain(old).collect();
    if let Some(missing) = binaries.iter().find(|path| !path.is_file()) {
        println!("there is no binary {}: give its path", missing.display());
        return ExitCode::from(64);
    }
    let is_named = |(name, _): &&Row| words.iter().any(|word| word == name);
    let large_rows = LARGE_ROWS.iter().filter(|row| (quick && words.is_empty()) || is_named(row));
    let rows = ROWS.iter().filter(|row| words.is_empty() || is_named(row)).chain(large_rows);
    // The log of each process takes a descriptor, and the usual limit is 1,024.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("the hard limit allows it");
    run_rows(&BenchRun::new(quick, binaries), rows)
}

fn run_rows<'a>(bench: &BenchRun, rows: impl Iterator<Item = &'a Row>) -> ExitCode {
    let (load, mut table) = (load_average(), Vec::new());
    for (name, row) in rows {
        let figures = measure_until_sure(|| {
            // Writes of an earlier row must not slow down this one.
            rustix::fs::sync();
            let began = Instant::now();
            let figures = row(bench);
            println!("{name}, measured in {:.0} s", began.elapsed().as_secs_f64());
            figures.iter().for_each(|figure| println!("  {}", figure.cells().join(" | ")));
            figures
        });
        table.extend(figures.into_iter().map(|figure| (*name, figure)));
    }
    println!("\n{}; load {load} at the start, {} at the end", describe_machine(), load_average());
    println!("Times are medians.{}\n", bench.size_for("", " The sizes are small: the targets do not apply to them."));
    println!("{}\n{SERVICES_NOTE}", format_table(&table));
    let worse: Vec<_> = table.iter().filter(|(_, figure)| figure.is_worse()).collect();
    for (name, figure) in &worse {
        println!("worse by more than a fifth, in each measurement: {name}: {}", figure.what);
    }
    if worse.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
