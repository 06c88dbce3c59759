//! Distributes the key of the certificate authority (CA). Only masters have it: a candidate gets it before it becomes a
//! master, and deletes it when it is no longer one.
//!
//! The CA key manager of each member answers CA requests. On the leader it sends the key to candidates. It deletes the
//! key on a host that neither votes nor is a candidate. The key is never in the log, so a copy of the log or of a
//! backup cannot sign certificates.

mod admin_grant;
mod policy;
mod rotation;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use mgmt_base::time::unix_ms;
use mgmt_consensus::PeerId;
use mgmt_consensus::identity::RaftId;
use mgmt_consensus::pki::{Certificate, CertificateAuthority, CertificateClaims, KeyPair};
use mgmt_consensus::quic::LogThrottle;
use mgmt_consensus::types::RaftMember;
use mgmt_store::client::ReadConsistency;
use mgmt_store::{HostName, StoreHandle};

use crate::credentials::claims::{registered_claims, signing_time_s};
use crate::credentials::keyring::{CaUpdateError, Keyring};
use crate::credentials::member_credentials::decode_ca_certificates;
use crate::members::member_health::MemberHealthTable;
use crate::messages::ca::{CaRequest, CaResponse};
use crate::messages::join::{IssuedCredentials, RejectionKind};
use crate::messages::member_request::{MemberRequest, MemberResponse};
use crate::messages::{HexBlob, printable};
use crate::replica::{Recipient, StoreClient, StoreReplica, check_delay, send_request, voting_members};

use policy::{CaRequesterRights, KeyNeedTracker};

pub use rotation::request_ca_rotation;

#[cfg(test)]
mod tests;

/// Limit for requests in the queue, and for those in progress: enough for one from each member of a small mesh.
const CA_TASKS_MAX: usize = 64;
/// Time limit for a request to one member: its disk and the network.
const MEMBER_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a linearizable read.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between two checks whether this host needs the key.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a host without a vote may keep the key. It counts as a candidate until then.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(60);
/// The message about an answer that does not fit to its request.
const WRONG_KIND: &str = "unexpected response type";

/// A task for the CA key manager.
#[derive(Debug)]
pub enum CaKeyTask {
    /// Send the CA key to these candidates; for the leader.
    Prepare(Vec<(RaftId, RaftMember)>, oneshot::Sender<Result<(), String>>),
    /// Answer a request from a member.
    Request(RaftMember, CaRequest, oneshot::Sender<CaResponse>),
}

/// Sends tasks to the CA key manager of this node.
#[derive(Debug, Clone)]
pub struct CaKeySender(mpsc::Sender<CaKeyTask>);

/// The receiving end, for the CA key manager.
#[derive(Debug)]
pub struct CaKeyReceiver(mpsc::Receiver<CaKeyTask>);

impl CaKeySender {
    /// Creates the two ends of the queue.
    #[must_use]
    pub fn new() -> (Self, CaKeyReceiver) {
        let (sender, receiver) = mpsc::channel(CA_TASKS_MAX);
        (Self(sender), CaKeyReceiver(receiver))
    }

    /// Sends the CA key to candidates and waits until all have saved it.
    ///
    /// # Errors
    /// The reason why one of them does not have the key.
    pub async fn prepare(&self, candidates: Vec<(RaftId, RaftMember)>) -> Result<(), String> {
        let (reply, answer) = oneshot::channel();
        self.0
            .try_send(CaKeyTask::Prepare(candidates, reply))
            .map_err(|_| "too many concurrent CA requests".to_owned())?;
        answer.await.unwrap_or_else(|_| Err("this host is stopping".to_owned()))
    }

    /// Answers a CA request of a member.
    pub async fn request(&self, from: &RaftMember, request: CaRequest) -> CaResponse {
        let (reply, answer) = oneshot::channel();
        if self.0.try_send(CaKeyTask::Request(from.clone(), request, reply)).is_err() {
            return CaResponse::refused(RejectionKind::TryAgain, "too many concurrent CA requests: try again");
        }
        let stopping = |_| CaResponse::refused(RejectionKind::TryAgain, "this host is stopping: try another");
        answer.await.unwrap_or_else(stopping)
    }
}

/// Manages the CA key on a member.
#[derive(Clone)]
pub struct CaKeyManager {
    replica: StoreReplica,
    client: StoreClient,
    store: Arc<StoreHandle>,
    keyring: Arc<Keyring>,
    member_health: Arc<MemberHealthTable>,
    renewals: mpsc::Sender<RenewalReply>,
    /// The admin that each master has approved last, and when.
    approvals: Arc<Mutex<BTreeMap<PeerId, (HostName, u64)>>>,
    rejection_log: Arc<Mutex<LogThrottle>>,
}

/// A request to renew the certificate of this host now. It gets the result.
pub type RenewalReply = oneshot::Sender<Result<(), String>>;

impl CaKeyManager {
    /// Creates the manager of a member.
    #[must_use]
    pub fn new(
        replica: StoreReplica,
        client: StoreClient,
        store: Arc<StoreHandle>,
        keyring: Arc<Keyring>,
        member_health: Arc<MemberHealthTable>,
        renewals: mpsc::Sender<RenewalReply>,
    ) -> Self {
        let (approvals, rejection_log) = Default::default();
        Self { replica, client, store, keyring, member_health, renewals, approvals, rejection_log }
    }

    /// Processes tasks until dropped, or until all senders are gone.
    pub async fn process_tasks(self, mut receiver: CaKeyReceiver) {
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                _ = tasks.join_next(), if !tasks.is_empty() => {}
                task = receiver.0.recv(), if tasks.len() < CA_TASKS_MAX => match task {
                    None => return,
                    Some(task) => {
                        let manager = self.clone();
                        tasks.spawn(async move { manager.execute(task).await });
                    }
                },
            }
        }
    }

    async fn execute(&self, task: CaKeyTask) {
        // The caller may have given up; the result is then dropped.
        match task {
            CaKeyTask::Prepare(candidates, reply) => drop(reply.send(self.prepare(candidates).await)),
            CaKeyTask::Request(from, request, reply) => drop(reply.send(self.answer_request(&from, request).await)),
        }
    }

    /// Sends the CA key to all of these.
    async fn prepare(&self, candidates: Vec<(RaftId, RaftMember)>) -> Result<(), String> {
        let authority = self.keyring.ca().ok_or("this host does not have the CA key")?;
        let delivery = key_delivery(&authority, &self.keyring.credentials().ca_certificates);
        let mut deliveries = JoinSet::new();
        for (id, member) in candidates {
            let (replica, delivery) = (self.replica.clone(), delivery.clone());
            deliveries.spawn(async move {
                match check_saved(request_ca(&replica, id, delivery, MEMBER_REQUEST_TIMEOUT).await) {
                    Ok(()) => {
                        tracing::info!(host = member.host, "mesh: sent the CA key to a new master");
                        Ok(())
                    }
                    Err(why) => Err(format!("{} has not saved the CA key: {why}", member.host)),
                }
            });
        }
        while let Some(result) = deliveries.join_next().await {
            result.unwrap_or_else(|error| Err(error.to_string()))?;
        }
        Ok(())
    }

    /// Checks and answers a CA request of a member.
    async fn answer_request(&self, from: &RaftMember, request: CaRequest) -> CaResponse {
        if let Err(why) = policy::check_ca_request(&CaRequesterRights::of(&self.replica.status(), from), &request) {
            let count = self.rejection_log.lock().note(tokio::time::Instant::now());
            if let Some(count) = count {
                tracing::warn!(host = from.host, ?request, count, "mesh: rejected a CA request: {why}");
            }
            return CaResponse::refused(RejectionKind::Other, why);
        }
        match request {
            CaRequest::Authority { authorities, key } => self.save_received_ca(authorities, key).await,
            CaRequest::Fetch if self.member_health.registered(from).is_none() => {
                CaResponse::refused(RejectionKind::Removed, "a removed master does not get the CA key")
            }
            CaRequest::Fetch => match self.keyring.ca() {
                Some(authority) => match key_delivery(&authority, &self.keyring.credentials().ca_certificates) {
                    CaRequest::Authority { authorities, key } => CaResponse::Authority { authorities, key },
                    _ => CaResponse::refused(RejectionKind::Other, "there is no CA key"),
                },
                None => CaResponse::refused(RejectionKind::TryAgain, "this host does not have the CA key either"),
            },
            CaRequest::Renew { public_key, unix_ms } => self.issue_for_member(from, &public_key.0, unix_ms).await,
            CaRequest::Refresh => self.renew_now().await,
            CaRequest::GrantAdmin { host, token, public_key } => {
                let approved = self.approve_admin(from, &host, (&token, public_key.0)).await;
                approved.unwrap_or_else(|why| CaResponse::refused(RejectionKind::Other, why))
            }
            CaRequest::Authorities => CaResponse::Authorities {
                authorities: encode_certificates(&self.keyring.credentials().ca_certificates),
            },
            CaRequest::Rotate => match self.rotate_ca(from).await {
                Ok(()) => CaResponse::Kept,
                Err(why) => CaResponse::refused(RejectionKind::Other, why),
            },
        }
    }

    async fn renew_now(&self) -> CaResponse {
        let (reply, result) = oneshot::channel();
        // A full queue drops the request, which ends the wait.
        drop(self.renewals.try_send(reply));
        match result.await.unwrap_or_else(|_| Err("another renewal is in progress".to_owned())) {
            Ok(()) => CaResponse::Kept,
            Err(why) => CaResponse::refused(RejectionKind::TryAgain, why),
        }
    }

    async fn save_received_ca(&self, received: Vec<HexBlob>, key: HexBlob) -> CaResponse {
        let (authorities, key) = match (decode_ca_certificates(&received), KeyPair::from_pkcs8(&key.0)) {
            (Ok(authorities), Ok(key)) => (authorities, key),
            (Err(why), _) => return CaResponse::refused(RejectionKind::Malformed, why),
            (_, Err(error)) => return CaResponse::refused(RejectionKind::Malformed, error.to_string()),
        };
        let keyring = self.keyring.clone();
        match run_blocking(move || keyring.save_ca(authorities, key)).await {
            Ok(()) => CaResponse::Kept,
            Err(why) => CaResponse::refused(RejectionKind::Other, why),
        }
    }

    /// Issues a certificate for a member whose key matches the registry.
    async fn issue_for_member(
        &self,
        from: &RaftMember,
        public_key: &[u8; 32],
        requester_ms: Option<u64>,
    ) -> CaResponse {
        let Some(authority) = self.keyring.ca() else {
            return CaResponse::refused(
                RejectionKind::TryAgain,
                "this host does not have the CA key: ask another master",
            );
        };
        let (host, peer) = (from.host.clone(), from.peer);
        let claims = self.client.read(ReadConsistency::Linearizable(READ_TIMEOUT), |keyspace| {
            registered_claims(keyspace, (authority.cluster(), peer, &host), public_key)
        });
        let claims = match claims.await {
            Ok(read) => read.value,
            Err(error) => {
                return CaResponse::refused(RejectionKind::TryAgain, format!("this host has no quorum now: {error}"));
            }
        };
        match claims.and_then(|claims| {
            self.issue_credentials(&authority, claims, public_key, requester_ms)
                .map_err(|why| (RejectionKind::Other, why))
        }) {
            Ok(issued) => CaResponse::Papers(issued),
            Err((kind, why)) => CaResponse::refused(kind, why),
        }
    }

    /// Issues a certificate for this host itself, if it has the CA key. Needs no quorum: otherwise a mesh whose
    /// certificates have all expired could never start again. A host with the CA key could sign anything anyway.
    pub(crate) fn issue_for_self(&self, public_key: &[u8; 32]) -> Option<Result<IssuedCredentials, String>> {
        let authority = self.keyring.ca()?;
        let identity = self.replica.identity();
        let member = (authority.cluster(), identity.peer, identity.host.as_str());
        let claims = self.store.read(|keyspace| registered_claims(keyspace, member, public_key));
        Some(
            claims
                .map_err(|(_, why)| why)
                .and_then(|claims| self.issue_credentials(&authority, claims, public_key, None)),
        )
    }

    fn issue_credentials(
        &self,
        authority: &CertificateAuthority,
        mut claims: CertificateClaims,
        public_key: &[u8; 32],
        requester_ms: Option<u64>,
    ) -> Result<IssuedCredentials, String> {
        // The registry may lower the role that the present certificate proves. Only a token raises it.
        claims.role = claims.role.min(self.member_health.role(claims.peer));
        let certificate = authority
            .issue(&claims, public_key, signing_time_s(unix_ms(), requester_ms))
            .map_err(|error| error.to_string())?;
        Ok(IssuedCredentials {
            certificate: HexBlob(certificate.der().to_vec()),
            authorities: encode_certificates(&self.keyring.credentials().ca_certificates),
            members: Vec::new(),
            level: None,
            labels: BTreeMap::new(),
        })
    }

    /// Fetches or deletes the CA key as the host gains or loses its vote, until dropped.
    pub async fn run_key_check(self) {
        let mut tracker = KeyNeedTracker::new(CANDIDATE_TIMEOUT);
        loop {
            let status = self.replica.status();
            let is_voter = status.voters().iter().any(|set| set.contains(&status.id));
            let has_key = self.keyring.ca().is_some();
            match tracker.next_action(is_voter, has_key, self.replica.now_ms()) {
                policy::KeyAction::Nothing => {}
                policy::KeyAction::Fetch => self.fetch_key().await,
                policy::KeyAction::Delete => self.delete_key().await,
            }
            check_delay(&self.replica, KEY_CHECK_INTERVAL).await;
        }
    }

    async fn delete_key(&self) {
        let keyring = self.keyring.clone();
        match run_blocking(move || keyring.delete_ca_key().map_err(CaUpdateError::from)).await {
            Ok(()) => tracing::info!("mesh: this host is not a master; deleted its copy of the CA key"),
            Err(why) => tracing::error!("mesh: cannot delete the CA key: {why}"),
        }
    }

    /// Asks the other masters for the CA key. A master has none if its file was lost.
    async fn fetch_key(&self) {
        let status = self.replica.status();
        let others: Vec<RaftId> = status.voters().into_iter().flatten().filter(|id| *id != status.id).collect();
        self.fetch_key_from(&others).await;
    }

    /// The masters, without removed hosts that are still in the Raft group.
    fn registered_masters(&self) -> Vec<(RaftId, RaftMember)> {
        let status = self.replica.status();
        voting_members(&status)
            .filter(|(_, member)| self.member_health.registered(member).is_some())
            .map(|(id, member)| (id, member.clone()))
            .collect()
    }

    async fn fetch_key_from(&self, others: &[RaftId]) {
        for id in others.iter().copied() {
            let answer = request_ca(&self.replica, id, CaRequest::Fetch, MEMBER_REQUEST_TIMEOUT).await;
            if let Ok(CaResponse::Authority { authorities, key }) = answer {
                match self.save_received_ca(authorities, key).await {
                    CaResponse::Kept => {
                        tracing::info!("mesh: received the CA key from another master");
                        return;
                    }
                    other => tracing::warn!(?other, "mesh: cannot save the CA key of another master"),
                }
            }
        }
    }
}

/// The request that delivers the CA key to a master.
fn key_delivery(authority: &CertificateAuthority, trusted_cas: &[Certificate]) -> CaRequest {
    let first = authority.certificate();
    let others = trusted_cas.iter().filter(|other| *other != first);
    let all: Vec<Certificate> = std::iter::once(first).chain(others).cloned().collect();
    CaRequest::Authority { authorities: encode_certificates(&all), key: HexBlob(authority.key().pkcs8().to_vec()) }
}

fn encode_certificates(certificates: &[Certificate]) -> Vec<HexBlob> {
    certificates.iter().map(|certificate| HexBlob(certificate.der().to_vec())).collect()
}

/// Sends a CA request to a member.
///
/// # Errors
/// There is no answer, or it is a refusal; in words.
pub async fn request_ca(
    replica: &StoreReplica,
    to: RaftId,
    request: CaRequest,
    deadline: Duration,
) -> Result<CaResponse, String> {
    match send_request(replica, Recipient::Member(to), &MemberRequest::Ca(request), deadline).await {
        Ok(MemberResponse::Ca(CaResponse::Refused { why, .. }) | MemberResponse::Refused { why, .. }) => {
            Err(printable(&why))
        }
        Ok(MemberResponse::Ca(answer)) => Ok(answer),
        Ok(_) => Err(WRONG_KIND.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Whether the answer confirms that the key was saved.
fn check_saved(answer: Result<CaResponse, String>) -> Result<(), String> {
    if answer? == CaResponse::Kept { Ok(()) } else { Err(WRONG_KIND.to_owned()) }
}

/// Runs work that accesses the disk on a blocking thread.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CaUpdateError> + Send + 'static,
) -> Result<T, String> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}
