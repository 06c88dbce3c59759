//! Values under keys, and the events that report their changes.

use std::sync::Arc;

use crate::model::key::Key;
use crate::model::limits::ENTRY_BYTES;
use crate::model::revision::Revision;

/// The bytes under a key. The state, the history and the watches share them.
pub type ValueBytes = Arc<[u8]>;

/// Identifies a lease: the revision that granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

/// The value of a key, with its revisions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEntry {
    pub value: ValueBytes,
    /// Revision at which the key was created, after its last deletion.
    pub create_revision: Revision,
    /// Revision of the last write.
    pub mod_revision: Revision,
    /// Number of writes since the key was created, from 1.
    pub version: u64,
    /// The lease whose end deletes the key.
    pub lease: Option<LeaseId>,
}

/// The size that an entry counts.
pub(crate) fn entry_bytes(key: &Key, value: &[u8]) -> u64 {
    ENTRY_BYTES + (key.as_bytes().len() + value.len()) as u64
}

/// One change of one key. Changes under the same revision are in the order in which they were made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEvent {
    /// The revision of the change.
    pub revision: Revision,
    /// The changed key.
    pub key: Key,
    /// The new entry, or the deletion.
    pub change: KeyChange,
    /// The entry before the change of a key of `k/`, if there was one. See [`KeyEvent::lacks_previous`].
    pub previous: Option<Box<KeyEntry>>,
}

/// What happened to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyChange {
    /// It was written.
    Put(KeyEntry),
    /// It was deleted.
    Delete,
}

impl KeyEvent {
    /// Whether the key had an entry that this event does not have: it was too large for the history, or the event comes
    /// from a host of an older version.
    #[must_use]
    pub fn lacks_previous(&self) -> bool {
        self.previous.is_none() && !matches!(&self.change, KeyChange::Put(entry) if entry.version == 1)
    }

    /// Approximate size in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let value = match &self.change {
            KeyChange::Put(entry) => entry.value.len(),
            KeyChange::Delete => 0,
        };
        let previous = self.previous.as_ref().map_or(0, |entry| size_of::<KeyEntry>() + entry.value.len());
        self.key.as_bytes().len() + value + previous + size_of::<Self>()
    }
}
