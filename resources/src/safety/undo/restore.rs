//! Puts an earlier version back, atomically and durably.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags};

use crate::system::files::if_present;

use super::copy::copy_entry;
use super::{KeptVersion, UndoChange};

/// The kernel's limit for symbolic links in one path.
const FOLLOWED_LINKS_MAX: u32 = 40;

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
pub(in crate::safety) fn open_parent(path: &Path) -> io::Result<(OwnedFd, &Path)> {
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
