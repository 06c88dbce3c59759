//! Convergence: quiet for long enough. Quiet means that no vertex is being repaired, waits for its first check, or
//! waits for a retry. A check that finds a vertex as it was does not end the quiet time.

use std::time::Duration;

use crate::clock::Moment;

/// Counts the changes that may have disturbed a polled vertex.
#[derive(Debug, Default)]
pub(super) struct SideEffects {
    pub(super) count: u32,
    /// The count at the last round of checks.
    pub(super) rechecked: u32,
}

/// How much the work of a vertex matters to convergence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Activity {
    /// It does nothing.
    #[default]
    Idle,
    /// It is checked again because an interval is over. Nothing suggests that it has changed.
    Polling,
    /// It is checked again because of an event. Convergence waits for the result, but the quiet time continues.
    Rechecking,
    /// All other work: it ends the quiet time.
    Working,
}

/// Number of vertices with each activity other than idle.
#[derive(Debug, Default)]
pub(crate) struct ActivityCounts {
    pub(super) polling: usize,
    pub(super) rechecking: usize,
    pub(super) working: usize,
}

impl ActivityCounts {
    /// Number of vertices that are not idle.
    pub(super) const fn busy(&self) -> usize {
        self.polling + self.rechecking + self.working
    }

    pub(super) fn count_of(&mut self, activity: Activity) -> Option<&mut usize> {
        match activity {
            Activity::Idle => None,
            Activity::Polling => Some(&mut self.polling),
            Activity::Rechecking => Some(&mut self.rechecking),
            Activity::Working => Some(&mut self.working),
        }
    }
}

/// Detects convergence.
#[derive(Debug, Clone, Copy)]
pub struct Convergence {
    timeout: Duration,
    quiet_since: Option<Moment>,
    /// It has been quiet for long enough, but a check is still running. Its end leads to the next update.
    awaits_check: bool,
    converged: bool,
}

impl Convergence {
    /// Creates a detector that reports convergence after `timeout` of quiet.
    pub const fn new(timeout: Duration) -> Self {
        Self { timeout, quiet_since: None, awaits_check: false, converged: false }
    }

    /// Records whether any vertex is working now. `awaits_check` tells whether a running check must end first; it is
    /// only called when everything else is ready for convergence. Returns the new state if it changed.
    pub fn update(&mut self, working: bool, awaits_check: impl FnOnce() -> bool, now: Moment) -> Option<bool> {
        if working {
            self.quiet_since = None;
        } else {
            self.quiet_since.get_or_insert(now);
        }
        let is_due = self.quiet_since.is_some_and(|since| now.since(since) >= self.timeout);
        self.awaits_check = is_due && !self.converged && awaits_check();
        let converged = is_due && !self.awaits_check;
        (converged != self.converged).then(|| {
            self.converged = converged;
            converged
        })
    }

    /// Starts the quiet time again, because of news without work.
    pub fn restart(&mut self) {
        self.quiet_since = None;
    }

    /// When to call [`update`](Self::update) even if nothing happens.
    pub fn wake_at(&self) -> Option<Moment> {
        if self.converged || self.awaits_check { None } else { self.quiet_since.map(|since| since.after(self.timeout)) }
    }

    /// Since when it is quiet; `None` while a vertex is working.
    pub const fn quiet_since(&self) -> Option<Moment> {
        self.quiet_since
    }

    /// Whether it has been quiet for long enough.
    pub const fn is_converged(&self) -> bool {
        self.converged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_restarts_the_quiet_period() {
        let mut convergence = Convergence::new(Duration::from_secs(5));
        let mut update = |working, millis| convergence.update(working, || false, Moment::from_millis(millis));
        assert_eq!(update(true, 0), None);
        assert_eq!(update(false, 1000), None);
        assert_eq!(update(true, 5999), None, "work restarts the period");
        assert_eq!(update(false, 6000), None);
        assert_eq!(update(false, 10_999), None);
        assert_eq!(update(false, 11_000), Some(true));
        assert_eq!(update(true, 11_001), Some(false));
    }

    #[test]
    fn a_running_check_delays_convergence_but_does_not_end_it() {
        let mut convergence = Convergence::new(Duration::from_secs(5));
        let at = Moment::from_millis;
        assert_eq!(convergence.update(false, || true, at(0)), None);
        assert_eq!(convergence.wake_at(), Some(at(5000)));
        assert_eq!(convergence.update(false, || true, at(5000)), None);
        assert_eq!(convergence.wake_at(), None, "the end of the check leads to the next update");
        assert_eq!(convergence.update(false, || false, at(5100)), Some(true));
        assert_eq!(convergence.update(false, || true, at(5200)), None, "it stays converged");
    }

    #[test]
    fn without_a_timeout_convergence_is_immediate() {
        assert_eq!(Convergence::new(Duration::ZERO).update(false, || false, Moment::START), Some(true));
    }
}
