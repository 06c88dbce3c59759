//! The engine with real threads and tasks, on scripted resources.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mgmt_engine::cluster_semaphores::{ClusterSemaphores, SemaphoreGuard};
use mgmt_engine::report::{Report, ReportKind, VertexState};
use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, CheckContext, CheckResult, Drift, Fault, Resource, ResourceWatch, Signal,
    Urgency,
};
use mgmt_engine::runner::core::EngineState;
use mgmt_engine::runner::{Config, Engine, Observer, PendingRefreshStore};
use mgmt_engine::schedule::ScheduleOptions;
use mgmt_engine::{Graph, Id, Meta, Vertex};
use mgmt_testkit::wait::WAIT_MAX;
use tokio::sync::Semaphore;

#[derive(Debug, Clone, Default)]
struct RecordingObserver(Arc<Mutex<Vec<Report>>>);

impl Observer for RecordingObserver {
    fn report(&self, report: &Report) {
        self.0.lock().expect("no panic here").push(report.clone());
    }
    fn converged(&self, _: bool) {}
}

struct NoRefreshStore;
impl PendingRefreshStore for NoRefreshStore {
    fn persist(&self, _: &[Id], _: bool) -> io::Result<()> {
        Ok(())
    }
    fn persist_failed(&self, error: &io::Error) {
        panic!("{error}");
    }
}

#[derive(Debug)]
struct TestDrift;
impl std::fmt::Display for TestDrift {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("wrong")
    }
}
impl Drift for TestDrift {}

/// What a scripted resource does.
#[derive(Debug, Clone)]
enum Behaviour {
    Nothing,
    PanicInCheck,
    PanicInApply,
    HangInCheck,
    UntilStopped,
    /// Waits until all resources with this barrier run at once, which proves that they do.
    Meet(Arc<tokio::sync::Barrier>),
    Gate(Arc<Semaphore>),
    Count(Arc<AtomicUsize>, Arc<Mutex<Option<Signal>>>),
}

/// A resource with a scripted behaviour, a version, and a semaphore that gets a permit when a repair begins.
#[derive(Debug)]
struct Scripted(Behaviour, u32, Arc<Semaphore>);

impl PartialEq for Scripted {
    fn eq(&self, other: &Self) -> bool {
        self.1 == other.1
    }
}

impl Resource for Scripted {
    type Drift = TestDrift;

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        if let Behaviour::Count(_, stored_signal) = &self.0 {
            *stored_signal.lock().expect("no panic here") = Some(signal.clone());
        }
        Ok(ResourceWatch::Nothing)
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<TestDrift>, Fault> {
        match &self.0 {
            Behaviour::Nothing => Ok(CheckResult::Converged),
            Behaviour::PanicInCheck => panic!("in check"),
            Behaviour::HangInCheck => std::future::pending().await,
            Behaviour::Count(count, _) => {
                count.fetch_add(1, Ordering::SeqCst);
                Ok(CheckResult::Converged)
            }
            _ => Ok(CheckResult::Drifted(TestDrift)),
        }
    }

    async fn apply(&self, _: TestDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        self.2.add_permits(1);
        match &self.0 {
            Behaviour::PanicInApply => {
                tokio::task::yield_now().await;
                panic!("in apply")
            }
            Behaviour::UntilStopped => {
                context.stop.wait_for(Urgency::Cancel).await;
                Err(Fault::new("cancelled"))
            }
            Behaviour::Meet(barrier) => {
                barrier.wait().await;
                Ok(Applied::changed("met"))
            }
            Behaviour::Gate(gate) => {
                gate.acquire().await.expect("never closed").forget();
                Ok(Applied::changed("passed"))
            }
            _ => Ok(Applied::Unchanged),
        }
    }
}

pub(super) struct TestEngine {
    engine: Engine,
    reports: RecordingObserver,
    pub(super) graph: Graph,
    repairs_begun: Arc<Semaphore>,
}

impl TestEngine {
    pub(super) fn new() -> Self {
        Self::converging(Duration::ZERO)
    }

    fn converging(converged: Duration) -> Self {
        let reports = RecordingObserver::default();
        let options = ScheduleOptions { noop: false, recheck: false, converged };
        let config = Config { options, workers: None, clock: mgmt_engine::Clock::start() };
        let runtime = tokio::runtime::Handle::current();
        let engine = Engine::start(config, runtime, Box::new(reports.clone()), Box::new(NoRefreshStore));
        Self {
            engine: engine.expect("threads"),
            reports,
            graph: Graph::new("test"),
            repairs_begun: Arc::new(Semaphore::new(0)),
        }
    }

    fn add(&mut self, name: &str, behaviour: Behaviour) -> usize {
        self.add_meta(name, behaviour, Meta::default())
    }

    fn add_meta(&mut self, name: &str, behaviour: Behaviour, meta: Meta) -> usize {
        let resource = Arc::new(Scripted(behaviour, 0, Arc::clone(&self.repairs_begun)));
        self.graph.add(Vertex::new(Id::new("s", name), resource, meta)).expect("a new name")
    }

    pub(super) fn run(&self) {
        self.engine.replace(self.graph.clone(), &BTreeSet::new());
    }

    pub(super) async fn wait_for_state(&self, wanted: EngineState) {
        let mut state = self.engine.subscribe_state();
        let wait = state.wait_for(|state| *state == wanted);
        tokio::time::timeout(WAIT_MAX, wait).await.expect("in time").expect("the engine runs");
        // Brief work after convergence is not published, so ask for the state: the test needs the work to be done.
        while wanted == EngineState::Converged && !self.engine.snapshot().converged {
            tokio::task::yield_now().await;
        }
        self.engine.flush();
    }

    /// Waits until this many more repairs have begun. The state of a vertex cannot tell a check from a repair.
    async fn wait_for_repairs(&self, repairs: u32) {
        let repairs_begun = tokio::time::timeout(WAIT_MAX, self.repairs_begun.acquire_many(repairs)).await;
        repairs_begun.expect("in time").expect("never closed").forget();
    }

    fn state_of(&self, name: &str) -> (VertexState, String) {
        let vertices = self.engine.snapshot().vertices;
        let vertex = vertices.into_iter().find(|s| &*s.id.name == name).expect("a vertex of the graph");
        (vertex.state, vertex.fault.unwrap_or_default())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_ready_vertices_run_in_parallel() {
    let mut test = TestEngine::new();
    let barrier = Arc::new(tokio::sync::Barrier::new(200));
    for n in 0..200 {
        test.add(&format!("{n}"), Behaviour::Meet(Arc::clone(&barrier)));
    }
    test.run();
    test.wait_for_state(EngineState::Converged).await;
    assert_eq!(test.reports.0.lock().unwrap().len(), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_fails_only_its_vertex() {
    let mut test = TestEngine::new();
    let check = test.add("check", Behaviour::PanicInCheck);
    test.add("apply", Behaviour::PanicInApply);
    let after = test.add("after", Behaviour::Nothing);
    test.add("other", Behaviour::Nothing);
    test.graph.connect(check, after, false);
    test.run();
    test.wait_for_state(EngineState::Converged).await;
    assert_eq!(test.state_of("check").0, VertexState::Failed);
    assert!(test.state_of("check").1.contains("in check"), "{:?}", test.state_of("check"));
    assert!(test.state_of("apply").1.contains("in apply"), "{:?}", test.state_of("apply"));
    assert_eq!(test.state_of("after").0, VertexState::Blocked);
    assert_eq!(test.state_of("other").0, VertexState::Clean);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_drops_a_check_and_stops_an_apply() {
    let mut test = TestEngine::new();
    let meta = Meta { timeout: Some(Duration::from_millis(20)), ..Meta::default() };
    test.add_meta("check", Behaviour::HangInCheck, meta.clone());
    test.add_meta("apply", Behaviour::UntilStopped, meta);
    test.run();
    test.wait_for_state(EngineState::Converged).await;
    for name in ["check", "apply"] {
        assert!(test.state_of(name).1.contains("took longer than meta.timeout, 20 ms"), "{:?}", test.state_of(name));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_check_delays_neither_its_replacement_nor_an_urgent_drain() {
    let mut test = TestEngine::new();
    test.add("a", Behaviour::HangInCheck);
    test.run();
    let running =
        |test: &TestEngine| test.engine.snapshot().vertices.iter().filter(|s| s.running_since.is_some()).count();
    while running(&test) < 1 {
        tokio::task::yield_now().await;
    }
    test.graph = Graph::new("test");
    let next = Vertex::new(
        Id::new("s", "a"),
        Arc::new(Scripted(Behaviour::Nothing, 1, Arc::clone(&test.repairs_begun))),
        Meta::default(),
    );
    test.graph.add(next).expect("a new name");
    test.run();
    test.wait_for_state(EngineState::Converged).await;
    assert_eq!(test.state_of("a").0, VertexState::Clean);
    assert!(test.reports.0.lock().unwrap().is_empty(), "the end of the old version is not reported");
    test.add("b", Behaviour::HangInCheck);
    test.run();
    while running(&test) < 1 {
        tokio::task::yield_now().await;
    }
    test.engine.drain(Urgency::None);
    assert_ne!(*test.engine.subscribe_state().borrow(), EngineState::Drained, "it still runs");
    test.engine.drain(Urgency::Cancel);
    test.wait_for_state(EngineState::Drained).await;
    assert_eq!(test.state_of("b"), (VertexState::Failed, "cancelled".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_waits_for_running_actions_and_an_urgent_drain_stops_them() {
    let mut test = TestEngine::new();
    let gate = Arc::new(Semaphore::new(0));
    let first = test.add("gated", Behaviour::Gate(Arc::clone(&gate)));
    let after = test.add("after", Behaviour::Gate(Arc::clone(&gate)));
    test.graph.connect(first, after, false);
    test.add("endless", Behaviour::UntilStopped);
    test.run();
    let running =
        |test: &TestEngine| test.engine.snapshot().vertices.iter().filter(|s| s.running_since.is_some()).count();
    test.wait_for_repairs(2).await;
    test.engine.drain(Urgency::None);
    gate.add_permits(2);
    while running(&test) > 1 {
        tokio::task::yield_now().await;
    }
    assert_ne!(*test.engine.subscribe_state().borrow(), EngineState::Drained, "one of them still runs");
    test.engine.drain(Urgency::Cancel);
    test.wait_for_state(EngineState::Drained).await;
    let reports = test.reports.0.lock().unwrap();
    assert!(reports.iter().any(|r| &*r.id.name == "gated" && matches!(r.kind, ReportKind::Changed { .. })));
    assert!(!reports.iter().any(|r| &*r.id.name == "after"), "nothing new starts");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signals_of_many_threads_are_not_lost() {
    let mut test = TestEngine::new();
    let (count, stored_signal) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(None)));
    test.add("counted", Behaviour::Count(Arc::clone(&count), Arc::clone(&stored_signal)));
    test.run();
    test.wait_for_state(EngineState::Converged).await;
    let signal: Signal = stored_signal.lock().unwrap().clone().expect("it has been armed");
    for _ in 0..50 {
        let before = count.load(Ordering::SeqCst);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..100).for_each(|_| signal.raise()));
            }
        });
        // Checks that find nothing do not end convergence.
        while !test.engine.is_settled() {
            tokio::task::yield_now().await;
        }
        let checks = count.load(Ordering::SeqCst) - before;
        assert!((1..=400).contains(&checks), "{checks} checks for 400 merged events");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_equal_vertex_continues_through_a_thousand_graphs() {
    let mut test = TestEngine::new();
    let (count, stored_signal) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(None)));
    test.add("stays", Behaviour::Count(Arc::clone(&count), stored_signal));
    let base = test.graph.clone();
    for n in 0..1000 {
        test.graph = base.clone();
        test.add(&format!("passing {n}"), Behaviour::Nothing);
        test.run();
    }
    test.wait_for_state(EngineState::Converged).await;
    assert_eq!(count.load(Ordering::SeqCst), 1, "checked once in all these graphs");
    assert_eq!(test.engine.snapshot().vertices.len(), 2);
}

/// The last event is the end of a task, which no worker notices. A worker must be woken to watch the deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_wakes_for_a_deadline_that_a_task_sets() {
    for _ in 0..20 {
        let mut test = TestEngine::converging(Duration::from_millis(30));
        let gate = Arc::new(Semaphore::new(0));
        test.add("gated", Behaviour::Gate(Arc::clone(&gate)));
        test.run();
        while test.engine.snapshot().vertices[0].state != VertexState::Busy {
            tokio::task::yield_now().await;
        }
        gate.add_permits(1);
        test.wait_for_state(EngineState::Converged).await;
    }
}

/// Hands out cluster semaphores one at a time, and takes them away on request.
#[derive(Clone)]
struct TestSemaphores {
    permits: Arc<Semaphore>,
    lose: Arc<tokio::sync::Notify>,
    acquired_count: Arc<AtomicUsize>,
}

struct TestSemaphoreGuard {
    _permit: tokio::sync::OwnedSemaphorePermit,
    lose: Arc<tokio::sync::Notify>,
    fence: u64,
}

impl SemaphoreGuard for TestSemaphoreGuard {
    fn deadlines(&self) -> Option<mgmt_engine::resource::LeaseWatch> {
        None
    }

    fn fence(&self) -> u64 {
        self.fence
    }

    fn lost(&mut self) -> std::pin::Pin<Box<dyn Future<Output = Fault> + Send + '_>> {
        Box::pin(async {
            self.lose.notified().await;
            Fault::new("it was taken away")
        })
    }
}

impl ClusterSemaphores for TestSemaphores {
    fn acquire(&self, _: &Id, _: Vec<mgmt_engine::Semaphore>) -> BoxedFuture<Result<Box<dyn SemaphoreGuard>, Fault>> {
        let Self { permits, lose, acquired_count } = self.clone();
        Box::pin(async move {
            let place = permits.acquire_owned().await.expect("never closed");
            let fence = acquired_count.fetch_add(1, Ordering::SeqCst) as u64;
            Ok(Box::new(TestSemaphoreGuard { _permit: place, lose, fence }) as Box<dyn SemaphoreGuard>)
        })
    }
}

fn with_cluster_semaphore() -> Meta {
    let one = std::num::NonZeroU32::MIN;
    Meta { sema: vec![mgmt_engine::Semaphore { id: "cluster/x".to_owned(), count: one }], ..Meta::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_semaphores_are_acquired_released_and_lost() {
    let mut test = TestEngine::new();
    let semaphores =
        TestSemaphores { permits: Arc::new(Semaphore::new(0)), lose: Arc::default(), acquired_count: Arc::default() };
    test.engine.set_cluster_semaphores(Box::new(semaphores.clone()));
    let gate = Arc::new(Semaphore::new(0));
    for name in ["one", "other"] {
        test.add_meta(name, Behaviour::Gate(Arc::clone(&gate)), with_cluster_semaphore());
    }
    test.run();
    assert_eq!(test.state_of("one").0, VertexState::Waiting);
    assert_eq!(test.engine.snapshot().vertices[0].waiting_for.as_deref(), Some("cluster/x:1"));
    semaphores.permits.add_permits(1);
    let changes = |test: &TestEngine| test.engine.snapshot().vertices.iter().map(|vertex| vertex.changes).sum::<u64>();
    for done in 1..=2 {
        gate.add_permits(1);
        while changes(&test) < done {
            tokio::task::yield_now().await;
        }
    }
    test.wait_for_state(EngineState::Converged).await;
    assert_eq!(semaphores.acquired_count.load(Ordering::SeqCst), 2);
    // A running action is stopped when another host may hold the semaphores too.
    test.graph = Graph::new("test");
    test.add_meta("endless", Behaviour::UntilStopped, with_cluster_semaphore());
    test.run();
    test.wait_for_repairs(3).await;
    semaphores.lose.notify_one();
    test.wait_for_state(EngineState::Converged).await;
    let fault = "it was taken away; mgmt stopped the running action: cancelled".to_owned();
    assert_eq!(test.state_of("endless"), (VertexState::Failed, fault));
    // No vertex holds anything or waits for it.
    while semaphores.permits.available_permits() < 1 {
        tokio::task::yield_now().await;
    }
    let last = semaphores.permits.clone().acquire_owned().await.expect("never closed");
    test.graph = Graph::new("test");
    test.add_meta("waits", Behaviour::Nothing, with_cluster_semaphore());
    test.run();
    test.engine.drain(Urgency::None);
    test.wait_for_state(EngineState::Drained).await;
    drop(last);
    assert_eq!(semaphores.acquired_count.load(Ordering::SeqCst), 3, "the vertex that waited at the drain got nothing");
}
