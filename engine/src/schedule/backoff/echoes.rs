//! Slows down checks that wake themselves. A program that opens a watched file for writing causes an event even if it
//! changes nothing, so each check would cause the next.
//!
//! Such an event is not lost: it leads to a check after a growing delay. An event between the checks counts at once.

use std::time::Duration;

use crate::clock::Moment;
use crate::schedule::backoff::ExponentialBackoff;

/// The wake-ups in a row from which they are delayed.
const ECHOES_MAX: u32 = 3;
/// An event may arrive this long after the end of the check that has caused it.
const ECHO_LAG_MAX: Duration = Duration::from_millis(20);
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(60);

/// The events during the checks of one vertex.
#[derive(Debug)]
pub(crate) struct EchoDetector {
    /// Until when an event may be an echo of its last check; `None` while a check runs.
    echo_until: Option<Moment>,
    has_echo: bool,
    /// The checks in a row that had one.
    streak: u32,
    backoff: ExponentialBackoff,
    alarm_at: Moment,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::schedule) enum EchoDecision {
    Check,
    CheckAt(Moment),
    /// A later check is planned already.
    Skip,
}

impl Default for EchoDetector {
    fn default() -> Self {
        Self {
            echo_until: Some(Moment::START),
            has_echo: false,
            streak: 0,
            backoff: ExponentialBackoff::new(DELAY_MIN, DELAY_MAX),
            alarm_at: Moment::START,
        }
    }
}

impl EchoDetector {
    pub(in crate::schedule) fn begin_check(&mut self) {
        if !std::mem::take(&mut self.has_echo) {
            *self = Self::default();
        }
        self.echo_until = None;
    }

    /// The check has not begun after all.
    pub(in crate::schedule) fn withdraw_check(&mut self) {
        self.has_echo = self.streak > 0;
        self.echo_until = Some(Moment::START);
    }

    pub(in crate::schedule) fn end_check(&mut self, now: Moment) {
        self.echo_until = Some(now.after(ECHO_LAG_MAX));
    }

    pub(in crate::schedule) const fn is_slowed(&self) -> bool {
        self.streak >= ECHOES_MAX
    }

    pub(in crate::schedule) fn may_echo(&self, now: Moment) -> bool {
        self.echo_until.is_none_or(|until| now < until)
    }

    /// Decides on an event. Slowed vertices that watch the same file also wake each other: `others_echo` tells of that.
    pub(in crate::schedule) fn decide(&mut self, others_echo: bool, now: Moment) -> EchoDecision {
        if self.may_echo(now) {
            self.streak += u32::from(!std::mem::replace(&mut self.has_echo, true));
        } else if !others_echo {
            return EchoDecision::Check;
        }
        if !self.is_slowed() {
            EchoDecision::Check
        } else if now < self.alarm_at {
            EchoDecision::Skip
        } else {
            self.alarm_at = now.after(self.backoff.next_delay());
            EchoDecision::CheckAt(self.alarm_at)
        }
    }
}
