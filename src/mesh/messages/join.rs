//! Join requests and their answers, between a host that is not a member and a member.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use mgmt_base::hex::{HexBlob, HexBytes, HexId};

use crate::messages::{MessageError, Version, read_message, write_message};

/// Limit for the addresses of one peer in a message.
pub const ADDRESSES_MAX: usize = 16;
/// Limit for the members that a joining host learns of at first. The registry has all of them.
pub const MEMBERS_MAX: usize = 64;
/// Prefix of the signed data, so that a signature is not valid for another purpose.
const JOIN_CONTEXT: &[u8] = b"mgmt join 1\0";
/// The same for a renewal.
const RENEW_CONTEXT: &[u8] = b"mgmt renew 1\0";

/// A request to a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinServerRequest {
    /// Asks which member this is. The answer contains nothing secret.
    Who,
    /// Asks to join: a [`JoinRequest`], signed with the token.
    Join(SignedRequest),
    /// Asks to renew an expired certificate: a [`RenewalRequest`], signed with the certificate's key.
    Renew(SignedRequest),
}

/// The answer of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinServerReply {
    /// Information about this member.
    Who(MemberInfo),
    /// The credentials of the new member.
    Joined(IssuedCredentials),
    /// This member has no CA key; ask one of these.
    Elsewhere {
        /// Addresses of masters.
        addresses: Vec<SocketAddr>,
    },
    /// The request is rejected.
    Refused {
        /// The reason, with what to do.
        why: String,
        /// The reason, for programs.
        kind: RejectionKind,
    },
}

/// Why a request is rejected, for programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RejectionKind {
    /// A retry may succeed soon.
    TryAgain,
    /// Too many attempts from this network have failed.
    Slow,
    /// There is no such token, or it was revoked.
    NoToken,
    /// The token or the certificate has expired.
    Expired,
    /// The token has no uses left.
    UsedUp,
    /// The token is for another host.
    OtherHost,
    /// Another peer has this host name.
    HostTaken,
    /// The signature does not match the key or the connection.
    Signature,
    /// The request is for another cluster.
    OtherCluster,
    /// The registry has no such peer, or another key for it.
    Unknown,
    /// The request is invalid.
    Malformed,
    /// The host does not support the feature level of this mesh.
    Level,
    /// The host has a certificate of this cluster, but was removed from it.
    Removed,
    /// The answer to a probe, if the host does not support the feature level of this mesh.
    #[serde(rename = "trial-level")]
    ProbeLevel,
    /// A reason that this version does not know.
    #[serde(other)]
    Other,
}

/// A signed text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRequest {
    /// The JSON text exactly as it was signed.
    pub words: String,
    /// The Ed25519 signature of a context, the connection's keying material and the text.
    pub signature: HexBytes<64>,
}

/// A join request of a host with a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The token id.
    pub token: String,
    pub cluster: HexId,
    /// The host name.
    pub host: String,
    /// The future peer id.
    pub peer: HexId,
    /// The host's public key.
    pub public_key: HexBytes<32>,
    /// Take over the name if another peer has it.
    #[serde(default)]
    pub replace: bool,
    /// The host's zone.
    #[serde(default)]
    pub zone: Vec<String>,
    /// The lowest feature level that the host supports.
    #[serde(default)]
    pub level_min: u32,
    /// The highest feature level that the host supports.
    pub level_max: u32,
    /// The token's signature of the admission, which all members check. `None` in a request that only tests its token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admission: Option<HexBytes<64>>,
    /// The host's clock, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unix_ms: Option<u64>,
    /// The host only asks whether it would be admitted as a new peer, and supports up to this feature level. Its other
    /// levels are impossible ones, so the answer for "yes" is [`RejectionKind::Level`] in all versions.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "trial_level")]
    pub probe_level: Option<u32>,
}

/// A request to renew an expired certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewalRequest {
    /// The cluster of the member.
    pub cluster: HexId,
    /// The expired certificate.
    pub certificate: HexBlob,
}

/// Information about a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    pub cluster: HexId,
    pub peer: HexId,
    /// Its host name.
    pub host: String,
    /// Its clock, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The version of its program.
    pub version: String,
    /// The lowest feature level that it supports.
    #[serde(default)]
    pub level_min: u32,
    /// The highest feature level that it supports.
    #[serde(default)]
    pub level_max: u32,
}

/// The credentials of a new member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCredentials {
    pub certificate: HexBlob,
    /// The trusted CA certificates. The first one signs new certificates.
    pub authorities: Vec<HexBlob>,
    /// Some of the members, masters first.
    #[serde(default)]
    pub members: Vec<MemberAddresses>,
    /// The feature level of the mesh, in the answer to a join request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<u32>,
    /// The labels of the token, in the answer to a probe of a member, which does not take them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// A member with its addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAddresses {
    pub peer: HexId,
    /// Its host name.
    pub host: String,
    pub addresses: Vec<SocketAddr>,
}

#[derive(Serialize, Deserialize)]
struct JoinServerRequestMessage {
    v: Version<1>,
    join: JoinServerRequest,
}

#[derive(Serialize, Deserialize)]
struct JoinServerReplyMessage {
    v: Version<1>,
    joined: JoinServerReply,
}

impl JoinServerRequest {
    /// Encodes the request.
    ///
    /// # Errors
    /// [`MessageError::TooLong`].
    pub fn write(self) -> Result<Bytes, MessageError> {
        write_message(&JoinServerRequestMessage { v: Version, join: self })
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn read(bytes: &[u8]) -> Result<Self, MessageError> {
        read_message::<JoinServerRequestMessage>(bytes).map(|message| message.join)
    }
}

impl JoinServerReply {
    /// A rejection with its reason.
    #[must_use]
    pub fn refused(kind: RejectionKind, why: impl Into<String>) -> Self {
        Self::Refused { why: why.into(), kind }
    }

    /// Encodes the answer.
    ///
    /// # Errors
    /// [`MessageError::TooLong`].
    pub fn write(self) -> Result<Bytes, MessageError> {
        write_message(&JoinServerReplyMessage { v: Version, joined: self })
    }

    /// Decodes an answer.
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn read(bytes: &[u8]) -> Result<Self, MessageError> {
        read_message::<JoinServerReplyMessage>(bytes).map(|message| message.joined)
    }
}

impl JoinRequest {
    /// Signs the request for the connection with this keying material.
    ///
    /// # Errors
    /// Never in practice: all fields can be encoded as JSON.
    pub fn sign(
        &self,
        keying_material: &[u8; 32],
        sign: impl FnOnce(&[u8]) -> [u8; 64],
    ) -> Result<SignedRequest, MessageError> {
        SignedRequest::sign_as(self, JOIN_CONTEXT, keying_material, sign)
    }
}

impl RenewalRequest {
    /// Signs the request for the connection with this keying material.
    ///
    /// # Errors
    /// As [`JoinRequest::sign`].
    pub fn sign(
        &self,
        keying_material: &[u8; 32],
        sign: impl FnOnce(&[u8]) -> [u8; 64],
    ) -> Result<SignedRequest, MessageError> {
        SignedRequest::sign_as(self, RENEW_CONTEXT, keying_material, sign)
    }
}

impl SignedRequest {
    fn sign_as<T: Serialize>(
        request: &T,
        context: &[u8],
        keying_material: &[u8; 32],
        sign: impl FnOnce(&[u8]) -> [u8; 64],
    ) -> Result<Self, MessageError> {
        let text = serde_json::to_string(request).map_err(|error| MessageError::Unsupported(error.to_string()))?;
        let signature = HexBytes(sign(&signed_bytes(context, keying_material, &text)));
        Ok(Self { words: text, signature })
    }

    /// Decodes a join request without checking the signature: see [`SignedRequest::verify_join`].
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn join_request(&self) -> Result<JoinRequest, MessageError> {
        read_message(self.words.as_bytes())
    }

    /// Decodes a renewal request without checking the signature: see [`SignedRequest::verify_renewal`].
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn renewal_request(&self) -> Result<RenewalRequest, MessageError> {
        read_message(self.words.as_bytes())
    }

    /// Whether a join request was signed with this key for this connection.
    #[must_use]
    pub fn verify_join(&self, key: &[u8; 32], keying_material: &[u8; 32]) -> bool {
        self.verify(JOIN_CONTEXT, key, keying_material)
    }

    /// Whether a renewal request was signed with this key for this connection.
    #[must_use]
    pub fn verify_renewal(&self, key: &[u8; 32], keying_material: &[u8; 32]) -> bool {
        self.verify(RENEW_CONTEXT, key, keying_material)
    }

    fn verify(&self, context: &[u8], key: &[u8; 32], keying_material: &[u8; 32]) -> bool {
        mgmt_consensus::pki::verify(key, &signed_bytes(context, keying_material, &self.words), &self.signature.0)
    }
}

fn signed_bytes(context: &[u8], keying_material: &[u8; 32], text: &str) -> Vec<u8> {
    [context, keying_material, text.as_bytes()].concat()
}
