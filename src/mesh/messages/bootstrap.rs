//! Bootstrap messages between hosts that found a mesh together: known hosts, votes, and existing meshes.
//!
//! Each message carries a proof that its sender knows the bootstrap secret. A message without a valid proof is not
//! decoded.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use mgmt_base::hex::{HexBytes, HexId};
use mgmt_consensus::PeerId;
use mgmt_consensus::identity::check_host_name;
use mgmt_consensus::pki::proof::{ConnectionSide, SharedSecret};

use crate::messages::{MessageError, Version, read_message, write_message};

/// Limit for the hosts in a message.
pub const KNOWN_MAX: usize = 128;
/// Limit for the addresses of one host.
pub const ADDRESSES_MAX: usize = 8;

/// A host that takes part in a bootstrap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BootstrapHost {
    /// Its peer id, which stays the same after a restart.
    pub peer: HexId,
    /// Its host name.
    pub host: String,
}

/// A host that the sender knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownBootstrapHost {
    /// The host.
    pub who: BootstrapHost,
    /// The addresses at which it was reached.
    pub addresses: Vec<SocketAddr>,
    /// The fingerprint of its seeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds: Option<HexId>,
    /// Whether it has answered at one of those seeds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_seed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapRequest {
    /// The sender.
    pub from: BootstrapHost,
    /// The number of hosts that found the mesh (`--expect`).
    pub expect: u16,
    /// The kind of request.
    pub what: BootstrapRequestKind,
    /// The hosts that the sender has lately heard.
    pub seen: Vec<KnownBootstrapHost>,
    /// The fingerprint of the sender's seeds, if they name exactly `expect` hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds: Option<HexId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BootstrapRequestKind {
    /// Asks which host this is, and what it knows.
    Hello,
    /// Asks for the vote of this host.
    Promise,
    /// Announces an existing mesh. Members send it to their seeds, because a seed may know no other host.
    Come(MeshInvitation),
}

/// An existing mesh.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshInvitation {
    pub cluster: HexId,
    /// A token to join it; `None` if the sender has none now.
    pub token: Option<String>,
    /// Addresses of members, the best first. The address of the sender is always worth a try.
    pub addresses: Vec<SocketAddr>,
    /// The fingerprint of the sender's seeds, if they name exactly `expect` hosts. Then `token` is only for those.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds: Option<HexId>,
    /// A token for hosts that are not seeds, if the mesh admits them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_token: Option<String>,
}

impl std::fmt::Debug for MeshInvitation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let token = if self.token.is_some() { "a token" } else { "no token" };
        write!(f, "cluster {:?} at {:?} with {token}", self.cluster, self.addresses)
    }
}

/// The answer to a bootstrap request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BootstrapAnswer {
    /// From a host that is not a member either.
    Pristine {
        /// The sender.
        from: BootstrapHost,
        /// The number of hosts that found the mesh (`--expect`).
        expect: u16,
        /// The host that the sender has voted for, as saved on its disk.
        promised: Option<BootstrapHost>,
        /// The hosts that the sender has lately heard.
        seen: Vec<KnownBootstrapHost>,
        /// The fingerprint of the sender's seeds, if they name exactly `expect` hosts.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        seeds: Option<HexId>,
    },
    /// From a member: a mesh exists.
    Member(MeshInvitation),
    /// The two hosts cannot found a mesh together.
    Refused {
        /// The reason, as a sentence.
        why: String,
    },
}

/// The outer form of a message.
#[derive(Serialize, Deserialize)]
struct SealedMessage {
    v: Version<1>,
    found: Seal,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Seal {
    /// JSON, and the proof that its author knows the secret.
    Said { text: String, proof: HexBytes<32> },
    /// The proof of the other host was invalid: the two hosts have different secrets.
    Stranger,
}

/// Why a bootstrap message is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// It cannot be decoded.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// Its proof is for another secret.
    #[error("the other host has a different bootstrap secret")]
    WrongSecret,
    /// Its content is invalid.
    #[error("{0}")]
    Invalid(&'static str),
}

/// Encodes a message with a proof for one connection.
///
/// # Errors
/// The message is too long.
pub fn seal<T: Serialize>(
    secret: &SharedSecret,
    side: ConnectionSide,
    keying_material: &[u8; 32],
    message: &T,
) -> Result<Bytes, MessageError> {
    let text = serde_json::to_string(message).map_err(|error| MessageError::Unsupported(error.to_string()))?;
    let proof = HexBytes(secret.prove(side, keying_material, text.as_bytes()));
    write_message(&SealedMessage { v: Version, found: Seal::Said { text, proof } })
}

/// The answer to a message with an invalid proof.
pub fn wrong_secret_answer() -> Bytes {
    write_message(&SealedMessage { v: Version, found: Seal::Stranger }).unwrap_or_default()
}

fn unseal(
    secret: &SharedSecret,
    side: ConnectionSide,
    keying_material: &[u8; 32],
    bytes: &[u8],
) -> Result<String, SealError> {
    match read_message::<SealedMessage>(bytes)?.found {
        Seal::Said { text, proof } if secret.verify(side, keying_material, text.as_bytes(), &proof.0) => Ok(text),
        Seal::Said { .. } | Seal::Stranger => Err(SealError::WrongSecret),
    }
}

/// Checks and decodes a request.
///
/// # Errors
/// [`SealError`].
pub fn open_request(
    secret: &SharedSecret,
    keying_material: &[u8; 32],
    bytes: &[u8],
) -> Result<BootstrapRequest, SealError> {
    let request: BootstrapRequest =
        read_message(unseal(secret, ConnectionSide::Client, keying_material, bytes)?.as_bytes())?;
    check_hosts(Some(&request.from), &request.seen)?;
    if let BootstrapRequestKind::Come(mesh) = &request.what {
        check_invitation(mesh)?;
    }
    Ok(request)
}

/// Checks and decodes an answer.
///
/// # Errors
/// [`SealError`].
pub fn open_answer(
    secret: &SharedSecret,
    keying_material: &[u8; 32],
    bytes: &[u8],
) -> Result<BootstrapAnswer, SealError> {
    let answer: BootstrapAnswer =
        read_message(unseal(secret, ConnectionSide::Server, keying_material, bytes)?.as_bytes())?;
    match &answer {
        BootstrapAnswer::Pristine { from, promised, seen, .. } => {
            check_hosts(Some(from), seen)?;
            check_hosts(promised.as_ref(), &[])?;
        }
        BootstrapAnswer::Member(mesh) => check_invitation(mesh)?,
        BootstrapAnswer::Refused { .. } => {}
    }
    Ok(answer)
}

fn check_invitation(mesh: &MeshInvitation) -> Result<(), SealError> {
    match mesh.addresses.len() {
        0..=KNOWN_MAX => Ok(()),
        _ => Err(SealError::Invalid("a mesh with too many addresses")),
    }
}

fn check_hosts(host: Option<&BootstrapHost>, seen: &[KnownBootstrapHost]) -> Result<(), SealError> {
    if seen.len() > KNOWN_MAX || seen.iter().any(|known| known.addresses.len() > ADDRESSES_MAX) {
        return Err(SealError::Invalid("too many hosts or addresses"));
    }
    let hosts = host.into_iter().chain(seen.iter().map(|known| &known.who));
    if hosts.into_iter().any(|host| check_host_name(&host.host).is_err()) {
        return Err(SealError::Invalid("a host with an invalid name"));
    }
    Ok(())
}

impl BootstrapHost {
    /// The host with this peer id and name.
    pub fn new(peer: PeerId, host: &str) -> Self {
        Self { peer: HexId(peer.0), host: host.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn request(host: &str) -> BootstrapRequest {
        let from = BootstrapHost::new(PeerId(0xa), host);
        let known = KnownBootstrapHost {
            who: from.clone(),
            addresses: vec!["10.0.0.1:6468".parse().unwrap()],
            seeds: None,
            is_seed: false,
        };
        BootstrapRequest { from, expect: 3, what: BootstrapRequestKind::Promise, seen: vec![known], seeds: None }
    }

    #[test]
    fn a_sealed_message_is_valid_only_with_its_secret_and_connection() {
        let secret = SharedSecret::new("0123456789abcdef").unwrap();
        let sent = seal(&secret, ConnectionSide::Client, &[1; 32], &request("a")).unwrap();
        assert_eq!(open_request(&secret, &[1; 32], &sent), Ok(request("a")));
        assert_eq!(open_request(&secret, &[2; 32], &sent), Err(SealError::WrongSecret));
        assert_eq!(open_answer(&secret, &[1; 32], &sent), Err(SealError::WrongSecret), "a request is not an answer");
        let other = SharedSecret::new("another secret it is").unwrap();
        assert_eq!(open_request(&other, &[1; 32], &sent), Err(SealError::WrongSecret));
        assert_eq!(open_answer(&secret, &[1; 32], &wrong_secret_answer()), Err(SealError::WrongSecret));
        let text = String::from_utf8(sent.to_vec()).unwrap();
        expect_test::expect![[r#"{"v":1,"found":{"said":{"text":"{\"from\":{\"peer\":\"0000000000000000000000000000000a\",\"host\":\"a\"},\"expect\":3,\"what\":\"promise\",\"seen\":[{\"who\":{\"peer\":\"0000000000000000000000000000000a\",\"host\":\"a\"},\"addresses\":[\"10.0.0.1:6468\"]}]}","proof":"9fb80248e01a20f978f005bdfd3676b86e574d49dfd2e1af35922c42838e804e"}}}"#]].assert_eq(&text);
    }

    #[test]
    fn invalid_messages_are_rejected_even_with_a_valid_proof() {
        let secret = SharedSecret::new("0123456789abcdef").unwrap();
        let read = |request: &BootstrapRequest| {
            open_request(&secret, &[1; 32], &seal(&secret, ConnectionSide::Client, &[1; 32], request).unwrap())
        };
        assert_matches!(read(&request("../a")), Err(SealError::Invalid(_)));
        let too_many = BootstrapRequest { seen: vec![request("a").seen[0].clone(); KNOWN_MAX + 1], ..request("a") };
        assert_matches!(read(&too_many), Err(SealError::Invalid(_)));
        assert_matches!(open_request(&secret, &[1; 32], b"{}"), Err(SealError::Message(_)));
        let long = "x".repeat(crate::messages::MESSAGE_BYTES_MAX);
        assert!(seal(&secret, ConnectionSide::Server, &[1; 32], &BootstrapAnswer::Refused { why: long }).is_err());
    }
}
