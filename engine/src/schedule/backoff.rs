//! Backoff: growing delays between attempts, detection of flapping vertices, and a token bucket for events.
//!
//! Plain arithmetic on moments. The caller provides the time.

use std::collections::VecDeque;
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

    /// The wait, with the failure that stays meanwhile. `None`: the repair may run.
    pub(crate) fn ask(&mut self, now: Moment) -> Option<(RepairWait, Fault)> {
        let (fault, until) = self.engaged.clone().filter(|(_, until)| now < *until || self.is_futile())?;
        let needs_alarm = !self.is_futile() && !std::mem::replace(&mut self.is_alarm_set, true);
        Some((if needs_alarm { RepairWait::SetAlarm(until) } else { RepairWait::Continue }, fault))
    }
}

/// Repairs of one vertex that are normal …
pub const REPAIRS_MAX: usize = 20;
/// … within this time. With more, something else must be changing it too: the vertex is contested.
pub const REPAIRS_WITHIN: Duration = Duration::from_secs(10);
const REPAIR_DELAY_MIN: Duration = Duration::from_secs(1);
const REPAIR_DELAY_MAX: Duration = Duration::from_secs(5 * 60);
/// Slow repairs get more time, so that this number of them counts as a fight if they take up half of it.
const REPAIR_TIMES_MAX: u32 = 2 * REPAIRS_MAX as u32 + 2;
/// A contested vertex is no longer contested after this time without a change from outside.
pub const FLAPPING_QUIET_TIME: Duration = Duration::from_secs(60);

/// Detects a vertex that is repaired again and again because something else keeps changing it.
#[derive(Debug, Clone)]
pub struct FlapDetector {
    repairs: VecDeque<Moment>,
    backoff: Option<(ExponentialBackoff, Moment)>,
    last_change: Moment,
    /// How long the slowest of these repairs took.
    repair_time: Duration,
}

/// Whether a repair may run now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairDecision {
    /// Repair it.
    Repair,
    /// Repair it. This repair makes the vertex contested.
    RepairContested,
    /// Do not repair it before this moment.
    Delay(Moment),
}

impl FlapDetector {
    /// Creates a detector without repairs.
    pub const fn new() -> Self {
        Self { repairs: VecDeque::new(), backoff: None, last_change: Moment::START, repair_time: Duration::ZERO }
    }

    /// Whether the vertex is contested.
    pub const fn is_contested(&self) -> bool {
        self.backoff.is_some()
    }

    /// Records how long a repair took.
    pub fn record_repair_time(&mut self, took: Duration) {
        self.repair_time = self.repair_time.max(took);
    }

    /// Records a change from outside. It only counts while the vertex is contested.
    pub fn record_change(&mut self, now: Moment) {
        self.last_change = now;
    }

    /// Records that a repair is due, and decides whether it may run.
    pub fn decide_repair(&mut self, now: Moment) -> RepairDecision {
        if let Some((backoff, until)) = &mut self.backoff {
            if now < *until {
                return RepairDecision::Delay(*until);
            }
            *until = now.after(backoff.next_delay());
            return RepairDecision::Repair;
        }
        let within = REPAIRS_WITHIN.max(self.repair_time * REPAIR_TIMES_MAX);
        while self.repairs.front().is_some_and(|oldest| now.since(*oldest) >= within) {
            self.repairs.pop_front();
        }
        if self.repairs.is_empty() {
            self.repair_time = Duration::ZERO;
        }
        self.repairs.push_back(now);
        if self.repairs.len() <= REPAIRS_MAX {
            return RepairDecision::Repair;
        }
        self.repairs = VecDeque::new();
        self.last_change = now;
        let mut backoff = ExponentialBackoff::new(REPAIR_DELAY_MIN, REPAIR_DELAY_MAX);
        self.backoff = Some((backoff, now.after(backoff.next_delay())));
        self.backoff = self.backoff.map(|(_, until)| (backoff, until));
        RepairDecision::RepairContested
    }

    /// Ends the contested state after `quiet_time`; an error is the moment to call this again. `None`: it is not
    /// contested.
    pub fn try_settle(&mut self, now: Moment, quiet_time: Duration) -> Option<Result<(), Moment>> {
        self.backoff.as_ref()?;
        if now.since(self.last_change) < quiet_time {
            return Some(Err(self.last_change.after(quiet_time)));
        }
        self.backoff = None;
        Some(Ok(()))
    }
}

impl Default for FlapDetector {
    fn default() -> Self {
        Self::new()
    }
}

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
    fn a_contested_vertex_gets_at_most_25_repairs_in_ten_seconds() {
        let mut detector = FlapDetector::new();
        let (mut repairs, mut reports) = (0, 0);
        for millis in 0..10_000 {
            match detector.decide_repair(Moment::from_millis(millis)) {
                RepairDecision::Repair => repairs += 1,
                RepairDecision::RepairContested => {
                    repairs += 1;
                    reports += 1;
                }
                RepairDecision::Delay(_) => {}
            }
        }
        assert!(repairs <= 25, "{repairs} repairs");
        assert_eq!(reports, 1);
    }

    #[test]
    fn two_repairs_a_second_do_not_make_a_vertex_contested() {
        let mut detector = FlapDetector::new();
        for number in 0..1000 {
            assert_eq!(
                detector.decide_repair(Moment::from_millis(number * 500)),
                RepairDecision::Repair,
                "20 repairs within 10 s are allowed"
            );
        }
    }

    #[test]
    fn slow_repairs_that_take_half_of_the_time_make_a_vertex_contested() {
        let contested_after = |period: u64| {
            let mut detector = FlapDetector::new();
            (1..100).find(|number| {
                let decision = detector.decide_repair(Moment::from_millis(number * period));
                detector.record_repair_time(Duration::from_secs(5));
                decision == RepairDecision::RepairContested
            })
        };
        assert_eq!(contested_after(10_000), Some(21));
        assert_eq!(contested_after(20_000), None);
    }

    #[test]
    fn a_contested_vertex_settles_after_a_minute_without_changes() {
        let mut detector = FlapDetector::new();
        for number in 0..21 {
            detector.decide_repair(Moment::from_millis(number));
        }
        assert!(detector.is_contested());
        detector.record_change(Moment::from_millis(50_000));
        assert_eq!(
            detector.try_settle(Moment::from_millis(60_021), FLAPPING_QUIET_TIME),
            Some(Err(Moment::from_millis(110_000)))
        );
        assert_eq!(detector.try_settle(Moment::from_millis(110_000), FLAPPING_QUIET_TIME), Some(Ok(())));
        assert_eq!(detector.try_settle(Moment::from_millis(110_000), FLAPPING_QUIET_TIME), None);
        assert_eq!(detector.decide_repair(Moment::from_millis(110_001)), RepairDecision::Repair);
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
