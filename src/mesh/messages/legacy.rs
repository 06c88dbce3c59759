//! The forms of member requests in the first release, so that its hosts and newer ones can be in one mesh during an
//! upgrade.
//!
//! Length and first bytes show which form a message has. An answer has the form of its request. A host of the first
//! release rejects the form of `member_request` without any effect, and its answer has one of these forms.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::messages::ca::CaResponse;
use crate::messages::join::RejectionKind;
use crate::messages::leader::LeaderResponse;
use crate::messages::member_request::{MemberRequest, MemberResponse, QUERY_ANSWER_BYTES_MAX, REQUEST_BYTES_MAX};
use crate::messages::peer_query::PeerQueryAnswer;
use crate::messages::{MessageError, Version, read_message, read_message_within, write_message, write_message_within};

/// A renewal is only the id of a lease.
const RENEWAL_BYTES: usize = size_of::<u64>();
/// The answer to a successful renewal. All others mean that the lease has ended.
const RENEWED: &[u8] = &[1];

/// The form of a request and its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LegacyForm {
    /// A [`MemberRequest::Leader`], without a version.
    Leader,
    /// A [`MemberRequest::RenewLease`]: 8 bytes.
    Lease,
    /// A [`MemberRequest::Ca`].
    Ca,
    /// A [`MemberRequest::Query`].
    Query,
}

#[derive(Serialize, Deserialize)]
struct CaRequestMessage<T> {
    v: Version<1>,
    hand: T,
}

#[derive(Serialize, Deserialize)]
struct CaResponseMessage<T> {
    v: Version<1>,
    handed: T,
}

#[derive(Serialize, Deserialize)]
struct QueryMessage<T> {
    v: Version<1>,
    inquiry: T,
}

#[derive(Serialize, Deserialize)]
struct QueryAnswerMessage<T> {
    v: Version<1>,
    answer: T,
}

impl LegacyForm {
    /// The old form of a message; `None` if it begins with the number of a newer version.
    #[must_use]
    pub fn of(message: &[u8]) -> Option<Self> {
        if message.len() == RENEWAL_BYTES {
            return Some(Self::Lease);
        }
        let Some(rest) = message.strip_prefix(br#"{"v":"#) else { return Some(Self::Leader) };
        let family = rest.strip_prefix(b"1,")?;
        Some(if family.starts_with(br#""inquiry":"#) { Self::Query } else { Self::Ca })
    }

    /// Decodes a request of this form.
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn decode_request(self, message: &[u8]) -> Result<MemberRequest, MessageError> {
        match self {
            Self::Leader => read_message_within(message, REQUEST_BYTES_MAX).map(MemberRequest::Leader),
            Self::Lease => {
                let wrong_length = |_| MessageError::Unsupported("a renewal of the wrong length".to_owned());
                let lease = message.try_into().map(u64::from_le_bytes).map_err(wrong_length)?;
                Ok(MemberRequest::RenewLease { lease })
            }
            Self::Ca => read_message::<CaRequestMessage<_>>(message).map(|message| MemberRequest::Ca(message.hand)),
            Self::Query => read_message_within::<QueryMessage<_>>(message, REQUEST_BYTES_MAX)
                .map(|message| MemberRequest::Query(message.inquiry)),
        }
    }

    /// Encodes the answer to a request of this form.
    #[must_use]
    pub fn encode_response(self, response: MemberResponse) -> Bytes {
        let (kind, why) = match response {
            MemberResponse::Refused { why, kind } => (kind, why),
            response => match encode_answer(&response) {
                Ok(answer) => return answer,
                Err(error) => (RejectionKind::Other, error.to_string()),
            },
        };
        let refusal = match self {
            Self::Leader => MemberResponse::Leader(LeaderResponse::No(why)),
            Self::Lease => MemberResponse::Lease { renewed: false },
            Self::Ca => MemberResponse::Ca(CaResponse::Refused { why, kind }),
            Self::Query => MemberResponse::Query(PeerQueryAnswer::Refused { why, kind }),
        };
        encode_answer(&refusal).unwrap_or_default()
    }
}

fn encode_answer(response: &MemberResponse) -> Result<Bytes, MessageError> {
    match response {
        MemberResponse::Leader(answer) => write_message(answer),
        MemberResponse::Lease { renewed } => Ok(Bytes::from_static(if *renewed { RENEWED } else { &[] })),
        MemberResponse::Ca(answer) => write_message(&CaResponseMessage { v: Version, handed: answer }),
        MemberResponse::Query(answer) => {
            write_message_within(&QueryAnswerMessage { v: Version, answer }, QUERY_ANSWER_BYTES_MAX)
        }
        MemberResponse::LeaseTimeLeft { .. } | MemberResponse::Votes(_) | MemberResponse::Links(_) => {
            Err(no_old_form())
        }
        MemberResponse::Refused { why, .. } => Err(MessageError::Unsupported(why.clone())),
    }
}

fn no_old_form() -> MessageError {
    MessageError::Unsupported("a request that the first release does not have".to_owned())
}

/// Encodes a request in its old form.
///
/// # Errors
/// [`MessageError::TooLong`].
pub fn encode_request(request: &MemberRequest) -> Result<Bytes, MessageError> {
    match request {
        MemberRequest::Leader(request) => write_message_within(request, REQUEST_BYTES_MAX),
        MemberRequest::RenewLease { lease } => Ok(Bytes::copy_from_slice(&lease.to_le_bytes())),
        MemberRequest::LeaseTimeLeft { .. } | MemberRequest::Votes(_) | MemberRequest::Links(_) => Err(no_old_form()),
        MemberRequest::Ca(request) => write_message(&CaRequestMessage { v: Version, hand: request }),
        MemberRequest::Query(query) => {
            write_message_within(&QueryMessage { v: Version, inquiry: query }, REQUEST_BYTES_MAX)
        }
    }
}

/// Decodes the answer to a request that was sent in its old form.
///
/// # Errors
/// [`MessageError`].
pub fn decode_response(request: &MemberRequest, answer: &[u8]) -> Result<MemberResponse, MessageError> {
    Ok(match request {
        MemberRequest::Leader(_) => MemberResponse::Leader(read_message(answer)?),
        MemberRequest::RenewLease { .. } => MemberResponse::Lease { renewed: answer == RENEWED },
        MemberRequest::LeaseTimeLeft { .. } | MemberRequest::Votes(_) | MemberRequest::Links(_) => {
            return Err(no_old_form());
        }
        MemberRequest::Ca(_) => MemberResponse::Ca(read_message::<CaResponseMessage<_>>(answer)?.handed),
        MemberRequest::Query(_) => {
            let message = read_message_within::<QueryAnswerMessage<_>>(answer, QUERY_ANSWER_BYTES_MAX)?;
            MemberResponse::Query(message.answer)
        }
    })
}
