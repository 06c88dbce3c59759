//! Script kinds: a manifest, and a program that gets and sets the state of a thing. Sites bring their own, and the
//! library is made of them.
//!
//! mgmt does the comparing, and trusts no `set` until `get` confirms it. This module gets the manifest as plain values,
//! and must not know YAML or where a folder was found.

pub mod answer;
mod data_loss;
mod declaration;
mod description;
pub mod exercise;
pub mod manifest;
mod probe;
pub mod program;
mod resource;
mod shared;
pub mod undo;

pub use declaration::{register, show_graph};
pub(crate) use probe::has_work;

/// A script kind that the program contains.
#[derive(Debug)]
pub struct LibraryKind {
    /// The name in a graph file.
    pub name: &'static str,
    /// The text of `kind.yaml`.
    pub manifest: &'static str,
    /// The text of `run`.
    pub run: &'static str,
    /// The names and texts of the files that `run` includes. They become part of its folder.
    pub included: &'static [(&'static str, &'static str)],
}

/// The folders of `resources/library`, by name.
pub static LIBRARY: &[LibraryKind] = include!(concat!(env!("OUT_DIR"), "/library.rs"));
