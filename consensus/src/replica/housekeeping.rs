//! Periodic checks of a replica: whether its log has failed or needs a snapshot, whether the disk is full, and whether
//! the host is still a member.

use std::pin::pin;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;

use crate::feeder::locked;
use crate::log_store::DiskSpace;
use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::Replica;
use crate::transport::Transport as _;
use crate::types::SnapshotMeta;

/// Without a leader, a member asks the voters at this interval whether it is still a member.
const LEADERLESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval of the checks.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the periodic checks until the replica stops.
pub(super) async fn housekeep<G: Platform, M: StateMachine>(replica: Replica<G, M>) {
    let mut knocks_at = 0;
    while !replica.0.stopping.load(Ordering::Relaxed) {
        if let Some(fault) = replica.find_fault() {
            tracing::error!(%fault, "this replica has stopped because of a fault");
            *replica.0.fault.lock().unwrap_or_else(PoisonError::into_inner) = Some(fault);
            replica.stop().await;
            replica.0.failed.notify_waiters();
            return;
        }
        if replica.0.commands.load(Ordering::Relaxed) >= replica.0.settings.snapshot_bytes
            && replica.snapshot().await.is_err()
        {
            return;
        }
        let snapshot = replica.0.raft.data_metrics().borrow_watched().snapshot.map_or(0, |id| id.index);
        replica.0.shared.oldest_sent.store(snapshot.saturating_sub(replica.0.settings.lag_max()), Ordering::Relaxed);
        let full = matches!(replica.0.log.disk_space(), Ok(DiskSpace::None));
        if full != replica.0.disk_full.swap(full, Ordering::Relaxed) {
            if full {
                tracing::error!("the disk is full: this host cannot lead until there is free space");
            } else {
                tracing::info!("the disk has free space again");
            }
        }
        if replica.0.missed_entries.swap(false, Ordering::Relaxed)
            && let Some((_, leader)) = replica.leader()
        {
            // The leader knows whether this replica may have lost entries.
            replica.ask_membership(&[leader.peer]).await;
        }
        if replica.time_without_leader() >= LEADERLESS_CHECK_INTERVAL && replica.now_ms() >= knocks_at {
            replica.ask_membership(&replica.voter_peers()).await;
            knocks_at = replica.now_ms() + LEADERLESS_CHECK_INTERVAL.as_millis() as u64;
        }
        replica.sleep_until_beat(HOUSEKEEPING_INTERVAL).await;
    }
}

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Stops the replica. After this has returned it receives, sends and writes nothing.
    pub async fn stop(&self) {
        self.0.shared.transport.close();
        self.stop_raft().await;
        self.stop_log().await;
    }

    /// Stops all but the log and the transport. Returns how far the log was applied.
    pub(crate) async fn stop_raft(&self) -> SnapshotMeta {
        self.0.stopping.store(true, Ordering::Relaxed);
        self.0.stopped.notify_waiters();
        locked(&self.0.feeder.hosts).wake_before(u64::MAX);
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::error!(?error, "cannot shut down the Raft task cleanly");
        }
        self.0.applied.meta().clone()
    }

    pub(crate) async fn stop_log(&self) {
        if let Err(fault) = self.0.log.stop().await {
            tracing::error!(%fault, "the log stopped with a fault");
        }
    }

    /// Runs a future until it ends or the replica stops.
    pub async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let stopped = self.0.stopped.notified();
        if self.has_stopped() {
            return None;
        }
        tokio::select! {
            biased;
            () = stopped => None,
            result = work => Some(result),
        }
    }

    /// Waits until this replica has stopped because of a fault, and returns the fault. Never returns after a normal
    /// stop. Cancel safe.
    pub async fn wait_for_fault(&self) -> String {
        loop {
            let failed = pin!(self.0.failed.notified());
            if let Some(fault) = self.fault()
                && self.has_stopped()
            {
                return fault;
            }
            failed.await;
        }
    }

    /// The permanent fault of the log or of openraft, if there is one.
    fn find_fault(&self) -> Option<String> {
        let metrics = self.0.raft.metrics();
        let state = metrics.borrow_watched().running_state.clone();
        self.0.log.fault().map(|fault| fault.to_string()).or_else(|| state.err().map(|fatal| fatal.to_string()))
    }
}
