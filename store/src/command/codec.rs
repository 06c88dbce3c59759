//! Encoding: bincode inside frames of our own, which have a kind, a version, a length and a checksum. Only this module
//! uses bincode.
//!
//! Input is untrusted until it is decoded. No memory is allocated because of a number that the input claims: text and
//! bytes are borrowed from the input, and lists grow as their items are found.

use std::fmt;
use std::marker::PhantomData;

use bincode::Options;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::outcome::CommandError;

/// Layout: kind u8, version u8, length u32, crc32c u32 over everything else; little endian.
const FRAME_HEAD_BYTES: usize = 10;
/// The position of the checksum.
const CHECKSUM: std::ops::Range<usize> = 6..FRAME_HEAD_BYTES;

/// The contents of a frame. The numbers are stored and never change. Each kind has its own versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreFrameKind {
    Command = 1,
    Request = 2,
    Outcome = 3,
    Peer = 16,
    Token = 17,
    Lock = 18,
    Manifest = 19,
    Number = 20,
    Absence = 21,
    Section = 32,
}

/// Why bytes cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// They are well formed, but a newer version of the program has written them.
    #[error("{0}")]
    Unknown(String),
    /// They are malformed.
    #[error("{0}")]
    Refused(#[from] CommandError),
}

/// The bytes are malformed.
pub(crate) const MALFORMED: DecodeError = DecodeError::Refused(CommandError::Malformed);

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_fixint_encoding().reject_trailing_bytes()
}

/// Encodes a value without a frame.
pub(super) fn encode_bare<T: Serialize>(value: &T) -> Vec<u8> {
    options().serialize(value).expect("our types have known lengths, and a vector takes any number of bytes")
}

/// Encodes a value in a frame.
pub(crate) fn encode_frame<T: Serialize>(kind: StoreFrameKind, version: u8, value: &T) -> Vec<u8> {
    let size = options().serialized_size(value).expect("our types have known lengths");
    let mut bytes = Vec::with_capacity(FRAME_HEAD_BYTES + size as usize);
    bytes.resize(FRAME_HEAD_BYTES, 0);
    options().serialize_into(&mut bytes, value).expect("our types have known lengths, and a vector takes all bytes");
    let length = u32::try_from(bytes.len() - FRAME_HEAD_BYTES).expect("limits bound everything that is stored or sent");
    bytes[0] = kind as u8;
    bytes[1] = version;
    bytes[2..6].copy_from_slice(&length.to_le_bytes());
    let checksum = checksum(&bytes);
    bytes[CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// The length of the frame that begins with these bytes; `None` if its head is incomplete.
pub(crate) fn frame_len(bytes: &[u8]) -> Option<usize> {
    let length = bytes.get(2..6)?.try_into().ok()?;
    usize::try_from(u32::from_le_bytes(length)).ok()?.checked_add(FRAME_HEAD_BYTES)
}

/// Checks a frame, and returns its contents. `known` is the highest version that this program supports.
pub(crate) fn open_frame(kind: StoreFrameKind, known: u8, bytes: &[u8]) -> Result<&[u8], DecodeError> {
    if bytes.len() < FRAME_HEAD_BYTES || frame_len(bytes) != Some(bytes.len()) || bytes[0] != kind as u8 {
        return Err(MALFORMED);
    }
    let stored = u32::from_le_bytes(bytes[CHECKSUM].try_into().map_err(|_| MALFORMED)?);
    if stored != checksum(bytes) {
        return Err(MALFORMED);
    }
    match bytes[1] {
        0 => Err(MALFORMED),
        version if version > known => Err(DecodeError::Unknown(format!("version {version} of {kind:?} is unknown"))),
        _ => Ok(&bytes[FRAME_HEAD_BYTES..]),
    }
}

/// Decodes a value without a frame. All bytes must belong to it.
pub(crate) fn decode_bare<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    options().with_limit(bytes.len() as u64).deserialize(bytes).map_err(|_| MALFORMED)
}

fn checksum(frame: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&frame[..CHECKSUM.start]), &frame[FRAME_HEAD_BYTES..])
}

/// Bytes that are borrowed from the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BorrowedBytes<'a>(pub(crate) &'a [u8]);

impl Serialize for BorrowedBytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for BorrowedBytes<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Self)
    }
}

/// A list of at most `MAX` items.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BoundedList<T, const MAX: usize>(pub(crate) Vec<T>);

impl<T: Serialize, const MAX: usize> Serialize for BoundedList<T, MAX> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.0.len()))?;
        for item in &self.0 {
            list.serialize_element(item)?;
        }
        list.end()
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for BoundedList<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Items<T, const MAX: usize>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for Items<T, MAX> {
            type Value = BoundedList<T, MAX>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "at most {MAX} items")
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
                let claimed = seq.size_hint().unwrap_or_default();
                if claimed > MAX {
                    return Err(A::Error::invalid_length(claimed, &self));
                }
                // The claimed number may be wrong, so the list grows as items are found.
                let mut items = Vec::with_capacity(claimed.min(8));
                while let Some(item) = seq.next_element()? {
                    items.push(item);
                }
                Ok(BoundedList(items))
            }
        }
        deserializer.deserialize_seq(Items(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_damaged_frame_is_refused() {
        let frame = encode_frame(StoreFrameKind::Number, 1, &7u64);
        assert_eq!(decode_bare::<u64>(open_frame(StoreFrameKind::Number, 1, &frame).unwrap()), Ok(7));
        for bit in 0..frame.len() * 8 {
            let mut damaged = frame.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(open_frame(StoreFrameKind::Number, 1, &damaged), Err(MALFORMED), "bit {bit}");
        }
        for cut in 0..frame.len() {
            assert_eq!(open_frame(StoreFrameKind::Number, 1, &frame[..cut]), Err(MALFORMED), "cut at {cut}");
        }
        assert_eq!(open_frame(StoreFrameKind::Lock, 1, &frame), Err(MALFORMED), "another kind");
        let newer = encode_frame(StoreFrameKind::Number, 2, &7u64);
        assert_matches!(open_frame(StoreFrameKind::Number, 1, &newer), Err(DecodeError::Unknown(_)));
    }

    #[test]
    fn a_length_beyond_the_input_is_refused() {
        for claimed in [9, 1 << 20, u64::MAX / 2, u64::MAX] {
            let mut bytes = claimed.to_le_bytes().to_vec();
            bytes.extend([1; 16]);
            assert_eq!(decode_bare::<BoundedList<u64, 8>>(&bytes), Err(MALFORMED));
            assert_eq!(decode_bare::<BorrowedBytes<'_>>(&bytes), Err(MALFORMED));
            assert_eq!(decode_bare::<&str>(&bytes), Err(MALFORMED));
        }
    }
}
