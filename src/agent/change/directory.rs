//! The folder `deploy` in a host's state directory, as far as all changes use it, and the rollback from a restore point.
//!
//! | name | holds |
//! | --- | --- |
//! | `kept/` | what other programs had written to the paths that a rollback restored |
//! | `unrestored-TIME/` | a restore point of which a part could not be restored |
//! | `rescue` | the binary that ran before the open change |
//! | `restored-access` | see [`RestoredAccess`] |
//! | `scratch/` | directories that are being planned, unpacked or deleted |
//!
//! Each front end names its own restore points there.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::Failure;
use mgmt_base::plural::some_of;
use mgmt_host::safety::restore_point::RestoreLeftovers;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::files::{create_private_directories, ignore_missing, sync_directory};
use mgmt_host::system::paths::RealPaths;
use mgmt_host::system::tools::Tool;
use mgmt_resources::kinds::script::undo::restore;

use super::account_changes::AccountChanges;
use super::login_groups::LoginGroups;
use crate::prune::LedgerFile;
use crate::restored_access::{RestoredAccess, present_rights};
use crate::service::history::entry::HistoryEntry;
use crate::service::history::files::HistoryFiles;
use crate::service::pauses::HostPause;
use crate::service::selector::ResourceSelector;

const UNDO_COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// What to roll back.
#[derive(Debug)]
pub struct Rollback<'a> {
    /// Its name in the folder.
    pub restore_point: &'a str,
    /// What the history calls the failed change, such as `version 2`.
    pub title: &'a str,
    /// The directory of the site, if `mgmt apply --ssh` ran it. Otherwise the agent did.
    pub sent_site: Option<&'a Path>,
    pub login_groups: Option<&'a LoginGroups>,
    /// The commands of `deploy.undo`.
    pub undo_commands: &'a [String],
}

#[derive(Debug, Clone)]
pub struct ChangeDirectory(PathBuf);

impl ChangeDirectory {
    /// The folder in this state directory.
    pub fn new(host_directory: &Path) -> Self {
        Self(host_directory.join("deploy"))
    }

    /// The path of a member.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(crate) fn host_directory(&self) -> &Path {
        self.0.parent().expect("the folder is in a state directory")
    }

    /// A directory that is removed when it is dropped.
    ///
    /// # Errors
    /// It cannot be created.
    pub fn scratch(&self) -> io::Result<tempfile::TempDir> {
        create_private_directories(&self.path("scratch")).and_then(|()| tempfile::tempdir_in(self.path("scratch")))
    }

    /// Removes a directory with its members, so that a crash leaves all of it or nothing.
    pub(crate) fn discard(&self, name: &str) -> io::Result<()> {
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

    /// What rollbacks have left for an operator to deal with.
    pub fn leftovers(&self) -> RestoreLeftovers {
        RestoreLeftovers(self.0.clone())
    }

    /// The warning about paths that are not restored, and the note about the copies that a rollback kept.
    pub(crate) fn leftover_remarks(&self) -> (Option<String>, Option<String>) {
        let leftovers = self.leftovers();
        let (unrestored, mut kept) = match leftovers.unrestored().and_then(|paths| Ok((paths, leftovers.versions()?))) {
            Ok(both) => both,
            Err(error) => return (Some(format!("cannot read the copies saved during rollback: {error}")), None),
        };
        kept.retain(|version| !unrestored.contains(&version.path) && !version.stored.is_dir());
        let remedy = "`mgmt undo PATH` restores a copy, and `mgmt undo --forget PATH` drops it";
        let remark = |title: &str, paths: BTreeSet<PathBuf>| {
            (!paths.is_empty())
                .then(|| format!("{title} {}: {remedy}", some_of(paths.iter().map(|path| path.display()))))
        };
        let kept = kept.into_iter().map(|version| version.path).collect();
        (remark("the rollback did not restore", unrestored), remark("the rollback saved a copy of", kept))
    }

    pub(crate) fn restored_access(&self) -> RestoredAccess {
        RestoredAccess::in_directory(self.host_directory())
    }

    /// Writes to the files directly, because a rollback also runs before the agent starts, and without an agent.
    fn add_to_history(&self, restored: &BTreeSet<PathBuf>, title: &str) -> Result<(), Failure> {
        let files = HistoryFiles::open(self.host_directory())?;
        let entry = |path: &PathBuf| HistoryEntry::of_restored(path, format!("rollback from {title}"));
        let result = files.append(restored.iter().map(entry).collect()).and_then(|_| files.sync());
        result.map_err(|error| Failure::path("write", &files.0, &error))
    }

    /// Restores the host and the ledger, runs the `undo` commands, and removes the restore point. Returns the remarks on
    /// that. Without the restore point, it does nothing.
    pub async fn roll_back(&self, rollback: &Rollback<'_>, pauses: &[HostPause]) -> Vec<String> {
        let point = self.path(rollback.restore_point);
        if !point.exists() {
            return Vec::new();
        }
        let paths: Vec<_> = pauses.iter().flat_map(HostPause::paths).collect();
        let is_paused = |id: &str, paths: &[PathBuf]| {
            // A pause of everything delays a rollback, and exempts nothing from it.
            let mut chosen = pauses.iter().filter(|pause| pause.target != ResourceSelector::Everything);
            chosen.any(|pause| pause.target.names(id, paths, &mut RealPaths::default().for_managed_paths()))
        };
        let mut problems = Vec::new();
        let accounts = AccountChanges::load(&point).unwrap_or_else(|failure| {
            problems.push(format!("the accounts: {failure}"));
            AccountChanges::default()
        });
        let restored_access = self.restored_access();
        let rights_before = restored_access.add(accounts.revoked()).and_then(|()| present_rights());
        let outcome = restore(&point, &paths, &is_paused).await;
        if let Err(failure) = self.add_to_history(&outcome.restored, rollback.title) {
            tracing::warn!("rollback: the history lacks the restored paths: {failure}");
        }
        problems.extend(outcome.problems.iter().map(ToString::to_string));
        let ledger = LedgerFile::in_directory(self.host_directory()).restore_copy(&point, rollback.sent_site);
        problems.extend(ledger.err().map(|failure| format!("the ledger: {failure}")));
        let mut regained = None;
        if let Some(login) = rollback.login_groups {
            let (groups, failures) = login.restore(&Accounts::new()).await;
            regained = (!groups.is_empty()).then(|| format!("added {} back to {}", login.account, some_of(groups)));
            problems.extend(failures);
        }
        problems.extend(accounts.undo(&Accounts::new()).await);
        for command in rollback.undo_commands {
            let result = Tool::new("sh").args(["-c", command]).within(UNDO_COMMAND_TIMEOUT).run_successfully().await;
            problems.extend(result.err().map(|fault| format!("the `deploy.undo` command `{command}`: {fault}")));
        }
        let unrecorded = rights_before.and_then(|before| restored_access.add_gains(&before)).err();
        let result = outcome.keep_unrestored(&point).and_then(|()| self.discard(rollback.restore_point));
        problems.extend(result.err().map(|error| format!("cannot discard {}: {error}", point.display())));
        problems.iter().for_each(|problem| tracing::error!("rollback: not restored: {}", Escaped(problem)));
        outcome.kept.iter().for_each(|path| tracing::warn!("rollback: saved for `mgmt undo`: {path:?}"));
        let kept = some_of(outcome.kept.iter().map(|path| path.display()));
        let remarks = [
            ("not restored", some_of(problems)),
            ("changed outside mgmt, and saved for `mgmt undo`", kept),
            ("kept, because other programs have files there", some_of(outcome.occupied.iter().map(|it| it.display()))),
            ("revoked access may be back", some_of(unrecorded.map(|failure| failure.to_string()))),
        ];
        let remarks = remarks.into_iter().filter(|(_, items)| !items.is_empty());
        remarks.map(|(title, items)| format!("{title}: {items}")).chain(regained).collect()
    }
}
