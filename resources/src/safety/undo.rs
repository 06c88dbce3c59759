//! The undo store: the versions of files that repairs have replaced or removed.
//!
//! A version is `undo/HASH/NAME~MICROSECONDS`, and the link `undo/HASH/path` names its directory. It is a hard link to
//! the old file, made just before the repair, so it has all attributes and no crash can lose it. Where no link can be
//! made, it is a copy. There is no index, so several processes need no lock. A failure here never stops a repair.

pub(super) mod copy;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mgmt_engine::Clock;
use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags, linkat, statat};

use crate::safety::undo::copy::copy_entry;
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

/// The part of the disk that versions must leave free, in percent.
const FREE_PERCENT_MIN: u64 = 5;
/// After this time without a change, no process is about to put a version into a folder.
const UNUSED_AFTER: Duration = Duration::from_secs(3600);

/// Keeps the undo store within its limits. The oldest versions go first.
impl UndoStore {
    /// Whether this process has added versions since it last pruned.
    pub fn has_grown(&self) -> bool {
        self.has_grown.load(Ordering::Relaxed)
    }

    /// Removes the versions beyond the limits.
    ///
    /// # Errors
    /// The store cannot be read or changed.
    pub fn prune(&self, now: SystemTime) -> io::Result<()> {
        self.prune_while(now, &|| true)
    }

    /// Like [`UndoStore::prune`], but leaves the rest to the next call once `has_time` is false. A busy disk needs
    /// milliseconds for each removal.
    ///
    /// # Errors
    /// The store cannot be read or changed.
    pub fn prune_while(&self, now: SystemTime, has_time: &dyn Fn() -> bool) -> io::Result<()> {
        self.has_grown.store(false, Ordering::Relaxed);
        let (limits, mut folders) = (self.limits(), paths_in(&self.directory)?);
        folders.retain(|folder| folder.is_dir());
        folders.iter().try_for_each(|folder| remove_surplus(folder, limits.versions, has_time))?;
        if !has_time() {
            return Ok(());
        }
        let versions = self.versions()?;
        let (mut total, mut kept) = (0_u64, Vec::new());
        for version in versions.iter().rev().take_while(|_| has_time()) {
            let Some(file) = if_present(version.stored.symlink_metadata())? else { continue };
            let size = file.len().max(VERSION_BYTES_MIN);
            let is_old = now.duration_since(version.replaced_at).is_ok_and(|age| age.as_secs() / 86_400 >= limits.days);
            // A program that had the file open may have written more since.
            let fits = !is_old && (file.is_dir() || file.len() <= limits.file_size);
            total = total.saturating_add(if fits { size } else { 0 });
            if fits && total <= limits.size { kept.push((version, size)) } else { version.forget()? }
        }
        let mut shortage = if kept.is_empty() { 0 } else { self.shortage()? };
        while shortage > 0
            && has_time()
            && let Some((oldest, size)) = kept.pop()
        {
            oldest.forget()?;
            shortage = shortage.saturating_sub(size);
        }
        folders.iter().take_while(|_| has_time()).try_for_each(|folder| remove_if_unused(folder, now))
    }

    /// Frees space for a repair in `directory` that has found its disk full. Returns whether there is more room now.
    pub(crate) fn make_room(&self, directory: &Path) -> io::Result<bool> {
        if if_present(self.directory.metadata())?.map(|store| store.dev()) != Some(directory.metadata()?.dev()) {
            return Ok(false);
        }
        let versions = self.versions()?;
        versions[..versions.len().div_ceil(2)].iter().try_for_each(KeptVersion::forget)?;
        Ok(!versions.is_empty())
    }

    /// The bytes that the disk lacks to have enough free.
    fn shortage(&self) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(&self.directory)?;
        // As df(1) counts: without reserved blocks.
        let usable = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_add(disk.f_bavail);
        Ok((usable.saturating_mul(FREE_PERCENT_MIN) / 100).saturating_sub(disk.f_bavail).saturating_mul(disk.f_frsize))
    }
}

/// Keeps the newest versions of each path. Others are removed as they are read, so that a burst of repairs costs no memory.
fn remove_surplus(folder: &Path, versions_max: u64, has_time: &dyn Fn() -> bool) -> io::Result<()> {
    let mut newest: HashMap<_, BTreeSet<_>> = HashMap::new();
    for entry in if_present(folder.read_dir())?.into_iter().flatten().take_while(|_| has_time()) {
        let Some(version) = parse_version(Path::new(""), entry?.path()) else { continue };
        let kept = newest.entry(version.path).or_default();
        kept.insert((version.replaced_at, version.stored));
        if kept.len() as u64 > versions_max
            && let Some((_, oldest)) = kept.pop_first()
        {
            remove_stored(&oldest)?;
        }
    }
    Ok(())
}

fn remove_if_unused(folder: &Path, now: SystemTime) -> io::Result<()> {
    if !now.duration_since(folder.metadata()?.modified()?).is_ok_and(|age| age > UNUSED_AFTER) {
        return Ok(());
    }
    let members = paths_in(folder)?;
    if members.iter().any(|member| parse_version(folder, member.clone()).is_some()) {
        return Ok(());
    }
    members.iter().try_for_each(|member| remove_stored(member))?;
    std::fs::remove_dir(folder)
}

/// The kernel's limit for symbolic links in one path.
const FOLLOWED_LINKS_MAX: u32 = 40;

/// Puts an earlier version back, atomically and durably.
impl KeptVersion {
    /// Restores the version. The present entry is kept as a part of `change`. A present directory stays as it is.
    ///
    /// # Errors
    /// Its directory is missing or behind a link of another user, a directory with members is in the way, or the disk
    /// fails.
    pub fn restore(&self, change: &UndoChange<'_>) -> io::Result<()> {
        let (directory, name) = open_parent(&self.path)?;
        let directory = directory.as_fd();
        let present = if_present(fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).map_err(Into::into))?;
        let is_directory = present.map(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Directory);
        let was_directory = self.stored.symlink_metadata()?.is_dir();
        if was_directory && is_directory == Some(true) {
            return Ok(());
        }
        // Purges leave such a name alone.
        let temporary = PathBuf::from(format!(".mgmt~{}-{}", std::process::id(), change.micros));
        let copy = copy_entry((CWD, &self.stored), (directory, &temporary), u64::MAX)?;
        let removal = |is_directory| if is_directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        let result = copy.map_or(Ok(()), fs::fsync).and_then(|()| {
            change.replacing(directory, name, &self.path, || {
                if is_directory == Some(!was_directory) {
                    fs::unlinkat(directory, name, removal(!was_directory))?;
                }
                fs::renameat(directory, &temporary, directory, name)
            })
        });
        if result.is_err() {
            fs::unlinkat(directory, &temporary, removal(was_directory))?;
        }
        result?;
        Ok(fs::fsync(fs::openat(directory, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)?)
    }
}

/// Opens the directory of a path with [`open_trusted`], and returns the name in it.
pub(super) fn open_parent(path: &Path) -> io::Result<(OwnedFd, &Path)> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    Ok((open_trusted(File::open("/")?.into(), parent, &mut 0)?, Path::new(name)))
}

/// Opens a directory, and follows only the links of root and of this user. Another user could have a file of their
/// own restored anywhere.
fn open_trusted(mut directory: OwnedFd, path: &Path, links: &mut u32) -> io::Result<OwnedFd> {
    for name in path {
        let entry = fs::openat(&directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        let stat = fs::fstat(&entry)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::Symlink {
            directory = entry;
            continue;
        }
        *links += 1;
        if *links > FOLLOWED_LINKS_MAX {
            return Err(rustix::io::Errno::LOOP.into());
        } else if ![0, rustix::process::geteuid().as_raw()].contains(&stat.st_uid) {
            return Err(io::Error::other(format!("{name:?} is a symbolic link of user {}", stat.st_uid)));
        }
        let target: std::ffi::OsString =
            std::os::unix::ffi::OsStringExt::from_vec(fs::readlinkat(&entry, "", Vec::new())?.into_bytes());
        directory = open_trusted(directory, Path::new(&target), links)?;
    }
    Ok(directory)
}
