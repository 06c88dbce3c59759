//! Requests between members that do not use the log: to the leader, to one member, and about the own membership.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver as _;

use crate::identity::{PeerId, RaftId};
use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::{ProposeError, Replica, Runtime};
use crate::transport::Lane;
use crate::types::RaftMember;
use crate::wire::{NO_RAFT_ID, WireAnswer, WireRequest};

/// How long to wait for the answer whether this host is still a member.
const MEMBERSHIP_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Why this host has no answer of its own.
const LATE: &str = "the request was not finished in time";

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Sends a request to the leader that does not enter the log. It is sent once.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn request_leader(&self, message: Bytes, deadline: Duration) -> Result<Bytes, ProposeError> {
        let answer = match self.leader() {
            Some((id, me)) if id == self.id() => {
                let answer = self.answer_leader_request(&me, &message);
                Runtime::<G>::timeout(deadline, answer)
                    .await
                    .unwrap_or_else(|_| WireAnswer::Unknown { why: LATE.into() })
            }
            Some((id, leader)) => self.send_to_member(id, &leader, &WireRequest::AskLeader { message }, deadline).await,
            None => WireAnswer::NotLeader { leader: None },
        };
        match answer {
            WireAnswer::LeaderAnswer { answer } => Ok(answer),
            WireAnswer::Unknown { why } => Err(ProposeError::Unknown(why)),
            WireAnswer::Refused { why } => Err(ProposeError::Refused(why)),
            _ => Err(self.fault().map_or(ProposeError::NoLeader, ProposeError::Stopped)),
        }
    }

    /// Sends a request to one member, whether it is the leader or not. It is sent once. What the answer confirms is
    /// durable there.
    ///
    /// # Errors
    /// [`ProposeError`]; it is [`Unknown`](ProposeError::Unknown) also if the member cannot be reached.
    pub async fn request_member(&self, to: RaftId, message: Bytes, deadline: Duration) -> Result<Bytes, ProposeError> {
        let Some(member) = self.find_member(to) else {
            return Err(ProposeError::Refused(format!("{to} is not a member")));
        };
        if to == self.id() {
            let answer =
                Runtime::<G>::timeout(deadline, self.0.request_handler.answer(&member, &message, self.time())).await;
            return answer.map_err(|_| ProposeError::Unknown(LATE.to_owned()));
        }
        match self.send_to_member(to, &member, &WireRequest::AskMember { message }, deadline).await {
            WireAnswer::MemberAnswer { answer } => Ok(answer),
            WireAnswer::Unknown { why } | WireAnswer::Unavailable { why } => Err(ProposeError::Unknown(why)),
            WireAnswer::Refused { why } => Err(ProposeError::Refused(why)),
            other => Err(ProposeError::Unknown(format!("unexpected answer: {other:?}"))),
        }
    }

    pub(super) async fn answer_leader_request(&self, from: &RaftMember, message: &[u8]) -> WireAnswer {
        if self.0.raft.is_leader() {
            WireAnswer::LeaderAnswer { answer: self.0.request_handler.answer(from, message, self.time()).await }
        } else {
            WireAnswer::NotLeader { leader: None }
        }
    }

    /// Asks these peers whether this host is still a member. Call it after a long time without a leader: a host that
    /// was removed while it was away, or whose disk was rolled back, gets no notice. The result shows in
    /// [`ReplicaStatus::removed`](super::ReplicaStatus::removed). It is trusted, so the seeds must be peers that may
    /// lead. The voters that this replica knows are asked automatically.
    pub async fn check_membership(&self, seeds: &[PeerId]) {
        self.ask_membership(seeds).await;
        let accusers = self.0.shared.accusers().clone();
        if seeds.iter().any(|seed| accusers.contains(seed)) {
            self.0.removed_by_seed.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) async fn ask_membership(&self, seeds: &[PeerId]) {
        for peer in seeds.iter().filter(|peer| **peer != self.0.identity.peer) {
            let answer = self
                .0
                .shared
                .request((NO_RAFT_ID, *peer), Lane::Client, &WireRequest::Status, MEMBERSHIP_CHECK_TIMEOUT)
                .await;
            let Ok(WireAnswer::Status(standing)) = answer else { continue };
            let to = (standing.raft_id, *peer);
            if let Err(error) =
                self.0.shared.request(to, Lane::Client, &WireRequest::ReadIndex, MEMBERSHIP_CHECK_TIMEOUT).await
            {
                tracing::debug!(%error, %peer, "asked a peer whether this host is still a member");
            }
        }
    }

    /// Whether this replica votes, as far as it knows.
    pub(crate) fn is_voter(&self) -> bool {
        self.0.shared.voters.contains(self.id())
    }

    /// The peers that vote, as far as this replica knows.
    pub(crate) fn voter_peers(&self) -> Vec<PeerId> {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<RaftId> = membership.voter_ids().collect();
        membership.nodes().filter(|(id, _)| voters.contains(id)).map(|(_, member)| member.peer).collect()
    }
}
