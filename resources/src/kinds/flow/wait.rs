//! The `wait` kind: a condition that has to hold before later resources run. It never changes the host.
//!
//! Each check makes one attempt, so a waiting resource shows in the status and delays no shutdown. Once the result is
//! final, the watch makes the attempts, and raises the signal only for news.

mod condition;
pub(crate) mod declaration;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use mgmt_engine::resource::{
    Applied, ApplyContext, CheckContext, CheckEffect, CheckResult, Drift, Fault, PlannedEffect, Purpose, Resource,
    ResourceTraits, ResourceWatch, Signal,
};
use mgmt_host::HostRef;

use crate::uncompared::Uncompared;

use condition::Condition;

/// The delay between attempts is this fraction of the time waited, within the bounds below.
const RETRY_DIVISOR: u32 = 4;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq)]
struct WaitResource {
    condition: Condition,
    timeout: Duration,
    attempt_timeout: Duration,
    /// `None`: a final result is not tested again.
    interval: Option<Duration>,
    sensitive: bool,
    host: HostRef,
    readiness: Uncompared<Arc<Mutex<Readiness>>>,
}

/// The result of the checks so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Readiness {
    #[default]
    Ready,
    Waiting {
        waited: Duration,
        last_attempt: Instant,
    },
    TimedOut,
}

impl Readiness {
    /// The state after a failed attempt. Time in which an earlier resource has blocked the checks does not count.
    fn after_failure(self, start: Instant, end: Instant, timeout: Duration) -> Self {
        let before = match self {
            Self::Ready => Duration::ZERO,
            Self::Waiting { waited, last_attempt } => waited + (start - last_attempt).min(RETRY_DELAY_MAX),
            Self::TimedOut => return self,
        };
        let waited = before + (end - start);
        if waited < timeout { Self::Waiting { waited, last_attempt: end } } else { Self::TimedOut }
    }
}

/// The report of a run with `--noop`, in which nothing starts the awaited thing.
#[derive(Debug)]
struct WouldWait(String);

impl fmt::Display for WouldWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "would wait for {}", self.0)
    }
}

impl Drift for WouldWait {
    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        Vec::new()
    }
}

impl WaitResource {
    /// The error names the condition, and why it does not hold.
    async fn attempt(&self) -> Result<(), String> {
        Box::pin(self.condition.test(&self.host, self.attempt_timeout)).await.map_err(|why| match self.sensitive {
            true => "its condition (hidden: sensitive resource)".to_owned(),
            false => format!("{}: {why}", self.condition),
        })
    }

    async fn raise_at_news(self, interval: Duration, signal: Signal) -> Result<(), Fault> {
        loop {
            tokio::time::sleep(interval).await;
            let known = *self.readiness.lock();
            let is_final = !matches!(known, Readiness::Waiting { .. });
            if is_final && self.attempt().await.is_ok() != (known == Readiness::Ready) {
                signal.raise();
            }
        }
    }

    async fn plan(&self, context: &CheckContext) -> CheckResult<WouldWait> {
        match &self.condition {
            Condition::Path(path) => match context.planned_effects.effect_on(path) {
                Some((made, PlannedEffect::File | PlannedEffect::Directory, _)) if made == path => {
                    return CheckResult::Converged;
                }
                Some((_, _, resource)) => return CheckResult::Unknown(format!("{resource} would change first")),
                None => {}
            },
            _ if !context.purpose.allows_guards() => {
                return CheckResult::Unknown("this plan runs no guards, so it does not test the condition".to_owned());
            }
            _ => {}
        }
        match self.attempt().await {
            Ok(()) => CheckResult::Converged,
            Err(unmet) => CheckResult::Unknown(format!("it {}", WouldWait(unmet))),
        }
    }
}

impl Resource for WaitResource {
    type Drift = WouldWait;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits {
            check_effect: CheckEffect::Observes,
            passes_refresh: true,
            uses_shipped_objects: true,
            ..ResourceTraits::DEFAULT
        }
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let Some(interval) = self.interval.filter(|_| !self.host.single_run) else { return Ok(ResourceWatch::Nothing) };
        Ok(match &self.condition {
            Condition::Path(path) => ResourceWatch::Both(
                Box::new(self.host.watches.watch_target(path, signal)?),
                // Paths in /proc and /sys have no events.
                Box::pin(self.clone().raise_at_news(interval, signal.clone())),
            ),
            _ => ResourceWatch::Task(Box::pin(self.clone().raise_at_news(interval, signal.clone()))),
        })
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<WouldWait>, Fault> {
        if context.purpose != Purpose::Converge {
            return Ok(self.plan(context).await);
        }
        let start = Instant::now();
        let result = self.attempt().await;
        let mut readiness = self.readiness.lock();
        let Err(unmet) = result else {
            *readiness = Readiness::Ready;
            return Ok(CheckResult::Converged);
        };
        if self.host.noop {
            *readiness = Readiness::TimedOut;
            return Ok(CheckResult::Drifted(WouldWait(unmet)));
        }
        *readiness = readiness.after_failure(start, Instant::now(), self.timeout);
        let Readiness::Waiting { waited, .. } = *readiness else {
            return Err(Fault::new(format!("not ready after {} s: {unmet}", self.timeout.as_secs_f64())));
        };
        let delay = (waited / RETRY_DIVISOR).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        Ok(CheckResult::not_ready_for(delay, unmet))
    }

    /// The engine does not call it, because only `--noop` has a drift.
    async fn apply(&self, drift: WouldWait, _: &ApplyContext) -> Result<Applied, Fault> {
        Err(Fault::new(format!("not ready: {}", drift.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_behind_a_busy_predecessor_does_not_count() {
        let (zero, timeout) = (Instant::now(), Duration::from_secs(5));
        let at = |seconds| zero + Duration::from_secs(seconds);
        let state = Readiness::Ready.after_failure(at(0), at(1), timeout).after_failure(at(600), at(601), timeout);
        assert_eq!(state, Readiness::Waiting { waited: Duration::from_secs(3), last_attempt: at(601) });
        assert_eq!(state.after_failure(at(602), at(603), timeout), Readiness::TimedOut);
    }
}
