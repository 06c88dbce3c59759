//! Requests between members and their answers, over the transport of the Raft group. The certificate of the connection
//! identifies the sender.
//!
//! A request is `{"v":2,"request":{..}}`, its answer is `{"v":2,"response":{..}}`. Other versions have other numbers at
//! the same place.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::messages::ca::{CaRequest, CaResponse};
use crate::messages::join::RejectionKind;
use crate::messages::leader::{LeaderRequest, LeaderResponse, VotesRequest, VotesResponse};
use crate::messages::links::{LinksRequest, LinksResponse};
use crate::messages::peer_query::{PeerQuery, PeerQueryAnswer};
use crate::messages::{MESSAGE_BYTES_MAX, MessageError, Version, read_message_within, write_message_within};

/// Size limit of all requests except CA requests and fleet requests.
const REQUEST_BYTES_MAX: usize = 4 << 10;
/// Size limit of the answer to a query: that of the transport, so that a page of events fits even if every character is
/// escaped.
const QUERY_ANSWER_BYTES_MAX: usize = 1 << 20;
/// How a CA request begins. It may be longer than others, and the limit is checked before a message is parsed.
const CA_REQUEST_START: &[u8] = br#"{"v":2,"request":{"ca":"#;
/// How a fleet request begins, and its size limit: it may carry a part of a site.
const FLEET_REQUEST_START: &[u8] = br#"{"v":2,"request":{"query":{"fleet":"#;
const FLEET_REQUEST_BYTES_MAX: usize = 384 << 10;
/// How the answer to a query begins. It may be longer than others, too.
const QUERY_ANSWER_START: &[u8] = br#"{"v":2,"response":{"query":"#;

/// How the list of all members begins, which has the same limit.
const MEMBER_VIEWS_START: &[u8] = br#"{"v":2,"response":{"leader":{"seen":"#;

/// A request from one member to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberRequest {
    /// To the leader, about the members → [`MemberResponse::Leader`]
    Leader(LeaderRequest),
    /// To the leader: renews a lease → [`MemberResponse::Lease`]
    RenewLease {
        /// The id of the lease.
        lease: u64,
    },
    /// About certificates and the CA key → [`MemberResponse::Ca`]
    Ca(CaRequest),
    /// About the state of the host → [`MemberResponse::Query`]
    Query(PeerQuery),
    /// To the leader → [`MemberResponse::LeaseTimeLeft`]
    LeaseTimeLeft {
        /// The id of the lease.
        lease: u64,
    },
    /// To the leader → [`MemberResponse::Votes`]
    Votes(VotesRequest),
    /// About the network between members → [`MemberResponse::Links`]
    Links(LinksRequest),
}

/// The answer to a [`MemberRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberResponse {
    /// The answer of the leader.
    Leader(LeaderResponse),
    /// Whether the lease is renewed. If not, it has ended.
    Lease { renewed: bool },
    /// The time until a lease ends.
    LeaseTimeLeft {
        /// Milliseconds; 0 if it has ended.
        ms: u64,
    },
    /// The answer to a CA request.
    Ca(CaResponse),
    /// The answer to a query.
    Query(PeerQueryAnswer),
    /// The answer about the votes.
    Votes(VotesResponse),
    /// The answer about links.
    Links(LinksResponse),
    /// The request cannot be answered, whatever its kind is.
    Refused {
        /// The reason, in words.
        why: String,
        /// The reason, for programs. It is `Malformed` if the host does not support the request.
        kind: RejectionKind,
    },
}

#[derive(Serialize, Deserialize)]
struct RequestMessage<T> {
    v: Version<2>,
    request: T,
}

#[derive(Serialize, Deserialize)]
struct ResponseMessage<T> {
    v: Version<2>,
    response: T,
}

impl MemberRequest {
    /// Encodes the request.
    ///
    /// # Errors
    /// [`MessageError::TooLong`].
    pub fn encode(&self) -> Result<Bytes, MessageError> {
        let bytes_max = match self {
            Self::Ca(_) => MESSAGE_BYTES_MAX,
            Self::Query(PeerQuery::Fleet { .. }) => FLEET_REQUEST_BYTES_MAX,
            _ => REQUEST_BYTES_MAX,
        };
        write_message_within(&RequestMessage { v: Version, request: self }, bytes_max)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn decode(message: &[u8]) -> Result<Self, MessageError> {
        let bytes_max = match message {
            _ if message.starts_with(CA_REQUEST_START) => MESSAGE_BYTES_MAX,
            _ if message.starts_with(FLEET_REQUEST_START) => FLEET_REQUEST_BYTES_MAX,
            _ => REQUEST_BYTES_MAX,
        };
        read_message_within::<RequestMessage<Self>>(message, bytes_max).map(|message| message.request)
    }
}

impl MemberResponse {
    /// The answer to a request that cannot be decoded.
    #[must_use]
    pub fn unsupported(error: &MessageError) -> Self {
        Self::Refused { why: error.to_string(), kind: RejectionKind::Malformed }
    }

    /// Encodes the answer, or a refusal if it is too long.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let bytes_max = if matches!(self, Self::Query(_) | Self::Leader(LeaderResponse::Seen(_))) {
            QUERY_ANSWER_BYTES_MAX
        } else {
            MESSAGE_BYTES_MAX
        };
        write_message_within(&ResponseMessage { v: Version, response: self }, bytes_max)
            .unwrap_or_else(|error| Self::Refused { why: error.to_string(), kind: RejectionKind::Other }.encode())
    }

    /// Decodes an answer.
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn decode(message: &[u8]) -> Result<Self, MessageError> {
        let may_be_long = message.starts_with(QUERY_ANSWER_START) || message.starts_with(MEMBER_VIEWS_START);
        let bytes_max = if may_be_long { QUERY_ANSWER_BYTES_MAX } else { MESSAGE_BYTES_MAX };
        read_message_within::<ResponseMessage<Self>>(message, bytes_max).map(|message| message.response)
    }
}
