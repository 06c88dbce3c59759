//! On the leader: the attached hosts of all feeders. No clock: times are milliseconds of the replica.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::feeder::hosts::{HostStart, hold_ms, starts_of};
use crate::identity::PeerId;
use crate::limits::HOST_STARTS_MAX;
use crate::wire::feed::{FeederInstructions, HostSighting};

/// A feeder reports its hosts at this interval.
pub(crate) const REPORT_INTERVAL_MS: u64 = 1_000;
/// A host counts as up until it has been overdue for this long.
const OVERDUE_MS: u64 = 2_000;
/// Until then, it may only be late.
const LATE_MS: u64 = 60_000;
/// A process that polls this long after another one has started is not its predecessor.
const OVERLAP_MS: i64 = 1_000;

/// The shortest delay between two reports, while hosts arrive. Each report has all hosts of the feeder, so the delay
/// grows with their number.
pub(crate) fn shortest_report_delay(hosts: usize) -> Duration {
    Duration::from_millis((hosts as u64).clamp(100, REPORT_INTERVAL_MS))
}

/// An attached host as the leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttachedHost {
    /// How long news of it has been overdue.
    pub silent_ms: u64,
    /// The last index that it has applied.
    pub applied: u64,
    /// Its run has ended as planned.
    pub has_ended: bool,
    /// Whether it would enter the group.
    pub is_candidate: bool,
}

impl AttachedHost {
    /// Whether it follows a feeder now.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        !self.has_ended && self.silent_ms <= OVERDUE_MS
    }
}

/// The number of hosts by which feeders set their pace. Hosts that are late keep a mesh large: the quicker polls and
/// searches of a small one would make the others late too.
pub(crate) fn pacing_count(hosts: &BTreeMap<PeerId, AttachedHost>) -> u64 {
    let recent = hosts.values().filter(|host| !host.has_ended && host.silent_ms <= LATE_MS).count() as u64;
    if hold_ms(recent) > hold_ms(0) { recent } else { hosts.values().filter(|host| host.is_up()).count() as u64 }
}

/// A sighting with its time, which may be before the start of this replica.
#[derive(Debug)]
struct DatedSighting {
    sighting: HostSighting,
    polled_ms: i64,
}

/// The reports of all feeders.
#[derive(Debug, Default)]
pub(crate) struct HostCensus {
    starts: BTreeMap<HostStart, DatedSighting>,
    pub(crate) instructions: FeederInstructions,
}

impl HostCensus {
    /// Records a host, unless another feeder has seen it later.
    pub(crate) fn record(&mut self, sighting: HostSighting, now_ms: u64) {
        let start = (sighting.peer, sighting.start);
        let polled_ms = now_ms.cast_signed().saturating_sub_unsigned(sighting.silent_ms);
        if sighting.has_ended || self.starts.get(&start).is_none_or(|known| known.polled_ms <= polled_ms) {
            self.starts.insert(start, DatedSighting { sighting, polled_ms });
        }
        let others = || self.starts.range(starts_of(sighting.peer));
        if others().count() > HOST_STARTS_MAX
            && let Some((&oldest, _)) = others().min_by_key(|(_, other)| other.polled_ms)
        {
            self.starts.remove(&oldest);
        }
    }

    fn state(&self, dated: &DatedSighting, now_ms: u64) -> AttachedHost {
        let HostSighting { applied, has_ended, is_candidate, .. } = dated.sighting;
        let silent_ms = now_ms
            .cast_signed()
            .abs_diff(dated.polled_ms)
            .saturating_sub(hold_ms(self.instructions.hosts) + REPORT_INTERVAL_MS);
        AttachedHost { silent_ms, applied, has_ended, is_candidate }
    }

    /// Each host, by its process that has polled last.
    pub(crate) fn hosts(&self, now_ms: u64) -> BTreeMap<PeerId, AttachedHost> {
        let mut by_time: Vec<_> = self.starts.values().collect();
        by_time.sort_by_key(|dated| dated.polled_ms);
        by_time.into_iter().map(|dated| (dated.sighting.peer, self.state(dated, now_ms))).collect()
    }

    /// Forgets the hosts that are no longer registered, and finds the copies of running hosts.
    pub(crate) fn review(&mut self, is_registered: impl Fn(PeerId) -> bool, now_ms: u64) {
        self.starts.retain(|(peer, _), _| is_registered(*peer));
        let began_ms = |dated: &DatedSighting| dated.polled_ms.saturating_sub_unsigned(dated.sighting.uptime_ms);
        let is_copy = |(start, later): &(&HostStart, &DatedSighting)| {
            self.starts.range(starts_of(start.0)).any(|(_, first)| {
                began_ms(first) < began_ms(later)
                    && first.polled_ms > began_ms(later).saturating_add(OVERLAP_MS)
                    && self.state(first, now_ms).is_up()
            })
        };
        self.instructions.duplicates = self.starts.iter().filter(is_copy).map(|(start, _)| *start).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_hosts_do_not_give_a_large_mesh_the_pace_of_a_small_one() {
        let with_half_silent = |count: u128, silent_ms: u64| {
            let host = |silent_ms| AttachedHost { silent_ms, applied: 0, has_ended: false, is_candidate: false };
            pacing_count(&(0..count).map(PeerId).zip([0, silent_ms].map(host).into_iter().cycle()).collect())
        };
        assert_eq!(
            [with_half_silent(800, 10_000), with_half_silent(800, 90_000), with_half_silent(8, 10_000)],
            [800, 400, 4]
        );
    }

    #[test]
    fn arrivals_never_make_a_large_feeder_report_more_than_it_does_at_rest() {
        let sightings_per_second = |hosts: usize| hosts as u128 * 1_000 / shortest_report_delay(hosts).as_millis();
        assert_eq!([10, 100, 500, 1_000, 5_000].map(sightings_per_second), [100, 1_000, 1_000, 1_000, 5_000]);
    }
}
