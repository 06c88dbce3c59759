//! The snapshots of an attached host: those of feeders, and its own. Its own only shorten the next start, and keep the
//! state readable without a feeder.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::AsyncRuntime as _;

use crate::identity::PeerId;
use crate::limits::SNAPSHOT_BYTES_MAX;
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::participant::attachment::{
    ANSWER_TIMEOUT, Attachment, SLOW_ANSWER_TIMEOUT, SnapshotDownload, decode_after, random,
};
use crate::platform::{Deadline, Platform};
use crate::replica::Runtime;
use crate::replica::archive::prune_archives;
use crate::replica::snapshot_schedule::UnsavedLog;
use crate::snapshots::{IncomingSnapshot, SnapshotFile};
use crate::transport::Lane;
use crate::types::{LogEntry, LogId, SnapshotMeta};
use crate::wire::WireAnswer;
use crate::wire::feed::{FedLog, FeedAnswer, FeedRequest, PollPurpose};

/// Bytes of entries that are kept while a snapshot is fetched.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// A host saves a changed state in an idle moment, but not more often than this.
const SAVE_INTERVAL_S: u64 = 60;
/// While a piece is arriving, the host polls at this interval, so that it still counts as up.
const DOWNLOAD_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The entries after a snapshot that is being fetched.
struct EntryBacklog {
    entries: Vec<LogEntry>,
    bytes: usize,
    position: Option<LogId>,
}

impl<G: Platform, M: StateMachine> Attachment<G, M> {
    /// Replaces the state by a snapshot of a feeder. An error is a fault of the state machine.
    pub(super) async fn install_snapshot(
        self: &Arc<Self>,
        feeder: PeerId,
        meta: SnapshotMeta,
        bytes: u64,
    ) -> Result<(), String> {
        let fetched = self.fetch(feeder, meta, bytes).await;
        self.state().download = None;
        match fetched {
            Ok((snapshot, backlog)) => {
                self.restore(&snapshot).map_err(|error| format!("cannot restore the snapshot of a feeder: {error}"))?;
                self.state().snapshots_fetched += 1;
                prune_archives(&self.disk).await;
                self.apply(backlog)
            }
            Err(error) => {
                self.give_up(feeder, &format!("cannot fetch its snapshot: {error}")).await;
                Ok(())
            }
        }
    }

    /// Fetches a snapshot, and meanwhile the entries after it, which the feeder might purge before the end.
    async fn fetch(
        self: &Arc<Self>,
        feeder: PeerId,
        meta: SnapshotMeta,
        bytes: u64,
    ) -> io::Result<(SnapshotFile<G::Disk>, Vec<LogEntry>)> {
        let position = meta.last_log_id;
        if position.map(|id| id.index) < self.state().machine.applied() && !mutant::is(Mutant::OlderSnapshotTaken) {
            return Err(io::Error::other("it is older than the state of this host"));
        }
        let saving = self.saving.clone().lock_owned().await;
        let mut incoming = IncomingSnapshot::begin(&self.snapshots, meta, bytes, SNAPSHOT_BYTES_MAX)?;
        let mut backlog = EntryBacklog { entries: Vec::new(), bytes: 0, position };
        while incoming.received() < bytes {
            let offset = incoming.received();
            self.state().download = Some(SnapshotDownload { received: offset, total: bytes });
            let mut arriving = pin!(self.fetch_piece(feeder, offset));
            let piece = loop {
                match Runtime::<G>::timeout(DOWNLOAD_POLL_INTERVAL, arriving.as_mut()).await {
                    Ok(piece) => break piece,
                    Err(_still_arriving) => self.extend_backlog(feeder, &mut backlog).await?,
                }
            };
            incoming.write_piece(offset, &piece.unwrap_or_default())?;
            if incoming.received() == offset {
                return Err(io::Error::other(format!("the transfer stopped after {offset} of {bytes} bytes")));
            }
            self.extend_backlog(feeder, &mut backlog).await?;
        }
        // In a task, so that the lock lasts as long as the work on the file, also if this host moves.
        let finished = Runtime::<G>::spawn(async move {
            let snapshot = incoming.finish().await;
            drop(saving);
            snapshot
        });
        Ok((finished.await.map_err(|error| io::Error::other(error.to_string()))??, backlog.entries))
    }

    /// Waits for a piece as long as it keeps arriving.
    async fn fetch_piece(&self, feeder: PeerId, offset: u64) -> Option<Bytes> {
        let answer = pin!(self.send(feeder, Lane::Snapshot, FeedRequest::Piece { offset }, SLOW_ANSWER_TIMEOUT));
        match self.unless_silent(feeder, ANSWER_TIMEOUT, answer).await? {
            WireAnswer::Feed(FeedAnswer::Piece(piece)) => Some(piece),
            _ => None,
        }
    }

    async fn extend_backlog(self: &Arc<Self>, feeder: PeerId, backlog: &mut EntryBacklog) -> io::Result<()> {
        if let Some(FedLog::Entries(block)) = self.next_log(feeder, backlog.position, PollPurpose::CatchUp).await
            && backlog.bytes < BACKLOG_BYTES_MAX
        {
            backlog.bytes += block.len();
            backlog.entries.extend(decode_after(backlog.position, &block).map_err(io::Error::other)?);
            backlog.position = backlog.entries.last().map(|entry| entry.log_id);
        }
        Ok(())
    }

    fn restore(&self, snapshot: &SnapshotFile<G::Disk>) -> io::Result<()> {
        let index = snapshot.meta().last_log_id.map_or(0, |id| id.index);
        let mut state = self.state();
        state.machine.restore(index, &mut snapshot.chunks())?;
        state.machine.batch_applied(index);
        (state.meta, state.saved, state.unsaved) = (snapshot.meta().clone(), Some(index), UnsavedLog::default());
        Ok(())
    }

    /// Restores the state of the last run. Without it the host starts empty, unless a newer version has written it.
    pub(crate) async fn load(&self) -> io::Result<()> {
        let Some(snapshot) = self.snapshots.newest(None).map_err(io::Error::other)? else { return Ok(()) };
        match self.restore(&snapshot) {
            Err(error) if error.kind() != io::ErrorKind::Unsupported => {
                tracing::warn!(%error, "cannot use the saved copy of the store; fetching it again");
                self.snapshots.discard().await
            }
            restored => restored,
        }
    }

    pub(super) fn save_if_due(self: &Arc<Self>, is_idle: bool) {
        let state = self.state();
        let bytes = state.machine.bytes();
        let may_save_idle = is_idle && state.next_save.remaining().is_zero();
        let is_worth_it = state.saved.is_none() || state.unsaved.is_worth_saving(bytes);
        if (state.unsaved.is_long(&self.settings, bytes) || (may_save_idle && is_worth_it))
            && let Ok(saving) = self.saving.clone().try_lock_owned()
        {
            let host = self.clone();
            drop(Runtime::<G>::spawn(async move {
                host.write_snapshot().await;
                drop(saving);
            }));
        }
    }

    /// Saves the state if it has changed, and waits for earlier writes.
    pub(crate) async fn save(&self) {
        let _saving = self.saving.lock().await;
        self.write_snapshot().await;
    }

    async fn write_snapshot(&self) {
        let (meta, frozen) = {
            let mut state = self.state();
            let index = Some(state.index());
            if state.meta.last_log_id.is_none() || state.saved == index || state.machine.applied() != index {
                return;
            }
            // Also if the write fails: a full disk is not tried again with every entry.
            (state.saved, state.unsaved) = (index, UnsavedLog::default());
            (state.meta.clone(), state.machine.freeze())
        };
        if let Err(error) = self.snapshots.write(meta, frozen).await {
            tracing::warn!(%error, "cannot save the copy of the store; the next start fetches it again");
        }
        // Chance keeps hosts that share a disk from writing at the same moment.
        let delay_s = SAVE_INTERVAL_S + random::<G>() % SAVE_INTERVAL_S;
        self.state().next_save = Deadline::of(Duration::from_secs(delay_s));
    }
}
