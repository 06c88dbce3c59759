//! Renews certificates long before they expire, and follows changes of the certificate authority (CA).
//!
//! A member asks a master for a new certificate after a month. If its certificate has expired, because it or the
//! masters were away, its key is still in the registry and is proof enough. A master signs for itself, so a mesh that
//! was off for a year can start again. Each member also asks regularly which CAs to trust.

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use mgmt_base::time::unix_ms;
use mgmt_consensus::identity::RaftId;
use mgmt_consensus::pki::{CLOCK_SKEW_S, Certificate, DAY_S, RENEW_AFTER_DAYS};
use mgmt_consensus::quic::{Endpoint, QuicTransport};
use mgmt_engine::schedule::backoff::ExponentialBackoff;

use crate::credentials::ca_keys::{CaKeyManager, RenewalReply, request_ca};
use crate::credentials::keyring::Keyring;
use crate::credentials::member_credentials::{self, MemberCredentials};
use crate::join::client::{self, JoinResult};
use crate::members::address_book::AddressBook;
use crate::messages::HexBytes;
use crate::messages::ca::{CaRequest, CaResponse};
use crate::replica::{StoreReplica, check_delay};
use crate::state_dir::StateFile;

/// Delay between two checks of the clock, which may be changed.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Delay between two checks of the trusted CAs.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The first delay after a failed renewal. It doubles each time …
const DELAY_MIN: Duration = Duration::from_secs(5);
/// … up to this one.
const DELAY_MAX: Duration = Duration::from_secs(600);
/// Time limit for the answer of one member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a renewal without a valid certificate.
const PREAUTH_TIMEOUT: Duration = Duration::from_secs(10);
/// Hosts that were set up together spread their renewals over this time.
const RENEW_SPREAD_DAYS: u64 = 3;
/// A member that has missed the request to renew after a CA rotation waits this long, in case the rotation is undone.
const ROTATION_DELAY_S: u64 = 120;
/// After that, all members renew their certificates within this time.
const ROTATION_SPREAD_S: u64 = 60;

/// When a certificate must be renewed, in seconds since 1970. The first of the trusted `authorities` signs new
/// certificates.
#[must_use]
pub fn renewal_due_s(certificate: &Certificate, authorities: &[Certificate]) -> u64 {
    let [a, b, ..] = certificate.key_hash();
    let share = u64::from(u16::from_be_bytes([a, b]));
    let issued_s = certificate.not_before_s() + CLOCK_SKEW_S;
    let regular_due_s = issued_s + RENEW_AFTER_DAYS * DAY_S - RENEW_SPREAD_DAYS * DAY_S * share / u64::from(u16::MAX);
    match authorities.first() {
        Some(newest) if !certificate.signed_by(newest) => {
            let rotation_due_s = newest.not_before_s()
                + CLOCK_SKEW_S
                + ROTATION_DELAY_S
                + ROTATION_SPREAD_S * share / u64::from(u16::MAX);
            regular_due_s.min(rotation_due_s)
        }
        _ => regular_due_s,
    }
}

/// Renews the certificate of a member when it is due or requested, until dropped.
pub async fn run_renewal(member: &RenewalContext, mut requests: mpsc::Receiver<RenewalReply>) {
    let mut delays = ExponentialBackoff::new(DELAY_MIN, DELAY_MAX);
    // In seconds since 1970, so that a correction of the clock ends the delay.
    let mut delay = 0..0;
    let mut next_ca_check = Instant::now() + CHECK_INTERVAL;
    loop {
        let MemberCredentials { certificate, ca_certificates, .. } = member.keyring.credentials();
        let now_s = unix_ms() / 1000;
        // A certificate that is not valid yet was signed while a clock was ahead.
        if certificate.is_valid_at(now_s) && now_s < renewal_due_s(&certificate, &ca_certificates) {
            delays.reset();
            delay = 0..0;
        } else if !certificate.is_valid_at(now_s) && member.use_spare_certificate(now_s).await {
            continue;
        } else if !delay.contains(&now_s) {
            delay = now_s..now_s + delays.next_delay().as_secs();
            let days_left = certificate.not_after_s().saturating_sub(now_s) / DAY_S;
            match member.renew_certificate().await {
                Ok(()) => tracing::info!("mesh: renewed the certificate of this host"),
                Err(why) if now_s < certificate.not_before_s() => {
                    tracing::warn!("mesh: cannot replace this host's certificate, which is not valid yet: {why}");
                }
                Err(why) if days_left < RENEW_AFTER_DAYS => {
                    tracing::warn!(
                        "mesh: cannot renew this host's certificate, which expires in {days_left} days: {why}"
                    );
                }
                Err(why) => tracing::debug!(why, "cannot renew the certificate yet"),
            }
        }
        tokio::select! {
            biased;
            Some(reply) = requests.recv() => drop(reply.send(member.renew_certificate().await)),
            () = check_delay(&member.replica, CLOCK_CHECK_INTERVAL) => {}
        }
        if Instant::now() >= next_ca_check {
            member.update_trusted_cas().await;
            next_ca_check = Instant::now() + CHECK_INTERVAL;
        }
    }
}

/// The parts of a member that its renewal uses.
pub struct RenewalContext {
    /// The Raft replica.
    pub replica: StoreReplica,
    /// The CA key manager, which signs if this host is a master.
    pub ca_keys: CaKeyManager,
    /// The credentials.
    pub keyring: Arc<Keyring>,
    pub address_book: Arc<AddressBook>,
    /// The transport between members.
    pub quic: QuicTransport,
    /// Notified when this host has new credentials.
    pub renewed: Arc<tokio::sync::Notify>,
    /// The socket, for requests without a valid certificate.
    pub endpoint: Endpoint,
}

impl RenewalContext {
    /// The leader first, then the other masters; without this host.
    fn masters(&self) -> Vec<RaftId> {
        let status = self.replica.status();
        let voters = status.voters().into_iter().flatten();
        let others = voters.filter(|id| *id != status.id && Some(*id) != status.leader);
        let mut masters: Vec<_> = status.leader.into_iter().filter(|id| *id != status.id).chain(others).collect();
        if let Some(feed) = self.replica.feed() {
            // Attached hosts spare the leader, and prefer the connection that they have.
            let feeder = status.members().find(|(_, member)| Some(member.peer) == feed.feeder).map(|(id, _)| id);
            masters.sort_by_cached_key(|id| {
                (Some(*id) != feeder, Some(*id) == status.leader, mgmt_consensus::platform::random_u64())
            });
        }
        masters
    }

    async fn ask_masters(&self, request: &CaRequest) -> Result<CaResponse, String> {
        let mut why = "no master is known".to_owned();
        for id in self.masters() {
            match request_ca(&self.replica, id, request.clone(), REQUEST_TIMEOUT).await {
                Ok(answer) => return Ok(answer),
                Err(error) => why = error,
            }
        }
        Err(why)
    }

    async fn request_certificate(&self) -> Result<JoinResult, String> {
        let credentials = self.keyring.credentials();
        if let Some(result) = self.ca_keys.issue_for_self(&credentials.key.public_key()) {
            return result.and_then(|issued| client::check_credentials(&issued, &credentials.key, None));
        }
        let request = CaRequest::Renew { public_key: HexBytes(credentials.key.public_key()), unix_ms: Some(unix_ms()) };
        let why = match self.ask_masters(&request).await {
            // The transport has proved that the sender is a master.
            Ok(CaResponse::Papers(issued)) => return client::check_credentials(&issued, &credentials.key, None),
            Ok(_) => "unexpected response type from a master".to_owned(),
            Err(why) => why,
        };
        if credentials.certificate.is_valid_at(unix_ms() / 1000) {
            return Err(why);
        }
        let addresses: Vec<SocketAddr> =
            self.address_book.known_addresses().into_values().flat_map(|entry| entry.addresses).collect();
        let joined = client::renew_expired(&self.endpoint, &addresses, &credentials, PREAUTH_TIMEOUT).await;
        joined.map_err(|error| error.to_string())
    }

    /// Makes the transport use the current credentials.
    fn apply_credentials(&self) {
        match self.quic.set_credentials(&self.keyring.credentials().transport_credentials()) {
            Ok(false) => {}
            Ok(true) => {
                self.renewed.notify_one();
                if let Err(error) = [StateFile::LocalToken, StateFile::BootstrapToken, StateFile::AgentToken]
                    .into_iter()
                    .try_for_each(|file| self.keyring.update_token(file))
                {
                    tracing::warn!("mesh: cannot update the local token, which still refers to the old CA: {error}");
                }
            }
            Err(error) => tracing::error!(%error, "mesh: cannot switch to the new certificate"),
        }
    }

    /// Updates the trusted CAs from the masters.
    async fn update_trusted_cas(&self) {
        // Masters get their CAs together with the key, from the leader.
        if self.keyring.ca().is_none()
            && let Ok(CaResponse::Authorities { authorities }) = self.ask_masters(&CaRequest::Authorities).await
        {
            let keyring = self.keyring.clone();
            let result = match member_credentials::decode_ca_certificates(&authorities) {
                Ok(certificates) => {
                    crate::credentials::ca_keys::run_blocking(move || keyring.update_trusted_cas(certificates)).await
                }
                Err(why) => Err(why),
            };
            match result {
                Ok(true) => tracing::info!("mesh: the trusted CAs have changed"),
                Ok(false) => {}
                Err(why) => tracing::warn!("mesh: rejected the CA certificates of a master: {why}"),
            }
        }
        self.apply_credentials();
    }

    /// Switches to an earlier certificate that is valid now. Returns whether there was one.
    async fn use_spare_certificate(&self, now_s: u64) -> bool {
        let keyring = self.keyring.clone();
        let result = crate::credentials::ca_keys::run_blocking(move || keyring.use_spare_certificate(now_s)).await;
        match &result {
            Ok(true) => {
                tracing::info!("mesh: the clock has changed; using this host's earlier certificate again");
                self.apply_credentials();
            }
            Ok(false) => {}
            Err(why) => tracing::warn!("mesh: cannot switch to this host's earlier certificate: {why}"),
        }
        result == Ok(true)
    }

    /// Gets a new certificate, saves it and uses it from now on.
    async fn renew_certificate(&self) -> Result<(), String> {
        let joined = self.request_certificate().await?;
        let keyring = self.keyring.clone();
        let credentials = joined.credentials;
        if !credentials.certificate.is_valid_at(unix_ms() / 1000) {
            return Err("the clocks of this host and a master differ by days: see `mgmt doctor HOST`".to_owned());
        }
        crate::credentials::ca_keys::run_blocking(move || {
            keyring.replace_certificate(credentials.certificate, credentials.ca_certificates)
        })
        .await?;
        self.apply_credentials();
        Ok(())
    }
}
