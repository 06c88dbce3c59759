//! Answers to calls of other peers. Each lane of each peer has one stream, on which answers go out in any order.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::{ANSWERS_BYTES_MAX, FRAME_BYTES_MAX};
use crate::quic::frame::FrameBatch;
use crate::quic::throttled_log::{ThrottledKind, ThrottledLog};
use crate::transport::ReplyHandle;

#[derive(Debug, Default)]
struct PendingAnswers {
    answers: VecDeque<(u64, Bytes)>,
    bytes: usize,
    closed: bool,
}

/// The answers that wait to be written to one stream.
#[derive(Debug)]
pub(super) struct AnswerQueue {
    queue: Mutex<PendingAnswers>,
    ready: Notify,
    to: SocketAddr,
    throttled_log: Arc<ThrottledLog>,
}

impl AnswerQueue {
    pub(super) fn new(to: SocketAddr, throttled_log: Arc<ThrottledLog>) -> Self {
        Self { queue: Mutex::default(), ready: Notify::new(), to, throttled_log }
    }

    fn push(&self, call: u64, answer: Bytes) {
        let mut queue = self.queue.lock();
        if queue.closed {
            return;
        }
        if queue.bytes >= ANSWERS_BYTES_MAX {
            drop(queue);
            self.throttled_log.report(ThrottledKind::AnswerLost, self.to, &"the peer reads too slowly");
            return;
        }
        // Count the entry itself too, so that empty answers cannot fill the memory.
        queue.bytes += answer.len() + size_of::<(u64, Bytes)>();
        queue.answers.push_back((call, answer));
        drop(queue);
        self.ready.notify_one();
    }

    fn fill_batch(&self, batch: &mut FrameBatch) {
        let mut queue = self.queue.lock();
        while !batch.is_full() {
            let Some((call, answer)) = queue.answers.pop_front() else { return };
            queue.bytes -= answer.len() + size_of::<(u64, Bytes)>();
            batch.push(call, answer);
        }
    }

    /// Writes answers as they come, until the stream fails or the future is dropped.
    pub(super) async fn write(&self, stream: &mut quinn::SendStream) -> Result<(), quinn::WriteError> {
        let mut batch = FrameBatch::default();
        loop {
            self.fill_batch(&mut batch);
            if batch.is_empty() {
                self.ready.notified().await;
            } else {
                stream.write_all_chunks(&mut batch.take()).await?;
            }
        }
    }

    /// Discards waiting and future answers.
    pub(super) fn close(&self) {
        let mut queue = self.queue.lock();
        queue.closed = true;
        queue.answers.clear();
    }
}

/// Answers a call that came over QUIC.
#[derive(Debug)]
pub struct QuicReply {
    pub(super) answers: Arc<AnswerQueue>,
    pub(super) call: u64,
}

impl ReplyHandle for QuicReply {
    fn send(self, answer: Bytes) {
        if answer.len() > FRAME_BYTES_MAX {
            tracing::error!(bytes = answer.len(), "discarded an answer: it is too large");
            return;
        }
        self.answers.push(self.call, answer);
    }
}
