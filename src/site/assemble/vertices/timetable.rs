//! The gate of `meta.window` and `meta.period`. Outside of its times a resource is not checked.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_base::time::{local_second_of_week, unix_ms};
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, GateWatch, Stage};
use mgmt_engine::graph::meta::Meta;
use mgmt_engine::id::Id;
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{BoxedFuture, Fault, Signal};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::{HostRef, HostServices};
use mgmt_resources::kind::BuiltResource;
use tokio::time::Instant;

use crate::assemble::meta::AllowedTimes;
use crate::assemble::model::DeclaredResource;

/// The kind of the saved record with the time of the last success, in Unix milliseconds.
const RECORD_KIND: &str = "period";

/// The times of one resource.
#[derive(Debug)]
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
struct TimetableGate {
    timetable: Arc<Timetable>,
    /// The engine's own polls could miss every window.
    poll: Option<Duration>,
    declared: String,
}

/// Refuses limits in `meta` that would cover only the request of a resource, and not its work.
pub(super) fn check_meta_applies(declared: &DeclaredResource<'_>, built: &BuiltResource, problems: &mut GraphProblems) {
    let is_shared = || declared.meta.sema.iter().any(|semaphore| semaphore.is_cluster_wide());
    if built.relations.acts_later && (declared.times != AllowedTimes::default() || is_shared()) {
        let message = "`window`, `period` and cluster semaphores in `meta` would limit only the request, not the \
                       action that follows";
        let problem = GraphProblem::error(declared.location, declared.id.to_string(), message);
        problems.push(problem.hint("write `window` and `sema` beside `name`".to_owned()));
    }
}

/// The gate that confines a resource to these times. It takes over `meta.poll`.
pub(in crate::assemble) fn gate(
    mut times: AllowedTimes,
    id: &Id,
    meta: &mut Meta,
    host: &Arc<HostServices>,
) -> Option<Arc<dyn Gate>> {
    if times == AllowedTimes::default() {
        return None;
    }
    times.windows.retain(|_| !mutant::is(Mutant::WindowIgnored));
    times.period.take_if(|_| mutant::is(Mutant::PeriodIgnored));
    let declared = format!("{times:?} {:?}", meta.poll);
    let timetable = Arc::new(Timetable { times, id: id.to_string(), host: HostRef(Arc::clone(host)) });
    Some(Arc::new(TimetableGate { timetable, poll: meta.poll.take(), declared }))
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

impl Gate for TimetableGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        match question.stage {
            Stage::AfterFailedCheck => GateAnswer::Open,
            _ if !self.timetable.is_in_window() => GateAnswer::Closed(Deferral::new(Reason::Window, "its window")),
            Stage::BeforeCheck if !question.context.refresh_pending => match self.timetable.is_due() {
                Ok(true) => GateAnswer::Open,
                Ok(false) => GateAnswer::Closed(Deferral::new(Reason::Period, "the end of its period")),
                Err(fault) => GateAnswer::Failed(fault),
            },
            Stage::BeforeCheck | Stage::BeforeChange(_) => GateAnswer::Open,
        }
    }

    fn watch(&self, signal: &Signal) -> GateWatch {
        let timer = Box::pin(raise_when_due(Arc::clone(&self.timetable), self.poll, signal.clone()));
        if self.poll.is_some() { GateWatch::Instead(timer) } else { GateWatch::Beside(timer) }
    }

    fn note_success(&self, _: &Id) -> Option<BoxedFuture<Result<(), Fault>>> {
        let timetable = Arc::clone(&self.timetable);
        Some(Box::pin(async move { timetable.record_success().await }))
    }

    fn declared(&self) -> Option<&str> {
        Some(&self.declared)
    }
}
