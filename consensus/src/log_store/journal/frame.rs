//! A frame: the records of one batch, with one sequence number and one checksum.
//!
//! ```text
//! 0   u32  bytes of the payload
//! 4   u32  CRC32C of the payload
//! 8   u64  sequence number: always one more than that of the frame before
//! 16  u32  kind: 'B', a batch; 'S', a mark: frame `sequence` is durable;
//!          'N', a mark: frame `sequence` is durable, and the log continues in the next segment
//! 20  u64  salt of this use of the segment
//! 28  u32  CRC32C of the incarnation and of the 28 bytes above
//! 32       payload, padded with zeros to a multiple of 8
//! ```
//!
//! All numbers are little endian. The header's CRC covers the payload's CRC, so both together cover everything.
//!
//! The incarnation is part of the CRC, so that a frame of another log is never mistaken for one of this log. The salt
//! is random for each use of a segment and never leaves this host. So a member cannot store a command that looks like a
//! frame: old commands remain in reused segments, where a later frame would count as damage.

use crate::identity::Incarnation;

/// The size of the header, and of a mark.
pub(super) const HEADER_BYTES: usize = 32;
/// The part of the header that its checksum covers.
const CHECKED_BYTES: usize = 28;
/// Frames start at multiples of this.
pub(super) const ALIGN: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JournalFrameKind {
    /// A batch of records.
    Batch,
    /// A mark: the frame with this sequence number is synced.
    Synced,
    /// A mark: that frame is synced, and the log continues in the next segment.
    Continued,
}

impl JournalFrameKind {
    const fn code(self) -> u32 {
        match self {
            Self::Batch => b'B' as u32,
            Self::Synced => b'S' as u32,
            Self::Continued => b'N' as u32,
        }
    }

    const fn from_code(code: u32) -> Option<Self> {
        match code.to_le_bytes() {
            [b'B', 0, 0, 0] => Some(Self::Batch),
            [b'S', 0, 0, 0] => Some(Self::Synced),
            [b'N', 0, 0, 0] => Some(Self::Continued),
            _ => None,
        }
    }
}

/// A frame header with a valid checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JournalFrameHeader {
    pub(super) kind: JournalFrameKind,
    pub(super) sequence: u64,
    pub(super) payload_bytes: usize,
    payload_crc: u32,
}

/// The size of a frame with a payload of this length.
pub(super) const fn frame_bytes(payload: usize) -> usize {
    (HEADER_BYTES + payload).next_multiple_of(ALIGN)
}

/// What all frames of one use of a segment have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FrameKey {
    /// The CRC of the incarnation, with which the checksum of each header starts.
    seed: u32,
    /// `None` if it is unknown: then any salt is accepted.
    salt: Option<u64>,
}

impl FrameKey {
    /// The key for a segment of this incarnation's log.
    pub(super) fn new(incarnation: Incarnation, salt: Option<u64>) -> Self {
        Self { seed: crc32c::crc32c(&incarnation.0.to_le_bytes()), salt }
    }

    /// The key for a segment of the same log whose header cannot be read.
    pub(super) const fn without_salt(self) -> Self {
        Self { salt: None, ..self }
    }
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

impl JournalFrameHeader {
    /// Reads the header at an offset; `None` if there is no valid one.
    pub(super) fn read_at_offset(bytes: &[u8], offset: usize, key: FrameKey) -> Option<Self> {
        // The cheapest check first: this runs for every multiple of 8 after the end of the log.
        if !matches!(bytes.get(offset.checked_add(16)?)?, b'B' | b'S' | b'N') {
            return None;
        }
        let header = bytes.get(offset..offset.checked_add(HEADER_BYTES)?)?;
        let kind = JournalFrameKind::from_code(read_u32(header, 16))?;
        let salt = u64::from_le_bytes(header[20..28].try_into().expect("eight bytes"));
        let checked = crc32c::crc32c_append(key.seed, &header[..CHECKED_BYTES]);
        if key.salt.is_some_and(|own| own != salt) || checked != read_u32(header, CHECKED_BYTES) {
            return None;
        }
        Some(Self {
            kind,
            sequence: u64::from_le_bytes(header[8..16].try_into().expect("eight bytes")),
            payload_bytes: usize::try_from(read_u32(header, 0)).ok()?,
            payload_crc: read_u32(header, 4),
        })
    }

    /// The payload of the frame at this offset, and whether its checksum is right; `None` if the frame is cut short.
    pub(super) fn payload<'a>(&self, bytes: &'a [u8], offset: usize) -> Option<(&'a [u8], bool)> {
        let start = offset + HEADER_BYTES;
        let payload = bytes.get(start..start.checked_add(self.payload_bytes)?)?;
        Some((payload, crc32c::crc32c(payload) == self.payload_crc))
    }
}

/// Completes a frame that starts with room for the header: fills in the header and adds the padding.
pub(super) fn seal_frame(frame: &mut Vec<u8>, kind: JournalFrameKind, sequence: u64, key: FrameKey) {
    let payload = frame.len() - HEADER_BYTES;
    let crc = crc32c::crc32c(&frame[HEADER_BYTES..]);
    frame[0..4].copy_from_slice(&u32::try_from(payload).expect("a frame fits into a segment").to_le_bytes());
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    frame[8..16].copy_from_slice(&sequence.to_le_bytes());
    frame[16..20].copy_from_slice(&kind.code().to_le_bytes());
    frame[20..28].copy_from_slice(&key.salt.unwrap_or_default().to_le_bytes());
    let header = crc32c::crc32c_append(key.seed, &frame[..CHECKED_BYTES]);
    frame[CHECKED_BYTES..HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
    frame.resize(frame_bytes(payload), 0);
}

/// Builds a mark.
pub(super) fn encode_mark(kind: JournalFrameKind, sequence: u64, key: FrameKey) -> Vec<u8> {
    let mut frame = vec![0; HEADER_BYTES];
    seal_frame(&mut frame, kind, sequence, key);
    frame
}

/// Corrects the checksums of the frame at the front and returns its size. `None` after the last batch.
#[cfg(feature = "testing")]
pub(super) fn correct_frame(bytes: &mut [u8], key: FrameKey) -> Option<usize> {
    let header = bytes.get(..HEADER_BYTES)?;
    let (kind, length) =
        (JournalFrameKind::from_code(read_u32(header, 16))?, usize::try_from(read_u32(header, 0)).ok()?);
    let payload = bytes.get(HEADER_BYTES..HEADER_BYTES.checked_add(length)?)?;
    let crc = crc32c::crc32c(payload);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    bytes[20..28].copy_from_slice(&key.salt.unwrap_or_default().to_le_bytes());
    let header = crc32c::crc32c_append(key.seed, &bytes[..CHECKED_BYTES]);
    bytes[CHECKED_BYTES..HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
    (kind == JournalFrameKind::Batch).then(|| self::frame_bytes(length))
}
