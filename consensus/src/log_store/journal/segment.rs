//! A segment: a file of fixed size that is created once and then overwritten for each use.
//!
//! Its header is the first sector. It is written and synced before the first frame of each use:
//!
//! ```text
//! 0   8 bytes  "mgmtjrnl"
//! 8   u32      format
//! 8   u32      format version
//! 12  u32      segment number, one for each use; 0: never used
//! 16  u128     incarnation
//! 32  u64      sequence number of the first frame
//! 40  u64      size of the file
//! 48  u64      salt of this use
//! 56  u32      CRC32C of the 56 bytes above

use crate::identity::Incarnation;
use crate::log_store::journal::frame::FrameKey;

/// The version of the format on disk. A higher version is refused.
pub(super) const FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"mgmtjrnl";
/// The size of the header: one sector, which is written as a whole or not at all.
pub(super) const HEADER_BYTES: usize = 512;
/// The smallest segment. It has room for a summary, a vote and a mark, which the writer relies on.
pub(super) const BYTES_MIN: u64 = 1024;

/// The fields of the header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) format: u32,
    pub(super) number: u32,
    pub(super) incarnation: Incarnation,
    pub(super) first_sequence: u64,
    pub(super) file_bytes: u64,
    pub(super) salt: u64,
}

impl SegmentHeader {
    pub(super) const fn new(
        number: u32,
        incarnation: Incarnation,
        first_sequence: u64,
        file_bytes: u64,
        salt: u64,
    ) -> Self {
        Self { format: FORMAT, number, incarnation, first_sequence, file_bytes, salt }
    }

    pub(super) fn frame_key(&self) -> FrameKey {
        FrameKey::new(self.incarnation, Some(self.salt))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.extend(MAGIC);
        bytes.extend(self.format.to_le_bytes());
        bytes.extend(self.number.to_le_bytes());
        bytes.extend(self.incarnation.0.to_le_bytes());
        bytes.extend(self.first_sequence.to_le_bytes());
        bytes.extend(self.file_bytes.to_le_bytes());
        bytes.extend(self.salt.to_le_bytes());
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes.resize(HEADER_BYTES, 0);
        bytes
    }

    /// Decodes a header; `None` if the bytes are not a valid one.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (fields, rest) = bytes.split_at_checked(56)?;
        let crc = u32::from_le_bytes(rest.get(..4)?.try_into().ok()?);
        if &fields[..8] != MAGIC || crc32c::crc32c(fields) != crc {
            return None;
        }
        Some(Self {
            format: u32::from_le_bytes(fields[8..12].try_into().ok()?),
            number: u32::from_le_bytes(fields[12..16].try_into().ok()?),
            incarnation: Incarnation(u128::from_le_bytes(fields[16..32].try_into().ok()?)),
            first_sequence: u64::from_le_bytes(fields[32..40].try_into().ok()?),
            file_bytes: u64::from_le_bytes(fields[40..48].try_into().ok()?),
            salt: u64::from_le_bytes(fields[48..56].try_into().ok()?),
        })
    }
}
