//! The task that downloads the packages of later transactions while an earlier transaction runs.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use tokio::sync::Notify;

use crate::gate::GatedResource;
use crate::graph::upcoming_packages::upcoming_packages;
use crate::id::Id;
use crate::runner::EngineShared;
use crate::runner::job::PrefetchTask;

impl EngineShared {
    /// Call it when the repair of a package starts.
    pub(super) fn start_prefetching(&self) {
        let start = || {
            let installation_started = Arc::new(Notify::new());
            let task = self.runtime.spawn(prefetch(self.weak_self.clone(), Arc::clone(&installation_started)));
            PrefetchTask { task: task.abort_handle(), installation_started }
        };
        self.lock().prefetch.get_or_insert_with(start).installation_started.notify_one();
    }

    /// The packages of the earliest later transaction, without those that were tried.
    fn next_packages(&self, tried: &BTreeSet<Id>) -> Vec<GatedResource> {
        let core = self.lock();
        let graph = Arc::clone(&core.graph);
        let progress = core.schedule.progress_of_vertices();
        drop(core);
        let untried = |numbers: Vec<usize>| -> Vec<GatedResource> {
            let vertices = numbers.into_iter().map(|number| &graph.vertices()[number]);
            vertices.filter(|vertex| !tried.contains(&vertex.id)).map(|vertex| vertex.gated()).collect()
        };
        let mut transactions = upcoming_packages(&graph, &progress).into_iter().map(untried);
        transactions.find(|packages| !packages.is_empty()).unwrap_or_default()
    }
}

/// Chooses one transaction at a time, so that a pause, a failure or a new graph affects all later downloads.
async fn prefetch(engine: Weak<EngineShared>, installation_started: Arc<Notify>) {
    let mut tried = BTreeSet::new();
    let mut downloads = Vec::new();
    while let Some(packages) = engine.upgrade().map(|engine| engine.next_packages(&tried)) {
        if packages.is_empty() {
            installation_started.notified().await;
        }
        let mut requests = Vec::new();
        for package in packages {
            tried.insert(package.id.clone());
            if package.is_open_for_check().await {
                requests.extend(package.resource.prefetch());
            }
        }
        for request in requests {
            downloads.push(request.await);
        }
    }
}
