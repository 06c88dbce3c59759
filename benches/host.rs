//! The whole program on one host, beside floors: the fewest system calls with the same result.
//!
//! `cargo bench --bench host` runs everything at full size in about ten minutes. `-- quick` uses small sizes and needs
//! less than one. `-- drift files` runs only those rows. `-- date=2026-11-22` prints a date above the final table.
//! `MGMT_BIN` names another binary to measure, such as a released one.
//!
//! The program and the floor run in turn, because other work on the machine affects both. Compare only rows of
//! one run. A floor is a process like the program: this bench starts itself with `floor …`.

#![allow(missing_docs, clippy::disallowed_methods, clippy::print_stdout, reason = "a bench measures and prints")]

#[path = "host/agent.rs"]
mod agent;
#[path = "host/commands.rs"]
mod commands;
#[path = "host/drift.rs"]
mod drift;
#[path = "host/files.rs"]
mod files;
#[path = "host/floor.rs"]
mod floor;
#[path = "host/lost_events.rs"]
mod lost_events;
#[path = "host/process_costs.rs"]
mod process_costs;
#[path = "host/service.rs"]
mod service;
#[path = "host/tools.rs"]
mod tools;

use tools::{BenchRun, describe_machine, load_average};

type Row = (&'static str, fn(&mut BenchRun));

/// Rows that remove many files come last: see `tools::scratch`.
const ROWS: &[Row] = &[
    ("start", process_costs::start),
    ("memory", process_costs::memory),
    ("idle", process_costs::idle),
    ("commands", commands::run),
    ("reloads", process_costs::reloads),
    ("drift", drift::run),
    ("undo", service::undo),
    ("requests", service::requests),
    ("files", files::run),
    ("lost", lost_events::run),
];

fn main() {
    let mut words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    if words.first().is_some_and(|word| word == "floor") {
        floor::run(&words[1..]);
        return;
    }
    let quick = words.iter().any(|word| word == "quick");
    let date = words.iter().find_map(|word| word.strip_prefix("date=").map(str::to_owned)).unwrap_or_default();
    words.retain(|word| word != "quick" && !word.starts_with("date="));
    if let Some(unknown) = words.iter().find(|word| ROWS.iter().all(|(name, _)| name != word)) {
        let known: Vec<_> = ROWS.iter().map(|(name, _)| *name).collect();
        println!("there is no row '{unknown}': use one of {}", known.join(" "));
        std::process::exit(64);
    }
    let mut bench = BenchRun::new(quick);
    println!("{}; load {}", describe_machine(), load_average());
    for (name, row) in ROWS {
        if words.is_empty() || words.iter().any(|word| word == name) {
            row(&mut bench);
        }
    }
    bench.print_table(&date);
}
