//! Lets a commit notice travel with the next entries, while writes follow each other closely.
//!
//! After each commit, openraft sends every member an append message without entries. That doubles the messages of a
//! client that writes in a row, and its next write waits for the answer. Single writes are never delayed.

use std::time::Duration;

use futures_util::stream::{self, Fuse};
use futures_util::{Stream, StreamExt as _};
use openraft::{AsyncRuntime, Instant as _};

/// How long a notice waits for the next message. The timer may add a millisecond.
const NOTICE_DELAY: Duration = Duration::from_millis(1);
/// A write is quick if it follows a notice within this time, which includes the round trip of the notice.
const QUICK_WRITE_TIME: Duration = Duration::from_millis(2);
/// Notices are delayed after this many quick writes in a row, until one is delayed in vain. So a client that waits for
/// each write to reach another member is delayed at most once in this many writes.
const QUICK_WRITES_MIN: u32 = 16;

struct NoticeMerger<R: AsyncRuntime, S> {
    messages: Fuse<S>,
    /// When the last message was passed on, if it was a notice.
    notice_sent: Option<R::Instant>,
    quick_writes: u32,
}

/// Passes messages on, except for notices that the next message replaces. Each message must contain all news of a notice
/// before it, and `messages` must be cancel safe.
pub(super) fn merge_notices<R: AsyncRuntime, S: Stream + Unpin>(
    messages: S,
    is_notice: fn(&S::Item) -> bool,
) -> impl Stream<Item = S::Item> {
    let merger = NoticeMerger::<R, S> { messages: messages.fuse(), notice_sent: None, quick_writes: 0 };
    stream::unfold(merger, move |mut merger| async move { Some((merger.next(is_notice).await?, merger)) })
}

impl<R: AsyncRuntime, S: Stream + Unpin> NoticeMerger<R, S> {
    async fn next(&mut self, is_notice: fn(&S::Item) -> bool) -> Option<S::Item> {
        let mut message = self.messages.next().await?;
        if let Some(sent) = self.notice_sent.take() {
            let is_quick = sent.elapsed() <= QUICK_WRITE_TIME;
            self.quick_writes = if is_quick { self.quick_writes.saturating_add(1) } else { 0 };
        }
        if is_notice(&message) && self.quick_writes >= QUICK_WRITES_MIN {
            let mut delay = std::pin::pin!(R::sleep(NOTICE_DELAY));
            tokio::select! {
                biased;
                next = self.messages.next() => message = next.unwrap_or(message),
                () = &mut delay => self.quick_writes = 0,
            }
        }
        self.notice_sent = is_notice(&message).then(R::Instant::now);
        Some(message)
    }
}
