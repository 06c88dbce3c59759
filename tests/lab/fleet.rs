//! A few masters with many attached hosts, each a process in a network namespace of its own.
//!
//! `MGMT_HOSTS=300` sets the number of agents; see docs/internals/measurements.md for the whole command.

mod costs;
mod faults;
mod growth;
mod hosts;
mod repairs;
mod watchers;
