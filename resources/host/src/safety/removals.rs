//! The limit on removals that the graph does not name.
//!
//! A held removal is a file in `held/`, so that another process can show and accept it. A confirmation covers the
//! listed items, once.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::Removals;
use parking_lot::Mutex;

use crate::safety::held_change::HeldChange;
use crate::safety::undo::NO_UNDO;
use crate::system::checksum::short_digest;
use crate::system::files::state::StateError;
use crate::system::files::{create_private_directories, paths_in};

/// The limit of the agent unless it is set, and the limit on files in every other run.
pub const DEFAULT_REMOVALS_MAX: u32 = 20;

/// The resource that removes, with its `meta.removals`. Always equal: vertices compare their names and meta themselves.
#[derive(Debug, Clone)]
pub struct RemovalOwner {
    pub resource: String,
    pub limit: Option<u32>,
}

impl PartialEq for RemovalOwner {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// How a path appears in the list that the operator confirms.
pub fn removal_item(path: &Path) -> String {
    path.to_str().map_or_else(|| format!("{path:?}"), str::to_owned)
}

/// What happens to the items.
pub(crate) const fn verb(removals: &Removals) -> &'static str {
    if removals.are_replaced { "overwrite" } else { "remove" }
}

/// How many items are removed, with their noun.
fn amount(removals: &Removals) -> String {
    match (removals.items.len(), removals.among) {
        (count, Some(all)) => format!("{count} of {all} entries"),
        (1, None) => "1 file".to_owned(),
        (count, None) => format!("{count} files"),
    }
}

/// Decides which removals are held, and stores them.
#[derive(Debug)]
pub struct RemovalGuard {
    directory: PathBuf,
    limit: Mutex<Option<u32>>,
    /// Whether `held/` may have a hold or a confirmation. Each success asks, so the directory is read only once.
    has_records: OnceLock<AtomicBool>,
}

impl RemovalGuard {
    /// The guard with its files in this state directory, and without a limit.
    pub fn in_directory(directory: &Path) -> Self {
        Self { directory: directory.join("held"), limit: Mutex::new(None), has_records: OnceLock::new() }
    }

    /// Sets the limit for resources without one of their own.
    pub fn set_limit(&self, limit: u32) {
        *self.limit.lock() = Some(limit);
    }

    pub fn limit_for(&self, owner: &RemovalOwner) -> Option<u32> {
        owner.limit.or(*self.limit.lock())
    }

    /// Outside the agent, only files have a limit by default. The other removals revoke access, or are packages.
    pub fn file_limit_for(&self, owner: &RemovalOwner) -> u32 {
        self.limit_for(owner).unwrap_or(DEFAULT_REMOVALS_MAX)
    }

    /// The items whose removal an operator has accepted. A record that cannot be read accepts nothing.
    pub fn accepted(&self, resource: &str) -> BTreeSet<String> {
        HeldChange::file(self.path(resource, "accepted"))
            .load_or_warn()
            .map(|removal| removal.items)
            .unwrap_or_default()
    }

    /// Why these removals need confirmation, such as `would remove 60 files: …`. `None` if they may proceed.
    pub fn objection(&self, owner: &RemovalOwner, removals: &Removals) -> Option<String> {
        if removals.items.is_subset(&self.accepted(&owner.resource)) {
            return None;
        }
        let limit = if removals.among.is_none() { Some(self.file_limit_for(owner)) } else { self.limit_for(owner) };
        let counted = removals.items.len().saturating_sub(removals.uncounted);
        let why = match (&removals.confirmation_reason, limit) {
            (Some(why), _) => why.clone(),
            (None, Some(limit)) if counted > limit as usize => format!("the limit of `removals` is {limit}"),
            _ => return None,
        };
        let mut reason = format!("would {} {}: {why}", verb(removals), amount(removals));
        reason.extend(
            (removals.without_backup > 0 && !removals.are_replaced)
                .then(|| format!("; {} of the removals {NO_UNDO}", removals.without_backup)),
        );
        Some(reason)
    }

    /// Stores a held removal, and returns what its resource shows.
    pub fn hold(&self, removal: &HeldChange) -> Deferral {
        let reason = removal.reason();
        let quoted = crate::shell::quoted(&removal.resource);
        Deferral::new(
            Reason::Removals,
            match self.record_held(removal) {
                Ok(()) => format!("{reason}. To continue: mgmt confirm {quoted}"),
                Err(error) => format!("{reason}. The list cannot be saved in {}: {error}", self.directory.display()),
            },
        )
    }

    /// Stores what an operator may accept.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn record_held(&self, held: &HeldChange) -> io::Result<()> {
        self.has_records().store(true, Ordering::Relaxed);
        Ok(HeldChange::file(self.path(&held.resource, "held")).save_if_changed(held)?)
    }

    /// Forgets the held or accepted removal of a resource.
    pub fn release(&self, resource: impl Display) {
        if self.has_records().load(Ordering::Relaxed) {
            let resource = resource.to_string();
            self.remove(&resource, "held");
            self.remove(&resource, "accepted");
        }
    }

    fn has_records(&self) -> &AtomicBool {
        let is_record =
            |path: &PathBuf| path.extension().is_some_and(|ending| ending == "held" || ending == "accepted");
        self.has_records.get_or_init(|| paths_in(&self.directory).map_or(true, |all| all.iter().any(is_record)).into())
    }

    fn remove(&self, resource: &str, ending: &str) {
        let path = self.path(resource, ending);
        if path.exists()
            && let Err(error) = HeldChange::file(path).remove()
        {
            tracing::warn!("{error}");
        }
    }

    /// All held removals.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn held(&self) -> io::Result<Vec<HeldChange>> {
        self.records("held")
    }

    /// All changes that an operator has accepted, and that are not done yet.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn all_accepted(&self) -> io::Result<Vec<HeldChange>> {
        self.records("accepted")
    }

    fn records(&self, ending: &str) -> io::Result<Vec<HeldChange>> {
        let paths = paths_in(&self.directory)?;
        let records = paths.iter().filter(|path| path.extension().is_some_and(|extension| extension == ending));
        Ok(records.filter_map(|path| HeldChange::file(path.clone()).load().transpose()).collect::<Result<_, _>>()?)
    }

    /// Looks at the versions of all its files.
    ///
    /// # Errors
    /// One is too new.
    pub fn refuse_newer(&self) -> Result<(), StateError> {
        paths_in(&self.directory).into_iter().flatten().try_for_each(|path| HeldChange::file(path).refuse_newer())
    }

    /// Allows a removal.
    ///
    /// # Errors
    /// The consent cannot be written.
    pub fn accept(&self, removal: &HeldChange) -> io::Result<()> {
        self.has_records().store(true, Ordering::Relaxed);
        Ok(HeldChange::file(self.path(&removal.resource, "accepted")).save(removal)?)
    }

    /// Whether the source of this directory had files at the last check that was not held.
    pub fn had_files(&self, directory: &Path) -> bool {
        self.path(directory, "filled").exists()
    }

    pub fn set_had_files(&self, directory: &Path, has_files: bool) {
        let path = self.path(directory, "filled");
        let result = match has_files {
            _ if has_files == path.exists() => return,
            true => create_private_directories(&self.directory).and_then(|()| std::fs::write(&path, "")),
            false => std::fs::remove_file(&path),
        };
        if let Err(error) = result {
            tracing::warn!("cannot record in {} whether the source of {directory:?} is empty: {error}", path.display());
        }
    }

    fn path(&self, name: impl AsRef<std::ffi::OsStr>, ending: &str) -> PathBuf {
        self.directory.join(short_digest(name.as_ref().as_encoded_bytes())).with_extension(ending)
    }
}
