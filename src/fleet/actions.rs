//! The operator's side of host actions that take more than one question. Answers are untrusted, and bounded here.

pub mod accept;
pub mod history;
pub mod hosts;
pub mod prune;
