//! The transport between members: a call sends one message and returns one answer. There are two implementations, QUIC
//! and an in-memory network, and one test suite for both.

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;

use crate::identity::PeerId;

#[cfg(feature = "testing")]
pub mod memory;
#[cfg(feature = "testing")]
pub mod suite;

/// Priority classes for messages. Messages from one peer to another on one lane keep their order, although some may be
/// lost. A lane never waits for another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Heartbeats, votes and leadership transfers. The most urgent lane.
    Control,
    /// Entries of the log.
    Append,
    /// Proposals, reads and admissions.
    Client,
    /// Chunks of snapshots. The least urgent lane.
    Snapshot,
}

impl Lane {
    /// All lanes, the most urgent one first.
    pub const ALL: [Self; 4] = [Self::Control, Self::Append, Self::Client, Self::Snapshot];
}

/// Why a call has no answer. Only `TooLarge` says that the message was not sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The peer is not reachable now.
    #[error("{0} cannot be reached")]
    Unreachable(PeerId),
    /// No answer within the deadline.
    #[error("no answer from {0} within {1:?}")]
    Timeout(PeerId, Duration),
    /// Larger than [`crate::limits::FRAME_BYTES_MAX`]. Nothing was sent.
    #[error("a message of {0} bytes is too large")]
    TooLarge(usize),
    /// The local transport was closed.
    #[error("the transport is closed")]
    Closed,
}

/// The local end of the network.
pub trait Transport: Clone + Debug + Send + Sync + 'static {
    /// The handle that answers a message.
    type Reply: ReplyHandle;

    /// The local peer. Other peers know it from the transport, not from the contents of messages.
    fn local_peer(&self) -> PeerId;

    /// Sends a message and waits for its answer, at most for `deadline`.
    ///
    /// The first poll sends the message, so calls go out in the order in which they are first polled. A call gets at
    /// most one answer. If the future is dropped, the message may have arrived and the answer is discarded.
    ///
    /// At most [`CALLS_IN_FLIGHT_MAX`] calls to one peer are in flight on one lane. Further ones wait in order, within
    /// their deadline. A deadline above [`DEADLINE_MAX`](crate::limits::DEADLINE_MAX) counts as that.
    ///
    /// A peer that is gone gives [`TransportError::Unreachable`] as soon as that is known. A silent peer gives
    /// [`TransportError::Timeout`].
    fn call(
        &self,
        to: PeerId,
        lane: Lane,
        message: Bytes,
        deadline: Duration,
    ) -> impl Future<Output = Result<Bytes, TransportError>> + Send;

    /// Returns the next message for this peer, from the most urgent lane that has one, or `None` once the transport is
    /// closed. Cancel safe.
    ///
    /// At most [`INBOX_MESSAGES_MAX`] messages wait on each lane. Further ones are lost, as on a network, and their
    /// callers time out.
    fn accept(&self) -> impl Future<Output = Option<InboundMessage<Self::Reply>>> + Send;

    /// A count that rises with the bytes that arrive from a peer that is called, also within an unfinished answer. It
    /// may start again at 0.
    fn received_bytes(&self, _from: PeerId) -> u64 {
        0
    }

    /// Whether the transport sends nothing by itself. The caller then notices dead peers by its own deadlines. A change
    /// may fail calls that are in flight.
    fn set_quiet(&self, _is_quiet: bool) {}

    /// Closes the transport. Calls then end with [`TransportError::Closed`], and accepting returns `None`.
    fn close(&self);
}

/// A received message.
#[derive(Debug)]
pub struct InboundMessage<R> {
    /// The sender, as the transport authenticated it.
    pub from: PeerId,
    /// Whether the sender may be a master, and so may send messages as a leader or a candidate. The transport
    /// determined this when it authenticated the sender.
    pub may_lead: bool,
    /// The lane on which it came.
    pub lane: Lane,
    /// Its contents, at most [`crate::limits::FRAME_BYTES_MAX`] bytes.
    pub message: Bytes,
    /// The handle that answers it.
    pub reply: R,
}

/// Answers a received message. If it is dropped without an answer, the caller times out or finds the peer unreachable.
pub trait ReplyHandle: Debug + Send + 'static {
    /// Sends the answer.
    fn send(self, answer: Bytes);
}

/// Calls in flight from one peer to another on one lane. Each lane has its own limit. Otherwise proposals that wait for
/// a quorum would block the votes that establish it.
pub const CALLS_IN_FLIGHT_MAX: usize = 256;
/// Messages that wait to be accepted on one lane: as many as sixteen peers may have in flight.
pub const INBOX_MESSAGES_MAX: usize = 4096;
