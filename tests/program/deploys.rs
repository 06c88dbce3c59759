//! Deploys and questions to many hosts: with real agents on this machine, and the decisions alone on a stepped clock.
//! The lab has the stories that need systemd or a network.

mod actions;
mod bad_input;
mod checkouts;
mod choices;
mod forgeries;
mod gathering;
mod health;
mod keys;
mod labels;
pub(crate) mod local_fleet;
mod outdated;
mod output;
mod plans;
mod pruning;
mod questions;
mod script_kinds;
mod seeds;
mod serving;
mod signers;
mod simulated_disk;
mod simulated_host;
mod simulation;
mod stories;
mod strictness;
mod verdicts;
