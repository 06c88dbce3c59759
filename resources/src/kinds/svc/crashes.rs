//! Recognises a service that keeps failing while systemd keeps restarting it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// This many failed runs …
pub(super) const CRASHES_MAX: usize = 3;
/// … within this time make the resource fail.
pub(super) const CRASHES_WITHIN: Duration = Duration::from_secs(60);

/// How the last runs of a service ended.
#[derive(Debug, Default)]
pub(super) struct RecentCrashes {
    /// The last failed runs, with the time at which each was seen.
    runs: VecDeque<(String, Instant)>,
    /// Whether the last run that was seen to end had no failure.
    pub(super) has_clean_exit: bool,
}

impl RecentCrashes {
    /// Records that the run with this invocation ID has failed.
    pub(super) fn record(&mut self, run: &str, now: Instant) {
        self.has_clean_exit = false;
        if self.runs.back().is_none_or(|(last, _)| last != run) {
            self.runs.push_back((run.to_owned(), now));
        }
        if self.runs.len() > CRASHES_MAX {
            self.runs.pop_front();
        }
    }

    /// Whether at least `count` runs have failed lately.
    pub(super) fn are_at_least(&self, count: usize, now: Instant) -> bool {
        self.runs.iter().filter(|(_, seen)| now.duration_since(*seen) < CRASHES_WITHIN).count() >= count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_counts_once_and_for_a_minute() {
        let (mut crashes, start) = (RecentCrashes::default(), Instant::now());
        ["a", "a", "b"].iter().for_each(|run| crashes.record(run, start));
        assert!(!crashes.are_at_least(CRASHES_MAX, start));
        crashes.record("c", start);
        assert!(crashes.are_at_least(CRASHES_MAX, start));
        assert!(!crashes.are_at_least(1, start + CRASHES_WITHIN));
    }
}
