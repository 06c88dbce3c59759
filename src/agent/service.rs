//! The parts of a host that the agent and the commands of its operator share: settings, pauses, history, metrics and
//! hooks. They must not know the agent's loop or the command line.

pub mod compiler;
pub mod history;
pub mod hooks;
pub mod http;
pub mod index;
pub mod limits;
pub mod metrics;
pub mod pauses;
pub mod pending_refreshes;
pub mod program;
pub mod record;
pub mod selector;
pub mod settings;
pub mod trust;
pub mod unfinished;
pub mod unit;
