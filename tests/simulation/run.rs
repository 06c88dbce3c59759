//! The shared state of a run: its hosts, its plan, and whether it is over.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use mgmt_consensus::testing::SimRuntime;
use mgmt_store::StoreHandle;
use openraft::AsyncRuntime as _;

use crate::checks::history::{Index, Nanos};
use crate::host::{SimEnvironment, SimHost, SimReplica};
use crate::host_runtime::SimProcessTasks;
use crate::plan::SimulationPlan;
use crate::run_record::RunRecord;

/// The shared state of a run. Clones refer to the same run.
#[derive(Clone)]
pub(crate) struct SimulationRun(Arc<Inner>);

struct Inner {
    site: Arc<SimEnvironment>,
    plan: SimulationPlan,
    hosts: Mutex<Vec<SimHost>>,
    over: AtomicBool,
    /// The numbers of clients and watchers that still run.
    clients: AtomicU64,
    watchers: AtomicU64,
    /// The index that watchers must reach before they end. 0 means that it is not known yet.
    until: AtomicU64,
}

/// A running host that can receive requests.
pub(crate) struct RunningHost {
    pub(crate) life: SimProcessTasks,
    pub(crate) replica: SimReplica,
    pub(crate) shared: Arc<StoreHandle>,
}

impl SimulationRun {
    pub(crate) fn new(site: Arc<SimEnvironment>, plan: SimulationPlan, hosts: Vec<SimHost>) -> Self {
        let hosts = Mutex::new(hosts);
        Self(Arc::new(Inner {
            site,
            plan,
            hosts,
            over: AtomicBool::new(false),
            clients: AtomicU64::new(0),
            watchers: AtomicU64::new(0),
            until: AtomicU64::new(0),
        }))
    }

    pub(crate) fn site(&self) -> &Arc<SimEnvironment> {
        &self.0.site
    }

    pub(crate) fn plan(&self) -> &SimulationPlan {
        &self.0.plan
    }

    pub(crate) fn book(&self) -> &RunRecord {
        &self.0.site.book
    }

    pub(crate) fn now(&self) -> Nanos {
        self.book().trace().now()
    }

    /// All hosts, also those that have left.
    pub(crate) fn all(&self) -> MutexGuard<'_, Vec<SimHost>> {
        self.0.hosts.lock().expect("held for a moment only")
    }

    /// The number of all hosts, also of those that have left.
    pub(crate) fn hosts(&self) -> usize {
        self.all().len()
    }

    /// A host that runs (it may be suspended) and has a replica.
    pub(crate) fn running_host(&self, host: usize) -> Option<RunningHost> {
        let hosts = self.all();
        let host = &hosts[host];
        Some(RunningHost { life: host.life.clone()?, replica: host.replica()?, shared: host.shared()? })
    }

    /// Ends the workload.
    pub(crate) fn end_workload(&self) {
        self.0.over.store(true, Ordering::Relaxed);
    }

    /// Whether the workload has ended or a rule is broken.
    pub(crate) fn is_over(&self) -> bool {
        self.0.over.load(Ordering::Relaxed) || self.is_broken()
    }

    /// Whether a rule is broken. The run then ends at once.
    pub(crate) fn is_broken(&self) -> bool {
        self.book().violation().is_some()
    }

    /// Counts a client that starts or ends.
    pub(crate) fn client(&self, begins: bool) {
        count(&self.0.clients, begins);
    }

    /// Counts a watcher that starts or ends.
    pub(crate) fn watcher(&self, begins: bool) {
        count(&self.0.watchers, begins);
    }

    /// Whether all clients have ended.
    pub(crate) fn clients_ended(&self) -> bool {
        self.0.clients.load(Ordering::Relaxed) == 0
    }

    /// Whether all watchers have ended.
    pub(crate) fn watchers_ended(&self) -> bool {
        self.0.watchers.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn set_until(&self, index: Index) {
        self.0.until.store(index, Ordering::Relaxed);
    }

    pub(crate) fn until(&self) -> Option<Index> {
        Some(self.0.until.load(Ordering::Relaxed)).filter(|until| *until > 0)
    }

    /// Waits until a condition holds, and returns whether it did within `most`.
    pub(crate) async fn wait(&self, most: Duration, mut done: impl FnMut(&Self) -> bool) -> bool {
        let until = self.now() + u64::try_from(most.as_nanos()).expect("short");
        while !self.is_broken() {
            if done(self) {
                return true;
            }
            if self.now() >= until {
                return false;
            }
            SimRuntime::sleep(Duration::from_millis(50)).await;
        }
        false
    }
}

fn count(counter: &AtomicU64, begins: bool) {
    if begins {
        counter.fetch_add(1, Ordering::Relaxed)
    } else {
        counter.fetch_sub(1, Ordering::Relaxed)
    };
}

/// Interrupted connections, with the time at which each was cut.
#[derive(Debug, Default)]
pub(crate) struct InterruptedLinks(BTreeMap<(usize, usize), Nanos>);

impl InterruptedLinks {
    /// Sets the interrupted connections, each from the first host to the second. All others work.
    pub(crate) fn set(&mut self, now: Nanos, cuts: &[(usize, usize)]) {
        let before = std::mem::take(&mut self.0);
        self.0 = cuts.iter().map(|pair| (*pair, before.get(pair).copied().unwrap_or(now))).collect();
    }

    /// The time since when two hosts cannot exchange messages, if so.
    pub(crate) fn since(&self, one: usize, other: usize) -> Option<Nanos> {
        self.0.get(&(one, other)).into_iter().chain(self.0.get(&(other, one))).min().copied()
    }
}
