//! Decides which hosts are admitted, from the request and the store. No clock, disk or network.

use mgmt_base::release::OutdatedHost;
use mgmt_consensus::pki::{Certificate, CertificateClaims, DAY_S, GRACE_DAYS, key_hash};
use mgmt_consensus::{ClusterId, PeerId};
use mgmt_store::model::outcome::{Clash, Quota};
use mgmt_store::model::record::{FeatureLevels, TokenRecord};
use mgmt_store::{CommandError, HostName, Keyspace, PeerRole, StoreCallError};

use crate::credentials::claims::{JoinRejection, registered_claims};
use crate::members::versions;
use crate::messages::join::{JoinRequest, JoinServerReply, RejectionKind, SignedRequest};
use crate::messages::printable;

/// What this member knows when a request arrives.
#[derive(Debug, Clone)]
pub struct JoinServerFacts {
    /// Milliseconds since 1970.
    pub unix_ms: u64,
    /// The current masters.
    pub masters: Vec<PeerId>,
    /// All members of the Raft group.
    pub members: Vec<PeerId>,
    /// The request comes from the machine that has the local token.
    pub is_local: bool,
}

/// The decision on a join request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdmissionDecision {
    /// The host is a member already, with the same key: its last answer was lost. It gets a new certificate.
    AlreadyMember {
        host: HostName,
        /// Its role in the registry.
        role: PeerRole,
    },
    /// The host is admitted, or a member gets a higher role.
    Admit {
        host: HostName,
        /// The role that the token grants.
        role: PeerRole,
    },
}

/// Decides on a join request. `keying_material` belongs to its connection.
///
/// # Errors
/// The reason why the host is rejected.
pub fn decide_admission(
    keyspace: &Keyspace,
    (cluster, facts): (ClusterId, &JoinServerFacts),
    request: &JoinRequest,
    signed: &SignedRequest,
    keying_material: &[u8; 32],
) -> Result<AdmissionDecision, JoinRejection> {
    check_cluster(cluster, ClusterId::from(request.cluster), "the token is for")?;
    let host = HostName::parse(&request.host).map_err(|error| (RejectionKind::Malformed, error.to_string()))?;
    let id = printable(&request.token);
    let Some((_, token)) = keyspace.tokens().find(|(name, _)| *name == request.token) else {
        let why = format!(
            "there is no token {id}: it was revoked, or expired long ago; create a new token with `mgmt token create` \
             on an admin"
        );
        return Err((RejectionKind::NoToken, why));
    };
    if !signed.verify_join(&token.public_key, keying_material) {
        let why = format!(
            "the signature does not match token {id} and this connection: the token was altered, or another host \
             replayed an old message; copy the token again, then join again"
        );
        return Err((RejectionKind::Signature, why));
    }
    // From here on the host has proved that it knows the secret, so the answers may tell more.
    let usable = check_token((&id, &token), &host, facts, keyspace.now_ms());
    let (role, replace) = (token.role, token.replace);
    let peer = PeerId::from(request.peer);
    match keyspace.peer(&host).filter(|member| member.peer == peer) {
        Some(member) if member.key_hash != key_hash(&request.public_key.0) => {
            let why =
                format!("peer {peer} of {host} is a member with another key: run `mgmt cluster remove {host}` first");
            return Err((RejectionKind::HostTaken, why));
        }
        Some(member) if role > member.role => {
            return usable.map(|()| AdmissionDecision::Admit { host, role });
        }
        // It may be a clone, and then needs a key of its own. The mesh would end with the log of its only master.
        Some(_) if request.probe_level.is_some() && replace && usable.is_ok() && facts.masters != [peer] => {}
        // Public keys are no secret, but only its owner can use a certificate for one.
        Some(member) => return Ok(AdmissionDecision::AlreadyMember { host, role: member.role }),
        None if keyspace.host_of(peer).is_some() => {
            return Err((RejectionKind::HostTaken, other_name_message(&host)));
        }
        // A reinstalled seed presents the spent bootstrap token, and an ordinary new token would not admit it either.
        None if keyspace.peer(&host).is_some() && !replace => {
            usable.map_err(|(kind, why)| (kind, format!("{why}. However, {}", name_taken_message(&host))))?;
        }
        None => usable?,
    }
    let check_level = |kind, levels: FeatureLevels| {
        let outdated = versions::version_by_levels(levels).and_then(|it| OutdatedHost::parse(host.as_str(), it));
        match (outdated, keyspace.feature_level()) {
            (Some(outdated), _) => Err((kind, outdated.to_string())),
            (None, level) if levels.includes(level) => Ok(()),
            (None, level) => Err((kind, versions::level_rejection_message(host.as_str(), level, levels))),
        }
    };
    if let Some(max) = request.probe_level {
        check_level(RejectionKind::ProbeLevel, FeatureLevels { min: 0, max })?;
        check_place(keyspace, &host, &token)?;
    }
    // The doctor and `mgmt join` test a token with this level, which must not use it up.
    if request.level_min == u32::MAX {
        return Err((RejectionKind::Level, format!("{host} only tested its token, which is valid")));
    }
    check_level(RejectionKind::Level, supported_levels(request))?;
    check_place(keyspace, &host, &token)?;
    Ok(AdmissionDecision::Admit { host, role })
}

/// Checks that this host may use the token now.
fn check_token(
    (id, token): (&str, &TokenRecord),
    host: &HostName,
    facts: &JoinServerFacts,
    store_ms: u64,
) -> Result<(), JoinRejection> {
    if let Some(only_host) = token.host.as_ref().filter(|only_host| *only_host != host) {
        let why = format!(
            "token {id} is for host {only_host}, not for {host}: run with `--hostname {only_host}`, or create a new \
             token with `mgmt token create --host {host}` on an admin"
        );
        return Err((RejectionKind::OtherHost, why));
    }
    // Only the local token has no limit of uses.
    if token.uses.is_none() && !facts.is_local {
        let why =
            format!("token {id} is the local token of another machine: create one with `mgmt token create` there");
        return Err((RejectionKind::OtherHost, why));
    }
    // The store's clock only advances with writes.
    if store_ms.max(facts.unix_ms) >= token.expires_ms {
        return Err((RejectionKind::Expired, expired_message(id)));
    }
    if token.uses.is_some_and(|uses| token.used >= uses) {
        let why = format!("token {id} has no uses left: create a new token with `mgmt token create` on an admin");
        return Err((RejectionKind::UsedUp, why));
    }
    Ok(())
}

/// Checks that the name is available.
fn check_place(keyspace: &Keyspace, host: &HostName, token: &TokenRecord) -> Result<(), JoinRejection> {
    if keyspace.peer(host).is_none() {
        return Ok(());
    }
    if !token.replace {
        return Err((RejectionKind::HostTaken, name_taken_message(host)));
    }
    let has_other_admin = keyspace.peers().any(|(name, other)| name != *host && other.role >= PeerRole::Admin);
    if token.role < PeerRole::Admin && !has_other_admin {
        return Err((RejectionKind::HostTaken, last_admin_message(host)));
    }
    Ok(())
}

/// Decides whether an expired certificate is renewed, and returns the claims of the new one.
///
/// # Errors
/// The reason why it is not renewed.
pub fn decide_renewal(
    keyspace: &Keyspace,
    cluster: ClusterId,
    (certificate, trusted_cas): (&Certificate, &[Certificate]),
    signed: &SignedRequest,
    keying_material: &[u8; 32],
    now_s: u64,
) -> Result<CertificateClaims, JoinRejection> {
    let foreign = |why: String| (RejectionKind::Unknown, why);
    let claims = certificate.claims().map_err(|error| foreign(error.to_string()))?;
    check_cluster(cluster, claims.cluster, "the certificate is for")?;
    if !trusted_cas.iter().any(|authority| certificate.signed_by(authority)) {
        return Err(foreign("the certificate is not signed by this cluster's CA: join with a token".to_owned()));
    }
    if !signed.verify_renewal(certificate.public_key(), keying_material) {
        let why = "the signature does not match the certificate and this connection".to_owned();
        return Err((RejectionKind::Signature, why));
    }
    if now_s > certificate.not_after_s() + GRACE_DAYS * DAY_S {
        let why = format!("the certificate expired more than {GRACE_DAYS} days ago: join again with a token");
        return Err((RejectionKind::Expired, why));
    }
    let registered = registered_claims(keyspace, (cluster, claims.peer, &claims.host), certificate.public_key())?;
    // The registry may lower the role of the old certificate, but never raise it.
    Ok(CertificateClaims { role: claims.role.min(registered.role), ..registered })
}

fn check_cluster(own_cluster: ClusterId, other_cluster: ClusterId, subject: &str) -> Result<(), JoinRejection> {
    if own_cluster == other_cluster {
        return Ok(());
    }
    let why = format!(
        "this is cluster {own_cluster}, but {subject} cluster {other_cluster}: clusters cannot merge; use that \
         cluster's addresses, or a token for this cluster"
    );
    Err((RejectionKind::OtherCluster, why))
}

fn expired_message(id: &str) -> String {
    format!("token {id} has expired: create a new token with `mgmt token create` on an admin")
}

fn name_taken_message(host: &HostName) -> String {
    format!(
        "the name {host} belongs to another peer of this mesh: choose another name with `--hostname`. If you \
         reinstalled this host, use a token from `mgmt token create --replace {host} --role ROLE`, with the role that \
         `mgmt members` shows for it"
    )
}

fn last_admin_message(host: &HostName) -> String {
    format!("{host} is the last admin of this mesh: make another host an admin first, or use a `--role admin` token")
}

fn other_name_message(host: &HostName) -> String {
    format!("this peer is a member under another name, not {host}: start {host} with another state directory")
}

/// The feature levels that the joining host supports.
pub(super) fn supported_levels(request: &JoinRequest) -> FeatureLevels {
    FeatureLevels { min: request.level_min, max: request.level_max }
}

/// The answer if the store cannot be read or written now.
pub(super) fn unavailable_reply(error: StoreCallError) -> JoinServerReply {
    let why = format!("this member has no quorum now ({error}): try again");
    JoinServerReply::refused(RejectionKind::TryAgain, why)
}

/// The answer if the store has rejected a command.
pub(super) fn rejection_reply(error: StoreCallError, request: &JoinRequest) -> JoinServerReply {
    let StoreCallError::Refused(refusal) = error else { return unavailable_reply(error) };
    let id = printable(&request.token);
    let host = HostName::parse(&request.host);
    let (kind, why) = match (refusal, host) {
        (CommandError::Conflict(Clash::TokenExpired), _) => (RejectionKind::Expired, expired_message(&id)),
        (CommandError::Conflict(Clash::HostTaken), Ok(host)) => (RejectionKind::HostTaken, name_taken_message(&host)),
        (CommandError::Conflict(Clash::PeerTaken), Ok(host)) => (RejectionKind::HostTaken, other_name_message(&host)),
        (CommandError::Conflict(Clash::LastAdmin), Ok(host)) => (RejectionKind::HostTaken, last_admin_message(&host)),
        // The level rose after the decision, or it has yet to rise after an upgrade.
        (CommandError::Conflict(Clash::FeatureLevel), _) => (RejectionKind::TryAgain, refusal.to_string()),
        (CommandError::QuotaExceeded(Quota::Peers), _) => {
            (RejectionKind::Other, "this mesh is full: remove hosts with `mgmt cluster remove`".to_owned())
        }
        (CommandError::Busy { .. } | CommandError::NoSpace, _) => {
            (RejectionKind::TryAgain, format!("{refusal}: try again"))
        }
        // Another host used or revoked the token after the decision.
        (CommandError::Conflict(Clash::TokenUsed) | CommandError::NotFound(_), _) => {
            (RejectionKind::TryAgain, format!("token {id} was just used or revoked: try again"))
        }
        _ => (RejectionKind::Other, refusal.to_string()),
    };
    JoinServerReply::refused(kind, why)
}
