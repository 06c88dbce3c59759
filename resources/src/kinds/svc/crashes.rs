//! Recognises a service that keeps failing while systemd keeps restarting it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// This many failed runs …
pub(super) const CRASHES_MAX: usize = 3;
/// … within this time make the resource fail.
const CRASHES_WITHIN: Duration = Duration::from_secs(60);

/// How the last runs of a service ended.
#[derive(Debug, Default)]
pub(super) struct RecentCrashes {
    /// The last failed runs, with the time at which each was seen.
    runs: VecDeque<(String, Instant)>,
    /// Whether the last run that was seen to end had no failure.
    pub(super) has_clean_exit: bool,
    /// When a refresh found the service in a restart loop, unless mgmt has restarted the service since.
    loop_notified_at: Option<Instant>,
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

    /// Forgets the failed runs, because the change behind a refresh may be their remedy.
    pub(super) fn record_notification(&mut self, now: Instant) {
        let loop_notified_at = if self.are_at_least(CRASHES_MAX, now) { Some(now) } else { self.loop_notified_at };
        *self = Self { loop_notified_at, ..Self::default() };
    }

    pub(super) const fn record_start(&mut self) {
        self.loop_notified_at = None;
    }

    /// Whether the present run belongs to a restart loop. A reload might not keep it from crashing like the others.
    pub(super) fn needs_restart(&self, now: Instant) -> bool {
        self.loop_notified_at.is_some_and(|at| now.duration_since(at) < CRASHES_WITHIN)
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

    #[test]
    fn only_a_service_in_a_loop_needs_a_restart_and_only_once() {
        let mut crashes = RecentCrashes::default();
        let now = Instant::now();
        crashes.record("a", now);
        crashes.record_notification(now);
        assert!(!crashes.needs_restart(now));
        ["b", "c", "d"].iter().for_each(|run| crashes.record(run, now));
        crashes.record_notification(now);
        crashes.record_notification(now);
        assert!(crashes.needs_restart(now) && !crashes.are_at_least(1, now));
        crashes.record_start();
        assert!(!crashes.needs_restart(now));
    }
}
