//! Decides when a leader without a quorum stops its heartbeats. Followers that still hear it would never elect another.

use std::time::Duration;

use crate::replica::ms;
use crate::replica::settings::RaftSettings;

/// Heartbeats to a member do not overlap, so the last answered one is up to two round trips old. Two more round trips
/// allow for a lost packet.
const ROUND_TRIPS_ALLOWED: u64 = 4;

/// What a leader has seen of its quorum, in milliseconds of the replica.
#[derive(Debug)]
pub(super) struct QuorumContact {
    /// When the last message that a quorum answered was sent; at first, when the leadership began.
    answered_ms: u64,
    /// That answer took at least this long. 0 on a LAN.
    round_trip_ms: u64,
    checked_ms: u64,
}

impl QuorumContact {
    pub(super) const fn new(now_ms: u64) -> Self {
        Self { answered_ms: now_ms, round_trip_ms: 0, checked_ms: now_ms }
    }

    /// Whether the leader must be silent now. `answer_age` is the age of the last message that a quorum answered.
    pub(super) fn is_muted(&mut self, settings: &RaftSettings, now_ms: u64, answer_age: Option<Duration>) -> bool {
        let answered_ms = answer_age.map_or(0, |age| now_ms.saturating_sub(ms(age)));
        // Rounding and scheduling move the time of the same answer a little.
        if answered_ms > self.answered_ms + ms(settings.heartbeat) / 10 {
            self.round_trip_ms = self.checked_ms.saturating_sub(answered_ms).min(ms(settings.election_min));
            self.answered_ms = answered_ms;
        }
        self.checked_ms = now_ms;
        let lost_ms = self.answered_ms + ms(settings.election_max) + ROUND_TRIPS_ALLOWED * self.round_trip_ms;
        // Silence alternates with attempts to reach a quorum again.
        now_ms.checked_sub(lost_ms).is_some_and(|since| (since / ms(settings.quorum_probe)).is_multiple_of(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times at which the leader falls silent or resumes, if nothing sent after the first second is answered.
    fn changes(round_trip_ms: u64) -> Vec<u64> {
        let mut contact = QuorumContact::new(0);
        let mut was_muted = false;
        let is_change = |now_ms: &u64| {
            let answered_ms = now_ms.checked_sub(round_trip_ms).map(|sent_ms| (sent_ms / 100 * 100).min(1_000));
            let age = answered_ms.map(|answered_ms| Duration::from_millis(now_ms - answered_ms));
            let is_muted = contact.is_muted(&RaftSettings::LAN, *now_ms, age);
            std::mem::replace(&mut was_muted, is_muted) != is_muted
        };
        (0..4_000).step_by(100).filter(is_change).collect()
    }

    #[test]
    fn a_leader_waits_longer_for_a_distant_quorum() {
        assert_eq!(changes(1), [1_500, 2_500, 3_500]);
        assert_eq!(changes(210), [2_300, 3_300]);
    }
}
