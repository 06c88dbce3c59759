//! Commands that explain: kinds and topics, manual pages, completion scripts.

pub mod completions;
pub mod explain;
pub mod man;
pub mod schema;
