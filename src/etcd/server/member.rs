//! The API on the present member of this host. Members follow one another, and there may be none.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::control::key_watch::{OlderChanges, fetch_changes};
use mgmt_mesh::messages::member_request::{MemberRequest, MemberResponse};
use mgmt_mesh::node::Node;
use mgmt_mesh::replica::{Recipient, StoreProposer, send_request};
use mgmt_store::LeaseId;
use mgmt_store::client::watch::{WatchBatch, WatchPosition};

use crate::service::{CALL_TIMEOUT, MemberIdentity, RaftFacts, Service};
use crate::status::{Code, Status};

/// Why calls are refused on a host without a mesh, and the remedy.
pub const NO_MESH: &str =
    "this host is in no mesh; use `mgmt join`, or found one with --new-cluster or mesh.new_cluster";
/// A member that has not heard from its leader for this long no longer names it.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(3);

/// A member with its API.
#[derive(Clone)]
pub(super) struct ServingMember {
    pub(super) service: Arc<Service<StoreProposer>>,
    node: Arc<Node>,
    mesh: MeshHandle,
}

impl ServingMember {
    pub(super) async fn wait_for_end(&self) {
        self.mesh.wait_for_end_of(&self.node).await;
    }
}

pub(super) struct CurrentMember {
    mesh: MeshHandle,
    serving: Arc<Mutex<Option<ServingMember>>>,
}

impl CurrentMember {
    pub(super) fn new(mesh: MeshHandle) -> Self {
        Self { mesh, serving: Arc::default() }
    }

    /// Waits until a member can answer calls.
    pub(super) async fn ready(&self) -> Result<ServingMember, Status> {
        let unavailable = |why: &str| Status::new(Code::Unavailable, format_args!("{why}: see `mgmt status`"));
        let node = match self.mesh.node() {
            Some(node) => node,
            None => tokio::time::timeout(CALL_TIMEOUT, self.mesh.wait_for_member(None))
                .await
                .map_err(|_| unavailable("this host is not in a mesh yet"))?
                .map_err(|no_mesh| {
                    self.mesh.mesh().map_or(Status::new(Code::Unavailable, NO_MESH), |_| unavailable(&no_mesh.0))
                })?,
        };
        let member = self.serve(node);
        member.service.ready().await?;
        Ok(member)
    }

    fn serve(&self, node: Arc<Node>) -> ServingMember {
        let mut serving = self.serving.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(member) = serving.as_ref().filter(|member| Arc::ptr_eq(&member.node, &node)) {
            return member.clone();
        }
        let (cluster, id) = (short_id(node.host.cluster.0), short_id(node.host.peer.0));
        let identity = MemberIdentity { cluster, id, host: node.host.name.to_string(), role: node.role };
        let service = Arc::new(Service::new(node.shared_client.clone(), identity, Arc::new(Arc::clone(&node))));
        let member = ServingMember { service, node, mesh: self.mesh.clone() };
        // A node that has ended must go, because the next one needs its port.
        let (slot, ended) = (Arc::clone(&self.serving), member.clone());
        tokio::spawn(async move {
            ended.wait_for_end().await;
            slot.lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take_if(|member| Arc::ptr_eq(&member.node, &ended.node));
        });
        serving.insert(member).clone()
    }
}

/// The first half of a random id.
fn short_id(id: u128) -> u64 {
    (id >> 64) as u64
}

impl RaftFacts for Arc<Node> {
    fn applied_term(&self) -> u64 {
        self.replica.applied_term()
    }

    fn leader(&self) -> Option<u64> {
        let status = Some(self.replica.status()).filter(|_| self.replica.time_without_leader() < LEADER_SILENCE_MAX)?;
        status.members().find(|(id, _)| Some(*id) == status.leader).map(|(_, member)| short_id(member.peer.0))
    }

    fn older_changes(&self, prefix: String, after: WatchPosition) -> BoxFuture<'_, Option<WatchBatch>> {
        Box::pin(async move {
            match fetch_changes(Some(Arc::clone(self)), prefix, after).await {
                OlderChanges::Found(batch) => Some(batch),
                OlderChanges::Compacted | OlderChanges::Unreachable => None,
            }
        })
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
