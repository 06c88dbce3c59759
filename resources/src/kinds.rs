//! The kinds: one file or folder each.

pub mod ansible;
pub mod archive;
pub(crate) mod common;
pub mod cron;
pub mod download;
pub mod exec;
pub mod file;
pub mod flow;
pub mod git;
pub mod group;
pub mod hostname;
pub mod ini;
pub mod line;
pub mod mount;
pub mod pkg;
pub mod script;
pub mod svc;
pub mod sysctl;
pub mod user;

pub use common::file_readers;
