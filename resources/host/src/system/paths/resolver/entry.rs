//! An entry of a directory that the resolver has opened. A symbolic link at the entry itself is never followed.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, openat};
use rustix::io::Errno;

use super::{ResolveError, open_directory};

/// A name in an open directory. The entry itself need not exist.
#[derive(Debug)]
pub struct ResolvedEntry {
    directory: OwnedFd,
    name: PathBuf,
}

impl ResolvedEntry {
    /// Opens the directory that contains `path`.
    ///
    /// # Errors
    /// The directory cannot be opened, or is behind an untrusted link.
    pub fn of(path: &Path) -> Result<Self, ResolveError> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        Ok(Self { directory: open_directory(parent)?, name: name.into() })
    }

    /// The directory, as the base for `*at` system calls.
    pub fn directory(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }

    pub fn name(&self) -> &Path {
        &self.name
    }

    /// Opens the entry. For a link, this fails unless `flags` has `O_PATH`.
    ///
    /// # Errors
    /// It is missing or inaccessible.
    pub fn open(&self, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(openat(&self.directory, &self.name, flags, Mode::empty())?.into())
    }

    /// Like [`std::fs::symlink_metadata`].
    ///
    /// # Errors
    /// It is missing or inaccessible.
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.open(OFlags::PATH)?.metadata()
    }

    /// The names in the entry, sorted.
    ///
    /// # Errors
    /// It is not a directory, or cannot be read.
    pub fn member_names(&self) -> io::Result<Vec<PathBuf>> {
        let mut names = Vec::new();
        for member in Dir::new(self.open(OFlags::RDONLY | OFlags::DIRECTORY)?)? {
            let member = member?;
            let name = member.file_name().to_bytes();
            if name != b"." && name != b".." {
                names.push(PathBuf::from(OsStr::from_bytes(name)));
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    /// An entry in this one.
    ///
    /// # Errors
    /// This one is not a directory.
    pub fn member(&self, name: &Path) -> io::Result<Self> {
        Ok(Self { directory: self.open(OFlags::PATH | OFlags::DIRECTORY)?.into(), name: name.into() })
    }

    /// A path to the entry through its open directory, for calls that have no `*at` form. It needs `/proc`, and is
    /// valid only in this process, while `self` lives. The call itself must not follow a link in the last component.
    pub fn pinned_path(&self) -> PathBuf {
        Path::new("/proc/self/fd").join(self.directory.as_raw_fd().to_string()).join(&self.name)
    }

    /// Makes the entries of the directory durable.
    ///
    /// # Errors
    /// It cannot be read or synced.
    pub fn sync_directory(&self) -> io::Result<()> {
        File::from(openat(&self.directory, c".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?).sync_all()
    }
}
