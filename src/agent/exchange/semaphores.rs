//! Cluster semaphores for the engine: entries of `meta.sema` whose ids start with `cluster/`.
//!
//! A semaphore is a lock of the store, named after the part behind `cluster/`. `mgmt lock` uses the same locks. All
//! semaphores of a vertex share one lease, which this host renews. If the host crashes, the lease ends after ten
//! seconds. Without a mesh or a quorum, requests wait. Each use costs one log entry for the lease, one for each
//! spelling of each semaphore, and one for the release.
//!
//! A semaphore is released when its guard is dropped; the end of the program waits for that. A possible loss is
//! reported while a quarter of the lease is left, as long as the clocks of all hosts run at the same speed.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch as latest};

use mgmt_base::wait_group::WaitGuard;
use mgmt_engine::cluster_semaphores::{ClusterSemaphores, SemaphoreGuard};
use mgmt_engine::resource::{BoxedFuture, Fault, LeaseWatch};
use mgmt_engine::runner::Engine;
use mgmt_engine::{Id, Semaphore};
use mgmt_mesh::control::api::errors::{self, RequestCaller};
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::control::lease::lease_deadlines;
use mgmt_mesh::node::Node;
use mgmt_mesh::replica::StoreProposer;
use mgmt_store::client::{HeldLock, LeaseState, LockError};
use mgmt_store::model::outcome::{Clash, CommandError};
use mgmt_store::{Key, StoreCallError};

/// Lifetime of a lease without renewal. A change of leaders takes at most three seconds, which is half of the time
/// until the work has to stop.
const LEASE_TTL_S: u32 = 10;
/// Longest wait in the queue. After that, the request is repeated.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Delay before a request is repeated, after a refusal or after its lease has ended in the queue.
const REQUEST_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Provides the engine with the semaphores of the mesh behind this handle.
pub fn provide_to_engine(engine: &Engine, mesh_handle: MeshHandle, runtime: Handle) {
    engine.set_cluster_semaphores(Box::new(MeshSemaphores { mesh_handle, runtime }));
}

struct MeshSemaphores {
    mesh_handle: MeshHandle,
    runtime: Handle,
}

/// Guards acquired semaphores.
struct HeldSemaphores {
    fence: u64,
    deadlines: LeaseWatch,
    loss_receiver: oneshot::Receiver<Fault>,
    /// Dropped with the guard, which tells the task to release the semaphores.
    _release: oneshot::Sender<()>,
}

impl SemaphoreGuard for HeldSemaphores {
    fn fence(&self) -> u64 {
        self.fence
    }

    fn deadlines(&self) -> Option<LeaseWatch> {
        Some(self.deadlines.clone())
    }

    fn lost(&mut self) -> Pin<Box<dyn Future<Output = Fault> + Send + '_>> {
        Box::pin(async {
            (&mut self.loss_receiver).await.unwrap_or_else(|_| Fault::new("its semaphore task has ended"))
        })
    }
}

impl ClusterSemaphores for MeshSemaphores {
    fn acquire(&self, vertex: &Id, semaphores: Vec<Semaphore>) -> BoxedFuture<Result<Box<dyn SemaphoreGuard>, Fault>> {
        let (guard_sender, guard_receiver) = oneshot::channel();
        let task = MeshSemaphoreTask { mesh_handle: self.mesh_handle.clone(), vertex: vertex.clone(), semaphores };
        self.runtime.spawn(task.run(guard_sender));
        Box::pin(async { guard_receiver.await.unwrap_or_else(|_| Err(Fault::new("the semaphore task has ended"))) })
    }
}

/// Acquires and holds the semaphores of one vertex.
struct MeshSemaphoreTask {
    mesh_handle: MeshHandle,
    vertex: Id,
    semaphores: Vec<Semaphore>,
}

/// Sends the guard to the engine. Closed if the request is cancelled.
type GuardSender = oneshot::Sender<Result<Box<dyn SemaphoreGuard>, Fault>>;

impl MeshSemaphoreTask {
    async fn run(self, mut guard_sender: GuardSender) {
        match self.acquire(&mut guard_sender).await {
            Ok(Some((lock, _pending_work))) => self.hold(lock, guard_sender).await,
            // The request was cancelled.
            Ok(None) => {}
            Err(fault) => drop(guard_sender.send(Err(fault))),
        }
    }

    /// Waits until all semaphores are acquired. Returns `None` if the request is cancelled.
    async fn acquire(
        &self,
        guard_sender: &mut GuardSender,
    ) -> Result<Option<(HeldLock<StoreProposer>, Option<WaitGuard>)>, Fault> {
        let locks: Vec<_> = self
            .semaphores
            .iter()
            .filter_map(|semaphore| Some((semaphore.cluster_name()?.to_owned(), semaphore.count.get())))
            .collect();
        let mut ended_node: Option<Arc<Node>> = None;
        loop {
            let node = tokio::select! {
                biased;
                () = guard_sender.closed() => return Ok(None),
                node = self.mesh_handle.wait_for_member(ended_node.as_ref()) => node.map_err(|error| {
                    Fault::new(format!("{error}, but {} is shared by the hosts of a mesh", self.semaphore_names()))
                })?,
            };
            let pending_work = self.mesh_handle.mesh().map(|mesh| mesh.pending_work().add());
            match node.client.lock_all(&locks, LEASE_TTL_S, QUEUE_TIMEOUT, guard_sender.closed()).await {
                Ok(lock) => return Ok(Some((lock, pending_work))),
                Err(LockError::Withdrawn) => return Ok(None),
                Err(LockError::Held) => continue,
                Err(LockError::Call(StoreCallError::Stopped)) => {
                    ended_node = Some(node);
                    continue;
                }
                Err(LockError::Name(error)) => return Err(Fault::new(error.to_string())),
                Err(LockError::Call(StoreCallError::Refused(CommandError::Conflict(Clash::LockCount)))) => {
                    // Otherwise the holder with the other count has left, or has not reached this host's state yet.
                    self.count_conflict(&node).map_or(Ok(()), Err)?;
                }
                Err(LockError::Call(error)) if !is_temporary(error) => return Err(self.refusal(&node, error)),
                Err(error) => tracing::debug!("{}: {}: {error}; trying again", self.vertex, self.semaphore_names()),
            }
            drop(pending_work);
            tokio::select! {
                biased;
                () = guard_sender.closed() => return Ok(None),
                () = tokio::time::sleep(REQUEST_RETRY_DELAY) => {}
            }
        }
    }

    /// Holds the semaphores until they are released.
    async fn hold(&self, mut lock: HeldLock<StoreProposer>, guard_sender: GuardSender) {
        let (loss_sender, loss_receiver) = oneshot::channel();
        let (release_sender, released) = oneshot::channel();
        let (deadline_sender, deadlines) = latest::channel(lease_deadlines(lock.state()));
        let guard: Box<dyn SemaphoreGuard> =
            Box::new(HeldSemaphores { fence: lock.fence().0, deadlines, loss_receiver, _release: release_sender });
        // If the request was cancelled, the guard is dropped here, which is noticed below.
        drop(guard_sender.send(Ok(guard)));
        let mut loss_sender = Some(loss_sender);
        let notify = |state: LeaseState| {
            deadline_sender.send_replace(lease_deadlines(state));
            if let Some(error) = state.lost
                && let Some(sender) = loss_sender.take()
            {
                let why = format!("lost {} to another host: {error}", self.semaphore_names());
                tracing::error!("{}: {why}", self.vertex);
                // The guard may have been dropped meanwhile.
                drop(sender.send(Fault::new(why)));
            }
        };
        let _guard_is_dropped = lock.hold_during(released, notify).await;
        if let Err(error) = lock.release().await {
            tracing::info!(
                "{}: {} was not released and will expire automatically: {error}",
                self.vertex,
                self.semaphore_names()
            );
        }
    }

    fn semaphore_names(&self) -> String {
        let names: Vec<_> = self.semaphores.iter().map(|semaphore| semaphore.id.as_str()).collect();
        names.join(", ")
    }

    fn refusal(&self, node: &Node, error: StoreCallError) -> Fault {
        let caller = RequestCaller { host: node.host.name.as_str(), role: node.role, key: None };
        Fault::new(format!("{}: {}", self.semaphore_names(), errors::store_failure(error, caller)))
    }

    /// Finds a semaphore that another host holds with a different count.
    fn count_conflict(&self, node: &Node) -> Option<Fault> {
        self.semaphores.iter().find_map(|semaphore| {
            let key = Key::lock(semaphore.cluster_name()?).ok()?;
            let lock = node.store.read(|keyspace| keyspace.lock(&key))?;
            let holder = lock.holders.first().filter(|_| lock.count != semaphore.count.get())?;
            Some(Fault::new(format!(
                "{} has the count {} here, but {} on {}, which holds it: use the same count on all hosts",
                semaphore.id, semaphore.count, lock.count, holder.host
            )))
        })
    }
}

/// Whether a retry may succeed without any other action.
fn is_temporary(error: StoreCallError) -> bool {
    error.is_transient() || matches!(error, StoreCallError::Refused(CommandError::QuotaExceeded(_)))
}
