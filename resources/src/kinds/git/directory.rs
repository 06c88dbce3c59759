//! The directory of a clone, and how a new clone gets into it.
//!
//! The clone is made in a hidden directory inside, because the directory itself may be a mount point or a home. When it
//! is complete it is renamed, and then its entries move up, `.git` last. After an interruption, a partial clone is
//! removed and a complete one continues to move. The owner may change the directory meanwhile, so no link is followed.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, RenameFlags, fchmod, fstat, mkdirat, openat, renameat, renameat_with, statat, unlinkat,
};
use rustix::io::Errno;

use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::system::files::{if_present, paths_in};

use super::managed::ManagedFiles;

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

fn is_partial(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PARTIAL_PREFIX.as_bytes()))
}

pub(super) fn partial_name() -> String {
    format!("{PARTIAL_PREFIX}{}", std::process::id())
}

/// The contents of the directory, and its owner if it exists.
pub(super) fn inspect(path: &Path, managed: &ManagedFiles) -> io::Result<(Contents, Option<u32>)> {
    let Some(entry) = if_present(path.symlink_metadata())? else { return Ok((Contents::Nothing, None)) };
    let owner = path.metadata()?.uid();
    if ![0, owner].contains(&entry.uid()) {
        return Err(io::Error::other(
            "it is a symbolic link whose owner differs from its target's owner. Use the real path",
        ));
    }
    let contents = if if_present(path.join(".git").symlink_metadata())?.is_some() {
        Contents::Clone
    } else if path.join(COMPLETE).join(".git").exists() {
        Contents::Moving
    } else {
        let mut contents = Contents::Nothing;
        for entry in paths_in(path)?.iter().filter(|entry| !is_partial(entry) && !entry.ends_with("lost+found")) {
            if !managed.covers(entry)? {
                return Ok((Contents::OtherFiles, Some(owner)));
            }
            contents = Contents::ManagedFiles;
        }
        contents
    };
    Ok((contents, Some(owner)))
}

/// Creates what is missing of the path, readable for everyone whatever the umask is.
fn create_directories(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name), false) = (path.parent(), path.file_name(), path.is_dir()) else { return Ok(()) };
    create_directories(parent)?;
    let parent = openat(CWD, parent, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    match mkdirat(&parent, name, Mode::from_raw_mode(NEW_DIRECTORY_MODE)) {
        Err(Errno::EXIST) => return Ok(()),
        result => result?,
    }
    let directory = openat(&parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
    let bits = fstat(&directory)?.st_mode;
    if bits & NEW_DIRECTORY_MODE != NEW_DIRECTORY_MODE {
        fchmod(&directory, Mode::from_raw_mode(bits | NEW_DIRECTORY_MODE))?;
    }
    Ok(())
}

/// The open directory. Other runs of mgmt wait until it is dropped.
pub(super) struct LockedDirectory {
    path: PathBuf,
    handle: File,
}

impl LockedDirectory {
    /// Creates the directory and its parents if they are missing.
    pub(super) async fn open(path: &Path, limit: Duration, stop: &StopSignal) -> Result<Self, Fault> {
        let opened = create_directories(path).and_then(|()| Ok(openat(CWD, path, DIRECTORY, Mode::empty())?));
        let handle = File::from(opened.map_err(|error| Fault::path("create", path, error))?);
        let start = tokio::time::Instant::now();
        // NFS cannot lock a directory. The locks of git remain there.
        while let Err(TryLockError::WouldBlock) = handle.try_lock() {
            if start.elapsed() > limit || stop.urgency() >= Urgency::Cancel {
                return Err(Fault::path("lock", path, "another program holds the lock, such as a second mgmt"));
            }
            tokio::time::sleep(LOCK_POLL).await;
        }
        Ok(Self { path: path.to_owned(), handle })
    }

    /// Gives the empty directory to the owner of the clone.
    pub(super) fn set_owner(&self, (user, group): (u32, u32)) -> io::Result<()> {
        if self.handle.metadata()?.uid() == user {
            return Ok(());
        }
        fchown(openat(CWD, &self.path, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?, Some(user), Some(group))
    }

    pub(super) fn set_mode(&self, bits: u32) -> io::Result<()> {
        Ok(fchmod(&self.handle, Mode::from_raw_mode(bits))?)
    }

    pub(super) fn remove_partial_clones(&self) -> io::Result<()> {
        paths_in(&self.path)?.iter().filter(|entry| is_partial(entry)).try_for_each(fs::remove_dir_all)
    }

    /// Makes the partial clone of this process durable, and declares it complete.
    pub(super) fn complete_clone(&self) -> io::Result<()> {
        rustix::fs::syncfs(&self.handle)?;
        Ok(renameat(&self.handle, partial_name(), &self.handle, COMPLETE)?)
    }

    /// Moves the entries of the complete clone up. It replaces nothing.
    pub(super) fn move_clone_up(&self) -> io::Result<()> {
        let clone = openat(&self.handle, COMPLETE, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
        let mut entries = paths_in(&self.path.join(COMPLETE))?;
        entries.sort_by_key(|entry| entry.ends_with(".git"));
        for name in entries.iter().filter_map(|entry| entry.file_name()) {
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
