//! Changes of keys, as a master sends them to a host whose own history does not reach back far enough for a watch.

use serde::{Deserialize, Serialize};

use mgmt_base::hex::{hex, unhex};
use mgmt_store::client::watch::{WatchBatch, WatchPosition};
use mgmt_store::model::event::{KeyChange, KeyEntry, KeyEvent};
use mgmt_store::{Key, LeaseId, Revision};

/// Size of the changes in one page. In JSON they still fit into an answer, and so does one largest value.
pub const PAGE_BYTES: usize = 256 << 10;

/// Some changes, and the position after them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePage {
    revision: u64,
    part: u32,
    changes: Vec<SentChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SentChange {
    revision: u64,
    key: String,
    /// `None`: the key was deleted.
    entry: Option<SentEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SentEntry {
    hex: String,
    created: u64,
    version: u64,
    lease: Option<u64>,
}

impl From<WatchBatch> for ChangePage {
    fn from(batch: WatchBatch) -> Self {
        let change = |event: KeyEvent| SentChange {
            revision: event.revision.0,
            key: event.key.as_str().to_owned(),
            entry: match event.change {
                KeyChange::Put(KeyEntry { value, create_revision, version, lease, .. }) => Some(SentEntry {
                    hex: hex(&value),
                    created: create_revision.0,
                    version,
                    lease: lease.map(|id| id.0),
                }),
                KeyChange::Delete => None,
            },
        };
        let WatchPosition { revision: Revision(revision), part } = batch.position;
        Self { revision, part, changes: batch.events.into_iter().map(change).collect() }
    }
}

impl ChangePage {
    /// The changes; `None` if one is invalid.
    #[must_use]
    pub fn into_batch(self) -> Option<WatchBatch> {
        let event = |SentChange { revision, key, entry }| {
            let change = match entry {
                Some(SentEntry { hex, created, version, lease }) => KeyChange::Put(KeyEntry {
                    value: unhex(&hex)?.into(),
                    create_revision: Revision(created),
                    mod_revision: Revision(revision),
                    version,
                    lease: lease.map(LeaseId),
                }),
                None => KeyChange::Delete,
            };
            Some(KeyEvent { revision: Revision(revision), key: Key::parse(&key).ok()?, change, previous: None })
        };
        let position = WatchPosition { revision: Revision(self.revision), part: self.part };
        Some(WatchBatch { events: self.changes.into_iter().map(event).collect::<Option<_>>()?, position })
    }
}
