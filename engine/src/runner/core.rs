//! The state behind the engine's mutex: the schedule, and the runtime data of each of its slots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch as latest;
use tokio::task::AbortHandle;

use crate::clock::Moment;
use crate::dyn_resource::PendingRepair;
use crate::gate::GatedResource;
use crate::graph::diff::{GraphDiff, VertexDiff};
use crate::graph::{Graph, Vertex};
use crate::reason::{Deferral, Reason};
use crate::redaction::blank_in_message;
use crate::report::Report;
use crate::resource::{Applied, CheckResult, Fault, LeaseWatch, StopSignal, Urgency, VertexTicket};
use crate::runner::job::{ActionJob, ActionResult, PrefetchTask, SemaphoreTask};
use crate::schedule::vertex::SemaphoreRequestId;
use crate::schedule::{ActionKind, CheckSummary, Schedule, ScheduleEvent};

/// State of the engine as a whole, for callers that wait for a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineState {
    /// A vertex is busy, or all have been quiet for too short a time. Brief work after convergence is not published,
    /// because it would wake each waiting caller twice for each repair.
    Working,
    /// Quiet for long enough.
    Converged,
    /// The engine was asked to drain, and no action runs any more.
    Drained,
}

/// What the engine's mutex protects.
pub(super) struct EngineCore {
    pub(super) schedule: Schedule,
    pub(super) graph: Arc<Graph>,
    pub(super) slots: Vec<SlotData>,
    /// Number of workers that were started.
    pub(super) started: usize,
    /// Whether the last of them has yet to look for work.
    pub(super) is_worker_starting: bool,
    /// Number of sleeping workers.
    pub(super) idle: usize,
    /// When each worker wakes by itself; `None`: it is awake, or sleeps until it is notified.
    pub(super) wake_times: Vec<Option<Moment>>,
    /// Number of active workers.
    pub(super) active: usize,
    /// Number of batches pulled so far. While it rises, the workers are not blocked.
    pub(super) pulls: u64,
    /// Whether a reserve worker is watching the ready actions.
    pub(super) reserve_watches: bool,
    /// The workers must end.
    pub(super) stopped: bool,
    /// What the observer has not received yet.
    pub(super) outbox: Vec<ObserverMessage>,
    /// Number of actions that were not done at once and run as tasks.
    pub(super) tasks: usize,
    /// The state that was published last.
    pub(super) published_state: EngineState,
    /// Urgency for every action that starts from now on.
    pub(super) urgency: Urgency,
    /// Tasks that acquire or hold cluster semaphores, by request.
    pub(super) semaphore_tasks: BTreeMap<SemaphoreRequestId, SemaphoreTask>,
    pub(super) prefetch: Option<PrefetchTask>,
}

pub(super) enum ObserverMessage {
    Report(Report),
    Converged(bool),
}

/// This many ready actions are done in a moment.
const BRIEF_ACTIONS_MAX: usize = 16;

/// Runtime data of a slot.
#[derive(Default)]
pub(super) struct SlotData {
    pub(super) resource: Option<GatedResource>,
    /// The repair that follows from the last check.
    pub(super) repair: Option<Box<dyn PendingRepair>>,
    pub(super) watch: Option<ActiveWatch>,
    /// Tells the running action to stop.
    pub(super) stop: Option<latest::Sender<Urgency>>,
    /// The deadlines of the cluster semaphores that the vertex acquired last.
    pub(super) lease: Option<LeaseWatch>,
    pub(super) timeout: Option<Duration>,
    secrecy: Secrecy,
    /// The vertex was removed, but its last action has not ended yet.
    pub(super) removed: bool,
    pub(super) generation: u32,
}

impl SlotData {
    pub(super) fn of(vertex: &Vertex) -> Self {
        Self {
            resource: Some(vertex.gated()),
            timeout: vertex.meta.timeout,
            secrecy: Secrecy { sensitive: vertex.meta.sensitive, hides_faults: vertex.meta.hides_faults() },
            ..Self::default()
        }
    }
}

/// An armed watch. Dropping it ends the watch.
pub(super) struct ActiveWatch {
    pub(super) _guard: Box<dyn Send>,
    pub(super) tasks: Box<[AbortHandle]>,
}

impl Drop for ActiveWatch {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

/// Values that must be dropped outside the lock.
#[expect(dead_code, reason = "held only to be dropped later")]
pub(super) enum DeferredDrop {
    Watch(ActiveWatch),
    Slot(SlotData),
    Graph(Arc<Graph>),
}

impl EngineCore {
    /// Empties the slots of vertices that have ended. The caller must drop their contents outside the lock.
    pub(super) fn free_slots(&mut self) -> Vec<DeferredDrop> {
        let freed = self.schedule.take_freed();
        freed.into_iter().map(|slot| DeferredDrop::Slot(std::mem::take(&mut self.slots[slot as usize]))).collect()
    }

    /// Fills the slots of new and replaced vertices.
    pub(super) fn fill_slots(&mut self, graph: &Graph, slots: &[u32], difference: &GraphDiff) {
        let slot_count = slots.iter().max().map_or(0, |slot| *slot as usize + 1).max(self.slots.len());
        self.slots.resize_with(slot_count, SlotData::default);
        for (number, slot) in slots.iter().enumerate() {
            let vertex = &graph.vertices()[number];
            match (difference.vertices[number], &mut self.slots[*slot as usize]) {
                // Its gates also depend on the rest of the graph.
                (VertexDiff::Kept(_), SlotData { resource: Some(kept), .. }) => kept.gates = vertex.gates.clone(),
                (_, slot) => *slot = SlotData::of(vertex),
            }
        }
    }

    /// Pulls actions until there are `count_max` jobs.
    pub(super) fn pull(&mut self, count_max: usize, now: Moment, jobs: &mut Vec<ActionJob>) {
        while jobs.len() < count_max {
            let Some(action) = self.schedule.next(now) else { break };
            let slot = &mut self.slots[action.ticket.slot as usize];
            slot.generation = action.ticket.generation;
            let resource = slot.resource.clone().expect("the slot of a vertex has its resource");
            let repair = if action.kind == ActionKind::Apply { slot.repair.take() } else { None };
            let stop = (action.kind != ActionKind::Check).then(|| {
                let (sender, stop) = StopSignal::new();
                sender.send_replace(self.urgency);
                slot.stop = Some(sender);
                stop
            });
            let lease = action.fence.and_then(|_| slot.lease.clone());
            jobs.push(ActionJob { action, resource, repair, stop, lease, timeout: slot.timeout });
        }
    }

    /// Creates the stop signal for a check that continues as a task. Other actions get theirs when they start.
    pub(super) fn stop_of_check(&mut self, ticket: VertexTicket) -> StopSignal {
        let (sender, stop) = StopSignal::new();
        let slot = &mut self.slots[ticket.slot as usize];
        if slot.generation == ticket.generation {
            sender.send_replace(if slot.removed { Urgency::Cancel } else { self.urgency });
            slot.stop = Some(sender);
        }
        stop
    }

    /// Passes the result of an action to the schedule.
    pub(super) fn handle_result(&mut self, ticket: VertexTicket, result: ActionResult, now: Moment) {
        let slot = &mut self.slots[ticket.slot as usize];
        if slot.generation != ticket.generation {
            return;
        }
        let secrecy = slot.secrecy;
        if !matches!(result, ActionResult::WatchFailed(_)) {
            slot.stop = None;
        }
        let event = match result {
            ActionResult::Checked(Ok(CheckResult::Drifted(repair))) => {
                let text = if secrecy.sensitive { repair.sensitive_text() } else { repair.to_string() };
                let text = blank_in_message(&text, false).into_owned();
                let summary = CheckSummary::Drifted(text, repair.package_overlap(), repair.target(), repair.parts());
                slot.repair = Some(repair);
                ScheduleEvent::Checked(ticket, Ok(summary))
            }
            ActionResult::Checked(Ok(CheckResult::Converged)) => {
                ScheduleEvent::Checked(ticket, Ok(CheckSummary::Converged))
            }
            // Only the check of a plan may return this. Elsewhere it is a bug of the kind, and fails the vertex.
            ActionResult::Checked(Ok(CheckResult::Unknown(why))) => {
                ScheduleEvent::Checked(ticket, Err(secrecy.of_fault(Fault::new(why))))
            }
            ActionResult::Checked(Ok(CheckResult::Deferred(deferral))) => {
                ScheduleEvent::Checked(ticket, Ok(CheckSummary::Deferred(secrecy.of_deferral(deferral))))
            }
            ActionResult::Checked(Err(fault)) => ScheduleEvent::Checked(ticket, Err(secrecy.of_fault(fault))),
            ActionResult::NotArmed(fault) => ScheduleEvent::NotArmed(ticket, secrecy.of_fault(fault)),
            ActionResult::WatchFailed(fault) => ScheduleEvent::WatchFailed(ticket, secrecy.of_fault(fault)),
            ActionResult::Applied(result) => ScheduleEvent::Applied(ticket, secrecy.of_change(result)),
            ActionResult::Refreshed(result) => ScheduleEvent::Refreshed(ticket, secrecy.of_change(result)),
        };
        self.schedule.step(event, now);
    }
}

/// What must not be shown of the results of a vertex.
#[derive(Clone, Copy, Default)]
struct Secrecy {
    sensitive: bool,
    hides_faults: bool,
}

impl Secrecy {
    fn of_fault(self, fault: Fault) -> Fault {
        // The words of a gate say nothing about the resource.
        let message = match self.hides_faults && fault.reason() != Reason::Mount {
            true => "failed; the reason is hidden: sensitive resource".to_owned(),
            false => blank_in_message(&fault.to_string(), self.sensitive).into_owned(),
        };
        fault.with_message(message)
    }

    fn of_deferral(self, deferral: Deferral) -> Deferral {
        deferral.redacted(self.sensitive, self.hides_faults)
    }

    fn of_change(self, result: Result<Applied, Fault>) -> Result<Applied, Fault> {
        const HIDDEN: &str = "changed (sensitive)";
        Ok(match result.map_err(|fault| self.of_fault(fault))? {
            Applied::Changed { refreshed, .. } if self.sensitive => {
                Applied::Changed { summary: HIDDEN.into(), refreshed }
            }
            Applied::Deferred { deferral, done } => Applied::Deferred {
                deferral: self.of_deferral(deferral),
                done: done.map(|summary| if self.sensitive { HIDDEN.to_owned() } else { summary }),
            },
            other => other,
        })
    }
}

impl EngineCore {
    /// How many sleeping workers to wake for the ready actions. With `pulls`, the caller will take one of the actions.
    pub(super) fn workers_to_wake(&self, cores: usize, pulls: bool) -> usize {
        let (ready, active) = (self.schedule.ready(), self.active + usize::from(pulls));
        let remaining = ready - usize::from(pulls).min(ready);
        let wanted = if active < cores { cores - active } else { usize::from(!self.reserve_watches) };
        remaining.min(wanted).max(usize::from(self.is_deadline_missed())).min(self.idle)
    }

    /// The number of the worker to start, if none would be left to watch the time and the ready actions.
    pub(super) fn next_worker(&mut self) -> Option<usize> {
        if self.idle > 0 || self.is_worker_starting || self.started == self.wake_times.len() {
            return None;
        }
        (self.started, self.is_worker_starting) = (self.started + 1, true);
        Some(self.started - 1)
    }

    /// Whether all remaining work is running on a worker, or will be in a moment.
    pub(super) fn is_almost_idle(&self) -> bool {
        self.tasks == 0 && self.schedule.ready() <= BRIEF_ACTIONS_MAX && !self.schedule.is_waiting()
    }

    /// Whether no sleeping worker will wake for the next deadline. It may be nearer than when they fell asleep.
    pub(super) fn is_deadline_missed(&self) -> bool {
        let deadline = self.schedule.wake_at();
        deadline.is_some_and(|deadline| !self.wake_times.iter().flatten().any(|wake_time| *wake_time <= deadline))
    }
}
