//! The files of `mgmt apply --agent` and `--ssh`: the history, the restore point, and the earlier sites. All functions block.
//!
//! | path | holds |
//! | --- | --- |
//! | `STATE/deploy/apply` | the [`ApplyHistory`] |
//! | `STATE/deploy/apply-before/` | the restore point of the open apply |
//! | `STATE/deploy/ssh-apply`, `ssh-apply-before/` | the same for `--ssh`, which keeps no earlier site |
//! | `/etc/mgmt/.sites/N/` | the site of version N, if it is mgmt's own, unedited copy |
//! | `/etc/mgmt/site.before-N/` | any other replaced site. mgmt never deletes it |

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mgmt_base::failure::Failure;
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_host::system::files::{create_private_directories, if_present, ignore_missing, paths_in, sync_directory};

use super::history::ApplyHistory;
use super::installed_site::{InstalledSite, site_hash};
use super::open_apply::OpenApply;
use super::site_directory::{PRIVATE_MODE, SiteDirectory};
use super::version::VersionResult;
use crate::change::directory::{ChangeDirectory, Rollback};
use crate::change::rescue::RescuedChange;
use crate::content_hash::ContentHash;
use crate::service::pauses::{HostPause, PauseFile};

/// How a site gets to the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApplyRoute {
    Agent,
    /// A run that ends with the change applies it.
    Ssh,
}

/// What to do with the site that an apply leaves behind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LeftSite {
    Missing,
    /// It is mgmt's own copy, with these contents if they were read.
    Discard(Option<ContentHash>),
    /// Move it to this path.
    Shelve(PathBuf),
    /// It may hold work that exists nowhere else.
    Stays,
}

#[derive(Debug, Clone)]
pub struct ApplyStore {
    pub(crate) directory: ChangeDirectory,
    pub(crate) route: ApplyRoute,
}

impl ApplyStore {
    /// The files in this state directory.
    pub fn new(host_directory: &Path) -> Self {
        Self { directory: ChangeDirectory::new(host_directory), route: ApplyRoute::Agent }
    }

    pub(crate) fn for_ssh(host_directory: &Path) -> Self {
        Self { route: ApplyRoute::Ssh, ..Self::new(host_directory) }
    }

    /// Its name in the folder.
    pub(crate) const fn restore_point(&self) -> &'static str {
        match self.route {
            ApplyRoute::Agent => "apply-before",
            ApplyRoute::Ssh => "ssh-apply-before",
        }
    }

    pub(crate) fn file(&self) -> StateFile<ApplyHistory> {
        let (name, loss) = match self.route {
            ApplyRoute::Agent => ("apply", "`mgmt rollback` no longer knows the earlier sites"),
            ApplyRoute::Ssh => ("ssh-apply", "An interrupted apply is not rolled back"),
        };
        StateFile::new(self.directory.path(name), 1, Damage::Discard(loss))
    }

    /// # Errors
    /// The file cannot be read, or is too new.
    pub fn load(&self) -> Result<ApplyHistory, Failure> {
        Ok(self.file().load()?.unwrap_or_default())
    }

    pub(crate) fn save(&self, history: &ApplyHistory) -> Result<(), Failure> {
        let folder = self.directory.path("");
        create_private_directories(&folder).map_err(|error| Failure::path("create", &folder, &error))?;
        Ok(self.file().save(history)?)
    }

    /// Puts back the host's files, the site, the pauses and the `graph` setting. Returns remarks. Can be repeated.
    pub(crate) async fn restore(&self, open: &OpenApply, pauses: &[HostPause]) -> Vec<String> {
        let (title, sent_site) = match self.route {
            ApplyRoute::Agent => (format!("version {}", open.version.number), None),
            ApplyRoute::Ssh => (format!("the apply by {}", open.by), Some(&*open.site.path)),
        };
        let rollback = Rollback {
            restore_point: self.restore_point(),
            title: &title,
            sent_site,
            login_groups: open.previous.login_groups.as_ref(),
            undo_commands: &open.policy.undo,
        };
        // The graph may have written within its own site, so the files come first.
        let mut remarks = self.directory.roll_back(&rollback, pauses).await;
        let result = restore_site(open).and_then(|()| open.site.restore_setting(open.previous.setting.as_deref()));
        let problems = [result.err(), self.restore_pauses(&open.previous.pauses).err()];
        remarks.extend(problems.into_iter().flatten().map(|failure| format!("not restored: {failure}")));
        remarks
    }

    fn restore_pauses(&self, earlier: &[HostPause]) -> Result<(), Failure> {
        if earlier.is_empty() {
            return Ok(());
        }
        PauseFile::in_directory(self.directory.host_directory()).change(|pauses| {
            pauses.retain(|pause| !earlier.iter().any(|old| old.began_with(pause)));
            let missing = earlier.iter().filter(|old| !pauses.iter().any(|pause| pause.is_same(old)));
            pauses.extend(missing.cloned().collect::<Vec<_>>());
        })
    }

    /// Enters the end of an apply into the history, and decides what happens to the site that is not active.
    pub(crate) fn enter(&self, history: &mut ApplyHistory, open: &OpenApply, result: VersionResult) -> LeftSite {
        let mut version = open.version.clone();
        version.result = result;
        if result == VersionResult::RolledBack {
            if history.version(version.number).is_none() {
                history.versions.push(version);
            }
            history.trim(&open.site.shelf());
            return self.inspect(open);
        }
        let mut left = self.inspect(open);
        let previous = history.active.filter(|number| *number != version.number && self.route == ApplyRoute::Agent);
        if let Some(previous) = previous.and_then(|number| history.version_mut(number)) {
            if open.is_manual_rollback && previous.number > version.number {
                previous.result = VersionResult::RolledBack;
            }
            match left {
                LeftSite::Missing | LeftSite::Discard(None) => {}
                LeftSite::Discard(hash) => {
                    previous.kept_hash = hash;
                    let shelved = open.site.shelf().join(previous.number.to_string());
                    previous.kept_at = Some(shelved.clone());
                    left = LeftSite::Shelve(shelved);
                }
                _ => {
                    previous.kept_at = Some(open.staged.clone());
                    previous.is_edited = previous.hash.is_some();
                }
            }
        }
        history.activate(version);
        history.trim(&open.site.shelf());
        left
    }

    /// Whether the staged site may be deleted. Anything but mgmt's own, unedited copy may be somebody's only one.
    pub(crate) fn inspect(&self, open: &OpenApply) -> LeftSite {
        let site = &open.staged;
        let inspect = || {
            let Some(entry) = if_present(site.symlink_metadata())? else { return Ok(LeftSite::Missing) };
            // The target of a symlink is not deleted.
            if self.route == ApplyRoute::Ssh || entry.is_symlink() {
                return Ok(LeftSite::Discard(None));
            } else if !entry.is_dir() {
                return Ok(LeftSite::Stays);
            }
            std::fs::set_permissions(site, std::fs::Permissions::from_mode(PRIVATE_MODE))?;
            let found = InstalledSite::of(site)?;
            let records = InstalledSite::load(self.directory.host_directory());
            let is_own = records.iter().any(|record| record.covers(&found, &open.previous.managed));
            Ok(if is_own { LeftSite::Discard(Some(found.hash())) } else { LeftSite::Stays })
        };
        inspect().unwrap_or_else(|error: io::Error| {
            tracing::warn!("cannot read {}: {error}", site.display());
            LeftSite::Stays
        })
    }

    /// Removes what a finished apply no longer needs. A failure only wastes space.
    pub(crate) fn clean_up(&self, history: &ApplyHistory, open: &OpenApply, left: &LeftSite) {
        if let Err(error) = self.directory.discard(self.restore_point()) {
            tracing::warn!("cannot remove {}: {error}", self.directory.path(self.restore_point()).display());
        }
        if let Err(error) = shelve(history, open, left) {
            tracing::warn!("cannot clean up {}: {error}", open.site.shelf().display());
        }
    }
}

pub(crate) fn forget_missing_sites(history: &mut ApplyHistory) {
    for version in &mut history.versions {
        version.kept_at.take_if(|path| !path.is_dir());
    }
}

/// After a crash, a site that the history has on the shelf may still be beside the active one.
pub(crate) fn finish_shelving(history: &ApplyHistory, site: &SiteDirectory) -> io::Result<()> {
    for version in history.versions.iter().filter(|_| history.open.is_none()) {
        let Some(shelved) = version.kept_at.as_ref().filter(|it| it.starts_with(site.shelf()) && !it.exists()) else {
            continue;
        };
        let hash = version.kept_hash.or(version.hash);
        let mut staged = site.staging_names().take_while(|path| path.exists());
        if let Some(found) = staged.find(|path| hash.is_some() && site_hash(path) == hash) {
            move_to_shelf(&found, shelved, site)?;
        }
    }
    Ok(())
}

fn move_to_shelf(from: &Path, to: &Path, site: &SiteDirectory) -> io::Result<()> {
    create_private_directories(&site.shelf())?;
    ignore_missing(std::fs::remove_dir_all(to))?;
    std::fs::rename(from, to)?;
    sync_directory(&site.shelf()).and_then(|()| site.sync())
}

/// An exchange undoes itself when it is repeated, so this looks at which directory is the site.
fn restore_site(open: &OpenApply) -> Result<(), Failure> {
    if !open.is_switched() {
        return Ok(());
    }
    let is_gone = open.previous.directory.is_some() && open.staged.symlink_metadata().is_err();
    let result = if is_gone {
        Err(io::Error::new(io::ErrorKind::NotFound, format!("{} was removed", open.staged.display())))
    } else {
        open.site.exchange(&open.staged).and_then(|()| open.site.sync())
    };
    result.map_err(|error| Failure::path("put the previous site back into", &open.site.path, &error))
}

/// A site is deleted only within the shelf, so that a crash cannot leave half of one beside the active site.
fn shelve(history: &ApplyHistory, open: &OpenApply, left: &LeftSite) -> io::Result<()> {
    let shelf = open.site.shelf();
    let target = match left {
        LeftSite::Discard(_) => Some(shelf.join("discarded")),
        LeftSite::Shelve(path) => Some(path.clone()),
        LeftSite::Missing | LeftSite::Stays => None,
    };
    if let Some(target) = target {
        move_to_shelf(&open.staged, &target, &open.site)?;
    }
    let Some(sites) = if_present(paths_in(&shelf))? else { return Ok(()) };
    let is_needed = |path: &PathBuf| history.versions.iter().any(|version| version.kept_at.as_ref() == Some(path));
    let (needed, others): (Vec<_>, Vec<_>) = sites.into_iter().partition(is_needed);
    others.iter().try_for_each(std::fs::remove_dir_all)?;
    if needed.is_empty() { ignore_missing(std::fs::remove_dir(&shelf)) } else { Ok(()) }
}

impl RescuedChange for ApplyStore {
    fn is_open(&self) -> Result<bool, Failure> {
        Ok(self.load()?.open.is_some_and(|open| open.terms.can_roll_back()))
    }

    async fn rescue(&self, pauses: &[HostPause]) -> Result<(), Failure> {
        let mut history = self.load()?;
        let Some(mut open) = history.open.take() else { return Ok(()) };
        open.start_rollback(Some("the agent was not running".to_owned()));
        history.open = Some(open.clone());
        self.save(&history)?;
        open.remarks.extend(self.restore(&open, pauses).await);
        history.open = Some(open);
        self.save(&history)
    }
}
