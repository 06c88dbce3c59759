//! Notices the crashes after which systemd restarts a service by itself. Pure bookkeeping.
//!
//! It follows the events, because a read can miss a crash: by default, systemd restarts the service after 100 ms, and
//! then resets its `Result`.

use tokio::time::Instant;

use crate::system::systemd::unit::UnitStateDigest;

/// A service that has crashed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceCrash {
    /// The name that was subscribed.
    pub unit: String,
    /// Whether this crash is reported for the first time.
    pub is_new: bool,
    /// Whether systemd has yet to restart the service.
    pub is_down: bool,
}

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
    is_down: bool,
}

impl CrashTracker {
    /// Forgets earlier crashes, because the change may be their remedy.
    pub(super) const fn record_change(&mut self, now: Instant) {
        self.changed_at = Some(now);
        self.has_new_crash = false;
    }

    /// Records that the subscriber started a new run. A crash of the previous run is not the fault of the change, even if
    /// it came after the change began.
    pub(super) const fn record_start(&mut self) {
        self.has_new_crash = self.has_new_crash && self.is_down;
    }

    /// Records that the change stops the service, and so cannot make it crash. systemd reports the last crash again when
    /// it queues the stop.
    pub(super) const fn record_stop(&mut self) {
        self.changed_at = None;
    }

    pub(super) fn record_result(&mut self, result: &str) {
        self.has_failed = result != "success";
    }

    pub(super) fn record_state(&mut self, state: &UnitStateDigest) {
        let crashed_run = state.run_before_restart().filter(|_| self.has_failed);
        self.is_down = crashed_run.is_some();
        if self.is_down && self.crashed_run.as_deref() != crashed_run {
            self.crashed_run = crashed_run.map(str::to_owned);
            self.has_new_crash = true;
        }
    }

    /// Records that events may have been lost, such as that of a restart.
    pub(super) const fn record_gap(&mut self) {
        self.is_down = false;
    }

    /// The last crash, if it is new or the service is still down, and if the subscriber changed the unit at
    /// `changed_since` or later.
    pub(super) fn take_crash(&mut self, unit: &str, changed_since: Instant) -> Option<ServiceCrash> {
        let is_new = std::mem::take(&mut self.has_new_crash);
        let is_relevant = (is_new || self.is_down) && self.changed_at >= Some(changed_since);
        is_relevant.then(|| ServiceCrash { unit: unit.to_owned(), is_new, is_down: self.is_down })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::system::systemd::unit::ActiveState;

    fn end_run(tracker: &mut CrashTracker, run: &str, result: &str) {
        tracker.record_result(result);
        tracker.record_state(&UnitStateDigest::new(ActiveState::Activating, "auto-restart".into(), run.into(), None));
    }

    fn restart(tracker: &mut CrashTracker, run: &str) {
        tracker.record_result("success");
        tracker.record_state(&UnitStateDigest::new(ActiveState::Active, "running".into(), run.into(), None));
    }

    fn crash(is_new: bool, is_down: bool) -> Option<ServiceCrash> {
        Some(ServiceCrash { unit: "app".to_owned(), is_new, is_down })
    }

    #[test]
    fn a_crash_is_new_once_and_a_clean_exit_is_none() {
        let start = Instant::now();
        let mut tracker = CrashTracker::default();
        tracker.record_change(start);
        end_run(&mut tracker, "a", "success");
        assert_eq!(tracker.take_crash("app", start), None);
        restart(&mut tracker, "b");
        end_run(&mut tracker, "b", "exit-code");
        assert_eq!(tracker.take_crash("app", start), crash(true, true));
        end_run(&mut tracker, "b", "exit-code");
        assert_eq!(tracker.take_crash("app", start), crash(false, true));
        restart(&mut tracker, "c");
        assert_eq!(tracker.take_crash("app", start), None);
        end_run(&mut tracker, "c", "signal");
        restart(&mut tracker, "d");
        assert_eq!(tracker.take_crash("app", start), crash(true, false));
    }

    #[test]
    fn a_crash_of_the_replaced_run_is_not_blamed_on_the_change() {
        let start = Instant::now();
        let mut tracker = CrashTracker::default();
        tracker.record_change(start);
        end_run(&mut tracker, "a", "exit-code");
        restart(&mut tracker, "b");
        tracker.record_start();
        assert_eq!(tracker.take_crash("app", start), None);
        restart(&mut tracker, "c");
        end_run(&mut tracker, "c", "exit-code");
        tracker.record_start();
        assert_eq!(tracker.take_crash("app", start), crash(true, true));
    }

    #[test]
    fn only_a_crash_after_a_recent_change_counts() {
        let start = Instant::now();
        let mut tracker = CrashTracker::default();
        end_run(&mut tracker, "a", "exit-code");
        assert_eq!(tracker.take_crash("app", start), None);
        end_run(&mut tracker, "b", "exit-code");
        tracker.record_change(start);
        restart(&mut tracker, "c");
        assert_eq!(tracker.take_crash("app", start), None);
        end_run(&mut tracker, "c", "exit-code");
        assert_eq!(tracker.take_crash("app", start + Duration::from_secs(1)), None);
    }
}
