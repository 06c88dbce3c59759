//! The API on the present member of this host. Members follow one another, and there may be none.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::control::key_watch::{OlderChanges, fetch_changes};
use mgmt_mesh::messages::member_request::{MemberRequest, MemberResponse};
use mgmt_mesh::node::Node;
use mgmt_mesh::replica::{Recipient, StoreProposer, check_delay, send_request};
use mgmt_mesh::state::MeshState;
use mgmt_store::client::watch::WatchPosition;
use mgmt_store::{LeaseId, Revision};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::server::served_mesh::{ServedMesh, has_company, short_id};
use crate::service::{MemberIdentity, RaftFacts, Service};
use crate::status::{Code, Status};

/// Why calls are refused on a host without a mesh, and the remedy.
const NO_MESH: &str =
    "this host is not in a mesh; use `mgmt join`. If it is the only host, set etcd.single_host or --etcd-single-host";
const GROWN: &str = "etcd.single_host is set, but the mesh has other hosts: remove the setting, or this host will \
    serve an empty store if it loses its mesh";
/// A call waits this long for a member that starts. Clients give up after 5 s, and should hear the reason before.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a stream checks whether its host was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A member that has not heard from its leader for this long no longer names it.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(3);

/// A member with its API.
#[derive(Clone)]
pub(super) struct ServingMember {
    pub(super) service: Arc<Service<StoreProposer>>,
    node: Arc<Node>,
    mesh: MeshHandle,
    /// Set by the first call that is served.
    served: Arc<OnceCell<ServedMesh>>,
}

impl ServingMember {
    pub(super) async fn wait_for_end(&self) {
        self.mesh.wait_for_end_of(&self.node).await;
    }

    pub(super) async fn wait_for_removal(&self) -> Status {
        loop {
            if let Some(why) = self.node.rejection() {
                return refused(&why);
            }
            check_delay(&self.node.replica, REMOVAL_CHECK_INTERVAL).await;
        }
    }

    /// The revision at which its mesh took the place of another one for the clients of this host.
    pub(super) fn mesh_changed_at(&self) -> Option<Revision> {
        self.served.get()?.changed_at()
    }
}

/// What an operator should know: why the API refuses all calls, or a setting that has become dangerous.
#[must_use]
pub fn warning(mesh: &MeshHandle, single_host: bool) -> Option<String> {
    let why = match mesh.node() {
        Some(node) if single_host && node.rejection().is_none() => return has_company(&node).then(|| GROWN.to_owned()),
        Some(node) => node.rejection().or_else(|| ServedMesh::of(&node, single_host).err().map(str::to_owned))?,
        None => describe_no_member(mesh),
    };
    Some(format!("the etcd API refuses all calls: {why}"))
}

fn describe_no_member(mesh: &MeshHandle) -> String {
    match mesh.mesh().map(|mesh| mesh.state()) {
        None => NO_MESH.to_owned(),
        Some(MeshState::Left) => "this host has left its mesh; use `mgmt join`".to_owned(),
        Some(MeshState::Joining(why)) => format!("this host is not in a mesh yet: {why}"),
        Some(MeshState::Member) => "this host is changing its mesh membership".to_owned(),
        Some(MeshState::Stopped(why) | MeshState::Outdated(why)) => why,
    }
}

/// Many clients retry without a word, so the log has the reason too.
fn refused(why: &str) -> Status {
    Status::new(Code::Unavailable, why).because(why)
}

pub(super) struct CurrentMember {
    mesh: MeshHandle,
    single_host: Arc<AtomicBool>,
    serving: Arc<Mutex<Option<ServingMember>>>,
}

impl CurrentMember {
    pub(super) fn new(mesh: MeshHandle, single_host: Arc<AtomicBool>) -> Self {
        Self { mesh, single_host, serving: Arc::default() }
    }

    /// Waits until a member can answer calls.
    pub(super) async fn ready(&self) -> Result<ServingMember, Status> {
        let node = match self.mesh.node() {
            Some(node) => node,
            None => match tokio::time::timeout(MEMBER_TIMEOUT, self.mesh.wait_for_member(None)).await {
                Ok(Ok(node)) => node,
                Ok(Err(_)) | Err(_) => return Err(refused(&describe_no_member(&self.mesh))),
            },
        };
        // Its copy of the store gets no further changes.
        if let Some(why) = node.rejection() {
            return Err(refused(&why));
        }
        let member = self.serve(node);
        member.service.ready().await?;
        let first_call = || async {
            let node = Arc::clone(&member.node);
            let served = ServedMesh::of(&node, self.single_host.load(Ordering::Relaxed)).map_err(refused)?;
            tokio::task::spawn_blocking(move || served.save(&node)).await.map_err(|_| Status::STOPPED)?;
            Ok::<_, Status>(served)
        };
        member.served.get_or_try_init(first_call).await?;
        Ok(member)
    }

    fn serve(&self, node: Arc<Node>) -> ServingMember {
        let mut serving = self.serving.lock();
        if let Some(member) = serving.as_ref().filter(|member| Arc::ptr_eq(&member.node, &node)) {
            return member.clone();
        }
        let (cluster, id) = (short_id(node.host.cluster.0), short_id(node.host.peer.0));
        let identity = MemberIdentity { cluster, id, host: node.host.name.to_string(), role: node.role };
        let service = Arc::new(Service::new(node.shared_client.clone(), identity, Arc::new(Arc::clone(&node))));
        let member = ServingMember { service, node, mesh: self.mesh.clone(), served: Arc::default() };
        // A node that has ended must go, because the next one needs its port.
        let (slot, ended) = (Arc::clone(&self.serving), member.clone());
        tokio::spawn(async move {
            ended.wait_for_end().await;
            slot.lock().take_if(|member| Arc::ptr_eq(&member.node, &ended.node));
        });
        serving.insert(member).clone()
    }
}

impl RaftFacts for Arc<Node> {
    fn applied_term(&self) -> u64 {
        self.replica.applied_term()
    }

    fn leader(&self) -> Option<u64> {
        let status = (self.replica.time_without_leader() < LEADER_SILENCE_MAX).then(|| self.replica.status())?;
        status.members().find(|(id, _)| Some(*id) == status.leader).map(|(_, member)| short_id(member.peer.0))
    }

    fn older_changes(&self, prefix: String, after: WatchPosition) -> BoxFuture<'_, OlderChanges> {
        Box::pin(fetch_changes(Some(Arc::clone(self)), prefix, after))
    }

    fn lease_time_left(&self, lease: LeaseId, limit: Duration) -> BoxFuture<'_, Option<Duration>> {
        Box::pin(async move {
            match send_request(
                &self.replica,
                Recipient::Leader,
                &MemberRequest::LeaseTimeLeft { lease: lease.0 },
                limit,
            )
            .await
            {
                Ok(MemberResponse::LeaseTimeLeft { ms }) => Some(Duration::from_millis(ms)),
                _ => None,
            }
        })
    }
}
