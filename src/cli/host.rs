//! Commands about the running agent and its host.

pub mod doctor;
pub mod events;
pub mod facts;
pub(super) mod history;
pub(super) mod monitoring;
pub(super) mod page;
pub mod status;
