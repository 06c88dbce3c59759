//! The loop of a worker: wait, pull a batch of actions, poll each future once, report.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::graph::meta::Semaphore;
use crate::id::Id;
use crate::resource::{BoxedFuture, Fault, ResourceWatch, Signal, SignalReceiver, Urgency, VertexTicket};
use crate::runner::EngineShared;
use crate::runner::action_future::{ActionStep, PanicCatcher, action_future, panic_fault, run_to_end};
use crate::runner::core::{ActiveWatch, EngineCore};
use crate::runner::job::{ActionJob, ActionResult, SemaphoreTask};
use crate::runner::parked::ParkingPlace;
use crate::schedule::vertex::SemaphoreRequestId;
use crate::schedule::{ActionKind, ScheduleEvent, SemaphoreRequest};

/// Maximum number of actions that a worker pulls at once.
const BATCH_MAX: usize = 256;
/// Maximum size of a worker's first batch.
const BATCH_FIRST: usize = 16;
/// After this time a worker puts the rest of its batch back, so that ready actions do not wait behind a slow one.
const BATCH_TIME: Duration = Duration::from_micros(300);
/// A thread that raises signals helps with the work for this long. The workers do the rest.
const HELP_TIME: Duration = Duration::from_millis(1);
/// Number of actions that this thread pulls at a time.
const HELP_MAX: usize = 2;
/// The reserve steps in when actions have been ready for this long while as many workers as cores are active.
const RESERVE_AFTER: Duration = Duration::from_millis(1);

impl EngineShared {
    /// Starts the thread of a worker.
    pub(super) fn start_worker(self: &Arc<Self>, number: usize) -> io::Result<()> {
        let (shared, thread) = (Arc::clone(self), std::thread::Builder::new().name(format!("worker-{number}")));
        let worker = thread.spawn(move || shared.run_worker(number))?;
        self.workers.lock().unwrap_or_else(PoisonError::into_inner).push(worker);
        Ok(())
    }

    /// The loop of one worker.
    fn run_worker(self: &Arc<Self>, number: usize) {
        let _runtime = self.runtime.enter();
        self.lock().is_worker_starting = false;
        let mut jobs = Vec::new();
        let mut results: Vec<(VertexTicket, ActionResult)> = Vec::new();
        let mut count_max = BATCH_FIRST;
        while self.pull_batch(number, count_max, &mut jobs) {
            count_max = self.run_batch(&mut jobs, &mut results, count_max);
        }
    }

    /// Runs a pulled batch and reports it. Returns the maximum size of the next batch.
    fn run_batch(
        self: &Arc<Self>,
        jobs: &mut Vec<ActionJob>,
        results: &mut Vec<(VertexTicket, ActionResult)>,
        count_max: usize,
    ) -> usize {
        let start = self.clock.now();
        let mut count = 0;
        let mut at_gates = Vec::new();
        let mut unstarted = jobs.drain(..);
        for job in unstarted.by_ref() {
            let ticket = job.action.ticket;
            match self.start_action(job) {
                Some(ActionStep::Done(result)) => results.push((ticket, result)),
                Some(ActionStep::AtGates(rest)) => at_gates.push((ticket, rest)),
                None => {}
            }
            count += 1;
            if self.clock.now().since(start) >= BATCH_TIME {
                break;
            }
        }
        for (ticket, rest) in at_gates {
            match self.poll_action(ticket, ActionKind::Check, rest) {
                Some(ActionStep::Done(result)) => results.push((ticket, result)),
                Some(ActionStep::AtGates(_)) => unreachable!("a drift passes the gates once"),
                None => {}
            }
        }
        let unstarted: Vec<ActionJob> = unstarted.collect();
        // Pulling an action and putting it back is wasted work, so the next batch is as large as this one turned out.
        let next_count_max = if unstarted.is_empty() { (count_max * 2).min(BATCH_MAX) } else { count.max(1) };
        let now = self.clock.now();
        let mut core = self.lock();
        // The last ones are put back first, so that all keep their order.
        for job in unstarted.into_iter().rev() {
            core.slots[job.action.ticket.slot as usize].repair = job.repair;
            core.schedule.put_back(&job.action, now);
        }
        for (ticket, result) in results.drain(..) {
            core.handle_result(ticket, result, now);
        }
        core.active -= 1;
        self.publish_results_before_pull(core, true);
        self.persist_results();
        next_count_max
    }

    /// Waits until there are actions to run, and pulls a fair share of them. Returns `false` when the engine ends.
    fn pull_batch(self: &Arc<Self>, number: usize, count_max: usize, jobs: &mut Vec<ActionJob>) -> bool {
        let mut core = self.lock();
        let mut is_reserve = false;
        loop {
            if core.stopped {
                return false;
            }
            let now = self.clock.now();
            let wake_at = core.schedule.wake_at();
            if wake_at.is_some_and(|time| time <= now) {
                core.schedule.step(ScheduleEvent::Wake, now);
                self.publish_results(core);
                core = self.lock();
                continue;
            }
            if core.active < self.cores || is_reserve {
                let share = (core.schedule.ready() / (self.cores * 2)).clamp(1, count_max);
                core.pull(share, now, jobs);
                if !jobs.is_empty() {
                    core.active += 1;
                    core.pulls += 1;
                    if core.is_deadline_missed() {
                        // Another worker has to watch the time while this one works.
                        self.work.notify_one();
                    }
                    self.add_worker_if_needed(core);
                    return true;
                }
                if core.schedule.has_output() {
                    self.publish_results(core);
                    core = self.lock();
                    continue;
                }
            }
            // Pulling may have brought a deadline nearer.
            let wake_at = core.schedule.wake_at();
            // While actions are ready, one idle worker checks again soon, because the active ones may be blocked.
            let watches_reserve = core.schedule.ready() > 0 && !core.reserve_watches;
            let limit = [wake_at.map(|time| time.since(now)), watches_reserve.then_some(RESERVE_AFTER)]
                .into_iter()
                .flatten()
                .min();
            core.reserve_watches |= watches_reserve;
            core.idle += 1;
            core.wake_times[number] = wake_at;
            let pulls = core.pulls;
            is_reserve = false;
            core = match limit {
                None => self.work.wait(core).unwrap_or_else(PoisonError::into_inner),
                Some(limit) => {
                    let (core, wait) = self.work.wait_timeout(core, limit).unwrap_or_else(PoisonError::into_inner);
                    is_reserve = watches_reserve && wait.timed_out() && core.pulls == pulls;
                    core
                }
            };
            core.idle -= 1;
            core.wake_times[number] = None;
            if watches_reserve {
                core.reserve_watches = false;
            }
        }
    }

    fn add_worker_if_needed(self: &Arc<Self>, mut core: MutexGuard<'_, EngineCore>) {
        let Some(number) = core.next_worker() else { return };
        drop(core);
        if self.start_worker(number).is_err() {
            // The present workers do all the work, and the next batch tries again.
            let mut core = self.lock();
            (core.started, core.is_worker_starting) = (number, false);
        }
    }

    /// Starts an action and polls it once.
    fn start_action(self: &Arc<Self>, job: ActionJob) -> Option<ActionStep> {
        let ticket = job.action.ticket;
        let signal = Signal::new(Arc::<Self>::clone(self), ticket);
        if job.action.arm_watch
            && let Err(fault) = self.arm_watch(&job, &signal)
        {
            return Some(ActionStep::Done(ActionResult::NotArmed(fault)));
        }
        if let Some(refreshes) = &job.action.pending_refreshes {
            self.persist_refreshes(refreshes, true);
        }
        let kind = job.action.kind;
        if kind == ActionKind::Apply && job.resource.resource.traits().installs_package {
            self.start_prefetching();
        }
        match catch_unwind(AssertUnwindSafe(|| action_future(job, signal))) {
            Ok(future) => self.poll_action(ticket, kind, future),
            Err(panic) => Some(ActionStep::Done(ActionResult::failed(kind, panic_fault(&*panic)))),
        }
    }

    /// Polls the future of an action once. If it is not done then, it continues as a task, which reports the result.
    fn poll_action(
        self: &Arc<Self>,
        ticket: VertexTicket,
        kind: ActionKind,
        future: BoxedFuture<ActionStep>,
    ) -> Option<ActionStep> {
        let mut future = PanicCatcher(future);
        // Most checks end at once. One that does not needs a task right away, to notice that it is cancelled.
        let place = (kind != ActionKind::Check).then(|| ParkingPlace::new(self.runtime.clone()));
        let waker = place.clone().map(Waker::from);
        match Pin::new(&mut future).poll(&mut Context::from_waker(waker.as_ref().unwrap_or(Waker::noop()))) {
            Poll::Ready(step) => Some(step.unwrap_or_else(|fault| ActionStep::Done(ActionResult::failed(kind, fault)))),
            Poll::Pending => {
                let shared = Arc::clone(self);
                let stop = {
                    let mut core = self.lock();
                    core.tasks += 1;
                    (kind == ActionKind::Check).then(|| core.stop_of_check(ticket))
                };
                let rest = async move {
                    let cancelled = async {
                        match &stop {
                            Some(stop) => stop.wait_for(Urgency::Cancel).await,
                            None => std::future::pending().await,
                        }
                    };
                    let result = tokio::select! {
                        biased;
                        result = run_to_end(future) => result.unwrap_or_else(|fault| ActionResult::failed(kind, fault)),
                        // A check may be dropped at any await.
                        () = cancelled => ActionResult::failed(kind, Fault::new("cancelled")),
                    };
                    let now = shared.clock.now();
                    let mut core = shared.lock();
                    core.tasks -= 1;
                    core.handle_result(ticket, result, now);
                    shared.publish_results(core);
                    shared.persist_results();
                };
                match place {
                    Some(place) => place.park(Box::pin(rest)),
                    None => drop(self.runtime.spawn(rest)),
                }
                None
            }
        }
    }

    /// Arms the watch of a vertex before its check.
    fn arm_watch(self: &Arc<Self>, job: &ActionJob, signal: &Signal) -> Result<(), Fault> {
        let ticket = job.action.ticket;
        let (watch, gate_tasks) = catch_unwind(AssertUnwindSafe(|| job.resource.watch(signal)))
            .unwrap_or_else(|panic| Err(panic_fault(&*panic)))?;
        if matches!(watch, ResourceWatch::Nothing) && gate_tasks.is_empty() {
            return Ok(());
        }
        let (guard, task) = watch.into_parts();
        let tasks = task.into_iter().chain(gate_tasks).map(|task| {
            let shared = Arc::clone(self);
            let watch_task = self.runtime.spawn(async move {
                // `Ok` means that no more events will come, which is not a failure.
                if let Err(fault) = PanicCatcher(task).await.and_then(|result| result) {
                    let now = shared.clock.now();
                    let mut core = shared.lock();
                    core.handle_result(ticket, ActionResult::WatchFailed(fault), now);
                    shared.publish_results(core);
                }
            });
            watch_task.abort_handle()
        });
        let watch = ActiveWatch { _guard: guard, tasks: tasks.collect() };
        let mut core = self.lock();
        let slot = &mut core.slots[ticket.slot as usize];
        // A new graph may have removed the vertex meanwhile. The watch is dropped outside the lock.
        let outdated = if slot.generation == ticket.generation && slot.resource.is_some() {
            slot.watch.replace(watch)
        } else {
            Some(watch)
        };
        drop(core);
        drop(outdated);
        Ok(())
    }

    /// Passes an event to the schedule.
    fn step_schedule(&self, event: ScheduleEvent) {
        let now = self.clock.now();
        let mut core = self.lock();
        core.schedule.step(event, now);
        self.publish_results(core);
    }
}

impl SignalReceiver for EngineShared {
    fn raised(&self, tickets: &[VertexTicket]) {
        let now = self.clock.now();
        let mut core = self.lock();
        for ticket in tickets {
            core.schedule.step(ScheduleEvent::Raised(*ticket), now);
        }
        self.publish_results(core);
    }

    fn polled(&self, ticket: VertexTicket) {
        self.step_schedule(ScheduleEvent::Polled(ticket));
    }

    fn reopened(&self, ticket: VertexTicket) {
        self.step_schedule(ScheduleEvent::Reopened(ticket));
    }

    fn ticked(&self, ticket: VertexTicket) {
        self.step_schedule(ScheduleEvent::Ticked(ticket));
    }

    /// The thread that read the event also repairs: one event usually means one file. Handing it to a worker would cost
    /// a wake-up, and on a busy machine the wait for a core, which is up to one tick of the kernel's scheduler.
    fn raise_and_run_inline(self: Arc<Self>, tickets: &[VertexTicket]) {
        let start = self.clock.now();
        let mut core = self.lock();
        for ticket in tickets {
            core.schedule.step(ScheduleEvent::Raised(*ticket), start);
        }
        let _runtime = self.runtime.enter();
        let (mut jobs, mut results) = (Vec::new(), Vec::new());
        loop {
            let now = self.clock.now();
            if !core.stopped && core.active < self.cores && now.since(start) < HELP_TIME {
                core.pull(HELP_MAX, now, &mut jobs);
            }
            if jobs.is_empty() {
                return self.publish_results(core);
            }
            core.active += 1;
            core.pulls += 1;
            self.publish_results(core);
            self.run_batch(&mut jobs, &mut results, HELP_MAX);
            core = self.lock();
        }
    }
}

/// Tasks that acquire cluster semaphores and hold them, as the schedule requests.
impl EngineShared {
    /// Carries out the schedule's requests for cluster semaphores.
    pub(super) fn handle_semaphore_requests(&self, core: &mut EngineCore) {
        for request in core.schedule.take_semaphore_requests() {
            match request {
                SemaphoreRequest::Acquire(ticket, request_id, wanted) => {
                    let (Some(id), Some(shared)) = (core.schedule.id_of(ticket).cloned(), self.weak_self.upgrade())
                    else {
                        continue;
                    };
                    let task = self
                        .runtime
                        .spawn(async move { shared.hold_semaphores(ticket, request_id, &id, wanted).await });
                    core.semaphore_tasks.insert(request_id, SemaphoreTask(task.abort_handle()));
                }
                SemaphoreRequest::Release(request_id) => drop(core.semaphore_tasks.remove(&request_id)),
                SemaphoreRequest::CancelAction(ticket) => {
                    let slot = &core.slots[ticket.slot as usize];
                    if let Some(stop) = slot.stop.as_ref().filter(|_| slot.generation == ticket.generation) {
                        stop.send_if_modified(|urgency| {
                            std::mem::replace(urgency, (*urgency).max(Urgency::Cancel)) < Urgency::Cancel
                        });
                    }
                }
            }
        }
    }

    /// Acquires the semaphores and holds them. Dropped when they are no longer needed.
    async fn hold_semaphores(
        &self,
        ticket: VertexTicket,
        request_id: SemaphoreRequestId,
        id: &Id,
        wanted: Vec<Semaphore>,
    ) {
        let acquired = match self.cluster_semaphores.get() {
            Some(source) => PanicCatcher(source.acquire(id, wanted)).await.and_then(|acquired| acquired),
            None => Err(Fault::new("cluster semaphores are not available: this run has no mesh")),
        };
        match acquired {
            Ok(mut guard) => {
                if let core = &mut *self.lock()
                    && core.semaphore_tasks.contains_key(&request_id)
                {
                    core.slots[ticket.slot as usize].lease = guard.deadlines();
                }
                self.step_schedule(ScheduleEvent::SemaphoresAcquired(ticket, request_id, guard.fence()));
                let fault = guard.lost().await;
                self.step_schedule(ScheduleEvent::SemaphoresLost(ticket, request_id, fault));
                // The next holder must not begin while the action is still stopping.
                std::future::pending::<()>().await;
            }
            Err(fault) => self.step_schedule(ScheduleEvent::SemaphoresRefused(ticket, request_id, fault)),
        }
    }
}
