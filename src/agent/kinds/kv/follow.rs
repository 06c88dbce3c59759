//! Watches a key during all memberships of this host, and triggers another attempt after a failed write.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use mgmt_engine::resource::{Fault, Signal};
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::node::Node;
use mgmt_store::client::ReadConsistency;
use mgmt_store::client::watch::Filter;
use mgmt_store::{CommandError, Key, Revision, StoreCallError, StoreWatch};

/// What the resource writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KvTarget {
    Key(Key),
    /// This host's entry in the map with this name.
    MapEntry(String),
}

impl KvTarget {
    pub(crate) fn key(&self, node: &Node) -> Result<Key, Fault> {
        match self {
            Self::Key(key) => Ok(key.clone()),
            Self::MapEntry(map) => node.client.map_entry(map).map_err(|error| Fault::new(error.to_string())),
        }
    }
}

/// Longest time of one check for a quorum. It is repeated without a delay, because the store waits between its
/// attempts.
const QUORUM_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before another attempt to open a watch, if there are too many.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why the last write failed, if waiting can help.
#[derive(Debug, Default)]
pub(super) struct WriteObstacle(watch::Sender<Option<ObstacleKind>>);

/// An obstacle that may go away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObstacleKind {
    /// No leader accepts writes.
    NoQuorum,
    /// No rule allowed the write at this revision.
    NoRule(Revision),
}

impl WriteObstacle {
    /// Stores the obstacle of the last write. `None` if there was none, or if waiting does not help.
    pub(super) fn set(&self, obstacle: Option<ObstacleKind>) {
        self.0.send_replace(obstacle);
    }
}

impl ObstacleKind {
    /// The obstacle behind an error, if it may go away. `before` is a revision from before the write.
    pub(super) fn from_error(error: StoreCallError, before: Revision) -> Option<Self> {
        match error {
            StoreCallError::Refused(CommandError::NotAllowed(_)) => Some(Self::NoRule(before)),
            error if error.is_transient() => Some(Self::NoQuorum),
            _ => None,
        }
    }
}

/// Raises the signal when the key may have changed, when this host joins the mesh or cannot join it, and when a failed
/// write may succeed now.
pub(super) async fn watch_key(
    mesh_handle: MeshHandle,
    write_obstacle: Arc<WriteObstacle>,
    target: KvTarget,
    signal: Signal,
) -> Result<(), Fault> {
    let mut node = next_membership(&mesh_handle, None, &signal).await;
    loop {
        let key = target.key(&node)?;
        let next = tokio::select! {
            biased;
            next = next_membership(&mesh_handle, Some(&node), &signal) => next,
            never = watch_membership(&node, &key, &write_obstacle, &signal) => match never {},
        };
        node = next;
    }
}

/// Waits for the next membership. Raises the signal if none is expected, because the resource has to report that.
async fn next_membership(mesh_handle: &MeshHandle, previous: Option<&Arc<Node>>, signal: &Signal) -> Arc<Node> {
    if let Ok(node) = mesh_handle.wait_for_member(previous).await {
        return node;
    }
    signal.raise();
    mesh_handle.wait_for_any_member(previous).await
}

/// Watches the key during one membership.
async fn watch_membership(node: &Node, key: &Key, write_obstacle: &WriteObstacle, signal: &Signal) -> Infallible {
    let mut watch = open_watch(node, key).await;
    // This check finds all earlier changes, and the watch finds all later ones.
    signal.raise();
    let mut obstacle_changes = write_obstacle.0.subscribe();
    loop {
        let obstacle = *obstacle_changes.borrow_and_update();
        tokio::select! {
            biased;
            batch = watch.next() => match batch {
                Ok(batch) if batch.events.is_empty() => {}
                Ok(_) => signal.raise(),
                Err(_) => {
                    watch = open_watch(node, key).await;
                    signal.raise();
                }
            },
            // This cannot fail, because the sender lives as long as this future.
            _ = obstacle_changes.changed() => {}
            () = wait_until_gone(node, obstacle) => {
                write_obstacle.set(None);
                signal.raise();
            }
        }
    }
}

async fn open_watch(node: &Node, key: &Key) -> StoreWatch {
    loop {
        match node.watches.open(Filter::Key(key.as_str().to_owned()), node.store.revision()) {
            Ok(watch) => return watch,
            Err(error) => {
                tracing::warn!("kv: cannot watch {} yet: {error}", key.as_str());
                tokio::time::sleep(WATCH_RETRY_DELAY).await;
            }
        }
    }
}

/// Waits until the obstacle is gone. Never returns without one.
async fn wait_until_gone(node: &Node, obstacle: Option<ObstacleKind>) {
    match obstacle {
        None => std::future::pending().await,
        Some(ObstacleKind::NoQuorum) => loop {
            match node.client.read(ReadConsistency::Linearizable(QUORUM_CHECK_TIMEOUT), |_| ()).await {
                Ok(_) => return,
                // This membership has ended. The next one causes a new check.
                Err(StoreCallError::Stopped) => std::future::pending().await,
                Err(_) => {}
            }
        },
        Some(ObstacleKind::NoRule(before)) => {
            let Ok(mut rules) = node.watches.open(Filter::Prefix(Key::RULES.to_owned()), before) else {
                return std::future::pending().await;
            };
            // An error means that the history is gone, so a new rule may have been missed.
            while rules.next().await.is_ok_and(|batch| batch.events.is_empty()) {}
        }
    }
}
