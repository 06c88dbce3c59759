//! Pre-authentication requests over QUIC: sends those of this host, and answers those of hosts that are not members
//! yet.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::task::JoinSet;

use mgmt_base::time::unix_ms;
use mgmt_consensus::quic::{PreauthProtocol, PreauthRequest, PreauthRequests};
use mgmt_consensus::{ClusterId, PeerId};
use mgmt_store::{PeerRole, StoreHandle};

use crate::bootstrap::{self, BootstrapConfig};
use crate::join::clones::CloneWatch;
use crate::join::server::{JoinServer, JoinServerFacts};
use crate::members::address_book;
use crate::messages::bootstrap::MeshInvitation;
use crate::messages::{HexId, bootstrap as messages_bootstrap};
use crate::replica::{StoreProposer, StoreReplica};
use crate::state_dir::{MeshStateDir, StateFile};

/// Limit for requests that are answered at the same time.
const PREAUTH_REQUESTS_MAX: usize = 64;

/// The sources of the facts about a join request.
#[derive(Clone)]
pub struct JoinFactSources {
    /// The Raft replica.
    pub replica: StoreReplica,
    /// The local state of the store.
    pub store: Arc<StoreHandle>,
    /// The mesh directory.
    pub mesh_dir: MeshStateDir,
}

impl JoinFactSources {
    fn facts(&self, from: SocketAddr) -> JoinServerFacts {
        let status = self.replica.status();
        let voters = status.voters();
        let masters = status.members().filter(|(id, _)| voters.iter().any(|set| set.contains(id)));
        JoinServerFacts {
            unix_ms: unix_ms(),
            masters: masters.map(|(_, member)| member.peer).collect(),
            members: status.members().map(|(_, member)| member.peer).collect(),
            is_local: self.has_local_token(SocketAddr::new(from.ip().to_canonical(), from.port())),
        }
    }

    /// Whether this is an address of the machine with the local token: of this one if the token is here, or of the
    /// founder's, which refers its neighbours to the masters while it is a learner.
    fn has_local_token(&self, from: SocketAddr) -> bool {
        let is_this_machine = from.ip().is_loopback() || address_book::source_address(from) == Some(from.ip());
        if is_this_machine && self.mesh_dir.path(StateFile::LocalToken).exists() {
            return true;
        }
        let oldest =
            self.store.read(|keyspace| keyspace.peers().map(|(_, peer)| peer).min_by_key(|peer| peer.admitted));
        let addresses = oldest.iter().filter(|peer| peer.role == PeerRole::Admin).flat_map(|peer| &peer.addresses);
        addresses.filter_map(|address| address.parse().ok()).any(|address: SocketAddr| address.ip() == from.ip())
    }
}

/// What a member announces to the hosts of the same bootstrap.
pub struct BootstrapResponder {
    /// The bootstrap configuration.
    pub config: BootstrapConfig,
    /// The cluster of this member.
    pub cluster: ClusterId,
    /// The mesh directory with the token of the bootstrap.
    pub mesh_dir: MeshStateDir,
    /// The address that this member listens at.
    pub listen: SocketAddr,
}

impl BootstrapResponder {
    /// The mesh in the form that other hosts receive.
    pub fn invitation(&self) -> MeshInvitation {
        // If the token cannot be read, the other host asks another member or tries again.
        // A mesh of the first release has only the local token, and the other host learns why that is not accepted.
        let saved = [StateFile::BootstrapToken, StateFile::LocalToken]
            .into_iter()
            .find_map(|file| self.mesh_dir.load(file).transpose());
        let token = saved.and_then(Result::ok).map(|token| token.trim().to_owned());
        MeshInvitation {
            cluster: HexId(self.cluster.0),
            token,
            addresses: address_book::reachable_addresses(self.listen, &[]),
        }
    }
}

/// Answers requests until dropped.
pub async fn serve_preauth(
    mut requests: PreauthRequests,
    sources: JoinFactSources,
    join_server: Arc<JoinServer<StoreProposer>>,
    responder: Option<Arc<BootstrapResponder>>,
    (own_peer, clones): (PeerId, Arc<CloneWatch>),
) {
    let mut tasks = JoinSet::new();
    loop {
        let request = tokio::select! {
            biased;
            _ = tasks.join_next(), if !tasks.is_empty() => continue,
            request = PreauthRequests::next(&mut requests), if tasks.len() < PREAUTH_REQUESTS_MAX => request,
        };
        let Some(request) = request else { return };
        if let Some(answer) = clones.answer(own_peer, request.from, &request.message) {
            request.answer(answer);
            continue;
        }
        let (sources, join_server, responder) = (sources.clone(), join_server.clone(), responder.clone());
        tasks.spawn(async move { answer_preauth(request, &sources, &join_server, responder.as_deref()).await });
    }
}

async fn answer_preauth(
    request: PreauthRequest,
    sources: &JoinFactSources,
    join_server: &JoinServer<StoreProposer>,
    responder: Option<&BootstrapResponder>,
) {
    let answer = match request.protocol {
        PreauthProtocol::Join => {
            let facts = sources.facts(request.from);
            join_server.answer(&facts, request.from, &request.exporter, &request.message).await
        }
        PreauthProtocol::Bootstrap => match responder {
            Some(responder) => bootstrap::answer_as_member(
                &responder.config.secret,
                request.from,
                &request.exporter,
                &request.message,
                responder.invitation(),
            ),
            // This member has no bootstrap secret, so it cannot check the request.
            None => messages_bootstrap::wrong_secret_answer(),
        },
    };
    request.answer(answer);
}
