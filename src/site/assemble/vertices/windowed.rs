//! A resource with `meta.window` or `meta.period`. Outside of its times it counts as right, so its successors run.

use std::fmt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_base::time::{local_second_of_week, unix_ms};
use mgmt_engine::dyn_resource::{AnyResource, PendingRepair};
use mgmt_engine::graph::id::Id;
use mgmt_engine::graph::meta::Meta;
use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, CheckContext, CheckEffect, CheckResult, ContentChange, Drift, Fault,
    PackageOverlap, PlannedEffect, Purpose, Resource, ResourceWatch, Signal,
};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::{HostRef, HostServices};
use mgmt_resources::kind::BuiltResource;
use tokio::time::Instant;

use crate::assemble::meta::AllowedTimes;
use crate::assemble::model::DeclaredResource;

/// The kind of the saved record with the time of the last success, in Unix milliseconds.
const RECORD_KIND: &str = "period";

/// The times of one resource.
#[derive(Debug, PartialEq)]
struct Timetable {
    times: AllowedTimes,
    id: String,
    host: HostRef,
}

impl Timetable {
    fn is_in_window(&self) -> bool {
        let (windows, now) = (&self.times.windows, local_second_of_week());
        windows.is_empty() || windows.iter().any(|window| window.contains(now))
    }

    /// A success in the future counts for nothing: the clock was wrong then.
    fn is_due(&self) -> Result<bool, Fault> {
        let Some(period) = self.times.period else { return Ok(true) };
        let record = self.host.saved_state.get(RECORD_KIND, &self.id);
        let record =
            record.map_err(|error| Fault::new(format!("cannot read the time of its last success: {error}")))?;
        let last = record.and_then(|bytes| bytes.try_into().ok()).map(u64::from_le_bytes);
        Ok(last.and_then(|last| unix_ms().checked_sub(last)).is_none_or(|age| Duration::from_millis(age) >= period))
    }

    async fn record_success(self: &Arc<Self>) -> Result<(), Fault> {
        if self.times.period.is_none() || self.host.noop {
            return Ok(());
        }
        let this = Arc::clone(self);
        let saved = run_blocking(move || this.host.saved_state.save(RECORD_KIND, &this.id, &unix_ms().to_le_bytes()));
        saved.await?.map_err(|error| Fault::new(format!("cannot save the time of its success: {error}")))
    }
}

#[derive(Debug)]
struct WindowedResource {
    inner: AnyResource,
    timetable: Arc<Timetable>,
    /// The engine's own polls could miss every window.
    poll: Option<Duration>,
    owes_refresh: AtomicBool,
}

impl PartialEq for WindowedResource {
    fn eq(&self, other: &Self) -> bool {
        (&self.timetable, self.poll) == (&other.timetable, other.poll) && self.inner.equals(&*other.inner)
    }
}

/// Refuses limits in `meta` that would cover only the request of a resource, and not its work.
pub(super) fn check_meta_applies(declared: &DeclaredResource<'_>, built: &BuiltResource, problems: &mut GraphProblems) {
    let is_shared = || declared.meta.sema.iter().any(|semaphore| semaphore.is_cluster_wide());
    if built.relations.acts_later && (declared.times != AllowedTimes::default() || is_shared()) {
        let message = "`window`, `period` and cluster semaphores in `meta` would limit only its request";
        let problem = GraphProblem::error(declared.location, declared.id.to_string(), message);
        problems.push(problem.hint("write `window` and `sema` beside `name`".to_owned()));
    }
}

/// Confines a resource to these times.
pub(super) fn within(
    times: AllowedTimes,
    inner: AnyResource,
    (id, meta): (&Id, &mut Meta),
    host: &Arc<HostServices>,
) -> AnyResource {
    if times == AllowedTimes::default() {
        return inner;
    }
    let timetable = Arc::new(Timetable { times, id: id.to_string(), host: HostRef(Arc::clone(host)) });
    Arc::new(WindowedResource { inner, timetable, poll: meta.poll.take(), owes_refresh: false.into() })
}

/// Raises the signal when its time begins, and when a poll is due in it. It reads the clock each minute, because the clock
/// and its zone may change.
async fn raise_when_due(timetable: Arc<Timetable>, poll: Option<Duration>, signal: Signal) -> Result<(), Fault> {
    let (mut was_in_window, mut raised_at) = (timetable.is_in_window(), Instant::now());
    let interval = [poll, timetable.times.period].into_iter().flatten().min();
    let mut was_due = timetable.is_due()?;
    loop {
        let next_minute = Duration::from_secs((60 - local_second_of_week() % 60).into());
        tokio::time::sleep(interval.map_or(next_minute, |interval| interval.min(next_minute))).await;
        let (is_in_window, is_due) = (timetable.is_in_window(), timetable.is_due()?);
        let is_polled = interval.is_some_and(|interval| raised_at.elapsed() >= interval);
        if is_in_window && (!was_in_window || (is_due && (!was_due || is_polled))) {
            signal.raise();
            raised_at = Instant::now();
        }
        (was_in_window, was_due) = (is_in_window, is_due);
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

    fn undo_refusal(&self) -> Option<&'static str> {
        self.0.as_ref().and_then(Drift::undo_refusal)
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
        let timer = raise_when_due(Arc::clone(&self.timetable), self.poll, signal.clone());
        let inner = if self.poll.is_none() { self.inner.watch(signal)? } else { ResourceWatch::Nothing };
        let (guard, task) = inner.into_parts();
        let task = task.unwrap_or_else(|| Box::pin(async { Ok(()) }));
        Ok(ResourceWatch::Both(guard, Box::pin(async { tokio::try_join!(timer, task).map(drop) })))
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<WindowedDrift>, Fault> {
        let owes_refresh = self.owes_refresh.load(Ordering::Relaxed);
        if !self.timetable.is_in_window() || !(context.refresh_pending || owes_refresh || self.timetable.is_due()?) {
            return Ok(CheckResult::Converged);
        }
        let is_plan = context.purpose != Purpose::Converge;
        let context = CheckContext { refresh_pending: context.refresh_pending || owes_refresh, ..context.clone() };
        Ok(match Arc::clone(&self.inner).check(context).await? {
            CheckResult::Converged if owes_refresh => CheckResult::Drifted(WindowedDrift(None)),
            CheckResult::Converged if is_plan => CheckResult::Converged,
            CheckResult::Converged => self.timetable.record_success().await.map(|()| CheckResult::Converged)?,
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
        self.timetable.record_success().await?;
        Ok(applied)
    }

    async fn refresh(&self, context: &ApplyContext) -> Result<Applied, Fault> {
        if self.timetable.is_in_window() {
            return Arc::clone(&self.inner).refresh(context.clone()).await;
        }
        self.owes_refresh.store(true, Ordering::Relaxed);
        Ok(Applied::Unchanged)
    }

    fn planned_refresh(&self) -> Option<&'static str> {
        self.inner.planned_refresh().filter(|_| self.timetable.is_in_window())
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
