//! The signs that this host has founded a second mesh beside the one that it belongs to. Such a mesh has a quorum, so
//! nothing else looks wrong.

use crate::membership_mark::way_back;
use crate::node::Node;
use crate::state::Mesh;
use crate::state_dir::StateFile;

/// A founder that was reinstalled remembers nothing, but its former members remember its address.
pub(super) fn called_by_former_members(node: &Node) -> Option<String> {
    let caller = node.setup.endpoint.foreign_caller().filter(|_| !node.setup.transient)?;
    let bootstrap_host =
        node.store.read(|keyspace| keyspace.peers().map(|(_, peer)| peer).min_by_key(|peer| peer.admitted))?;
    (bootstrap_host.peer == node.host.peer).then(|| {
        format!(
            "this host created a new mesh, but {caller} from another mesh keeps contacting a member at this address: \
             this host may have been reinstalled. {}. If you intend to run two meshes, run `mgmt cluster remove` for \
             that member in the other mesh",
            way_back(node.host.name.as_str())
        )
    })
}

/// A founder that has left still has the settings with which it founded its mesh.
pub(super) fn founded_after_leaving(mesh: &Mesh) -> Option<String> {
    let settings = mesh.settings();
    let has_settings = settings.mark.is_some() && (settings.flags.new_cluster || settings.listen.is_some());
    let is_alone = |node: &Node| node.store.read(|keyspace| keyspace.hosts().nth(1).is_none());
    let node = mesh.node().filter(|node| has_settings && is_alone(node))?;
    let cluster = node.setup.mesh_dir.load_or_empty(StateFile::LeftMesh);
    (!cluster.is_empty()).then(|| {
        format!(
            "this host left cluster {cluster}, and then created a second, single-host mesh because of its settings. \
             Remove `mesh.new_cluster` and `mesh.listen`, then delete the second mesh with `mgmt cluster leave --yes`"
        )
    })
}
