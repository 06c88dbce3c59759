//! What keeps a run of the lab short: smaller forms of the tests, and shorter timers of the program.

use std::sync::LazyLock;
use std::time::Duration;

use mgmt_testkit::clients::ClientLoad;
use mgmt_testkit::is_slow_run;

pub(crate) const TIMER_DIVISOR_VARIABLE: &str = "MGMT_TEST_TIMER_DIVISOR";

/// The divisor of the timers of agents. The lab's own environment may set another one, such as 1 for measurements.
pub(crate) static TIMER_DIVISOR: LazyLock<u32> = LazyLock::new(|| number_from(TIMER_DIVISOR_VARIABLE).unwrap_or(5));

/// The size for every run, or the one for `MGMT_SLOW=1`.
pub(crate) fn short_or_full<T>(short: T, full: T) -> T {
    if is_slow_run() { full } else { short }
}

/// The number in an environment variable, if that is set.
pub(crate) fn number_from<T: std::str::FromStr>(variable: &str) -> Option<T> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, but is '{text}'")))
}

/// A few clients beside a fault. At their full rate, they keep a core busy if the program is not optimized.
pub(crate) fn background_load(clients: u32) -> ClientLoad {
    let pause = short_or_full(clients * Duration::from_millis(50), ClientLoad::light().pause);
    ClientLoad { clients, pause, ..ClientLoad::light() }
}
