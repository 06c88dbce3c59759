//! Finds out why this host cannot talk to another one, and checks this host itself.
//!
//! [`try_connection`] tries a connection, within a time limit and without changes on either side. [`diagnose`] turns
//! the observations into findings.

mod latency;
mod members;
mod own;

use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use tokio::net::UdpSocket;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::release::OutdatedHost;
use mgmt_base::time::{rough_duration, unix_ms};
use mgmt_consensus::ClusterId;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::pki::{Certificate, KeyPair};
use mgmt_consensus::quic::{Endpoint, PreauthError, PreauthProtocol, QuicOptions, ServerPin};

use crate::credentials::host_key::peer_id_of_key;
use crate::credentials::member_credentials::MemberCredentials;
use crate::members::member_health::CLOCK_SKEW_MS_MAX;
use crate::messages::HexBytes;
use crate::messages::join::{JoinRequest, JoinServerReply, JoinServerRequest, MemberInfo, RejectionKind};

pub use latency::{check_latencies, excessive_latency};
pub use members::check_members;
pub use own::check_own_host;

/// Time limit for a request. Answers take milliseconds; lost packets are repeated after 0.1, 0.3 and 0.7 s.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The wait for an answer after each small packet. A member answers only one such packet in 20 ms, whoever has sent it.
/// So the first waits are short, for hosts that probe together. The others make up for losses.
const PROBE_WAITS_MS: [u64; 4] = [30, 60, 450, 960];
/// Size of a packet that any network carries.
const PROBE_BYTES: usize = 100;

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The name of the check: one word.
    pub check: &'static str,
    /// Whether the result is good.
    pub ok: bool,
    /// The observation.
    pub found: String,
    /// What to do about it. A good result with a remedy is a warning.
    pub remedy: Option<String>,
}

impl Finding {
    /// A check that found nothing to do.
    pub fn good(check: &'static str, found: impl Into<String>) -> Self {
        Self { check, ok: true, found: found.into(), remedy: None }
    }

    /// A check that found a risk.
    pub fn warning(check: &'static str, found: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { ok: true, ..Self::bad(check, found, remedy) }
    }

    /// A check that found a fault.
    pub fn bad(check: &'static str, found: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { check, ok: false, found: found.into(), remedy: Some(remedy.into()) }
    }
}

/// The answer to a small packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeResult {
    /// A packet came back, so the network path works.
    Answered,
    /// The other system reports that no program uses the port.
    Closed,
    NoAnswer,
}

/// The result of a connection attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionResult {
    /// A member has answered.
    Answered {
        /// Information that the member sent about itself.
        who: Box<MemberInfo>,
        /// The key hashes of the certificates it has shown, its own first.
        chain: Vec<[u8; 32]>,
        /// When its certificate expires, in seconds since 1970.
        expires_s: Option<u64>,
        /// Half of the round-trip time.
        latency_ms: u64,
        /// This host's clock when the answer arrived.
        now_ms: u64,
    },
    /// The handshake has failed; with the answer to a small packet.
    NoHandshake(ProbeResult),
    /// The other side has answered, but not as expected.
    UnexpectedAnswer(String),
    /// This host cannot even try.
    CannotSend(String),
}

/// The cluster and the CAs that this host or a token trusts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrustedCluster {
    pub cluster: Option<ClusterId>,
    /// The key hashes of the CAs.
    pub ca_hashes: Vec<[u8; 32]>,
    /// The source: this host, or the token. For messages.
    pub source: &'static str,
}

impl TrustedCluster {
    /// From the credentials of a member.
    #[must_use]
    pub fn of_member(credentials: &MemberCredentials) -> Self {
        let cluster = credentials.claims().ok().map(|claims| claims.cluster);
        let ca_hashes = credentials.ca_certificates.iter().map(Certificate::key_hash).collect();
        Self { cluster, ca_hashes, source: "this host" }
    }

    /// From a token.
    #[must_use]
    pub fn of_token(token: &JoinToken) -> Self {
        Self { cluster: Some(token.cluster), ca_hashes: vec![token.authority_key_hash], source: "the token" }
    }
}

/// Turns an observation into findings with remedies.
#[must_use]
pub fn diagnose(address: SocketAddr, result: &ConnectionResult, trusted: &TrustedCluster) -> Vec<Finding> {
    let port = address.port();
    match result {
        ConnectionResult::NoHandshake(ProbeResult::NoAnswer) => vec![Finding::bad(
            "network",
            format!("no answer from {address}: UDP is blocked, or the host is down"),
            format!("allow UDP port {port} in both directions, and check that mgmt runs there: mgmt status"),
        )],
        ConnectionResult::NoHandshake(ProbeResult::Closed) => vec![Finding::bad(
            "network",
            format!("{} is reachable, but nothing is listening on UDP port {port}", address.ip()),
            "start mgmt there, or use the port that mgmt status shows there".to_owned(),
        )],
        ConnectionResult::NoHandshake(ProbeResult::Answered) => vec![
            Finding::good("network", format!("{address} answers small packets")),
            Finding::bad(
                "mtu",
                "packets of 1,200 bytes are lost".to_owned(),
                "raise the MTU of the links or tunnels between the two hosts to 1,280 or more".to_owned(),
            ),
        ],
        ConnectionResult::UnexpectedAnswer(why) => vec![Finding::bad(
            "mesh",
            format!("{address} answers, but not like a mesh member: {why}"),
            "check mgmt status there".to_owned(),
        )],
        ConnectionResult::CannotSend(why) => vec![Finding::bad(
            "network",
            format!("cannot send to {address}: {why}"),
            "check the routes of this host: ip route".to_owned(),
        )],
        ConnectionResult::Answered { who: member, chain, expires_s, latency_ms, now_ms } => {
            let mut findings = vec![Finding::good(
                "network",
                format!("{address} answered in {} ms: {} with mgmt {}", 2 * latency_ms, member.host, member.version),
            )];
            findings.extend(OutdatedHost::parse(&member.host, &member.version).as_ref().map(outdated_finding));
            findings.push(ca_finding(member, chain, trusted));
            findings.push(clock_finding(member.unix_ms.saturating_sub(*latency_ms), *now_ms, &member.host));
            if let Some(expires_s) = expires_s.filter(|expires_s| expires_s.saturating_mul(1000) < *now_ms) {
                findings.push(Finding::bad(
                    "certificate",
                    format!(
                        "the certificate of {} expired {} days ago",
                        member.host,
                        (now_ms / 1000 - expires_s) / 86_400
                    ),
                    "run mgmt doctor on that host; if this host's clock is wrong, correct the clock".to_owned(),
                ));
            }
            findings
        }
    }
}

/// The finding about a host whose release is no longer supported.
#[must_use]
pub fn outdated_finding(host: &OutdatedHost) -> Finding {
    Finding::bad("version", host.to_string(), "deploys and `mgmt enroll` are refused until then")
}

fn ca_finding(member: &MemberInfo, chain: &[[u8; 32]], trusted: &TrustedCluster) -> Finding {
    let (other_cluster, source) = (ClusterId::from(member.cluster), trusted.source);
    let is_trusted = chain.iter().any(|hash| trusted.ca_hashes.contains(hash));
    match trusted.cluster {
        None => Finding::good(
            "authority",
            format!("{} is in cluster {other_cluster}; this host is not in a mesh", member.host),
        ),
        Some(trusted_cluster) if trusted_cluster != other_cluster => Finding::bad(
            "authority",
            format!(
                "{} is in cluster {other_cluster}, but {source} belongs to cluster {trusted_cluster}: clusters cannot \
                 merge",
                member.host
            ),
            format!("move one host to the other mesh (see mgmt join --help), or use a host other than {}", member.host),
        ),
        Some(_) if is_trusted => Finding::good("authority", format!("{} and {source} trust the same CA", member.host)),
        Some(_) => Finding::bad(
            "authority",
            format!("{} claims to be in the same cluster, but {source} does not trust its CA", member.host),
            "create a new token there and join again; if the CA was not rotated, the host may be an impostor"
                .to_owned(),
        ),
    }
}

fn clock_finding(other_ms: u64, own_ms: u64, host: &str) -> Finding {
    let difference_ms = other_ms.abs_diff(own_ms);
    let difference_s = Duration::from_millis(difference_ms).as_secs_f64();
    if difference_ms <= CLOCK_SKEW_MS_MAX {
        return Finding::good("clock", format!("the clocks differ by {difference_s:.1} s"));
    }
    let direction = if other_ms > own_ms { "ahead of" } else { "behind" };
    let found = format!("the clock of {host} is {} {direction} this host's", rough_duration(difference_ms));
    Finding::bad(
        "clock",
        found,
        "use NTP on both hosts: timedatectl set-ntp true; tokens and certificates need accurate clocks",
    )
}

/// Tries to connect to another host. Sends no token, and changes nothing there.
pub async fn try_connection(address: SocketAddr) -> ConnectionResult {
    let local_address: SocketAddr = if address.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let endpoint = match Endpoint::bind(QuicOptions::lan(local_address)) {
        Ok(endpoint) => endpoint,
        Err(error) => return ConnectionResult::CannotSend(error.to_string()),
    };
    // At the same time, to keep the total time short.
    let (result, probe) = tokio::join!(request_member_info(&endpoint, address), probe_network(address));
    endpoint.close().await;
    match result {
        Ok(result) => result,
        Err(PreauthError::NoAnswer(_)) => ConnectionResult::NoHandshake(probe),
        Err(PreauthError::CannotSend(_, why)) => ConnectionResult::CannotSend(why),
        Err(error) => ConnectionResult::UnexpectedAnswer(error.to_string()),
    }
}

async fn request_member_info(endpoint: &Endpoint, address: SocketAddr) -> Result<ConnectionResult, PreauthError> {
    let start = tokio::time::Instant::now();
    let request = JoinServerRequest::Who.write().map_err(|e| PreauthError::CannotSend(address, e.to_string()))?;
    let response = endpoint
        .send_preauth_request(address, PreauthProtocol::Join, ServerPin::AnyServer, |_| request, REQUEST_TIMEOUT)
        .await?;
    let latency_ms = u64::try_from(start.elapsed().as_millis() / 2).unwrap_or(u64::MAX);
    let certificates: Vec<_> =
        response.chain.iter().filter_map(|der| Certificate::from_der(der.clone()).ok()).collect();
    Ok(match JoinServerReply::read(&response.answer) {
        Ok(JoinServerReply::Who(member)) => ConnectionResult::Answered {
            who: Box::new(member),
            chain: certificates.iter().map(Certificate::key_hash).collect(),
            expires_s: certificates.first().map(Certificate::not_after_s),
            latency_ms,
            now_ms: unix_ms(),
        },
        Ok(_) => ConnectionResult::UnexpectedAnswer("unexpected response type".to_owned()),
        Err(error) => ConnectionResult::UnexpectedAnswer(error.to_string()),
    })
}

/// Sends a small packet of an unknown connection. A member answers that it does not know the connection. A real
/// handshake cannot be used for this, because its packets must have at least 1,200 bytes.
pub async fn probe_network(address: SocketAddr) -> ProbeResult {
    let local_address: SocketAddr = if address.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let Ok(socket) = UdpSocket::bind(local_address).await else { return ProbeResult::NoAnswer };
    if socket.connect(address).await.is_err() {
        return ProbeResult::NoAnswer;
    }
    // The form of a packet within a connection (RFC 9000, section 17.3).
    let mut packet = [0xA5; PROBE_BYTES];
    packet[0] = 0x40;
    let mut buffer = [0_u8; 64];
    for wait_ms in PROBE_WAITS_MS {
        if let Err(error) = socket.send(&packet).await {
            return if error.kind() == std::io::ErrorKind::ConnectionRefused {
                ProbeResult::Closed
            } else {
                ProbeResult::NoAnswer
            };
        }
        match tokio::time::timeout(Duration::from_millis(wait_ms), socket.recv(&mut buffer)).await {
            Ok(Ok(_)) => return ProbeResult::Answered,
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => return ProbeResult::Closed,
            Ok(Err(_)) => return ProbeResult::NoAnswer,
            Err(_) => {}
        }
    }
    ProbeResult::NoAnswer
}

/// Whether a member accepts a token. The token is not used up: the request has an unsupported feature level, so it is
/// always rejected, but problems of the token are reported first.
pub async fn check_token(address: SocketAddr, token: &JoinToken, member: &str) -> Finding {
    match token_rejection(address, token, member).await {
        Ok((RejectionKind::Level, _)) => Finding::good("token", format!("{member} accepts the token")),
        Ok((RejectionKind::Expired, _)) => {
            Finding::bad("token", "the token has expired", "create a new token on an admin: mgmt token create")
        }
        Ok((RejectionKind::UsedUp, _)) => {
            Finding::bad("token", "the token has no uses left", "create a new token on an admin: mgmt token create")
        }
        Ok((RejectionKind::NoToken, _)) => Finding::bad(
            "token",
            "the token was revoked, or expired long ago",
            "create a new token on an admin: mgmt token create",
        ),
        Ok((RejectionKind::Signature, _)) => {
            Finding::bad("token", "the token was altered", "copy the token again from its source")
        }
        Ok((RejectionKind::OtherHost, _)) => {
            Finding::good("token", "the token is for one host only; only that host can learn whether it has expired")
        }
        Ok((_, why)) => {
            Finding::bad("token", format!("the token was rejected: {}", Escaped(&why)), "try again in a minute")
        }
        Err(why) => Finding::bad("token", format!("cannot check the token: {why}"), "check mgmt status there"),
    }
}

async fn token_rejection(
    address: SocketAddr,
    token: &JoinToken,
    member: &str,
) -> Result<(RejectionKind, String), String> {
    let local_address: SocketAddr = if address.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let endpoint = Endpoint::bind(QuicOptions::lan(local_address)).map_err(|e| e.to_string())?;
    let key = KeyPair::generate().map_err(|e| e.to_string())?;
    let request = JoinRequest {
        token: token.id.clone(),
        cluster: token.cluster.into(),
        host: member.to_owned(),
        peer: peer_id_of_key(&key).into(),
        public_key: HexBytes(key.public_key()),
        replace: false,
        zone: Vec::new(),
        level_min: u32::MAX,
        level_max: u32::MAX,
        admission: None,
        unix_ms: None,
        probe_level: None,
    };
    let make_request = |keying_material: &[u8; 32]| {
        let signed = request.sign(keying_material, |message| token.sign(message)).map(JoinServerRequest::Join);
        // An empty message is rejected, which is an answer, too.
        signed.and_then(JoinServerRequest::write).unwrap_or_default()
    };
    let response = endpoint
        .send_preauth_request(
            address,
            PreauthProtocol::Join,
            ServerPin::Authority(token.authority_key_hash),
            make_request,
            REQUEST_TIMEOUT,
        )
        .await;
    endpoint.close().await;
    match JoinServerReply::read(&response.map_err(|e| e.to_string())?.answer).map_err(|e| e.to_string())? {
        JoinServerReply::Refused { kind, why } => Ok((kind, why)),
        JoinServerReply::Elsewhere { .. } => {
            Err("this member is not a master and cannot check tokens: ask a master".to_owned())
        }
        _ => Err("unexpected response type".to_owned()),
    }
}

#[cfg(test)]
mod tests;
