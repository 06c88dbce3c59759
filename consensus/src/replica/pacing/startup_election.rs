//! A quick election after a restart of the whole group. Without it there is no leader until an election timeout ends.
//!
//! A replica that starts asks the other voters for the leader. Once a quorum answers that it knows none, the voter with
//! the longest log starts an election at once. The others follow only if that fails.
//!
//! This is only a shortcut. Votes follow the usual rules, and openraft's timers would do the same about a second later.
//! A live leader is not disturbed, because its followers know it and say so.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime, Instant as _};

use crate::identity::RaftId;
use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::{Replica, Runtime};
use crate::transport::Lane;
use crate::types::LogId;
use crate::wire::{RaftRole, WireAnswer, WireRequest};

/// The shortcut is tried for this long after the start.
const STARTUP_ELECTION_PERIOD: Duration = Duration::from_secs(10);
/// The pause between two rounds of questions.
const VOTER_POLL_PAUSE: Duration = Duration::from_millis(50);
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
pub(in crate::replica) async fn run_startup_election<G: Platform, M: StateMachine>(replica: Replica<G, M>) {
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
                if now - since >= replica.0.settings.election_min * rank {
                    if replica.start_election().await.is_err() {
                        return;
                    }
                    // One round of questions and one of votes; the next voter in order waits as long.
                    Runtime::<G>::sleep(replica.0.settings.election_min).await;
                    continue;
                }
            }
        }
        Runtime::<G>::sleep(VOTER_POLL_PAUSE).await;
    }
}

impl<G: Platform, M: StateMachine> Replica<G, M> {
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
        let before = |(id, last): (&RaftId, &Option<LogId>)| *last > own || (*last == own && *id < self.id());
        VoterPoll::Rank(u32::try_from(without.iter().filter(|entry| before(*entry)).count()).unwrap_or(u32::MAX))
    }
}
