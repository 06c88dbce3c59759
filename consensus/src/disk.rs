//! Disk abstraction: the files of one directory, with an exact account of what survives a crash.
//!
//! File names are relative and have at most one folder (`journal/000003`). A folder is created with its first file.
//!
//! The guarantees are those of a POSIX file system:
//!
//! * After a crash, data that was written but not synced may be there in whole, in part, in any order, or not at all.
//! * A created, renamed or removed file may be back in its old state until its folder is synced.
//! * After a failed sync, the contents of the medium are unknown.

pub mod files;
#[cfg(feature = "testing")]
pub mod simulated;

use std::fmt::Debug;
use std::future::Future;
use std::io;

/// A directory on a disk.
pub trait Disk: Clone + Debug + Send + Sync + 'static {
    /// An open file in the directory.
    type File: DiskFile;

    /// Creates a file of this many zero bytes and reserves its blocks. Creates its folder if necessary.
    ///
    /// # Errors
    /// `AlreadyExists`, `StorageFull`, or another I/O error.
    fn create(&self, name: &str, bytes: u64) -> io::Result<Self::File>;

    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// `NotFound`, or another I/O error.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Lists the names in a folder, sorted and without the folder itself. A missing folder is empty.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self, folder: &str) -> io::Result<Vec<String>>;

    /// Renames a file. An existing file at the new name is replaced.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Succeeds if there is no such file.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all files that were created, renamed and removed in a folder survive a crash. The folder `""` is the
    /// directory itself; syncing it makes new folders survive.
    fn sync_folder(&self, folder: &str) -> impl Future<Output = io::Result<()>> + Send;

    /// Free space in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Size of the file system in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn total_bytes(&self) -> io::Result<u64>;
}

/// An open file. There is no cursor: each call names its offset.
pub trait DiskFile: Debug + Send + Sync + 'static {
    /// Reads from `offset` until `buffer` is full or the file ends. Returns the number of bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`.
    ///
    /// # Errors
    /// Any I/O error. An unknown part of the bytes is written then.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Length of the file in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn size(&self) -> io::Result<u64>;

    /// Makes the contents and the length of the file survive a crash (`fdatasync`).
    ///
    /// On a real disk this blocks the thread that polls it, so call it within [`crate::Platform::run_blocking`]. Not
    /// cancel safe: if the future is dropped, the data may or may not be synced, as after an error.
    fn sync(&self) -> impl Future<Output = io::Result<()>> + Send;
}

/// Removes all files of a folder durably.
pub(crate) async fn empty_folder(disk: &impl Disk, folder: &str) -> io::Result<()> {
    let names = disk.list(folder)?;
    names.iter().try_for_each(|name| disk.remove(&format!("{folder}/{name}")))?;
    if names.is_empty() { Ok(()) } else { disk.sync_folder(folder).await }
}
