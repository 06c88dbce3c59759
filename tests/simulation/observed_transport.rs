//! A network transport that reports every message before it leaves the host. A vote is recorded when the answer is
//! sent, not when the host claims to have voted.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::PeerId;
use mgmt_consensus::transport::{InboundMessage, Lane, ReplyHandle, Transport, TransportError};
use mgmt_consensus::types::{Membership, Payload};
use mgmt_consensus::wire::{self, AppendMessage, VoteMessage, WireAnswer, WireRequest};

use crate::checks::history::Index;
use crate::checks::invariants::{Id, SimObservation, Term};
use crate::trace::hash_of;

/// What a message reveals.
#[derive(Debug)]
pub(crate) enum MessageFact {
    /// An observation for the invariants.
    Observed(SimObservation),
    /// An entry is sent to a member: its index, its term and writer, a checksum, and the membership in it, if any.
    Entry { term: Term, writer: Id, index: Index, sum: u64, membership: Option<Membership> },
}

/// Receives what messages reveal.
pub(crate) type MessageObserver = Arc<dyn Fn(MessageFact) + Send + Sync>;

/// The transport of a host, with a callback for each message.
#[derive(Clone)]
pub(crate) struct ObservedTransport<T> {
    end: T,
    observer: MessageObserver,
}

impl<T> ObservedTransport<T> {
    pub(crate) fn new(end: T, observer: MessageObserver) -> Self {
        Self { end, observer }
    }

    fn observe(&self, message: &[u8]) {
        let Ok((envelope, request)) = wire::decode_request(message) else { return };
        if envelope.from == wire::NO_RAFT_ID {
            return;
        }
        let (id, incarnation) = (envelope.from, envelope.incarnation.0);
        let term = match &request {
            WireRequest::Vote(ballot) => Some(ballot.vote.leader_id.term),
            _ => None,
        };
        (self.observer)(MessageFact::Observed(SimObservation::MessageSent { id, incarnation, term }));
        if let WireRequest::Append(AppendMessage { vote, entries, .. }) = request {
            let term = vote.leader_id.term;
            (self.observer)(MessageFact::Observed(SimObservation::Leads { id, term, last: None }));
            for entry in entries {
                let (term, writer) = (entry.log_id.leader_id.term, entry.log_id.leader_id.node_id);
                let (sum, membership) = match entry.payload {
                    Payload::Blank => (0, None),
                    Payload::Normal(command) => (hash_of(&command.0), None),
                    Payload::Membership(membership) => {
                        (hash_of(format!("{membership:?}").as_bytes()), Some(membership))
                    }
                };
                (self.observer)(MessageFact::Entry { term, writer, index: entry.log_id.index, sum, membership });
            }
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for ObservedTransport<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.end.fmt(f)
    }
}

impl<T: Transport> Transport for ObservedTransport<T> {
    type Reply = ObservedReply<T::Reply>;

    fn local_peer(&self) -> PeerId {
        self.end.local_peer()
    }

    async fn call(&self, to: PeerId, lane: Lane, message: Bytes, deadline: Duration) -> Result<Bytes, TransportError> {
        self.observe(&message);
        self.end.call(to, lane, message, deadline).await
    }

    async fn accept(&self) -> Option<InboundMessage<Self::Reply>> {
        let InboundMessage { from, may_lead, lane, message, reply } = self.end.accept().await?;
        let ballot = match wire::decode_request(&message) {
            Ok((_, WireRequest::Vote(ballot))) => Some(ballot),
            _ => None,
        };
        let reply = ObservedReply { reply, ballot, observer: self.observer.clone() };
        Some(InboundMessage { from, may_lead, lane, message, reply })
    }

    fn received_bytes(&self, from: PeerId) -> u64 {
        self.end.received_bytes(from)
    }

    fn close(&self) {
        self.end.close();
    }
}

/// The reply to a request, with a callback for granted votes.
pub(crate) struct ObservedReply<R> {
    reply: R,
    /// The vote request, if it was one.
    ballot: Option<VoteMessage>,
    observer: MessageObserver,
}

impl<R: fmt::Debug> fmt::Debug for ObservedReply<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reply.fmt(f)
    }
}

impl<R: ReplyHandle> ReplyHandle for ObservedReply<R> {
    fn send(self, answer: Bytes) {
        if let Some((ballot, (envelope, WireAnswer::Vote(cast)))) = self.ballot.zip(wire::decode_answer(&answer).ok())
            && cast.granted
        {
            let (term, candidate) = (ballot.vote.leader_id.term, ballot.vote.leader_id.node_id);
            (self.observer)(MessageFact::Observed(SimObservation::VoteGranted {
                voter: envelope.from,
                term,
                candidate,
            }));
        }
        self.reply.send(answer);
    }
}
