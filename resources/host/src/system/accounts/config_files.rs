//! Configuration files as a parser sees them. They need not be the ones on disk: a plan asks about future ones.

use std::io;
use std::path::{Path, PathBuf};

use crate::system::files::{paths_in, read_regular};

/// No configuration file comes near this size.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The most files that one configuration may consist of, which also ends a cycle of includes.
const FILES_MAX: usize = 1000;

pub trait ConfigFiles {
    /// `None` if the file does not exist.
    ///
    /// # Errors
    /// The file cannot be read, or its contents are not known.
    fn read(&self, path: &Path) -> io::Result<Option<String>>;

    /// The members of a directory, sorted. A missing directory has none.
    ///
    /// # Errors
    /// The directory cannot be read.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
}

/// The files on this host's disks.
pub struct PresentFiles;

impl ConfigFiles for PresentFiles {
    fn read(&self, path: &Path) -> io::Result<Option<String>> {
        Ok(read_regular(path, FILE_BYTES_MAX)?.map(String::from_utf8_lossy_owned))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = paths_in(directory)?;
        paths.retain(|path| !path.is_dir());
        Ok(paths)
    }
}

/// Files in memory, by their paths.
impl ConfigFiles for std::collections::BTreeMap<PathBuf, String> {
    fn read(&self, path: &Path) -> io::Result<Option<String>> {
        Ok(self.get(path).cloned())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.keys().filter(|path| path.parent() == Some(directory)).cloned().collect())
    }
}

/// Counts the files of one configuration, and the depth of its includes.
#[derive(Default)]
pub(super) struct IncludeBudget {
    files: usize,
}

impl IncludeBudget {
    /// sshd's own limit.
    const DEPTH_MAX: usize = 16;

    pub(super) fn spend(&mut self, depth: usize) -> io::Result<()> {
        self.files += 1;
        if self.files > FILES_MAX || depth > Self::DEPTH_MAX {
            return Err(io::Error::other("it includes too many files"));
        }
        Ok(())
    }
}
