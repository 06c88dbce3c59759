//! Received messages that wait to be accepted: the most urgent lane first, with a limit for each peer.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::limits::{INBOX_BYTES_MAX, PEER_INBOX_BYTES_MAX};
use crate::quic::answers::QuicReply;
use crate::quic::throttled_log::{ThrottledKind, ThrottledLog};
use crate::transport::{CALLS_IN_FLIGHT_MAX, INBOX_MESSAGES_MAX, InboundMessage, Lane};

/// The waiting messages of one peer on one lane. Above the limit its stream is not read until some are accepted.
#[derive(Debug, Default)]
pub(super) struct PeerInboxUsage {
    messages: AtomicUsize,
    bytes: AtomicUsize,
    room_freed: Notify,
}

impl PeerInboxUsage {
    fn is_full(&self) -> bool {
        self.messages.load(Ordering::SeqCst) >= CALLS_IN_FLIGHT_MAX
            || self.bytes.load(Ordering::SeqCst) >= PEER_INBOX_BYTES_MAX
    }

    /// Waits until the peer is below its limit. Only one task may wait at a time. Cancel safe.
    pub(super) async fn wait_for_room(&self) {
        while self.is_full() {
            self.room_freed.notified().await;
        }
    }

    fn add(&self, bytes: usize) {
        self.messages.fetch_add(1, Ordering::SeqCst);
        self.bytes.fetch_add(bytes, Ordering::SeqCst);
    }

    fn remove(&self, bytes: usize) {
        let full = self.is_full();
        self.messages.fetch_sub(1, Ordering::SeqCst);
        self.bytes.fetch_sub(bytes, Ordering::SeqCst);
        if full {
            self.room_freed.notify_one();
        }
    }
}

/// Result of looking for a message.
enum TryAccept {
    Message(InboundMessage<QuicReply>),
    Nothing,
    Closed,
}

struct QueuedMessage {
    incoming: InboundMessage<QuicReply>,
    share: Arc<PeerInboxUsage>,
}

#[derive(Default)]
struct Queues {
    closed: bool,
    lanes: [VecDeque<QueuedMessage>; Lane::ALL.len()],
    bytes: [usize; Lane::ALL.len()],
}

/// All waiting messages.
#[derive(Default)]
pub(super) struct QuicInbox {
    queues: Mutex<Queues>,
    /// Signals that a message came, or that the inbox was closed.
    arrived: Notify,
}

impl QuicInbox {
    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock()
    }

    /// Adds a message. If its lane is full, the message is lost, which is logged.
    pub(super) fn push(
        &self,
        incoming: InboundMessage<QuicReply>,
        share: &Arc<PeerInboxUsage>,
        from: SocketAddr,
        throttled_log: &ThrottledLog,
    ) {
        let (lane, bytes) = (incoming.lane as usize, incoming.message.len());
        let mut queues = self.lock();
        if queues.closed {
            return;
        }
        if queues.lanes[lane].len() >= INBOX_MESSAGES_MAX || queues.bytes[lane] >= INBOX_BYTES_MAX {
            drop(queues);
            throttled_log.report(ThrottledKind::MessageLost, from, &incoming.from);
            return;
        }
        share.add(bytes);
        queues.bytes[lane] += bytes;
        queues.lanes[lane].push_back(QueuedMessage { incoming, share: share.clone() });
        drop(queues);
        self.arrived.notify_one();
    }

    /// Returns the next message, or `None` once the inbox is closed. Cancel safe.
    pub(super) async fn accept(&self) -> Option<InboundMessage<QuicReply>> {
        loop {
            match self.try_accept() {
                TryAccept::Message(incoming) => return Some(incoming),
                TryAccept::Closed => return None,
                // A message that arrives after the look leaves a permit, so that this wait ends at once.
                TryAccept::Nothing => self.arrived.notified().await,
            }
        }
    }

    fn try_accept(&self) -> TryAccept {
        let mut queues = self.lock();
        // `Notify` stores at most one permit. A task that uses it notifies the next one if there is more to take.
        if queues.closed {
            self.arrived.notify_one();
            return TryAccept::Closed;
        }
        let Some(QueuedMessage { incoming, share }) = queues.lanes.iter_mut().find_map(VecDeque::pop_front) else {
            return TryAccept::Nothing;
        };
        queues.bytes[incoming.lane as usize] -= incoming.message.len();
        if queues.lanes.iter().any(|lane| !lane.is_empty()) {
            self.arrived.notify_one();
        }
        drop(queues);
        share.remove(incoming.message.len());
        TryAccept::Message(incoming)
    }

    pub(super) fn close(&self) {
        let mut queues = self.lock();
        queues.closed = true;
        let lanes = std::mem::take(&mut queues.lanes);
        drop(queues);
        // Drop the messages without the lock, because dropping one may run other code.
        drop(lanes);
        self.arrived.notify_one();
    }
}
