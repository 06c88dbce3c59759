//! Tests for round trips, golden files, and rejected messages.

use std::assert_matches;

use crate::ClusterId;
use crate::Incarnation;
use bytes::Bytes;
use mgmt_testkit::random::first_seed;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::limits::{APPEND_ENTRIES_MAX, COMMAND_BYTES_MAX, REASON_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX};
use crate::types::{LogEntry, OpaqueBytes, Payload};
use crate::wire::envelope::{Envelope, FramePart, checksum};
use crate::wire::frame::{self, FRAME_OVERHEAD_BYTES, WireFrameKind};

mod any;
mod examples;
mod golden;

fn envelope() -> Envelope {
    Envelope { cluster: ClusterId(0xc1), from: 7, incarnation: Incarnation(0x1a), to: 9 }
}

/// A frame with correct checksums around any payload.
fn resealed(kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = encode_request(&envelope(), &WireRequest::ReadIndex).unwrap()[..FRAME_OVERHEAD_BYTES - 8].to_vec();
    frame[3] = kind;
    let at = frame.len() - 4;
    frame[at..].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    frame.extend(checksum(&frame).to_le_bytes());
    frame.extend(payload);
    frame.extend(checksum(payload).to_le_bytes());
    frame
}

/// The payload of a frame.
fn payload(frame: &[u8]) -> &[u8] {
    &frame[FRAME_OVERHEAD_BYTES - 4..frame.len() - 4]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(first_seed()), ..ProptestConfig::default() })]

    #[test]
    fn requests_survive_a_round_trip(envelope in any::envelope(), request in any::request()) {
        let bytes = encode_request(&envelope, &request).unwrap();
        prop_assert_eq!(decode_request(&bytes).unwrap(), (envelope, request));
        prop_assert_eq!(decode_answer(&bytes), Err(WireError::Kind(1)));
    }

    #[test]
    fn answers_survive_a_round_trip(envelope in any::envelope(), answer in any::answer()) {
        let bytes = encode_answer(&envelope, &answer).unwrap();
        prop_assert_eq!(decode_answer(&bytes).unwrap(), (envelope, answer));
        prop_assert_eq!(decode_request(&bytes), Err(WireError::Kind(2)));
    }

    #[test]
    fn stored_records_survive_a_round_trip(meta in any::meta(), membership in any::stored_membership()) {
        prop_assert_eq!(decode_meta(&encode_meta(&meta).unwrap()).unwrap(), meta.clone());
        prop_assert_eq!(decode_membership(&encode_membership(&membership).unwrap()).unwrap(), membership.clone());
        prop_assert!(decode_meta(&encode_membership(&membership).unwrap()).is_err());
        prop_assert!(decode_membership(&encode_meta(&meta).unwrap()).is_err());
    }

    #[test]
    fn arbitrary_bytes_are_an_error_or_a_message(bytes in prop::collection::vec(any::<u8>(), 0..512)) {
        prop_assert!(decode_request(&bytes).is_err() && decode_answer(&bytes).is_err());
        // The same payload with correct checksums: if it can be decoded, encoding it again gives the same message.
        if let Ok((envelope, request)) = decode_request(&resealed(1, &bytes)) {
            let again = encode_request(&envelope, &request).unwrap();
            prop_assert_eq!(decode_request(&again).unwrap(), (envelope, request));
        }
        if let Ok((envelope, answer)) = decode_answer(&resealed(2, &bytes)) {
            let again = encode_answer(&envelope, &answer).unwrap();
            prop_assert_eq!(decode_answer(&again).unwrap(), (envelope, answer));
        }
        prop_assert!(decode_meta(&bytes).is_err() || decode_membership(&bytes).is_err());
    }

    /// Overwrites lengths, tags and options in valid messages, with correct checksums.
    #[test]
    fn altered_messages_never_panic(request in any::request(), at in any::<prop::sample::Index>(), with in any::<u64>()) {
        let frame = encode_request(&envelope(), &request).unwrap();
        let mut payload = payload(&frame).to_vec();
        let at = at.index(payload.len());
        for (byte, with) in payload[at..].iter_mut().zip(with.to_le_bytes()) {
            *byte = with;
        }
        if let Ok((_, request)) = decode_request(&resealed(1, &payload)) {
            prop_assert!(request.check().is_ok());
        }
    }
}

#[test]
fn every_flipped_bit_is_refused() {
    for (name, request) in examples::requests() {
        let frame = encode_request(&envelope(), &request).unwrap();
        for bit in 0..frame.len() * 8 {
            let mut flipped = frame.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_request(&flipped).is_err(), "{name}, bit {bit}");
        }
    }
}

#[test]
fn every_cut_and_every_addition_is_refused() {
    for (name, answer) in examples::answers() {
        let frame = encode_answer(&envelope(), &answer).unwrap();
        for end in 0..frame.len() {
            assert!(decode_answer(&frame[..end]).is_err(), "{name} cut at {end}");
        }
        let mut more = frame.to_vec();
        more.push(0);
        let wanted = WireError::Length { wanted: frame.len(), is: frame.len() + 1 };
        assert_eq!(decode_answer(&more), Err(wanted), "{name}");
        let mut inner = payload(&frame).to_vec();
        inner.push(0);
        assert!(
            matches!(decode_answer(&resealed(2, &inner)), Err(WireError::Malformed(_))),
            "{name}, with an extra byte"
        );
    }
}

/// Replaces every eight bytes of every example by the largest number, and by other dangerous ones.
#[test]
fn hostile_lengths_are_refused() {
    for (name, request) in examples::requests() {
        let frame = encode_request(&envelope(), &request).unwrap();
        let good = payload(&frame);
        for at in 0..good.len().saturating_sub(7) {
            for hostile in [u64::MAX, u64::MAX / 2, 1 << 40, FRAME_BYTES_MAX as u64, good.len() as u64] {
                let mut bad = good.to_vec();
                bad[at..at + 8].copy_from_slice(&hostile.to_le_bytes());
                if let Ok((_, other)) = decode_request(&resealed(1, &bad)) {
                    assert!(other.check().is_ok(), "{name} at {at}");
                }
            }
        }
    }
    let mut frame = encode_request(&envelope(), &WireRequest::ReadIndex).unwrap().to_vec();
    frame[FRAME_OVERHEAD_BYTES - 12..FRAME_OVERHEAD_BYTES - 8].copy_from_slice(&u32::MAX.to_le_bytes());
    assert_eq!(decode_request(&frame), Err(WireError::Checksum(FramePart::Header)));
    let sum = checksum(&frame[..FRAME_OVERHEAD_BYTES - 8]);
    frame[FRAME_OVERHEAD_BYTES - 8..FRAME_OVERHEAD_BYTES - 4].copy_from_slice(&sum.to_le_bytes());
    let wanted = FRAME_OVERHEAD_BYTES + u32::MAX as usize;
    assert_eq!(decode_request(&frame), Err(WireError::Length { wanted, is: frame.len() }));
}

#[test]
fn foreign_messages_have_errors_of_their_own() {
    let good = encode_request(&envelope(), &WireRequest::Status).unwrap().to_vec();
    let mut other = good.clone();
    other[0] = b'M';
    assert_eq!(decode_request(&other), Err(WireError::Magic));
    let mut newer = good;
    newer[2] = 2;
    assert_eq!(decode_request(&newer), Err(WireError::Version(2)));
    assert_eq!(decode_request(b"GET / HTTP/1.1\r\n"), Err(WireError::Length { wanted: FRAME_OVERHEAD_BYTES, is: 16 }));
    assert_eq!(decode_request(&[b'G'; 100]), Err(WireError::Magic));
}

fn command(bytes: usize) -> Bytes {
    vec![1; bytes].into()
}

fn append(entries: Vec<LogEntry>) -> WireRequest {
    WireRequest::Append(AppendMessage { vote: examples::vote(3, 1), prev: None, entries, commit: None })
}

fn entry(payload: Payload) -> LogEntry {
    LogEntry { log_id: examples::id(3, 1, 4), payload }
}

#[test]
fn the_largest_messages_fit() {
    let fits = |request: &WireRequest| {
        let bytes = encode_request(&envelope(), request).unwrap();
        assert_eq!(&decode_request(&bytes).unwrap().1, request);
    };
    fits(&WireRequest::Propose { command: command(COMMAND_BYTES_MAX), deadline: std::time::Duration::from_millis(1) });
    fits(&WireRequest::SnapshotChunk { transfer: 1, offset: 0, piece: command(SNAPSHOT_CHUNK_BYTES_MAX) });
    fits(&append(vec![entry(Payload::Normal(OpaqueBytes(command(COMMAND_BYTES_MAX))))]));
    fits(&append(vec![entry(Payload::Normal(OpaqueBytes(command(256)))); APPEND_ENTRIES_MAX as usize]));
    let meta = examples::largest_meta();
    assert_eq!(decode_meta(&encode_meta(&meta).unwrap()).unwrap(), meta);
    fits(&WireRequest::SnapshotOffer { vote: examples::vote(3, 1), meta, transfer: 1, bytes: u64::MAX });
}

#[test]
fn messages_above_the_limit_are_refused_by_both_sides() {
    let too_much = |request: &WireRequest| {
        let error = encode_request(&envelope(), request).unwrap_err();
        assert_matches!(error, WireError::LimitExceeded { .. });
        // As sent by a member that does not check the limits.
        if let Ok(bytes) = frame::encode_frame(WireFrameKind::Request, &envelope(), request) {
            assert_eq!(decode_request(&bytes), Err(error));
        }
    };
    let deadline = std::time::Duration::from_millis(1);
    too_much(&WireRequest::Propose { command: command(COMMAND_BYTES_MAX + 1), deadline });
    too_much(&WireRequest::SnapshotChunk { transfer: 1, offset: 0, piece: command(SNAPSHOT_CHUNK_BYTES_MAX + 1) });
    too_much(&append(vec![entry(Payload::Blank); APPEND_ENTRIES_MAX as usize + 1]));
    too_much(&append(vec![entry(Payload::Normal(OpaqueBytes(command(COMMAND_BYTES_MAX)))); 4]));
    let host = "h".repeat(254);
    too_much(&WireRequest::ReserveId { peer: crate::PeerId(1), incarnation: Incarnation(1), host, replaces: None });
    let long = WireAnswer::Refused { why: "w".repeat(REASON_BYTES_MAX + 1) };
    assert_matches!(encode_answer(&envelope(), &long), Err(WireError::LimitExceeded { .. }));
    assert!(encode_answer(&envelope(), &WireAnswer::refused("ü".repeat(REASON_BYTES_MAX))).is_ok());
}

#[test]
fn a_voter_outside_the_membership_is_refused() {
    let frame = encode_request(&envelope(), &examples::requests()["request-append-membership"]).unwrap();
    let good = payload(&frame).to_vec();
    let mut refused = 0;
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 0x40;
        refused += usize::from(matches!(
            decode_request(&resealed(1, &bad)),
            Err(WireError::Malformed(why)) if why.contains("not found") || why.contains("NodeNotFound")
        ));
    }
    assert!(refused > 0, "at least one voter must be missing from the members");
}

#[test]
fn numbers_at_the_upper_limit_are_refused() {
    use crate::limits::TERM_AND_INDEX_MAX;
    let told = |term, index| {
        let id = Some(examples::id(term, 1, index));
        let answer = WireAnswer::Append(AppendReply::StoredUntil(id));
        let request = WireRequest::Append(AppendMessage {
            vote: examples::vote(5, 1),
            prev: id,
            entries: Vec::new(),
            commit: None,
        });
        let meta = SnapshotMeta { last_log_id: id, ..examples::meta() };
        [
            encode_answer(&envelope(), &answer).err(),
            encode_request(&envelope(), &request).err(),
            encode_meta(&meta).err(),
        ]
    };
    assert_eq!(told(TERM_AND_INDEX_MAX, TERM_AND_INDEX_MAX), [None, None, None]);
    for (term, index, what) in
        [(u64::MAX, 7, "term"), (7, u64::MAX, "log index"), (7, TERM_AND_INDEX_MAX + 1, "log index")]
    {
        let is = if what == "term" { term } else { index };
        for error in told(term, index) {
            assert_eq!(error, Some(WireError::NumberTooHigh { what, is }));
        }
    }
    // The same from a sender that does not check the limits.
    let good = encode_request(&envelope(), &WireRequest::Vote(ballot(5))).unwrap();
    let mut payload = payload(&good).to_vec();
    payload[4..12].copy_from_slice(&u64::MAX.to_le_bytes());
    let hostile = decode_request(&resealed(1, &payload));
    assert_eq!(hostile, Err(WireError::NumberTooHigh { what: "term", is: u64::MAX }));
}

fn ballot(term: u64) -> VoteMessage {
    VoteMessage { vote: examples::vote(term, 1), last: None, transfer: false }
}
