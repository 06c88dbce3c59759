//! The proof that a state is current. A feeder that is cut off together with an old leader still hears heartbeats,
//! so only the confirmation of a quorum counts.

use std::time::Duration;

use openraft::{AsyncRuntime, Instant as _};

use crate::platform::Platform;

/// A feeder that has hosts renews its mark at this interval.
pub(crate) const MARK_INTERVAL: Duration = Duration::from_millis(500);
/// With an older mark, a feeder counts as cut off. An election takes less.
pub(crate) const MARK_AGE_MAX: Duration = Duration::from_secs(2);

/// Measures time, also that in which the machine sleeps.
pub(crate) struct Stopwatch<G: Platform>(<G::Runtime as AsyncRuntime>::Instant, u64);

impl<G: Platform> Stopwatch<G> {
    pub(crate) fn start() -> Self {
        Self(<G::Runtime as AsyncRuntime>::Instant::now(), G::unix_ms())
    }

    /// At least this time has passed.
    pub(crate) fn at_least(&self) -> Duration {
        self.0.elapsed()
    }

    /// At most this time has passed.
    pub(crate) fn at_most(&self) -> Duration {
        self.at_least().max(Duration::from_millis(G::unix_ms().saturating_sub(self.1)))
    }
}

/// Every write that a quorum had acknowledged up to some time ago is at or below an index.
pub(crate) struct QuorumMark<G: Platform> {
    pub(crate) index: u64,
    first_age: Duration,
    since: Stopwatch<G>,
}

impl<G: Platform> QuorumMark<G> {
    pub(crate) fn new(index: u64, age: Duration) -> Self {
        Self { index, first_age: age, since: Stopwatch::start() }
    }

    pub(crate) fn age(&self) -> Duration {
        self.first_age.saturating_add(self.since.at_most())
    }

    pub(crate) fn is_fresh(&self) -> bool {
        self.age() < MARK_AGE_MAX
    }
}

/// The marks that a host has got, and whose indices it has not applied yet. While there are writes, the mark of an answer
/// is often ahead of its entries, and is only reached with the next round. That takes seconds on a large feeder.
pub(crate) struct PendingMarks<G: Platform> {
    earlier: Option<QuorumMark<G>>,
    latest: Option<QuorumMark<G>>,
}

impl<G: Platform> PendingMarks<G> {
    pub(crate) const fn new() -> Self {
        Self { earlier: None, latest: None }
    }

    /// Adds the mark of an answer, before its entries are applied.
    pub(crate) fn add(&mut self, mark: Option<QuorumMark<G>>) {
        let before = std::mem::replace(&mut self.latest, mark);
        if !self.earlier.as_ref().is_some_and(QuorumMark::is_fresh) {
            self.earlier = before;
        }
    }

    /// Removes the marks at or below an index, and returns the latest of them.
    pub(crate) fn take_reached(&mut self, index: u64) -> Option<QuorumMark<G>> {
        let [earlier, latest] = [&mut self.earlier, &mut self.latest].map(|it| it.take_if(|mark| mark.index <= index));
        latest.or(earlier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::NativePlatform;

    #[test]
    fn a_host_that_is_always_a_long_round_behind_reaches_each_mark() {
        let mut marks = PendingMarks::<NativePlatform>::new();
        let reached = [10, 20, 30, 40].map(|fed| {
            marks.add(Some(QuorumMark::new(fed + 1, MARK_AGE_MAX)));
            marks.take_reached(fed).map(|mark| mark.index)
        });
        assert_eq!(reached, [None, Some(11), Some(21), Some(31)]);
    }
}
