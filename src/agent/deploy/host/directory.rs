//! The folder `deploy` in the state directory of a host.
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
//! | `kept/` | what other programs had written where going back had to restore |
//! | `unrestored-TIME/` | a restore point of which a part could not be restored |
//! | `rescue` | the program that ran before a version on trial |
//! | `scratch/` | versions while they are planned or unpacked |

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::Failure;
use mgmt_base::plural::some_of;
use mgmt_host::safety::restore_point::RestoreLeftovers;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_host::system::files::{create_private_directories, if_present, ignore_missing, paths_in, sync_directory};
use mgmt_host::system::paths::RealPaths;
use mgmt_host::system::tools::Tool;
use mgmt_resources::kinds::script::undo::restore;
use mgmt_site::host_choice::HostLabels;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::content_hash::ContentHash;
use crate::deploy::files::blobs::BlobStore;
use crate::deploy::signed::manifest::BundleId;
use crate::obeyed_site::ObeyedSite;
use crate::service::history::entry::HistoryEntry;
use crate::service::history::files::HistoryFiles;
use crate::service::pauses::HostPause;
use crate::service::selector::ResourceSelector;

use super::labels::PinnedLabels;
use super::state::{HostDeployState, StateChange};

/// The restore point of the version that was tried last.
pub const RESTORE_POINT: &str = "before";
const UNDO_COMMAND_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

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

    /// A directory that is removed when it is dropped.
    ///
    /// # Errors
    /// It cannot be created.
    pub fn scratch(&self) -> io::Result<tempfile::TempDir> {
        create_private_directories(&self.path("scratch")).and_then(|()| tempfile::tempdir_in(self.path("scratch")))
    }

    /// Removes a directory with its members, so that a crash leaves all of it or nothing.
    fn discard(&self, name: &str) -> io::Result<()> {
        if !self.path(name).exists() {
            return Ok(());
        }
        let scratch = self.scratch()?;
        std::fs::rename(self.path(name), scratch.path().join(name))?;
        sync_directory(&self.0).and_then(|()| scratch.close())
    }

    /// Removes all versions, and then the obedience. Labels stay, and files that may be the only copies. No agent may run.
    ///
    /// # Errors
    /// The disk fails.
    pub fn forget_site(&self) -> io::Result<()> {
        self.discard("state").and_then(|()| self.discard_restore_points())?;
        ["site", "files", "obey"].into_iter().try_for_each(|name| self.discard(name))
    }

    /// Removes what a killed agent has left.
    ///
    /// # Errors
    /// The disk fails.
    pub fn clean(&self) -> io::Result<()> {
        ignore_missing(std::fs::remove_dir_all(self.path("scratch")))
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

    /// What going back has left to a person.
    pub fn leftovers(&self) -> RestoreLeftovers {
        RestoreLeftovers(self.0.clone())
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
        ignore_missing(std::fs::rename(self.path(RESTORE_POINT), shelved)).and_then(|()| sync_directory(&self.0))
    }

    /// Removes all restore points.
    ///
    /// # Errors
    /// The disk fails.
    pub fn discard_restore_points(&self) -> io::Result<()> {
        let paths = paths_in(&self.0)?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        names.filter(|name| name.starts_with(RESTORE_POINT)).try_for_each(|name| self.discard(name))
    }

    /// Writes to the files directly, because a rollback also runs before the agent starts, and without an agent.
    fn add_to_history(&self, restored: &BTreeSet<PathBuf>, number: u64) -> Result<(), Failure> {
        let files = HistoryFiles::open(self.0.parent().expect("the folder is in a state directory"))?;
        let entry = |path: &PathBuf| HistoryEntry::of_restored(path, format!("rollback from version {number}"));
        let result = files.append(restored.iter().map(entry).collect()).and_then(|_| files.sync());
        result.map_err(|error| Failure::path("write", &files.0, &error))
    }

    /// Restores what the version on trial has changed, and runs its `undo` commands. Returns the remarks on that.
    /// The restore point is gone afterwards, so that a second call does nothing.
    pub async fn restore(&self, state: &HostDeployState, pauses: &[HostPause]) -> Vec<StateChange> {
        let Some(verification) = &state.verification else { return Vec::new() };
        let names = [Self::shelved_name(verification.manifest.hash()), RESTORE_POINT.to_owned()];
        let Some(name) = names.iter().find(|name| self.path(name).exists()) else { return Vec::new() };
        let paths: Vec<_> = pauses.iter().flat_map(HostPause::paths).collect();
        let is_paused = |id: &str, paths: &[PathBuf]| {
            // A pause of everything delays going back, and exempts nothing from it.
            let mut chosen = pauses.iter().filter(|pause| pause.target != ResourceSelector::Everything);
            chosen.any(|pause| pause.target.names(id, paths, &mut RealPaths::default().for_managed_paths()))
        };
        let outcome = restore(&self.path(name), &paths, &is_paused).await;
        if let Err(failure) = self.add_to_history(&outcome.restored, verification.manifest.number) {
            tracing::warn!("deploy: the history lacks the restored paths: {failure}");
        }
        let mut problems: Vec<_> = outcome.problems.iter().map(ToString::to_string).collect();
        let mut regained = None;
        if let Some(login) = &verification.baseline.login_groups {
            let (groups, failures) = login.restore(&Accounts::new()).await;
            regained = (!groups.is_empty()).then(|| format!("added {} back to {}", login.account, some_of(groups)));
            problems.extend(failures);
        }
        for command in &verification.manifest.policy.undo {
            let result = Tool::new("sh").args(["-c", command]).within(UNDO_COMMAND_TIMEOUT).run_successfully().await;
            problems.extend(result.err().map(|fault| format!("`{command}`: {fault}")));
        }
        let result = outcome.keep_unrestored(&self.path(name)).and_then(|()| self.discard(name));
        problems.extend(result.err().map(|error| format!("cannot discard {}: {error}", self.path(name).display())));
        problems.iter().for_each(|problem| tracing::error!("deploy: not restored: {}", Escaped(problem)));
        outcome.kept.iter().for_each(|path| tracing::warn!("deploy: saved for `mgmt undo`: {path:?}"));
        let kept = some_of(outcome.kept.iter().map(|path| path.display()));
        let key_files = outcome.restored.iter().filter(|path| path.ends_with("authorized_keys") && path.exists());
        let remarks = [
            ("not restored", some_of(problems)),
            ("changed outside mgmt, and saved for `mgmt undo`", kept),
            ("SSH keys restored, with any revoked ones", some_of(key_files.map(|path| path.display()))),
        ];
        let remarks = remarks.into_iter().filter(|(_, items)| !items.is_empty());
        remarks
            .map(|(title, items)| format!("{title}: {items}"))
            .chain(regained)
            .map(StateChange::AppendReason)
            .collect()
    }
}
