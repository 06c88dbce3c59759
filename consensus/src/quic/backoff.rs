//! Exponential backoff between attempts to reach a peer.

use std::time::Duration;

/// Longest delay after the first failure.
const FIRST_DELAY: Duration = Duration::from_millis(100);
/// Longest delay after many failures.
const LONGEST_DELAY: Duration = Duration::from_secs(5);

/// Counts failures in a row.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Records a failure and returns the delay before the next attempt.
    ///
    /// The delay doubles each time. `chance` is a uniformly distributed random number that selects a value between half
    /// and all of it, so that many peers that lost the same one do not return at the same moment.
    pub(super) fn next_delay(&mut self, chance: u32) -> Duration {
        let whole = FIRST_DELAY.saturating_mul(1 << self.failures.min(16)).min(LONGEST_DELAY);
        self.failures = self.failures.saturating_add(1);
        let half = whole / 2;
        half + half.mul_f64(f64::from(chance) / f64::from(u32::MAX))
    }

    /// Starts again, because the peer was reached or has connected to this one.
    pub(super) fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_from_a_tenth_of_a_second_to_five_seconds() {
        let (mut low, mut high) = (Backoff::default(), Backoff::default());
        let waits: Vec<_> = (0..40).map(|_| (low.next_delay(0), high.next_delay(u32::MAX))).collect();
        assert_eq!(waits[0], (FIRST_DELAY / 2, FIRST_DELAY));
        assert_eq!(waits[1], (FIRST_DELAY, FIRST_DELAY * 2));
        assert_eq!(waits[39], (LONGEST_DELAY / 2, LONGEST_DELAY));
        assert!(waits.is_sorted());
        high.reset();
        assert_eq!(high.next_delay(u32::MAX), FIRST_DELAY);
    }
}
