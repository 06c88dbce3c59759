//! Watches follow changes: every change once, in the order of revisions, without gaps or duplicates. If the history is
//! gone and may have had a change for it, a watch returns an error and skips nothing.
//!
//! A [`StoreWatch`] has a position and a filter, but no events: it reads them from the history of the member. So a slow
//! watch costs no memory. If its position is no longer in the history, it returns an error, and its user reads the
//! state again. A [`WatchPosition`] is enough to resume on any member, also after a restart.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mgmt_consensus::mutant::{self, Mutant};

use crate::model::event::KeyEvent;
use crate::model::key::{Key, Space};
use crate::model::limits::{WATCH_BATCH_BYTES_MAX, WATCH_REPORT_REVISIONS, WATCH_SCAN_EVENTS_MAX, WATCHES_MAX};
use crate::model::range::KeyRange;
use crate::model::revision::Revision;
use crate::state::history::HistoryCompacted;
use crate::state::machine::StoreHandle;
use crate::state::range_reads::unchanged_until;

/// Selects the keys of a watch. Each other key costs only a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    Key(String),
    /// All keys with this prefix. An empty prefix selects every key.
    Prefix(String),
}

impl Filter {
    /// Selects one key.
    #[must_use]
    pub fn key(key: &Key) -> Self {
        Self::Key(key.as_str().to_owned())
    }

    /// Whether a key is selected.
    #[must_use]
    pub fn matches(&self, key: &Key) -> bool {
        match self {
            Self::Key(selected) => selected.as_bytes() == key.as_bytes(),
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }

    /// The names that it selects, if they all belong to `k/`.
    fn range(&self) -> Option<KeyRange> {
        match self {
            Self::Key(key) => Some(KeyRange::single(key.strip_prefix(Space::Keys.prefix())?.as_bytes())),
            Self::Prefix(prefix) => Some(KeyRange::with_prefix(prefix.strip_prefix(Space::Keys.prefix())?)),
        }
    }
}

/// How far a watch has read: all events up to a revision, and some events of the next revision that has any.
///
/// A transaction may have more events than fit into one batch. All members agree on the order of these events too, so
/// such a position means the same on each of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct WatchPosition {
    /// All events up to and including this revision were read.
    pub revision: Revision,
    /// Number of events read from the next revision that has any, whether or not they passed the filter.
    pub part: u32,
}

impl From<Revision> for WatchPosition {
    fn from(revision: Revision) -> Self {
        Self { revision, part: 0 }
    }
}

/// Some changes. None is missing between a batch and the one before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchBatch {
    /// The events that passed the filter, in order. If empty, the batch only reports the position.
    pub events: Vec<KeyEvent>,
    /// Where to resume after these events. While its `part` is not 0, the next revision is incomplete.
    pub position: WatchPosition,
}

/// Why a watch cannot continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The next events are no longer in the history, or this member started from a snapshot. Read the state, and watch
    /// from its revision.
    #[error("cannot watch from that revision, because the history begins at revision {}", oldest.0)]
    Compacted {
        /// The first revision in the history.
        oldest: Revision,
    },
    /// The mesh has not reached the start, so that is a revision of another store.
    #[error("cannot watch from that revision, because the mesh is only at revision {}", newest.0)]
    Future {
        /// The present revision.
        newest: Revision,
    },
    /// This member has as many watches as allowed.
    #[error("cannot start a watch: this host has reached the limit of {WATCHES_MAX} open watches")]
    TooMany,
}

impl From<HistoryCompacted> for WatchError {
    fn from(compacted: HistoryCompacted) -> Self {
        Self::Compacted { oldest: compacted.oldest }
    }
}

/// How much a watch reads and returns at once.
#[derive(Debug, Clone, Copy)]
struct Sizes {
    batch_bytes: usize,
    scan_events: usize,
}

/// The watches of one member.
#[derive(Debug, Clone)]
pub struct StoreWatches {
    shared: Arc<StoreHandle>,
    open_count: Arc<AtomicUsize>,
    sizes: Sizes,
}

impl StoreWatches {
    /// Creates the watches of a member from its state.
    #[must_use]
    pub fn new(shared: Arc<StoreHandle>) -> Self {
        let sizes = Sizes { batch_bytes: WATCH_BATCH_BYTES_MAX, scan_events: WATCH_SCAN_EVENTS_MAX };
        Self { shared, open_count: Arc::default(), sizes }
    }

    /// Opens a watch for everything after this revision. This member may not have reached the revision yet.
    ///
    /// # Errors
    /// [`WatchError::TooMany`]. If the history is gone, [`StoreWatch::next`] returns the error.
    pub fn open(&self, filter: Filter, after: Revision) -> Result<StoreWatch, WatchError> {
        let permit = WatchPermit::try_acquire(&self.open_count).ok_or(WatchError::TooMany)?;
        let position = WatchPosition::from(after);
        let (shared, sizes) = (Arc::clone(&self.shared), self.sizes);
        Ok(StoreWatch {
            shared,
            filter,
            position,
            reported_revision: after,
            sizes,
            defect_drops_one: false,
            _permit: permit,
        })
    }

    /// Opens a watch at the position of an earlier one, which may have been on another member.
    ///
    /// # Errors
    /// As [`StoreWatches::open`].
    pub fn resume(&self, filter: Filter, position: WatchPosition) -> Result<StoreWatch, WatchError> {
        let watch = self.open(filter, position.revision)?;
        Ok(StoreWatch { position, defect_drops_one: mutant::is(Mutant::WatchDropsOnReconnect), ..watch })
    }

    /// Reads changes of about `batch_bytes` for a watch on another member, whose history does not reach as far back.
    ///
    /// # Errors
    /// [`WatchError::Compacted`].
    pub fn read_for_other(
        shared: Arc<StoreHandle>,
        filter: Filter,
        position: WatchPosition,
        batch_bytes: usize,
    ) -> Result<WatchBatch, WatchError> {
        let mut watch = Self::new(shared).open(filter, position.revision)?;
        (watch.position, watch.sizes.batch_bytes) = (position, batch_bytes);
        Ok(watch.try_next()?.unwrap_or(WatchBatch { events: Vec::new(), position: watch.position }))
    }

    /// Number of open watches.
    #[must_use]
    pub fn count(&self) -> usize {
        self.open_count.load(Ordering::Relaxed)
    }
}

/// Counts one open watch against the limit of the member.
#[derive(Debug)]
struct WatchPermit(Arc<AtomicUsize>);

impl WatchPermit {
    fn try_acquire(open_count: &Arc<AtomicUsize>) -> Option<Self> {
        let next_count = |count| (count < WATCHES_MAX).then_some(count + 1);
        open_count.try_update(Ordering::Relaxed, Ordering::Relaxed, next_count).ok()?;
        Some(Self(open_count.clone()))
    }
}

impl Drop for WatchPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Follows the changes that pass a filter. Dropping it ends the watch.
#[derive(Debug)]
pub struct StoreWatch {
    shared: Arc<StoreHandle>,
    filter: Filter,
    position: WatchPosition,
    /// The revision of the last position that was returned.
    reported_revision: Revision,
    sizes: Sizes,
    /// Set only by a deliberate defect.
    defect_drops_one: bool,
    _permit: WatchPermit,
}

impl StoreWatch {
    /// Returns the next changes as soon as there are any, or from time to time just the position.
    ///
    /// Nothing is lost if the future is dropped: the events that it has skipped did not pass the filter.
    ///
    /// # Errors
    /// [`WatchError::Compacted`], until [`StoreWatch::skip_to`] has closed the gap.
    pub async fn next(&mut self) -> Result<WatchBatch, WatchError> {
        loop {
            if let Some(batch) = self.try_next()? {
                return Ok(batch);
            }
            self.shared.changed_since(self.position.revision).await;
        }
    }

    /// Returns what [`StoreWatch::next`] would return without waiting.
    ///
    /// # Errors
    /// As [`StoreWatch::next`].
    pub fn try_next(&mut self) -> Result<Option<WatchBatch>, WatchError> {
        loop {
            let batch = self.read_history().or_else(|compacted| self.skip_unchanged().ok_or(compacted))?;
            let has_moved = batch.position != self.position;
            self.position = batch.position;
            let report_due =
                self.position.revision.0.saturating_sub(self.reported_revision.0) >= WATCH_REPORT_REVISIONS;
            if !batch.events.is_empty() || (report_due && self.position.part == 0) {
                self.reported_revision = self.position.revision;
                return Ok(Some(batch));
            }
            if !has_moved {
                return Ok(None);
            }
        }
    }

    /// The present position. All events before it were returned, or did not pass the filter.
    #[must_use]
    pub fn position(&self) -> WatchPosition {
        self.position
    }

    /// Continues at a later position. The changes before it came from another member.
    pub fn skip_to(&mut self, position: WatchPosition) {
        (self.position, self.reported_revision) = (position, position.revision);
    }

    /// A later position, if no selected key has changed in the part of the history that is gone.
    fn skip_unchanged(&self) -> Option<WatchBatch> {
        let range = self.filter.range().filter(|_| self.position.part == 0)?;
        let position = unchanged_until(&self.shared, &range, self.position.revision)?.into();
        Some(WatchBatch { events: Vec::new(), position })
    }

    /// Reads a part of the history, starting at the present position.
    fn read_history(&mut self) -> Result<WatchBatch, HistoryCompacted> {
        let mut position = self.position;
        let (filter, sizes, drop_one) = (&self.filter, self.sizes, &mut self.defect_drops_one);
        let mut events = Vec::new();
        self.shared.scan(position.revision, |history, settled| {
            let (mut bytes, mut scanned, mut current) = (0, 0, None);
            let mut history = history.peekable();
            // A member that lags behind may not have the revision yet that the part belongs to.
            let lags = position.part > 0 && history.peek().is_none();
            for event in history.skip(position.part as usize) {
                // A revision is complete once the next one begins. Before its first event, nothing is known about it.
                if current.is_some_and(|revision| revision != event.revision) {
                    position = WatchPosition::from(current.expect("it was just compared"));
                }
                if scanned == sizes.scan_events {
                    return;
                }
                if filter.matches(&event.key) && !std::mem::take(drop_one) {
                    let event_bytes = event.bytes();
                    if bytes + event_bytes > sizes.batch_bytes && !events.is_empty() {
                        return;
                    }
                    bytes += event_bytes;
                    events.push(event.clone());
                }
                scanned += 1;
                position.part += 1;
                current = Some(event.revision);
            }
            // The history was read to its end. If the member lags behind the position, the watch stays where it is.
            if settled > position.revision && !lags {
                position = WatchPosition::from(settled);
            }
        })?;
        Ok(WatchBatch { events, position })
    }
}

#[cfg(test)]
mod tests;
