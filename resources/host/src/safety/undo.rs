//! The undo store: the versions of files that repairs have replaced or removed.
//!
//! A version is `undo/HASH/NAME~MICROSECONDS`, and the link `undo/HASH/path` names its directory. It is a synced copy
//! with all attributes. Until the copy is synced, a hard link to the old file stands in for it, where one can be made:
//! that costs the repair next to nothing, and no crash can lose it. A version that is too large for a copy stays
//! that link. There is no index, so several processes need no lock.

pub mod change;
pub(super) mod copy;
mod prune;
pub mod room;
#[cfg(test)]
mod tests;
mod whole;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, RwLock};

use crate::safety::undo::copy::copy_entry;
use crate::system::files::{if_present, ignore_missing, paths_in};
use crate::system::paths::resolver::ResolvedEntry;

/// Marks the remarks of a plan that say what this store would not keep.
pub const NO_UNDO: &str = "cannot be undone";
/// The link that names the directory of the versions beside it.
const PATH_LINK: &str = "path";
/// The least that a version counts against the size of the store. This also limits their number.
const VERSION_BYTES_MIN: u64 = 4096;

/// The limits of the store. A file that mgmt did not write is kept beyond `file_size`, `files` and `size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UndoLimits {
    /// Bytes of one copy.
    pub file_size: u64,
    /// Versions of one path.
    pub versions: u64,
    /// Copies of one change.
    pub files: u64,
    /// Bytes of the copies of one change, and of all copies that are not the newest of their path.
    pub size: u64,
    /// Days that a version is kept.
    pub days: u64,
}

impl Default for UndoLimits {
    fn default() -> Self {
        Self { file_size: 1 << 20, versions: 20, files: 10_000, size: 256 << 20, days: 7 }
    }
}

impl UndoLimits {
    pub const fn is_disabled(self) -> bool {
        self.versions == 0 || self.days == 0
    }
}

/// An earlier version of a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptVersion {
    /// When it was replaced. All versions of one change have the same time.
    pub replaced_at: SystemTime,
    /// Where it was.
    pub path: PathBuf,
    /// Where it is now.
    pub stored: PathBuf,
    /// If it was a departure that an agent repaired: when it came into place. Its name then ends with `+MICROSECONDS`.
    pub strayed_at: Option<SystemTime>,
}

/// The undo store of a host.
#[derive(Debug)]
pub struct UndoStore {
    directory: PathBuf,
    /// Whether its versions contain secrets. A secret that mgmt wrote itself is not kept.
    is_for_secrets: bool,
    limits: Mutex<UndoLimits>,
    has_grown: AtomicBool,
    /// Whether the last version could not be kept. Only the first failure in a row is logged.
    is_failing: AtomicBool,
    /// Files that may still hold a secret, although the resources that now write them are not sensitive.
    secret_paths: Mutex<BTreeSet<PathBuf>>,
    /// Shared by the repairs that write a version. One that frees space on a full disk has it alone.
    writers: RwLock<()>,
}

impl UndoStore {
    /// The store in this state directory. The first version creates it.
    pub fn in_directory(directory: &Path) -> Self {
        Self::at(directory.join("undo"))
    }

    /// The store for files that contain a secret. They are kept for a day, and never shown.
    pub fn for_secret_edits(directory: &Path) -> Self {
        let store = Self { is_for_secrets: true, ..Self::at(directory.join("undo-secret")) };
        store.set_limits(UndoLimits { days: 1, ..UndoLimits::default() });
        store
    }

    /// Whether the version is in this store.
    pub fn contains(&self, version: &KeptVersion) -> bool {
        version.stored.starts_with(&self.directory)
    }

    pub(super) fn at(directory: PathBuf) -> Self {
        Self {
            directory,
            is_for_secrets: false,
            limits: Mutex::default(),
            has_grown: false.into(),
            is_failing: false.into(),
            secret_paths: Mutex::default(),
            writers: RwLock::default(),
        }
    }

    /// Keeps no versions of these files, in addition to those that were given before.
    pub fn add_secret_paths(&self, paths: BTreeSet<PathBuf>) {
        self.secret_paths.lock().extend(paths);
    }

    /// Keeps no versions of exactly these files.
    pub fn set_secret_paths(&self, paths: BTreeSet<PathBuf>) {
        *self.secret_paths.lock() = paths;
    }

    pub fn is_secret(&self, path: &Path) -> bool {
        self.secret_paths.lock().contains(path)
    }

    /// Whether a version of this size is kept even if mgmt wrote it.
    pub fn keeps_own(&self, size: u64) -> bool {
        !self.is_for_secrets && size <= self.limits().file_size
    }

    /// The present limits.
    pub fn limits(&self) -> UndoLimits {
        *self.limits.lock()
    }

    pub fn set_limits(&self, limits: UndoLimits) {
        *self.limits.lock() = limits;
    }

    /// All versions, the oldest first.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn versions(&self) -> io::Result<Vec<KeptVersion>> {
        self.versions_where(|_| true)
    }

    /// The versions that `is_wanted` accepts, the oldest first. A full store takes megabytes to list, so the others
    /// are dropped as they are read.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn versions_where(&self, mut is_wanted: impl FnMut(&KeptVersion) -> bool) -> io::Result<Vec<KeptVersion>> {
        let mut versions = Vec::new();
        for folder in paths_in(&self.directory)?.into_iter().filter(|folder| folder.is_dir()) {
            // Versions without a known directory match no path, and are pruned like others.
            let origin = if_present(folder.join(PATH_LINK).read_link())?.unwrap_or_else(|| folder.clone());
            for entry in if_present(folder.read_dir())?.into_iter().flatten() {
                versions.extend(parse_version(&origin, entry?.path()).filter(&mut is_wanted));
            }
        }
        versions.sort_unstable();
        Ok(versions)
    }
}

fn parse_version(origin: &Path, stored: PathBuf) -> Option<KeptVersion> {
    let mut parts = stored.file_name()?.as_bytes().rsplitn(2, |byte| *byte == b'~');
    let mut times = str::from_utf8(parts.next()?).ok()?.splitn(2, '+');
    let mut time = || Some(UNIX_EPOCH + Duration::from_micros(times.next()?.parse().ok()?));
    let (replaced_at, strayed_at) = (time()?, time());
    let path = origin.join(OsStr::from_bytes(parts.next()?)).components().collect();
    Some(KeptVersion { replaced_at, path, stored, strayed_at })
}

impl KeptVersion {
    /// The earliest time at which it is known to have been in place.
    ///
    /// # Errors
    /// It cannot be examined.
    pub fn in_place_since(&self) -> io::Result<SystemTime> {
        let file = self.stored.symlink_metadata()?;
        // The time of a directory is that of its members, and the copy of a link has none of the original.
        let written_at = if file.is_file() { file.modified()? } else { UNIX_EPOCH };
        Ok(self.strayed_at.unwrap_or(written_at).min(self.replaced_at))
    }

    /// Whether the repair that replaced `earlier` has written it.
    pub fn took_place_of(&self, earlier: &Self) -> bool {
        // File times come from a coarse clock.
        let began = earlier.replaced_at - Duration::from_millis(20);
        // The copy of the earlier version was made right after the repair.
        let ended =
            earlier.stored.symlink_metadata().map(|copy| copy.created().unwrap_or(began + Duration::from_secs(1)));
        let written_at = self.stored.symlink_metadata().and_then(|file| file.modified());
        matches!((ended, written_at), (Ok(ended), Ok(time)) if (began..=ended).contains(&time))
    }

    /// Removes the version from the store.
    ///
    /// # Errors
    /// It cannot be removed.
    pub fn forget(&self) -> io::Result<()> {
        remove_stored(&self.stored)
    }
}

fn remove_stored(stored: &Path) -> io::Result<()> {
    match std::fs::remove_file(stored) {
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => std::fs::remove_dir(stored),
        result => ignore_missing(result),
    }
}

/// Copies a regular file with all its attributes to a new name in the same directory.
///
/// # Errors
/// The copy cannot be written.
pub fn copy_beside(file: &ResolvedEntry, copy_name: &Path) -> io::Result<()> {
    copy_entry((file.directory(), file.name()), (file.directory(), copy_name)).map(drop)
}
