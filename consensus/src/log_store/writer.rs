//! The writer task. It takes requests in order and writes them in batches: one write, one sync, then it notifies the
//! callers. It stops at the first failure.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use openraft::storage::IOFlushed;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::limits::{BATCH_RECORDS_MAX, INDEX_BURST_TIME, INDEX_LAG_ENTRIES};
use crate::log_store::entry_locations::EntryLocation;
use crate::log_store::fault::LogFault;
use crate::log_store::journal::{FramePosition, Journal, RECORD_BYTES_MAX, payload_bytes_max};
use crate::log_store::record::{self, LogRecord};
use crate::log_store::shared::{PlatformInstant, SharedLog, SharedLogState};
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::types::{LogEntry, LogId, RaftTypes};

/// Where the result of a request goes.
pub(super) enum WriteCallback<G: Platform> {
    /// openraft's callback for entries, with the permits that they hold in the queue until then.
    Entries(IOFlushed<RaftTypes<G>>, #[expect(dead_code, reason = "it is held, not read")] OwnedSemaphorePermit),
    /// The caller that waits for a record.
    Record(oneshot::Sender<Result<(), LogFault>>),
}

impl<G: Platform> WriteCallback<G> {
    pub(super) fn complete(self, result: Result<(), LogFault>) {
        match self {
            Self::Entries(callback, _) => callback.io_completed(result.map_err(io::Error::from)),
            // The caller may have stopped waiting.
            Self::Record(sender) => drop(sender.send(result)),
        }
    }
}

pub(super) enum WriterRequest<G: Platform> {
    /// Append consecutive entries.
    Append(Vec<LogEntry>, WriteCallback<G>),
    /// Write a record. Without a caller that waits, it may be written with a later batch.
    Record(LogRecord, Option<WriteCallback<G>>),
    /// Make everything before durable, then accept nothing more.
    Stop(WriteCallback<G>),
}

/// Records that are written together.
struct WriteBatch<G: Platform> {
    payload: Vec<u8>,
    records: Vec<LogRecord>,
    /// For each entry: its offset in the payload, its length and its checksum.
    entry_extents: VecDeque<(usize, usize, u32)>,
    callbacks: Vec<WriteCallback<G>>,
}

impl<G: Platform> WriteBatch<G> {
    const fn new() -> Self {
        Self { payload: Vec::new(), records: Vec::new(), entry_extents: VecDeque::new(), callbacks: Vec::new() }
    }

    fn push_entry(&mut self, entry: &LogEntry) {
        let start = self.payload.len();
        record::encode_entry(entry, &mut self.payload);
        let bytes = &self.payload[start..];
        self.entry_extents.push_back((start, bytes.len(), crc32c::crc32c(bytes)));
        self.records.push(LogRecord::Append(entry.log_id));
    }

    fn push_record(&mut self, record: LogRecord) {
        record::encode_record(&record, &mut self.payload);
        self.records.push(record);
    }

    /// Whether no caller waits for any of these records, and they are few.
    fn can_wait(&self) -> bool {
        self.callbacks.is_empty() && self.entry_extents.is_empty() && self.records.len() < BATCH_RECORDS_MAX / 4
    }

    /// Whether there is a vote and no entry.
    fn only_votes(&self) -> bool {
        self.entry_extents.is_empty() && self.records.iter().any(|record| matches!(record, LogRecord::Vote(_)))
    }
}

/// Runs until the log is stopped, all its handles are dropped, or something fails.
pub(super) async fn run_writer<G: Platform>(
    shared: Arc<SharedLog<G>>,
    journal: Journal<G>,
    mut requests: mpsc::Receiver<WriterRequest<G>>,
    wake: mpsc::Sender<()>,
) {
    let noted = shared.state().summary.committed;
    let index_check = (shared.state().locations.end(), SharedLog::<G>::now());
    let mut writer =
        LogWriter { shared, journal, batch: WriteBatch::new(), written_committed: noted, index_check, wake };
    let stopping = writer.serve(&mut requests).await;
    let fault = match &stopping {
        Ok(_) => LogFault::stopped(),
        Err(fault) => fault.clone(),
    };
    let fault = writer.shared.set_fault(fault);
    if let Ok(Some(done)) = stopping {
        done.complete(Ok(()));
    }
    std::mem::take(&mut writer.batch.callbacks).into_iter().for_each(|done| done.complete(Err(fault.clone())));
    // Wake the index task: it sees the fault and ends.
    let _told = writer.wake.try_send(());
    writer.journal.finish().await;
    requests.close();
    while let Some(request) = requests.recv().await {
        match request {
            WriterRequest::Append(_, done) | WriterRequest::Record(_, Some(done)) | WriterRequest::Stop(done) => {
                done.complete(Err(fault.clone()));
            }
            WriterRequest::Record(_, None) => {}
        }
    }
}

struct LogWriter<G: Platform> {
    shared: Arc<SharedLog<G>>,
    journal: Journal<G>,
    batch: WriteBatch<G>,
    /// The committed log id that was last written.
    written_committed: Option<LogId>,
    /// The end of the log and the time when the rate of writes was last measured.
    index_check: (u64, PlatformInstant<G>),
    wake: mpsc::Sender<()>,
}

impl<G: Platform> LogWriter<G> {
    /// Handles requests until the end. Returns the caller that asked for the stop, which is notified last.
    async fn serve(
        &mut self,
        requests: &mut mpsc::Receiver<WriterRequest<G>>,
    ) -> Result<Option<WriteCallback<G>>, LogFault> {
        while let Some(request) = requests.recv().await {
            let mut next = Some(request);
            while let Some(request) = next.take() {
                match request {
                    WriterRequest::Stop(done) => {
                        self.write_committed(true);
                        self.flush().await?;
                        // Mark the last frame as synced, so that the next start knows that it is complete.
                        self.journal.write_mark()?;
                        self.journal.sync().await?;
                        return Ok(Some(done));
                    }
                    WriterRequest::Record(record, done) => self.add_record(record, done).await?,
                    WriterRequest::Append(entries, done) => self.add_entries(&entries, done).await?,
                }
                next = requests.try_recv().ok();
            }
            if !self.batch.can_wait() {
                self.write_committed(false);
                self.flush().await?;
                if requests.is_empty() {
                    self.journal.write_mark()?;
                }
            }
        }
        self.write_committed(true);
        self.flush().await?;
        Ok(None)
    }

    /// Adds the committed log id to the batch. It is not worth a sync of its own, nor waking this thread. Unless the
    /// log stops, it also waits until the entry it names is written, which may still be in the queue.
    fn write_committed(&mut self, at_the_end: bool) {
        let committed = self.shared.state().summary.committed;
        let reaches =
            |record: &LogRecord| matches!(record, LogRecord::Append(last) if Some(last) >= committed.as_ref());
        let there = || self.journal.last_log_id() >= committed || self.batch.records.iter().any(reaches);
        let due = if self.batch.records.is_empty() { at_the_end } else { at_the_end || there() };
        let fits = self.batch.payload.len() + RECORD_BYTES_MAX <= payload_bytes_max(self.journal.segment_bytes());
        if committed != self.written_committed && due && fits {
            self.batch.push_record(LogRecord::Committed(committed));
            self.written_committed = committed;
        }
    }

    async fn add_record(&mut self, record: LogRecord, done: Option<WriteCallback<G>>) -> Result<(), LogFault> {
        self.make_room(RECORD_BYTES_MAX).await?;
        self.batch.push_record(record);
        self.batch.callbacks.extend(done);
        Ok(())
    }

    async fn add_entries(&mut self, entries: &[LogEntry], done: WriteCallback<G>) -> Result<(), LogFault> {
        for entry in entries {
            self.make_room(record::entry_bytes(entry)).await?;
            self.batch.push_entry(entry);
        }
        self.batch.callbacks.push(done);
        Ok(())
    }

    /// Writes the batch first if this many more bytes do not fit into it.
    async fn make_room(&mut self, bytes: usize) -> Result<(), LogFault> {
        let full = self.batch.payload.len() + bytes > payload_bytes_max(self.journal.segment_bytes());
        if full || self.batch.records.len() >= BATCH_RECORDS_MAX {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), LogFault> {
        if self.batch.records.is_empty() {
            // An append without entries is done once everything before it is.
            std::mem::take(&mut self.batch.callbacks).into_iter().for_each(|done| done.complete(Ok(())));
            return Ok(());
        }
        let put = self.journal.write_frame(&self.batch.payload, &self.batch.records).await?;
        if mutant::is(Mutant::AcknowledgeBeforeSync) {
            self.publish(put);
            return self.journal.sync().await;
        }
        if !(mutant::is(Mutant::VoteNotSynced) && self.batch.only_votes()) {
            self.shared.syncs().begin(SharedLog::<G>::now());
            self.journal.sync().await?;
            self.shared.syncs().end(SharedLog::<G>::now());
        }
        self.publish(put);
        Ok(())
    }

    /// Makes a durable batch visible to readers and notifies its callers.
    fn publish(&mut self, put: FramePosition) {
        let mut batch = std::mem::replace(&mut self.batch, WriteBatch::new());
        let (written, needs_rebuild) = {
            let mut state = self.shared.state();
            for record in &batch.records {
                state.apply_durable(record, put, &mut batch.entry_extents);
            }
            let written = state.locations.end();
            state.tail.trim(written);
            (written, state.index_progress.needs_rebuild)
        };
        batch.callbacks.into_iter().for_each(|done| done.complete(Ok(())));
        batch.payload.clear();
        self.batch.payload = batch.payload;
        if self.index_is_due(written) || needs_rebuild {
            // If the channel is full, the index task will wake up anyway.
            let _told = self.wake.try_send(());
        }
    }

    /// Whether enough entries have come to wake the index task, and not in a burst. Reads do not need the index.
    fn index_is_due(&mut self, end: u64) -> bool {
        let (checked_end, checked_at) = self.index_check;
        if end.abs_diff(checked_end) < INDEX_LAG_ENTRIES {
            return false;
        }
        self.index_check = (end, SharedLog::<G>::now());
        self.index_check.1 - checked_at >= INDEX_BURST_TIME
    }
}

impl SharedLogState {
    /// Applies a durable record. Readers have seen purges and entries before.
    fn apply_durable(&mut self, record: &LogRecord, put: FramePosition, extents: &mut VecDeque<(usize, usize, u32)>) {
        match record {
            LogRecord::Append(log_id) => {
                let (offset, bytes, crc) = extents.pop_front().expect("every entry has its extent");
                if log_id.index >= self.summary.first_index() {
                    let narrow = |number: usize| u32::try_from(number).expect("a segment is far smaller");
                    let (offset, bytes) = (narrow(put.offset + offset), narrow(bytes));
                    self.locations.push(log_id.index, EntryLocation { crc, segment: put.segment, offset, bytes });
                }
            }
            LogRecord::Truncate(_) => {
                // Fails if a later purge went beyond it. The truncated entries are gone either way.
                if self.summary.apply(record).is_ok() {
                    self.truncate(self.summary.next_index());
                }
            }
            LogRecord::Vote(vote) => self.summary.vote = Some(*vote),
            LogRecord::Purge(_) | LogRecord::Committed(_) | LogRecord::Summary(_) => {}
        }
    }

    fn truncate(&mut self, end: u64) {
        self.locations.truncate(end);
        self.tail.truncate(end);
        self.index_progress.truncated_at = Some(self.index_progress.truncated_at.map_or(end, |cut| cut.min(end)));
        self.changes += 1;
    }
}
