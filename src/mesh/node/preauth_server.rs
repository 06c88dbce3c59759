//! Pre-authentication requests over QUIC: sends those of this host, and answers those of hosts that are not members
//! yet.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::task::JoinSet;

use mgmt_base::time::unix_ms;
use mgmt_consensus::quic::{PreauthProtocol, PreauthRequest, PreauthRequests};
use mgmt_consensus::{ClusterId, PeerId};
use mgmt_store::model::record::PeerRecord;
use mgmt_store::{HostName, PeerRole, StoreHandle};

use crate::bootstrap::{self, BootstrapConfig};
use crate::join::clones::CloneWatch;
use crate::join::server::{JoinServer, JoinServerFacts};
use crate::members::address_book;
use crate::messages::bootstrap::MeshInvitation;
use crate::messages::{HexId, bootstrap as messages_bootstrap};
use crate::replica::{StoreProposer, StoreReplica, voting_members};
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
        JoinServerFacts {
            unix_ms: unix_ms(),
            masters: voting_members(&status).map(|(_, member)| member.peer).collect(),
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
        self.store.read(|keyspace| is_bootstrap_host_address(from.ip(), keyspace.hosts(), |host| keyspace.peer(host)))
    }
}

/// Whether the oldest member is an admin with this address. Each join asks this, so the records of other members are
/// only decoded for a request from the machine of an admin.
fn is_bootstrap_host_address<'a>(
    from: IpAddr,
    hosts: impl Iterator<Item = (&'a HostName, PeerId, PeerRole)>,
    record_of: impl Fn(&HostName) -> Option<PeerRecord>,
) -> bool {
    let (admins, others): (Vec<_>, Vec<_>) = hosts.partition(|(.., role)| *role == PeerRole::Admin);
    let oldest = admins.into_iter().filter_map(|(host, ..)| record_of(host)).min_by_key(|admin| admin.admitted);
    oldest.is_some_and(|admin| {
        admin.addresses.iter().filter_map(|address| address.parse().ok()).any(|at: SocketAddr| at.ip() == from)
            && others.into_iter().filter_map(|(host, ..)| record_of(host)).all(|it| it.admitted > admin.admitted)
    })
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
        let agent_token = self.mesh_dir.load_or_empty(StateFile::AgentToken).lines().next().map(str::to_owned);
        MeshInvitation {
            cluster: HexId(self.cluster.0),
            token,
            addresses: address_book::reachable_addresses(self.listen, &[]),
            seeds: self.config.seed_fingerprint(),
            agent_token,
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use mgmt_store::Revision;
    use mgmt_store::model::record::FeatureLevels;

    use super::*;

    /// Asks about the address of one of 200 hosts, which were admitted in the order of their numbers. Returns the answer,
    /// and the number of decoded records.
    fn ask(from: u8, admin: u8) -> (bool, usize) {
        let names: Vec<_> = (0..200).map(|number| HostName::parse(&format!("h{number}")).unwrap()).collect();
        let role = |number| if number == admin { PeerRole::Admin } else { PeerRole::Agent };
        let decoded = Cell::new(0);
        let record_of = |host: &HostName| {
            decoded.set(decoded.get() + 1);
            let number: u8 = host.as_str()[1..].parse().unwrap();
            Some(PeerRecord {
                peer: PeerId(number.into()),
                role: role(number),
                addresses: vec![format!("10.0.0.{number}:6468").into()],
                zone: Vec::new(),
                versions: FeatureLevels::ALL,
                key_hash: [0; 32],
                admitted: Revision(number.into()),
            })
        };
        let hosts = names.iter().zip(0..).map(|(name, number)| (name, PeerId(number.into()), role(number)));
        (is_bootstrap_host_address([10, 0, 0, from].into(), hosts, record_of), decoded.get())
    }

    #[test]
    fn a_join_from_another_machine_decodes_only_the_admins() {
        assert_eq!(ask(7, 0), (false, 1));
        assert_eq!(ask(0, 0), (true, 200));
        assert_eq!(ask(5, 5), (false, 2), "the founder has left, or is no admin any more");
    }
}
