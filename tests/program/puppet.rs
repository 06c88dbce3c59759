//! Puppet catalogs, with the real program, without root and without Puppet. The lab has the tests with Puppet.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test")]

mod catalogs;
mod import;
mod order;
mod problems;
mod stories;
#[path = "../support/mod.rs"]
mod support;
