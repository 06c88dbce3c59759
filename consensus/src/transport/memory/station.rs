//! One peer of the in-memory network: its requests that wait to be accepted, and its calls that wait for an answer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::identity::PeerId;
use crate::transport::memory::Semaphore;
use crate::transport::memory::packet::{ArrivedRequest, Packet};
use crate::transport::{CALLS_IN_FLIGHT_MAX, INBOX_MESSAGES_MAX, Lane};

/// The part of a peer's state that its transport holds.
#[derive(Debug)]
pub(super) struct TransportEnd {
    pub(super) peer: PeerId,
    /// Number of this transport instance. A peer that joins again gets a new one.
    pub(super) instance: u64,
    /// Signals that a message came, or that the transport was closed.
    pub(super) arrived: Notify,
    permits: Mutex<CallPermits>,
}

#[derive(Debug, Default)]
struct CallPermits {
    closed: bool,
    by_lane: BTreeMap<(PeerId, Lane), Arc<Semaphore>>,
}

impl TransportEnd {
    pub(super) fn new(peer: PeerId, instance: u64) -> Self {
        Self { peer, instance, arrived: Notify::new(), permits: Mutex::default() }
    }

    /// The semaphore that limits calls in flight to one peer on one lane.
    pub(super) fn permits(&self, to: PeerId, lane: Lane) -> Arc<Semaphore> {
        let mut permits = self.permits.lock();
        let closed = permits.closed;
        let way = permits.by_lane.entry((to, lane)).or_insert_with(|| Arc::new(Semaphore::new(CALLS_IN_FLIGHT_MAX)));
        if closed {
            way.close();
        }
        Arc::clone(way)
    }

    /// Wakes all calls that wait to be sent, and the task that accepts messages.
    pub(super) fn close(&self) {
        let mut permits = self.permits.lock();
        permits.closed = true;
        permits.by_lane.values().for_each(|way| way.close());
        drop(permits);
        self.arrived.notify_one();
    }
}

/// The part of a peer's state that the network holds while its transport is open.
#[derive(Debug)]
pub(super) struct PeerStation {
    pub(super) end: Arc<TransportEnd>,
    /// Waiting requests of each lane.
    inbox: [VecDeque<ArrivedRequest>; Lane::ALL.len()],
    /// Calls without an answer. Each gets `None` if the called peer is gone.
    pub(super) calls: BTreeMap<u64, UnansweredCall>,
    /// Messages from and to the peer while it is suspended.
    pub(super) suspended: Option<SuspendedMessages>,
}

#[derive(Debug)]
pub(super) struct UnansweredCall {
    pub(super) to: PeerId,
    pub(super) lane: Lane,
    pub(super) answer: oneshot::Sender<Option<Bytes>>,
}

#[derive(Debug, Default)]
pub(super) struct SuspendedMessages {
    pub(super) sent: VecDeque<Packet>,
    pub(super) received: VecDeque<Packet>,
}

/// Result of looking for a message.
#[derive(Debug)]
pub(super) enum NextRequest {
    Message(ArrivedRequest),
    Nothing,
    Closed,
}

impl PeerStation {
    pub(super) fn new(end: Arc<TransportEnd>) -> Self {
        Self { end, inbox: Default::default(), calls: BTreeMap::new(), suspended: None }
    }

    /// Queues a request. Returns `false` if the lane is full.
    pub(super) fn put(&mut self, request: ArrivedRequest) -> bool {
        let inbox = &mut self.inbox[request.lane as usize];
        if inbox.len() >= INBOX_MESSAGES_MAX {
            return false;
        }
        inbox.push_back(request);
        self.end.arrived.notify_one();
        true
    }

    /// Takes the most urgent request. A suspended peer gets none.
    pub(super) fn accept(&mut self) -> NextRequest {
        if self.suspended.is_some() {
            return NextRequest::Nothing;
        }
        let Some(request) = self.inbox.iter_mut().find_map(VecDeque::pop_front) else { return NextRequest::Nothing };
        if self.inbox.iter().any(|inbox| !inbox.is_empty()) {
            // `Notify` stores at most one permit, so wake the next task that accepts.
            self.end.arrived.notify_one();
        }
        NextRequest::Message(request)
    }
}
