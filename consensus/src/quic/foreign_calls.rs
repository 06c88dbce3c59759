//! Notices members of another mesh that keep calling this address, because they expect one of their own here.
//!
//! Such a caller proves nothing about itself. So this is a hint for the operator, and must not decide anything else.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// Fewer calls may be strays, such as the last ones to a port that has just changed hands.
const CALLS_MIN: u32 = 3;
/// After this silence, the calls have ended. A member calls a missing one every few seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The present series of calls.
#[derive(Debug, Default)]
pub(super) struct ForeignCalls {
    count: u32,
    last: Option<(IpAddr, Instant)>,
}

impl ForeignCalls {
    pub(super) fn record(&mut self, from: IpAddr, now: Instant) {
        self.count = if self.recent_caller(now).is_some() { self.count.saturating_add(1) } else { 1 };
        self.last = Some((from, now));
    }

    /// The last caller, while the calls go on.
    pub(super) fn steady_caller(&self, now: Instant) -> Option<IpAddr> {
        self.recent_caller(now).filter(|_| self.count >= CALLS_MIN)
    }

    fn recent_caller(&self, now: Instant) -> Option<IpAddr> {
        self.last.filter(|(_, time)| now.duration_since(*time) < SILENCE_MAX).map(|(from, _)| from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_and_recent_calls_count() {
        let (mut calls, from, start) = (ForeignCalls::default(), IpAddr::from([192, 0, 2, 1]), Instant::now());
        for now in [start, start + SILENCE_MAX] {
            for _ in 0..CALLS_MIN {
                assert_eq!(calls.steady_caller(now), None);
                calls.record(from, now);
            }
            assert_eq!(calls.steady_caller(now), Some(from));
        }
    }
}
