//! The folder `deploy` in the state directory of a host.
//!
//! | name | holds |
//! | --- | --- |
//! | `obey` | the site that the host obeys |
//! | `labels` | the labels from its token |
//! | `state` | its memory of deploys |
//! | `files/` | the files of versions, by hash |
//! | `site/` | the version that runs, unpacked again at each start |
//! | `before/` | the restore point of the last deploy |
//! | `unrestored/` | the last restore point of which a part could not be restored |
//! | `rescue` | the program that ran before a version on trial |
//! | `scratch/` | versions while they are planned or unpacked |

use std::io;
use std::path::{Path, PathBuf};

use mgmt_base::failure::Failure;
use mgmt_base::plural::some_of;
use mgmt_resources::safety::restore_point::restore;
use mgmt_resources::system::files::{create_private_directories, ignore_missing, sync_directory};
use mgmt_resources::system::tools::Tool;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};

use crate::deploy::files::blobs::BlobStore;
use crate::deploy::signed::manifest::BundleId;
use crate::deploy::signed::selector::HostLabels;
use crate::deploy::signed::site::ObeyedSite;
use crate::service::versioned::load_versioned;

use super::state::HostDeployState;

const UNDO_COMMAND_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// The labels of a token, as the host has found them when it joined. A master cannot change them afterwards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedLabels {
    /// The identity with which the host has joined.
    pub peer: String,
    /// The labels.
    pub labels: HostLabels,
}

/// The folder of one host.
#[derive(Debug, Clone)]
pub struct DeployDirectory(PathBuf);

impl DeployDirectory {
    /// The folder in this state directory.
    pub fn new(host_directory: &Path) -> Self {
        Self(host_directory.join("deploy"))
    }

    /// The path of a member.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// The site that the host obeys.
    ///
    /// # Errors
    /// As for [`load_versioned`].
    pub fn obedience(&self) -> Result<Option<ObeyedSite>, Failure> {
        load_versioned(&self.path("obey"), "Run `mgmt obey SITE` again").map(Option::flatten)
    }

    /// The memory of the host.
    ///
    /// # Errors
    /// As for [`load_versioned`].
    pub fn state(&self) -> Result<HostDeployState, Failure> {
        let remedy = "Remove it, and run `mgmt obey SITE@NUMBER` with the number of the newest version";
        load_versioned(&self.path("state"), remedy).map(Option::unwrap_or_default)
    }

    /// The labels from the token of the host.
    ///
    /// # Errors
    /// As for [`load_versioned`].
    pub fn labels(&self) -> Result<Option<PinnedLabels>, Failure> {
        load_versioned(&self.path("labels"), "Remove it: the host then reads its labels from the mesh")
    }

    /// A directory that is removed when it is dropped.
    ///
    /// # Errors
    /// It cannot be created.
    pub fn scratch(&self) -> io::Result<tempfile::TempDir> {
        create_private_directories(&self.path("scratch")).and_then(|()| tempfile::tempdir_in(self.path("scratch")))
    }

    /// Removes a directory with its members, so that a crash leaves all of it or nothing.
    ///
    /// # Errors
    /// The disk fails.
    pub fn discard(&self, name: &str) -> io::Result<()> {
        if !self.path(name).exists() {
            return Ok(());
        }
        let scratch = self.scratch()?;
        std::fs::rename(self.path(name), scratch.path().join(name))?;
        sync_directory(&self.0).and_then(|()| scratch.close())
    }

    /// Removes what a killed agent has left.
    ///
    /// # Errors
    /// The disk fails.
    pub fn clean(&self) -> io::Result<()> {
        ignore_missing(std::fs::remove_dir_all(self.path("scratch")))
    }

    /// Puts a version into `site`, and returns the path of its graph. All versions have the same path, so that equal
    /// resources stay untouched.
    ///
    /// # Errors
    /// Its files are missing or damaged, or the disk fails.
    pub fn install(&self, blobs: &BlobStore, bundle: BundleId) -> io::Result<PathBuf> {
        let (scratch, site) = (self.scratch()?, self.path("site"));
        let new = scratch.path().join("site");
        let graph = blobs.unpack(bundle, &new)?;
        if renameat_with(CWD, &new, CWD, &site, RenameFlags::EXCHANGE).is_err() {
            // `site` does not exist yet, or the file system cannot swap two directories.
            ignore_missing(std::fs::rename(&site, scratch.path().join("old")))?;
            std::fs::rename(&new, &site)?;
        }
        Ok(site.join(graph.strip_prefix(&new).expect("the graph is in its version")))
    }

    /// Restores what the version on trial has changed, runs its `undo` commands, and notes what has failed.
    /// The restore point is gone afterwards, so that a second call does nothing.
    pub async fn restore(&self, state: &mut HostDeployState, paused: &[PathBuf]) {
        let Some(trial) = state.trial.as_ref().filter(|_| self.path("before").exists()) else { return };
        let mut problems: Vec<_> =
            restore(&self.path("before"), paused).await.iter().map(ToString::to_string).collect();
        for command in &trial.manifest.policy.undo {
            let result = Tool::new("sh").args(["-c", command]).within(UNDO_COMMAND_TIMEOUT).run_successfully().await;
            problems.extend(result.err().map(|fault| format!("`{command}`: {fault}")));
        }
        for problem in &problems {
            tracing::error!("deploy: not restored: {}", mgmt_base::diagnostic::Escaped(problem));
        }
        // After a failure its copies may be the only ones, so they stay until the next one.
        let result = match problems.is_empty() {
            true => self.discard("before"),
            false => {
                self.discard("unrestored").and_then(|()| std::fs::rename(self.path("before"), self.path("unrestored")))
            }
        };
        problems.extend(result.err().map(|error| format!("cannot remove {}: {error}", self.path("before").display())));
        if !problems.is_empty() {
            state.note_unrestored(&some_of(problems));
        }
    }
}
