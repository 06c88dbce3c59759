//! A resource with `meta.window`. Outside of its windows it counts as right, so its successors run.

use std::fmt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mgmt_base::time::local_second_of_week;
use mgmt_base::time_window::TimeWindow;
use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::graph::meta::Meta;
use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, CheckContext, CheckEffect, CheckResult, ContentChange, Drift, Fault,
    PackageOverlap, PlannedEffect, Resource, ResourceWatch, Signal,
};
use tokio::time::Instant;

#[derive(Debug)]
struct WindowedResource {
    inner: AnyResource,
    windows: Arc<[TimeWindow]>,
    /// The engine's own polls could miss every window.
    poll: Option<Duration>,
    owes_refresh: AtomicBool,
}

impl PartialEq for WindowedResource {
    fn eq(&self, other: &Self) -> bool {
        (&self.windows, self.poll) == (&other.windows, other.poll) && self.inner.equals(&*other.inner)
    }
}

/// Confines a resource to these windows, if there are any.
pub(super) fn within(windows: Vec<TimeWindow>, inner: AnyResource, meta: &mut Meta) -> AnyResource {
    if windows.is_empty() {
        return inner;
    }
    Arc::new(WindowedResource { inner, windows: windows.into(), poll: meta.poll.take(), owes_refresh: false.into() })
}

fn is_open(windows: &[TimeWindow]) -> bool {
    let now = local_second_of_week();
    windows.iter().any(|window| window.contains(now))
}

/// Raises the signal when a window opens, and when a poll is due in one. It reads the clock each minute, because the clock
/// and its zone may change.
async fn raise_when_due(windows: Arc<[TimeWindow]>, poll: Option<Duration>, signal: Signal) -> Result<(), Fault> {
    let (mut was_open, mut raised_at) = (is_open(&windows), Instant::now());
    loop {
        let next_minute = Duration::from_secs((60 - local_second_of_week() % 60).into());
        tokio::time::sleep(poll.map_or(next_minute, |poll| poll.min(next_minute))).await;
        let is_open = is_open(&windows);
        if is_open && (!was_open || poll.is_some_and(|poll| raised_at.elapsed() >= poll)) {
            signal.raise();
            raised_at = Instant::now();
        }
        was_open = is_open;
    }
}

/// A repair, or only the refresh that had to wait.
#[derive(Debug)]
struct WindowedDrift(Option<Box<dyn PendingRepair>>);

impl fmt::Display for WindowedDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(repair) => fmt::Display::fmt(repair, f),
            None => f.write_str("a refresh has waited for the window"),
        }
    }
}

impl Drift for WindowedDrift {
    fn content_change(&self) -> Option<ContentChange> {
        self.0.as_ref().and_then(Drift::content_change)
    }

    fn package_overlap(&self) -> PackageOverlap {
        self.0.as_ref().map_or(PackageOverlap::None, Drift::package_overlap)
    }

    fn planned_effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        self.0.as_ref().map(Drift::planned_effects).unwrap_or_default()
    }
}

impl Resource for WindowedResource {
    type Drift = WindowedDrift;

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        let timer = raise_when_due(Arc::clone(&self.windows), self.poll, signal.clone());
        let (guard, task): (Box<dyn Send>, _) =
            match self.poll.is_none().then(|| self.inner.watch(signal)).transpose()? {
                None | Some(ResourceWatch::Nothing) => (Box::new(()), None),
                Some(ResourceWatch::Guard(guard)) => (guard, None),
                Some(ResourceWatch::Task(task)) => (Box::new(()), Some(task)),
                Some(ResourceWatch::Both(guard, task)) => (guard, Some(task)),
            };
        let task = task.unwrap_or_else(|| Box::pin(async { Ok(()) }));
        Ok(ResourceWatch::Both(guard, Box::pin(async { tokio::try_join!(timer, task).map(drop) })))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<WindowedDrift>, Fault> {
        if !is_open(&self.windows) {
            return Ok(CheckResult::Converged);
        }
        let owes_refresh = self.owes_refresh.load(Ordering::Relaxed);
        let context = CheckContext { refresh_pending: context.refresh_pending || owes_refresh, ..context.clone() };
        Ok(match Arc::clone(&self.inner).check(context).await? {
            CheckResult::Converged if owes_refresh => CheckResult::Drifted(WindowedDrift(None)),
            CheckResult::Converged => CheckResult::Converged,
            CheckResult::Drifted(repair) => CheckResult::Drifted(WindowedDrift(Some(repair))),
            CheckResult::Unknown(reason) => CheckResult::Unknown(reason),
            CheckResult::NotReady(condition) => CheckResult::NotReady(condition),
        })
    }

    async fn apply(&self, drift: WindowedDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        let mut applied = match drift.0 {
            Some(repair) => repair.apply(context.clone()).await?,
            None => Applied::Unchanged,
        };
        if self.owes_refresh.load(Ordering::Relaxed)
            && !matches!(applied, Applied::Changed { refreshed: true, .. })
            && let Applied::Changed { summary, .. } = Arc::clone(&self.inner).refresh(context.clone()).await?
        {
            applied = Applied::Changed { summary, refreshed: true };
        }
        self.owes_refresh.store(false, Ordering::Relaxed);
        Ok(applied)
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        if is_open(&self.windows) {
            return Arc::clone(&self.inner).refresh(context.clone()).await;
        }
        self.owes_refresh.store(true, Ordering::Relaxed);
        Ok(Applied::Unchanged)
    }

    fn planned_refresh(&self) -> Option<&'static str> {
        self.inner.planned_refresh().filter(|_| is_open(&self.windows))
    }

    fn installs_package(&self) -> bool {
        self.inner.installs_package()
    }

    fn uses_shipped_things(&self) -> bool {
        self.inner.uses_shipped_things()
    }

    fn waits_for_new_graph(&self) -> bool {
        self.inner.waits_for_new_graph()
    }

    fn runs_last(&self) -> bool {
        self.inner.runs_last()
    }

    fn passes_refresh(&self) -> bool {
        self.inner.passes_refresh()
    }

    fn check_effect(&self) -> CheckEffect {
        self.inner.check_effect()
    }

    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        self.inner.validate_draft(draft)
    }
}
