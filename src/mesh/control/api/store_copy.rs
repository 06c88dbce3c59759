//! Whether this host has a copy of the store to answer from. Before it has one, every key would seem to be missing.

use std::time::Duration;

use mgmt_consensus::identity;
use mgmt_store::client::ReadConsistency;

use crate::node::Node;
use crate::state::{Mesh, MeshState};

/// How long a request waits for a member that starts. After that, the caller is told to try again.
const COPY_WAIT: Duration = Duration::from_secs(5);
const COPY_POLL: Duration = Duration::from_millis(10);

/// A copy that is still being filled lacks the admission of this host. So does the last one of a removed host.
pub(super) fn has_copy(node: &Node) -> bool {
    node.store.read(|keyspace| keyspace.host_of(node.host.peer).is_some())
        || (node.store.revision().0 > 0 && (node.rejection().is_some() || node.replica.status().removed))
}

/// Whether a membership that has ended has left its copy behind.
pub(super) fn has_last_copy(mesh: &Mesh) -> bool {
    matches!(mesh.state(), MeshState::Left | MeshState::Stopped(_)) && mesh.store().revision().0 > 0
}

/// Gives a member that starts a moment to load its copy. Cancel safe.
pub(super) async fn wait_for_copy(mesh: &Mesh) {
    let is_loading = || match (mesh.node(), mesh.state()) {
        (Some(node), MeshState::Member) => !has_copy(&node),
        (_, MeshState::Joining(_)) => mesh.settings().state.join(identity::FILE).exists(),
        _ => false,
    };
    let deadline = tokio::time::Instant::now() + COPY_WAIT;
    while is_loading() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(COPY_POLL).await;
    }
}

/// After a crash, the copy lacks the last writes until a leader has confirmed them. So a read in the first seconds of a
/// member waits for one. Cancel safe.
pub(super) async fn wait_for_last_writes(node: &Node) {
    if let Some(left) = COPY_WAIT.checked_sub(Duration::from_millis(node.replica.now_ms()))
        && let Err(error) = node.client.read(ReadConsistency::Linearizable(left), |_| ()).await
    {
        tracing::debug!(%error, "answering from a copy that no leader has confirmed");
    }
}
