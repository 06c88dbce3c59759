//! The index behind the journal: a cache of small entries by index. Acknowledgement does not wait for it, and each entry it
//! returns is checked against the checksum from the journal. It is rebuilt when it is missing, outdated, ahead or
//! wrong, and when it panics or hangs.

pub mod memory;
pub mod sled_index;
#[cfg(feature = "testing")]
pub mod unreliable;

use std::fmt::Debug;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

/// Entries by index. Calls may block.
pub trait EntryIndex: Debug + Send + Sync + 'static {
    /// The bytes of an entry, or `None` if the index does not have it.
    ///
    /// # Errors
    /// Any error; the index is then rebuilt.
    fn get(&self, index: u64) -> io::Result<Option<Bytes>>;

    /// Stores entries, replacing existing ones.
    ///
    /// # Errors
    /// Any error; the index is then rebuilt.
    fn put(&self, entries: &[(u64, Bytes)]) -> io::Result<()>;

    /// Removes the entries before `first` and from `end` on.
    ///
    /// # Errors
    /// Any error; the index is then rebuilt.
    fn retain_range(&self, first: u64, end: u64) -> io::Result<()>;

    /// Visits all entries in order, until `see` breaks.
    ///
    /// # Errors
    /// The first error met; the visit ends there.
    fn for_each(&self, see: &mut dyn FnMut(u64, Bytes) -> ControlFlow<()>) -> io::Result<()>;
}

/// Opens an index.
pub trait EntryIndexOpener: Debug + Send + Sync + 'static {
    /// Opens the existing index, or creates one. With `reset` the existing one is replaced by an empty one. May block,
    /// hang or panic.
    ///
    /// # Errors
    /// Any error; the index is then rebuilt.
    fn open(&self, reset: bool) -> io::Result<Arc<dyn EntryIndex>>;
}
