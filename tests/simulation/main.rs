//! Simulation of the whole group in one thread, with all choices from a seed: disks that lose unsynced writes, a
//! network that loses messages, and checks of every answer. docs/internals/simulation.md lists the rules.
//!
//! ```text
//! cargo test --test simulation -- ARGUMENTS
//!
//! (none)                              one new seed of each mode with random faults
//! each-commit [--seeds 34]            new seeds of all modes and scripts, seeds that once failed, all defects
//! campaign [MODE] [--seeds 500]       many seeds of one mode
//! scripts [--seeds 10]                attached hosts in situations that random faults seldom give, with their defects
//! mutants [--mutant NAME]             every deliberate defect must be caught
//! --seed 17 [MODE] [--mutant NAME]    one seed, with its trace
//!
//! MODE: none for the group alone, --whole for hosts with exports, collects and engines, --attached for a small group
//! with attached hosts, or --script NAME
//! ```
//!
//! New seeds begin at `--from`, `MGMT_SEED` or 0. A defect that its recorded seed misses is searched for in `--limit`
//! seeds. Filters, `--exact`, `--skip`, `--list` and `--test-threads` work as in other tests.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a test program prints its results")]

mod agents;
mod arguments;
mod attached;
mod campaign;
mod case;
#[allow(unused_imports, dead_code, reason = "checkers.rs runs its tests")]
mod checks;
mod client;
mod faults;
mod host;
mod host_runtime;
mod observed_transport;
mod phases;
#[allow(unused_imports, dead_code, reason = "checkers.rs runs its tests")]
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
    match arguments::Arguments::parse(std::env::args().skip(1)).and_then(|arguments| campaign::execute(&arguments)) {
        Ok(code) => code,
        Err(why) => {
            eprintln!("{why}");
            ExitCode::from(64)
        }
    }
}
