//! Commands on the mesh and its keys.

pub mod cluster;
pub mod exports;
pub mod join;
pub mod kv;
pub mod lock;
pub mod locks;
pub(super) mod losses;
pub mod members;
mod remove;
pub mod snapshot;
pub mod token;
