//! Puts the versions that one repair replaces into the undo store.

mod late_writes;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use futures_util::future::try_join_all;
use mgmt_engine::Clock;
use mgmt_engine::resource::Cause;
use parking_lot::Mutex;
use rustix::fs::{self, AtFlags, CWD, FileType, Stat, linkat, statat};

use super::copy::{copy_entry, copy_link_back};
use super::prune::PARTIAL_ENDING;
use super::room::{BackupMethod, NoBackup};
use super::{KeptVersion, PATH_LINK, UndoStore, VERSION_BYTES_MIN, remove_stored};
use crate::safety::file_records::FileRecords;
use crate::system::checksum::short_digest;
use crate::system::files::fsync::{FsyncBatcher, SINGLE_SYNCS_MAX};
use crate::system::files::{FileStamp, create_private_directories, if_present, in_place, sync_directory};
use crate::system::paths::resolver::ResolvedEntry;

/// Why the files of a resource with `sensitive: true` cannot be restored.
pub const SENSITIVE_REFUSAL: &str = "sensitive contents are never kept";
/// A longer name leaves no room for the times. Its versions have an empty name, and a folder of their own.
const KEPT_NAME_BYTES_MAX: usize = 215;

/// One repair, with the part of the limits that it has used. Its versions are complete after [`UndoChange::finish`].
#[derive(Debug)]
pub struct UndoChange<'a> {
    store: Option<&'a UndoStore>,
    /// Without them, no file counts as written by mgmt.
    records: Option<&'a FileRecords>,
    pub(in crate::safety) micros: u128,
    repairs_drift: bool,
    files: AtomicU64,
    bytes: AtomicU64,
    /// The bytes that the disk has room for. Only a preview asks, because a repair simply tries.
    room: u64,
    unsynced: Mutex<Vec<NewVersion>>,
}

#[derive(Debug)]
struct NewVersion {
    stored: PathBuf,
    form: VersionForm,
    /// The entry before it was kept.
    original: Stat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VersionForm {
    /// A directory, a symbolic link, or a file beyond the limits on copies. Nothing is left to sync.
    Complete,
    /// A hard link to the old file. A copy takes its place.
    Link,
    /// Only the copy, which gets the name of a version when it is synced. Otherwise a power cut could leave it empty.
    Copy,
}

impl NewVersion {
    fn partial(&self) -> PathBuf {
        partial_path(&self.stored)
    }
}

/// Where the copy for a version is until it is synced.
pub(super) fn partial_path(stored: &Path) -> PathBuf {
    stored.with_file_name(short_digest(stored.as_os_str().as_bytes())).with_extension(PARTIAL_ENDING)
}

impl<'a> UndoChange<'a> {
    /// Begins a change. Without a store it keeps nothing.
    pub fn begin(store: Option<&'a UndoStore>) -> Self {
        let micros = Clock::wall().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros());
        Self {
            store,
            records: None,
            micros,
            repairs_drift: false,
            files: 0.into(),
            bytes: 0.into(),
            room: u64::MAX,
            unsynced: Mutex::default(),
        }
    }

    /// Begins a repair with this cause.
    pub(in crate::safety) fn for_repair(store: Option<&'a UndoStore>, records: &'a FileRecords, cause: Cause) -> Self {
        Self {
            records: Some(records),
            repairs_drift: matches!(cause, Cause::Drift | Cause::Poll),
            ..Self::begin(store)
        }
    }

    /// Begins another attempt at the same repair.
    pub(in crate::safety) fn again(&self) -> Self {
        Self { records: self.records, repairs_drift: self.repairs_drift, ..Self::begin(self.store) }
    }

    /// A change that is only asked what it would keep.
    pub(in crate::safety) fn preview(store: Option<&'a UndoStore>) -> Self {
        Self { room: store.map_or(0, |store| store.room().unwrap_or(0)), ..Self::begin(store) }
    }

    /// Counts a copy of this size. Returns the limit that it exceeds, as a fragment, or `None` if it fits.
    pub(in crate::safety) fn exceeded_limit(&self, size: u64) -> Option<&'static str> {
        let Some(limits) = self.store.map(UndoStore::limits) else { return Some(SENSITIVE_REFUSAL) };
        if limits.is_disabled() {
            return Some(NoBackup::Disabled.text());
        } else if size > limits.file_size {
            return Some("the old version is too large to keep");
        }
        let counted = size.max(VERSION_BYTES_MIN);
        let bytes = self.bytes.fetch_add(counted, Ordering::Relaxed) + counted;
        if self.files.fetch_add(1, Ordering::Relaxed) >= limits.files || bytes > limits.size {
            return Some("the change exceeds undo's limit for a single change");
        }
        (bytes > self.room).then_some("the disk has no room to keep the old version")
    }

    /// Keeps the entry `name` of `directory`, whose full path is `path`, and then calls `replace`. If the entry cannot be
    /// kept, `on_loss` gets the cause, and decides whether it is replaced nevertheless.
    ///
    /// # Errors
    /// Those of `on_loss` and `replace`.
    pub fn replacing<E>(
        &self,
        (directory, name): (BorrowedFd<'_>, &Path),
        path: &Path,
        on_loss: impl FnOnce(&io::Error) -> Result<(), E>,
        replace: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(store) = self.store else { return replace() };
        let kept = if_present(self.keep(store, (directory, name), path, BackupMethod::Link)).map(Option::flatten);
        kept.as_ref().err().map_or(Ok(()), on_loss)?;
        let result = replace();
        match kept {
            Ok(None) => {}
            Ok(Some(version)) if result.is_ok() => self.add(store, version),
            // The file is still in place, and a link would follow its later edits.
            Ok(Some(version)) => self.report(remove_stored(&version.stored).and(remove_stored(&version.partial()))),
            Err(error) => self.report(Err(error)),
        }
        result
    }

    /// Keeps a file that is about to be changed, perhaps in place.
    pub(in crate::safety) fn keep_copy(&self, path: &Path) -> io::Result<()> {
        let Some(store) = self.store else { return Ok(()) };
        let keep = |entry: ResolvedEntry| self.keep(store, (entry.directory(), entry.name()), path, BackupMethod::Copy);
        let kept = if_present(ResolvedEntry::of(path).map_err(io::Error::from).and_then(keep))?;
        kept.flatten().into_iter().for_each(|version| self.add(store, version));
        Ok(())
    }

    fn keep(
        &self,
        store: &UndoStore,
        (directory, name): (BorrowedFd<'_>, &Path),
        path: &Path,
        method: BackupMethod,
    ) -> io::Result<Option<NewVersion>> {
        let stat = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let file_type = FileType::from_raw_mode(stat.st_mode);
        let size = match file_type {
            FileType::RegularFile | FileType::Symlink => stat.st_size.unsigned_abs(),
            FileType::Directory => 0,
            _ => return Ok(None),
        };
        let is_own = || self.records.is_some_and(|records| records.is_written(path, FileStamp::from(&stat)));
        if store.is_secret(path) || store.limits().is_disabled() || (!store.keeps_own(size) && is_own()) {
            return Ok(None);
        }
        let (origin, kept_name) = self.version_name(path, &stat);
        let folder = store.directory.join(short_digest(origin.as_os_str().as_bytes()));
        let stored = folder.join(kept_name);
        let is_file = file_type == FileType::RegularFile;
        let create_folder = || store.write_with_room(path, 0, || create_folder(&folder, origin));
        if self.exceeded_limit(size).is_some() {
            create_folder()?;
            store.keep_whole((directory, name), &stored, method)?;
            return Ok(Some(NewVersion { stored, form: VersionForm::Complete, original: stat }));
        }
        // A file with another name could still be changed through that.
        let may_link = method == BackupMethod::Link && stat.st_nlink == 1;
        let link = || may_link && linkat(directory, name, CWD, &stored, AtFlags::empty()).is_ok();
        if link() || (create_folder()? && link()) {
            let form = if is_file { VersionForm::Link } else { VersionForm::Complete };
            return Ok(Some(NewVersion { stored, form, original: stat }));
        }
        let form = if is_file { VersionForm::Copy } else { VersionForm::Complete };
        let version = NewVersion { stored, form, original: stat };
        store.write_with_room(path, size, || copy_entry((directory, name), (CWD, &version.partial())))?;
        if !is_file {
            std::fs::rename(version.partial(), &version.stored)?;
        }
        Ok(Some(version))
    }

    /// The directory that the folder of the version stands for, and the name of the version in it.
    fn version_name<'p>(&self, path: &'p Path, stat: &Stat) -> (&'p Path, OsString) {
        let (origin, mut name) = version_name(path, self.micros);
        if self.repairs_drift {
            // Unlike the time of the contents, no program can set this one.
            name.push(format!("+{}{:06}", stat.st_ctime.unsigned_abs(), stat.st_ctime_nsec / 1000));
        }
        (origin, name)
    }

    fn add(&self, store: &UndoStore, version: NewVersion) {
        store.has_grown.store(true, Ordering::Relaxed);
        // While a link keeps the old file alive, programs that watch it do not learn of its replacement, and one that
        // has it open writes into the version. Still, without room for a copy, the link is better than nothing.
        if version.form == VersionForm::Link
            && let Err(error) = copy_entry((CWD, &version.stored), (CWD, &version.partial()))
        {
            return tracing::warn!("{:?} stays a link to the replaced file: cannot copy it: {error}", version.stored);
        }
        self.unsynced.lock().push(version);
    }

    /// Syncs the copies that were made so far, and puts them into place. Blocks.
    pub fn finish(&self) {
        let versions = std::mem::take(&mut *self.unsynced.lock());
        let sync = |paths: Vec<PathBuf>| paths.iter().try_for_each(|path| File::open(path)?.sync_all());
        if !versions.is_empty() {
            self.report(sync(copies_of(&versions)).and_then(|()| sync(put_into_place(&versions)?)));
        }
    }

    /// Like [`UndoChange::finish`], together with the syncs of other repairs.
    pub(in crate::safety) async fn finish_in_batch(&self, batcher: &FsyncBatcher) {
        let versions = std::mem::take(&mut *self.unsynced.lock());
        let sync = async |paths: Vec<PathBuf>| {
            if paths.len() > SINGLE_SYNCS_MAX {
                return batcher.sync_file_system(File::open(&paths[0])?).await;
            }
            let syncs = paths.iter().map(|path| Ok(batcher.sync_file(File::open(path)?)));
            try_join_all(syncs.collect::<io::Result<Vec<_>>>()?).await.map(drop)
        };
        if !versions.is_empty() {
            let result = async {
                sync(copies_of(&versions)).await?;
                sync(put_into_place(&versions)?).await
            };
            self.report(result.await);
        }
    }

    /// Logs the first failure in a row.
    pub(in crate::safety) fn report(&self, result: io::Result<()>) {
        if let Some(store) = self.store
            && !store.is_failing.swap(result.is_err(), Ordering::Relaxed)
            && let Err(error) = result
        {
            tracing::warn!("cannot keep the old version of a file in {}: {error}", store.directory.display());
        }
    }
}

fn version_name(path: &Path, micros: u128) -> (&Path, OsString) {
    let (origin, mut name) = match path.parent().zip(path.file_name()) {
        Some((parent, name)) if name.len() <= KEPT_NAME_BYTES_MAX => (parent, name.to_owned()),
        _ => (path, OsString::new()),
    };
    name.push(format!("~{micros}"));
    (origin, name)
}

impl UndoStore {
    /// Creates the folder for a version that the caller puts there itself, and returns the path of the version.
    pub(in crate::safety) fn place_of(&self, path: &Path, micros: u128) -> io::Result<PathBuf> {
        let (origin, name) = version_name(path, micros);
        let folder = self.directory.join(short_digest(origin.as_os_str().as_bytes()));
        if create_folder(&folder, origin)? {
            folder.ancestors().take(3).try_for_each(sync_directory)?;
        }
        Ok(folder.join(name))
    }
}

fn copies_of(versions: &[NewVersion]) -> Vec<PathBuf> {
    versions.iter().filter(|version| version.form != VersionForm::Complete).map(NewVersion::partial).collect()
}

/// Gives synced copies their names. Returns the directories to sync. A link needs none: it is on the file system of
/// the repair, which is synced after it was made.
fn put_into_place(versions: &[NewVersion]) -> io::Result<Vec<PathBuf>> {
    let mut directories = BTreeSet::new();
    for version in versions.iter().filter(|version| version.form != VersionForm::Complete) {
        std::fs::rename(version.partial(), &version.stored)?;
        if version.form == VersionForm::Copy {
            directories.extend(version.stored.ancestors().skip(1).take(2));
        }
    }
    Ok(directories.into_iter().map(Path::to_owned).collect())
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

/// Puts an earlier version back, atomically and durably.
impl KeptVersion {
    /// Restores the version. The present entry is kept as a part of `change`. A present directory stays as it is.
    ///
    /// # Errors
    /// Its directory is missing or behind an untrusted link, a directory with members is in the way, or the disk
    /// fails.
    pub fn restore(&self, change: &UndoChange<'_>) -> io::Result<()> {
        let result = self.put_back(None, |directory, name, replace| {
            change.replacing((directory, name), &self.path, |_| Ok(()), replace)
        });
        change.finish();
        result
    }

    /// Like [`restore`](Self::restore), but keeps the inode of the present file, if there is one.
    ///
    /// # Errors
    /// As for `restore`.
    pub fn restore_in_place(&self, change: &UndoChange<'_>) -> io::Result<()> {
        if !self.can_overwrite() {
            return self.restore(change);
        }
        change.keep_copy(&self.path).unwrap_or_else(|error| change.report(Err(error)));
        change.finish();
        self.overwrite()
    }

    /// Whether both the version and the present entry are regular files.
    pub(in crate::safety) fn can_overwrite(&self) -> bool {
        [&self.stored, &self.path].iter().all(|path| path.symlink_metadata().is_ok_and(|file| file.is_file()))
    }

    /// Gives the present file the version's contents, owner and mode.
    pub(in crate::safety) fn overwrite(&self) -> io::Result<()> {
        let entry = ResolvedEntry::of(&self.path)?;
        let file = in_place::open(entry.directory(), entry.name())?;
        let version = File::open(&self.stored)?;
        let present = file.metadata()?;
        let wanted = version.metadata()?;
        // Meanwhile, only those may read it who may read both versions.
        file.set_permissions(Permissions::from_mode(present.mode() & wanted.mode()))?;
        in_place::overwrite(&file, &version)?;
        std::os::unix::fs::fchown(&file, Some(wanted.uid()), Some(wanted.gid()))?;
        file.set_permissions(wanted.permissions())?;
        file.sync_all()
    }

    /// Prepares a copy, or a hard link to `original`. `around` gets the present entry, and the step that replaces it.
    pub(in crate::safety) fn put_back(
        &self,
        original: Option<&Path>,
        around: impl FnOnce(BorrowedFd<'_>, &Path, &dyn Fn() -> io::Result<()>) -> io::Result<()>,
    ) -> io::Result<()> {
        let entry = ResolvedEntry::of(&self.path)?;
        let (directory, name) = (entry.directory(), entry.name());
        let present = if_present(fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).map_err(Into::into))?;
        let is_directory = present.map(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Directory);
        let was_directory = self.stored.symlink_metadata()?.is_dir();
        if was_directory && is_directory == Some(true) {
            return Ok(());
        }
        // Purges leave such a name alone.
        let temporary = PathBuf::from(format!(".mgmt~{}-{}", std::process::id(), UndoChange::begin(None).micros));
        let copy = match original.is_some_and(|file| linkat(CWD, file, directory, &temporary, AtFlags::empty()).is_ok())
        {
            true => None,
            false if self.stored.is_symlink() => copy_link_back(&self.stored, directory, &temporary).map(|()| None)?,
            false => copy_entry((CWD, &self.stored), (directory, &temporary))?,
        };
        let removal = |is_directory| if is_directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        let replace = || {
            if is_directory == Some(!was_directory) {
                fs::unlinkat(directory, name, removal(!was_directory))?;
            }
            Ok(fs::renameat(directory, &temporary, directory, name)?)
        };
        let result = copy.map_or(Ok(()), |copy| copy.sync_all()).and_then(|()| around(directory, name, &replace));
        if result.is_err() {
            fs::unlinkat(directory, &temporary, removal(was_directory))?;
        }
        result?;
        entry.sync_directory()
    }
}
