//! Tools for tests with real hosts: processes that form a mesh, clients, and a checker for their histories.
//!
//! Test programs share them by `mod mesh;`, or by `#[path]` from other folders. No process outlives its test.

#![allow(dead_code, reason = "each test program uses its part")]
#![allow(unused_imports, reason = "each test program uses its part")]
#![allow(clippy::disallowed_methods, reason = "real processes use the real clock")]

pub(crate) mod clients;
pub(crate) mod host_process;
pub(crate) mod kv_pipe;
pub(crate) mod linearizability;
pub(crate) mod site_operator;

use std::time::{Duration, Instant};

/// The longest wait for anything that takes a second on an idle machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
/// The pause between two checks. Other processes send no notification, and each check starts a program.
const POLL_PAUSE: Duration = Duration::from_millis(25);

/// Waits until `condition` holds and returns the waiting time, or `None` after `most`.
pub(crate) fn wait_within(most: Duration, mut condition: impl FnMut() -> bool) -> Option<Duration> {
    let start = Instant::now();
    loop {
        if condition() {
            return Some(start.elapsed());
        }
        if start.elapsed() >= most {
            return None;
        }
        std::thread::sleep(POLL_PAUSE);
    }
}

/// Lets time pass where there is no condition to wait for, for example while something must not happen.
pub(crate) fn pause_for(time: Duration) {
    std::thread::sleep(time);
}
