//! Notices the crashes after which systemd restarts a service by itself. Pure bookkeeping.
//!
//! It follows the events, because a read can miss a crash: by default, systemd restarts the service after 100 ms, and
//! then resets its `Result`.

use std::time::Instant;

use crate::system::systemd::unit::UnitStateDigest;

/// The crashes of one subscribed service.
#[derive(Debug, Default)]
pub(super) struct CrashTracker {
    /// When the subscriber last began to change the unit.
    changed_at: Option<Instant>,
    /// Whether the last `Result` was a failure. systemd reports it just before the unit's new state.
    has_failed: bool,
    /// The invocation ID of the last run that crashed.
    crashed_run: Option<String>,
    has_new_crash: bool,
}

impl CrashTracker {
    /// Forgets earlier crashes, because the change may be their remedy.
    pub(super) const fn record_change(&mut self, now: Instant) {
        self.changed_at = Some(now);
        self.has_new_crash = false;
    }

    pub(super) fn record_result(&mut self, result: &str) {
        self.has_failed = result != "success";
    }

    pub(super) fn record_state(&mut self, state: &UnitStateDigest) {
        if let Some(run) = state.run_before_restart()
            && self.has_failed
            && self.crashed_run.as_deref() != Some(run)
        {
            self.crashed_run = Some(run.to_owned());
            self.has_new_crash = true;
        }
    }

    /// Whether the service crashed since the last call, after a change that began at `changed_since` or later.
    pub(super) fn take_crash(&mut self, changed_since: Instant) -> bool {
        std::mem::take(&mut self.has_new_crash) && self.changed_at >= Some(changed_since)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::system::systemd::unit::ActiveState;

    /// The events of a run that ends with this result, and of the start of the next run.
    fn end_run(tracker: &mut CrashTracker, run: &str, result: &str) {
        tracker.record_result(result);
        for sub_state in ["auto-restart", "auto-restart-queued"] {
            tracker.record_state(&UnitStateDigest::new(ActiveState::Activating, sub_state.into(), run.into(), None));
        }
        tracker.record_result("success");
        tracker.record_state(&UnitStateDigest::new(ActiveState::Active, "running".into(), "next".into(), None));
    }

    #[test]
    fn a_crash_counts_once_and_a_clean_exit_does_not() {
        let start = Instant::now();
        let mut tracker = CrashTracker::default();
        tracker.record_change(start);
        end_run(&mut tracker, "a", "success");
        assert!(!tracker.take_crash(start));
        end_run(&mut tracker, "b", "exit-code");
        assert!(tracker.take_crash(start));
        end_run(&mut tracker, "b", "exit-code");
        assert!(!tracker.take_crash(start));
        end_run(&mut tracker, "c", "signal");
        assert!(tracker.take_crash(start));
    }

    #[test]
    fn only_a_crash_after_a_recent_change_counts() {
        let start = Instant::now();
        let later = start + Duration::from_secs(1);
        let mut tracker = CrashTracker::default();
        end_run(&mut tracker, "a", "exit-code");
        assert!(!tracker.take_crash(start));
        end_run(&mut tracker, "b", "exit-code");
        tracker.record_change(start);
        assert!(!tracker.take_crash(start));
        end_run(&mut tracker, "c", "exit-code");
        assert!(!tracker.take_crash(later));
    }
}
