//! Paces a command that has to ask again, because what it waits for is in another process and raises no event here.

use std::time::Duration;

use tokio::time::Instant;

/// Yields at once, and then after each interval until the time is over. It blocks the thread.
pub fn attempts(time: Duration, interval: Duration) -> impl Iterator<Item = ()> {
    let deadline = Instant::now() + time;
    std::iter::once(())
        .chain(std::iter::from_fn(move || (Instant::now() < deadline).then(|| std::thread::sleep(interval))))
}
