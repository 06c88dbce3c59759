//! One running host: connects its graph with the engine and the mesh, and is the service that operators talk to.
//!
//! It must not know the command line.

pub mod action;
pub mod change;
pub mod content_hash;
pub mod deploy;
mod drain;
pub mod exchange;
pub mod git_checkout;
mod graph_choice;
pub mod handover;
pub mod kinds;
pub mod obeyed_site;
pub mod plan;
pub mod progress;
pub mod prune;
pub mod restored_access;
pub mod run;
pub mod run_result;
pub mod service;
pub mod service_view;
pub mod settings;
