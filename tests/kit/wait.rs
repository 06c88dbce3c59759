//! Waits for conditions. Other processes send no notification, so all of this polls.

use std::time::{Duration, Instant};

/// The longest wait for anything that takes a second on an idle machine. Only a test that fails waits this long.
pub const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(500);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Waits until `condition` holds and returns the waiting time, or `None` after `most`.
///
/// The pause between two checks grows with the time waited and with the cost of a check, which often starts a program.
/// So the result is too high by up to a quarter of a second, and a state that lasts only a moment can be missed.
pub fn wait_within(most: Duration, mut condition: impl FnMut() -> bool) -> Option<Duration> {
    let start = Instant::now();
    loop {
        let before = start.elapsed();
        if condition() {
            return Some(start.elapsed());
        }
        let waited = start.elapsed();
        if waited >= most {
            return None;
        }
        delay_for((waited / 8).max(2 * (waited - before)).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}

/// Waits until `condition` holds. Panics after `most`, with `what` in the message.
#[track_caller]
pub fn wait_until_within(most: Duration, what: &str, condition: impl FnMut() -> bool) {
    assert!(wait_within(most, condition).is_some(), "waited {most:?} in vain until {what}");
}

/// Waits until `condition` holds. Panics after [`WAIT_MAX`].
#[track_caller]
pub fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    wait_until_within(WAIT_MAX, what, condition);
}

/// Waits until the result of `look` has not changed for `time`. Panics after `most`.
#[track_caller]
pub fn wait_until_steady<T: PartialEq>(time: Duration, most: Duration, what: &str, mut look: impl FnMut() -> T) -> T {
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

/// Lets time pass where there is no condition to wait for, for example while something must not happen.
pub fn delay_for(time: Duration) {
    std::thread::sleep(time);
}
