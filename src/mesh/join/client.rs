//! The join client: gets credentials from a mesh with a token, or renews expired ones.
//!
//! It trusts only a server whose certificate authority (CA) the token names. It proves that it has the token by a
//! signature that is valid on this connection only. The host's private key is created here and never leaves the host.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::platform::random_u64;

use mgmt_base::failure::Exit;
use mgmt_base::time::unix_ms;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::pki::{Certificate, KeyPair, key_hash};
use mgmt_consensus::quic::PreauthError;
use mgmt_store::command::admission_statement;

use crate::credentials::member_credentials::{MemberCredentials, decode_ca_certificates, decode_certificate};
use crate::members::own_host::OwnHost;
use crate::messages::join::{
    JoinRequest, JoinServerReply, JoinServerRequest, MemberAddresses, RejectionKind, RenewalRequest,
};
use crate::messages::{self, HexBlob, HexBytes, printable};

pub use crate::join::preauth_client::PreauthClient;

/// Time limit for one answer: a few disk syncs and an election.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The first delay after all addresses were asked without success; it doubles each time.
const DELAY_MIN: Duration = Duration::from_millis(50);
/// The longest delay.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// The same two after a member has said that it is busy. Each refusal costs it a handshake on the thread of Raft, so at
/// the usual pace, the hosts that wait would take the time that it needs to admit them.
const BUSY_DELAY_MIN: Duration = Duration::from_secs(3);
const BUSY_DELAY_MAX: Duration = Duration::from_secs(12);
/// Limit for the addresses that servers refer this host to.
const REFERRALS_MAX: usize = 64;

#[derive(Debug)]
pub struct JoinResult {
    /// The feature level of the mesh, if the master has named it.
    pub level: Option<u32>,
    /// The credentials of this host. They are not saved yet.
    pub credentials: MemberCredentials,
    /// Some of the members, masters first.
    pub members: Vec<MemberAddresses>,
    /// The labels of the token, if this host was a member already.
    pub labels: BTreeMap<String, String>,
}

/// Why this host could not join.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// A member has refused; a retry does not help.
    #[error("{why}")]
    Refused {
        /// The reason, for programs.
        kind: RejectionKind,
        /// The reason, with what to do.
        why: String,
    },
    /// The time limit is over.
    #[error("no member admitted this host within {:.0} s: {}", .timeout.as_secs_f64(), describe_attempts(.attempts))]
    Timeout {
        /// The time limit.
        timeout: Duration,
        /// The addresses that were asked, with the last result of each.
        attempts: BTreeMap<SocketAddr, String>,
    },
    /// There is no address to ask.
    #[error("no member address is known: specify one with --seeds")]
    NoSeeds,
    /// A member has sent invalid credentials.
    #[error("the member at {address} sent invalid credentials: {why}")]
    InvalidCredentials {
        address: SocketAddr,
        /// What is wrong with the credentials.
        why: String,
    },
}

impl JoinError {
    /// Whether the token is expired, revoked or used up.
    pub(crate) const fn needs_new_token(&self) -> bool {
        matches!(
            self,
            Self::Refused { kind: RejectionKind::Expired | RejectionKind::NoToken | RejectionKind::UsedUp, .. }
        )
    }

    /// The exit code of a command that fails in this way.
    #[must_use]
    pub const fn exit(&self) -> Exit {
        match self {
            Self::Refused { kind: RejectionKind::Level | RejectionKind::ProbeLevel, .. } => Exit::Outdated,
            Self::Refused { .. } | Self::NoSeeds => Exit::NotAllowed,
            Self::Timeout { .. } | Self::InvalidCredentials { .. } => Exit::TryAgain,
        }
    }
}

fn describe_attempts(attempts: &BTreeMap<SocketAddr, String>) -> String {
    let parts: Vec<String> = attempts.iter().map(|(address, why)| format!("{address}: {why}")).collect();
    match attempts.keys().next() {
        None => "no member was reachable".to_owned(),
        Some(first) => format!("{}; `mgmt doctor {first}` checks firewall, MTU and clocks", parts.join("; ")),
    }
}

/// Joins with a token and the key of this host. Asks the seeds and the members that they name, until one admits this
/// host or refuses it for good, or until the time limit is over.
///
/// # Errors
/// [`JoinError`].
pub async fn join(
    client: &impl PreauthClient,
    seeds: &[SocketAddr],
    token: &JoinToken,
    (host, key): (&OwnHost, &KeyPair),
    timeout: Duration,
) -> Result<JoinResult, JoinError> {
    send_join_request(client, seeds, token, &join_request(token, host, key), key, timeout).await
}

/// Asks what a token does for a host that has a membership to lose. A member with this key gets new credentials, with
/// the role of the token if that is higher. `None`: the host would be admitted as a new peer; the token is still unused.
///
/// # Errors
/// [`JoinError`].
pub async fn try_token(
    client: &impl PreauthClient,
    seeds: &[SocketAddr],
    token: &JoinToken,
    (host, key): (&OwnHost, &KeyPair),
    timeout: Duration,
) -> Result<Option<JoinResult>, JoinError> {
    let (level_min, level_max, probe_level) = (u32::MAX, u32::MAX, Some(host.versions.max));
    let request = JoinRequest { level_min, level_max, probe_level, ..join_request(token, host, key) };
    match send_join_request(client, seeds, token, &request, key, timeout).await {
        Err(JoinError::Refused { kind: RejectionKind::Level, .. }) => Ok(None),
        result => result.map(Some),
    }
}

fn join_request(token: &JoinToken, host: &OwnHost, key: &KeyPair) -> JoinRequest {
    let admission = admission_statement(&host.name, host.peer, &key_hash(&key.public_key()));
    JoinRequest {
        token: token.id.clone(),
        cluster: token.cluster.into(),
        host: host.name.to_string(),
        peer: host.peer.into(),
        public_key: HexBytes(key.public_key()),
        replace: true,
        zone: host.zone.iter().map(ToString::to_string).collect(),
        level_min: host.versions.min,
        level_max: host.versions.max,
        admission: Some(HexBytes(token.sign(&admission))),
        unix_ms: Some(unix_ms()),
        probe_level: None,
    }
}

async fn send_join_request(
    client: &impl PreauthClient,
    seeds: &[SocketAddr],
    token: &JoinToken,
    request: &JoinRequest,
    key: &KeyPair,
    timeout: Duration,
) -> Result<JoinResult, JoinError> {
    let make_request = |keying_material: &[u8; 32]| {
        request.sign(keying_material, |message| token.sign(message)).map(JoinServerRequest::Join)?.write()
    };
    ask_members(client, seeds, &[token.authority_key_hash], &make_request, timeout, |issued| {
        let joined = check_credentials(issued, key, Some(&[token.authority_key_hash]))?;
        let claims = joined.credentials.claims().map_err(|error| error.to_string())?;
        let is_own = (claims.cluster, claims.peer, claims.host.as_str())
            == (token.cluster, request.peer.into(), request.host.as_str());
        if is_own { Ok(joined) } else { Err(format!("they belong to {} in cluster {}", claims.host, claims.cluster)) }
    })
    .await
}

/// Renews an expired certificate. Needs no token, only the key and a registry entry of this host.
///
/// # Errors
/// [`JoinError`].
pub async fn renew_expired(
    client: &impl PreauthClient,
    members: &[SocketAddr],
    credentials: &MemberCredentials,
    timeout: Duration,
) -> Result<JoinResult, JoinError> {
    let old_claims = credentials
        .claims()
        .map_err(|error| JoinError::Refused { kind: RejectionKind::Malformed, why: error.to_string() })?;
    let request = RenewalRequest {
        cluster: old_claims.cluster.into(),
        certificate: HexBlob(credentials.certificate.der().to_vec()),
    };
    let make_request = |keying_material: &[u8; 32]| {
        request.sign(keying_material, |message| credentials.key.sign(message)).map(JoinServerRequest::Renew)?.write()
    };
    let trusted_ca_hashes: Vec<[u8; 32]> = credentials.ca_certificates.iter().map(Certificate::key_hash).collect();
    ask_members(client, members, &trusted_ca_hashes, &make_request, timeout, |issued| {
        let joined = check_credentials(issued, &credentials.key, Some(&trusted_ca_hashes))?;
        let claims = joined.credentials.claims().map_err(|error| error.to_string())?;
        let is_own =
            (claims.cluster, claims.peer, &claims.host) == (old_claims.cluster, old_claims.peer, &old_claims.host);
        if is_own { Ok(joined) } else { Err(format!("they belong to {} in cluster {}", claims.host, claims.cluster)) }
    })
    .await
}

/// The result of asking one address.
enum MemberAnswer {
    Joined(Box<JoinResult>),
    Referral(Vec<SocketAddr>),
    Busy,
    Failed(String),
}

async fn ask_members(
    client: &impl PreauthClient,
    seeds: &[SocketAddr],
    trusted_ca_hashes: &[[u8; 32]],
    make_request: &(impl Fn(&[u8; 32]) -> Result<Bytes, messages::MessageError> + Sync),
    timeout: Duration,
    check: impl Fn(&crate::messages::join::IssuedCredentials) -> Result<JoinResult, String>,
) -> Result<JoinResult, JoinError> {
    if seeds.is_empty() {
        return Err(JoinError::NoSeeds);
    }
    let deadline = tokio::time::Instant::now() + timeout;
    let mut attempts = BTreeMap::new();
    let mut delay = DELAY_MIN;
    loop {
        // A stack, last seed first. Addresses that a seed names are asked before the next seed, because those hosts can
        // sign.
        let mut pending: Vec<SocketAddr> = seeds.iter().rev().copied().collect();
        let (mut referral_count, mut delays) = (0, (DELAY_MIN, DELAY_MAX));
        let mut asked = std::collections::BTreeSet::new();
        while let Some(address) = pending.pop() {
            let remaining = deadline.saturating_duration_since(tokio::time::Instant::now());
            if remaining.is_zero() || !asked.insert(address) {
                continue;
            }
            match ask_member(client, address, trusted_ca_hashes, make_request, remaining.min(ANSWER_TIMEOUT), &check)
                .await?
            {
                MemberAnswer::Joined(joined) => return Ok(*joined),
                MemberAnswer::Referral(referrals) => {
                    attempts.insert(address, "it is not a master, and redirected to other members".to_owned());
                    for referral in referrals.into_iter().rev().filter(|referral| !asked.contains(referral)) {
                        referral_count += 1;
                        if referral_count <= REFERRALS_MAX {
                            pending.push(referral);
                        }
                    }
                }
                MemberAnswer::Busy => {
                    attempts.insert(address, "it is busy with the requests of other hosts".to_owned());
                    delays = (BUSY_DELAY_MIN, BUSY_DELAY_MAX);
                }
                MemberAnswer::Failed(why) => {
                    attempts.insert(address, why);
                }
            }
        }
        delay = delay.clamp(delays.0, delays.1);
        if deadline <= tokio::time::Instant::now() + delay {
            return Err(JoinError::Timeout { timeout, attempts });
        }
        // Hosts that have started together must not come back together.
        tokio::time::sleep(delay.mul_f64(0.5 + (random_u64() % 1000) as f64 / 2000.0)).await;
        delay *= 2;
    }
}

async fn ask_member(
    client: &impl PreauthClient,
    address: SocketAddr,
    trusted_ca_hashes: &[[u8; 32]],
    make_request: &(impl Fn(&[u8; 32]) -> Result<Bytes, messages::MessageError> + Sync),
    limit: Duration,
    check: &impl Fn(&crate::messages::join::IssuedCredentials) -> Result<JoinResult, String>,
) -> Result<MemberAnswer, JoinError> {
    let mut why = String::new();
    for ca_hash in trusted_ca_hashes {
        let message = |keying_material: &[u8; 32]| {
            make_request(keying_material).unwrap_or_else(|error| {
                tracing::error!(%error, "mesh: cannot encode the join request");
                Bytes::new()
            })
        };
        match client.request(address, *ca_hash, message, limit).await {
            Ok(answer) => return interpret_answer(address, &answer, check),
            Err(PreauthError::Busy(_)) => return Ok(MemberAnswer::Busy),
            Err(error) => why = error.to_string(),
        }
    }
    Ok(MemberAnswer::Failed(why))
}

fn interpret_answer(
    address: SocketAddr,
    answer: &[u8],
    check: &impl Fn(&crate::messages::join::IssuedCredentials) -> Result<JoinResult, String>,
) -> Result<MemberAnswer, JoinError> {
    match JoinServerReply::read(answer) {
        Ok(JoinServerReply::Joined(issued)) => match check(&issued) {
            Ok(joined) => Ok(MemberAnswer::Joined(Box::new(joined))),
            Err(why) => Err(JoinError::InvalidCredentials { address, why }),
        },
        Ok(JoinServerReply::Elsewhere { addresses }) => Ok(MemberAnswer::Referral(addresses)),
        Ok(JoinServerReply::Refused { why, kind: RejectionKind::TryAgain | RejectionKind::Slow }) => {
            Ok(MemberAnswer::Failed(printable(&why)))
        }
        Ok(JoinServerReply::Refused { why, kind }) => Err(JoinError::Refused { kind, why: printable(&why) }),
        Ok(JoinServerReply::Who(_)) => Ok(MemberAnswer::Failed("unexpected response type".to_owned())),
        Err(error) => Ok(MemberAnswer::Failed(error.to_string())),
    }
}

/// Checks received credentials for the owner of this key. A CA with one of the key hashes in `trusted_ca_hashes` must
/// have signed the certificate, because any member may have sent it; `None` if the sender is known to be a master.
pub(super) fn check_credentials(
    issued: &crate::messages::join::IssuedCredentials,
    key: &KeyPair,
    trusted_ca_hashes: Option<&[[u8; 32]]>,
) -> Result<JoinResult, String> {
    let certificate = decode_certificate(&issued.certificate)?;
    let authorities = decode_ca_certificates(&issued.authorities)?;
    if *certificate.public_key() != key.public_key() {
        return Err("they belong to another key".to_owned());
    }
    let cluster = certificate.claims().map_err(|error| error.to_string())?.cluster;
    if authorities.iter().any(|authority| authority.ca_cluster() != Ok(cluster)) {
        return Err("one of the CAs belongs to another cluster".to_owned());
    }
    let is_trusted = |hash: [u8; 32]| trusted_ca_hashes.is_none_or(|hashes| hashes.contains(&hash));
    // A new CA also counts if a known one has cross-signed it.
    let is_cross_signed = |hash: [u8; 32]| {
        let cross_certificates = authorities.iter().filter(|ca| ca.key_hash() == hash);
        let mut pairs = cross_certificates.flat_map(|ca| authorities.iter().map(move |signer| (ca, signer)));
        pairs.any(|(ca, signer)| is_trusted(signer.key_hash()) && ca.signed_by(signer))
    };
    let is_accepted =
        |authority: &&Certificate| is_trusted(authority.key_hash()) || is_cross_signed(authority.key_hash());
    if !authorities.iter().filter(is_accepted).any(|authority| certificate.signed_by(authority)) {
        return Err("the certificate is not signed by a CA that this host trusts".to_owned());
    }
    let credentials = MemberCredentials { key: key.clone(), certificate, ca_certificates: authorities };
    Ok(JoinResult { credentials, members: issued.members.clone(), level: issued.level, labels: issued.labels.clone() })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Counts its requests.
    struct FailingMember(fn(SocketAddr) -> PreauthError, AtomicUsize);

    impl PreauthClient for FailingMember {
        async fn request(
            &self,
            address: SocketAddr,
            _: [u8; 32],
            _: impl FnOnce(&[u8; 32]) -> Bytes + Send,
            _: Duration,
        ) -> Result<Bytes, PreauthError> {
            self.1.fetch_add(1, Ordering::Relaxed);
            Err(self.0(address))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_member_is_asked_less_often_than_one_that_is_starting() {
        let requests = async |error| {
            let (member, seeds) = (FailingMember(error, AtomicUsize::new(0)), ["192.0.2.1:6468".parse().unwrap()]);
            let time = Duration::from_secs(30);
            ask_members(&member, &seeds, &[[0; 32]], &|_| Ok(Bytes::new()), time, |_| unreachable!())
                .await
                .unwrap_err();
            member.1.into_inner()
        };
        assert!((4..=6).contains(&requests(PreauthError::Busy).await));
        assert!(requests(PreauthError::NoAnswer).await > 15);
    }
}
