//! Backoff: growing delays between attempts, and a token bucket for events.
//!
//! Plain arithmetic on moments. The caller provides the time.

pub(super) mod echoes;

use std::time::Duration;

use crate::clock::Moment;
use crate::graph::meta::Limit;
use crate::resource::{Fault, FaultEffect};

/// A delay that doubles from `first` to `max`.
#[derive(Debug, Clone, Copy)]
pub struct ExponentialBackoff {
    first: Duration,
    max: Duration,
    steps: u32,
}

impl ExponentialBackoff {
    /// Creates a backoff from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, steps: 0 }
    }

    /// Returns the next delay.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.first.saturating_mul(1_u32.checked_shl(self.steps).unwrap_or(u32::MAX)).min(self.max);
        self.steps = (self.steps + 1).min(31);
        delay
    }

    /// Starts again from the first delay.
    pub fn reset(&mut self) {
        self.steps = 0;
    }
}

/// First delay before an agent checks a failed vertex again. The delay doubles each time …
pub const RECHECK_DELAY_MIN: Duration = Duration::from_secs(60);
/// … up to this one.
pub const RECHECK_DELAY_MAX: Duration = Duration::from_secs(15 * 60);

/// Delays the repairs of a vertex after a failed one.
#[derive(Debug)]
pub(crate) struct RepairThrottle {
    backoff: ExponentialBackoff,
    /// The failure, and the end of its delay.
    engaged: Option<(Fault, Moment)>,
    is_alarm_set: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RepairWait {
    SetAlarm(Moment),
    /// The alarm is set already, or time does not end the wait.
    Continue,
}

impl Default for RepairThrottle {
    fn default() -> Self {
        let backoff = ExponentialBackoff::new(REPAIR_DELAY_MIN, RECHECK_DELAY_MAX);
        Self { backoff, engaged: None, is_alarm_set: false }
    }
}

impl RepairThrottle {
    pub(crate) fn engage(&mut self, fault: Fault, now: Moment) {
        self.engaged = Some((fault, now.after(self.backoff.next_delay())));
        self.is_alarm_set = false;
    }

    pub(crate) fn set_fault(&mut self, fault: Fault) {
        if let Some((known, _)) = &mut self.engaged {
            *known = fault;
        }
    }

    pub(crate) fn is_futile(&self) -> bool {
        self.engaged.as_ref().is_some_and(|(fault, _)| fault.effect() == FaultEffect::Futile)
    }

    /// Whether the delay for which an alarm was set is over.
    pub(crate) fn is_due(&self, now: Moment) -> bool {
        self.is_alarm_set && self.engaged.as_ref().is_some_and(|(_, until)| now >= *until)
    }

    pub(crate) fn release(&mut self) {
        self.engaged = None;
    }

    /// The wait, with the failure that stays meanwhile. `None`: the repair may run. Time ends the wait only in an
    /// agent, because the result of a batch run must not depend on how long a check takes.
    pub(crate) fn ask(&mut self, now: Moment, is_agent: bool) -> Option<(RepairWait, Fault)> {
        let expires = is_agent && !self.is_futile();
        let (fault, until) = self.engaged.clone().filter(|(_, until)| now < *until || !expires)?;
        let needs_alarm = expires && !std::mem::replace(&mut self.is_alarm_set, true);
        Some((if needs_alarm { RepairWait::SetAlarm(until) } else { RepairWait::Continue }, fault))
    }
}

/// The first delay after a failed repair, and between the repairs of a contested vertex.
pub(super) const REPAIR_DELAY_MIN: Duration = Duration::from_secs(1);

/// A token bucket. It is full at the start.
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    limit: Limit,
    tokens: f64,
    updated_at: Moment,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub fn new(limit: Limit, now: Moment) -> Self {
        Self { limit, tokens: f64::from(limit.burst.get()), updated_at: now }
    }

    /// Takes a token.
    ///
    /// # Errors
    /// If the bucket is empty, returns the moment at which there will be a token.
    pub fn try_take(&mut self, now: Moment) -> Result<(), Moment> {
        let gained = now.since(self.updated_at).as_secs_f64() * self.limit.rate;
        self.tokens = (self.tokens + gained).min(f64::from(self.limit.burst.get()));
        self.updated_at = now;
        if self.tokens >= 1.0 {
            self.tokens -= 1.0;
            return Ok(());
        }
        // One microsecond more, so that rounding never leads to a wake-up just too early.
        let wait = ((1.0 - self.tokens) / self.limit.rate).min(86_400.0) + 1e-6;
        Err(now.after(Duration::from_secs_f64(wait)))
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let mut backoff = ExponentialBackoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let first: Vec<_> = (0..5).map(|_| backoff.next_delay().as_secs()).collect();
        assert_eq!(first, [1, 2, 4, 5, 5]);
        for _ in 0..100 {
            assert_eq!(backoff.next_delay().as_secs(), 5);
        }
        backoff.reset();
        assert_eq!(backoff.next_delay().as_secs(), 1);
    }

    #[test]
    fn a_token_bucket_allows_a_burst_and_then_the_rate() {
        let limit = Limit { rate: 2.0, burst: NonZeroU32::new(3).expect("not zero") };
        let mut bucket = TokenBucket::new(limit, Moment::START);
        for _ in 0..3 {
            assert_eq!(bucket.try_take(Moment::START), Ok(()));
        }
        let next_token = bucket.try_take(Moment::START).expect_err("empty");
        assert!(next_token >= Moment::from_millis(500) && next_token <= Moment::from_millis(501));
        assert_eq!(bucket.try_take(next_token), Ok(()));
        assert!(bucket.try_take(next_token).is_err());
    }
}
