//! Commands on the mesh and its keys.

pub mod cluster;
pub mod exports;
pub mod join;
pub mod kv;
pub mod lock;
pub mod locks;
pub mod members;
pub mod snapshot;
pub mod token;
