//! Watches files in `/proc`. The kernel raises no inotify events for them; it reports a change as urgent data
//! (`POLLPRI`) on an open descriptor. This module must not know what the files contain.

use std::fs::File;
use std::path::Path;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use mgmt_engine::resource::{BoxedFuture, Fault, Signal};

/// Watches a file that is already armed when this returns. The returned future raises the signal after each change, and
/// does not end. Must be called inside a tokio runtime.
///
/// # Errors
/// The file cannot be opened or polled.
pub fn watch_file(path: &'static str, signal: Signal) -> Result<BoxedFuture<Result<(), Fault>>, Fault> {
    let path = Path::new(path);
    let fault = |error| Fault::path("follow", path, error);
    // From here on, the kernel remembers which changes this descriptor has seen.
    let file = File::open(path).map_err(fault)?;
    // The replacement requires that the value always shows the same descriptor, which a file does.
    #[expect(deprecated, reason = "the replacement is unsafe, for types that may return a changing descriptor")]
    let polled_file = AsyncFd::with_interest(file, Interest::PRIORITY).map_err(fault)?;
    Ok(Box::pin(async move {
        loop {
            polled_file.ready(Interest::PRIORITY).await.map_err(fault)?.clear_ready();
            signal.raise();
        }
    }))
}
