//! Tests of the log, the transport, the choice of masters and the Raft group, through the public interface.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]
#![allow(clippy::disallowed_methods, reason = "real sockets use the real clock")]

#[path = "../quic_support/mod.rs"]
mod quic_support;

mod autopilot_properties;
mod autopilot_scripts;
mod log_crashes;
mod log_damage;
mod log_disk_faults;
mod log_index;
mod log_openraft_suite;
mod log_support;
mod quic;
mod raft_group;
mod real_platform;
mod vote_counts;
