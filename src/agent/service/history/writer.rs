//! Writes the history of a run on a thread of its own, so that no repair waits for it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::Clock;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::time::Instant;

use super::entry::HistoryEntry;
use super::files::{HistoryFiles, HistoryLimits};

const QUEUED_ENTRIES_MAX: usize = 10_000;
/// The least time between two writes, so that a burst of repairs wakes the thread rarely.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
const SYNC_INTERVAL: Duration = Duration::from_secs(5);
const HEAD_INTERVAL: Duration = Duration::from_secs(3600);
/// Further events of one resource in one period become one line.
const LINES_PER_PERIOD: u64 = 10;
const FOLDING_PERIOD: Duration = Duration::from_secs(60);
/// The longest that the end of a run waits for a disk that hangs.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
struct HistoryQueue {
    entries: Vec<HistoryEntry>,
    limits: HistoryLimits,
    missed: u64,
    is_closing: bool,
    is_closed: bool,
}

/// The queue of the thread.
#[derive(Debug, Default)]
pub struct HistoryWriter {
    queue: Mutex<HistoryQueue>,
    changed: Condvar,
}

impl HistoryWriter {
    /// Starts the thread. With `logs_head`, the head goes to the log after the first sync, every hour, and at the end.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(files: HistoryFiles, limits: HistoryLimits, logs_head: bool) -> io::Result<Arc<Self>> {
        let writer = Arc::<Self>::default();
        writer.set_limits(limits);
        let head_due = logs_head.then(|| Instant::now() + SYNC_INTERVAL);
        let thread = HistoryThread {
            writer: Arc::clone(&writer),
            files,
            folded: FoldedEvents::default(),
            noted_missed: 0,
            sync_due: None,
            head_due,
            is_failing: false,
        };
        std::thread::Builder::new().name("history".to_owned()).spawn(|| thread.run())?;
        Ok(writer)
    }

    fn wait_until(&self, timeout: Duration, condition: impl Fn(&HistoryQueue) -> bool) -> MutexGuard<'_, HistoryQueue> {
        let mut queue = self.queue.lock();
        self.changed.wait_while_for(&mut queue, |queue| !condition(queue), timeout);
        queue
    }

    /// Adds a line. Never waits for the disk.
    pub fn push(&self, entry: HistoryEntry) {
        let mut queue = self.queue.lock();
        if queue.entries.len() < QUEUED_ENTRIES_MAX {
            queue.entries.push(entry)
        } else {
            queue.missed += 1
        }
        if queue.entries.len() == 1 {
            self.changed.notify_all();
        }
    }

    pub fn set_limits(&self, limits: HistoryLimits) {
        self.queue.lock().limits = limits;
    }

    /// The number of lines that were lost.
    pub fn missed(&self) -> u64 {
        self.queue.lock().missed
    }

    /// Writes and syncs the rest, and ends the thread.
    pub fn close(&self) {
        self.queue.lock().is_closing = true;
        self.changed.notify_all();
        if !self.wait_until(CLOSE_TIMEOUT, |queue| queue.is_closed).is_closed {
            tracing::warn!("cannot write the last history entries: the disk is not responding");
        }
    }
}

struct HistoryThread {
    writer: Arc<HistoryWriter>,
    files: HistoryFiles,
    folded: FoldedEvents,
    /// The number of lost lines that the history mentions.
    noted_missed: u64,
    sync_due: Option<Instant>,
    head_due: Option<Instant>,
    /// Only the first failure in a row is logged.
    is_failing: bool,
}

impl HistoryThread {
    fn run(mut self) {
        loop {
            let deadline = [self.sync_due, self.head_due, self.folded.period_end.filter(|_| self.folded.has_lines)]
                .into_iter()
                .flatten()
                .min();
            let timeout = deadline.map_or(HEAD_INTERVAL, |deadline| deadline - Instant::now());
            let mut queue = self.writer.wait_until(timeout, |queue| queue.is_closing || !queue.entries.is_empty());
            let (entries, is_last) = (std::mem::take(&mut queue.entries), queue.is_closing);
            drop(queue);
            let entries = self.folded.fold(entries, Instant::now(), is_last);
            let result = self.append(entries).and(self.maintain(is_last));
            if !std::mem::replace(&mut self.is_failing, result.is_err())
                && let Err(error) = result
            {
                tracing::warn!("cannot write the history in {}: {error}; repairs continue", self.files.0.display());
            }
            if is_last {
                self.writer.queue.lock().is_closed = true;
                self.writer.changed.notify_all();
                return;
            }
            if self.is_failing {
                self.sync_due.get_or_insert(Instant::now() + SYNC_INTERVAL);
            }
            drop(self.writer.wait_until(WRITE_INTERVAL, |queue| queue.is_closing));
        }
    }

    fn append(&mut self, mut entries: Vec<HistoryEntry>) -> io::Result<()> {
        let (count, missed) = (entries.len() as u64, self.writer.missed() - self.noted_missed);
        if missed > 0 {
            let text = format!("{missed} lines: the disk was full or too slow");
            entries.push(HistoryEntry { missed: Some(missed), ..HistoryEntry::note("missed", text) });
        }
        if !entries.is_empty() {
            self.files.append(entries).inspect_err(|_| self.writer.queue.lock().missed += count)?;
            self.noted_missed += missed;
            self.sync_due.get_or_insert(Instant::now() + SYNC_INTERVAL);
        }
        Ok(())
    }

    fn maintain(&mut self, is_last: bool) -> io::Result<()> {
        let now = Instant::now();
        let is_due = |due: Option<Instant>| due.is_some_and(|due| is_last || due <= now);
        let logs_head = is_due(self.head_due);
        if !logs_head && !is_due(self.sync_due) {
            return Ok(());
        }
        (self.sync_due, self.head_due) = (None, if logs_head { Some(now + HEAD_INTERVAL) } else { self.head_due });
        // A head in the log must survive a power failure.
        let head = self.files.head()?;
        self.files.sync()?;
        if logs_head {
            tracing::info!("history head {head}");
        }
        let limits = self.writer.queue.lock().limits;
        self.files.rotate(limits, Clock::wall())
    }
}

type CountAndLast = (u64, Option<Box<HistoryEntry>>);

/// Counts the events of each resource in the present period, and keeps the last one beyond the limit.
#[derive(Default)]
pub(super) struct FoldedEvents {
    period_end: Option<Instant>,
    /// Otherwise the end of the period need not wake the thread.
    has_lines: bool,
    by_resource: BTreeMap<(String, String), CountAndLast>,
}

impl FoldedEvents {
    /// The lines to write now.
    pub(super) fn fold(&mut self, entries: Vec<HistoryEntry>, now: Instant, is_last: bool) -> Vec<HistoryEntry> {
        let mut lines = if self.period_end.is_some_and(|end| end <= now) { self.end_period() } else { Vec::new() };
        for entry in entries {
            let Some(resource) = entry.resource.clone() else {
                lines.push(entry);
                continue;
            };
            self.period_end.get_or_insert(now + FOLDING_PERIOD);
            let (count, last) = self.by_resource.entry((resource, entry.event.word().to_owned())).or_default();
            *count += 1;
            self.has_lines |= *count > LINES_PER_PERIOD;
            match count.saturating_sub(LINES_PER_PERIOD) {
                0 => lines.push(entry),
                1 => *last = Some(Box::new(HistoryEntry { count: Some(1), ..entry })),
                folded => {
                    // The line stands for all of its events, so it must not blame one person for another's change.
                    let origins = last.take().and_then(|last| last.origin).zip(entry.origin);
                    let shared = origins.map(|(earlier, origin)| Box::new(origin.shared_with(&earlier)));
                    let origin = shared.filter(|origin| !origin.is_unknown());
                    *last = Some(Box::new(HistoryEntry { count: Some(folded), origin, ..entry }));
                }
            }
        }
        if is_last {
            lines.extend(self.end_period());
        }
        lines
    }

    fn end_period(&mut self) -> Vec<HistoryEntry> {
        std::mem::take(self).by_resource.into_values().filter_map(|(_, last)| Some(*last?)).collect()
    }
}
