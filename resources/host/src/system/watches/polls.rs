//! Checks at intervals, beside the watches of a resource: for changes that raise no event.

use std::time::Duration;

use mgmt_engine::resource::{Signal, WatchTask};

/// The interval if neither kind nor graph names one.
pub const USUAL_POLL: Duration = Duration::from_secs(300);

/// Raises the signal after each interval, until it is dropped.
pub fn poll(interval: Duration, signal: &Signal) -> WatchTask {
    let signal = signal.clone();
    Box::pin(async move {
        loop {
            tokio::time::sleep(interval).await;
            signal.poll();
        }
    })
}
