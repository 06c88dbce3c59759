//! What commands and the agent ask of the mesh.

pub mod api;
pub mod convergence;
pub mod event_stream;
pub mod handle;
pub mod join_loss;
pub mod key_watch;
pub mod lease;
pub mod lock_name;
pub mod locked_commands;
pub mod one_shot;
pub mod pipe;
pub mod turns;
