//! The kinds: one file or folder each.

pub mod account_fields;
pub mod ansible;
pub mod archive;
mod check_command;
pub mod cron;
pub mod download;
pub mod exec;
pub mod file;
pub mod git;
pub mod group;
pub mod hostname;
pub mod ini;
pub mod line;
pub mod mount;
pub mod msg;
pub mod noop;
pub mod pkg;
pub mod script;
pub mod svc;
pub mod sysctl;
pub mod timer;
mod unit_state;
pub mod user;
pub mod wait;
