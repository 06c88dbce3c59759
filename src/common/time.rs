//! Wall-clock times as numbers and as text.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mgmt_engine::Clock;

pub(crate) fn as_millis_f64(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

/// Formats a time as RFC 3339 in UTC with milliseconds.
pub fn rfc3339(time: SystemTime) -> String {
    // A clock before 1970 or after 9999 does not justify an error.
    jiff::Timestamp::try_from(time).map_or_else(|_| "?".to_owned(), |timestamp| format!("{timestamp:.3}"))
}

/// Formats milliseconds since 1970 like [`rfc3339`].
pub fn rfc3339_of_ms(unix_ms: u64) -> String {
    rfc3339(UNIX_EPOCH + Duration::from_millis(unix_ms))
}

/// A length of time in the largest unit that suits it.
pub fn rough_duration(ms: u64) -> String {
    match ms.saturating_add(500) / 1000 {
        seconds @ ..7200 => format!("{seconds} s"),
        seconds @ ..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Milliseconds since 1970.
#[must_use]
pub fn unix_ms() -> u64 {
    let since_epoch = Clock::wall().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
