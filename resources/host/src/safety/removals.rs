//! The limit on removals that the graph does not name.
//!
//! A held removal is a file in `held/`, so that another process can show and accept it. Consent covers the listed
//! items, once. Zero bytes separate the resource, the reason and the items.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::Removals;
use parking_lot::Mutex;

use crate::safety::undo::NO_UNDO;
use crate::system::checksum::short_digest;
use crate::system::files::state::{Damage, StateError, StateFile};
use crate::system::files::{Durability, create_private_directories, paths_in};

/// The limit of the service, unless it is set.
pub const DEFAULT_REMOVALS_MAX: u32 = 20;

/// A removal that needs consent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldRemoval {
    /// The resource, as `kind[name]`.
    pub resource: String,
    /// The effect and why it needs consent, such as `would remove 60 files: …`.
    pub reason: String,
    /// The paths or packages.
    pub items: BTreeSet<String>,
}

impl HeldRemoval {
    /// A file in `held/`.
    pub fn file(path: PathBuf) -> StateFile<Self> {
        let decode = |bytes: &[u8]| {
            let mut fields = str::from_utf8(bytes).map_err(io::Error::other)?.split('\0').map(str::to_owned);
            let (resource, reason) = fields.next().zip(fields.next()).ok_or(io::ErrorKind::InvalidData)?;
            Ok(Self { resource, reason, items: fields.collect() })
        };
        let encode = |removal: &Self, _| {
            let fields = [&removal.resource, &removal.reason].into_iter().chain(&removal.items);
            Ok(fields.map(String::as_bytes).collect::<Vec<_>>().join(&0))
        };
        let on_damage = Damage::Refuse("Delete the file: the next check holds the removal again");
        StateFile::with_layout(path, 1, on_damage, decode, encode).durability(Durability::Atomic)
    }
}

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

/// How many items are removed, with their noun.
pub(crate) fn amount(removals: &Removals) -> String {
    match (removals.items.len(), removals.among) {
        (count, Some(all)) => format!("{count} of {all} entries"),
        (1, None) => "1 file".to_owned(),
        (count, None) => format!("{count} files"),
    }
}

/// The number that is compared with the limit.
pub(crate) fn net_loss(removals: &Removals) -> usize {
    removals.items.len().saturating_sub(removals.added)
}

/// Decides which removals are held, and stores them.
#[derive(Debug)]
pub struct RemovalGuard {
    directory: PathBuf,
    limit: Mutex<Option<u32>>,
}

impl RemovalGuard {
    /// The guard with its files in this state directory, and without a limit.
    pub fn in_directory(directory: &Path) -> Self {
        Self { directory: directory.join("held"), limit: Mutex::new(None) }
    }

    /// Sets the limit for resources without one of their own.
    pub fn set_limit(&self, limit: u32) {
        *self.limit.lock() = Some(limit);
    }

    pub fn limit_for(&self, owner: &RemovalOwner) -> Option<u32> {
        owner.limit.or(*self.limit.lock())
    }

    /// The items whose removal an operator has accepted. A record that cannot be read accepts nothing.
    pub fn accepted(&self, resource: &str) -> BTreeSet<String> {
        HeldRemoval::file(self.path(resource, "accepted"))
            .load_or_warn()
            .map(|removal| removal.items)
            .unwrap_or_default()
    }

    /// Why these removals need confirmation, such as `would remove 60 files: …`. `None` if they may proceed.
    pub fn objection(&self, owner: &RemovalOwner, removals: &Removals) -> Option<String> {
        if removals.items.is_subset(&self.accepted(&owner.resource)) {
            return None;
        }
        let why = match (&removals.confirmation_reason, self.limit_for(owner)) {
            (Some(why), _) => why.clone(),
            (None, Some(limit)) if net_loss(removals) > limit as usize => format!("the limit of `removals` is {limit}"),
            _ => return None,
        };
        let mut reason = format!("would remove {}: {why}", amount(removals));
        reason.extend(
            (removals.without_backup > 0).then(|| format!("; {} of the removals {NO_UNDO}", removals.without_backup)),
        );
        Some(reason)
    }

    /// Stores a held removal, and returns what its resource shows.
    pub fn hold(&self, removal: &HeldRemoval) -> Deferral {
        let HeldRemoval { resource, reason, .. } = removal;
        let quoted = crate::shell::quoted(resource);
        Deferral::new(
            Reason::Removals,
            match self.record_held(removal) {
                Ok(()) => format!("{reason}. To continue: mgmt resume {quoted} --accept"),
                Err(error) => format!("{reason}. The list cannot be saved in {}: {error}", self.directory.display()),
            },
        )
    }

    /// Stores what an operator may accept.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn record_held(&self, held: &HeldRemoval) -> io::Result<()> {
        Ok(HeldRemoval::file(self.path(&held.resource, "held")).save_if_changed(held)?)
    }

    /// Forgets the held or accepted removal of a resource.
    pub fn release(&self, resource: &str) {
        self.remove(resource, "held");
        self.remove(resource, "accepted");
    }

    /// Forgets that something is held. Consent to it stays.
    pub fn withdraw(&self, resource: &str) {
        self.remove(resource, "held");
    }

    fn remove(&self, resource: &str, ending: &str) {
        let path = self.path(resource, ending);
        if path.exists()
            && let Err(error) = HeldRemoval::file(path).remove()
        {
            tracing::warn!("{error}");
        }
    }

    /// All held removals.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn held(&self) -> io::Result<Vec<HeldRemoval>> {
        let paths = paths_in(&self.directory)?;
        let records = paths.iter().filter(|path| path.extension().is_some_and(|ending| ending == "held"));
        Ok(records.filter_map(|path| HeldRemoval::file(path.clone()).load().transpose()).collect::<Result<_, _>>()?)
    }

    /// Looks at the versions of all its files.
    ///
    /// # Errors
    /// One is too new.
    pub fn refuse_newer(&self) -> Result<(), StateError> {
        paths_in(&self.directory).into_iter().flatten().try_for_each(|path| HeldRemoval::file(path).refuse_newer())
    }

    /// Allows a removal.
    ///
    /// # Errors
    /// The consent cannot be written.
    pub fn accept(&self, removal: &HeldRemoval) -> io::Result<()> {
        Ok(HeldRemoval::file(self.path(&removal.resource, "accepted")).save(removal)?)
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
