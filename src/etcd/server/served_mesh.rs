//! Which mesh the API serves. It must not show its clients another store without their noticing.
//!
//! A host that has lost its state, or has left, may found a mesh by its settings or its graph. In that empty store each
//! client would win every lock. So the API serves a founder only when another host has joined, or a setting says that
//! none will. And after a change of meshes, the revisions at which clients resume their watches mean nothing.

use mgmt_consensus::replica::startup::BOOTSTRAP_HOST_ID;
use mgmt_mesh::node::Node;
use mgmt_mesh::state_dir::StateFile;
use mgmt_store::Revision;
use serde::{Deserialize, Serialize};

/// Why a founder refuses calls, and the remedies.
const ALONE: &str = "this host is the only member of a mesh that it created. To rejoin an earlier mesh, run `mgmt \
    token create --replace` on an admin, then `mgmt join` here. To serve the new mesh, add a second host, or set \
    etcd.single_host or --etcd-single-host";
const FORMAT: u32 = 1;

/// The mesh that the API of this host has served last, as it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ServedMesh {
    v: u32,
    cluster: u64,
    /// The revision at which it took the place of another mesh.
    changed_at: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct MeshFacts {
    cluster: u64,
    revision: u64,
    /// This host has founded the mesh with an empty store, and it has no other host. A recovered mesh has data.
    is_lone_bootstrap_host: bool,
    single_host: bool,
}

fn decide(last: Option<ServedMesh>, facts: MeshFacts) -> Result<ServedMesh, &'static str> {
    match last {
        // It stays available when all other hosts are removed.
        Some(last) if last.cluster == facts.cluster => Ok(last),
        _ if facts.is_lone_bootstrap_host && !facts.single_host => Err(ALONE),
        _ => Ok(ServedMesh { v: FORMAT, cluster: facts.cluster, changed_at: last.map(|_| facts.revision) }),
    }
}

impl ServedMesh {
    /// The mesh of this member, or why the API does not serve it.
    pub(super) fn of(node: &Node, single_host: bool) -> Result<Self, &'static str> {
        let revision = node.store.view(|view| view.revision.0);
        let is_lone_bootstrap_host = node.replica.id() == BOOTSTRAP_HOST_ID && !has_company(node);
        let facts = MeshFacts { cluster: short_id(node.host.cluster.0), revision, is_lone_bootstrap_host, single_host };
        let text = node.setup.mesh_dir.load_or_empty(StateFile::EtcdMesh);
        // A damaged file may have named any mesh.
        let damaged = Self { v: FORMAT, cluster: !facts.cluster, changed_at: None };
        decide((!text.is_empty()).then(|| serde_json::from_str(&text).unwrap_or(damaged)), facts)
    }

    /// Blocks. A full disk must not stop a database, so a failure is only logged.
    pub(super) fn save(self, node: &Node) {
        let (directory, file) = (&node.setup.mesh_dir, StateFile::EtcdMesh);
        if let Err(error) = directory.save(file, &serde_json::to_string(&self).expect("it has only numbers")) {
            tracing::warn!("etcd API: cannot write {}: {error}", directory.path(file).display());
        }
    }

    pub(super) fn changed_at(self) -> Option<Revision> {
        self.changed_at.map(Revision)
    }
}

/// Whether the mesh has another host that stays. A batch run on this machine joins without a token, so the registry
/// does not tell.
pub(super) fn has_company(node: &Node) -> bool {
    let is_other = |peer| peer != node.host.peer;
    node.replica.status().members().any(|(_, member)| is_other(member.peer)) || node.member_health.knows_lasting_peer()
}

/// The first half of a random id.
pub(super) fn short_id(id: u128) -> u64 {
    (id >> 64) as u64
}
