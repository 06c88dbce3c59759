//! The state that the writer, the index task and all readers of one log share.

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use openraft::{AsyncRuntime, Instant as _};
use tokio::sync::Notify;

use crate::disk::DiskFile;
use crate::log_store::entry_locations::{EntryLocation, EntryLocations};
use crate::log_store::fault::LogFault;
use crate::log_store::index::EntryIndex;
use crate::log_store::journal::Segments;
use crate::log_store::record::{self, LogSummary};
use crate::log_store::sync_times::SyncTimes;
use crate::log_store::tail::LogTail;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::types::LogEntry;

/// How often a read is tried again because the log changed meanwhile. Only purges and truncations count as changes, and
/// both are rare.
const READ_ATTEMPTS_MAX: usize = 16;

/// The state of the log as readers see it.
#[derive(Debug)]
pub(super) struct SharedLogState {
    /// Includes appended entries that are not durable yet, but only durable votes.
    pub(super) summary: LogSummary,
    /// The locations of durable entries.
    pub(super) locations: EntryLocations,
    pub(super) tail: LogTail,
    /// The number of purges and truncations so far.
    pub(super) changes: u64,
    pub(super) fault: Option<LogFault>,
    /// The writer has ended and no longer uses the disk.
    pub(super) ended: bool,
    pub(super) index_progress: IndexProgress,
}

/// How far the index is.
#[derive(Debug, Default)]
pub(super) struct IndexProgress {
    /// The index task has handled every entry before this one.
    pub(super) end: u64,
    /// The log was truncated at this index, and the index task has not handled it yet.
    pub(super) truncated_at: Option<u64>,
    /// The index returned a wrong entry.
    pub(super) needs_rebuild: bool,
    /// The index task has ended and no longer uses the disk.
    pub(super) ended: bool,
}

/// The instant type of the platform's runtime.
pub(super) type PlatformInstant<G> = <<G as Platform>::Runtime as AsyncRuntime>::Instant;

/// The shared state of one log.
pub(super) struct SharedLog<G: Platform> {
    state: Mutex<SharedLogState>,
    /// Replaced as a whole, so that readers never wait for the index task.
    index: Mutex<Option<Arc<dyn EntryIndex>>>,
    segments: Segments<G>,
    pub(super) syncs: Mutex<SyncTimes<PlatformInstant<G>>>,
    /// Notified after a fault, and when the writer or the index task has ended.
    changed: Notify,
}

/// Where an entry can be read.
enum EntrySource {
    InMemory(Box<LogEntry>),
    Stored(u64, EntryLocation),
}

impl<G: Platform> SharedLog<G> {
    pub(super) fn new(summary: LogSummary, register: EntryLocations, segments: Segments<G>) -> Self {
        let indexed = IndexProgress { end: register.first(), ..IndexProgress::default() };
        let state = SharedLogState {
            summary,
            locations: register,
            tail: LogTail::default(),
            changes: 0,
            fault: None,
            ended: false,
            index_progress: indexed,
        };
        Self {
            state: Mutex::new(state),
            index: Mutex::new(None),
            segments,
            syncs: Mutex::default(),
            changed: Notify::new(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, SharedLogState> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }

    pub(super) fn syncs(&self) -> MutexGuard<'_, SyncTimes<PlatformInstant<G>>> {
        self.syncs.lock().expect("nothing panics while it holds this lock")
    }

    pub(super) fn now() -> PlatformInstant<G> {
        PlatformInstant::<G>::now()
    }

    pub(super) fn index(&self) -> Option<Arc<dyn EntryIndex>> {
        self.index.lock().expect("nothing panics while it holds this lock").clone()
    }

    pub(super) fn set_index(&self, index: Option<Arc<dyn EntryIndex>>) {
        *self.index.lock().expect("nothing panics while it holds this lock") = index;
    }

    /// Stops the log for good. If there was a fault before, that one is kept and returned.
    pub(super) fn set_fault(&self, fault: LogFault) -> LogFault {
        let fault = self.state().fault.get_or_insert(fault).clone();
        self.changed.notify_waiters();
        fault
    }

    pub(super) fn check_fault(&self) -> Result<(), LogFault> {
        self.state().fault.clone().map_or(Ok(()), Err)
    }

    pub(super) async fn wait_for_fault(&self) -> LogFault {
        self.wait_until(|state| state.fault.clone()).await
    }

    pub(super) fn mark_ended(&self) {
        self.state().ended = true;
        self.changed.notify_waiters();
    }

    pub(super) async fn wait_for_end(&self) {
        self.wait_until(|state| state.ended.then_some(())).await;
    }

    pub(super) fn mark_index_ended(&self) {
        self.state().index_progress.ended = true;
        self.changed.notify_waiters();
    }

    pub(super) async fn wait_for_index_end(&self) {
        self.wait_until(|state| state.index_progress.ended.then_some(())).await;
    }

    /// Waits until `see` returns a value.
    async fn wait_until<T>(&self, see: impl Fn(&SharedLogState) -> Option<T>) -> T {
        loop {
            let woken = self.changed.notified();
            // Register before looking, so that no notification is missed.
            tokio::pin!(woken);
            woken.as_mut().enable();
            let seen = see(&self.state());
            if let Some(seen) = seen {
                return seen;
            }
            woken.await;
        }
    }

    /// The existing entries of a range. Stops before `bytes_max` is exceeded, but returns at least one entry.
    pub(super) fn read(&self, range: &Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        for _ in 0..READ_ATTEMPTS_MAX {
            let (sources, changes) = self.locate_entries(range, bytes_max);
            let entries: io::Result<Vec<_>> = sources
                .into_iter()
                .map(|source| match source {
                    EntrySource::InMemory(entry) => Ok(*entry),
                    EntrySource::Stored(index, place) => self.read_stored_entry(index, place),
                })
                .collect();
            match entries {
                // The segment of an entry that was purged meanwhile may have been reused.
                Err(_) if self.state().changes != changes => {}
                entries => return entries,
            }
        }
        Err(io::Error::other("the log changes faster than it can be read"))
    }

    fn locate_entries(&self, range: &Range<u64>, bytes_max: usize) -> (Vec<EntrySource>, u64) {
        let state = self.state();
        // An empty log may start at any later index. The gap before its first entry is skipped.
        let written = Some(state.locations.first()).filter(|first| *first < state.locations.end());
        let Some(lowest) = written.into_iter().chain(state.tail.first_index()).min() else {
            return (Vec::new(), state.changes);
        };
        let start = range.start.max(state.summary.first_index()).max(lowest);
        let end = range.end.min(state.summary.next_index());
        let (mut sources, mut bytes) = (Vec::new(), 0);
        for index in start..end {
            let (source, length) = if let Some((entry, length)) = state.tail.get(index) {
                (EntrySource::InMemory(Box::new(entry.clone())), *length)
            } else if let Some(place) = state.locations.get(index) {
                (EntrySource::Stored(index, place), usize::try_from(place.bytes).unwrap_or(usize::MAX))
            } else {
                // There is no entry here; the reader sees the gap from the indices.
                continue;
            };
            bytes += length;
            if bytes > bytes_max && !sources.is_empty() {
                break;
            }
            sources.push(source);
        }
        (sources, state.changes)
    }

    /// Reads an entry that is not in memory: from the index if its checksum is right, else from the journal.
    fn read_stored_entry(&self, index: u64, place: EntryLocation) -> io::Result<LogEntry> {
        let bytes = match self.read_from_index(index, place) {
            Some(bytes) => bytes,
            None => self.read_from_journal(place)?,
        };
        record::decode_entry(&bytes).map_err(|malformed| io::Error::new(io::ErrorKind::InvalidData, malformed))
    }

    fn read_from_index(&self, number: u64, place: EntryLocation) -> Option<Bytes> {
        let index = self.index()?;
        let found = catch_unwind(AssertUnwindSafe(|| index.get(number)));
        let found = found.unwrap_or_else(|_| Err(io::Error::other("the index panicked")));
        match found {
            Ok(Some(bytes)) if mutant::is(Mutant::SledTrusted) || crc32c::crc32c(&bytes) == place.crc => Some(bytes),
            Ok(None) => None,
            wrong => {
                // The index task may not know of a truncation yet. Such an entry is no reason to rebuild.
                let mut state = self.state();
                if state.index_progress.truncated_at.is_none_or(|cut| cut > number) && state.index_progress.end > number
                {
                    tracing::warn!(number, error = ?wrong.err(), "the log index returned a wrong entry; rebuilding it");
                    state.index_progress.needs_rebuild = true;
                }
                None
            }
        }
    }

    /// Reads the bytes of an entry from the journal.
    fn read_from_journal(&self, place: EntryLocation) -> io::Result<Bytes> {
        Ok(self.read_adjacent_entries(&[place])?.remove(0))
    }

    /// Reads the bytes of entries that follow each other in one segment, with one read.
    pub(super) fn read_adjacent_entries(&self, places: &[EntryLocation]) -> io::Result<Vec<Bytes>> {
        let (Some(place), Some(last)) = (places.first(), places.last()) else { return Ok(Vec::new()) };
        let file = self.segments.lock().expect("nothing panics while it holds this lock").get(&place.segment).cloned();
        let file = file.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the entry's segment was removed"))?;
        let end = last.offset.saturating_add(last.bytes);
        let mut bytes = vec![0; usize::try_from(end.saturating_sub(place.offset)).map_err(io::Error::other)?];
        let read = file.read_at(&mut bytes, place.offset.into())?;
        bytes.truncate(read);
        let bytes = Bytes::from(bytes);
        let one = |of: &EntryLocation| {
            let start = usize::try_from(of.offset.checked_sub(place.offset)?).ok()?;
            let end = start.checked_add(usize::try_from(of.bytes).ok()?)?;
            let found = (end <= bytes.len()).then(|| bytes.slice(start..end))?;
            (crc32c::crc32c(&found) == of.crc).then_some(found)
        };
        let whole = |of: &EntryLocation| {
            let what = format!("segment {} of the journal is damaged at offset {}", of.segment, of.offset);
            one(of).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, what))
        };
        places.iter().map(whole).collect()
    }
}
