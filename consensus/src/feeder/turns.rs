//! Lets the held polls of a feeder be answered a few at a time.
//!
//! One write, or one question for all, ends thousands of polls at once. Raft runs on the same thread, and each of its
//! messages passes through several tasks. If each of them waited behind all answers, a heartbeat would miss its time.

use std::task::Poll;

use tokio::sync::Semaphore;

/// Answers between two runs of any other task that is ready.
const ANSWERS_AT_ONCE: usize = 16;

/// The queue of the polls that have news.
pub(crate) struct AnswerTurns(Semaphore);

impl Default for AnswerTurns {
    fn default() -> Self {
        Self(Semaphore::new(ANSWERS_AT_ONCE))
    }
}

impl AnswerTurns {
    /// Waits for a turn, which lasts until the caller waits again. Cancel safe.
    pub(crate) async fn wait(&self) {
        let _turn = self.0.acquire().await;
        // Goes to the end of the runtime's queue. The platform has no such function, and a timer takes a millisecond.
        let mut has_yielded = false;
        std::future::poll_fn(|context| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn another_task_runs_after_every_few_of_thousands_of_answers() {
        let (turns, answered) = (Arc::new(AnswerTurns::default()), Arc::new(AtomicUsize::new(0)));
        for _ in 0..5_000 {
            let (turns, answered) = (turns.clone(), answered.clone());
            tokio::spawn(async move {
                turns.wait().await;
                answered.fetch_add(1, Ordering::Relaxed);
            });
        }
        let other = async move {
            let (mut seen, mut most) = (0, 0);
            while seen < 5_000 {
                // Like a message that is handed from one task to the next.
                let answered = answered.clone();
                let now = tokio::spawn(async move { answered.load(Ordering::Relaxed) }).await.unwrap();
                (seen, most) = (now, most.max(now - seen));
            }
            most
        };
        let most = tokio::spawn(other).await.unwrap();
        assert!(most <= 2 * ANSWERS_AT_ONCE, "{most}");
    }
}
