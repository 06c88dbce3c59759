//! The schedule decides what runs when. Events go in by [`Schedule::step`], actions come out by [`Schedule::next`].
//!
//! A vertex is checked when there is something to check and all its predecessors are clean. Each vertex has at most one
//! action in flight. The schedule has no clock, disk, task or lock: the same events at the same moments lead to the
//! same actions.
//!
//! Each vertex has a slot. A slot is reused after its vertex was removed, so a [`VertexTicket`] also contains the
//! generation of the slot. Events for an earlier generation are ignored.
//!
//! Guarantees:
//! - An action that is ready is not withheld.
//! - No event is lost. No refresh is lost or doubled.
//! - A failure blocks the vertices that depend on its vertex, and no others.
//! - A new graph affects only the vertices that differ.

pub mod backoff;
mod cluster_semaphores;
mod contradictions;
pub mod convergence;
mod creation_turns;
mod failures;
pub mod flapping;
mod late_refreshes;
mod local_semaphores;
mod mere_order;
mod outcomes;
mod package_progress;
mod package_waits;
mod pause;
mod phases;
mod repair_chain;
mod replace;
mod side_effects;
mod status;
mod successors;
pub mod vertex;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use crate::clock::Moment;
use crate::failed_repairs::FailedRepairs;
use crate::gate::CheckUse;
use crate::graph::meta::Semaphore;
use crate::id::{Id, Kind};
use crate::reason::{Deferral, Reason};
use crate::report::{KindCounts, Report, ReportKind};
use crate::resource::{Applied, Cause, Fault, VertexTicket};
use crate::schedule::backoff::echoes::EchoDecision;
use crate::schedule::convergence::SideEffects;
use crate::schedule::convergence::{Activity, ActivityCounts, Convergence};
use crate::schedule::creation_turns::CreationTurns;
use crate::schedule::local_semaphores::LocalSemaphores;
use crate::schedule::package_progress::PackageProgress;
use crate::schedule::repair_chain::RecentRepairs;
use crate::schedule::successors::{LateNotifications, MereOrder, Successors};
use crate::schedule::vertex::{Phase, ScheduledVertex, SemaphoreRequestId};

pub use vertex::{ActionKind, CheckSummary};

/// Options that apply to all vertices.
#[derive(Debug, Clone, Copy)]
pub struct ScheduleOptions {
    /// Check, but never apply.
    pub noop: bool,
    /// Check failed vertices again from time to time. An agent does that; a batch run just fails.
    pub recheck: bool,
    /// How long all vertices must be quiet before the engine is converged.
    pub converged: Duration,
}

/// The vertices that are checked, but not changed. Those of a later graph may be among them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PausedVertices {
    /// Whether all are paused.
    pub everything: bool,
    /// Single ones.
    pub ids: BTreeSet<Id>,
}

/// An input of the schedule.
#[derive(Debug, Clone)]
pub enum ScheduleEvent {
    /// A watch reports that something may have changed.
    Raised(VertexTicket),
    /// A timer has ticked.
    Ticked(VertexTicket),
    /// The interval is over at which a resource polls beside its watch.
    Polled(VertexTicket),
    /// A gate has opened.
    Reopened(VertexTicket),
    /// A check has ended.
    Checked(VertexTicket, Result<CheckSummary, Fault>),
    /// A repair has ended.
    Applied(VertexTicket, Result<Applied, Fault>),
    /// A refresh has ended.
    Refreshed(VertexTicket, Result<Applied, Fault>),
    /// A watch could not be armed, so the check that was to follow has failed.
    NotArmed(VertexTicket, Fault),
    /// An armed watch has failed.
    WatchFailed(VertexTicket, Fault),
    /// The cluster semaphores of this request were acquired, with this fencing token.
    SemaphoresAcquired(VertexTicket, SemaphoreRequestId, u64),
    /// The cluster semaphores of this request cannot be acquired.
    SemaphoresRefused(VertexTicket, SemaphoreRequestId, Fault),
    /// Another host may hold the acquired cluster semaphores too.
    SemaphoresLost(VertexTicket, SemaphoreRequestId, Fault),
    /// Time has passed.
    Wake,
}

/// A request for cluster semaphores. The answer comes back as a [`ScheduleEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SemaphoreRequest {
    /// Acquire these, which are sorted by name.
    Acquire(VertexTicket, SemaphoreRequestId, Vec<Semaphore>),
    /// Release them, or withdraw the request.
    Release(SemaphoreRequestId),
    /// Cancel the running action, because another host may hold the semaphores too.
    CancelAction(VertexTicket),
}

/// An action to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledAction {
    /// The vertex.
    pub ticket: VertexTicket,
    /// What to do.
    pub kind: ActionKind,
    /// Why it is done.
    pub cause: Cause,
    /// For a check: arm the watch first.
    pub arm_watch: bool,
    /// For a check: see [`CheckContext::event_age`](crate::resource::CheckContext::event_age).
    pub event_age: Option<Duration>,
    /// For a check: see [`CheckContext::watch_epoch`](crate::resource::CheckContext::watch_epoch).
    pub watch_epoch: Option<u64>,
    /// For a check: a refresh is pending.
    pub refresh_pending: bool,
    /// See [`CheckContext::is_unfinished`](crate::resource::CheckContext::is_unfinished).
    pub is_unfinished: bool,
    /// See [`CheckContext::has_failed`](crate::resource::CheckContext::has_failed).
    pub has_failed: bool,
    /// See [`ApplyContext::rank`](crate::resource::ApplyContext::rank).
    pub rank: u64,
    /// See [`ApplyContext::reverted_drift_age`](crate::resource::ApplyContext::reverted_drift_age).
    pub reverted_drift_age: Option<Duration>,
    /// See [`ApplyContext::follows_update`](crate::resource::ApplyContext::follows_update).
    pub follows_update: bool,
    /// For a check.
    pub usage: CheckUse,
    /// For a repair that may cause refreshes: the set that must be on disk before the repair starts.
    pub pending_refreshes: Option<PendingRefreshes>,
    /// Fencing token of the cluster semaphores that the vertex holds.
    pub fence: Option<u64>,
}

/// The vertices with a pending refresh, and those that a running repair may refresh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingRefreshes {
    /// Rises with every change of the set.
    pub version: u64,
    /// The vertices.
    pub ids: Vec<Id>,
}

/// A deliberate defect of the rule for failed repairs. Without the feature `testing` none can be activated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairMutant {
    BlindCheckTrusted,
    OwedRefreshDropped,
    RepairNotDelayed,
}

/// Why a vertex needs attention at a certain moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Alarm {
    /// Its delay is over.
    Delay,
    /// The interval of `meta.poll` is over.
    Poll,
    /// It has failed, and must be checked again.
    Recheck,
    /// It is contested, and may have been quiet for long enough.
    Settle,
    /// The delay after its failed repair is over.
    Repair,
    /// Its check has woken itself a while ago.
    Echo,
    /// Its check has waited long enough for the creations of other vertices.
    Postponement,
}

/// The schedule of one engine.
#[derive(Debug)]
pub struct Schedule {
    options: ScheduleOptions,
    flapping_quiet_time: Duration,
    /// The vertices by slot, including removed ones whose last action still runs.
    vertices: Vec<ScheduledVertex>,
    /// The dependencies.
    successors: Successors,
    order: MereOrder,
    late: LateNotifications,
    /// Slot of each vertex of the present graph, by number.
    slots: Vec<u32>,
    free_slots: Vec<u32>,
    /// Slots that were freed since [`take_freed`](Self::take_freed) was last called.
    freed_slots: Vec<u32>,
    /// Slots of the queued vertices, in the order in which they start.
    ready: VecDeque<u32>,
    /// Moment, slot, generation and reason; the earliest comes first.
    alarms: BinaryHeap<Reverse<(Moment, u32, u32, Alarm)>>,
    local_semaphores: LocalSemaphores,
    packages: PackageProgress,
    creations: CreationTurns,
    paused: PausedVertices,
    /// Vertices whose repair waits until no other vertex is at work.
    last_waiters: Vec<VertexTicket>,
    /// The states in it are empty.
    counts: BTreeMap<Kind, KindCounts>,
    semaphore_requests: Vec<SemaphoreRequest>,
    request_count: u64,
    convergence: Convergence,
    /// Changes of convergence that were not taken yet.
    convergence_changes: Vec<bool>,
    reports: Vec<Report>,
    pending_refreshes: BTreeSet<Id>,
    pending_refreshes_version: u64,
    /// See [`ScheduledVertex::is_resting`].
    resting: Vec<VertexTicket>,
    failed_repairs: FailedRepairs,
    mutant: Option<RepairMutant>,
    /// The slots whose checks were slowed because they wake themselves.
    echoing: BTreeSet<u32>,
    recent_repairs: RecentRepairs,
    side_effects: SideEffects,
    activities: ActivityCounts,
    /// Number of vertices that [advance the graph](ScheduledVertex::advances_graph).
    advancing: usize,
    /// The slots of the [checkpoints](crate::graph::OrderedLists::checkpoints).
    checkpoints: Vec<u32>,
    /// Whether everything was paused before the ordered lists had ended. Checks then pass checkpoints that repairs must not.
    has_paused_lists: bool,
    /// Number of actions that were pulled and have not ended.
    running: usize,
    /// The number of the last event: see [`vertex`].
    revision: u64,
    generation_count: u32,
    /// The rank of the last vertex of the present graph.
    last_rank: u64,
    draining: bool,
}

impl Schedule {
    /// Creates a schedule without vertices.
    pub fn new(options: ScheduleOptions) -> Self {
        Self {
            options,
            flapping_quiet_time: flapping::FLAPPING_QUIET_TIME,
            vertices: Vec::new(),
            successors: Successors::default(),
            order: MereOrder::default(),
            late: LateNotifications::default(),
            slots: Vec::new(),
            free_slots: Vec::new(),
            freed_slots: Vec::new(),
            ready: VecDeque::new(),
            alarms: BinaryHeap::new(),
            local_semaphores: LocalSemaphores::default(),
            packages: PackageProgress::default(),
            creations: CreationTurns::default(),
            paused: PausedVertices::default(),
            last_waiters: Vec::new(),
            counts: BTreeMap::new(),
            semaphore_requests: Vec::new(),
            request_count: 0,
            convergence: Convergence::new(options.converged),
            convergence_changes: Vec::new(),
            reports: Vec::new(),
            pending_refreshes: BTreeSet::new(),
            pending_refreshes_version: 0,
            resting: Vec::new(),
            failed_repairs: FailedRepairs::default(),
            mutant: None,
            echoing: BTreeSet::new(),
            recent_repairs: RecentRepairs::default(),
            side_effects: SideEffects::default(),
            activities: ActivityCounts::default(),
            advancing: 0,
            checkpoints: Vec::new(),
            has_paused_lists: false,
            running: 0,
            revision: 1,
            generation_count: 0,
            last_rank: 0,
            draining: false,
        }
    }

    /// Sets another time than [`flapping::FLAPPING_QUIET_TIME`], for tests.
    pub const fn set_flapping_quiet_time(&mut self, time: Duration) {
        self.flapping_quiet_time = time;
    }

    /// Handles an event.
    pub fn step(&mut self, event: ScheduleEvent, now: Moment) {
        match event {
            ScheduleEvent::Raised(ticket) if self.delays_echo(ticket, now) => {}
            ScheduleEvent::Raised(ticket) if self.resting.contains(&ticket) => {}
            ScheduleEvent::Raised(ticket) => self.raise(ticket, Cause::Drift, now),
            ScheduleEvent::Reopened(ticket) => self.reopen(ticket, now),
            ScheduleEvent::Polled(ticket) if self.is_current(ticket) => {
                self.vertices[ticket.slot as usize].has_own_poll = true;
                self.raise(ticket, Cause::Poll, now);
            }
            ScheduleEvent::Polled(_) => {}
            ScheduleEvent::Ticked(ticket) => self.tick(ticket, now),
            ScheduleEvent::Checked(ticket, result) => self.check_ended(ticket, result, now),
            ScheduleEvent::Applied(ticket, result) => self.apply_ended(ticket, result, now),
            ScheduleEvent::Refreshed(ticket, result) => self.refresh_ended(ticket, result, now),
            ScheduleEvent::NotArmed(ticket, fault) => self.not_armed(ticket, &fault, now),
            ScheduleEvent::WatchFailed(ticket, fault) => self.watch_failed(ticket, &fault, now),
            ScheduleEvent::SemaphoresAcquired(ticket, request, fence) => {
                self.semaphores_acquired(ticket, request, fence)
            }
            ScheduleEvent::SemaphoresRefused(ticket, request, fault) => {
                self.semaphores_refused(ticket, request, &fault, now)
            }
            ScheduleEvent::SemaphoresLost(ticket, request, fault) => self.semaphores_lost(ticket, request, fault, now),
            ScheduleEvent::Wake => self.wake(now),
        }
        self.update_convergence(now);
    }

    /// Returns the next action, if one is ready.
    pub fn next(&mut self, now: Moment) -> Option<ScheduledAction> {
        let (slot, kind) = loop {
            let slot = self.ready.pop_front()?;
            let vertex = &self.vertices[slot as usize];
            let Phase::Queued(kind) = vertex.phase else { unreachable!("only queued vertices are in the queue") };
            if kind != ActionKind::Check && vertex.pause.is_some() {
                self.withdraw_repair(slot, now);
                continue;
            }
            let turn = vertex.creation_turn.filter(|_| kind == ActionKind::Apply && vertex.is_creating);
            if turn.is_some_and(|turn| self.creations.park(turn)) {
                continue;
            }
            if vertex.after_probe.is_some() {
                break (slot, kind);
            } else if kind != ActionKind::Check || vertex.blockers == 0 {
                if kind == ActionKind::Check && self.awaits_packages(slot) {
                    self.await_packages(slot);
                    self.update_convergence(now);
                    continue;
                } else if kind == ActionKind::Check && self.postpone_check(slot, now) {
                    self.update_convergence(now);
                    continue;
                }
                break (slot, kind);
            }
            // A predecessor became dirty while this vertex was queued. The vertex is queued again once all are clean.
            self.set_phase(slot, Phase::Idle);
            self.release_semaphores(slot);
            // A predecessor that failed because of its watch runs no action. Then only this call notices convergence.
            self.update_convergence(now);
        };
        let ticket = VertexTicket { slot, generation: self.vertices[slot as usize].generation };
        if kind != ActionKind::Check {
            self.record_repair_start(ticket, now);
        }
        self.set_phase(slot, Phase::Running(kind, now));
        self.running += 1;
        Some(self.begin_action(ticket, kind, now))
    }

    fn begin_action(&mut self, ticket: VertexTicket, kind: ActionKind, now: Moment) -> ScheduledAction {
        let slot = ticket.slot;
        let is_trusted = self.trusts_check(slot);
        let has_failed = self.open_failure(slot).is_some();
        let is_unfinished = self.is_unfinished(slot);
        let vertex = &mut self.vertices[slot as usize];
        let may_change = vertex.after_probe.is_none() && vertex.standstill(self.options.noop).is_none();
        vertex.is_reopened = false;
        vertex.asks_change_gates = may_change;
        let mut action = ScheduledAction {
            ticket,
            kind,
            cause: vertex.cause,
            arm_watch: false,
            event_age: None,
            watch_epoch: vertex.watch_epoch(),
            refresh_pending: false,
            is_unfinished,
            has_failed,
            rank: vertex.rank,
            reverted_drift_age: vertex.reverted_drift.map(|start| now.since(start)),
            follows_update: vertex.follows_update,
            usage: CheckUse { may_change, is_trusted: is_trusted && vertex.after_probe.is_none() },
            pending_refreshes: None,
            fence: vertex.semaphore_claim.as_ref().and_then(|claim| claim.fence),
        };
        match kind {
            // It answers for no event.
            ActionKind::Check if vertex.after_probe.is_some() => action.refresh_pending = vertex.has_pending_refresh(),
            ActionKind::Check => {
                action.arm_watch = !vertex.armed && vertex.meta.poll.is_none();
                action.event_age = vertex.event_age(now);
                let is_handler = self.late.list_ends.contains_key(&slot);
                action.refresh_pending = vertex.begin_check() || (is_handler && vertex.has_late_refresh);
                vertex.seen_side_effects = self.side_effects.count;
                if vertex.traits.check_starts_processes {
                    vertex.echoes.get_or_insert_default().begin_check();
                }
                if let (Some(interval), false) = (vertex.meta.poll, std::mem::replace(&mut vertex.armed, true)) {
                    self.set_alarm(slot, Alarm::Poll, now.after(interval));
                }
            }
            ActionKind::Apply => {
                vertex.begin_apply();
                action.pending_refreshes = self.mark_possible_refreshes(slot, true);
            }
            ActionKind::Refresh => {}
        }
        action
    }

    /// Puts back an action that was pulled but not started. It is queued again unless it may not start any more.
    pub fn put_back(&mut self, action: &ScheduledAction, now: Moment) {
        let slot = action.ticket.slot;
        if action.kind == ActionKind::Apply {
            self.mark_possible_refreshes(slot, false);
        }
        self.running -= 1;
        let vertex = &mut self.vertices[slot as usize];
        if action.kind == ActionKind::Check && action.arm_watch {
            vertex.armed = false;
        }
        vertex.echoes.iter_mut().for_each(|echoes| echoes.withdraw_check());
        if vertex.removed {
            self.finish_removal(slot, now);
        } else if self.draining {
            self.set_phase(slot, Phase::Idle);
            self.release_cluster_semaphores(slot);
        } else if vertex.has_lost_semaphores() {
            vertex.after_probe = None;
            self.set_phase(slot, Phase::Idle);
            self.release_semaphores(slot);
            self.update_vertex(slot, now);
        } else {
            self.set_phase(slot, Phase::Queued(action.kind));
            self.ready.push_front(slot);
        }
        self.update_convergence(now);
    }

    /// Whether there are reports, semaphore requests or changes of convergence to take.
    pub fn has_output(&self) -> bool {
        !self.reports.is_empty() || !self.convergence_changes.is_empty() || !self.semaphore_requests.is_empty()
    }

    /// Number of actions that wait to be pulled.
    pub fn ready(&self) -> usize {
        self.ready.len()
    }

    /// Number of actions that were pulled and have not ended.
    pub const fn running(&self) -> usize {
        self.running
    }

    /// Whether a vertex waits for time to pass, for a semaphore, or for something that its check needs.
    pub fn is_waiting(&self) -> bool {
        self.activities.busy() > self.running + self.ready.len()
    }

    /// The latest moment at which to step [`ScheduleEvent::Wake`].
    pub fn wake_at(&self) -> Option<Moment> {
        let alarm = self.alarms.peek().map(|Reverse((time, ..))| *time);
        [alarm, self.convergence.wake_at()].into_iter().flatten().min()
    }

    /// Takes the reports since the last call, in order.
    pub fn take_reports(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.reports)
    }

    /// Takes the changes of convergence since the last call, in order.
    pub fn take_converged(&mut self) -> Vec<bool> {
        std::mem::take(&mut self.convergence_changes)
    }

    /// Takes the semaphore requests since the last call, in order.
    pub fn take_semaphore_requests(&mut self) -> Vec<SemaphoreRequest> {
        std::mem::take(&mut self.semaphore_requests)
    }

    /// Takes the slots whose vertices have ended since the last call.
    pub fn take_freed(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.freed_slots)
    }

    /// Whether all vertices have been quiet for long enough.
    pub const fn is_converged(&self) -> bool {
        self.convergence.is_converged()
    }

    /// Whether no vertex has anything to do, now or after a delay.
    pub const fn is_idle(&self) -> bool {
        self.activities.busy() == 0
    }

    /// Since when all vertices are quiet; `None` while one is working.
    pub const fn quiet_since(&self) -> Option<Moment> {
        self.convergence.quiet_since()
    }

    /// Starts no more actions. Running actions continue.
    pub fn drain(&mut self, now: Moment) {
        self.draining = true;
        self.ready.clear();
        for slot in 0..slot_number(self.vertices.len()) {
            if !matches!(self.vertices[slot as usize].phase, Phase::Running(..)) {
                self.set_phase(slot, Phase::Idle);
                self.release_cluster_semaphores(slot);
            }
        }
        self.local_semaphores.take_waiters();
        self.update_convergence(now);
    }

    /// Whether [`drain`](Self::drain) was called.
    pub const fn is_draining(&self) -> bool {
        self.draining
    }

    /// Version of the set of pending refreshes. It rises with every change.
    pub const fn pending_refreshes_version(&self) -> u64 {
        self.pending_refreshes_version
    }

    /// The vertices with a pending refresh, and those that a running repair may refresh.
    pub fn pending_refreshes(&self) -> PendingRefreshes {
        PendingRefreshes {
            version: self.pending_refreshes_version,
            ids: self.pending_refreshes.iter().cloned().collect(),
        }
    }

    /// Whether the vertex of this ticket still exists.
    fn is_current(&self, ticket: VertexTicket) -> bool {
        self.vertices.get(ticket.slot as usize).is_some_and(|vertex| vertex.generation == ticket.generation)
    }

    fn next_revision(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    fn raise(&mut self, ticket: VertexTicket, cause: Cause, now: Moment) {
        if self.is_current(ticket) && !self.vertices[ticket.slot as usize].removed {
            let revision = self.next_revision();
            let vertex = &mut self.vertices[ticket.slot as usize];
            vertex.raise(revision, cause, now);
            if vertex.phase.is_deferred() {
                self.set_phase(ticket.slot, Phase::Idle);
            }
            self.update_vertex(ticket.slot, now);
        }
    }

    /// A vertex that has got through in the meantime is not checked: that would run a command twice.
    fn reopen(&mut self, ticket: VertexTicket, now: Moment) {
        if !self.is_current(ticket) {
            return;
        }
        let vertex = &mut self.vertices[ticket.slot as usize];
        vertex.is_reopened = true;
        if vertex.phase.is_deferred() {
            self.raise(ticket, Cause::Drift, now);
        }
    }

    /// Whether an event is left for later, because checks have probably caused it.
    fn delays_echo(&mut self, ticket: VertexTicket, now: Moment) -> bool {
        if !self.is_current(ticket) || self.vertices[ticket.slot as usize].echoes.is_none() {
            return false;
        }
        let slowed = |slot: &u32| self.vertices[*slot as usize].echoes.as_ref().filter(|echoes| echoes.is_slowed());
        self.echoing.retain(|slot| slowed(slot).is_some());
        let others_echo = self.echoing.iter().filter_map(slowed).any(|echoes| echoes.may_echo(now));
        let decision = self.vertices[ticket.slot as usize].echoes.get_or_insert_default().decide(others_echo, now);
        if let EchoDecision::CheckAt(moment) = decision {
            self.echoing.insert(ticket.slot);
            self.set_alarm(ticket.slot, Alarm::Echo, moment);
        }
        decision != EchoDecision::Check
    }

    fn ticket_of(&self, slot: u32) -> VertexTicket {
        VertexTicket { slot, generation: self.vertices[slot as usize].generation }
    }

    fn set_alarm(&mut self, slot: u32, alarm: Alarm, at: Moment) {
        self.alarms.push(Reverse((at, slot, self.vertices[slot as usize].generation, alarm)));
    }

    fn tick(&mut self, ticket: VertexTicket, now: Moment) {
        if !self.is_current(ticket) || self.vertices[ticket.slot as usize].removed {
            return;
        }
        if let Some(pause) = &mut self.vertices[ticket.slot as usize].pause {
            pause.tick_due = true;
            return;
        }
        let successors: Vec<u32> = self.successors.of(ticket.slot).chain(self.late.receivers.of(ticket.slot)).collect();
        for slot in successors {
            self.vertices[slot as usize].release_throttle_on_schedule();
            self.raise(self.ticket_of(slot), Cause::Tick, now);
        }
    }

    fn push_reports(&mut self, slot: u32, kinds: Vec<ReportKind>, now: Moment) {
        let ScheduledVertex { id, drift_start, .. } = &self.vertices[slot as usize];
        let report = |kind| Report { id: id.clone(), at: now, kind, drift_start: *drift_start };
        self.reports.extend(kinds.into_iter().map(report));
    }

    fn delay(&mut self, slot: u32, until: Moment) {
        self.set_phase(slot, Phase::Delayed(until));
        self.set_alarm(slot, Alarm::Delay, until);
    }
}

fn slot_number(slot: usize) -> u32 {
    u32::try_from(slot).expect("a graph has fewer than 2^32 vertices")
}

/// Decides when the check of a vertex may start: there is something to check, all predecessors are clean, the rate
/// limit allows it, and the semaphores are free.
impl Schedule {
    /// Releases the semaphores of a vertex, and queues the vertices that can run because of that.
    fn release_semaphores(&mut self, slot: u32) {
        self.release_cluster_semaphores(slot);
        if self.vertices[slot as usize].meta.sema.is_empty() {
            return;
        }
        let released = self.vertices[slot as usize].meta.sema.clone();
        self.local_semaphores.release(&released);
        let mut position = 0;
        while let Some(waiter) = self.local_semaphores.waiter(position, &released) {
            let (wanted, blocked) =
                (&self.vertices[waiter as usize].meta.sema, self.vertices[waiter as usize].blockers > 0);
            if blocked {
                // A predecessor is dirty now. The vertex is queued again once all predecessors are clean.
                self.local_semaphores.remove_waiter_at(position);
                self.set_phase(waiter, Phase::Idle);
                self.release_cluster_semaphores(waiter);
            } else if self.local_semaphores.try_acquire(wanted) {
                self.local_semaphores.remove_waiter_at(position);
                self.queue(waiter);
            } else {
                position += 1;
            }
        }
    }

    /// Updates whether successors may run, and starts the vertex itself if it may run.
    fn update_vertex(&mut self, slot: u32, now: Moment) {
        self.update_successors(slot, now);
        self.start_if_ready(slot, now);
    }

    /// Updates whether successors may run, and starts those that now may.
    fn update_successors(&mut self, slot: u32, now: Moment) {
        self.order.touch(slot);
        let may_run = self.vertices[slot as usize].is_clean();
        if may_run == self.vertices[slot as usize].successors_may_run {
            return;
        }
        self.vertices[slot as usize].successors_may_run = may_run;
        self.pass_on_unrepaired(slot);
        for edge in self.successors.edges_of(slot) {
            let (to, _) = self.successors.edge(edge);
            self.order.touch(to);
            let vertex = &mut self.vertices[to as usize];
            if may_run {
                vertex.blockers -= 1;
                self.start_if_ready(to, now);
            } else {
                vertex.blockers += 1;
            }
        }
    }

    /// Queues a check if there is something to check and nothing blocks it.
    fn start_if_ready(&mut self, slot: u32, now: Moment) {
        let vertex = &mut self.vertices[slot as usize];
        if self.draining || vertex.removed || vertex.phase != Phase::Idle || vertex.blockers > 0 || !vertex.wants_work()
        {
            return;
        }
        if let Err(until) = vertex.take_event_token(now) {
            return self.delay(slot, until);
        }
        if !vertex.cluster_semaphores.is_empty() {
            return self.request_cluster_semaphores(slot);
        }
        self.acquire_local_semaphores(slot);
    }

    /// Queues a check as soon as the semaphores of this host are free.
    fn acquire_local_semaphores(&mut self, slot: u32) {
        let wanted = &self.vertices[slot as usize].meta.sema;
        if !wanted.is_empty() && !self.local_semaphores.try_acquire(wanted) {
            self.local_semaphores.enqueue(slot);
            return self.set_phase(slot, Phase::AwaitingLocalSemaphores);
        }
        self.queue(slot);
    }

    fn queue(&mut self, slot: u32) {
        self.set_phase(slot, Phase::Queued(ActionKind::Check));
        self.ready.push_back(slot);
    }
}

/// Decides which checks may wait for a series of creations: see [`creation_turns`].
impl Schedule {
    /// Takes a check out of the queue while creations are in progress. Returns whether it has.
    fn postpone_check(&mut self, slot: u32, now: Moment) -> bool {
        let turn = self.vertices[slot as usize].creation_turn.filter(|turn| self.creations.may_postpone(*turn));
        let Some(turn) = turn.filter(|_| self.only_confirms(slot) && !self.holds_up_work(slot)) else { return false };
        let time = self.creations.postpone(turn);
        self.set_alarm(slot, Alarm::Postponement, now.after(time));
        true
    }

    /// Whether it has a turn, and its next check is expected to find no drift.
    fn only_confirms(&self, slot: u32) -> bool {
        let vertex = &self.vertices[slot as usize];
        let is_repairing =
            matches!(vertex.phase, Phase::Queued(ActionKind::Apply) | Phase::Running(ActionKind::Apply, _));
        vertex.creation_turn.is_some() && (vertex.was_ok() || is_repairing) && !vertex.has_pending_refresh()
    }

    /// Whether any work other than confirming checks waits for this vertex, directly or indirectly.
    fn holds_up_work(&self, slot: u32) -> bool {
        let (mut unvisited, mut visited) = (vec![slot], BTreeSet::new());
        while let Some(slot) = unvisited.pop() {
            for later in self.successors.of(slot).chain(self.order.later.of(slot)) {
                if self.only_confirms(later) {
                    unvisited.extend(visited.insert(later).then_some(later));
                } else if self.vertices[later as usize].wants_work() {
                    return true;
                }
            }
        }
        false
    }
}

/// Alarms: the end of a delay, polls, rechecks, and contested vertices that have become quiet.
impl Schedule {
    /// Handles all alarms up to this moment.
    fn wake(&mut self, now: Moment) {
        while let Some(Reverse((time, slot, generation, alarm))) = self.alarms.peek().copied() {
            if time > now {
                break;
            }
            self.alarms.pop();
            let ticket = VertexTicket { slot, generation };
            if self.is_current(ticket) && !self.draining {
                self.handle_alarm(ticket, alarm, now);
            }
        }
    }

    fn handle_alarm(&mut self, ticket: VertexTicket, alarm: Alarm, now: Moment) {
        let slot = ticket.slot;
        let quiet = self.flapping_quiet_time;
        let vertex = &mut self.vertices[slot as usize];
        match alarm {
            Alarm::Delay => {
                if matches!(vertex.phase, Phase::Delayed(until) | Phase::AwaitingRetry(until) if until <= now) {
                    self.set_phase(slot, Phase::Idle);
                    self.update_vertex(slot, now);
                }
            }
            Alarm::Poll => {
                let interval = vertex.meta.poll.expect("only polled vertices have this alarm");
                vertex.release_throttle_on_schedule();
                self.set_alarm(slot, Alarm::Poll, now.after(interval));
                self.raise(ticket, Cause::Poll, now);
            }
            // The check under way leads to the repair. A further one would run a command twice.
            Alarm::Repair if vertex.phase != Phase::Idle => {}
            Alarm::Repair if !vertex.throttle.as_ref().is_some_and(|throttle| throttle.is_due(now)) => {}
            Alarm::Repair | Alarm::Echo => self.raise(ticket, Cause::Poll, now),
            Alarm::Postponement => {
                self.ready.extend(vertex.creation_turn.and_then(|turn| self.creations.end_postponement(turn)));
            }
            Alarm::Recheck => {
                if vertex.recheck() {
                    self.raise(ticket, Cause::Poll, now);
                }
            }
            Alarm::Settle => match vertex.flap_detector.as_mut().and_then(|detector| detector.try_settle(now, quiet)) {
                Some(Ok(())) => {
                    let is_delayed = matches!(vertex.phase, Phase::Delayed(_));
                    self.push_reports(slot, vec![ReportKind::Settled], now);
                    if is_delayed {
                        self.set_phase(slot, Phase::Idle);
                        self.update_vertex(slot, now);
                    }
                }
                Some(Err(next_try)) => self.alarms.push(Reverse((next_try, slot, ticket.generation, Alarm::Settle))),
                None => {}
            },
        }
    }
}

/// Counts how many vertices are busy, and with what. Convergence follows from these numbers.
impl Schedule {
    /// Changes the phase of a vertex. All changes must go through here, because they are counted.
    fn set_phase(&mut self, slot: u32, phase: Phase) {
        let vertex = &mut self.vertices[slot as usize];
        self.packages.count(vertex.package_rank, vertex.phase.makes_progress(), phase.makes_progress());
        if let Some(turn) = vertex.creation_turn {
            self.creations.record_phase(turn, slot, phase, vertex.is_creating);
        }
        vertex.phase = phase;
        self.order.touch(slot);
        self.advancing -= usize::from(vertex.is_counted_as_advancing);
        vertex.is_counted_as_advancing = vertex.advances_graph();
        self.advancing += usize::from(vertex.is_counted_as_advancing);
        let activity = vertex.activity();
        let counted = std::mem::replace(&mut vertex.counted_activity, activity);
        if activity != counted {
            if let Some(count) = self.activities.count_of(counted) {
                *count -= 1;
            }
            if let Some(count) = self.activities.count_of(activity) {
                *count += 1;
            }
        }
    }

    /// Call it after every change of the schedule.
    fn update_convergence(&mut self, now: Moment) {
        // First, because it may start packages. Last, because the waiters change their phases.
        self.update_order(now);
        self.deliver_late_refreshes(now);
        self.release_package_waiters(now);
        self.ready.extend(self.creations.release_checks());
        if let Some(slot) = self.creations.release_next() {
            self.ready.push_front(slot);
        }
        self.release_last_waiter(now);
        self.recheck_after_side_effects(now);
        self.update_order(now);
        // The released waiters may be blocked, so that nothing advances any more.
        self.deliver_late_refreshes(now);
        let mut convergence = self.convergence;
        let awaits_check =
            || self.activities.rechecking > 0 || (self.activities.polling > 0 && self.blocks_work(Activity::Polling));
        let change = convergence.update(self.activities.working > 0, awaits_check, now);
        self.convergence = convergence;
        self.convergence_changes.extend(change);
    }

    /// Whether a vertex that runs last has to wait after its check. If so, it is noted as waiting.
    fn awaits_all_others(&mut self, ticket: VertexTicket) -> bool {
        let vertex = &mut self.vertices[ticket.slot as usize];
        let waits =
            vertex.traits.runs_last && (self.running > 1 || !self.ready.is_empty() || self.packages.has_waiters());
        if waits {
            vertex.deferral = Some(Box::new(Deferral::new(Reason::RunsLast, "all other resources")));
            self.last_waiters.retain(|waiter| waiter.slot != ticket.slot);
            self.last_waiters.push(ticket);
        }
        waits
    }

    fn release_last_waiter(&mut self, now: Moment) {
        while self.running == 0
            && self.ready.is_empty()
            && let Some(ticket) = self.last_waiters.pop()
        {
            self.raise(ticket, self.vertices[ticket.slot as usize].cause, now);
        }
    }
}
