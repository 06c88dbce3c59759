//! Carries out what the schedule decides, with worker threads and tokio tasks. Handles timeouts and panics.
//!
//! One mutex guards the schedule. Watch threads, tasks and workers lock it for microseconds, to pass events to the
//! schedule. Idle workers sleep on a condition variable until an action is ready or a deadline comes.
//!
//! A worker pulls a batch of actions, polls each future once, and reports the batch. A future that is not done by then
//! continues as a tokio task. So a check of a file costs a few system calls and no task switch, and a command costs no
//! thread.
//!
//! The runner must not know what a resource does.

mod action_future;
pub mod core;
pub mod job;
mod parked;
mod prefetch;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

use tokio::runtime::Handle;
use tokio::sync::watch as latest;
use tokio::task::AbortHandle;

use crate::clock::{Clock, Moment};
use crate::cluster_semaphores::ClusterSemaphores;
use crate::failed_repairs::{FailedRepairStore, FailedRepairs};
use crate::graph::diff::{GraphDiff, diff_graphs};
use crate::graph::{Graph, Vertex};
use crate::id::{Id, Kind};
use crate::report::{KindCounts, Report, VertexDetails, VertexState};
use crate::resource::Urgency;
use crate::runner::core::{DeferredDrop, EngineCore, EngineState, ObserverMessage, SlotData};
use crate::schedule::{ActionKind, PausedVertices, PendingRefreshes, Schedule, ScheduleOptions};

/// `EX_SOFTWARE` of sysexits(3).
const EXIT_SOFTWARE: i32 = 70;
/// With this many waiting reports, a slow observer slows the engine.
const OUTBOX_MAX: usize = 65_536;
/// The range for the limit of worker threads. The default is twice the number of cores: half of the workers are a
/// reserve that steps in when others block. A worker starts when the last idle one gets work.
const WORKERS: std::ops::RangeInclusive<usize> = 2..=16;

/// The number of cores that this process may use. Finding it out reads several files, so that is done once.
pub fn cores() -> usize {
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get));
    *CORES
}

/// Receives the reports of the engine, in order, from one thread at a time, and outside the engine's lock. A slow
/// observer delays reports. It delays repairs only when too many reports wait.
pub trait Observer: Send + Sync {
    /// Something happened to a vertex.
    fn report(&self, report: &Report);
    /// The engine is converged, or is no longer converged.
    fn converged(&self, converged: bool);
}

/// Stores pending refreshes, so that they survive a restart.
pub trait PendingRefreshStore: Send + Sync {
    /// Replaces the stored refreshes. With `durable`, they are on stable storage when this returns.
    ///
    /// # Errors
    /// If they cannot be written.
    fn persist(&self, refreshes: &[Id], durable: bool) -> io::Result<()>;
    /// Logs that they could not be stored.
    fn persist_failed(&self, error: &io::Error);
}

/// Configuration of an engine.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// Options that apply to all vertices.
    pub options: ScheduleOptions,
    /// Largest number of worker threads; `None`: depends on the number of cores.
    pub workers: Option<usize>,
    /// The clock of all moments in reports and snapshots.
    pub clock: Clock,
}

/// State of the engine and of every vertex at one moment.
#[derive(Debug, Clone)]
pub struct EngineSnapshot {
    /// State of each chosen vertex, in the order of the graph.
    pub vertices: Vec<VertexDetails>,
    /// The number of vertices in each state, chosen or not.
    pub states: BTreeMap<VertexState, u64>,
    /// Since when all vertices are quiet; `None` while one is busy.
    pub quiet_since: Option<Moment>,
    /// Whether all vertices have been quiet for long enough.
    pub converged: bool,
    /// The moment of this snapshot.
    pub now: Moment,
}

/// A running engine. Dropping it ends its watches and worker threads, but does not wait for actions that run as tasks.
pub struct Engine {
    shared: Arc<EngineShared>,
}

struct EngineShared {
    core: Mutex<EngineCore>,
    /// Notified when an action is ready, when a deadline is nearer, and when the engine ends.
    work: Condvar,
    workers: Mutex<Vec<JoinHandle<()>>>,
    /// Held by the thread that hands reports to the observer.
    delivery: Mutex<()>,
    observer: Box<dyn Observer>,
    pending_refresh_store: Box<dyn PendingRefreshStore>,
    /// Version of the stored pending refreshes. Locked while they are written.
    stored_refreshes_version: Mutex<u64>,
    /// The last version that was written or could not be written. It can be read without the lock.
    tried_refreshes_version: AtomicU64,
    /// Version of the pending refreshes in the schedule.
    pending_refreshes_version: AtomicU64,
    /// Locked while the failed repairs are read or written.
    failure_store: Mutex<Option<Box<dyn FailedRepairStore>>>,
    /// The version of the failed repairs in the schedule, and the last one that was written or could not be.
    failures_version: AtomicU64,
    tried_failures_version: AtomicU64,
    clock: Clock,
    runtime: Handle,
    /// Number of workers that may be active before the reserve steps in.
    cores: usize,
    state: latest::Sender<EngineState>,
    /// The source of cluster semaphores, if there is one.
    cluster_semaphores: OnceLock<Box<dyn ClusterSemaphores>>,
    /// For tasks that need a reference to the engine.
    weak_self: Weak<Self>,
}

impl Engine {
    /// Starts an engine without a graph.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn start(
        config: Config,
        runtime: Handle,
        observer: Box<dyn Observer>,
        pending_refresh_store: Box<dyn PendingRefreshStore>,
    ) -> io::Result<Self> {
        let cores = cores();
        let count = config.workers.unwrap_or((cores * 2).clamp(*WORKERS.start(), *WORKERS.end()));
        let shared = Arc::new_cyclic(|weak_self| EngineShared {
            core: Mutex::new(EngineCore {
                schedule: Schedule::new(config.options),
                graph: Arc::default(),
                slots: Vec::new(),
                started: 1,
                is_worker_starting: true,
                idle: 0,
                wake_times: vec![None; count],
                active: 0,
                pulls: 0,
                reserve_watches: false,
                stopped: false,
                outbox: Vec::new(),
                tasks: 0,
                published_state: EngineState::Working,
                urgency: Urgency::None,
                semaphore_tasks: BTreeMap::new(),
                prefetch: None,
            }),
            work: Condvar::new(),
            workers: Mutex::default(),
            delivery: Mutex::new(()),
            observer,
            pending_refresh_store,
            stored_refreshes_version: Mutex::new(0),
            tried_refreshes_version: AtomicU64::new(0),
            pending_refreshes_version: AtomicU64::new(0),
            failure_store: Mutex::default(),
            failures_version: AtomicU64::new(0),
            tried_failures_version: AtomicU64::new(0),
            clock: config.clock,
            runtime,
            cores: cores.min(count),
            state: latest::Sender::new(EngineState::Working),
            cluster_semaphores: OnceLock::new(),
            weak_self: weak_self.clone(),
        });
        shared.start_worker(0)?;
        Ok(Self { shared })
    }

    /// Sets the source of cluster semaphores. Only the first call counts. Without a source, a vertex that needs cluster
    /// semaphores fails.
    pub fn set_cluster_semaphores(&self, source: Box<dyn ClusterSemaphores>) {
        self.shared.cluster_semaphores.get_or_init(|| source);
    }

    /// Lets failed repairs outlast this engine.
    pub fn set_failure_store(&self, store: Box<dyn FailedRepairStore>) {
        *self.shared.failure_store.lock().unwrap_or_else(PoisonError::into_inner) = Some(store);
    }

    /// Reads what earlier runs and other processes have added or accepted. Blocks.
    pub fn load_failed_repairs(&self) -> Result<(), String> {
        let store = self.shared.failure_store.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(stored) = store.as_ref().map(|store| store.load()).transpose()? {
            self.change_schedule(|schedule, now| schedule.set_failed_repairs(stored, now));
        }
        Ok(())
    }

    pub fn failed_repairs(&self) -> FailedRepairs {
        self.shared.lock().schedule.failed_repairs().clone()
    }

    /// The vertices that still have to be refreshed, and those that a running repair may refresh.
    pub fn pending_refreshes(&self) -> Vec<Id> {
        self.shared.lock().schedule.pending_refreshes().ids
    }

    /// See [`Schedule::set_flapping_quiet_time`].
    pub fn set_flapping_quiet_time(&self, time: Duration) {
        self.shared.lock().schedule.set_flapping_quiet_time(time);
    }

    /// Replaces the graph on behalf of a user. Equal vertices are left alone, but checked again if they have failed.
    /// `stored_refreshes` were pending when an earlier run of mgmt ended.
    pub fn replace(&self, graph: Graph, stored_refreshes: &BTreeSet<Id>) -> GraphDiff {
        self.replace_graph(graph, stored_refreshes, true)
    }

    /// Replaces the graph because of a change on other hosts. Equal vertices are left alone, even if they have failed.
    pub fn update(&self, graph: Graph) -> GraphDiff {
        self.replace_graph(graph, &BTreeSet::new(), false)
    }

    /// Like [`update`](Self::update), for a graph in which only these vertices, by number, have other resources.
    pub fn update_resources(&self, vertices: Vec<(usize, Vertex)>) {
        let now = self.shared.clock.now();
        let mut guard = self.shared.lock();
        let core = &mut *guard;
        let graph = Arc::make_mut(&mut core.graph);
        let exchange = |(number, vertex)| (number, graph.set_vertex(number, vertex));
        let (numbers, before): (Vec<_>, Vec<_>) = vertices.into_iter().map(exchange).unzip();
        let Some(slots) = core.schedule.replace_in_place(graph, &numbers, now) else {
            let new = graph.clone();
            numbers.into_iter().zip(before).for_each(|(number, vertex)| drop(graph.set_vertex(number, vertex)));
            drop(guard);
            return drop(self.update(new));
        };
        let fill = |(number, slot): (&usize, u32)| {
            std::mem::replace(&mut core.slots[slot as usize], SlotData::of(&graph.vertices()[*number]))
        };
        let dropped: Vec<_> = numbers.iter().zip(slots).map(fill).collect();
        self.publish_new_graph(guard);
        drop(dropped);
    }

    fn publish_new_graph(&self, mut core: MutexGuard<'_, EngineCore>) {
        core.published_state = EngineState::Working;
        self.shared.state.send_replace(EngineState::Working);
        self.shared.publish_results(core);
    }

    fn replace_graph(&self, graph: Graph, stored_refreshes: &BTreeSet<Id>, recheck_failed: bool) -> GraphDiff {
        let now = self.shared.clock.now();
        let mut core = self.shared.lock();
        let difference = diff_graphs(&core.graph, &graph);
        let (slots, still_running) = core.schedule.replace(&graph, &difference, stored_refreshes, recheck_failed, now);
        let mut dropped = core.free_slots();
        for slot in still_running {
            let slot = &mut core.slots[slot as usize];
            slot.removed = true;
            dropped.extend(slot.watch.take().map(DeferredDrop::Watch));
            if let Some(stop) = &slot.stop {
                stop.send_replace(Urgency::Cancel);
            }
        }
        core.fill_slots(&graph, &slots, &difference);
        dropped.push(DeferredDrop::Graph(std::mem::replace(&mut core.graph, Arc::new(graph))));
        self.publish_new_graph(core);
        // Watches take locks of their own when they are dropped, so they are dropped outside the engine's lock.
        drop(dropped);
        difference
    }

    /// Starts no more actions. With an urgency, running actions are asked to end.
    pub fn drain(&self, urgency: Urgency) {
        let now = self.shared.clock.now();
        let mut core = self.shared.lock();
        core.schedule.drain(now);
        core.urgency = core.urgency.max(urgency);
        let urgency = core.urgency;
        for slot in &core.slots {
            if let Some(stop) = &slot.stop {
                stop.send_if_modified(|current| {
                    let is_higher = *current < urgency;
                    *current = urgency.max(*current);
                    is_higher
                });
            }
        }
        self.shared.publish_results(core);
    }

    /// Subscribes to the state of the engine as a whole.
    pub fn subscribe_state(&self) -> latest::Receiver<EngineState> {
        self.shared.state.subscribe()
    }

    /// Returns when the observer has received everything that has happened so far.
    pub fn flush(&self) {
        let delivery = self.shared.delivery.lock().unwrap_or_else(PoisonError::into_inner);
        self.shared.deliver_outbox(&delivery);
        drop(delivery);
        self.shared.deliver_reports();
    }

    /// The state of the engine and of every vertex.
    pub fn snapshot(&self) -> EngineSnapshot {
        self.snapshot_where(|_| true)
    }

    /// The same with only the chosen vertices, so that the size of the result need not follow that of the graph.
    pub fn snapshot_where(&self, is_chosen: impl Fn(&VertexDetails) -> bool) -> EngineSnapshot {
        let core = self.shared.lock();
        let mut states = BTreeMap::new();
        let all = core.schedule.vertex_details().inspect(|vertex| *states.entry(vertex.state).or_default() += 1);
        EngineSnapshot {
            vertices: all.filter(is_chosen).collect(),
            states,
            quiet_since: core.schedule.quiet_since(),
            converged: core.schedule.is_converged(),
            now: self.shared.clock.now(),
        }
    }

    /// See [`Schedule::is_all_ok`]. Unlike a snapshot, it copies nothing.
    pub fn is_all_ok(&self) -> bool {
        self.shared.lock().schedule.is_all_ok()
    }

    /// Whether a vertex that this one depends on, directly or not, has failed or keeps failing.
    pub fn is_behind_failure(&self, id: &Id) -> bool {
        self.shared.lock().schedule.is_behind_failure(id)
    }

    /// See [`Schedule::is_behind_unmet_condition`].
    pub fn is_behind_unmet_condition(&self, id: &Id) -> bool {
        self.shared.lock().schedule.is_behind_unmet_condition(id)
    }

    /// See [`Schedule::is_any_pending`].
    pub fn is_any_pending(&self, ids: &BTreeSet<Id>) -> bool {
        self.shared.lock().schedule.is_any_pending(ids)
    }

    /// See [`Schedule::is_following_update`].
    pub fn is_following_update(&self, waiting: &BTreeSet<Id>) -> bool {
        self.shared.lock().schedule.is_following_update(waiting)
    }

    /// How long all vertices have been quiet (`None` while one is busy), and whether that is long enough. Cheaper than
    /// [`Engine::snapshot`].
    pub fn convergence(&self) -> (Option<Duration>, bool) {
        let core = self.shared.lock();
        let now = self.shared.clock.now();
        (core.schedule.quiet_since().map(|since| now.since(since)), core.schedule.is_converged())
    }

    /// Whether the engine is converged, and no check is running that could end that.
    pub fn is_settled(&self) -> bool {
        let core = self.shared.lock();
        core.schedule.is_converged() && core.schedule.is_idle()
    }

    /// The present graph.
    pub fn graph(&self) -> Arc<Graph> {
        Arc::clone(&self.shared.lock().graph)
    }

    /// The name of the present graph, and its number of vertices and of edges.
    pub fn graph_size(&self) -> (String, usize, usize) {
        let core = self.shared.lock();
        (core.graph.name().to_owned(), core.graph.vertices().len(), core.graph.all_edges().count())
    }

    /// Ends all watches and worker threads. Call it after draining: it does not wait for actions that run as tasks.
    pub fn stop(self) {
        drop(self);
    }

    /// Like [`stop`](Self::stop), for a process that is about to end. Resources and passive watches are never dropped,
    /// because the kernel frees them faster.
    pub fn stop_before_exit(self: Arc<Self>) {
        let mut core = self.shared.lock();
        core.stopped = true;
        core.prefetch = None;
        core.slots.iter().flat_map(|slot| &slot.watch).flat_map(|watch| &watch.tasks).for_each(AbortHandle::abort);
        drop(core);
        self.end_threads();
        std::mem::forget(self);
    }

    /// Waits for the workers of a stopped engine.
    fn end_threads(&self) {
        self.shared.lock().semaphore_tasks.clear();
        self.shared.work.notify_all();
        // A worker may start another one until it has ended.
        let next_worker = || self.shared.workers.lock().unwrap_or_else(PoisonError::into_inner).pop();
        for worker in std::iter::from_fn(next_worker) {
            worker.join().expect("a worker catches the panics of what it runs");
        }
        self.shared.persist_failures();
        // A task may be about to deliver the last reports. The caller must be able to rely on them after this.
        self.flush();
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let mut core = self.shared.lock();
        core.stopped = true;
        core.prefetch = None;
        let watches: Vec<_> = core.slots.iter_mut().filter_map(|slot| slot.watch.take()).collect();
        drop(core);
        drop(watches);
        self.end_threads();
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Engine")
    }
}

impl EngineShared {
    fn lock(&self) -> MutexGuard<'_, EngineCore> {
        // A panic under the lock was printed already, and means that an invariant of the schedule is broken. Continuing
        // would act on a broken state. Files on disk are complete at every instant, so exiting here loses nothing.
        self.core.lock().unwrap_or_else(|_| std::process::exit(EXIT_SOFTWARE))
    }

    /// Publishes the results of a step. Call it after every step of the schedule.
    fn publish_results(&self, core: MutexGuard<'_, EngineCore>) {
        self.publish_results_before_pull(core, false);
    }

    /// Like [`publish_results`](Self::publish_results). With `pulls`, the caller pulls next, and no worker is woken for
    /// its share.
    fn publish_results_before_pull(&self, mut core: MutexGuard<'_, EngineCore>, pulls: bool) {
        self.handle_semaphore_requests(&mut core);
        let reports = core.schedule.take_reports();
        let converged = core.schedule.take_converged();
        core.outbox.extend(reports.into_iter().map(ObserverMessage::Report));
        core.outbox.extend(converged.into_iter().map(ObserverMessage::Converged));
        let state = match &core.schedule {
            schedule if schedule.is_draining() && schedule.running() == 0 => EngineState::Drained,
            schedule if schedule.is_converged() => EngineState::Converged,
            _ => EngineState::Working,
        };
        if state != EngineState::Working {
            core.prefetch = None;
        }
        let refreshes_version = core.schedule.pending_refreshes_version();
        let dropped = core.free_slots();
        let (has_messages, wake_count) = (!core.outbox.is_empty(), core.workers_to_wake(self.cores, pulls));
        // Publish under the lock: otherwise an older state could overwrite a newer one, and stay.
        self.pending_refreshes_version.store(refreshes_version, Ordering::Release);
        self.failures_version.store(core.schedule.failed_repairs().version(), Ordering::Release);
        if core.published_state != state && !(state == EngineState::Working && core.is_almost_idle()) {
            core.published_state = state;
            self.state.send_replace(state);
        }
        drop(core);
        drop(dropped);
        for _ in 0..wake_count {
            self.work.notify_one();
        }
        if has_messages {
            self.deliver_reports();
        }
    }

    /// Hands reports to the observer, in order and from one thread at a time. Other threads leave their reports to that
    /// thread. If too many reports wait, they block until it is done, so that a slow observer slows the engine instead
    /// of filling the memory.
    fn deliver_reports(&self) {
        loop {
            let Ok(delivery) = self.delivery.try_lock() else {
                if self.lock().outbox.len() < OUTBOX_MAX {
                    return;
                }
                drop(self.delivery.lock());
                continue;
            };
            self.deliver_outbox(&delivery);
            drop(delivery);
            // Other threads may have left reports to this one while it held the lock.
            if self.lock().outbox.is_empty() {
                return;
            }
        }
    }

    /// Hands over the waiting reports. The caller must hold `delivery`.
    fn deliver_outbox(&self, _delivery: &MutexGuard<'_, ()>) {
        let messages = std::mem::take(&mut self.lock().outbox);
        for message in &messages {
            match message {
                ObserverMessage::Report(report) => self.observer.report(report),
                ObserverMessage::Converged(converged) => self.observer.converged(*converged),
            }
        }
    }

    /// Stores the pending refreshes, unless a later version is stored.
    fn persist_refreshes(&self, refreshes: &PendingRefreshes, durable: bool) {
        let mut version = self.stored_refreshes_version.lock().unwrap_or_else(PoisonError::into_inner);
        if refreshes.version > *version {
            match self.pending_refresh_store.persist(&refreshes.ids, durable) {
                Ok(()) => *version = refreshes.version,
                // Delaying the repair would be worse than a refresh that a crash might lose.
                Err(error) => self.pending_refresh_store.persist_failed(&error),
            }
            // A failed write is retried with the next change, not after every action.
            self.tried_refreshes_version.store(refreshes.version, Ordering::Release);
        }
    }

    /// An owed refresh moves between the two stores. It is added to one before it leaves the other.
    fn persist_failures(&self) {
        let store = self.failure_store.lock().unwrap_or_else(PoisonError::into_inner);
        let core = self.lock();
        let failures = core.schedule.failed_repairs();
        let version = failures.version();
        let changes = if store.is_some() { failures.unsaved() } else { Vec::new() };
        let (owing, settled): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|(_, entry)| entry.as_ref().is_some_and(|entry| entry.owes_refreshes));
        let refreshes = (!settled.is_empty()).then(|| core.schedule.pending_refreshes());
        drop(core);
        let save = |changes: &[_]| {
            if !changes.is_empty() && store.as_ref().is_some_and(|store| store.save(changes)) {
                self.lock().schedule.failed_repairs_mut().mark_saved(changes);
            }
        };
        save(&owing);
        refreshes.iter().for_each(|refreshes| self.persist_refreshes(refreshes, true));
        save(&settled);
        self.tried_failures_version.store(version, Ordering::Release);
    }

    /// Stores new failures. Removes finished refreshes, which is not urgent, so that write need not be durable.
    fn persist_results(&self) {
        if self.failures_version.load(Ordering::Acquire) > self.tried_failures_version.load(Ordering::Acquire) {
            self.persist_failures();
        }
        if self.pending_refreshes_version.load(Ordering::Acquire)
            <= self.tried_refreshes_version.load(Ordering::Acquire)
        {
            return;
        }
        let refreshes = self.lock().schedule.pending_refreshes();
        self.persist_refreshes(&refreshes, false);
    }
}

/// Requests of an operator to a running engine: pauses, further checks and refreshes, counts.
impl Engine {
    /// See [`Schedule::set_paused`].
    pub fn set_paused(&self, paused: PausedVertices) {
        self.change_schedule(|schedule, now| schedule.set_paused(paused, now));
    }

    /// See [`Schedule::recheck`].
    pub fn recheck(&self, selects: impl Fn(&Id, VertexState) -> bool) {
        self.change_schedule(|schedule, now| schedule.recheck(selects, now));
    }

    /// See [`Schedule::refresh`].
    pub fn refresh(&self, selects: impl Fn(&Id) -> bool) {
        self.change_schedule(|schedule, now| schedule.refresh(selects, now));
    }

    /// See [`Schedule::working`].
    pub fn working(&self) -> Vec<(Id, ActionKind)> {
        self.shared.lock().schedule.working().map(|(id, kind)| (id.clone(), kind)).collect()
    }

    /// Drains the engine, unless a selected vertex has a running or queued action. Returns that vertex.
    pub fn drain_unless_working(&self, selects: impl Fn(&Id) -> bool) -> Option<Id> {
        self.change_schedule(|schedule, now| {
            let working = schedule.working().map(|(id, _)| id).find(|id| selects(id)).cloned();
            if working.is_none() {
                schedule.drain(now);
            }
            working
        })
    }

    /// See [`Schedule::counts`].
    pub fn counts(&self) -> BTreeMap<Kind, KindCounts> {
        self.shared.lock().schedule.counts()
    }

    fn change_schedule<T>(&self, change: impl FnOnce(&mut Schedule, Moment) -> T) -> T {
        let mut core = self.shared.lock();
        let result = change(&mut core.schedule, self.shared.clock.now());
        self.shared.publish_results(core);
        result
    }
}
