//! Turns the time that is left of a lock's lease into deadlines that other processes can keep.

use std::time::Duration;

use mgmt_engine::resource::LeaseDeadlines;
use mgmt_host::system::keeper::monotonic_ms;
use mgmt_store::client::LeaseState;

/// The deadlines of a state that was read just now.
#[must_use]
pub fn lease_deadlines(state: LeaseState) -> LeaseDeadlines {
    let now_ms = monotonic_ms();
    let after = |time: Duration| now_ms.saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    LeaseDeadlines { stop_ms: after(state.until_stop), kill_ms: after(state.until_kill) }
}
