//! Decides whether to follow a leader that is not in the membership of this replica. It may have joined while this host
//! was away. It may also be a removed host that still has a certificate, and has made up an id.

use std::sync::PoisonError;
use std::time::Duration;

use futures_util::future::join_all;

use crate::identity::{PeerId, RaftId};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::Replica;
use crate::transport::Lane;
use crate::wire::{LeaderAddress, NO_RAFT_ID, WireAnswer, WireRequest};

/// How long a voter has to name its leader.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// After this time without a leader, an unknown one is followed if no known voter names any. All of them may be gone for
/// good, and the new leader may need this host for its quorum.
const UNCONFIRMED_WAIT: Duration = Duration::from_secs(30);

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Whether this sender may give entries or a snapshot to this replica.
    pub(super) async fn accepts_leader(&self, raft_id: RaftId, peer: PeerId) -> bool {
        let confirmed = || self.0.confirmed_leader.lock().unwrap_or_else(PoisonError::into_inner);
        if self.find_member(raft_id).is_some()
            || *confirmed() == Some((raft_id, peer))
            || mutant::is(Mutant::UnknownLeaderAccepted)
        {
            return true;
        }
        // The leader repeats its message, so only one of them has to wait for the voters.
        let Ok(_asking) = self.0.confirmation_lock.try_lock() else { return false };
        let voters = self.voter_peers();
        let answers = join_all(voters.iter().filter(|voter| **voter != peer).map(|voter| self.leader_of(*voter))).await;
        let named: Vec<_> = answers.into_iter().flatten().collect();
        // A new member knows no voters yet.
        let is_accepted = voters.is_empty()
            || named.contains(&LeaderAddress { raft_id, peer })
            || (named.is_empty() && self.time_without_leader() >= UNCONFIRMED_WAIT);
        if is_accepted {
            *confirmed() = Some((raft_id, peer));
        }
        is_accepted
    }

    async fn leader_of(&self, voter: PeerId) -> Option<LeaderAddress> {
        if voter == self.0.identity.peer {
            return None;
        }
        match self.0.shared.request((NO_RAFT_ID, voter), Lane::Client, &WireRequest::Status, ANSWER_TIMEOUT).await {
            Ok(WireAnswer::Status(status)) => status.leader,
            _ => None,
        }
    }
}
