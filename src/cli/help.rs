//! Commands that explain: the overview, kinds and topics, manual pages, completion scripts.

pub mod completions;
pub mod explain;
pub mod man;
pub(super) mod overview;
pub mod schema;
