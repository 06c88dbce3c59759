//! The format of messages between members, and of the metadata of a snapshot. It has its own types, versioned and
//! bounded, with conversions written by hand. This is the only module that uses bincode, whose encoding has neither
//! names nor versions.
//!
//! A message is one frame, all numbers little-endian:
//!
//! ```text
//! magic "mg" | version u8 | kind u8                          never move
//! cluster u128 | from u64 | incarnation u128 | to u64        the envelope, see [`Envelope`]
//! length of the payload u32 | crc32c u32 of everything before it
//! payload | crc32c of the payload u32
//! ```
//!
//! Incoming bytes are untrusted until they are decoded. Lengths are compared with the received bytes before memory is
//! allocated, and a decoded message takes at most a small multiple of its encoded size. Any error is a [`WireError`],
//! never a panic. The receiver makes all other checks (is the sender authentic and allowed to send this?) against the
//! certificate and the membership.
//!
//! [`WireRequest`] and [`WireAnswer`] are encoded as they are, and contain openraft's types; `fields.rs` defines the
//! bytes of those.
//!
//! # How the format evolves
//!
//! Hosts with two versions communicate while a mesh is upgraded, and a snapshot file outlives the program that wrote
//! it. The golden files under `testdata/golden` contain the bytes of every type. Their test never overwrites a file,
//! and fails if one is missing. The rules:
//!
//! 1. The fields of a released type never change: none is added, removed, moved, widened or given a new meaning.
//!    bincode writes the fields one after the other. An inserted field shifts all later ones, and the reader would not
//!    notice. Names may change, because they are not encoded.
//! 2. A new *message* is a new variant at the **end** of [`WireRequest`] or [`WireAnswer`], with a new golden file. An
//!    older reader rejects it as malformed, and answers so. The sender must make sure that the receiver knows the
//!    message. For what reaches the log this is the feature level of the mesh, the lowest of all members. For the rest,
//!    the sender tries it and falls back.
//! 3. A new *shape* of an existing message is a new variant too (`AppendV2` beside `Append`). The old one is still
//!    read, and written to members that do not know the new one.
//! 4. If everything must change, `version` is raised. The new types are added beside the old ones, both are read, and
//!    the old ones are written until the whole mesh knows the new ones. The first four bytes of a frame keep their
//!    places, so that an old reader can report [`WireError::Version`].
//! 5. Before a change, ask three questions. Can an old reader read new data, or does it reject it cleanly? Can a new
//!    reader read old data? Does an old *writer* lose anything when it returns newer data?
//! 6. Commands inside entries are opaque bytes here, also unknown ones.
//! 7. bincode is pinned. A replacement must write the same bytes, which the golden files define.

pub mod envelope;
pub mod feed;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::identity::RaftId;
use crate::limits::{FRAME_BYTES_MAX, META_BYTES_MAX};
use crate::types::{LogEntry, SnapshotMeta, StoredMembership};
use crate::wire::envelope::{Envelope, WireError};
use crate::wire::fields::{SnapshotMetaV1, StoredMembershipV1};

pub use message::{
    AppendMessage, AppendReply, LeaderAddress, MemberStatus, RaftRole, RequestMismatch, TransferMessage, TransferReply,
    VoteMessage, VoteReply, WireAnswer, WireRequest,
};

mod bounds;
mod fields;
mod frame;
mod message;
mod raw;
#[cfg(test)]
mod tests;

/// The Raft id in messages of a host that has no id yet.
pub const NO_RAFT_ID: RaftId = 0;

/// What is stored in files. The variant gives both the version and the kind.
#[derive(Serialize, Deserialize)]
enum StoredV1 {
    Meta(#[serde(with = "SnapshotMetaV1")] SnapshotMeta),
    Membership(#[serde(with = "StoredMembershipV1")] StoredMembership),
}

/// Encodes a request as a frame.
///
/// # Errors
/// [`WireError::LimitExceeded`] if it exceeds a limit, because the receiver would refuse it.
pub fn encode_request(envelope: &Envelope, request: &WireRequest) -> Result<Bytes, WireError> {
    request.check()?;
    frame::encode_frame(frame::WireFrameKind::Request, envelope, request)
}

/// Decodes a request.
///
/// # Errors
/// [`WireError`].
pub fn decode_request(bytes: &[u8]) -> Result<(Envelope, WireRequest), WireError> {
    let (envelope, request) = frame::decode_frame::<WireRequest>(frame::WireFrameKind::Request, bytes)?;
    request.check()?;
    Ok((envelope, request))
}

/// Encodes an answer as a frame.
///
/// # Errors
/// [`WireError::LimitExceeded`] if it exceeds a limit, because the receiver would refuse it.
pub fn encode_answer(envelope: &Envelope, answer: &WireAnswer) -> Result<Bytes, WireError> {
    answer.check()?;
    frame::encode_frame(frame::WireFrameKind::Answer, envelope, answer)
}

/// Decodes an answer.
///
/// # Errors
/// [`WireError`].
pub fn decode_answer(bytes: &[u8]) -> Result<(Envelope, WireAnswer), WireError> {
    let (envelope, answer) = frame::decode_frame::<WireAnswer>(frame::WireFrameKind::Answer, bytes)?;
    answer.check()?;
    Ok((envelope, answer))
}

/// Encodes entries for attached hosts.
///
/// # Errors
/// [`WireError::LimitExceeded`].
pub fn encode_block(entries: Vec<LogEntry>) -> Result<Bytes, WireError> {
    bounds::check_entries(&entries)?;
    frame::encode(&feed::EntryBlock(entries), FRAME_BYTES_MAX).map(Bytes::from)
}

/// Decodes entries from a feeder.
///
/// # Errors
/// [`WireError`].
pub fn decode_block(bytes: &[u8]) -> Result<Vec<LogEntry>, WireError> {
    let feed::EntryBlock(entries) = frame::decode(bytes, FRAME_BYTES_MAX)?;
    bounds::check_entries(&entries)?;
    Ok(entries)
}

/// Encodes the metadata of a snapshot for the header of its file: version and contents, without a checksum.
///
/// # Errors
/// [`WireError::LimitExceeded`].
pub fn encode_meta(meta: &SnapshotMeta) -> Result<Vec<u8>, WireError> {
    bounds::check_meta(meta)?;
    frame::encode(&StoredV1::Meta(meta.clone()), META_BYTES_MAX)
}

/// Decodes the metadata of a snapshot.
///
/// # Errors
/// [`WireError`].
pub fn decode_meta(bytes: &[u8]) -> Result<SnapshotMeta, WireError> {
    match frame::decode(bytes, META_BYTES_MAX)? {
        StoredV1::Meta(meta) => {
            bounds::check_meta(&meta)?;
            Ok(meta)
        }
        StoredV1::Membership(_) => Err(WireError::Malformed("found a membership, not snapshot metadata".to_owned())),
    }
}

/// Encodes a membership and its log id: version and contents, without a checksum.
///
/// # Errors
/// [`WireError::LimitExceeded`].
pub fn encode_membership(membership: &StoredMembership) -> Result<Vec<u8>, WireError> {
    bounds::check_stored(membership)?;
    frame::encode(&StoredV1::Membership(membership.clone()), META_BYTES_MAX)
}

/// Decodes a membership and its log id.
///
/// # Errors
/// [`WireError`].
pub fn decode_membership(bytes: &[u8]) -> Result<StoredMembership, WireError> {
    match frame::decode(bytes, META_BYTES_MAX)? {
        StoredV1::Membership(membership) => {
            bounds::check_stored(&membership)?;
            Ok(membership)
        }
        StoredV1::Meta(_) => Err(WireError::Malformed("found snapshot metadata, not a membership".to_owned())),
    }
}

const _: () = assert!(FRAME_BYTES_MAX < u32::MAX as usize, "a length must fit into its field");
