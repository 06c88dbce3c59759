//! Changes of keys, as a master sends them to a host whose own history does not reach back far enough for a watch.

use serde::{Deserialize, Serialize};

use mgmt_base::hex::{hex, unhex};
use mgmt_store::client::watch::{WatchBatch, WatchPosition};
use mgmt_store::model::event::{KeyChange, KeyEntry, KeyEvent};
use mgmt_store::{Key, LeaseId, Revision};

/// Size of the changes in one page, unless it has only one. In JSON they still fit into an answer.
pub const PAGE_BYTES: usize = 128 << 10;
/// A page has at most this much of a value. Only a page with one change can have a longer one, so the same query with
/// the next offset gets the next piece.
pub const PIECE_BYTES: usize = PAGE_BYTES;

/// Some changes, and the position after them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePage {
    revision: u64,
    part: u32,
    changes: Vec<SentChange>,
    /// A value goes on after this piece.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cut: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SentChange {
    revision: u64,
    key: String,
    /// `key` is the text that stands for a binary key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_binary: bool,
    /// `None`: the key was deleted.
    entry: Option<SentEntry>,
    /// With the revision of its write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    previous: Option<(SentEntry, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SentEntry {
    hex: String,
    created: u64,
    version: u64,
    lease: Option<u64>,
}

impl SentEntry {
    fn into_entry(self, modified: u64) -> Option<KeyEntry> {
        Some(KeyEntry {
            value: unhex(&self.hex)?.into(),
            create_revision: Revision(self.created),
            mod_revision: Revision(modified),
            version: self.version,
            lease: self.lease.map(LeaseId),
        })
    }
}

impl ChangePage {
    /// The page has the piece of each value that begins at `offset`.
    #[must_use]
    pub fn new(batch: WatchBatch, offset: usize) -> Self {
        let mut is_cut = false;
        let mut sent = |entry: &KeyEntry| {
            let rest = entry.value.get(offset..).unwrap_or_default();
            let piece = rest.get(..PIECE_BYTES).unwrap_or(rest);
            is_cut |= piece.len() < rest.len();
            let (created, lease) = (entry.create_revision.0, entry.lease.map(|id| id.0));
            SentEntry { hex: hex(piece), created, version: entry.version, lease }
        };
        let change = |event: KeyEvent| SentChange {
            revision: event.revision.0,
            key: event.key.as_str().to_owned(),
            is_binary: event.key.is_binary(),
            entry: if let KeyChange::Put(entry) = &event.change { Some(sent(entry)) } else { None },
            previous: event.previous.map(|entry| (sent(&entry), entry.mod_revision.0)),
        };
        let changes = batch.events.into_iter().map(change).collect();
        let WatchPosition { revision: Revision(revision), part } = batch.position;
        Self { revision, part, changes, is_cut }
    }

    /// Appends the next pieces of the values. `None` if that page is about another change.
    #[must_use]
    pub fn with_next_piece(mut self, next: Self) -> Option<Self> {
        let ([own], [more]) = (&mut self.changes[..], &next.changes[..]) else { return None };
        if (own.revision, &own.key) != (more.revision, &more.key) {
            return None;
        }
        own.entry.iter_mut().zip(&more.entry).for_each(|(own, more)| own.hex += &more.hex);
        own.previous.iter_mut().zip(&more.previous).for_each(|(own, more)| own.0.hex += &more.0.hex);
        Some(Self { is_cut: next.is_cut, ..self })
    }

    /// The changes; `None` if one is invalid or incomplete.
    #[must_use]
    pub fn into_batch(self) -> Option<WatchBatch> {
        let event = |SentChange { revision, key, is_binary, entry, previous }| {
            let key = if is_binary { Key::binary_shown_as(&key) } else { Key::parse(&key).ok() }?;
            let change = match entry {
                Some(entry) => KeyChange::Put(entry.into_entry(revision)?),
                None => KeyChange::Delete,
            };
            let previous = match previous {
                Some((entry, modified)) => Some(Box::new(entry.into_entry(modified)?)),
                None => None,
            };
            Some(KeyEvent { revision: Revision(revision), key, change, previous })
        };
        let position = WatchPosition { revision: Revision(self.revision), part: self.part };
        let events = self.changes.into_iter().map(event).collect::<Option<_>>()?;
        (!self.is_cut).then_some(WatchBatch { events, position })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_change_of_a_binary_key_arrives_in_pieces() {
        let entry = |bytes: usize, version| KeyEntry {
            value: (0..bytes).map(|at| (at % 251) as u8).collect(),
            create_revision: Revision(2),
            mod_revision: Revision(version + 1),
            version,
            lease: Some(LeaseId(1)),
        };
        let (change, previous) = (KeyChange::Put(entry(PIECE_BYTES + 1, 2)), Some(entry(3 * PIECE_BYTES, 1).into()));
        let event = KeyEvent { revision: Revision(3), key: Key::from_bytes(b"k/\xff").unwrap(), change, previous };
        let batch = WatchBatch { events: vec![event], position: Revision(3).into() };
        let piece = |number: usize| ChangePage::new(batch.clone(), number * PIECE_BYTES);
        let two = piece(0).with_next_piece(piece(1)).unwrap();
        assert_eq!(two.clone().into_batch(), None);
        assert_eq!(two.with_next_piece(piece(2)).unwrap().into_batch(), Some(batch.clone()));
    }
}
