//! Keeps the log of a member bounded: takes snapshots when [they are due](crate::replica::snapshot_schedule), and purges.
//!
//! The log stays from the regular snapshot before the newest one. So it is at most about twice as large as the state or
//! as the least distance between snapshots, a member that lags still gets entries, and a damaged snapshot is not fatal.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::AsyncRuntime as _;
use openraft::async_runtime::WatchReceiver as _;

use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::{ProposeError, Replica, Runtime};

/// openraft ignores a request for a snapshot while it writes one, so the request is repeated after this time.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// How long the first poll of a new host waits for a snapshot. It is not overdue by then.
const NEW_HOST_WAIT: Duration = Duration::from_millis(400);

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Runs until the replica stops.
    pub(super) async fn run_compaction(self) {
        if let Some(Err(error)) = self.until_stopped(self.compact_when_due()).await {
            tracing::debug!(%error, "no further snapshots are taken");
        }
    }

    async fn compact_when_due(&self) -> Result<(), ProposeError> {
        let (mut previous, mut purged) = (self.snapshot_index(), 0);
        loop {
            self.0.applied.compaction.due.notified().await;
            self.snapshot_present_state().await?;
            // A member that still needs what the last round wanted to purge would hold up all further purges.
            self.0.shared.oldest_sent.store(purged, Ordering::Relaxed);
            let newest = self.snapshot_index();
            purged = previous.max(newest.saturating_sub(self.0.settings.entries_kept));
            previous = newest;
            if purged > 0 {
                self.purge(purged).await?;
            }
        }
    }

    /// Gives a new host a snapshot that leaves it few entries to replay, unless writing that takes too long.
    pub(super) async fn prepare_for_new_host(&self) {
        if self.0.applied.compaction.is_outdated_for_new_host() {
            let _else_it_gets_entries = Runtime::<G>::timeout(NEW_HOST_WAIT, self.snapshot_present_state()).await;
        }
    }

    fn snapshot_index(&self) -> u64 {
        self.0.raft.data_metrics().borrow_watched().snapshot.map_or(0, |id| id.index)
    }

    /// Waits until a snapshot has all that is applied now.
    async fn snapshot_present_state(&self) -> Result<(), ProposeError> {
        let wanted = self.0.applied.meta().last_log_id.map_or(0, |id| id.index);
        let mut metrics = self.0.raft.data_metrics();
        while self.snapshot_index() < wanted {
            self.snapshot().await?;
            let written = async { while self.snapshot_index() < wanted && metrics.changed().await.is_ok() {} };
            let _written_or_asked_again = Runtime::<G>::timeout(REQUEST_INTERVAL, written).await;
        }
        Ok(())
    }
}
