//! Overwrites a file and keeps its inode, which a bind mount of that file refers to.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, fstat, openat};
use rustix::io::Errno;

use crate::system::paths::resolver::is_trusted;

/// The permission bits that let the group or others create entries in a directory.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// Opens the regular file `name` for [`overwrite`].
///
/// # Errors
/// It is no regular file, or another user may have made it a hard link to a file elsewhere.
pub fn open(directory: BorrowedFd<'_>, name: &Path) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(openat(directory, name, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    let parent = fstat(directory)?;
    if !metadata.is_file() {
        Err(io::Error::other("it is not a regular file"))
    } else if metadata.nlink() > 1 && (!is_trusted(parent.st_uid) || parent.st_mode & WRITABLE_BY_OTHERS != 0) {
        Err(io::Error::other("it has other hard links, and other users can write its directory"))
    } else {
        Ok(file)
    }
}

/// Gives `file` the contents of `source`, and returns their length. The file is never empty in between.
///
/// # Errors
/// The disk fails. A full disk leaves the old contents, if the file system can reserve space.
pub fn overwrite(mut file: &File, mut source: &File) -> io::Result<u64> {
    let length = source.metadata()?.len();
    if let Err(error @ (Errno::NOSPC | Errno::DQUOT)) = fallocate(file, FallocateFlags::KEEP_SIZE, 0, length) {
        return Err(error.into());
    }
    source.rewind()?;
    let length = io::copy(&mut source, &mut file)?;
    file.set_len(length)?;
    Ok(length)
}
