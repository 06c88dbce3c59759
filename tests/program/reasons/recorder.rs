//! A resource that only counts, and an engine that runs one between a notifier and a successor.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};

use mgmt_engine::cluster_semaphores::{ClusterSemaphores, SemaphoreGuard};
use mgmt_engine::reason::Reason;
use mgmt_engine::report::{Report, VertexState};
use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, CheckContext, CheckResult, Drift, Fault, LeaseWatch, Removals, ReportedOnly,
    Resource, ResourceTraits, ResourceWatch, Signal,
};
use mgmt_engine::runner::{Config, Engine, Observer, PendingRefreshStore};
use mgmt_engine::schedule::ScheduleOptions;
use mgmt_engine::{Graph, Id, Meta, Semaphore, Vertex};
use mgmt_testkit::wait::wait_until;
use tokio::runtime::Handle;

#[derive(Debug, PartialEq)]
pub(super) struct Observation {
    /// `None` if it counts as right.
    pub(super) state: Option<VertexState>,
    pub(super) reason: Option<Reason>,
    pub(super) is_checked: bool,
    /// With those that fail, but without those that a rival undoes.
    pub(super) repairs: u32,
    pub(super) refreshes: u32,
    pub(super) successor_runs: bool,
    pub(super) successor_refreshes: u32,
    pub(super) is_converged: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct GivenDrift {
    pub(super) paths: Option<Vec<PathBuf>>,
    pub(super) edited_file: Option<PathBuf>,
    pub(super) removals: Option<Removals>,
}

impl fmt::Display for GivenDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("differs")
    }
}

impl Drift for GivenDrift {
    fn changed_paths(&self) -> Option<Vec<PathBuf>> {
        self.paths.clone()
    }

    fn edited_file(&self) -> Option<&Path> {
        self.edited_file.as_deref()
    }

    fn removals(&self) -> Option<&Removals> {
        self.removals.as_ref()
    }
}

#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) is_right: bool,
    pub(super) is_checked: bool,
    /// For the reasons that come from the answers of a kind.
    pub(super) acts_out: Option<Reason>,
    pub(super) drift: GivenDrift,
    /// Its repair lasts until this opens.
    pub(super) latch: Option<Latch>,
    signal: Option<Signal>,
    repairs: u32,
    refreshes: u32,
}

#[derive(Debug, Clone, Default)]
pub(super) struct SharedRecord(Arc<Mutex<Record>>);

impl SharedRecord {
    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap()
    }

    pub(super) fn raise(&self) {
        let signal = self.lock().signal.clone();
        signal.unwrap().raise();
    }

    pub(super) fn vertex(&self, name: &str, traits: ResourceTraits) -> Vertex {
        Vertex::new(Id::new("test", name), Arc::new(Recorder(self.clone(), traits)), Meta::default())
    }
}

#[derive(Debug)]
struct Recorder(SharedRecord, ResourceTraits);

impl PartialEq for Recorder {
    fn eq(&self, other: &Self) -> bool {
        self.1 == other.1
    }
}

impl Resource for Recorder {
    type Drift = GivenDrift;

    fn traits(&self) -> ResourceTraits {
        self.1
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        self.0.lock().signal = Some(signal.clone());
        Ok(ResourceWatch::Nothing)
    }

    async fn check(&self, _: &CheckContext) -> Result<CheckResult<GivenDrift>, Fault> {
        let mut record = self.0.lock();
        record.is_checked = true;
        Ok(match record.acts_out {
            Some(Reason::NotReady) => CheckResult::not_ready("a daemon"),
            Some(Reason::ReportedOnlyError) => CheckResult::reported_only(ReportedOnly::Error, "has expired"),
            Some(Reason::ReportedOnlyWarning) => CheckResult::reported_only(ReportedOnly::Warning, "is a replica"),
            Some(Reason::FailedJob) => {
                CheckResult::Deferred(mgmt_engine::reason::Deferral::new(Reason::FailedJob, "exit status 2"))
            }
            Some(Reason::OwnPackages) => return Err(Fault::missing("lacks a program")),
            _ if record.is_right => CheckResult::Converged,
            _ => CheckResult::Drifted(record.drift.clone()),
        })
    }

    async fn apply(&self, _: GivenDrift, _: &ApplyContext) -> Result<Applied, Fault> {
        let latch = self.0.lock().latch.clone();
        if let Some(latch) = latch {
            latch.wait().await;
        }
        let acts_out = self.0.lock().acts_out;
        if acts_out == Some(Reason::Contested) {
            self.0.raise();
            return Ok(Applied::changed("undone at once"));
        }
        let mut record = self.0.lock();
        record.repairs += 1;
        record.is_right = !matches!(acts_out, Some(Reason::Failed | Reason::InUse));
        match acts_out {
            Some(Reason::Failed | Reason::Unfinished) => Err(Fault::new("exit 1")),
            Some(Reason::InUse) => Err(Fault::new("has processes").with_reason(Reason::InUse)),
            _ => Ok(Applied::changed("repaired")),
        }
    }

    async fn refresh(&self, _: &ApplyContext) -> Result<Applied, Fault> {
        self.0.lock().refreshes += 1;
        Ok(Applied::Unchanged)
    }
}

/// Holds repairs and cluster semaphores back until it is opened.
#[derive(Debug, Clone, Default)]
pub(super) struct Latch(tokio::sync::watch::Sender<bool>);

impl Latch {
    pub(super) fn open(&self) {
        self.0.send_replace(true);
    }

    async fn wait(&self) {
        self.0.subscribe().wait_for(|is_open| *is_open).await.unwrap();
    }
}

impl ClusterSemaphores for Latch {
    fn acquire(&self, _: &Id, _: Vec<Semaphore>) -> BoxedFuture<Result<Box<dyn SemaphoreGuard>, Fault>> {
        let latch = self.clone();
        Box::pin(async move {
            latch.wait().await;
            Ok(Box::new(latch) as _)
        })
    }
}

impl SemaphoreGuard for Latch {
    fn fence(&self) -> u64 {
        1
    }

    fn deadlines(&self) -> Option<LeaseWatch> {
        None
    }

    fn lost(&mut self) -> Pin<Box<dyn Future<Output = Fault> + Send + '_>> {
        Box::pin(std::future::pending())
    }
}

#[derive(Clone, Default)]
struct StoredRefreshes(Arc<Mutex<BTreeSet<Id>>>);

impl PendingRefreshStore for StoredRefreshes {
    fn persist(&self, refreshes: &[Id], _: bool) -> io::Result<()> {
        *self.0.lock().unwrap() = refreshes.iter().cloned().collect();
        Ok(())
    }

    fn persist_failed(&self, _: &io::Error) {}
}

struct NoObserver;

impl Observer for NoObserver {
    fn report(&self, _: &Report) {}
    fn converged(&self, _: bool) {}
}

/// Three resources in a row, of which each notifies the next. All are wrong at first.
pub(super) struct Chain {
    pub(super) engine: Engine,
    pub(super) notifier: SharedRecord,
    pub(super) subject: SharedRecord,
    pub(super) successor: SharedRecord,
    /// A resource without edges, whose repair does not end by itself.
    pub(super) bystander: Option<Vertex>,
    stored: StoredRefreshes,
}

fn start_engine(runtime: &Handle, stored: &StoredRefreshes) -> Engine {
    let options = ScheduleOptions { noop: false, recheck: true, converged: Duration::ZERO };
    let config = Config { options, workers: Some(1), clock: mgmt_engine::Clock::start() };
    Engine::start(config, runtime.clone(), Box::new(NoObserver), Box::new(stored.clone())).unwrap()
}

impl Chain {
    pub(super) fn new(runtime: &Handle) -> Self {
        let (notifier, subject, successor, stored) = Default::default();
        Self { engine: start_engine(runtime, &stored), notifier, subject, successor, bystander: None, stored }
    }

    /// A stand-in stays, because it is what gives the reason.
    pub(super) fn load(&self, mut subject: Vertex, stored: &BTreeSet<Id>) {
        let traits = subject.resource.traits();
        if traits.placeholder_reason.is_none() {
            subject.resource = Arc::new(Recorder(self.subject.clone(), traits));
        }
        let mut graph = Graph::new("chain");
        let subject = graph.add(subject).unwrap();
        if let Some(bystander) = &self.bystander {
            graph.add(bystander.clone()).unwrap();
        }
        let notifier = graph.add(self.notifier.vertex("notifier", ResourceTraits::DEFAULT)).unwrap();
        let successor = graph.add(self.successor.vertex("successor", ResourceTraits::DEFAULT)).unwrap();
        graph.connect(notifier, subject, true);
        graph.connect(subject, successor, true);
        self.engine.replace(graph, stored);
    }

    /// Continues in a new engine, which knows only what the old one has stored.
    pub(super) fn restart(&mut self, subject: Vertex, runtime: &Handle) {
        self.engine = start_engine(runtime, &self.stored);
        let stored = self.stored.0.lock().unwrap().clone();
        self.load(subject, &stored);
    }

    /// Waits until nothing runs any more.
    pub(super) fn observe(&self) -> Observation {
        let is_bystander = |id: &Id| self.bystander.as_ref().is_some_and(|bystander| bystander.id == *id);
        wait_until("the engine rests", || self.engine.working().iter().all(|(id, _)| is_bystander(id)));
        let snapshot = self.engine.snapshot();
        let (details, subject, successor) = (&snapshot.vertices[0], self.subject.lock(), self.successor.lock());
        Observation {
            state: Some(details.state).filter(|state| !state.is_right()),
            reason: details.reason,
            is_checked: subject.is_checked,
            repairs: subject.repairs,
            refreshes: subject.refreshes,
            successor_runs: successor.is_right,
            successor_refreshes: successor.refreshes,
            is_converged: snapshot.converged,
        }
    }
}

impl Drop for Chain {
    /// A signal keeps its engine alive, and with it the recorder.
    fn drop(&mut self) {
        [&self.notifier, &self.subject, &self.successor].iter().for_each(|record| record.lock().signal = None);
    }
}
