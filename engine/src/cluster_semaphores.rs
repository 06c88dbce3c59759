//! Cluster semaphores, which all hosts of a mesh share, as the engine sees them.
//!
//! A vertex acquires all its cluster semaphores first, and those of this host after them. A vertex that holds
//! semaphores of this host therefore never waits for a cluster semaphore, so the two kinds cannot deadlock. Cluster
//! semaphores are acquired in the order of their names, which is the same on all hosts, so hosts cannot deadlock
//! either. The price: a vertex may hold a cluster semaphore while it waits for one of this host.
//!
//! This module must not know how the hosts agree on the holder.

use std::future::Future;
use std::pin::Pin;

use crate::graph::meta::Semaphore;
use crate::id::Id;
use crate::resource::{BoxedFuture, Fault, LeaseWatch};

/// Hands out cluster semaphores.
pub trait ClusterSemaphores: Send + Sync {
    /// Acquires all of `wanted`, which are sorted by name, for the vertex `id`. There is no time limit. Dropping the
    /// future withdraws the request.
    fn acquire(&self, id: &Id, wanted: Vec<Semaphore>) -> BoxedFuture<Result<Box<dyn SemaphoreGuard>, Fault>>;
}

/// Acquired cluster semaphores. Dropping the guard releases them.
pub trait SemaphoreGuard: Send {
    /// Fencing token: higher than that of every earlier holder of any of these semaphores, on all hosts.
    fn fence(&self) -> u64;
    /// The deadlines of the processes that run under the semaphores; `None` if these are held forever.
    fn deadlines(&self) -> Option<LeaseWatch>;
    /// Completes when the work has to stop because another host may soon hold the semaphores, with the reason. Cancel
    /// safe.
    fn lost(&mut self) -> Pin<Box<dyn Future<Output = Fault> + Send + '_>>;
}
