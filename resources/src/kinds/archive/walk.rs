//! Visits all entries below an open directory, without following a symbolic link or entering another file system.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Statx, StatxFlags, StatxTimestamp, statx};
use rustix::io::Errno;

use crate::kinds::file::{TreeError, entry_names, open_subdirectory};

/// Each level holds a descriptor and a stack frame. A deeper tree could not be removed either.
const DEPTH_MAX: usize = 200;

/// Seconds since 1970, and nanoseconds.
pub(super) type FileTime = (i64, u32);

/// The identity, size and times of an entry. They differ after any change to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct EntryStatus {
    mode: u16,
    inode: u64,
    pub(super) size: u64,
    pub(super) modified: FileTime,
    pub(super) changed: FileTime,
    /// `None` if the file system does not record it.
    pub(super) created: Option<FileTime>,
}

impl EntryStatus {
    /// The status of `name` in the directory, or of the directory itself if `name` is empty.
    pub(super) fn of(directory: BorrowedFd<'_>, name: &Path) -> Result<Self, Errno> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::EMPTY_PATH;
        let stat: Statx = statx(directory, name, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME)?;
        let time = |time: StatxTimestamp| (time.tv_sec, time.tv_nsec);
        let has_creation_time = StatxFlags::from_bits_retain(stat.stx_mask).contains(StatxFlags::BTIME);
        Ok(Self {
            mode: stat.stx_mode,
            inode: stat.stx_ino,
            size: stat.stx_size,
            modified: time(stat.stx_mtime),
            changed: time(stat.stx_ctime),
            created: has_creation_time.then(|| time(stat.stx_btime)),
        })
    }

    pub(super) fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.mode.into())
    }

    /// Whether it is a regular file or a symbolic link. Directories, pipes, sockets and devices store no data.
    pub(super) fn has_contents(&self) -> bool {
        matches!(self.file_type(), FileType::RegularFile | FileType::Symlink)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct TreeEntry<'a> {
    pub(super) parent: BorrowedFd<'a>,
    pub(super) name: &'a Path,
    /// Relative to the top of the tree.
    pub(super) path: &'a Path,
    pub(super) status: EntryStatus,
}

pub(super) type EntryVisitor<'v> = &'v mut dyn FnMut(TreeEntry<'_>) -> io::Result<()>;

/// Visits the members of each directory before that directory. Entries that disappear meanwhile are skipped.
pub(super) fn walk(top: BorrowedFd<'_>, visit: EntryVisitor<'_>) -> io::Result<()> {
    walk_below(top, Path::new(""), visit)
}

fn walk_below(parent: BorrowedFd<'_>, parent_path: &Path, visit: EntryVisitor<'_>) -> io::Result<()> {
    if parent_path.components().count() > DEPTH_MAX {
        return Err(io::Error::other(format!("it is deeper than {DEPTH_MAX} directories")));
    }
    for name in entry_names(parent)? {
        let (name, path) = (Path::new(&name), parent_path.join(&name));
        let status = match EntryStatus::of(parent, name) {
            Err(Errno::NOENT) => continue,
            result => result?,
        };
        if status.file_type() == FileType::Directory {
            match open_subdirectory(parent, name) {
                Ok(directory) => walk_below(directory.as_fd(), &path, visit)?,
                Err(TreeError(Errno::NOENT)) => continue,
                Err(TreeError(Errno::XDEV)) => return Err(io::Error::other(format!("{path:?} is a mount point"))),
                Err(error) => return Err(io::Error::other(format!("{path:?}: {error}"))),
            }
        }
        visit(TreeEntry { parent, name, path: &path, status })?;
    }
    Ok(())
}
