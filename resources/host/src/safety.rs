//! Safeguards against harmful repairs: the limit on removals, waits for mounts, and copies of replaced files.
//!
//! They know no kind.

pub mod change;
pub mod data_records;
pub mod failed_jobs;
pub mod file_records;
pub mod held_change;
pub mod mounts;
pub mod open_writers;
pub mod programs;
pub mod removals;
pub mod restarts;
pub mod restore_point;
pub mod secret_edits;
pub mod undo;
pub mod waiters;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::machine::Machine;

/// The safeguards of a host.
#[derive(Debug)]
pub struct Safeguards {
    /// The limit on removals.
    pub removals: Option<removals::RemovalGuard>,
    /// The objects with data that have existed.
    pub data_records: Option<data_records::DataRecords>,
    /// The copies of replaced files.
    pub undo: Option<undo::UndoStore>,
    pub secret_edits: Option<secret_edits::SecretEdits>,
    pub file_records: file_records::FileRecords,
    /// The scheduled jobs whose last run failed.
    pub failed_jobs: Option<failed_jobs::FailedJobs>,
    /// Everything that repairs change while a deploy is on trial.
    pub restore_point: restore_point::RestorePoint,
    /// The mount points that should have a file system.
    pub mounts: mounts::ExpectedMounts,
    pub open_writers: open_writers::OpenWriters,
    pub programs: programs::YieldedPrograms,
    pub restarts: restarts::ServiceRestarts,
    /// The gate that keeps a graph from installing the source files of its successor.
    pub site_sources: std::sync::OnceLock<std::sync::Arc<dyn mgmt_engine::gate::Gate>>,
    /// The last gate of every resource, by which the ledger learns who makes a thing.
    pub creation_probe: std::sync::OnceLock<std::sync::Arc<dyn mgmt_engine::gate::Gate>>,
    pub(crate) waiters: waiters::GateWaiters,
    paused_paths: Mutex<Vec<PathBuf>>,
    is_restart_due: AtomicBool,
    repeats_no_commands: AtomicBool,
}

impl Safeguards {
    /// Safeguards without a state directory, which neither hold nor keep anything.
    pub fn new(machine: &Machine) -> Self {
        Self {
            removals: None,
            data_records: None,
            undo: None,
            secret_edits: None,
            file_records: file_records::FileRecords::default(),
            failed_jobs: None,
            restore_point: restore_point::RestorePoint::default(),
            mounts: mounts::ExpectedMounts::new(machine),
            open_writers: open_writers::OpenWriters::default(),
            programs: programs::YieldedPrograms::new(machine),
            restarts: restarts::ServiceRestarts::default(),
            site_sources: std::sync::OnceLock::new(),
            creation_probe: std::sync::OnceLock::new(),
            waiters: waiters::GateWaiters::default(),
            paused_paths: Mutex::default(),
            is_restart_due: AtomicBool::default(),
            repeats_no_commands: AtomicBool::default(),
        }
    }

    /// The safeguards with their state in this directory.
    pub fn in_directory(machine: &Machine, directory: &Path) -> Self {
        Self {
            removals: Some(removals::RemovalGuard::in_directory(directory)),
            data_records: Some(data_records::DataRecords::in_directory(directory)),
            undo: Some(undo::UndoStore::in_directory(directory)),
            secret_edits: Some(secret_edits::SecretEdits::in_directory(directory)),
            file_records: file_records::FileRecords::in_directory(directory),
            failed_jobs: Some(failed_jobs::FailedJobs::in_directory(directory)),
            ..Self::new(machine)
        }
    }

    /// Sets the paths that directory resources above them leave alone. Returns whether they have changed.
    pub fn set_paused_paths(&self, paths: Vec<PathBuf>) -> bool {
        let mut present = self.paused_paths.lock();
        std::mem::replace(&mut *present, paths) != *present
    }

    /// The paths that are paused.
    pub fn paused_paths(&self) -> Vec<PathBuf> {
        self.paused_paths.lock().clone()
    }

    /// Closes the gate of all resources that run commands.
    pub fn announce_restart(&self) {
        self.is_restart_due.store(true, Ordering::Relaxed);
    }

    /// Sets whether commands without a guard count as done when they enter the graph, as they do in a graph that returns.
    pub fn set_repeats_no_commands(&self, is_on: bool) {
        self.repeats_no_commands.store(is_on, Ordering::Relaxed);
    }

    /// See [`Safeguards::set_repeats_no_commands`].
    pub fn repeats_no_commands(&self) -> bool {
        self.repeats_no_commands.load(Ordering::Relaxed)
    }

    pub(crate) fn is_restart_due(&self) -> bool {
        self.is_restart_due.load(Ordering::Relaxed)
    }
}
