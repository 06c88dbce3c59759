//! Decides when other hosts connect to the ports of a host on trial: three times at most, after once before the change.

use std::time::Duration;

/// `ufw limit` refuses the sixth connection from one address in 30 s. After this pause, it has forgotten all of them.
pub const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(31);
/// The least time before the second probe. A service may be about to listen.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const PROBES_MAX: u32 = 3;
/// The first probe does not wait longer for resources that hang.
const FIRST_PROBE_BY: Duration = Duration::from_secs(60);

/// The result of asking other hosts to connect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReachOutcome {
    /// They reach what they reached before.
    Reached,
    /// They answer, and no longer reach a port.
    Lost(String),
    /// No member answers.
    Silent,
}

#[derive(Debug, Default)]
pub(super) struct PortProbes {
    made: u32,
    last_start: Option<Duration>,
    /// The start of the last probe that has reached all ports.
    reached_at: Option<Duration>,
    loss: Option<String>,
}

impl PortProbes {
    /// An earlier process has made the early probe.
    pub(super) fn after_restart() -> Self {
        Self { made: 1, ..Self::default() }
    }

    pub(super) fn record(&mut self, start: Duration, outcome: ReachOutcome) {
        (self.made, self.last_start) = (self.made + 1, Some(start));
        match outcome {
            ReachOutcome::Reached => (self.reached_at, self.loss) = (Some(start), None),
            ReachOutcome::Lost(why) => self.loss = Some(why),
            ReachOutcome::Silent => {}
        }
    }

    /// `soak_end` is known once the host has settled.
    pub(super) fn is_due(&self, soak_end: Option<Duration>, now: Duration) -> bool {
        // The last one decides, so a limit on the rate of connections must have forgotten the others.
        let delay = if self.made + 1 == PROBES_MAX { RATE_LIMIT_WINDOW } else { RETRY_DELAY };
        let is_early = self.made == 0 && soak_end.map_or(now >= FIRST_PROBE_BY, |end| end >= now + RATE_LIMIT_WINDOW);
        let is_wanted = is_early || self.loss.is_some() || soak_end.is_some_and(|end| now >= end && !self.pass(end));
        is_wanted && self.made < PROBES_MAX && self.last_start.is_none_or(|last| now >= last + delay)
    }

    pub(super) fn pass(&self, soak_end: Duration) -> bool {
        self.loss.is_none() && (self.reached_at >= Some(soak_end) || self.made >= PROBES_MAX)
    }

    /// What the last answer lacked.
    pub(super) const fn loss(&self) -> Option<&String> {
        self.loss.as_ref()
    }

    pub(super) fn final_loss(&self) -> Option<&String> {
        self.loss().filter(|_| self.made >= PROBES_MAX)
    }
}
