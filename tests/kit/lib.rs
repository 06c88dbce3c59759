//! The tools that all tests and benches share. No process that they start outlives its owner.
//!
//! This crate knows the program only from the outside, and depends on none of its crates.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]
#![allow(clippy::disallowed_methods, reason = "real processes use the real clock")]

pub mod clients;
pub mod directory;
pub mod grpc;
pub mod health_views;
pub mod host_process;
pub mod kv_pipe;
pub mod linearizability;
pub mod mount;
pub mod proc_folder;
pub mod process;
pub mod random;
pub mod site_operator;
pub mod terminal;
pub mod wait;

pub use mgmt_testkit_needs::needs;
// Dependencies only for their features: see Cargo.toml.
use {nix as _, once_cell as _, regex_syntax as _};

/// Whether `MGMT_SLOW=1` asks for the long form of the tests.
pub fn is_slow_run() -> bool {
    std::env::var_os("MGMT_SLOW").is_some_and(|value| value == "1")
}

/// A path below the root of the repository.
pub fn repository_path(path: &str) -> std::path::PathBuf {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("this crate is tests/kit").join(path)
}
