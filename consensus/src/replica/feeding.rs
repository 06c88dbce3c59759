//! Answers the requests of attached hosts. The registry is consulted for each of them.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::feeder::locked;
use crate::identity::{PeerId, RaftId};
use crate::limits::{FRAME_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::replica::Replica;
use crate::transport::Lane;
use crate::types::RaftMember;
use crate::wire::feed::{FeedAnswer, FeedRequest, GatherRequest, LeaderCall, PeerMessage};
use crate::wire::{WireAnswer, WireRequest};

mod leader;
mod polls;
mod rounds;

/// A request weighs 1, and 1 more for each piece of this size.
const BYTES_PER_WEIGHT: usize = 16 << 10;
/// The weight of a request whose answer may be large.
const GATHER_WEIGHT: usize = 32;
/// The longest wait for the answers of hosts.
const GATHER_TIME_MAX: Duration = Duration::from_secs(15);

fn busy() -> WireAnswer {
    WireAnswer::unavailable("this feeder is handling too many requests")
}

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Sends the attached hosts of this member to other feeders, or takes that back.
    pub fn set_draining(&self, is_draining: bool) {
        self.0.feeder.is_draining.store(is_draining, Ordering::Relaxed);
    }

    fn is_registered(&self, host: &RaftMember) -> bool {
        self.0.request_handler.registration(host.peer).is_some_and(|known| known.host == host.host)
    }

    /// The answer to a host that this member must not serve.
    async fn refusal_for(&self, host: &RaftMember) -> Option<WireAnswer> {
        let own = self.0.request_handler.registration(self.0.identity.peer);
        if self.has_stopped() || own.is_none_or(|own| !own.may_lead) {
            return Some(WireAnswer::unavailable("this host feeds no others"));
        }
        if !self.is_registered(host) && !mutant::is(Mutant::BehindMeansRemoved) {
            // The host may have been admitted by an entry that is not applied here yet.
            let Some(_load) = self.0.feeder.admit(host.peer, 1) else { return Some(busy()) };
            if Box::pin(self.confirmed_index()).await.is_none() {
                return Some(WireAnswer::unavailable("this feeder does not know the host yet"));
            }
        }
        let (start, mut hosts) = ((host.peer, host.incarnation), locked(&self.0.feeder.hosts));
        if !self.is_registered(host) {
            hosts.remove(start);
            return Some(WireAnswer::Feed(FeedAnswer::Removed));
        }
        hosts.orders.duplicates.contains(&start).then_some(WireAnswer::Feed(FeedAnswer::Duplicate))
    }

    pub(super) async fn answer_attached(&self, host: RaftMember, request: FeedRequest) -> WireAnswer {
        if let Some(refusal) = self.refusal_for(&host).await {
            return refusal;
        }
        let (start, feeder) = ((host.peer, host.incarnation), &self.0.feeder);
        let admit = |message: &[u8]| feeder.admit(host.peer, 1 + message.len() / BYTES_PER_WEIGHT);
        match request {
            FeedRequest::Poll(poll) => self.answer_poll(&host, poll).await,
            FeedRequest::Piece { offset } => {
                let snapshot = locked(&feeder.hosts).continue_transfer(start, offset, self.now_ms());
                match snapshot.map(|snapshot| snapshot.read_piece(offset, SNAPSHOT_CHUNK_BYTES_MAX)) {
                    Some(Ok(piece)) => WireAnswer::Feed(FeedAnswer::Piece(piece)),
                    Some(Err(error)) => WireAnswer::unavailable(format!("cannot read the snapshot: {error}")),
                    None => WireAnswer::SnapshotUnknown,
                }
            }
            FeedRequest::Relay(call) if let Some(_load) = admit(&call.message) => {
                Box::pin(self.relay(&host, call)).await
            }
            FeedRequest::Direct(call) if let Some(_load) = admit(&call.message) => {
                Box::pin(self.answer_call(&host, call)).await
            }
            FeedRequest::ReadIndex if let Some(_load) = admit(&[]) => match Box::pin(self.confirmed_index()).await {
                Some(index) => WireAnswer::ReadAt { index },
                None => WireAnswer::unavailable("no quorum has answered"),
            },
            FeedRequest::AskMember(message) if let Some(_load) = admit(&message) => {
                WireAnswer::MemberAnswer { answer: self.0.request_handler.answer(&host, &message, self.time()).await }
            }
            FeedRequest::Relay(_) | FeedRequest::Direct(_) | FeedRequest::ReadIndex | FeedRequest::AskMember(_) => {
                busy()
            }
            FeedRequest::Gather(gather) => self.gather_here(&host, gather).await,
            FeedRequest::Answer(number, answer) => {
                locked(&feeder.hosts).record_answer(start, number, &answer);
                WireAnswer::Feed(FeedAnswer::Noted)
            }
            FeedRequest::Leave { has_ended: false } => {
                locked(&feeder.hosts).remove(start);
                WireAnswer::Feed(FeedAnswer::Noted)
            }
            FeedRequest::Leave { has_ended: true } => {
                locked(&feeder.hosts).record_end(start, self.now_ms());
                feeder.hosts_changed.notify_one();
                WireAnswer::Feed(FeedAnswer::Noted)
            }
        }
    }

    /// Passes a request on to the leader with its bytes unchanged, so that a repeated proposal is applied once.
    async fn relay(&self, host: &RaftMember, call: LeaderCall) -> WireAnswer {
        match self.leader() {
            Some((id, _)) if id == self.id() => self.answer_call(host, call).await,
            Some(_) if !call.is_proposal && mutant::is(Mutant::RenewedTooEarly) => {
                WireAnswer::LeaderAnswer { answer: call.message }
            }
            Some((id, leader)) => {
                let deadline = call.deadline;
                self.send_to_leader(
                    id,
                    &leader,
                    &WireRequest::Relayed { peer: host.peer, host: host.host.clone(), call },
                    deadline,
                )
                .await
            }
            None => WireAnswer::NotLeader { leader: None },
        }
    }

    /// Asks a feeder, which may be this member, for the answers of its hosts.
    pub(crate) async fn gather_at(
        &self,
        feeder: (RaftId, PeerId),
        gather: GatherRequest,
        deadline: Duration,
    ) -> WireAnswer {
        if feeder.0 == self.id() {
            return self.gather_here(&self.member(), gather).await;
        }
        let answer = self.0.shared.request(feeder, Lane::Snapshot, &WireRequest::Gather(gather), deadline).await;
        answer.unwrap_or_else(super::MemberRequestError::into_answer)
    }

    /// Asks the hosts that follow this feeder.
    pub(super) async fn gather_here(&self, from: &RaftMember, gather: GatherRequest) -> WireAnswer {
        let Some(_load) = self.0.feeder.admit(from.peer, GATHER_WEIGHT) else { return busy() };
        let ask = |PeerMessage(peer, message)| {
            let answer = locked(&self.0.feeder.hosts).ask(peer, (from, gather.is_shared), message, self.now_ms())?;
            Some(async move { (peer, answer.await) })
        };
        let open: FuturesUnordered<_> = gather.questions.into_iter().filter_map(ask).collect();
        let mut open = pin!(open.take_until(self.sleep(gather.deadline.min(GATHER_TIME_MAX))));
        let (mut answers, mut omitted, mut room) = (Vec::new(), Vec::new(), FRAME_BYTES_MAX / 2);
        while let Some((peer, answer)) = open.next().await {
            match answer {
                Ok(answer) if answer.len() <= room => {
                    room -= answer.len();
                    answers.push(PeerMessage(peer, answer));
                }
                // Too long, or the host has moved.
                _ => omitted.push(peer),
            }
        }
        WireAnswer::Feed(FeedAnswer::Gathered { answers, omitted })
    }
}
