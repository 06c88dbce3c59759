//! The snapshots of an attached host: those of feeders, and its own. Its own only shorten the next start, and keep the
//! state readable without a feeder.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::AsyncRuntime as _;

use crate::identity::PeerId;
use crate::limits::SNAPSHOT_BYTES_MAX;
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::participant::attachment::{ANSWER_TIMEOUT, Attachment, decode_after, random};
use crate::platform::Platform;
use crate::replica::snapshot_schedule::UnsavedLog;
use crate::replica::{Deadline, Runtime};
use crate::snapshots::{IncomingSnapshot, SnapshotFile};
use crate::transport::Lane;
use crate::types::{LogEntry, SnapshotMeta};
use crate::wire::WireAnswer;
use crate::wire::feed::{FedLog, FeedAnswer, FeedRequest, PollPurpose};

/// Bytes of entries that are kept while a snapshot is fetched.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// A host saves a changed state in an idle moment, but not more often than this.
const SAVE_INTERVAL_S: u64 = 60;

impl<G: Platform, M: StateMachine> Attachment<G, M> {
    /// Replaces the state by a snapshot of a feeder. An error is a fault of the state machine.
    pub(super) async fn install_snapshot(
        self: &Arc<Self>,
        feeder: PeerId,
        meta: SnapshotMeta,
        bytes: u64,
    ) -> Result<(), String> {
        match self.fetch(feeder, meta, bytes).await {
            Ok((snapshot, backlog)) => {
                self.restore(&snapshot).map_err(|error| format!("cannot restore the snapshot of a feeder: {error}"))?;
                self.state().snapshots_fetched += 1;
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
        let mut position = meta.last_log_id;
        if position.map(|id| id.index) < self.state().machine.applied() && !mutant::is(Mutant::OlderSnapshotTaken) {
            return Err(io::Error::other("it is older than the state of this host"));
        }
        let saving = self.saving.clone().lock_owned().await;
        let mut incoming = IncomingSnapshot::begin(&self.snapshots, meta, bytes, SNAPSHOT_BYTES_MAX)?;
        let (mut backlog, mut backlog_bytes) = (Vec::new(), 0);
        while incoming.received() < bytes {
            let offset = incoming.received();
            if let WireAnswer::Feed(FeedAnswer::Piece(piece)) =
                self.send(feeder, Lane::Snapshot, FeedRequest::Piece { offset }, ANSWER_TIMEOUT).await
            {
                incoming.write_piece(offset, &piece)?;
            }
            if incoming.received() == offset {
                return Err(io::Error::other(format!("it has sent {offset} of {bytes} bytes")));
            }
            if let Some(FedLog::Entries(block)) = self.next_log(feeder, position, PollPurpose::CatchUp).await
                && backlog_bytes < BACKLOG_BYTES_MAX
            {
                backlog_bytes += block.len();
                backlog.extend(decode_after(position, &block).map_err(io::Error::other)?);
                position = backlog.last().map(|entry| entry.log_id);
            }
        }
        // In a task, so that the lock lasts as long as the work on the file, also if this host moves.
        let finished = Runtime::<G>::spawn(async move {
            let snapshot = incoming.finish().await;
            drop(saving);
            snapshot
        });
        Ok((finished.await.map_err(|error| io::Error::other(error.to_string()))??, backlog))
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
