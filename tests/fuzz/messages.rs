//! Data that members send to each other or store: messages, snapshot heads, identity files, log records.

use bytes::Bytes;
use mgmt_consensus::identity::{self, IdentityFile};
use mgmt_consensus::log_store::inspect;
use mgmt_consensus::wire::envelope::checksum;
use mgmt_consensus::wire::feed::{FedLog, FeedAnswer};
use mgmt_consensus::wire::{self, WireAnswer};

/// Bytes of a frame before its payload. The last four are the checksum of the others.
const HEADER: usize = 60;

/// A frame with the correct first two bytes, length and checksums.
pub fn with_frame_checksums(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut frame = bytes.to_vec();
    let end = frame.len().checked_sub(4).filter(|end| *end >= HEADER)?;
    frame[..2].copy_from_slice(b"mg");
    frame[52..56].copy_from_slice(&u32::try_from(end - HEADER).ok()?.to_le_bytes());
    let head = checksum(&frame[..56]);
    frame[56..HEADER].copy_from_slice(&head.to_le_bytes());
    let payload = checksum(&frame[HEADER..end]);
    frame[end..].copy_from_slice(&payload.to_le_bytes());
    Some(frame)
}

fn original_and_sealed(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    [Some(bytes.to_vec()), with_frame_checksums(bytes)].into_iter().flatten()
}

/// A readable request survives encoding.
pub fn wire_request(bytes: &[u8]) {
    for bytes in original_and_sealed(bytes) {
        let Ok((envelope, request)) = wire::decode_request(&bytes) else { continue };
        let again = wire::encode_request(&envelope, &request).expect("what was read is within all bounds");
        assert_eq!(wire::decode_request(&again), Ok((envelope, request)));
        assert!(wire::decode_answer(&bytes).is_err(), "a request must not decode as an answer");
    }
}

/// The entries in the answer of a feeder, which are decoded in a second step.
fn block_in(answer: &WireAnswer) -> Option<&[u8]> {
    let WireAnswer::Feed(FeedAnswer::Fed(update)) = answer else { return None };
    let FedLog::Entries(block) = &update.log else { return None };
    Some(block)
}

/// A readable answer survives encoding.
pub fn wire_answer(bytes: &[u8]) {
    for bytes in original_and_sealed(bytes) {
        let Ok((envelope, answer)) = wire::decode_answer(&bytes) else { continue };
        let again = wire::encode_answer(&envelope, &answer).expect("what was read is within all bounds");
        if let Some(Ok(entries)) = block_in(&answer).map(wire::decode_block) {
            let block = wire::encode_block(entries.clone()).expect("what was read is within all bounds");
            assert_eq!(wire::decode_block(&block), Ok(entries));
        }
        assert_eq!(wire::decode_answer(&again), Ok((envelope, answer)));
        assert!(wire::decode_request(&bytes).is_err(), "an answer must not decode as a request");
    }
}

/// The metadata of a snapshot survives encoding.
pub fn wire_meta(bytes: &[u8]) {
    let Ok(meta) = wire::decode_meta(bytes) else { return };
    let again = wire::encode_meta(&meta).expect("what was read is within all bounds");
    assert!(again.len() <= bytes.len(), "encoding must not add bytes");
    assert_eq!(wire::decode_meta(&again), Ok(meta));
    assert!(wire::decode_membership(bytes).is_err(), "it must not decode as a membership");
}

/// A readable membership survives encoding.
pub fn wire_membership(bytes: &[u8]) {
    let Ok(membership) = wire::decode_membership(bytes) else { return };
    let again = wire::encode_membership(&membership).expect("what was read is within all bounds");
    assert!(again.len() <= bytes.len(), "encoding must not add bytes");
    assert_eq!(wire::decode_membership(&again), Ok(membership));
}

/// An identity file with a correct checksum in its last line.
fn with_identity_checksum(bytes: &[u8]) -> Vec<u8> {
    let body = bytes.strip_suffix(b"\n").and_then(|rest| rest.iter().rposition(|byte| *byte == b'\n'));
    let mut file = bytes[..body.map_or(0, |last| last + 1)].to_vec();
    let crc = checksum(&file);
    file.extend(format!("crc = \"{crc:08x}\"\n").into_bytes());
    file
}

/// A sound identity file is byte for byte what the program would write.
pub fn identity(bytes: &[u8]) {
    for bytes in [bytes.to_vec(), with_identity_checksum(bytes)] {
        if let Ok(IdentityFile::Valid(identity)) = identity::parse(&bytes) {
            assert_eq!(identity::render(&identity).as_bytes(), bytes);
            assert_eq!(identity::check_host_name(&identity.host), Ok(()));
        }
    }
}

/// A readable record survives encoding, and does not become longer.
pub fn record(bytes: &[u8]) {
    if let Some((taken, written)) = inspect::reencode_record(bytes) {
        assert!(taken <= bytes.len() && written.len() <= taken, "encoding must not add bytes");
        assert_eq!(
            inspect::reencode_record(&written),
            Some((written.len(), written.clone())),
            "a second pass changes it"
        );
        assert_eq!(
            inspect::decode_entry_bytes(&written),
            inspect::decode_entry_bytes(&bytes[..taken]),
            "the entry is the same"
        );
    }
    drop(inspect::decode_entry_bytes(bytes));
}

pub fn read_request(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(wire::decode_request(&bytes)))
}

pub fn read_answer(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(wire::decode_answer(&bytes).map(|(_, answer)| block_in(&answer).map(wire::decode_block))))
}

pub fn read_meta(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(wire::decode_meta(&bytes)))
}

pub fn read_membership(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(wire::decode_membership(&bytes)))
}

pub fn read_identity(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(identity::parse(&bytes)))
}

pub fn read_record(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(inspect::decode_entry_bytes(&bytes)))
}
