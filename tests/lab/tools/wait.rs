//! Waits for conditions. Tests never sleep for a time that "should be enough".

use std::time::{Duration, Instant};

/// The longest wait for most conditions, on a busy machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);
/// The pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until `condition` holds. Panics after `most`, with `what` in the message.
pub(crate) fn wait_until_within(most: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < most, "waited {most:?} in vain until {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until `condition` holds, for at most [`GENEROUS`].
pub(crate) fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    wait_until_within(WAIT_MAX, what, condition);
}

/// Waits until the result of `look` has not changed for `time`. Panics after `most`.
pub(crate) fn wait_until_steady<T: PartialEq>(
    time: Duration,
    most: Duration,
    what: &str,
    mut look: impl FnMut() -> T,
) -> T {
    let mut seen = look();
    let mut since = Instant::now();
    wait_until_within(most, what, || {
        let now = look();
        if now != seen {
            seen = now;
            since = Instant::now();
        }
        since.elapsed() >= time
    });
    seen
}
