//! The directory that an archive is unpacked to, and the staging directory from which a new version is swapped in.
//!
//! At every moment either the old or the new directory is complete at the path. Both are reached through their parent,
//! which the resolver opens once, so a link that appears on the way afterwards has no effect.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FlockOperation, Mode, OFlags, RenameFlags, chownat, flock, fstat, mkdirat, openat, renameat,
    renameat_with, statat,
};
use rustix::io::Errno;

use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::safety::change::Change;
use mgmt_host::system::checksum::ChecksumHasher;
use mgmt_host::system::files::if_present;
use mgmt_host::system::paths::resolver::{self, ResolveError, ResolvedEntry};
use mgmt_host::system::selinux;

use super::marker::{ArchiveMarker, MARKER_FILE};
use crate::kinds::file;

const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// What is at the path now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TargetState {
    Missing,
    Empty,
    /// A directory that was unpacked from an archive, with a marker file.
    Unpacked(ArchiveMarker),
    /// A directory with other files.
    ForeignFiles,
    /// Something that is not a directory.
    NotADirectory,
}

/// The place of the directory in its open parent.
#[derive(Debug)]
pub(super) struct TargetDir {
    entry: ResolvedEntry,
    /// The declared path or, if that is a symbolic link to a directory, the real path.
    path: PathBuf,
}

fn resolve_fault(path: &Path, error: ResolveError) -> Fault {
    match error {
        ResolveError::Untrusted(link) => link.fault(path),
        ResolveError::Os(error) => Fault::path("inspect", path, error),
    }
}

impl TargetDir {
    /// `None` if the parent directory is missing.
    pub(super) fn resolve(path: &Path) -> Result<Option<Self>, Fault> {
        let entry = match ResolvedEntry::of(path) {
            Err(error) if error.is_missing() => return Ok(None),
            result => result.map_err(|error| resolve_fault(path, error))?,
        };
        let declared = Self { entry, path: path.to_owned() };
        if !declared.entry.metadata().is_ok_and(|entry| entry.is_symlink()) {
            return Ok(Some(declared));
        }
        let real_path = match resolver::open_directory(path).and_then(|_| resolver::real_path(path)) {
            Ok(real_path) => real_path,
            Err(ResolveError::Untrusted(link)) => return Err(link.fault(path)),
            // A link to anything else is an entry that is not a directory.
            Err(ResolveError::Os(_)) => return Ok(Some(declared)),
        };
        if real_path.parent().is_none() {
            return Err(Fault::path("unpack to", path, "it resolves to the root directory"));
        }
        let entry = ResolvedEntry::of(&real_path).map_err(|error| resolve_fault(path, error))?;
        Ok(Some(Self { entry, path: real_path }))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn state(&self) -> Result<TargetState, Fault> {
        let top = match openat(self.entry.directory(), self.entry.name(), DIRECTORY | OFlags::PATH, Mode::empty()) {
            Ok(top) => top,
            Err(Errno::NOENT) => return Ok(TargetState::Missing),
            Err(Errno::NOTDIR | Errno::LOOP) => return Ok(TargetState::NotADirectory),
            Err(error) => return Err(Fault::path("inspect", &self.path, error)),
        };
        match ArchiveMarker::read(top.as_fd()) {
            Ok(Some(marker)) => return Ok(TargetState::Unpacked(marker)),
            Ok(None) => {}
            Err(error) => return Err(Fault::path("read", &self.path.join(MARKER_FILE), error)),
        }
        let names = self.entry.member_names().map_err(|error| Fault::path("read", &self.path, error))?;
        Ok(if names.is_empty() { TargetState::Empty } else { TargetState::ForeignFiles })
    }

    /// Whether the directory has an entry at this relative path.
    pub(super) fn contains(&self, member: &Path) -> Result<bool, Fault> {
        let path = self.path.join(member);
        match ResolvedEntry::of(&path) {
            Ok(entry) => Ok(entry.metadata().is_ok()),
            Err(ResolveError::Untrusted(link)) => Err(link.fault(&path)),
            Err(ResolveError::Os(_)) => Ok(false),
        }
    }

    /// Opens the directory for reading.
    pub(super) fn open(&self) -> io::Result<File> {
        self.entry.open(DIRECTORY)
    }

    /// Opens the parent directory for a sync.
    pub(super) fn open_parent(&self) -> io::Result<File> {
        Ok(openat(self.entry.directory(), c".", DIRECTORY, Mode::empty())?.into())
    }

    /// It depends only on the path, so that a later run finds the staging directory.
    fn staging_name(&self) -> String {
        let mut hasher = ChecksumHasher::default();
        hasher.update(self.path.as_os_str().as_encoded_bytes());
        format!("{}{}", file::UNPACK_PREFIX, &hasher.finish().to_string()[..16])
    }

    pub(super) fn staging_path(&self) -> PathBuf {
        self.path.with_file_name(self.staging_name())
    }

    /// Whether an interrupted run left its staging directory.
    pub(super) fn has_leftovers(&self) -> bool {
        statat(self.entry.directory(), self.staging_name(), AtFlags::SYMLINK_NOFOLLOW).is_ok()
    }

    /// Opens and locks the staging directory, if it exists. It has the old tree after a swap, or an unfinished new one.
    pub(super) fn lock_staging(&self) -> Result<Option<OwnedFd>, Fault> {
        let opened = openat(self.entry.directory(), self.staging_name(), DIRECTORY, Mode::empty());
        let directory = if_present(opened.map_err(Into::into));
        let Some(directory) = directory.map_err(|error| Fault::path("open", &self.staging_path(), error))? else {
            return Ok(None);
        };
        match flock(&directory, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => {
                Err(Fault::path("unpack in", &self.staging_path(), "another process is unpacking there"))
            }
            // On a file system without locks, another process cannot be detected.
            _ => Ok(Some(directory)),
        }
    }

    /// Removes the staging directory with everything in it.
    pub(super) fn remove_staging(&self, stop: &StopSignal) -> Result<(), Fault> {
        let (name, path) = (self.staging_name(), self.staging_path());
        file::remove_tree(self.entry.directory(), name.as_ref(), &path, &Change::unrecorded(), stop)
    }

    /// Removes the staging directory if it is empty.
    pub(super) fn remove_empty_staging(&self) -> Result<(), Errno> {
        rustix::fs::unlinkat(self.entry.directory(), self.staging_name(), AtFlags::REMOVEDIR)
    }
}

/// A new tree in the staging directory. It is removed on drop, unless it was swapped into place. Its lock shows other
/// processes that it is in use.
#[derive(Debug)]
pub(super) struct StagingDir<'a> {
    target: &'a TargetDir,
    directory: OwnedFd,
    is_in_place: bool,
}

impl<'a> StagingDir<'a> {
    /// Creates an empty directory that only this user can enter.
    pub(super) fn create(target: &'a TargetDir) -> Result<Self, Fault> {
        let fault = |error: io::Error| Fault::path("create", &target.staging_path(), error);
        mkdirat(target.entry.directory(), target.staging_name(), Mode::RWXU).map_err(|error| fault(error.into()))?;
        let replaced = || fault(io::Error::other("another program has replaced it"));
        let directory = target.lock_staging()?.ok_or_else(replaced)?;
        // The owner of the parent may have put another directory there.
        let owner = fstat(&directory).map_err(|error| fault(error.into()))?.st_uid;
        let names = file::entry_names(&directory).map_err(|error| fault(error.into()))?;
        if !names.is_empty() || !is_own(directory.as_fd(), owner).map_err(fault)? {
            return Err(replaced());
        }
        Ok(Self { target, directory, is_in_place: false })
    }

    pub(super) fn directory(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }

    /// Sets the SELinux labels of the final paths. The tree must not have its final owner yet.
    pub(super) fn label(&self) -> Result<(), Fault> {
        let top = format!("/proc/self/fd/{}/.", self.directory.as_raw_fd());
        selinux::label_tree(Path::new(&top), &self.target.path)
    }

    /// Moves the tree to the path. An old tree with files is then in the staging directory.
    pub(super) fn swap_into_place(mut self, old: &TargetState) -> Result<(), Fault> {
        let TargetDir { entry, path } = self.target;
        // This only renews its change time, by which foreign files are found if the manifest is lost.
        chownat(&self.directory, MARKER_FILE, None, None, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|error| Fault::path("write", &path.join(MARKER_FILE), error))?;
        let (parent, staging) = (entry.directory(), self.target.staging_name());
        let result = match old {
            // This fails if a file has arrived in the meantime.
            TargetState::Missing | TargetState::Empty => renameat(parent, staging, parent, entry.name()),
            _ => renameat_with(parent, staging, parent, entry.name(), RenameFlags::EXCHANGE),
        };
        self.is_in_place = result.is_ok();
        result.map_err(|error| match error {
            Errno::INVAL | Errno::NOSYS => Fault::path(
                "replace",
                path,
                "this file system cannot swap two directories atomically; move the old directory away",
            ),
            Errno::BUSY | Errno::XDEV => Fault::path("replace", path, format!("is it a mount point? ({error})")),
            error => Fault::path("replace", path, error),
        })
    }
}

/// Whether `owner` is the owner that this process's new entries get in the directory. NFS may map users.
fn is_own(directory: BorrowedFd<'_>, owner: u32) -> io::Result<bool> {
    if owner == rustix::process::geteuid().as_raw() {
        return Ok(true);
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let probe = fstat(openat(directory, "probe", flags, Mode::empty())?)?;
    rustix::fs::unlinkat(directory, "probe", AtFlags::empty())?;
    Ok(probe.st_uid == owner)
}

impl Drop for StagingDir<'_> {
    fn drop(&mut self) {
        if !self.is_in_place
            && let Err(fault) = self.target.remove_staging(&StopSignal::never())
        {
            tracing::warn!("{fault}; the next run removes it");
        }
    }
}
