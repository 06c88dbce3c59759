//! Where the state of the machine is that mgmt reads unasked: the locks and the database of the package tools,
//! /etc/fstab, the running systemd, and the settings, state and process of the mgmt service.
//!
//! Tests hand in another place, so that nothing on the real machine decides their result. This is no sandbox: the paths
//! of a graph, the programs that mgmt runs and `/proc/self` are always the real ones.

use std::path::{Path, PathBuf};

/// Hands a root to a process that a test starts.
const ROOT_VARIABLE: &str = "MGMT_TEST_MACHINE_ROOT";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    root: PathBuf,
}

impl Machine {
    /// The real machine, unless a test has started this process.
    pub fn of_process() -> Self {
        Self::below(std::env::var_os(ROOT_VARIABLE).filter(|root| !root.is_empty()).unwrap_or_else(|| "/".into()))
    }

    pub fn below(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// For tests: a machine without packages, mounts, systemd or service.
    pub fn empty() -> Self {
        Self::below("/nonexistent/mgmt-test-machine")
    }

    /// The place of the file that a real machine has at `usual`.
    pub fn path(&self, usual: impl AsRef<Path>) -> PathBuf {
        let usual = usual.as_ref();
        self.root.join(usual.strip_prefix("/").unwrap_or(usual))
    }

    pub fn fstab(&self) -> PathBuf {
        self.path("/etc/fstab")
    }

    /// Whether systemd is the first process, by the same test as `sd_booted(3)`.
    pub fn has_systemd(&self) -> bool {
        self.path("/run/systemd/system").exists()
    }
}
