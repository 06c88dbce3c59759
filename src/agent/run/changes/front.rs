//! The ways in which a change reaches a host.

pub(in crate::run) mod agent;
pub(in crate::run) mod deploy;
pub(super) mod local;
pub(in crate::run) mod ssh;
