//! The v3 API of etcd, on the keys that `mgmt kv` sees.
//!
//! [`server`] accepts connections on loopback and speaks gRPC and JSON. [`service`] answers the calls from the store;
//! it has no socket and no clock of its own, so the simulation runs it too.

pub mod access;
pub mod codec;
pub mod json;
pub mod messages;
pub mod server;
pub mod service;
pub mod status;
