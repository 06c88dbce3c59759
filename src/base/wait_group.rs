//! Delays the shutdown of the mesh, for a limited time, until this host has released what it holds there.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

/// How long the shutdown waits at most.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts unfinished work.
#[derive(Debug, Default)]
pub struct WaitGroup(watch::Sender<usize>);

/// One unit of unfinished work; dropping it finishes the work.
#[derive(Debug)]
pub struct WaitGuard(Arc<WaitGroup>);

impl WaitGroup {
    /// Adds one unit of work.
    #[must_use]
    pub fn add(self: &Arc<Self>) -> WaitGuard {
        self.0.send_modify(|count| *count += 1);
        WaitGuard(self.clone())
    }

    /// Waits until no work is left, or the time limit is over. Cancel safe.
    pub async fn wait(&self) {
        let mut count = self.0.subscribe();
        if tokio::time::timeout(RELEASE_TIMEOUT, count.wait_for(|count| *count == 0)).await.is_err() {
            tracing::warn!("mesh: this host did not release all its leases in time; they will expire");
        }
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn waiting_ends_when_all_guards_are_dropped() {
        let group = Arc::new(WaitGroup::default());
        group.wait().await;
        let (first, second) = (group.add(), group.add());
        drop(first);
        let mut all_finished = pin!(group.wait());
        let mut context = Context::from_waker(Waker::noop());
        assert!(all_finished.as_mut().poll(&mut context).is_pending(), "one is left");
        drop(second);
        assert!(all_finished.as_mut().poll(&mut context).is_ready());
    }
}
