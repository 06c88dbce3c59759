//! Decides how this host takes part in a mesh, and carries the decision out.

mod bootstrap_host;
mod cleanup;
mod facts;
mod listen;
pub(crate) mod member_start;
pub mod start_decision;
