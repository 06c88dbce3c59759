//! Replaces the certificate authority (CA), for example after a master was stolen together with the CA key.
//!
//! All masters get the new CA key before it signs anything. They also get a cross-signed certificate of the new CA, so
//! that a host that was away and knows only the old CA still trusts it. Running members renew their certificates at
//! once, others within minutes of their return. The old CA is dropped when all hosts in the registry have a
//! certificate of the new one. A host that does not come back must be removed first.

use std::time::Duration;

use tokio::task::JoinSet;

use mgmt_base::time::unix_ms;
use mgmt_consensus::pki::{Certificate, CertificateAuthority};
use mgmt_consensus::types::RaftMember;
use mgmt_store::client::ReadConsistency;
use mgmt_store::{HostName, PeerRole};

use crate::credentials::ca_keys::{
    CaKeyManager, MEMBER_REQUEST_TIMEOUT, READ_TIMEOUT, check_saved, key_delivery, request_ca, run_blocking,
};
use crate::credentials::member_credentials::decode_ca_certificates;
use crate::messages::ca::{CaRequest, CaResponse};
use crate::messages::member_request::{MemberRequest, MemberResponse};
use crate::replica::{StoreReplica, attached_hosts, check_delay, send_to_attached};

/// Delay between two checks whether a rotation is finished.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Time limit for sending a new CA to all masters, and for undoing that.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(20);

impl CaKeyManager {
    /// Creates a new CA on behalf of an admin.
    pub(super) async fn rotate_ca(&self, from: &RaftMember) -> Result<(), String> {
        if self.replica.leading_term().is_none() {
            return Err("this host is not the leader any more: try again".to_owned());
        }
        let host = HostName::parse(&from.host).map_err(|error| error.to_string())?;
        let peer = from.peer;
        let is_admin = self.client.read(ReadConsistency::Linearizable(READ_TIMEOUT), |keyspace| {
            keyspace.peer(&host).is_some_and(|entry| entry.peer == peer && entry.role == PeerRole::Admin)
        });
        if !is_admin.await.map_err(|error| error.to_string())?.value {
            return Err(format!("only an admin may rotate the CA, and {host} is not an admin"));
        }
        let old_ca = self.keyring.ca().ok_or("this host does not have the CA key")?;
        self.drop_old_ca().await;
        let trusted_cas = self.keyring.credentials().ca_certificates;
        if trusted_cas.len() > 1 {
            let hosts = self.hosts_with_old_ca(&old_ca).join(", ");
            // An earlier leader may have begun it.
            self.request_renewals().await;
            return Err(format!("the previous CA rotation is still waiting for {hosts}. Start or remove these hosts"));
        }
        // This changes nothing, and finds a missing master before another one has the new CA.
        self.distribute_ca(old_ca.clone(), trusted_cas).await?;
        let create = || {
            let new_ca = CertificateAuthority::create(old_ca.cluster(), unix_ms() / 1000)?;
            let cross_certificate = old_ca.cross_sign(&new_ca, unix_ms() / 1000)?;
            Ok::<_, mgmt_consensus::pki::IssueError>((new_ca, cross_certificate))
        };
        let (new_ca, cross_certificate) = create().map_err(|error| error.to_string())?;
        let trusted_cas = vec![new_ca.certificate().clone(), cross_certificate, old_ca.certificate().clone()];
        let old_trusted_cas = self.keyring.credentials().ca_certificates;
        if let Err(why) = self.distribute_ca(new_ca, trusted_cas).await {
            // Undo it on the masters that have the new CA. One that cannot be reached follows the leader later.
            if let Err(error) = self.distribute_ca(old_ca, old_trusted_cas).await {
                tracing::warn!("mesh: {error}");
            }
            return Err(why);
        }
        tracing::info!(
            "mesh: created a new CA; members renew their certificates now, and the old CA is dropped afterwards"
        );
        self.request_renewals().await;
        Ok(())
    }

    /// Asks all members to renew their certificates: new tokens trust only certificates of the new CA.
    async fn request_renewals(&self) {
        let status = self.replica.status();
        let members = status.members().filter(|(_, member)| self.member_health.registered(member).is_some());
        let requests = members.map(|(id, member)| async move {
            if let Err(why) = request_ca(&self.replica, id, CaRequest::Refresh, MEMBER_REQUEST_TIMEOUT).await {
                tracing::warn!("mesh: the old CA stays valid until {} has renewed its certificate: {why}", member.host);
            }
        });
        let attached = tokio::time::timeout(2 * MEMBER_REQUEST_TIMEOUT, self.request_attached_renewals());
        if tokio::join!(futures_util::future::join_all(requests.collect::<Vec<_>>()), attached).1.is_err() {
            tracing::info!("mesh: the remaining hosts renew their certificates within five minutes");
        }
    }

    /// Asks as many hosts at once as one master can serve.
    async fn request_attached_renewals(&self) {
        for hosts in attached_hosts(&self.replica, &self.store).chunks(super::CA_TASKS_MAX / 2) {
            let requests: Vec<_> =
                hosts.iter().map(|(_, peer, _)| (*peer, MemberRequest::Ca(CaRequest::Refresh))).collect();
            let answers = send_to_attached(&self.replica, &requests, MEMBER_REQUEST_TIMEOUT).await;
            let has_renewed = |peer| {
                answers.as_ref().is_ok_and(|answers| answers.get(peer) == Some(&MemberResponse::Ca(CaResponse::Kept)))
            };
            for (host, ..) in hosts.iter().filter(|(_, peer, _)| !has_renewed(peer)) {
                tracing::warn!("mesh: the old CA stays valid until {host} has renewed its certificate");
            }
        }
    }

    /// The hosts that have not reported a certificate of this CA.
    fn hosts_with_old_ca(&self, newest: &CertificateAuthority) -> Vec<String> {
        let ca_hash = newest.certificate().key_hash();
        let peers: Vec<_> = self.store.read(|keyspace| keyspace.peers().collect());
        let late = peers.iter().filter(|(_, peer)| !self.member_health.is_signed_by(peer.peer, &ca_hash));
        late.map(|(host, _)| host.to_string()).collect()
    }

    /// Sends a CA to all masters, and saves it here last. Fails for a master that cannot be reached. The new CA is then
    /// not used, because masters follow the CA of the leader.
    async fn distribute_ca(&self, ca: CertificateAuthority, trusted_cas: Vec<Certificate>) -> Result<(), String> {
        let delivery = key_delivery(&ca, &trusted_cas);
        let mut deliveries = JoinSet::new();
        for (id, master) in self.registered_masters().into_iter().filter(|(id, _)| *id != self.replica.id()) {
            let (replica, delivery) = (self.replica.clone(), delivery.clone());
            deliveries.spawn(async move {
                check_saved(request_ca(&replica, id, delivery, MEMBER_REQUEST_TIMEOUT).await).map_err(|why| {
                    let why = why.replace(&master.peer.to_string(), "it");
                    format!("master {} has not saved the new CA: {why}; start or remove it", master.host)
                })
            });
        }
        // All deliveries must end, or one could overtake its own undoing.
        deliveries.join_all().await.into_iter().collect::<Result<(), _>>()?;
        let (keyring, key) = (self.keyring.clone(), ca.key().clone());
        run_blocking(move || keyring.save_ca(trusted_cas, key)).await
    }

    /// Completes rotations until dropped. The leader drops old CAs that are no longer needed; other masters follow the
    /// CA of the leader.
    pub async fn run_rotation_cleanup(self) {
        loop {
            check_delay(&self.replica, ROTATION_CHECK_INTERVAL).await;
            if self.replica.leading_term().is_some() {
                self.drop_old_ca().await;
            } else if self.keyring.ca().is_some() {
                self.follow_leader_ca().await;
            }
        }
    }

    /// Gets the CA of the leader, if this master was away or has one from a failed rotation.
    async fn follow_leader_ca(&self) {
        let Some(leader) = self.replica.status().leader else { return };
        let answer = request_ca(&self.replica, leader, CaRequest::Authorities, MEMBER_REQUEST_TIMEOUT).await;
        let Ok(CaResponse::Authorities { authorities: leader_cas }) = answer else { return };
        if decode_ca_certificates(&leader_cas)
            .is_ok_and(|leader_cas| leader_cas != self.keyring.credentials().ca_certificates)
        {
            self.fetch_key_from(&[leader]).await;
        }
    }

    async fn drop_old_ca(&self) {
        let Some(authority) = self.keyring.ca() else { return };
        if self.keyring.credentials().ca_certificates.len() < 2 {
            return;
        }
        if self.registered_masters().is_empty() || !self.hosts_with_old_ca(&authority).is_empty() {
            return;
        }
        let remaining_cas = vec![authority.certificate().clone()];
        match self.distribute_ca(authority, remaining_cas).await {
            Ok(()) => tracing::info!("mesh: dropped the old CA, because no member's certificate uses it any more"),
            Err(why) => tracing::debug!(why, "cannot drop the old CA yet"),
        }
    }
}

/// Asks the leader to create a new CA.
///
/// # Errors
/// The reason why there is no new CA.
pub async fn request_ca_rotation(replica: &StoreReplica) -> Result<(), String> {
    let leader = replica.status().leader.ok_or("there is no leader now")?;
    check_saved(request_ca(replica, leader, CaRequest::Rotate, ROTATION_TIMEOUT).await)
}
