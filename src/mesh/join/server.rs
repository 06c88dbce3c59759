//! The join server: admits hosts that have a token, and renews expired certificates.
//!
//! A pure function decides on each request from the store. The order of the steps matters: a linearizable read, the
//! decision, one command that uses the token and adds the registry entry, and only then the certificate. A host that
//! asks again because the answer was lost gets the same answer, and the token is used once.

mod attempts;

mod admission;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use mgmt_consensus::PeerId;
use mgmt_consensus::pki::{Certificate, CertificateAuthority, CertificateClaims, key_hash};
use mgmt_consensus::quic::LogThrottle;
use mgmt_store::client::ReadConsistency;
use mgmt_store::model::outcome::Clash;
use mgmt_store::model::record::PeerRecord;
use mgmt_store::{
    CommandBody, CommandError, HostName, PeerRole, Proposer, ReplicatedStoreClient, Revision, StoreCallError,
    StoreHandle,
};

use crate::credentials::claims::signing_time_s;
use crate::credentials::keyring::Keyring;
use crate::members::own_host::OwnHost;
use crate::members::release::{ReleaseClient, ReleaseError};
use crate::messages::join::{
    ADDRESSES_MAX, IssuedCredentials, JoinRequest, JoinServerReply, JoinServerRequest, MEMBERS_MAX, MemberAddresses,
    MemberInfo, RejectionKind, SignedRequest,
};
use crate::messages::{HexBlob, MESSAGE_BYTES_MAX};
use crate::replica::StoreReplica;

use attempts::FailedAttempts;

pub use admission::{AdmissionDecision, JoinServerFacts, decide_admission, decide_renewal};

/// Time limit for each step: longer than an election. All steps together take less than the client's time limit.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// How often another host may use the token between the decision and its use here.
const TOKEN_RACES_MAX: usize = 16;

/// The join server of one member.
pub struct JoinServer<P> {
    host: OwnHost,
    client: ReplicatedStoreClient<P>,
    store: Arc<StoreHandle>,
    keyring: Arc<Keyring>,
    /// `None` if the store has no Raft group, and so no votes.
    replica: Option<StoreReplica>,
    attempts: Mutex<FailedAttempts>,
    rejection_log: Mutex<BTreeMap<RejectionKind, LogThrottle>>,
}

/// Whether only the owner of a token or a certificate key can get this refusal. Such refusals do not count as guesses:
/// the request may come from the doctor, which must not block a later join.
const fn proves_secret(kind: RejectionKind) -> bool {
    matches!(
        kind,
        RejectionKind::Level
            | RejectionKind::OtherHost
            | RejectionKind::Expired
            | RejectionKind::UsedUp
            | RejectionKind::Removed
    )
}

impl<P: Proposer> JoinServer<P> {
    /// Creates the join server of a member.
    #[must_use]
    pub fn new(
        host: OwnHost,
        client: ReplicatedStoreClient<P>,
        store: Arc<StoreHandle>,
        keyring: Arc<Keyring>,
    ) -> Self {
        let (attempts, rejection_log) = Default::default();
        Self { host, client, store, keyring, replica: None, attempts, rejection_log }
    }

    /// Sets the replica through which a master is released before another machine takes its name.
    #[must_use]
    pub fn with_replica(self, replica: StoreReplica) -> Self {
        Self { replica: Some(replica), ..self }
    }

    /// Answers a request. `keying_material` belongs to its connection.
    pub async fn answer(
        &self,
        facts: &JoinServerFacts,
        from: SocketAddr,
        keying_material: &[u8; 32],
        message: &[u8],
    ) -> Bytes {
        let reply = match JoinServerRequest::read(message) {
            Ok(JoinServerRequest::Who) => JoinServerReply::Who(self.member_info(facts.unix_ms)),
            Ok(JoinServerRequest::Join(signed)) => {
                self.limit_attempts(from, self.handle_join(facts, from, keying_material, &signed)).await
            }
            Ok(JoinServerRequest::Renew(signed)) => {
                self.limit_attempts(from, self.handle_renewal(facts, keying_material, &signed)).await
            }
            Err(error) => JoinServerReply::refused(RejectionKind::Malformed, error.to_string()),
        };
        reply.write().unwrap_or_else(|error| {
            tracing::error!(%error, "mesh: cannot encode the answer to a join request");
            Bytes::new()
        })
    }

    /// Rejects clients with too many failed attempts, and counts new failures.
    async fn limit_attempts(&self, from: SocketAddr, answer: impl Future<Output = JoinServerReply>) -> JoinServerReply {
        let attempts = || self.attempts.lock();
        if let Some(wait) = attempts().wait_time(from.ip(), Instant::now()) {
            let why = format!("too many failed attempts from {}: try again in {} s", from.ip(), wait.as_secs() + 1);
            return JoinServerReply::refused(RejectionKind::Slow, why);
        }
        let reply = answer.await;
        if let JoinServerReply::Refused { why, kind } = &reply
            && *kind != RejectionKind::TryAgain
        {
            let count = self.rejection_log.lock().entry(*kind).or_default().note(Instant::now());
            if let Some(count) = count {
                tracing::info!(%from, count, "mesh: rejected a join request: {why}");
            }
            if !proves_secret(*kind) {
                attempts().record_failure(from.ip(), Instant::now());
            }
        }
        reply
    }

    fn member_info(&self, unix_ms: u64) -> MemberInfo {
        MemberInfo {
            cluster: self.host.cluster.into(),
            peer: self.host.peer.into(),
            host: self.host.name.to_string(),
            unix_ms,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level_min: self.host.versions.min,
            level_max: self.host.versions.max,
        }
    }

    async fn handle_join(
        &self,
        facts: &JoinServerFacts,
        from: SocketAddr,
        keying_material: &[u8; 32],
        signed: &SignedRequest,
    ) -> JoinServerReply {
        let request = match signed.join_request() {
            Ok(request) => request,
            Err(error) => return JoinServerReply::refused(RejectionKind::Malformed, error.to_string()),
        };
        let Some(authority) = self.keyring.ca() else { return self.refer_to_masters(&facts.masters) };
        for _ in 0..TOKEN_RACES_MAX {
            let read = self.client.read(ReadConsistency::Linearizable(STEP_TIMEOUT), |keyspace| {
                decide_admission(keyspace, (self.host.cluster, facts), &request, signed, keying_material)
            });
            let (host, role) = match read.await.map(|read| read.value) {
                Ok(Err((kind, why))) => return JoinServerReply::refused(kind, why),
                Ok(Ok(AdmissionDecision::AlreadyMember { host, role })) => (host, role),
                Ok(Ok(AdmissionDecision::Admit { host, role })) => {
                    if let Err(why) = self.release_former(&host, request.peer.into()).await {
                        let kind = if matches!(why, ReleaseError::Refused(_)) {
                            RejectionKind::HostTaken
                        } else {
                            RejectionKind::TryAgain
                        };
                        return JoinServerReply::refused(kind, format!("cannot replace {host}: {why}"));
                    }
                    match self.admit(from, &request, &host, role).await {
                        Ok(()) => tracing::info!(%host, %role, %from, token = request.token, "mesh: admitted a host"),
                        Err(StoreCallError::Refused(CommandError::Conflict(Clash::TokenUsed))) => continue,
                        Err(error) => return admission::rejection_reply(error, &request),
                    }
                    (host, role)
                }
                Err(error) => return admission::rejection_reply(error, &request),
            };
            let claims = CertificateClaims {
                cluster: self.host.cluster,
                peer: request.peer.into(),
                host: host.to_string(),
                role,
            };
            let mut reply = self.issue_credentials(facts, &authority, &claims, &request.public_key.0, request.unix_ms);
            if let (JoinServerReply::Joined(issued), Some(_)) = (&mut reply, request.probe_level) {
                issued.labels = self.store.read(|keyspace| token_labels(keyspace, &request.token));
            }
            return reply;
        }
        JoinServerReply::refused(RejectionKind::TryAgain, "other hosts used the token at the same time: try again")
    }

    /// Releases the member that has this name now, because the admission of the newcomer cuts it off.
    async fn release_former(&self, host: &HostName, newcomer: PeerId) -> Result<(), ReleaseError> {
        let former = self.store.read(|keyspace| keyspace.peer(host));
        match &self.replica {
            Some(replica)
                if former.is_some_and(|former| former.peer != newcomer && former.role >= PeerRole::Master) =>
            {
                ReleaseClient(replica).before_replacement(host.as_str()).await
            }
            _ => Ok(()),
        }
    }

    /// Uses the token and adds the host to the registry.
    async fn admit(
        &self,
        from: SocketAddr,
        request: &JoinRequest,
        host: &HostName,
        role: PeerRole,
    ) -> Result<(), StoreCallError> {
        let known = self.store.read(|keyspace| keyspace.peer(host));
        let peer = match known.filter(|known| known.peer == request.peer.into()) {
            Some(member) => PeerRecord { role, ..member },
            None => PeerRecord {
                peer: request.peer.into(),
                role,
                addresses: vec![SocketAddr::new(from.ip().to_canonical(), from.port()).to_string().into()],
                zone: request.zone.iter().map(|part| part.as_str().into()).collect(),
                versions: admission::supported_levels(request),
                key_hash: key_hash(&request.public_key.0),
                admitted: Revision(0),
            },
        };
        let proof = request.admission.as_ref().ok_or(CommandError::Malformed)?.0;
        let join = CommandBody::PeerJoin { token: request.token.as_str().into(), host: host.clone(), peer, proof };
        self.client.call(join, STEP_TIMEOUT).await.map(drop)
    }

    async fn handle_renewal(
        &self,
        facts: &JoinServerFacts,
        keying_material: &[u8; 32],
        signed: &SignedRequest,
    ) -> JoinServerReply {
        let certificate = match signed.renewal_request() {
            Ok(renewal) => Certificate::from_der(renewal.certificate.0),
            Err(error) => return JoinServerReply::refused(RejectionKind::Malformed, error.to_string()),
        };
        let certificate = match certificate {
            Ok(certificate) => certificate,
            Err(error) => return JoinServerReply::refused(RejectionKind::Malformed, error.to_string()),
        };
        let Some(authority) = self.keyring.ca() else { return self.refer_to_masters(&facts.masters) };
        let trusted_cas = self.keyring.credentials().ca_certificates;
        let now_s = facts.unix_ms / 1000;
        let read = self.client.read(ReadConsistency::Linearizable(STEP_TIMEOUT), |keyspace| {
            decide_renewal(keyspace, self.host.cluster, (&certificate, &trusted_cas), signed, keying_material, now_s)
        });
        match read.await {
            Ok(read) => match read.value {
                Ok(claims) => self.issue_credentials(facts, &authority, &claims, certificate.public_key(), None),
                Err((kind, why)) => JoinServerReply::refused(kind, why),
            },
            Err(error) => admission::unavailable_reply(error),
        }
    }

    /// Issues the credentials for a host that is in the registry.
    fn issue_credentials(
        &self,
        facts: &JoinServerFacts,
        authority: &CertificateAuthority,
        claims: &CertificateClaims,
        public_key: &[u8; 32],
        requester_ms: Option<u64>,
    ) -> JoinServerReply {
        let certificate = match authority.issue(claims, public_key, signing_time_s(facts.unix_ms, requester_ms)) {
            Ok(certificate) => certificate,
            Err(error) => {
                return JoinServerReply::refused(RejectionKind::Other, format!("cannot issue a certificate: {error}"));
            }
        };
        let authorities = self.keyring.credentials().ca_certificates;
        let issued = IssuedCredentials {
            certificate: HexBlob(certificate.der().to_vec()),
            authorities: authorities.iter().map(|authority| HexBlob(authority.der().to_vec())).collect(),
            members: self.members_for_answer(facts),
            level: Some(self.store.read(mgmt_store::Keyspace::feature_level)),
            labels: BTreeMap::new(),
        };
        JoinServerReply::Joined(issued)
    }

    fn refer_to_masters(&self, masters: &[PeerId]) -> JoinServerReply {
        let members = self.member_addresses(|peer| masters.contains(&peer) && peer != self.host.peer);
        let addresses: Vec<SocketAddr> =
            members.into_iter().flat_map(|member| member.addresses).take(ADDRESSES_MAX).collect();
        if addresses.is_empty() {
            return JoinServerReply::refused(
                RejectionKind::TryAgain,
                "this member knows no master to redirect to: try again",
            );
        }
        JoinServerReply::Elsewhere { addresses }
    }

    /// Members of the Raft group with their addresses, masters first; only as many as fit into an answer.
    fn members_for_answer(&self, facts: &JoinServerFacts) -> Vec<MemberAddresses> {
        let masters = &facts.masters;
        let mut members = self.member_addresses(|peer| masters.contains(&peer));
        members.extend(self.member_addresses(|peer| !masters.contains(&peer) && facts.members.contains(&peer)));
        let mut bytes = 0;
        let fits = |member: &MemberAddresses| {
            bytes += 100 + member.host.len() + member.addresses.len() * 60;
            bytes < MESSAGE_BYTES_MAX / 2
        };
        members.into_iter().take_while(fits).collect()
    }

    /// The registered addresses of these peers, up to a limit.
    fn member_addresses(&self, is_selected: impl Fn(PeerId) -> bool) -> Vec<MemberAddresses> {
        self.store.read(|keyspace| {
            let peers = keyspace
                .hosts()
                .filter(|(_, peer, _)| is_selected(*peer))
                .filter_map(|(host, ..)| Some((host.clone(), keyspace.peer(host)?)));
            let member = |(host, peer): (HostName, PeerRecord)| MemberAddresses {
                peer: peer.peer.into(),
                host: host.to_string(),
                addresses: peer.addresses.iter().filter_map(|address| address.parse().ok()).collect(),
            };
            peers.map(member).take(MEMBERS_MAX).collect()
        })
    }
}

/// Labels that cannot be decoded count as none, as they do for a new member.
fn token_labels(keyspace: &mgmt_store::Keyspace, id: &str) -> BTreeMap<String, String> {
    let entry = keyspace.get(&format!("{}{id}", mgmt_store::Key::TOKEN_LABELS));
    entry.and_then(|entry| serde_json::from_slice(&entry.value).ok()).unwrap_or_default()
}
