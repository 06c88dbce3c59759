//! The files of deploys in the folder `deploy` of a host's state directory. [`ChangeDirectory`] has the rest.
//!
//! | name | holds |
//! | --- | --- |
//! | `obey` | the site that the host obeys |
//! | `labels` | the labels that it was given |
//! | `state` | its memory of deploys |
//! | `files/` | the files of versions, by hash |
//! | `site/` | the version that runs, unpacked again at each start |
//! | `before/` | the restore point of the last deploy |
//! | `before-HASH/` | those of earlier versions that are not done |

use std::io;
use std::path::{Path, PathBuf};

use mgmt_base::failure::Failure;
use mgmt_base::time::unix_ms;
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_host::system::files::{if_present, ignore_missing, paths_in, sync_directory};
use mgmt_site::host_choice::HostLabels;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::change::directory::{ChangeDirectory, Rollback};
use crate::change::rescue::{AGENT_FAILURE, RescuedChange};
use crate::content_hash::ContentHash;
use crate::deploy::files::blobs::BlobStore;
use crate::deploy::signed::manifest::BundleId;
use crate::obeyed_site::ObeyedSite;
use crate::service::pauses::HostPause;

use super::labels::PinnedLabels;
use super::state::{HostDeployState, StateChange};

/// The restore point of the version that was tried last.
pub const RESTORE_POINT: &str = "before";

/// The folder of one host.
#[derive(Debug, Clone)]
pub struct DeployDirectory(ChangeDirectory);

impl std::ops::Deref for DeployDirectory {
    type Target = ChangeDirectory;

    fn deref(&self) -> &ChangeDirectory {
        &self.0
    }
}

impl DeployDirectory {
    /// The folder in this state directory.
    pub fn new(host_directory: &Path) -> Self {
        Self(ChangeDirectory::new(host_directory))
    }

    /// The file `obey`.
    pub fn obey_file(&self) -> StateFile<Option<ObeyedSite>> {
        StateFile::new(self.path("obey"), 1, Damage::Refuse("Run `mgmt obey SITE` again"))
    }

    /// The file `state`.
    pub fn state_file(&self) -> StateFile<HostDeployState> {
        let remedy = "Remove it, and run `mgmt obey SITE@NUMBER` with the number of the newest version";
        StateFile::new(self.path("state"), 1, Damage::Refuse(remedy))
    }

    pub(crate) fn labels_file(&self) -> StateFile<PinnedLabels> {
        StateFile::new(
            self.path("labels"),
            1,
            Damage::Refuse("Remove it: the host then reads its labels from the mesh"),
        )
    }

    /// The site that the host obeys.
    ///
    /// # Errors
    /// As for [`StateFile::load`].
    pub fn obedience(&self) -> Result<Option<ObeyedSite>, Failure> {
        Ok(self.obey_file().load()?.flatten())
    }

    /// The memory of the host.
    ///
    /// # Errors
    /// As for [`StateFile::load`].
    pub fn state(&self) -> Result<HostDeployState, Failure> {
        Ok(self.state_file().load()?.unwrap_or_default())
    }

    /// The labels from the token of the host.
    ///
    /// # Errors
    /// As for [`StateFile::load`].
    pub fn labels(&self) -> Result<Option<PinnedLabels>, Failure> {
        Ok(self.labels_file().load()?)
    }

    /// Gives labels to a host that founds a mesh, and so has no token.
    ///
    /// # Errors
    /// The disk fails.
    pub fn give_labels(&self, labels: HostLabels) -> Result<(), Failure> {
        Ok(self.labels_file().save(&PinnedLabels { labels, ..PinnedLabels::default() })?)
    }

    /// Removes all versions, and then the obedience. Labels stay, and files that may be the only copies. No agent may run.
    ///
    /// # Errors
    /// The disk fails.
    pub fn forget_site(&self) -> io::Result<()> {
        self.discard("state").and_then(|()| self.discard_restore_points())?;
        ["site", "files", "obey"].into_iter().try_for_each(|name| self.discard(name))
    }

    /// Puts a version into `site`, and returns the path of its graph. All versions have the same path, so that equal
    /// resources stay untouched. On a full disk, `site` stays if it holds that version, so that repairs continue after
    /// a restart.
    ///
    /// # Errors
    /// Its files are missing or damaged, or the disk fails.
    pub fn install(&self, blobs: &BlobStore, bundle: BundleId) -> io::Result<PathBuf> {
        match self.replace_site(blobs, bundle) {
            Err(full) if matches!(full.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                if_present(blobs.verify_unpacked(bundle, &self.path("site")))?.flatten().ok_or(full)
            }
            result => result,
        }
    }

    fn replace_site(&self, blobs: &BlobStore, bundle: BundleId) -> io::Result<PathBuf> {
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

    fn shelved_name(version: ContentHash) -> String {
        format!("{RESTORE_POINT}-{:.16}", version.to_string())
    }

    /// Keeps the last restore point as that of this version, and makes room for the next.
    ///
    /// # Errors
    /// The disk fails.
    pub fn shelve_restore_point(&self, version: ContentHash) -> io::Result<()> {
        let shelved = self.path(&Self::shelved_name(version));
        if shelved.exists() {
            // It is that of a trial which has not begun.
            return self.discard(RESTORE_POINT);
        }
        ignore_missing(std::fs::rename(self.path(RESTORE_POINT), shelved)).and_then(|()| sync_directory(&self.path("")))
    }

    /// Removes all restore points.
    ///
    /// # Errors
    /// The disk fails.
    pub fn discard_restore_points(&self) -> io::Result<()> {
        let paths = paths_in(&self.path(""))?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        names.filter(|name| name.starts_with(RESTORE_POINT)).try_for_each(|name| self.discard(name))
    }

    /// Restores what the version that is being rolled back changed. Returns the remarks on that. The restore point is
    /// gone afterwards, so that a second call does nothing.
    pub async fn restore(&self, state: &HostDeployState, pauses: &[HostPause]) -> Vec<StateChange> {
        let Some(verification) = &state.verification else { return Vec::new() };
        let names = [Self::shelved_name(verification.manifest.hash()), RESTORE_POINT.to_owned()];
        let Some(name) = names.iter().find(|name| self.path(name).exists()) else { return Vec::new() };
        let rollback = Rollback {
            restore_point: name,
            title: &format!("version {}", verification.manifest.number),
            sent_site: None,
            login_groups: verification.baseline.login_groups.as_ref(),
            undo_commands: &verification.manifest.policy.undo,
        };
        self.0.roll_back(&rollback, pauses).await.into_iter().map(StateChange::AppendReason).collect()
    }
}

impl RescuedChange for DeployDirectory {
    fn is_open(&self) -> Result<bool, Failure> {
        Ok(self.state()?.verification.is_some())
    }

    async fn rescue(&self, pauses: &[HostPause]) -> Result<(), Failure> {
        let mut state = self.state()?;
        state.apply(&StateChange::RollBack(AGENT_FAILURE.to_owned()), unix_ms());
        self.state_file().save(&state)?;
        for remark in self.restore(&state, pauses).await {
            state.apply(&remark, unix_ms());
        }
        Ok(self.state_file().save(&state)?)
    }
}
