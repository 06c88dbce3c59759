//! Futures of actions with a time limit, and with panics turned into failures.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

use crate::resource::{
    Applied, ApplyContext, BoxedFuture, CheckContext, Fault, PlannedEffects, Purpose, Signal, StopSignal, Urgency,
};
use crate::runner::job::{ActionJob, ActionResult};
use crate::schedule::{ActionKind, ScheduledAction};

/// The result of an action's future.
pub(super) enum ActionStep {
    Done(ActionResult),
    /// A check found drift, and this future takes the drift through the gates. A worker runs these futures together at
    /// the end of its batch, so that they share the gates' system calls.
    AtGates(BoxedFuture<ActionStep>),
}

/// Creates the future that runs a job.
pub(super) fn action_future(job: ActionJob, signal: Signal) -> BoxedFuture<ActionStep> {
    let ActionJob { action, resource, repair, stop, lease, timeout } = job;
    let ScheduledAction { cause, fence, is_unfinished, rank, reverted_drift_age, follows_update, .. } = action;
    let id = (action.kind != ActionKind::Check).then(|| resource.id.clone());
    let context = move || ApplyContext {
        id,
        cause,
        is_unfinished,
        rank,
        reverted_drift_age,
        follows_update,
        stop: stop.unwrap_or_else(StopSignal::never),
        fence,
        lease,
        deadline: None,
    };
    match action.kind {
        ActionKind::Check => {
            let context = CheckContext {
                plan_start: None,
                has_restore_point: false,
                cause: action.cause,
                refresh_pending: action.refresh_pending,
                is_unfinished,
                has_failed: action.has_failed,
                purpose: Purpose::Converge,
                planned_effects: PlannedEffects::none(),
                event_age: action.event_age,
                watch_epoch: action.watch_epoch,
            };
            Box::pin(async move {
                let limit = timeout.map(CheckTimeLimit::from_now);
                let checked = |result| ActionStep::Done(ActionResult::Checked(result));
                let check = match run_or_drop(pin!(resource.begin_check(context, Some(&signal))), limit).await {
                    Ok(check) => check,
                    Err(fault) => return checked(Err(fault)),
                };
                let has_drift = check.has_drift();
                let rest = async move {
                    let result = pin!(resource.finish_check(check, action.usage, Some(&signal)));
                    checked(run_or_drop(result, limit).await.flatten())
                };
                if has_drift { ActionStep::AtGates(Box::pin(rest)) } else { rest.await }
            })
        }
        ActionKind::Apply => {
            let repair = repair.expect("only a check that found a drift leads to a repair");
            Box::pin(async move {
                let result = run_or_stop(|context| resource.apply(repair, context), context(), timeout).await;
                ActionStep::Done(ActionResult::Applied(result))
            })
        }
        ActionKind::Refresh => Box::pin(async move {
            let result = run_or_stop(|context| resource.refresh(context, &signal), context(), timeout).await;
            ActionStep::Done(ActionResult::Refreshed(result))
        }),
    }
}

/// Runs all remaining steps of an action.
pub(super) async fn run_to_end(mut future: PanicCatcher<ActionStep>) -> Result<ActionResult, Fault> {
    loop {
        match future.await? {
            ActionStep::Done(result) => return Ok(result),
            ActionStep::AtGates(rest) => future = PanicCatcher(rest),
        }
    }
}

/// `meta.timeout`, which covers both halves of a check.
#[derive(Clone, Copy)]
struct CheckTimeLimit {
    timeout: Duration,
    start: Instant,
}

impl CheckTimeLimit {
    fn from_now(timeout: Duration) -> Self {
        Self { timeout, start: Instant::now() }
    }
}

/// Runs a part of a check with a time limit. It may be dropped at any await.
async fn run_or_drop<T>(check: impl Future<Output = T>, limit: Option<CheckTimeLimit>) -> Result<T, Fault> {
    let Some(CheckTimeLimit { timeout, start }) = limit else { return Ok(check.await) };
    let time_left = timeout.saturating_sub(start.elapsed());
    tokio::time::timeout(time_left, check).await.map_err(|_| timeout_fault("check", timeout))
}

/// Runs an apply or refresh with a time limit. It is never dropped: when its time is up, it is asked to stop and
/// awaited.
async fn run_or_stop<F: Future<Output = Result<Applied, Fault>>>(
    apply: impl FnOnce(ApplyContext) -> F,
    mut context: ApplyContext,
    timeout: Option<Duration>,
) -> Result<Applied, Fault> {
    let Some(timeout) = timeout else { return apply(context).await };
    let (sender, own_stop) = StopSignal::new();
    let deadline = Instant::now() + timeout;
    let stop = std::mem::replace(&mut context.stop, own_stop);
    let mut apply = pin!(apply(ApplyContext { deadline: Some(deadline), ..context }));
    let forward_stop = async {
        for urgency in [Urgency::Cancel, Urgency::Kill] {
            stop.wait_for(urgency).await;
            sender.send_replace(stop.urgency());
        }
        std::future::pending::<()>().await;
    };
    tokio::pin!(forward_stop);
    let timer = tokio::time::sleep_until(deadline);
    tokio::pin!(timer);
    let mut timed_out = false;
    let result = loop {
        tokio::select! {
            biased;
            result = &mut apply => break result,
            () = &mut forward_stop => {}
            () = &mut timer, if !timed_out => {
                timed_out = true;
                sender.send_if_modified(|urgency| {
                    std::mem::replace(urgency, (*urgency).max(Urgency::Cancel)) < Urgency::Cancel
                });
            }
        }
    };
    if timed_out {
        result.and_then(|_| Err(timeout_fault("apply", timeout))).map_err(|_| timeout_fault("apply", timeout))
    } else {
        result
    }
}

fn timeout_fault(what: &str, timeout: Duration) -> Fault {
    Fault::new(format!("{what} took longer than meta.timeout, {} ms", timeout.as_millis()))
}

/// The failure of a resource whose code panicked.
pub(super) fn panic_fault(panic: &(dyn std::any::Any + Send)) -> Fault {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    Fault::new(format!("the code of this resource kind panicked, which is a bug: {}", text.unwrap_or("no message")))
}

/// A future that turns a panic into a failure.
pub(super) struct PanicCatcher<T>(pub(super) BoxedFuture<T>);

impl<T> Future for PanicCatcher<T> {
    type Output = Result<T, Fault>;
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match catch_unwind(AssertUnwindSafe(|| self.0.as_mut().poll(context))) {
            Ok(poll) => poll.map(Ok),
            Err(panic) => Poll::Ready(Err(panic_fault(&*panic))),
        }
    }
}
