//! The exchange of resources with other hosts: publishes the exports of this host, tracks those of other hosts, and
//! caches them on disk for times without a mesh.
//!
//! It runs beside the engine, on the runtime of the mesh. It never ends a run, and the graph never waits for the mesh
//! to start: the cached exports are used until newer ones are known. This module must not know what a resource is.

mod cache;
pub mod cache_file;
pub mod embed_sources;
mod owners;
mod publication;
pub mod report;
pub mod semaphores;
pub mod state;
mod sync;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mgmt_site::assemble::KnownExports;
use tokio::task::JoinHandle;

use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::node::Node;
use mgmt_mesh::state::Mesh;

use cache_file::ExportCacheFile;
use state::VersionedExports;

pub use cache::{ExportCache, persist_changes};
pub use owners::ExportOwner;
pub use report::ExchangeReport;
pub use state::{Announcements, ExchangeState, PublishState};
pub use sync::ExchangeSync;

/// Time to collect further changes before the cache is written.
const CACHE_WRITE_DELAY: Duration = Duration::from_millis(100);

/// The running exchange.
#[derive(Debug)]
pub struct Exchange {
    state: ExchangeState,
    cache: Arc<ExportCacheFile>,
    sync_task: JoinHandle<()>,
    cache_task: JoinHandle<()>,
}

impl Exchange {
    /// Starts the exchange between this state and the mesh.
    #[must_use]
    pub fn start(mesh: &Mesh, mesh_handle: MeshHandle, state: ExchangeState, cache_file: ExportCacheFile) -> Self {
        let cache = Arc::new(cache_file);
        let sync_task = mesh.runtime().spawn(run_exchange(mesh_handle, state.clone(), Arc::clone(&cache)));
        let (task_state, task_cache) = (state.clone(), Arc::clone(&cache));
        let cache_task = mesh.runtime().spawn(async move { persist_changes(task_state, &*task_cache).await });
        Self { state, cache, sync_task, cache_task }
    }

    /// Stops the exchange and writes the cache a last time.
    pub async fn stop(self) {
        self.sync_task.abort();
        self.cache_task.abort();
        if let Some(exports) = self.state.followed_exports() {
            write_cache(&self.cache, exports, ExportCacheFile::replace).await;
        }
    }
}

/// Serves one membership of this host after the other, until the future is dropped.
async fn run_exchange(mesh_handle: MeshHandle, state: ExchangeState, cache: Arc<ExportCacheFile>) {
    let mut previous: Option<Arc<Node>> = None;
    loop {
        let node = mesh_handle.wait_for_any_member(previous.as_ref()).await;
        let sync = ExchangeSync {
            state: state.clone(),
            cache: Arc::clone(&cache),
            client: node.client.clone(),
            store: Arc::clone(&node.store),
            mesh: node.host.cluster,
            host: node.host.name.clone(),
        };
        tokio::select! {
            biased;
            () = mesh_handle.wait_for_end_of(&node) => {}
            () = sync.publish() => {}
            () = sync.follow_exports() => {}
        }
        state.set_offline();
        previous = Some(node);
    }
}

impl ExportCache for ExportCacheFile {
    fn mark_outdated(&self, version: u64) {
        if let Err(error) = self.write_marker(version) {
            tracing::warn!("cannot mark the cached exports as outdated: {error}");
        }
    }

    async fn wait_for_more(&self) {
        tokio::time::sleep(CACHE_WRITE_DELAY).await;
    }

    async fn persist(&self, exports: VersionedExports) {
        write_cache(self, exports, Self::append).await;
    }
}

async fn write_cache(
    file: &ExportCacheFile,
    exports: VersionedExports,
    write: fn(&ExportCacheFile, u64, &KnownExports) -> io::Result<()>,
) {
    let file = file.clone();
    // The runtime of the mesh has one thread, which must not block on the disk.
    let result = tokio::task::spawn_blocking(move || write(&file, exports.version, &exports.known)).await;
    if let Err(error) = result.unwrap_or_else(|panic| Err(panic.into())) {
        tracing::warn!(
            "cannot cache the exports of other hosts: {error}; after a restart they will be unavailable until the \
             mesh is reachable"
        );
    }
}
