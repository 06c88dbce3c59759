//! Limits the work that the polls of one host cause. No clock: times are milliseconds of the replica.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::PeerId;

/// The time after which all hosts have their whole budget again.
const PERIOD_MS: u64 = 100;
/// The bytes of entries for one host in that time: 20 MiB a second.
const BYTES_MAX: usize = 2 << 20;
/// Each poll counts as this many bytes more, which allows 5,000 a second.
const BYTES_PER_POLL: usize = 4 << 10;

/// What each host has used in the present period.
#[derive(Debug, Default)]
pub(crate) struct PollBudget {
    period: u64,
    used: BTreeMap<PeerId, usize>,
}

impl PollBudget {
    /// How long the next poll of a host must wait, if it must.
    pub(crate) fn wait(&self, peer: PeerId, now_ms: u64) -> Option<Duration> {
        let is_used_up =
            self.period == now_ms / PERIOD_MS && self.used.get(&peer).is_some_and(|used| *used >= BYTES_MAX);
        is_used_up.then(|| Duration::from_millis(PERIOD_MS - now_ms % PERIOD_MS))
    }

    /// Counts an answer with this many bytes of entries.
    pub(crate) fn charge(&mut self, peer: PeerId, bytes: usize, now_ms: u64) {
        if std::mem::replace(&mut self.period, now_ms / PERIOD_MS) != self.period {
            self.used.clear();
        }
        *self.used.entry(peer).or_default() += bytes + BYTES_PER_POLL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_host_waits_alone_until_the_next_period() {
        let (mut budget, greedy, other) = (PollBudget::default(), PeerId(1), PeerId(2));
        budget.charge(other, 100, 1_010);
        (0..BYTES_MAX / BYTES_PER_POLL).for_each(|_| budget.charge(greedy, 0, 1_020));
        assert_eq!([greedy, other].map(|peer| budget.wait(peer, 1_030)), [Some(Duration::from_millis(70)), None]);
        assert_eq!(budget.wait(greedy, 1_100), None);
        budget.charge(greedy, BYTES_MAX / 2, 1_100);
        assert_eq!(budget.wait(greedy, 1_100), None, "the last period no longer counts");
    }
}
