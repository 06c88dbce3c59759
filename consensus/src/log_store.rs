//! The replicated log on disk. Acknowledged entries and votes survive any crash; if one is lost, the log does not open.
//!
//! A single writer appends each batch to the journal with one write and one sync, then notifies the callers. Behind the
//! journal is an [`index`], a cache of entries that can be rebuilt at any time. A tail in memory serves replication.
//! After a failed write or sync the contents of the disk are unknown. The first failure therefore stops the log for
//! good, and its [`LogFault`] holds the reason.

mod entry_locations;
mod fault;
pub mod index;
mod index_task;
#[cfg(feature = "testing")]
pub mod inspect;
mod journal;
mod record;
pub mod restart;
mod shared;
mod summary;
mod sync_times;
mod tail;
mod writer;

use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{AsyncRuntime, OptionalSend};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::disk::Disk;
use crate::identity::Incarnation;
use crate::limits::{
    APPEND_BYTES_MAX, FREE_SPACE_ENOUGH_BYTES, FREE_SPACE_LOW_BYTES, FREE_SPACE_LOW_DIVISOR, RESERVE_BYTES,
    SEGMENT_BYTES, WRITER_BYTES_MAX, WRITER_REQUESTS_MAX,
};
use crate::platform::Platform;
use crate::types::{LogEntry, LogId, RaftTypes, Vote};

use index::EntryIndexOpener;
use journal::{Journal, JournalAge, payload_bytes_max};
use record::{LogRecord, entry_bytes};
use shared::SharedLog;
use writer::{WriteCallback, WriterRequest};

pub use fault::LogFault;
pub use journal::recover::{JournalDamage, LogOpenError};
pub(crate) use journal::{discard, find_newer_segment};
pub use journal::{quarantine, quarantine_folder};

/// How long a stop waits for the index. Its database may hang.
const INDEX_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Sizes and limits of a log, and the index behind it.
#[derive(Debug, Clone)]
pub struct LogStoreOptions {
    /// Size of a journal file when it is created. An entry must be smaller than this.
    pub segment_bytes: u64,
    /// Disk space that is reserved in a file, and released when the disk is full.
    pub reserved_bytes: u64,
    /// Free space below this counts as [`DiskSpace::Low`].
    pub low_space_bytes: u64,
    /// Opens the index.
    pub index: Arc<dyn EntryIndexOpener>,
}

impl LogStoreOptions {
    /// The sizes that the program uses.
    #[must_use]
    pub fn new(index: Arc<dyn EntryIndexOpener>) -> Self {
        Self {
            segment_bytes: SEGMENT_BYTES,
            reserved_bytes: RESERVE_BYTES,
            low_space_bytes: FREE_SPACE_LOW_BYTES,
            index,
        }
    }
}

/// How much disk space is free.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    /// Another segment may not fit.
    None,
    /// Little: this host should not be the leader.
    Low,
    /// Enough.
    Plenty,
}

/// The log. Clones share one log; openraft uses a clone as its log reader.
pub struct LogStore<G: Platform> {
    shared: Arc<SharedLog<G>>,
    writer: Arc<WriterQueue<G>>,
}

/// The queue to the writer. The writer ends when the last clone of the log is dropped.
struct WriterQueue<G: Platform> {
    requests: mpsc::Sender<WriterRequest<G>>,
    /// How much may still be queued, in KiB.
    free_kib: Arc<Semaphore>,
    disk: G::Disk,
    segment_bytes: u64,
    low_space_bytes: u64,
}

impl<G: Platform> Clone for LogStore<G> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), writer: Arc::clone(&self.writer) }
    }
}

impl<G: Platform> fmt::Debug for LogStore<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.shared.state();
        f.debug_struct("LogStore").field("standing", &state.summary).field("fault", &state.fault).finish()
    }
}

/// The permits that an append of this size takes, in KiB. An append above the limit takes all of them and is queued
/// alone.
fn queue_permits(bytes: usize) -> u32 {
    u32::try_from(bytes.min(WRITER_BYTES_MAX).div_ceil(1024)).expect("the limit is far smaller")
}

impl<G: Platform> LogStore<G> {
    /// Creates an empty log and opens it. An existing log is never overwritten.
    ///
    /// # Errors
    /// `AlreadyExists`, or an error from the disk.
    pub async fn create(disk: G::Disk, incarnation: Incarnation, options: LogStoreOptions) -> io::Result<Self> {
        if disk.list(journal::FOLDER)?.iter().any(|name| name != "new") {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let (on, segment_bytes, reserve_bytes) = (disk.clone(), options.segment_bytes, options.reserved_bytes);
        let work = async move { Journal::<G>::create(&on, incarnation, segment_bytes, reserve_bytes).await };
        G::run_blocking("journal-create", work)
            .await
            .ok_or_else(|| io::Error::other("creating the journal panicked"))??;
        Self::start(disk, incarnation, options, JournalAge::New).await.map_err(io::Error::other)
    }

    /// Opens a log.
    ///
    /// # Errors
    /// [`LogOpenError`]. The journal is then left as it was.
    pub async fn open(disk: G::Disk, incarnation: Incarnation, options: LogStoreOptions) -> Result<Self, LogOpenError> {
        Self::start(disk, incarnation, options, JournalAge::Existing).await
    }

    /// Opens the journal, and starts the writer and the index task.
    async fn start(
        disk: G::Disk,
        incarnation: Incarnation,
        options: LogStoreOptions,
        age: JournalAge,
    ) -> Result<Self, LogOpenError> {
        let on = disk.clone();
        let work = async move { Journal::<G>::open(&on, incarnation, age).await };
        let opened = G::run_blocking("journal-open", work).await.ok_or_else(|| LogOpenError::Disk {
            file: journal::FOLDER.to_owned(),
            source: io::Error::other("reading the journal panicked"),
        })?;
        let (journal, recovered) = opened?;
        let shared = Arc::new(SharedLog::new(recovered.summary, recovered.register, journal.segments()));
        let (requests, asked) = mpsc::channel(WRITER_REQUESTS_MAX);
        let (wake, woken) = mpsc::channel(1);
        let door = WriterQueue {
            requests,
            free_kib: Arc::new(Semaphore::new(queue_permits(usize::MAX) as usize)),
            disk,
            segment_bytes: recovered.segment_bytes,
            low_space_bytes: options.low_space_bytes,
        };
        // Both tasks run as long as the log. They end when the last handle is dropped, or after the first fault.
        let (writes, watched) = (Arc::clone(&shared), Arc::clone(&shared));
        let writing = G::run_blocking("journal", async move { writer::run_writer(writes, journal, asked, wake).await });
        drop(G::Runtime::spawn(async move {
            if writing.await.is_none() {
                watched.set_fault(LogFault::panicked());
            }
            watched.mark_ended();
        }));
        let indexed = Arc::clone(&shared);
        drop(G::Runtime::spawn(async move {
            index_task::run_index_task(Arc::clone(&indexed), options.index, woken).await;
            indexed.mark_index_ended();
        }));
        let log = Self { shared, writer: Arc::new(door) };
        log.recreate_reserve(options.reserved_bytes);
        Ok(log)
    }

    /// The reason why the log no longer writes, if it has stopped. A call of [`LogStore::stop`] is a reason too.
    #[must_use]
    pub fn fault(&self) -> Option<LogFault> {
        self.shared.state().fault.clone()
    }

    /// Waits until the log no longer writes, and returns the reason. Cancel safe.
    pub async fn wait_for_fault(&self) -> LogFault {
        self.shared.wait_for_fault().await
    }

    /// Stops the log. Everything requested before is durable when this returns `Ok`; later requests fail.
    ///
    /// After this has returned, even with an error, nothing writes to the files any more. Only then may they be opened
    /// again or moved. The index is an exception if its database hangs.
    ///
    /// # Errors
    /// The fault that stopped the log earlier, if there was one.
    pub async fn stop(&self) -> Result<(), LogFault> {
        let stopped = self.send_and_wait(WriterRequest::Stop).await;
        self.shared.wait_for_end().await;
        if G::Runtime::timeout(INDEX_STOP_TIMEOUT, self.shared.wait_for_index_end()).await.is_err() {
            tracing::warn!("the log index is still busy: its files may change after the log has stopped");
        }
        stopped
    }

    /// How much disk space is free.
    ///
    /// # Errors
    /// An error from the disk.
    pub fn disk_space(&self) -> io::Result<DiskSpace> {
        let (free, total) = (self.writer.disk.free_bytes()?, self.writer.disk.total_bytes()?);
        Ok(if free < self.writer.segment_bytes {
            DiskSpace::None
        } else if free < self.writer.low_space_bytes
            || free < (total / FREE_SPACE_LOW_DIVISOR).min(FREE_SPACE_ENOUGH_BYTES)
        {
            DiskSpace::Low
        } else {
            DiskSpace::Plenty
        })
    }

    /// The 99th percentile of recent sync durations.
    #[must_use]
    pub fn sync_p99(&self) -> Duration {
        self.shared.syncs().p99(SharedLog::<G>::now())
    }

    /// Creates the reserve again if it was released and there is plenty of space now. The log also works without it.
    fn recreate_reserve(&self, bytes: u64) {
        let made = match self.disk_space() {
            Ok(DiskSpace::Plenty) => journal::create_reserve(&self.writer.disk, bytes),
            Ok(DiskSpace::Low | DiskSpace::None) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = made {
            tracing::warn!(%error, "cannot reserve disk space for the journal");
        }
    }

    async fn send(&self, request: WriterRequest<G>) -> Result<(), LogFault> {
        self.shared.check_fault()?;
        let sent = self.writer.requests.send(request).await;
        sent.map_err(|_| self.fault().unwrap_or_else(LogFault::stopped))
    }

    /// Sends a request and waits until it is durable.
    async fn send_and_wait(&self, request: impl FnOnce(WriteCallback<G>) -> WriterRequest<G>) -> Result<(), LogFault> {
        let (done, told) = oneshot::channel();
        self.send(request(WriteCallback::Record(done))).await?;
        // A writer that panics drops the sender without an answer.
        told.await.unwrap_or_else(|_| Err(self.fault().unwrap_or_else(LogFault::panicked)))
    }

    async fn write_record(&self, record: LogRecord) -> io::Result<()> {
        Ok(self.send_and_wait(|done| WriterRequest::Record(record, Some(done))).await?)
    }

    /// Rejects invalid entries before anything is written. Returns the size of valid ones in bytes.
    fn check_entries(&self, entries: &[LogEntry]) -> io::Result<usize> {
        let invalid = |what: String| io::Error::new(io::ErrorKind::InvalidInput, what);
        let most = payload_bytes_max(self.writer.segment_bytes);
        let (mut bytes, mut next) = (0, None);
        for entry in entries {
            let (index, length) = (entry.log_id.index, entry_bytes(entry));
            if length > most {
                return Err(invalid(format!("entry {index} of {length} bytes does not fit into a segment")));
            }
            match next {
                None => self.shared.state().summary.check_append(index).map_err(|why| invalid(why.to_string()))?,
                Some(next) if next != index => return Err(invalid(format!("entry {index} follows {}", next - 1))),
                Some(_) => {}
            }
            (bytes, next) = (bytes + length, Some(index + 1));
        }
        Ok(bytes)
    }
}

impl<G: Platform> LogStore<G> {
    /// The entries of a range that are not purged: about `bytes_max` bytes of them, but at least one.
    pub(crate) fn read(&self, range: std::ops::Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        self.shared.read(&range, bytes_max)
    }

    /// The id of the entry at an index; `None` if it is no longer known.
    pub(crate) fn id_at(&self, index: u64) -> io::Result<Option<LogId>> {
        let entry = self.read(index..index + 1, 0)?.first().map(|entry| entry.log_id);
        Ok(entry.or(self.shared.state().summary.purged).filter(|id| id.index == index))
    }
}

impl<G: Platform> RaftLogReader<RaftTypes<G>> for LogStore<G> {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<LogEntry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + fmt::Debug + OptionalSend,
    {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        self.shared.read(&(start..end), usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        self.shared.read(&(start..end), APPEND_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.state().summary.vote)
    }
}

impl<G: Platform> RaftLogStorage<RaftTypes<G>> for LogStore<G> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<RaftTypes<G>>, io::Error> {
        let standing = self.shared.state().summary.clone();
        Ok(LogState { last_purged_log_id: standing.purged, last_log_id: standing.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.write_record(LogRecord::Vote(*vote)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.check_fault()?;
        // The writer records it together with the next record that a caller waits for.
        self.shared.state().summary.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.state().summary.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<RaftTypes<G>>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.shared.check_fault()?;
        let entries: Vec<_> = entries.into_iter().collect();
        let bytes = self.check_entries(&entries)?;
        let gate = Arc::clone(&self.writer.free_kib);
        let permit = gate.acquire_many_owned(queue_permits(bytes)).await.map_err(io::Error::other)?;
        // Reserve the place in the queue first, then update what readers see. Nothing in between can fail.
        let place = self.writer.requests.reserve().await;
        let place = place.map_err(|_| self.fault().unwrap_or_else(LogFault::stopped))?;
        {
            let mut state = self.shared.state();
            for entry in &entries {
                let record = LogRecord::Append(entry.log_id);
                state.summary.apply(&record).map_err(io::Error::other)?;
                state.tail.push(entry.clone());
            }
        }
        place.send(WriterRequest::Append(entries, WriteCallback::Entries(callback, permit)));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let record = LogRecord::Truncate(last_log_id);
        self.shared.state().summary.clone().apply(&record).map_err(io::Error::other)?;
        self.write_record(record).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let record = LogRecord::Purge(log_id);
        let place = self.writer.requests.reserve().await;
        let place = place.map_err(|_| self.fault().unwrap_or_else(LogFault::stopped))?;
        {
            let mut state = self.shared.state();
            state.summary.apply(&record).map_err(io::Error::other)?;
            let first = state.summary.first_index();
            state.locations.purge(first);
            state.tail.purge(first);
            state.changes += 1;
        }
        // Repeating a purge after a crash is harmless, so it is written with the next record that a caller waits for.
        place.send(WriterRequest::Record(record, None));
        Ok(())
    }
}
