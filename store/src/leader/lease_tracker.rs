//! Tracks when each lease runs out, in the memory of the present leader. Leases are granted and ended in the log.
//! Renewals are not in the log, because they would be most of it.
//!
//! - A lease that is renewed in time does not end.
//! - A lease that is not renewed ends at most its TTL after the last renewal, plus the time that a backlog takes.
//! - A lease that was reported as expired cannot be renewed any more.
//!
//! None of this proves that the holder of a lease has stopped. That is why locks have fencing tokens.
//!
//! The tracker has no clock. Moments are milliseconds of the leader's monotonic clock. A new leader gives each lease
//! its full TTL again, because it does not know the renewals that the last leader has received.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::CommandBody;
use crate::model::event::LeaseId;
use crate::model::limits::EXPIRIES_PER_S_MAX;

/// Maximum number of leases that end at once: enough for those that expire together between two checks.
const EXPIRIES_BURST: u64 = EXPIRIES_PER_S_MAX / 2;
/// A lease that was reported as expired and still exists is reported again after this time, because the proposal to end
/// it was lost.
pub const REPORT_AGAIN_MS: u64 = 1_000;
/// A leader that has not checked the leases for this long was suspended, and renewals have waited in its sockets. The
/// time that it missed does not count for any lease. The caller has to check at least four times as often.
pub const CHECK_GAP_MS_MAX: u64 = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TrackedLease {
    ttl_ms: u64,
    /// When to act on it: it expires, or is reported as expired again.
    due_ms: u64,
    /// Whether it was reported as expired. Then it is too late for a renewal.
    reported_expired: bool,
}

/// Tracks when each lease ends unless it is renewed. Empty on a member that does not lead.
#[derive(Debug, Default)]
pub struct LeaseTracker {
    leases: BTreeMap<LeaseId, TrackedLease>,
    /// The same leases, ordered by what is due first.
    due: BTreeSet<(u64, LeaseId)>,
    /// The last moment that a caller has passed.
    last_ms: u64,
    /// Total time during which this process was suspended. It is subtracted from all moments.
    suspended_ms: u64,
    /// Number of leases that may end now, in thousandths. It grows with time.
    allowance: u64,
    leads: bool,
}

impl LeaseTracker {
    /// Creates a tracker for a member that does not lead.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that this member leads now. `leases` are all leases with their TTL. Everything that earlier leaders may
    /// have proposed must be applied before: it may end a lease, which must not be renewed here.
    pub fn promote(&mut self, now_ms: u64, leases: impl IntoIterator<Item = (LeaseId, u64)>) {
        *self = Self { last_ms: now_ms, allowance: EXPIRIES_BURST * 1000, leads: true, ..Self::default() };
        for (id, ttl_ms) in leases {
            self.grant(now_ms, id, ttl_ms);
        }
    }

    /// Records that this member does not lead any more.
    pub fn demote(&mut self) {
        *self = Self::default();
    }

    /// Whether this member leads, as far as the tracker knows.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leads
    }

    /// Records that the log has granted a lease. If the lease exists already, its TTL changes, and it is renewed.
    pub fn grant(&mut self, now_ms: u64, id: LeaseId, ttl_ms: u64) {
        if self.leads {
            let due_ms = self.advance_to(now_ms).saturating_add(ttl_ms);
            self.update_lease(id, TrackedLease { ttl_ms, due_ms, reported_expired: false });
        }
    }

    /// Records that the log has ended a lease.
    pub fn remove(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.remove(&id) {
            self.due.remove(&(lease.due_ms, id));
        }
    }

    /// Replaces the set of leases, with their TTL. This does what [`LeaseTracker::grant`] and [`LeaseTracker::remove`]
    /// do one by one. Call it when something was applied since the last call.
    pub fn set_leases(&mut self, now_ms: u64, leases: impl IntoIterator<Item = (LeaseId, u64)>) {
        let mut ended: BTreeSet<LeaseId> = self.leases.keys().copied().collect();
        for (id, ttl_ms) in leases {
            if !ended.remove(&id) {
                self.grant(now_ms, id, ttl_ms);
            }
        }
        for id in ended {
            self.remove(id);
        }
    }

    /// Renews a lease. `false`: this member does not lead, there is no such lease, or it has expired.
    #[must_use]
    pub fn renew(&mut self, now_ms: u64, id: LeaseId) -> bool {
        let now_ms = self.advance_to(now_ms);
        match self.leases.get(&id).copied() {
            Some(lease) if !lease.reported_expired => {
                self.update_lease(id, TrackedLease { due_ms: now_ms.saturating_add(lease.ttl_ms), ..lease });
                true
            }
            _ => false,
        }
    }

    /// Milliseconds until a lease expires; `None` if it is unknown.
    #[must_use]
    pub fn time_left_ms(&mut self, now_ms: u64, id: LeaseId) -> Option<u64> {
        let now_ms = self.advance_to(now_ms);
        self.leases.get(&id).map(|lease| if lease.reported_expired { 0 } else { lease.due_ms.saturating_sub(now_ms) })
    }

    /// The leases that have expired, to be ended with [`LeaseTracker::expire_command`]. Those that are overdue the
    /// longest come first.
    #[must_use]
    pub fn expired(&mut self, now_ms: u64) -> Vec<LeaseId> {
        let now_ms = self.advance_to(now_ms);
        let mut expired = Vec::new();
        while let Some(&(due_ms, id)) = self.due.first() {
            if due_ms > now_ms || self.allowance < 1000 {
                break;
            }
            self.allowance -= 1000;
            let lease = self.leases[&id];
            self.update_lease(
                id,
                TrackedLease { due_ms: now_ms.saturating_add(REPORT_AGAIN_MS), reported_expired: true, ..lease },
            );
            expired.push(id);
        }
        expired
    }

    /// The command that ends these leases. Leases that have ended by then are skipped.
    #[must_use]
    pub fn expire_command(leases: Vec<LeaseId>) -> CommandBody {
        CommandBody::LeaseExpire { leases }
    }

    /// Number of leases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there are no leases.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// The present moment, without the time during which this process was suspended. Also refills the allowance.
    fn advance_to(&mut self, now_ms: u64) -> u64 {
        let gap_ms = now_ms.saturating_sub(self.last_ms);
        self.last_ms = self.last_ms.max(now_ms);
        if gap_ms > CHECK_GAP_MS_MAX {
            self.suspended_ms += gap_ms - CHECK_GAP_MS_MAX;
        }
        // 1000 per second are one per millisecond, which is 1000 thousandths.
        self.allowance = gap_ms.saturating_mul(EXPIRIES_PER_S_MAX).saturating_add(self.allowance);
        self.allowance = self.allowance.min(EXPIRIES_BURST * 1000);
        self.last_ms - self.suspended_ms
    }

    /// Updates a lease in both maps.
    fn update_lease(&mut self, id: LeaseId, lease: TrackedLease) {
        if let Some(previous) = self.leases.insert(id, lease) {
            self.due.remove(&(previous.due_ms, id));
        }
        self.due.insert((lease.due_ms, id));
    }
}

#[cfg(test)]
mod tests;
