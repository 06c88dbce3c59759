//! The calls of this peer to another one on one lane, and which of them wait to be sent or answered. This is state
//! only; [`crate::quic::peer`] does the I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::quic::frame::FrameBatch;
use crate::transport::CALLS_IN_FLIGHT_MAX;

/// Why a call gets no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallFailure {
    /// The other peer is not reachable.
    Unreachable,
    /// The local transport is closed.
    Closed,
}

type CallOutcome = Result<Bytes, CallFailure>;

/// A call without an answer.
#[derive(Debug)]
struct PendingCall {
    /// The message, until it is sent.
    message: Option<Bytes>,
    answer: oneshot::Sender<CallOutcome>,
}

/// All open calls by their numbers. Numbers increase in the order in which calls begin.
#[derive(Debug, Default)]
pub(crate) struct CallQueue {
    last: u64,
    open: BTreeMap<u64, PendingCall>,
    /// Calls that are not sent yet.
    waiting: BTreeSet<u64>,
    sent: usize,
    closed: bool,
}

impl CallQueue {
    /// Begins a call. Returns `None` if the transport is closed.
    pub(super) fn begin(&mut self, message: Bytes) -> Option<(u64, oneshot::Receiver<CallOutcome>)> {
        if self.closed {
            return None;
        }
        let (answer, answered) = oneshot::channel();
        self.last += 1;
        self.open.insert(self.last, PendingCall { message: Some(message), answer });
        self.waiting.insert(self.last);
        Some((self.last, answered))
    }

    /// Moves calls into the batch, in order, until the batch or the limit for calls in flight is full.
    pub(super) fn fill_batch(&mut self, batch: &mut FrameBatch) {
        while self.sent < CALLS_IN_FLIGHT_MAX && !batch.is_full() {
            let Some(number) = self.waiting.pop_first() else { return };
            let Some(message) = self.open.get_mut(&number).and_then(|call| call.message.take()) else { continue };
            self.sent += 1;
            batch.push(number, message);
        }
    }

    /// Whether any call waits to be sent, even if the limit for calls in flight does not allow it now.
    pub(super) fn any_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Delivers an answer. Returns whether a waiting call may be sent now.
    pub(super) fn deliver_answer(&mut self, number: u64, answer: Bytes) -> bool {
        // Ignore an answer to a call that does not exist, was dropped, or is not sent yet.
        if self.open.get(&number).is_none_or(|call| call.message.is_some()) {
            return false;
        }
        if let Some(call) = self.open.remove(&number) {
            self.sent -= 1;
            let _gone_by_now = call.answer.send(Ok(answer));
        }
        self.sent + 1 == CALLS_IN_FLIGHT_MAX && !self.waiting.is_empty()
    }

    /// Removes a call whose caller no longer waits. Returns whether a waiting call may be sent now.
    pub(super) fn cancel(&mut self, number: u64) -> bool {
        if self.open.remove(&number).is_none() || self.waiting.remove(&number) {
            return false;
        }
        self.sent -= 1;
        self.sent + 1 == CALLS_IN_FLIGHT_MAX && !self.waiting.is_empty()
    }

    /// Fails all calls that were sent. Waiting ones stay.
    pub(super) fn fail_sent(&mut self, why: CallFailure) {
        self.sent = 0;
        for (_, call) in self.open.extract_if(.., |_, call| call.message.is_none()) {
            let _gone_by_now = call.answer.send(Err(why));
        }
    }

    pub(super) fn fail_all(&mut self, why: CallFailure) {
        self.sent = 0;
        self.waiting.clear();
        for (_, call) in std::mem::take(&mut self.open) {
            let _gone_by_now = call.answer.send(Err(why));
        }
    }

    /// Fails all calls and rejects new ones.
    pub(super) fn close(&mut self) {
        self.closed = true;
        self.fail_all(CallFailure::Closed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun(calls: &mut CallQueue, count: usize) -> Vec<oneshot::Receiver<CallOutcome>> {
        (0..count).map(|_| calls.begin(Bytes::from_static(b"x")).unwrap().1).collect()
    }

    fn send(calls: &mut CallQueue) -> usize {
        let mut batch = FrameBatch::default();
        calls.fill_batch(&mut batch);
        batch.take().concat().len() / 13
    }

    #[test]
    fn calls_in_flight_are_limited_and_the_next_one_follows() {
        let mut calls = CallQueue::default();
        let _receivers = begun(&mut calls, CALLS_IN_FLIGHT_MAX + 2);
        assert_eq!(send(&mut calls), CALLS_IN_FLIGHT_MAX);
        assert_eq!(send(&mut calls), 0);
        assert!(
            !calls.deliver_answer(CALLS_IN_FLIGHT_MAX as u64 + 1, Bytes::new()),
            "a call that was not sent has no answer"
        );
        assert!(calls.deliver_answer(7, Bytes::new()), "a waiting call may be sent");
        assert!(!calls.deliver_answer(7, Bytes::new()), "a second answer is ignored");
        assert_eq!(send(&mut calls), 1);
        assert!(calls.cancel(8));
        assert_eq!(send(&mut calls), 1);
        assert!(!calls.any_waiting());
    }

    #[test]
    fn a_dropped_call_is_not_sent_and_uses_no_memory() {
        let mut calls = CallQueue::default();
        let _receivers = begun(&mut calls, 3);
        calls.cancel(1);
        calls.cancel(3);
        assert_eq!(send(&mut calls), 1);
        for _ in 0..10 {
            let number = calls.begin(Bytes::new()).unwrap().0;
            calls.cancel(number);
        }
        assert!(calls.waiting.is_empty(), "{:?}", calls.waiting);
    }

    #[test]
    fn a_lost_connection_fails_only_sent_calls() {
        let mut calls = CallQueue::default();
        let mut sent = begun(&mut calls, 1);
        assert_eq!(send(&mut calls), 1);
        let mut waits = begun(&mut calls, 1);
        calls.fail_sent(CallFailure::Unreachable);
        assert_eq!(sent[0].try_recv(), Ok(Err(CallFailure::Unreachable)));
        assert!(waits[0].try_recv().is_err());
        assert!(calls.any_waiting());
        calls.close();
        assert_eq!(waits[0].try_recv(), Ok(Err(CallFailure::Closed)));
        assert!(calls.begin(Bytes::new()).is_none() && calls.is_empty());
    }
}
