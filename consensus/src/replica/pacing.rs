//! When a replica acts without a request: heartbeats, elections and periodic checks.
//!
//! Each wake-up costs an idle host more than the work after it. So periodic work runs on common beats, and openraft's
//! own timer runs only while an election may be due. Only times are decided here: safety does not depend on them.

mod heartbeats;
pub(super) mod startup_election;

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{Either, select};
use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime, Instant as _, ServerState};

use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::{Replica, Runtime, ms};

use heartbeats::{GroupActivity, HeartbeatPace};

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Sleeps until the next multiple of `period` since the start of this replica, so for at most `period`. Jobs whose
    /// periods divide each other wake the thread together.
    pub async fn sleep_until_beat(&self, period: Duration) {
        let period_ms = ms(period).max(1);
        let beat_ms = (self.now_ms() / period_ms + 1) * period_ms;
        Runtime::<G>::sleep_until(self.0.started + Duration::from_millis(beat_ms)).await;
    }

    /// Waits until this replica is the leader, or has stopped. Cancel safe.
    pub async fn wait_for_leadership(&self) {
        let mut metrics = self.0.raft.server_metrics();
        let is_leader =
            async { while metrics.borrow_watched().state != ServerState::Leader && metrics.changed().await.is_ok() {} };
        self.until_stopped(is_leader).await;
    }

    /// Records that a leader was heard now.
    pub(super) fn record_leader_contact(&self) {
        let now_ms = self.now_ms();
        let before_ms = self.0.leader_heard_ms.swap(now_ms, Ordering::Relaxed);
        self.0.heard_leader.store(true, Ordering::Relaxed);
        // The thread is awake now, so moving the timer is cheaper than letting it fire. Frequent entries leave it alone.
        if now_ms.saturating_sub(before_ms) >= ms(self.0.settings.heartbeat) / 2 {
            self.0.leader_contact.notify_one();
        }
    }

    /// Sends the heartbeats of a leader, and runs the election timer of other members, until the replica stops.
    pub(super) async fn run_timers(self) {
        let mut metrics = self.0.raft.server_metrics();
        let mut pace = HeartbeatPace::default();
        loop {
            let state = metrics.borrow_and_update().state;
            let step = async {
                match state {
                    ServerState::Leader => self.send_heartbeat(&mut pace).await,
                    _ => self.watch_leader(state).await,
                }
            };
            let (changed, step) = (pin!(metrics.changed()), pin!(step));
            if let None | Some(Either::Left((Err(_), _))) = self.until_stopped(select(changed, step)).await {
                return;
            }
        }
    }

    /// Sends a heartbeat, and waits until the next one is due.
    async fn send_heartbeat(&self, pace: &mut HeartbeatPace) {
        self.0.raft.runtime_config().tick(false);
        let interval = pace.interval(&self.0.settings, self.now_ms(), self.group_activity());
        if let Err(error) = self.0.raft.trigger().heartbeat().await {
            tracing::debug!(%error, "cannot send a heartbeat");
        }
        self.sleep_until_beat(interval).await;
    }

    fn group_activity(&self) -> GroupActivity {
        let metrics = self.0.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let others = metrics.heartbeat.iter().flatten().filter(|(id, _)| **id != self.id());
        let silences = others.map(|(_, answered)| answered.as_ref().map_or(Duration::MAX, |at| at.elapsed()));
        GroupActivity { last_log: metrics.last_log, longest_silence: silences.max().unwrap_or_default() }
    }

    /// Stops openraft's timer while the leader is heard, and waits until that may have changed. The election timeout
    /// begins `election_max` after the last message of the leader.
    async fn watch_leader(&self, state: ServerState) {
        let settings = &self.0.settings;
        let follows = state != ServerState::Candidate && self.leader().is_some();
        let left =
            if follows { settings.election_max.saturating_sub(self.time_without_leader()) } else { Duration::ZERO };
        self.0.raft.runtime_config().tick(left.is_zero());
        let pause = if left.is_zero() { settings.election_max } else { left };
        let _due_or_heard = Runtime::<G>::timeout(pause, self.0.leader_contact.notified()).await;
    }
}
