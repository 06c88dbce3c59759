//! The status of a replica, for its users and for other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Instant as _, RaftMetrics, ServerState};

use crate::autopilot::{LeaderObservation, MasterProfile, ReplicationProgress};
use crate::identity::RaftId;
use crate::log_store::DiskSpace;
use crate::log_store::restart::ReplicaFault;
use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::request_handler::LeaderTime;
use crate::replica::{Replica, Runtime};
use crate::types::{RaftMember, RaftTypes, StoredMembership};
use crate::wire::{self, LeaderAddress, RaftRole};

/// The status of a replica at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Its Raft id.
    pub id: RaftId,
    pub role: RaftRole,
    /// Its current term.
    pub term: u64,
    /// The leader, as far as it knows.
    pub leader: Option<RaftId>,
    /// The current membership, which may not be committed yet.
    pub membership: StoredMembership,
    /// The last committed membership, as far as it knows.
    pub committed_membership: StoredMembership,
    /// The last index of its log.
    pub last: Option<u64>,
    /// The last applied index.
    pub applied: Option<u64>,
    /// The last index that its newest snapshot covers.
    pub snapshot: Option<u64>,
    /// The last index that was purged from its log.
    pub purged: Option<u64>,
    /// Whether a voter or a seed has answered that this host is no longer a member, or cannot be one because its disk
    /// was rolled back.
    pub removed: bool,
    /// Why it has stopped because of a fault.
    pub fault: Option<ReplicaFault>,
}

impl ReplicaStatus {
    /// The voters: one set, or two during a change.
    #[must_use]
    pub fn voters(&self) -> Vec<BTreeSet<RaftId>> {
        self.membership.membership().get_joint_config().clone()
    }

    /// All members.
    pub fn members(&self) -> impl Iterator<Item = (RaftId, &RaftMember)> {
        self.membership.membership().nodes().map(|(id, member)| (*id, member))
    }
}

/// The state of this host's disk, as far as it matters for a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskHealth {
    /// The 99th percentile of recent sync durations.
    pub sync_p99_ms: u64,
    /// How much disk space is free; `None` if that is unknown.
    pub disk_space: Option<DiskSpace>,
}

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// The state of its disk.
    #[must_use]
    pub fn disk_health(&self) -> DiskHealth {
        DiskHealth { sync_p99_ms: ms(self.0.log.sync_p99()), disk_space: self.0.log.disk_space().ok() }
    }

    pub(crate) fn applied_membership_id(&self) -> Option<crate::types::LogId> {
        *self.0.applied.meta().last_membership.log_id()
    }

    pub(crate) fn applied_id(&self) -> Option<crate::types::LogId> {
        self.0.applied.meta().last_log_id
    }

    /// Whether its disk is full.
    pub(crate) fn is_full(&self) -> bool {
        self.0.disk_full.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        let (fault, removed) = (self.fault(), self.is_removed());
        let leader = self.leader().map(|(id, _)| id);
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        ReplicaStatus {
            id: self.id(),
            role: if fault.is_some() { RaftRole::Stopped } else { role(metrics.state) },
            term: metrics.current_term,
            leader,
            membership: (*metrics.membership_config).clone(),
            committed_membership: (*metrics.committed_membership_config).clone(),
            last: metrics.last_log_index,
            applied: metrics.last_applied.as_ref().map(|id| id.index),
            snapshot: metrics.snapshot.as_ref().map(|id| id.index),
            purged: metrics.purged.as_ref().map(|id| id.index),
            removed,
            fault,
        }
    }

    /// Whether a trusted peer has answered that this host is no longer a member. Trusted are the voters that this host
    /// knows, and the seeds that the caller has named. Answers of other members do not count.
    pub(crate) fn is_removed(&self) -> bool {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let known = [&metrics.membership_config, &metrics.committed_membership_config];
        let accusers = self.0.shared.accusers();
        let votes = |id: &RaftId| known.iter().any(|known| known.membership().voter_ids().any(|voter| voter == *id));
        let mut members = known.iter().flat_map(|known| known.membership().nodes());
        self.0.removed_by_seed.load(Ordering::Relaxed)
            || (!accusers.is_empty() && members.any(|(id, member)| accusers.contains(&member.peer) && votes(id)))
    }

    /// The term in which it is the leader; `None` if it is not.
    #[must_use]
    pub fn leading_term(&self) -> Option<u64> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader).then_some(metrics.current_term)
    }

    /// Time since a leader was last heard; on the leader itself, since a quorum last answered it.
    #[must_use]
    pub fn time_without_leader(&self) -> Duration {
        let heard_ms = self.0.leader_heard_ms.load(Ordering::Relaxed);
        let silence = Duration::from_millis(self.now_ms().saturating_sub(heard_ms));
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        // A leader without a quorum continues to lead, even after the others have removed it.
        let is_leader = metrics.state == ServerState::Leader;
        if is_leader { quorum_ack_age(&metrics).unwrap_or(silence) } else { silence }
    }

    /// The status in the form that is sent to other members.
    pub(super) fn member_status(&self) -> wire::MemberStatus {
        let leader = self.leader().map(|(raft_id, member)| LeaderAddress { raft_id, peer: member.peer });
        let fault = self.fault().map(|fault| fault.message);
        let last = self.0.raft.data_metrics().borrow_watched().last_log;
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        wire::MemberStatus {
            raft_id: self.id(),
            role: role(metrics.state),
            term: metrics.current_term,
            leader,
            last,
            committed: metrics.local_committed,
            applied: metrics.last_applied,
            snapshot: metrics.snapshot,
            fault,
            profile: MasterProfile::default(),
        }
    }

    /// Members that have lost entries which they had acknowledged to this replica.
    pub(crate) fn rolled_back_members(&self) -> Vec<RaftId> {
        self.0.shared.acknowledged().rolled_back_members().collect()
    }

    /// What the leader knows about all members; `None` if this replica is not the leader.
    #[must_use]
    pub fn leader_observation(&self) -> Option<LeaderObservation> {
        let now_ms = self.now_ms();
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let replication = metrics.replication.as_ref()?;
        let heartbeat = metrics.heartbeat.as_ref()?;
        let membership = metrics.membership_config.membership();
        let progress = |id: &RaftId| ReplicationProgress {
            matched: replication.get(id).and_then(|log_id| log_id.as_ref()).map(|log_id| log_id.index),
            ack_ms: heartbeat.get(id).and_then(|at| at.as_ref()).map(|at| ms(at.elapsed())),
        };
        let committed = metrics.local_committed.as_ref();
        let own_term = committed.is_some_and(|id| id.committed_leader_id().term == metrics.current_term);
        let same = metrics.membership_config.log_id() == metrics.committed_membership_config.log_id();
        Some(LeaderObservation {
            now_ms,
            leader: metrics.id,
            term: metrics.current_term,
            quorum_ack_ms: quorum_ack_age(&metrics).map(ms),
            voter_sets: membership.get_joint_config().clone(),
            members: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
            membership_index: metrics.membership_config.log_id().as_ref().map_or(0, |id| id.index),
            membership_committed: own_term && same,
            change_in_flight: self.0.change_lock.try_lock().is_err(),
            committed: committed.map_or(0, |id| id.index),
            progress: membership.nodes().map(|(id, _)| (*id, progress(id))).collect::<BTreeMap<_, _>>(),
        })
    }

    /// Milliseconds since this replica started: a monotonic clock.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        ms(<Runtime<G> as openraft::AsyncRuntime>::Instant::now() - self.0.started)
    }

    /// The time for the [`RequestHandler`](crate::replica::request_handler::RequestHandler).
    pub(super) fn time(&self) -> LeaderTime {
        LeaderTime { now_ms: self.now_ms(), unix_ms: G::unix_ms() }
    }
}

/// How long ago a quorum answered this leader; `None` if none has answered yet.
pub(super) fn quorum_ack_age<G: Platform>(metrics: &RaftMetrics<RaftTypes<G>>) -> Option<Duration> {
    // openraft updates this time when a member answers. A leader that is the quorum alone may get no answers.
    let alone = |set: &BTreeSet<RaftId>| set.len() == 1 && set.contains(&metrics.id);
    if metrics.membership_config.membership().get_joint_config().iter().all(alone) {
        return Some(Duration::ZERO);
    }
    metrics.last_quorum_acked.as_ref().map(|at| at.elapsed())
}

pub(crate) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn role(state: ServerState) -> RaftRole {
    match state {
        ServerState::Learner => RaftRole::Learner,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Leader => RaftRole::Leader,
        ServerState::Shutdown => RaftRole::Stopped,
    }
}
