//! Simulation of the whole group in one thread, with all choices from a seed: disks that lose unsynced writes, a
//! network that loses messages, and checks of every answer. docs/reliability.md lists the rules that it checks.
//!
//! ```text
//! cargo test --test simulation                                          a few seeds, each twice with the same trace
//! cargo test --release --test simulation -- --seed 17 [--mutant NAME]   one seed, with its trace
//! cargo test --release --test simulation -- campaign --seeds 500 [--from 0]
//! cargo test --release --test simulation -- campaign --whole --seeds 150     hosts with exports, collects and engines
//! cargo test --release --test simulation -- campaign --attached --seeds 150  a small group with attached hosts
//! cargo test --release --test simulation -- scripts [--seeds 10]        attached hosts in situations that chance seldom gives
//! cargo test --release --test simulation -- mutants [--limit 600]       every deliberate defect must be caught
//! ```

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a test program prints its results")]

mod agents;
mod attached;
mod campaign;
#[allow(unused_imports, reason = "tests/checkers.rs runs its tests")]
mod checks;
mod client;
mod faults;
mod host;
mod host_runtime;
mod observed_transport;
mod phases;
#[allow(unused_imports, reason = "tests/checkers.rs runs its tests")]
mod plan;
mod platform;
mod run;
mod run_record;
mod scripts;
mod trace;
mod translate;
mod watcher;

use std::process::ExitCode;

fn main() -> ExitCode {
    host_runtime::capture_panics();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match campaign::parse_arguments(&arguments) {
        Ok(order) => order.execute(),
        Err(why) => {
            eprintln!("{why}");
            ExitCode::from(64)
        }
    }
}
