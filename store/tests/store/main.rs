//! Tests of the commands, the state and their stored forms, through the public interface.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod deploy_batches;
mod golden;
mod keyspace;
mod random_commands;
mod ranges;
mod state_machine;
mod support;
mod trust;
