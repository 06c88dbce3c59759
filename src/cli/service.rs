//! The commands that install and run the service.

pub(super) mod agent;
pub(super) mod setup;
mod votes;
