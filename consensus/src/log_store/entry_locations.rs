//! The location and checksum of each entry in the journal: 16 bytes for each entry that is not purged.
//!
//! Entries read from the index are checked against these checksums, so the index does not have to be trusted.

use std::collections::VecDeque;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryLocation {
    /// CRC32C of the entry's bytes.
    pub(super) crc: u32,
    /// The number of the segment.
    pub(super) segment: u32,
    /// The offset of the entry in the file.
    pub(super) offset: u32,
    /// The length of the entry.
    pub(super) bytes: u32,
}

/// The locations of consecutive entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct EntryLocations {
    first: u64,
    locations: VecDeque<EntryLocation>,
}

impl EntryLocations {
    /// An empty list, for entries from this index on.
    pub(super) const fn starting_at(first: u64) -> Self {
        Self { first, locations: VecDeque::new() }
    }

    /// The lowest index; in an empty list, the lowest that may be added.
    pub(super) const fn first(&self) -> u64 {
        self.first
    }

    /// The index after the highest.
    pub(super) fn end(&self) -> u64 {
        self.first + self.locations.len() as u64
    }

    pub(super) fn get(&self, index: u64) -> Option<EntryLocation> {
        let nth = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.locations.get(nth).copied()
    }

    /// Adds the next entry. The first one may have any index.
    ///
    /// # Panics
    /// If the index is not the next one.
    pub(super) fn push(&mut self, index: u64, place: EntryLocation) {
        if self.locations.is_empty() {
            self.first = index;
        }
        assert_eq!(index, self.end(), "the journal writes entries in order");
        self.locations.push_back(place);
    }

    /// Drops the entries from `end` on.
    pub(super) fn truncate(&mut self, end: u64) {
        if end < self.first {
            self.locations.clear();
            self.first = end;
        } else {
            self.locations.truncate(usize::try_from(end - self.first).unwrap_or(usize::MAX));
        }
    }

    /// Drops the entries before `first`.
    pub(super) fn purge(&mut self, first: u64) {
        let gone = usize::try_from(first.saturating_sub(self.first)).unwrap_or(usize::MAX).min(self.locations.len());
        self.locations.drain(..gone);
        self.first = self.first.max(first);
        if self.locations.len() < self.locations.capacity() / 4 {
            self.locations.shrink_to(self.locations.len() * 2);
        }
    }
}
