//! Remembers the scheduled jobs whose last run failed. systemd forgets that at a reboot, and when the next run starts.
//!
//! Each job has a file in `failed-jobs/`, so that another process can list and confirm a failure.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::system::checksum::short_digest;
use crate::system::files::state::{Damage, StateError, StateFile, state_files_in};

/// A failed run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedJob {
    /// The job's service unit.
    pub unit: String,
    /// The resource that declares it, as `kind[name]`.
    pub resource: String,
    pub invocation_id: String,
    /// How it ended, such as `exit status 2`.
    pub outcome: String,
    pub is_confirmed: bool,
}

impl FailedJob {
    pub fn file(path: PathBuf) -> StateFile<Self> {
        StateFile::new(path, 1, Damage::Discard("mgmt forgets that this job failed"))
    }

    /// A fragment that follows the resource.
    pub fn description(&self) -> String {
        format!("failed in its last run, with {}; see `journalctl -u {}`", self.outcome, self.unit)
    }
}

/// The failures in one state directory.
#[derive(Debug)]
pub struct FailedJobs {
    directory: PathBuf,
}

impl FailedJobs {
    pub fn in_directory(state_directory: &Path) -> Self {
        Self { directory: state_directory.join("failed-jobs") }
    }

    /// The file for the job with this service unit.
    pub fn file(&self, unit: &str) -> StateFile<FailedJob> {
        FailedJob::file(self.directory.join(format!("{}.json", short_digest(unit.as_bytes()))))
    }

    /// Ends the warning about this run.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn confirm(&self, job: &FailedJob) -> Result<(), StateError> {
        self.file(&job.unit).save(&FailedJob { is_confirmed: true, ..job.clone() })
    }

    /// # Errors
    /// A record cannot be read.
    pub fn all(&self) -> io::Result<Vec<FailedJob>> {
        let files = state_files_in(&self.directory)?.map(FailedJob::file);
        Ok(files.filter_map(|file| file.load().transpose()).collect::<Result<_, _>>()?)
    }

    /// # Errors
    /// A record is too new.
    pub fn refuse_newer(&self) -> Result<(), StateError> {
        state_files_in(&self.directory).into_iter().flatten().try_for_each(|path| FailedJob::file(path).refuse_newer())
    }
}
