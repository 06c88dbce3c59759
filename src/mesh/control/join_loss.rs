//! What a member gives up when it joins as a new peer: as its running node knows it, or as its disk has it.

use std::path::Path;

use mgmt_base::control::admin::{JoinLoss, MemberShare};
use mgmt_consensus::PeerId;
use mgmt_store::{Keyspace, PeerRole, Space};

use crate::admin::recovery::read_existing_state;
use crate::membership_mark::stored_identity;
use crate::node::Node;
use crate::state::Mesh;

/// `None` if the agent has no membership that its mesh still accepts.
pub(super) fn of_running(mesh: &Mesh) -> Option<JoinLoss> {
    let identity = stored_identity(&mesh.settings().state)?;
    let node = mesh.node();
    if node.as_ref().is_some_and(|node| node.rejection().is_some()) {
        return None;
    }
    let of_node = |node: &Node| node.store.read(|keyspace| share(keyspace, identity.peer, node.is_master()));
    Some(JoinLoss { cluster: identity.cluster.to_string(), share: node.as_deref().and_then(of_node) })
}

/// `None` if the directory has no membership. The caller must hold its lock.
pub async fn of_stopped(state_dir: &Path) -> Option<JoinLoss> {
    let identity = stored_identity(state_dir)?;
    let state = read_existing_state(state_dir).await;
    // Joining again is the remedy for a damaged state.
    let state = state.inspect_err(|error| tracing::debug!("cannot read the former store: {error}")).ok();
    let share = state.and_then(|state| {
        let is_master = state.membership.voter_ids().any(|id| Some(id) == identity.raft);
        state.machine.shared().read(|keyspace| share(keyspace, identity.peer, is_master))
    });
    Some(JoinLoss { cluster: identity.cluster.to_string(), share })
}

fn share(keyspace: &Keyspace, own: PeerId, is_master: bool) -> Option<MemberShare> {
    let admins = keyspace.hosts().filter(|(.., role)| *role == PeerRole::Admin).map(|(_, peer, _)| peer);
    (keyspace.revision().0 > 0).then(|| MemberShare {
        is_master,
        is_only_admin: admins.eq([own]),
        other_hosts: keyspace.hosts().filter(|(_, peer, _)| *peer != own).count() as u64,
        keys: keyspace.prefix(Space::Keys.prefix()).count() as u64,
    })
}
