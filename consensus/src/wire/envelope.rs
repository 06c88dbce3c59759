//! The envelope of a message: sender, receiver, length and checksum.

use std::fmt;

use crate::identity::{ClusterId, Incarnation, RaftId};

/// The sender and the receiver of a message. They are checked against the certificate and the membership first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Envelope {
    /// The cluster of both; zero if the sender does not know it yet.
    pub cluster: ClusterId,
    /// The sender's id, or [`NO_RAFT_ID`](super::NO_RAFT_ID).
    pub from: RaftId,
    /// The sender's incarnation, to which this id belongs.
    pub incarnation: Incarnation,
    /// The receiver's id, or [`NO_RAFT_ID`](super::NO_RAFT_ID) for any receiver.
    pub to: RaftId,
}

/// Why a message cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// It has too few or too many bytes.
    #[error("the message has {is} bytes instead of {wanted}")]
    Length {
        /// The expected number of bytes.
        wanted: usize,
        /// The actual number of bytes.
        is: usize,
    },
    /// It does not start with the magic bytes.
    #[error("not an mgmt message")]
    Magic,
    /// Its version is unknown to this program.
    #[error("this mgmt does not support wire version {0}")]
    Version(u8),
    /// It is another kind of frame, for example an answer instead of a request.
    #[error("unexpected kind of frame: {0}")]
    Kind(u8),
    /// It was damaged in transit.
    #[error("the checksum of the {0} is wrong")]
    Checksum(FramePart),
    /// It exceeds a limit of this program.
    #[error("{is} {what}, at most {max} are allowed")]
    LimitExceeded {
        /// What there is too much of.
        what: &'static str,
        /// The actual amount.
        is: usize,
        /// The limit.
        max: usize,
    },
    /// A term or index is so high that it could not be counted on from.
    #[error("the {what} {is} is above the limit")]
    NumberTooHigh {
        /// The kind of number.
        what: &'static str,
        /// Its value.
        is: u64,
    },
    /// It cannot be decoded, or is not valid.
    #[error("malformed: {0}")]
    Malformed(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FramePart {
    /// Everything before the payload.
    Header,
    Payload,
}

impl fmt::Display for FramePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Header => "header",
            Self::Payload => "payload",
        })
    }
}

/// The crc32c of some bytes. It detects accidental damage only; the transport protects against forgery.
#[must_use]
pub fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
}

/// Continues a crc32c with more bytes.
#[must_use]
pub fn continue_checksum(sum: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(sum, bytes)
}

/// Fails if an amount exceeds its limit.
pub(crate) fn check_limit(what: &'static str, is: usize, max: usize) -> Result<(), WireError> {
    if is > max { Err(WireError::LimitExceeded { what, is, max }) } else { Ok(()) }
}
