//! Values, templates, modules and secrets, with the real program and without root.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test")]

mod agent;
mod equivalents;
mod language;
mod mesh;
mod mistakes;
mod secrets;
mod site;
#[path = "../support/mod.rs"]
mod support;
