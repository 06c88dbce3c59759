//! The index in sled. No other module uses sled.
//!
//! sled 0.34.7 is fast but unreliable. Its `flush` does not sync. Its `open` can panic, hang, or fail because of files
//! that it left behind, and an iterator over a damaged page returns the same error forever. So nothing depends on the
//! index, left-over files are removed before opening, iteration stops at the first error, and `len` is never called.

use std::ops::ControlFlow;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;

use crate::log_store::index::{EntryIndex, EntryIndexOpener};

const SEGMENT_BYTES: usize = 2 << 20;
const CACHE_BYTES: u64 = 16 << 20;
/// Keys that are removed in one batch.
const REMOVALS_MAX: usize = 4096;

/// Opens a sled database in a directory.
#[derive(Debug, Clone)]
pub struct SledIndexOpener(PathBuf);

impl SledIndexOpener {
    /// The directory is created if necessary; its parent must exist.
    #[must_use]
    pub const fn new(directory: PathBuf) -> Self {
        Self(directory)
    }
}

#[derive(Debug)]
struct SledIndex(sled::Db);

/// The key of an entry. Earlier versions have split large entries, and numbered the pieces in the last two bytes.
fn key(index: u64) -> [u8; 10] {
    let mut key = [0; 10];
    key[..8].copy_from_slice(&index.to_be_bytes());
    key
}

fn unknown_key_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a key of the index has an unknown format")
}

impl EntryIndex for SledIndex {
    fn get(&self, index: u64) -> io::Result<Option<Bytes>> {
        Ok(self.0.get(key(index))?.map(Bytes::from_owner))
    }

    fn put(&self, entries: &[(u64, Bytes)]) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for (index, bytes) in entries {
            batch.insert(&key(*index), &bytes[..]);
        }
        Ok(self.0.apply_batch(batch)?)
    }

    fn retain_range(&self, first: u64, end: u64) -> io::Result<()> {
        for range in [key(0)..key(first), key(end)..key(u64::MAX)] {
            loop {
                let mut batch = sled::Batch::default();
                let mut removed = 0;
                for pair in self.0.range(range.clone()).take(REMOVALS_MAX) {
                    batch.remove(pair?.0);
                    removed += 1;
                }
                if removed == 0 {
                    break;
                }
                self.0.apply_batch(batch)?;
            }
        }
        Ok(())
    }

    fn for_each(&self, see: &mut dyn FnMut(u64, Bytes) -> ControlFlow<()>) -> io::Result<()> {
        for pair in self.0.iter() {
            let (key, value) = pair?;
            let index = u64::from_be_bytes(*key.first_chunk().ok_or_else(unknown_key_error)?);
            if see(index, Bytes::from_owner(value)).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Removes the files in a directory whose names start with `begins` and end with `ends`.
fn remove_files(directory: &Path, begins: &str, ends: &str) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_str().is_some_and(|name| name.starts_with(begins) && name.ends_with(ends)) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

impl SledIndexOpener {
    fn try_open(&self) -> sled::Result<sled::Db> {
        sled::Config::new()
            .path(&self.0)
            .mode(sled::Mode::HighThroughput)
            .segment_size(SEGMENT_BYTES)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None)
            .open()
    }
}

impl EntryIndexOpener for SledIndexOpener {
    fn open(&self, reset: bool) -> io::Result<Arc<dyn EntryIndex>> {
        if reset && self.0.exists() {
            // A thread that hangs in the old index keeps its open files.
            if self.0.is_dir() { fs::remove_dir_all(&self.0) } else { fs::remove_file(&self.0) }?;
        }
        // sled would create a directory that all users can read.
        match fs::DirBuilder::new().mode(0o700).create(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => remove_files(&self.0, "snap.", ".generating")?,
        }
        let opened = match self.try_open() {
            // The snapshot is only a summary of sled's own log, which still exists.
            Err(sled::Error::Corruption { at: None, .. }) => {
                remove_files(&self.0, "snap.", "")?;
                self.try_open()
            }
            opened => opened,
        };
        Ok(Arc::new(SledIndex(opened?)))
    }
}
