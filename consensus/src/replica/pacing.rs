//! When a replica acts without a request: heartbeats, elections and periodic checks.
//!
//! Each wake-up costs an idle host more than the work after it. So periodic work runs on common beats, and openraft's
//! own heartbeat timer is off. Only times are decided here: safety does not depend on them.

mod heartbeats;
mod quorum_loss;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime, Instant as _, ServerState};

use crate::identity::RaftId;
use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::pacing::heartbeats::{GroupActivity, HeartbeatPace};
use crate::replica::pacing::quorum_loss::QuorumContact;
use crate::replica::status::quorum_ack_age;
use crate::replica::{Replica, Runtime, ms};
use crate::transport::Lane;
use crate::types::LogId;
use crate::wire::{RaftRole, WireAnswer, WireRequest};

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
        self.0.leader_heard_ms.store(self.now_ms(), Ordering::Relaxed);
        self.0.heard_leader.store(true, Ordering::Relaxed);
    }

    /// Sends the heartbeats whenever this replica leads, until it stops.
    pub(super) async fn run_heartbeats(self) {
        let mut metrics = self.0.raft.server_metrics();
        let mut pace = HeartbeatPace::default();
        let mut contact = None;
        loop {
            let state = metrics.borrow_and_update().state;
            if state != ServerState::Leader {
                contact = None;
                self.0.is_muted.store(false, Ordering::Relaxed);
            }
            let step = async {
                match state {
                    ServerState::Leader => {
                        let contact = contact.get_or_insert_with(|| QuorumContact::new(self.now_ms()));
                        self.send_heartbeat(&mut pace, contact).await;
                    }
                    _ => std::future::pending().await,
                }
            };
            let (changed, step) = (pin!(metrics.changed()), pin!(step));
            if let None | Some(Either::Left((Err(_), _))) = self.until_stopped(select(changed, step)).await {
                return;
            }
        }
    }

    /// Sends a heartbeat, and waits until the next one is due.
    async fn send_heartbeat(&self, pace: &mut HeartbeatPace, contact: &mut QuorumContact) {
        let interval = pace.interval(&self.0.settings, self.now_ms(), self.group_activity());
        let answer_age = quorum_ack_age(&self.0.raft.metrics().borrow_watched());
        self.0.is_muted.store(contact.is_muted(&self.0.settings, self.now_ms(), answer_age), Ordering::Relaxed);
        self.trigger_heartbeat().await;
        self.sleep_until_beat(interval).await;
    }

    /// Sends a heartbeat now, unless this leader must be silent.
    pub(super) async fn trigger_heartbeat(&self) {
        if !self.0.is_muted.load(Ordering::Relaxed)
            && let Err(error) = self.0.raft.trigger().heartbeat().await
        {
            tracing::debug!(%error, "cannot send a heartbeat");
        }
    }

    fn group_activity(&self) -> GroupActivity {
        let metrics = self.0.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let others = metrics.heartbeat.iter().flatten().filter(|(id, _)| **id != self.id());
        let silences = others.map(|(_, answered)| answered.as_ref().map_or(Duration::MAX, |at| at.elapsed()));
        GroupActivity { last_log: metrics.last_log, longest_silence: silences.max().unwrap_or_default() }
    }
}

/// The shortcut is tried for this long after the start.
const STARTUP_ELECTION_PERIOD: Duration = Duration::from_secs(10);
/// The delay between two rounds of questions.
const VOTER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for a voter's answer, which needs no disk. A voter that is just starting does not answer.
const VOTER_POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The result of a round of questions.
enum VoterPoll {
    /// There is a leader, or too few voters have answered.
    Wait,
    /// A quorum knows no leader. This many of its voters should start an election before this replica.
    Rank(u32),
}

/// Asks the other voters until there is a leader or the time is over.
pub(super) async fn run_startup_election<G: Platform, M: StateMachine>(replica: Replica<G, M>) {
    let mut leaderless = None;
    while !replica.has_stopped()
        && replica.now_ms() < u64::try_from(STARTUP_ELECTION_PERIOD.as_millis()).unwrap_or(u64::MAX)
    {
        if replica.0.heard_leader.load(Ordering::Relaxed) || replica.leading_term().is_some() {
            return;
        }
        match replica.poll_voters().await {
            VoterPoll::Wait => leaderless = None,
            VoterPoll::Rank(rank) => {
                let now = <Runtime<G> as AsyncRuntime>::Instant::now();
                let since = *leaderless.get_or_insert(now);
                let settings = &replica.0.settings;
                // A restarted voter honors its former leader's lease, except against a vote request of that leader.
                let was_leader = replica.former_leader() == replica.id();
                let has_waited = was_leader || replica.now_ms() >= ms(settings.election_max);
                if has_waited && now - since >= settings.election_min * rank {
                    if replica.0.raft.trigger().elect(!was_leader).await.is_err() {
                        return;
                    }
                    // One round of questions and one of votes; the next voter in order waits as long.
                    Runtime::<G>::sleep(settings.election_min).await;
                    continue;
                }
            }
        }
        Runtime::<G>::sleep(VOTER_POLL_INTERVAL).await;
    }
}

/// A quick election after a restart of the whole group. Without it there is no leader until an election timeout ends.
///
/// A replica that starts asks the other voters for the leader. Once a quorum answers that it knows none, the voter with
/// the longest log starts an election, at once if it was the leader. The others follow only if that fails.
///
/// This is only a shortcut. Votes follow the usual rules, and openraft's timers would do the same about a second later.
/// A live leader is not disturbed, because its followers know it and say so.
impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// The member that this replica last followed or voted for.
    fn former_leader(&self) -> RaftId {
        self.0.raft.server_metrics().borrow_watched().vote.leader_id.node_id
    }

    /// Asks the other voters whether they know a leader.
    async fn poll_voters(&self) -> VoterPoll {
        let (configs, others) = {
            let metrics = self.0.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let membership = metrics.membership_config.membership();
            let votes = |id: &RaftId| membership.get_joint_config().iter().any(|set| set.contains(id));
            if !votes(&self.id()) {
                return VoterPoll::Wait;
            }
            let others = membership.nodes().filter(|(id, _)| **id != self.id() && votes(id));
            let others: Vec<_> = others.map(|(id, member)| (*id, member.peer)).collect();
            (membership.get_joint_config().clone(), others)
        };
        let asked = others
            .into_iter()
            .map(|to| self.0.shared.request(to, Lane::Client, &WireRequest::Status, VOTER_POLL_TIMEOUT));
        let own = self.0.raft.data_metrics().borrow_watched().last_log;
        let mut without: BTreeMap<RaftId, Option<LogId>> = BTreeMap::from([(self.id(), own)]);
        for answer in join_all(asked).await {
            let Ok(WireAnswer::Status(standing)) = answer else { continue };
            if standing.leader.is_some() || standing.role == RaftRole::Leader {
                return VoterPoll::Wait;
            }
            if standing.fault.is_none() {
                without.insert(standing.raft_id, standing.last);
            }
        }
        let quorum = configs.iter().all(|set| set.iter().filter(|id| without.contains_key(id)).count() > set.len() / 2);
        if !quorum {
            return VoterPoll::Wait;
        }
        let former_leader = self.former_leader();
        let order = |id: RaftId, last: Option<LogId>| (Reverse(last), id != former_leader, id);
        let before = |(id, last): (&RaftId, &Option<LogId>)| order(*id, *last) < order(self.id(), own);
        VoterPoll::Rank(u32::try_from(without.iter().filter(|entry| before(*entry)).count()).unwrap_or(u32::MAX))
    }
}
