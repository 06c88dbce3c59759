//! The thresholds for choosing masters, each with its reason.

use std::num::NonZeroU32;

/// Thresholds. The program uses [`MastersPolicy::LAN`]; simulations may use shorter times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MastersPolicy {
    /// How often the leader checks the members. Events trigger a check at once; this interval is for silence, which
    /// causes none.
    pub check_interval_ms: u64,
    /// A leader without an answer from a quorum for this long changes nothing, because it may no longer be the leader.
    pub quorum_ack_ms_max: u64,
    /// A member counts as alive if it answered within this time: ten heartbeats, because a host with two busy cores is
    /// not dead.
    pub alive_ack_ms_max: u64,
    /// After a longer gap between two checks, the leader itself was stopped, and ignores how long the others were
    /// silent.
    pub check_gap_ms_max: u64,
    /// A member counts as caught up if it is at most this many entries behind the commit index. The limit is absolute,
    /// because a share of an index in the millions would be too many.
    pub lag_entries_max: u64,
    /// A member must stay caught up for this long, which shows that it keeps pace.
    pub caught_up_ms_min: u64,
    /// Below this number of masters the short waiting times apply, because a single master is the greater risk.
    pub voters_few: usize,
    /// With few masters: how long a member must be alive, and the leader must have led, before a change. Three hosts
    /// that join one after the other should become masters while the user is still watching.
    pub stable_few_ms: u64,
    /// The same with enough masters.
    pub stable_ms: u64,
    /// The delay between two changes, with enough masters.
    pub delay_ms: u64,
    /// A master is replaced after this much silence. A reboot of 25 s changes nothing.
    pub failed_ms: u64,
    /// A member counts as having been down after this much silence.
    pub down_ms: u64,
    /// How long it is remembered that a member was down.
    pub failures_remembered_ms: u64,
    /// A learner is removed after this much silence, so that nothing is replicated to it. It returns with a new id.
    pub learner_dead_ms: u64,
    /// The most learners that are removed in one change: as many as a group can have.
    pub learners_removed_max: usize,
    /// The delay before learners are removed, which is never urgent.
    pub removal_delay_ms: u64,
    /// After this much silence of masters that no learner can replace, the number of masters is reduced.
    pub shrink_ms: u64,
    /// Masters move for a better spread only if all have been alive for this long.
    pub spread_quiet_ms: u64,
    /// The delay before such a move.
    pub spread_delay_ms: u64,
    /// A disk is slow if the 99th percentile of its syncs is above this, which is the longest election timeout.
    pub sync_p99_ms_max: u64,
    /// A disk must be slow for this long before it matters.
    pub slow_ms: u64,
    /// The delay between two leadership transfers, because each one stops the writes for a moment.
    pub transfer_delay_ms: u64,
}

impl MastersPolicy {
    /// For hosts on one local network.
    pub const LAN: Self = Self {
        check_interval_ms: 2_000,
        quorum_ack_ms_max: 1_000,
        alive_ack_ms_max: 1_000,
        check_gap_ms_max: 10_000,
        lag_entries_max: 64,
        caught_up_ms_min: 1_000,
        voters_few: 3,
        stable_few_ms: 1_000,
        stable_ms: 10_000,
        delay_ms: 5_000,
        failed_ms: 30_000,
        down_ms: 10_000,
        failures_remembered_ms: 3_600_000,
        learner_dead_ms: 600_000,
        learners_removed_max: crate::limits::RAFT_MEMBERS_MAX,
        removal_delay_ms: 30_000,
        shrink_ms: 24 * 3_600_000,
        spread_quiet_ms: 600_000,
        spread_delay_ms: 60_000,
        sync_p99_ms_max: 500,
        slow_ms: 60_000,
        transfer_delay_ms: 10_000,
    };

    /// The same policy for tests, with shorter waits before a change of masters. What counts as alive, caught up or
    /// slow stays, and so do the times that are as short as those.
    #[must_use]
    pub fn with_waits_divided_by(self, divisor: NonZeroU32) -> Self {
        let divided = |ms: u64| ms / u64::from(divisor.get());
        Self {
            check_interval_ms: divided(self.check_interval_ms),
            stable_ms: divided(self.stable_ms),
            delay_ms: divided(self.delay_ms),
            failed_ms: divided(self.failed_ms),
            removal_delay_ms: divided(self.removal_delay_ms),
            transfer_delay_ms: divided(self.transfer_delay_ms),
            ..self
        }
    }

    /// With this many masters: how long a member must be alive, and the leader must have led, before a change.
    #[must_use]
    pub const fn stable_ms_for(&self, voters: usize) -> u64 {
        if voters < self.voters_few { self.stable_few_ms } else { self.stable_ms }
    }

    /// With this many masters: the delay between two changes.
    #[must_use]
    pub const fn delay_ms_for(&self, voters: usize) -> u64 {
        if voters < self.voters_few { self.stable_few_ms } else { self.delay_ms }
    }
}

impl Default for MastersPolicy {
    fn default() -> Self {
        Self::LAN
    }
}
