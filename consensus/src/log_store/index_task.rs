//! The task that copies the journal into the index, at its own pace and in the program on its own thread.
//!
//! It gets no commands, only a wake-up, and then compares how far the log and the index are. So there is no queue that
//! could grow, and a slow index delays no caller.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use openraft::AsyncRuntime;
use tokio::sync::{Mutex, mpsc};

use crate::limits::{INDEX_ENTRIES_MAX, INDEX_ENTRY_BYTES_MAX};
use crate::log_store::entry_locations::EntryLocation;
use crate::log_store::index::{EntryIndex, EntryIndexOpener};
use crate::log_store::shared::SharedLog;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;

/// An index that has not opened after this time hangs. Its thread is abandoned, and a new index is opened.
const OPEN_DEADLINE: Duration = Duration::from_secs(20);
/// The most entries written to the index at once.
const INDEX_STEP_ENTRIES_MAX: u64 = 1024;
/// Entries that are closer together than this are fetched with one read, including the bytes between them.
const GAP_BYTES_MAX: u32 = 4096;
/// How often an index is opened before the log continues without one. The journal holds every entry.
const INDEX_OPENS_MAX: u32 = 8;

/// Why the index task has stopped.
enum IndexTaskEnd {
    /// The log has stopped.
    LogStopped,
    /// The index has to be rebuilt.
    RebuildNeeded(String),
}

/// Maintains the index until the log stops.
pub(super) async fn run_index_task<G: Platform>(
    shared: Arc<SharedLog<G>>,
    opener: Arc<dyn EntryIndexOpener>,
    wake: mpsc::Receiver<()>,
) {
    // One index at a time holds the receiver; a task that panics releases it.
    let wake = Arc::new(Mutex::new(wake));
    let mut reset = false;
    for _ in 0..INDEX_OPENS_MAX {
        if shared.check_fault().is_err() {
            return;
        }
        let (opens, of) = (Arc::clone(&opener), Arc::clone(&shared));
        let open = G::run_blocking("index-open", async move { open_checked_index(&*of, &*opens, reset) });
        reset = true;
        let index = match G::Runtime::timeout(OPEN_DEADLINE, open).await {
            Ok(Some(Ok(index))) => index,
            Ok(Some(Err(error))) => {
                tracing::warn!(%error, "cannot open the log index; rebuilding it");
                continue;
            }
            Ok(None) => {
                tracing::warn!("opening the log index panicked; rebuilding it");
                continue;
            }
            Err(_) => {
                tracing::warn!("opening the log index timed out; rebuilding it");
                continue;
            }
        };
        shared.set_index(Some(Arc::clone(&index)));
        let (follows, woken) = (Arc::clone(&shared), Arc::clone(&wake));
        let followed =
            G::run_blocking("index", async move { follow_journal(&follows, &*index, &mut *woken.lock().await).await })
                .await;
        shared.set_index(None);
        match followed {
            Some(IndexTaskEnd::LogStopped) => return,
            Some(IndexTaskEnd::RebuildNeeded(why)) => tracing::warn!(why, "the log index failed; rebuilding it"),
            None => tracing::warn!("the log index panicked; rebuilding it"),
        }
    }
    tracing::error!("the log index failed too often; continuing without it, from the journal alone");
}

/// Opens the index and compares it with the journal.
fn open_checked_index<G: Platform>(
    shared: &SharedLog<G>,
    opener: &dyn EntryIndexOpener,
    reset: bool,
) -> io::Result<Arc<dyn EntryIndex>> {
    let index = opener.open(reset)?;
    let (first, end) = {
        let state = shared.state();
        (state.locations.first(), state.locations.end())
    };
    let mut next = first;
    let mut wrong = None;
    index.for_each(&mut |number, bytes| {
        if number < first || number >= end {
            return ControlFlow::Continue(());
        }
        // Looked up for each entry, because entries may be purged meanwhile. A purged entry is never read.
        let right = shared.state().locations.get(number).is_none_or(|place| place.crc == crc32c::crc32c(&bytes));
        if !(right || mutant::is(Mutant::SledTrusted)) {
            wrong = Some(number);
            return ControlFlow::Break(());
        }
        next = number + 1;
        ControlFlow::Continue(())
    })?;
    if let Some(number) = wrong {
        return Err(io::Error::other(format!("entry {number} differs from the journal")));
    }
    index.retain_range(first, next)?;
    let mut state = shared.state();
    state.index_progress.end = next.min(state.index_progress.truncated_at.unwrap_or(next));
    state.index_progress.needs_rebuild = false;
    Ok(index)
}

/// Copies entries into the index until there is a reason to stop.
async fn follow_journal<G: Platform>(
    shared: &SharedLog<G>,
    index: &dyn EntryIndex,
    wake: &mut mpsc::Receiver<()>,
) -> IndexTaskEnd {
    loop {
        let has_more = match index_next_entries(shared, index) {
            Ok(has_more) => has_more,
            Err(error) => return IndexTaskEnd::RebuildNeeded(error.to_string()),
        };
        if shared.check_fault().is_err() {
            return IndexTaskEnd::LogStopped;
        }
        if has_more {
            continue;
        }
        if shared.state().index_progress.needs_rebuild {
            return IndexTaskEnd::RebuildNeeded("it returned a wrong entry".to_owned());
        }
        if wake.recv().await.is_none() {
            return IndexTaskEnd::LogStopped;
        }
    }
}

/// Copies some more entries into the index. Returns whether there is more to do.
fn index_next_entries<G: Platform>(shared: &SharedLog<G>, index: &dyn EntryIndex) -> io::Result<bool> {
    let (first, end, last, places, more, changes) = {
        let mut state = shared.state();
        if let Some(cut) = state.index_progress.truncated_at.take() {
            state.index_progress.end = state.index_progress.end.min(cut);
        }
        let first = state.locations.first().max(state.locations.end().saturating_sub(INDEX_ENTRIES_MAX));
        state.index_progress.end = state.index_progress.end.max(first);
        let end = state.index_progress.end;
        let last = state.locations.end().min(end.saturating_add(INDEX_STEP_ENTRIES_MAX));
        let places = (end..last).filter_map(|number| Some((number, state.locations.get(number)?)));
        let places: Vec<_> = places.filter(|(_, place)| place.bytes <= INDEX_ENTRY_BYTES_MAX).collect();
        (first, end, last, places, last < state.locations.end(), state.changes)
    };
    let (numbers, places): (Vec<_>, Vec<_>) = places.into_iter().unzip();
    index.retain_range(first, end)?;
    let mut entries = Vec::with_capacity(places.len());
    // Entries of one batch are adjacent, and most frames are too.
    let together = |a: &EntryLocation, b: &EntryLocation| {
        a.segment == b.segment && b.offset.abs_diff(a.offset + a.bytes) < GAP_BYTES_MAX
    };
    for run in places.chunk_by(together) {
        match shared.read_adjacent_entries(run) {
            Ok(found) => entries.extend(numbers[entries.len()..].iter().copied().zip(found)),
            // Entries were purged or truncated meanwhile: start again.
            Err(_) if shared.state().changes != changes => return Ok(true),
            Err(error) => return Err(error),
        }
    }
    index.put(&entries)?;
    let mut state = shared.state();
    state.index_progress.end = end.max(last);
    Ok(more || state.index_progress.truncated_at.is_some())
}
