//! The undo store: the versions of files that repairs have replaced or removed.
//!
//! A version is `undo/HASH/NAME~MICROSECONDS`, and the link `undo/HASH/path` names its directory. It is a hard link to
//! the old file, made just before the repair, so it has all attributes and no crash can lose it. Where no link can be
//! made, it is a copy. There is no index, so several processes need no lock. A failure here never stops a repair.

pub(super) mod copy;
mod prune;
pub(super) mod restore;
#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mgmt_engine::Clock;
use rustix::fs::{AtFlags, CWD, FileType, linkat, statat};

use crate::system::checksum::short_digest;
use crate::system::files::{create_private_directories, if_present, ignore_missing, paths_in};

/// The link that names the directory of the versions beside it.
const PATH_LINK: &str = "path";
/// A longer name leaves no room for the time. Its versions have an empty name, and a folder of their own.
const KEPT_NAME_BYTES_MAX: usize = 230;
/// The least that a version counts against the size of the store. This also limits their number.
const VERSION_BYTES_MIN: u64 = 4096;

/// The limits of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UndoLimits {
    /// Bytes of one version.
    pub file_size: u64,
    /// Versions of one path.
    pub versions: u64,
    /// Files of one change.
    pub files: u64,
    /// Bytes of all versions.
    pub size: u64,
    /// Days that a version is kept.
    pub days: u64,
}

impl Default for UndoLimits {
    fn default() -> Self {
        Self { file_size: 1 << 20, versions: 20, files: 10_000, size: 256 << 20, days: 7 }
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
}

/// The undo store of a host.
#[derive(Debug)]
pub struct UndoStore {
    directory: PathBuf,
    limits: Mutex<UndoLimits>,
    has_grown: AtomicBool,
    /// Whether the last version could not be kept. Only the first failure in a row is logged.
    is_failing: AtomicBool,
}

impl UndoStore {
    /// The store in this state directory. The first version creates it.
    pub fn in_directory(directory: &Path) -> Self {
        Self {
            directory: directory.join("undo"),
            limits: Mutex::default(),
            has_grown: false.into(),
            is_failing: false.into(),
        }
    }

    /// The present limits.
    pub fn limits(&self) -> UndoLimits {
        *self.limits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the limits.
    pub fn set_limits(&self, limits: UndoLimits) {
        *self.limits.lock().unwrap_or_else(PoisonError::into_inner) = limits;
    }

    /// All versions, the oldest first.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn versions(&self) -> io::Result<Vec<KeptVersion>> {
        let mut versions = Vec::new();
        for folder in paths_in(&self.directory)?.into_iter().filter(|folder| folder.is_dir()) {
            // Versions without a known directory match no path, and are pruned like others.
            let origin = if_present(folder.join(PATH_LINK).read_link())?.unwrap_or_else(|| folder.clone());
            versions.extend(paths_in(&folder)?.into_iter().filter_map(|stored| parse_version(&origin, stored)));
        }
        versions.sort_unstable();
        Ok(versions)
    }
}

fn parse_version(origin: &Path, stored: PathBuf) -> Option<KeptVersion> {
    let mut parts = stored.file_name()?.as_bytes().rsplitn(2, |byte| *byte == b'~');
    let micros = str::from_utf8(parts.next()?).ok()?.parse().ok()?;
    let path = origin.join(OsStr::from_bytes(parts.next()?)).components().collect();
    Some(KeptVersion { replaced_at: UNIX_EPOCH + Duration::from_micros(micros), path, stored })
}

/// One repair, with the part of the limits that it has used.
#[derive(Debug)]
pub struct UndoChange<'a> {
    store: Option<&'a UndoStore>,
    micros: u128,
    files: AtomicU64,
    bytes: AtomicU64,
}

impl<'a> UndoChange<'a> {
    /// Begins a change. Without a store it keeps nothing.
    pub fn begin(store: Option<&'a UndoStore>) -> Self {
        let micros = Clock::wall().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros());
        Self { store, micros, files: 0.into(), bytes: 0.into() }
    }

    /// Counts a file of this size, and returns whether the limits have room for it.
    pub fn reserve(&self, size: u64) -> bool {
        let counted = size.max(VERSION_BYTES_MIN);
        self.store.map(UndoStore::limits).is_some_and(|limits| {
            size <= limits.file_size
                && limits.versions > 0
                && self.files.fetch_add(1, Ordering::Relaxed) < limits.files
                && self.bytes.fetch_add(counted, Ordering::Relaxed) + counted <= limits.size
        })
    }

    /// Keeps the entry `name` of `directory`, whose full path is `path`, and then calls `replace`.
    pub(crate) fn replacing<E>(
        &self,
        directory: BorrowedFd<'_>,
        name: &Path,
        path: &Path,
        replace: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(store) = self.store else { return replace() };
        let kept = self.keep(store, directory, name, path);
        let result = replace();
        let kept = match kept {
            Ok(None) => return result,
            // The link must not stay: it would follow later edits of the file.
            Ok(Some(stored)) if result.is_err() => remove_stored(&stored),
            kept => kept.map(drop),
        };
        store.has_grown.store(true, Ordering::Relaxed);
        if !store.is_failing.swap(kept.is_err(), Ordering::Relaxed)
            && let Err(error) = kept
        {
            tracing::warn!("cannot keep the old version of {path:?} in {}: {error}", store.directory.display());
        }
        result
    }

    fn keep(
        &self,
        store: &UndoStore,
        directory: BorrowedFd<'_>,
        name: &Path,
        path: &Path,
    ) -> io::Result<Option<PathBuf>> {
        let Some(stat) = if_present(statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).map_err(Into::into))? else {
            return Ok(None);
        };
        let is_kept = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile | FileType::Symlink => self.reserve(stat.st_size.unsigned_abs()),
            FileType::Directory => self.reserve(0),
            _ => false,
        };
        if !is_kept {
            return Ok(None);
        }
        let (origin, mut kept_name) = match path.parent().zip(path.file_name()) {
            Some((parent, name)) if name.len() <= KEPT_NAME_BYTES_MAX => (parent, name.to_owned()),
            _ => (path, OsString::new()),
        };
        kept_name.push(format!("~{}", self.micros));
        let folder = store.directory.join(short_digest(origin.as_os_str().as_bytes()));
        let stored = folder.join(kept_name);
        // A file with another name could still be changed through that.
        let link = || stat.st_nlink == 1 && linkat(directory, name, CWD, &stored, AtFlags::empty()).is_ok();
        if link() || (create_folder(&folder, origin)? && link()) {
            return Ok(Some(stored));
        }
        // A killed process must not leave a part of a file under the name of a version.
        let partial = folder.join(format!("{}.part", short_digest(stored.as_os_str().as_bytes())));
        copy::copy_entry((directory, name), (CWD, &partial), store.limits().file_size)?;
        std::fs::rename(partial, &stored)?;
        Ok(Some(stored))
    }
}

/// Returns whether the folder is new.
fn create_folder(folder: &Path, origin: &Path) -> io::Result<bool> {
    let link = folder.join(PATH_LINK);
    if link.is_symlink() {
        return Ok(false);
    }
    create_private_directories(folder)?;
    match std::os::unix::fs::symlink(origin, link) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(true),
    }
}

impl KeptVersion {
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
