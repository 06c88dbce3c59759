//! The requests of an attached host to the leader. Each function makes one attempt.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use openraft::AsyncRuntime as _;

use crate::identity::{PeerIdentity, RaftId};
use crate::machine::StateMachine;
use crate::participant::attachment::{Attachment, AttachmentState, FeederQuality};
use crate::platform::Platform;
use crate::replica::{Deadline, ProposalResult, ProposeError, Runtime};
use crate::transport::Lane;
use crate::types::RaftMember;
use crate::wire::feed::{FeedRequest, LeaderCall};
use crate::wire::{NO_RAFT_ID, WireAnswer};

/// A request without an answer after this time is also sent through another feeder.
const SECOND_ROUTE_AFTER: Duration = Duration::from_millis(500);
/// How long an answer may still come from a feeder that this host has left.
const FORMER_ROUTE_TIMEOUT: Duration = Duration::from_millis(200);

impl<G: Platform, M: StateMachine> Attachment<G, M> {
    /// The leader refuses relays in the name of a voter, which a host that has lost its log may still be.
    fn calls_leader(&self) -> bool {
        let state = self.state();
        self.options.calls_leader
            || state.meta.last_membership.voter_ids().any(|id| state.peer_of(id) == Some(self.identity.peer))
    }

    /// Sends a request to the feeder, or a direct one to the leader, and gives up soon after that has changed.
    async fn send_on_route(&self, request: FeedRequest, deadline: Duration) -> WireAnswer {
        let is_direct = matches!(request, FeedRequest::Direct(_));
        let route = |state: &AttachmentState<G, M>| {
            if is_direct { state.leader.and_then(|id| state.peer_of(id)) } else { state.feeder }
        };
        let usable = {
            let state = self.state();
            route(&state).filter(|_| state.refusal.is_none() && (is_direct || state.quality <= FeederQuality::Stale))
        };
        let Some(to) = usable else { return WireAnswer::NotLeader { leader: None } };
        let replaced = async {
            self.wait_for(|state| route(state).filter(|now| *now != to)).await;
            Runtime::<G>::sleep(FORMER_ROUTE_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            answer = self.send(to, Lane::Client, request, deadline) => answer,
            () = replaced => WireAnswer::unknown("the way to the leader has changed"),
        }
    }

    pub(crate) async fn propose(&self, message: Bytes, deadline: Duration) -> Result<ProposalResult, ProposeError> {
        let call = LeaderCall { is_proposal: true, message, deadline };
        let request = if self.calls_leader() { FeedRequest::Direct(call) } else { FeedRequest::Relay(call) };
        match self.send_on_route(request, deadline).await {
            WireAnswer::Proposed { index, outcome } => Ok(ProposalResult { index, outcome }),
            refusal => Err(error_of(refusal)),
        }
    }

    /// Sends a request that does not enter the log. It may arrive twice.
    pub(crate) async fn request_leader(&self, message: Bytes, deadline: Duration) -> Result<Bytes, ProposeError> {
        let call = LeaderCall { is_proposal: false, message, deadline };
        let result_of = |answer| match answer {
            WireAnswer::LeaderAnswer { answer } => Ok(answer),
            refusal => Err(error_of(refusal)),
        };
        if self.calls_leader() {
            return result_of(self.send_on_route(FeedRequest::Direct(call), deadline).await);
        }
        let second = async {
            Runtime::<G>::sleep(SECOND_ROUTE_AFTER).await;
            let other = *self.other_feeders().first().ok_or(ProposeError::NoLeader)?;
            result_of(self.send(other, Lane::Client, FeedRequest::Relay(call.clone()), deadline).await)
        };
        tokio::select! {
            biased;
            answer = self.send_on_route(FeedRequest::Relay(call.clone()), deadline) => result_of(answer),
            Ok(answer) = second => Ok(answer),
        }
    }

    /// Waits until this host has applied every write that was acknowledged before the call.
    pub(crate) async fn read_barrier(&self, deadline: Duration) -> Result<u64, ProposeError> {
        let until = Deadline::<G>::of(deadline);
        let WireAnswer::ReadAt { index } = self.send_on_route(FeedRequest::ReadIndex, deadline).await else {
            return Err(ProposeError::NoLeader);
        };
        loop {
            let (applied, changed) = (self.applied.notified(), self.changed.notified());
            {
                let state = self.state();
                // Until a feeder has confirmed the position, the saved state may be of a log that the masters have lost.
                if state.index() >= index && state.mark.is_some() {
                    return Ok(index);
                }
                if state.machine.applied().is_none() {
                    return Err(ProposeError::NoLeader);
                }
            }
            let (applied, changed) = (pin!(applied), pin!(changed));
            Runtime::<G>::timeout(until.remaining(), futures_util::future::select(applied, changed))
                .await
                .map_err(|_| ProposeError::NoLeader)?;
        }
    }

    /// Sends a request to a member of the group, or with [`NO_RAFT_ID`] to this host.
    pub(crate) async fn request_member(
        &self,
        to: RaftId,
        message: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, ProposeError> {
        if to == NO_RAFT_ID {
            let PeerIdentity { peer, incarnation, host, .. } = self.identity.clone();
            let own = RaftMember { peer, incarnation, host };
            let answer = Runtime::<G>::timeout(deadline, self.answer(&own, &message)).await;
            return answer.map_err(|_| ProposeError::Unknown("this host has not answered in time".to_owned()));
        }
        let peer = self.state().peer_of(to).ok_or_else(|| ProposeError::Refused(format!("{to} is not a member")))?;
        match self.send(peer, Lane::Client, FeedRequest::AskMember(message), deadline).await {
            WireAnswer::MemberAnswer { answer } => Ok(answer),
            WireAnswer::Unavailable { why } => Err(ProposeError::Unknown(why)),
            refusal => Err(error_of(refusal)),
        }
    }

    /// Tells the feeder that this host no longer follows it. Without that, the feeder notices the silence.
    pub(crate) async fn leave(&self, has_ended: bool) {
        let feeder = self.state().feeder;
        if let Some(feeder) = feeder {
            self.send(feeder, Lane::Append, FeedRequest::Leave { has_ended }, FORMER_ROUTE_TIMEOUT).await;
        }
    }
}

fn error_of(refusal: WireAnswer) -> ProposeError {
    match refusal {
        WireAnswer::Unknown { why } => ProposeError::Unknown(why),
        WireAnswer::Refused { why } => ProposeError::Refused(why),
        _ => ProposeError::NoLeader,
    }
}
