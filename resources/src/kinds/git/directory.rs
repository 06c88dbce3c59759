//! The directory of a clone, and how a new clone gets into it.
//!
//! The clone is made in a hidden directory inside, because the directory itself may be a mount point or a home. When it
//! is complete it is renamed, and then its entries move up, `.git` last. After an interruption, a partial clone is
//! removed and a complete one continues to move. The owner may change the directory meanwhile, so no link is followed.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{
    AtFlags, Mode, OFlags, RenameFlags, fchmod, fstat, mkdirat, openat, renameat, renameat_with, statat, unlinkat,
};
use rustix::io::Errno;

use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::safety::change::Change;
use mgmt_host::system::files::if_present;
use mgmt_host::system::paths::resolver::{self, ResolveError};

use super::handle::DirectoryHandle;
use super::managed::ManagedFiles;
use crate::kinds::file::remove_tree;

const NEW_DIRECTORY_MODE: u32 = 0o755;
/// A process number follows, because the git of a killed run may still be writing.
const PARTIAL_PREFIX: &str = ".mgmt-clone-";
const COMPLETE: &str = ".mgmt-cloned";
/// No event tells of a released lock.
pub(super) const LOCK_POLL: Duration = Duration::from_millis(100);
const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    /// The directory is missing or empty, apart from partial clones.
    Nothing,
    /// A complete clone has not finished moving up.
    Moving,
    /// Only what other resources manage, which may return first after the clone was removed.
    ManagedFiles,
    OtherFiles,
    Clone,
}

impl Contents {
    /// Whether the directory may be given to the owner of the clone.
    pub(super) const fn is_unclaimed(self) -> bool {
        matches!(self, Self::Nothing | Self::ManagedFiles)
    }
}

fn is_partial(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(PARTIAL_PREFIX.as_bytes())
}

pub(super) fn partial_name() -> String {
    format!("{PARTIAL_PREFIX}{}", std::process::id())
}

/// The contents of the directory, and its owner.
pub(super) fn inspect(directory: &DirectoryHandle, managed: &ManagedFiles) -> io::Result<(Contents, u32)> {
    let owner = fstat(directory)?.st_uid;
    let contents = if if_present(directory.metadata(".git"))?.is_some() {
        Contents::Clone
    } else if directory.contains(Path::new(COMPLETE).join(".git")) {
        Contents::Moving
    } else {
        let mut contents = Contents::Nothing;
        for name in directory.names()?.iter().filter(|name| !is_partial(name) && *name != "lost+found") {
            if !managed.covers(&managed.top.join(name))? {
                return Ok((Contents::OtherFiles, owner));
            }
            contents = Contents::ManagedFiles;
        }
        contents
    };
    Ok((contents, owner))
}

/// Opens a directory. Creates what is missing of its path, readable for everyone whatever the umask is.
fn open_or_create(path: &Path) -> io::Result<OwnedFd> {
    let (parent, name) = match (resolver::open_directory(path), path.parent().zip(path.file_name())) {
        (Err(ResolveError::Os(Errno::NOENT)), Some((parent, name))) => (open_or_create(parent)?, name),
        (result, _) => return Ok(result?),
    };
    match mkdirat(&parent, name, Mode::from_raw_mode(NEW_DIRECTORY_MODE)) {
        Err(Errno::EXIST) => return Ok(resolver::open_directory(path)?),
        result => result?,
    }
    let directory = openat(&parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
    let bits = fstat(&directory)?.st_mode;
    if bits & NEW_DIRECTORY_MODE != NEW_DIRECTORY_MODE {
        fchmod(&directory, Mode::from_raw_mode(bits | NEW_DIRECTORY_MODE))?;
    }
    Ok(directory)
}

/// The open directory. Other runs of mgmt wait until it is dropped.
pub(super) struct LockedDirectory {
    path: PathBuf,
    pub(super) directory: DirectoryHandle,
    /// The same directory, open for reading. It holds the lock.
    handle: File,
}

impl LockedDirectory {
    /// Creates the directory and its parents if they are missing.
    pub(super) async fn open(path: &Path, limit: Duration, stop: &StopSignal) -> Result<Self, Fault> {
        let fault = |error| Fault::path("create", path, error);
        let directory = DirectoryHandle::from(open_or_create(path).map_err(fault)?);
        let handle = directory.open(".", DIRECTORY).map_err(fault)?;
        let start = tokio::time::Instant::now();
        // NFS cannot lock a directory. The locks of git remain there.
        while let Err(TryLockError::WouldBlock) = handle.try_lock() {
            if start.elapsed() > limit || stop.urgency() >= Urgency::Cancel {
                return Err(Fault::path("lock", path, "another program holds the lock, such as a second mgmt"));
            }
            tokio::time::sleep(LOCK_POLL).await;
        }
        Ok(Self { path: path.to_owned(), directory, handle })
    }

    /// Gives the empty directory to the owner of the clone.
    pub(super) fn set_owner(&self, (user, group): (u32, u32)) -> io::Result<()> {
        if self.handle.metadata()?.uid() == user {
            return Ok(());
        }
        fchown(&self.handle, Some(user), Some(group))
    }

    pub(super) fn set_mode(&self, bits: u32) -> io::Result<()> {
        Ok(fchmod(&self.handle, Mode::from_raw_mode(bits))?)
    }

    pub(super) fn remove_partial_clones(&self) -> io::Result<()> {
        for name in self.directory.names()?.iter().filter(|name| is_partial(name)) {
            remove_tree(&self.handle, name, &self.path.join(name), &Change::unrecorded(), &StopSignal::never())
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Makes the partial clone of this process durable, and declares it complete.
    pub(super) fn complete_clone(&self) -> io::Result<()> {
        rustix::fs::syncfs(&self.handle)?;
        Ok(renameat(&self.handle, partial_name(), &self.handle, COMPLETE)?)
    }

    /// Moves the entries of the complete clone up. It replaces nothing.
    pub(super) fn move_clone_up(&self) -> io::Result<()> {
        let clone = self.directory.subdirectory(COMPLETE)?;
        let mut names = clone.names()?;
        names.sort_by_key(|name| name == ".git");
        for name in &names {
            if statat(&self.handle, name, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
                return Err(io::Error::other(format!("{name:?} was created there in the meantime. Move it away")));
            }
            match renameat_with(&clone, name, &self.handle, name, RenameFlags::NOREPLACE) {
                // NFS does not have the flag.
                Err(Errno::INVAL) => renameat(&clone, name, &self.handle, name)?,
                result => result?,
            }
        }
        Ok(unlinkat(&self.handle, COMPLETE, AtFlags::REMOVEDIR)?)
    }
}
