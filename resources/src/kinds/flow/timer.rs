//! `timer`: ticks at an interval. Each tick makes the engine check the resources directly after it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval};

use mgmt_engine::resource::{Applied, ApplyContext, CheckContext, CheckResult, Fault, Resource, ResourceWatch, Signal};

use crate::kind::{BuildContext, BuiltResource, KindInfo, ParamProblem, ParamType, Params, ResourceRelations, field};
use crate::kinds::flow::noop::NoDrift;
use crate::traits::{CreatedPaths, Identity, KindTraits};
use crate::uncompared::Uncompared;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "timer",
    traits: KindTraits {
        leaves_remnants: false,
        is_refreshable: true,
        identity: Identity::Label,
        paths: CreatedPaths::Nowhere,
        ..KindTraits::RESTORED
    },
    summary: "triggers dependent resources at an interval",
    notes: "\
The timer ticks (fires) every `interval`, beginning one interval after mgmt starts. Each tick rechecks the resources
that directly depend on the timer, through either `after` or `notify`. A dependent `exec` runs again, unless it has
`refreshonly`: a tick is not a refresh. If a suspended host misses several ticks, the timer ticks only once when the
host resumes. The timer itself is always OK.",
    watches: "Only the clock is watched. A refresh restarts the interval.",
    undo: "The resource changes nothing, so there is nothing to undo.",
    example: "\
resources:
  timer:
  - name: hourly
    interval: 3600
  exec:
  - name: mirror
    cmd: rsync -a source::module /srv/mirror
    after: [\"timer[hourly]\"]
",
    task_examples: "",
    fields: &[field(
        "interval",
        ParamType::Seconds,
        "",
        "The time between two ticks: more than 0 seconds, at most ten years.",
    )],
    rare_fields: &[],
    build,
};

/// Ten years. A longer interval is a mistake, and would overflow the clock.
const INTERVAL_MAX: Duration = Duration::from_secs(10 * 366 * 86_400);

#[derive(Debug, PartialEq)]
struct Timer {
    interval: Duration,
    /// Restarts the interval.
    restart: Uncompared<Arc<Notify>>,
}

impl Resource for Timer {
    type Drift = NoDrift;

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        Ok(ResourceWatch::Task(Box::pin(run_ticks(self.interval, Arc::clone(&self.restart.0), signal.clone()))))
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<NoDrift>, Fault> {
        Ok(CheckResult::Converged)
    }

    async fn apply(&self, drift: NoDrift, _: &ApplyContext) -> Result<Applied, Fault> {
        match drift.0 {}
    }

    async fn refresh(&self, _: &ApplyContext) -> Result<Applied, Fault> {
        self.restart.notify_one();
        // A refresh changes nothing on the host, and a plan does not count it as a change.
        Ok(Applied::Unchanged)
    }
}

async fn run_ticks(period: Duration, restart: Arc<Notify>, signal: Signal) -> Result<(), Fault> {
    let mut ticks = interval(period);
    // Missed ticks are not made up for.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.reset();
    loop {
        tokio::select! {
            biased;
            // A refresh at the moment of a tick must not swallow the tick.
            _ = ticks.tick() => signal.tick(),
            () = restart.notified() => ticks.reset(),
        }
    }
}

fn build(params: &mut Params, _: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let interval = params.seconds("interval").ok_or_else(|| vec![ParamProblem::new("interval", "is required")])?;
    let interval = Duration::try_from_secs_f64(interval).ok().filter(|interval| !interval.is_zero());
    let interval = interval.filter(|interval| *interval <= INTERVAL_MAX);
    let interval = interval
        .ok_or_else(|| vec![ParamProblem::new("interval", "must be more than 0 seconds and at most ten years")])?;
    let resource = Arc::new(Timer { interval, restart: Uncompared::default() });
    Ok(BuiltResource {
        resource,
        relations: ResourceRelations { ticks: true, ..Default::default() },
        warnings: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use mgmt_engine::resource::{Cause, SignalReceiver, VertexTicket};

    use super::*;

    #[derive(Default)]
    struct Ticks(AtomicU32);

    impl SignalReceiver for Ticks {
        fn raised(&self, _: &[VertexTicket]) {}
        fn ticked(&self, _: VertexTicket) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refresh_restarts_the_interval() {
        let timer = Timer { interval: Duration::from_secs(10), restart: Uncompared::default() };
        let ticks = Arc::new(Ticks::default());
        let Ok(ResourceWatch::Task(task)) = timer.watch(&Signal::without_vertex(ticks.clone(), 0)) else {
            panic!("no task")
        };
        let task = tokio::spawn(task);
        let count = async |seconds: u64| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            ticks.0.load(Ordering::SeqCst)
        };
        assert_eq!(count(9).await, 0);
        assert_eq!(count(2).await, 1);
        assert_eq!(count(10).await, 2);
        timer.refresh(&ApplyContext::for_cause(Cause::Refresh)).await.unwrap();
        assert_eq!(count(9).await, 2, "the interval has restarted");
        assert_eq!(count(2).await, 3);
        tokio::time::advance(Duration::from_secs(1_000)).await;
        assert_eq!(count(1).await, 4, "missed ticks are not made up for");
        task.abort();
    }

    #[test]
    fn equal_intervals_are_equal_timers() {
        let timer = |seconds| Timer { interval: Duration::from_secs(seconds), restart: Uncompared::default() };
        assert_eq!(timer(1), timer(1));
        assert_ne!(timer(1), timer(2));
    }
}
