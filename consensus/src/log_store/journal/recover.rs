//! Recovers the state of the log from the bytes of all segments, or finds where it is damaged. This module only reads
//! and decides; its callers act on the result.
//!
//! Frames have consecutive numbers, and frame n + 1 is written only after the sync of frame n has returned. So a crash
//! can leave at most one frame incomplete, the last one. If frame n is invalid and nothing shows that it was ever
//! durable, then it was torn and never acknowledged: the log ends before it. A frame or mark with a later number shows
//! that it was durable. In that case acknowledged data is lost: the log is damaged, and a voter must not use it.
//!
//! These cases cannot be detected here:
//! - damage to the last frame, if neither a mark nor a later frame had reached the disk;
//! - loss of the newest segment files, if the mark in the segment before them had not reached the disk;
//! - an old copy of the whole directory. Other members detect that one: the log is behind what this member
//!   acknowledged.

use std::borrow::Cow;
use std::io;

use crate::identity::Incarnation;
use crate::log_store::entry_locations::{EntryLocation, EntryLocations};
use crate::log_store::journal::frame::{self, FrameKey, JournalFrameKind};
use crate::log_store::journal::segment::{self, FORMAT};
use crate::log_store::record::{self, LogRecord, LogSummary};
use crate::mutant::{self, Mutant};

/// The files of a journal.
pub(crate) trait JournalSlots {
    /// Their names. The order must stay the same between calls.
    fn names(&self) -> &[String];

    /// The size of the `nth` file.
    ///
    /// # Errors
    /// An error from the disk.
    fn size(&self, nth: usize) -> io::Result<u64>;

    /// The first `most` bytes of the `nth` file, or all if it is shorter.
    ///
    /// # Errors
    /// An error from the disk.
    fn read_start(&mut self, nth: usize, most: usize) -> io::Result<Cow<'_, [u8]>>;
}

/// Frame and segment numbers above these limits are damage: they cannot be reached by counting, and one is added to
/// them.
const SEQUENCE_MAX: u64 = u64::MAX / 2;
const NUMBER_MAX: u32 = u32::MAX / 2;

/// Where a journal is damaged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file} is damaged at offset {offset}: {reason}")]
pub struct JournalDamage {
    pub file: String,
    pub offset: u64,
    pub reason: String,
}

/// Why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum LogOpenError {
    /// There is no journal.
    #[error("there is no journal")]
    Missing,
    /// Data that was synced is missing or wrong. A voter must not continue with this log.
    #[error(transparent)]
    Damaged(#[from] JournalDamage),
    /// A newer version has written the journal, which must stay as it is.
    #[error("{0} has format {1}, but this mgmt reads only {FORMAT}")]
    TooNew(String, u32),
    /// The journal belongs to another incarnation.
    #[error("the journal belongs to incarnation {0}")]
    OtherIncarnation(Incarnation),
    /// A file cannot be read.
    #[error("cannot read {file}: {source}")]
    Disk {
        file: String,
        /// The error from the disk.
        source: io::Error,
    },
}

impl LogOpenError {
    /// Adds the name of the file to an error from the disk.
    pub(super) fn disk(file: &str) -> impl FnOnce(io::Error) -> Self {
        let file = file.to_owned();
        move |source| Self::Disk { file, source }
    }
}

/// A segment in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LiveSegment {
    pub(crate) number: u32,
    pub(crate) slot: usize,
    /// The highest index of an entry in the segment.
    pub(crate) highest_index: Option<u64>,
}

/// Where the last frame of a journal is.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct LastFrame {
    pub(super) slot: usize,
    pub(super) offset: usize,
    pub(super) bytes: usize,
    sequence: u64,
    key: frame::FrameKey,
}

impl LastFrame {
    /// Whether `bytes` are this frame, complete and intact.
    pub(super) fn matches(&self, bytes: &[u8]) -> bool {
        frame::JournalFrameHeader::read_at_offset(bytes, 0, self.key).is_some_and(|header| {
            header.kind == JournalFrameKind::Batch
                && header.sequence == self.sequence
                && header.payload(bytes, 0).is_some_and(|(_, is_whole)| is_whole)
        })
    }
}

/// The state of a recovered journal.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RecoveredJournal {
    pub(in crate::log_store) summary: LogSummary,
    pub(in crate::log_store) register: EntryLocations,
    /// The segments, oldest first. Writing continues in the last one.
    pub(crate) segments: Vec<LiveSegment>,
    /// Slots that may be reused, with the segment number of their last use, lowest first.
    pub(crate) free_slots: Vec<(u32, usize)>,
    /// Size of each file.
    pub(crate) segment_bytes: u64,
    /// The offset of the next frame in the last segment.
    pub(crate) offset: usize,
    /// The number of the next frame.
    pub(crate) sequence: u64,
    /// The number of the next segment.
    pub(crate) next_number: u32,
    /// The last frame. It is the only frame that may not have been synced.
    pub(crate) last_frame: Option<LastFrame>,
    /// An incomplete frame was ignored.
    pub(crate) torn: bool,
    /// The key of the last segment.
    pub(super) frame_key: FrameKey,
}

pub(crate) fn recover_journal(
    slots: &mut dyn JournalSlots,
    incarnation: Incarnation,
) -> Result<RecoveredJournal, LogOpenError> {
    let headers = read_headers(slots, incarnation)?;
    let chain = find_chain(slots, &headers)?;
    let mut replay = Replay::new(FrameKey::new(incarnation, None));
    let mut live: Vec<LiveSegment> = Vec::new();
    let mut end = segment::HEADER_BYTES;
    for (position, &slot) in chain.iter().enumerate() {
        let header = headers[slot].expect("each segment of the chain has a header");
        let name = slots.names()[slot].clone();
        if let Some(before) = position.checked_sub(1).filter(|_| header.first_sequence != replay.next_sequence) {
            if mutant::is(Mutant::DamageCutLikeTail) {
                break;
            }
            let why = format!(
                "frame {} is not valid, but {name} begins with frame {}",
                replay.next_sequence, header.first_sequence
            );
            return Err(damage_at(slots, chain[before], end, why));
        }
        replay.begin_segment(slot, &header);
        let bytes = read_slot(slots, slot)?;
        match replay.read_segment(&bytes) {
            Ok(offset) => end = offset,
            Err((offset, why)) => return Err(JournalDamage { file: name, offset: offset as u64, reason: why }.into()),
        }
        live.push(LiveSegment { number: header.number, slot, highest_index: replay.highest_index });
    }
    let last = live.last().expect("the chain has a segment").slot;
    let torn =
        if mutant::is(Mutant::DamageCutLikeTail) { false } else { check_end(slots, &replay, &headers, &live, end)? };
    replay.check_complete().map_err(|why| damage_at(slots, live[0].slot, segment::HEADER_BYTES, why))?;
    if replay.next_sequence > SEQUENCE_MAX {
        return Err(damage_at(slots, last, end, format!("frame number {} is above the limit", replay.next_sequence)));
    }
    let used: Vec<_> = live.iter().map(|live| live.slot).collect();
    let number = |slot: usize| headers[slot].map_or(0, |header| header.number);
    let mut free: Vec<_> = (0..headers.len()).filter(|s| !used.contains(s)).map(|slot| (number(slot), slot)).collect();
    free.sort_unstable();
    let highest = (0..headers.len()).map(number).max().expect("there are slots");
    Ok(RecoveredJournal {
        summary: replay.summary,
        register: replay.register,
        segment_bytes: headers[last].expect("each segment of the chain has a header").file_bytes,
        segments: live,
        free_slots: free,
        offset: end,
        sequence: replay.next_sequence,
        next_number: highest + 1,
        last_frame: replay.last_frame,
        torn,
        frame_key: replay.key,
    })
}

fn damage_at(slots: &dyn JournalSlots, slot: usize, offset: usize, why: String) -> LogOpenError {
    JournalDamage { file: slots.names()[slot].clone(), offset: offset as u64, reason: why }.into()
}

fn read_slot(slots: &mut dyn JournalSlots, slot: usize) -> Result<Cow<'_, [u8]>, LogOpenError> {
    let name = slots.names()[slot].clone();
    slots.read_start(slot, usize::MAX).map_err(LogOpenError::disk(&name))
}

/// Reads the headers of all slots, and checks their format, incarnation and size. `None`: the slot has no valid header.
fn read_headers(
    slots: &mut dyn JournalSlots,
    mine: Incarnation,
) -> Result<Vec<Option<segment::SegmentHeader>>, LogOpenError> {
    let mut headers = Vec::new();
    for slot in 0..slots.names().len() {
        let name = slots.names()[slot].clone();
        let bytes = slots.read_start(slot, segment::HEADER_BYTES).map_err(LogOpenError::disk(&name))?;
        headers.push(segment::SegmentHeader::decode(&bytes));
    }
    let Some(known) = headers.iter().flatten().next().copied() else {
        return Err(damage_at(slots, 0, 0, "no segment has a header".to_owned()));
    };
    for (slot, header) in headers.iter().enumerate() {
        let header = header.unwrap_or(known);
        if header.format > FORMAT {
            return Err(LogOpenError::TooNew(slots.names()[slot].clone(), header.format));
        }
        if header.incarnation != mine {
            return Err(LogOpenError::OtherIncarnation(header.incarnation));
        }
        let name = slots.names()[slot].clone();
        let size = slots.size(slot).map_err(LogOpenError::disk(&name))?;
        if size < segment::BYTES_MIN {
            let why = format!("the file has only {size} bytes");
            return Err(JournalDamage { file: slots.names()[slot].clone(), offset: size, reason: why }.into());
        }
        if header.file_bytes != size || size != known.file_bytes || u32::try_from(size).is_err() {
            let why = format!("the file has {size} bytes instead of {}", known.file_bytes);
            return Err(JournalDamage { file: slots.names()[slot].clone(), offset: size, reason: why }.into());
        }
    }
    Ok(headers)
}

/// The slots of the segments up to the highest number without a gap, oldest first. Segments below a gap were freed.
/// Whether a segment is missing is checked after all have been read.
fn find_chain(
    slots: &dyn JournalSlots,
    headers: &[Option<segment::SegmentHeader>],
) -> Result<Vec<usize>, LogOpenError> {
    let numbered = headers.iter().enumerate().filter_map(|(slot, header)| header.map(|header| (header.number, slot)));
    let mut used: Vec<_> = numbered.filter(|(number, _)| *number > 0).collect();
    used.sort_unstable_by(|a, b| b.cmp(a));
    let Some(&(highest, first)) = used.first() else {
        return Err(damage_at(slots, 0, 0, "no segment was ever used".to_owned()));
    };
    if highest > NUMBER_MAX {
        return Err(damage_at(slots, first, 12, format!("segment number {highest} is above the limit")));
    }
    if let Some(twice) = used.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        return Err(damage_at(
            slots,
            twice[0].1,
            12,
            format!("another file has the same segment number {}", twice[0].0),
        ));
    }
    let unbroken = used.iter().zip(0..).take_while(|((number, _), back)| *number == highest - back);
    let mut chain: Vec<_> = unbroken.map(|((_, slot), _)| *slot).collect();
    chain.reverse();
    Ok(chain)
}

/// Searches for anything written after the invalid frame at `end`, which would be damage. Returns whether the log ends
/// with a torn frame.
fn check_end(
    slots: &mut dyn JournalSlots,
    replay: &Replay,
    headers: &[Option<segment::SegmentHeader>],
    live: &[LiveSegment],
    end: usize,
) -> Result<bool, LogOpenError> {
    let last = live.last().expect("the chain has a segment").slot;
    let names = slots.names().to_vec();
    let later = |slot: usize, offset: usize, sequence: u64| {
        let why = format!(
            "frame {} is not valid, but frame {sequence} in {} was written later",
            replay.next_sequence, names[slot]
        );
        LogOpenError::from(JournalDamage { file: names[last].clone(), offset: offset as u64, reason: why })
    };
    let bytes = read_slot(slots, last)?;
    let mut from = end;
    let mut torn = false;
    if let Some(header) = frame::JournalFrameHeader::read_at_offset(&bytes, end, replay.key) {
        if header.kind == JournalFrameKind::Batch && header.sequence == replay.next_sequence {
            // Its header has arrived. Skip its payload: a member chooses those bytes, so they prove nothing.
            torn = true;
            from = end.saturating_add(frame::frame_bytes(header.payload_bytes));
        } else if header.kind == JournalFrameKind::Continued
            && header.sequence.checked_add(1) == Some(replay.next_sequence)
        {
            let why = "the log continues in another segment, which is missing".to_owned();
            return Err(JournalDamage { file: names[last].clone(), offset: end as u64, reason: why }.into());
        }
    }
    if let Some((_, sequence)) = replay.find_later_frame(&bytes, from, replay.key) {
        return Err(later(last, end, sequence));
    }
    drop(bytes);
    for slot in (0..names.len()).filter(|slot| live.iter().all(|live| live.slot != *slot)) {
        let key = headers[slot].map_or(replay.key.without_salt(), |header| header.frame_key());
        if let Some((_, sequence)) = replay.find_later_frame(&read_slot(slots, slot)?, segment::HEADER_BYTES, key) {
            return Err(later(slot, end, sequence));
        }
    }
    Ok(torn)
}

/// The state of the log while its frames are read.
struct Replay {
    /// The key of the current segment.
    key: FrameKey,
    summary: LogSummary,
    register: EntryLocations,
    /// Entries before this index were in segments that are gone. They must all turn out to be purged or truncated.
    missing_before: u64,
    /// The number of the next frame.
    next_sequence: u64,
    /// The slot of the current segment.
    slot: usize,
    number: u32,
    highest_index: Option<u64>,
    started: bool,
    last_frame: Option<LastFrame>,
}

impl Replay {
    const fn new(key: FrameKey) -> Self {
        Self {
            key,
            summary: LogSummary { vote: None, committed: None, purged: None, last: None },
            register: EntryLocations::starting_at(0),
            missing_before: 0,
            next_sequence: 0,
            slot: 0,
            number: 0,
            highest_index: None,
            started: false,
            last_frame: None,
        }
    }

    fn begin_segment(&mut self, slot: usize, header: &segment::SegmentHeader) {
        if !self.started {
            self.next_sequence = header.first_sequence;
        }
        (self.slot, self.number, self.highest_index, self.key) = (slot, header.number, None, header.frame_key());
    }

    /// Reads the frames of a segment, and returns the offset of the first invalid one. An error is damage.
    fn read_segment(&mut self, bytes: &[u8]) -> Result<usize, (usize, String)> {
        let mut at = segment::HEADER_BYTES;
        while let Some(header) = frame::JournalFrameHeader::read_at_offset(bytes, at, self.key) {
            if header.kind != JournalFrameKind::Batch || header.sequence != self.next_sequence {
                break;
            }
            let Some((payload, whole)) = header.payload(bytes, at) else { break };
            let taken = frame::frame_bytes(payload.len());
            if at + taken + frame::HEADER_BYTES > bytes.len() {
                return Err((at, "there is no room for a mark after the frame".to_owned()));
            }
            if !whole && !mutant::is(Mutant::TornTailAccepted) {
                break;
            }
            match self.apply_batch(payload, at) {
                Err(_) if !whole => break,
                result => result.map_err(|why| (at, why))?,
            }
            self.last_frame =
                Some(LastFrame { slot: self.slot, offset: at, bytes: taken, sequence: header.sequence, key: self.key });
            self.next_sequence =
                self.next_sequence.checked_add(1).ok_or((at, "the frame number is above the limit".to_owned()))?;
            at += taken;
        }
        Ok(at)
    }

    fn apply_batch(&mut self, payload: &[u8], frame_at: usize) -> Result<(), String> {
        let mut rest = payload;
        if frame_at == segment::HEADER_BYTES {
            let (record, taken) = record::decode_record(rest).map_err(|malformed| malformed.to_string())?;
            self.check_summary(&record)?;
            rest = &rest[taken..];
        }
        while !rest.is_empty() {
            let (record, taken) = record::decode_record(rest).map_err(|malformed| malformed.to_string())?;
            if matches!(record, LogRecord::Summary(_)) {
                return Err("there is a summary in the middle of a segment".to_owned());
            }
            self.summary.apply(&record).map_err(|impossible| impossible.to_string())?;
            let offset = frame_at + frame::HEADER_BYTES + (payload.len() - rest.len());
            self.record_location(&record, &rest[..taken], offset)?;
            rest = &rest[taken..];
        }
        Ok(())
    }

    /// Checks the first record of a segment. The first segment starts with it; later ones must repeat the known state.
    fn check_summary(&mut self, record: &LogRecord) -> Result<(), String> {
        let LogRecord::Summary(summary) = record else {
            return Err("the segment does not begin with a summary".to_owned());
        };
        if !self.started {
            self.summary = summary.clone();
            self.register = EntryLocations::starting_at(summary.next_index());
            self.missing_before = summary.next_index();
            self.started = true;
        } else if *summary != self.summary {
            return Err("the summary differs from the end of the segment before".to_owned());
        }
        Ok(())
    }

    fn record_location(&mut self, record: &LogRecord, bytes: &[u8], offset: usize) -> Result<(), String> {
        match record {
            LogRecord::Append(log_id) => {
                let narrow = |number: usize| u32::try_from(number).map_err(|_| "a segment is too long".to_owned());
                let (offset, length) = (narrow(offset)?, narrow(bytes.len())?);
                let place = EntryLocation { crc: crc32c::crc32c(bytes), segment: self.number, offset, bytes: length };
                self.register.push(log_id.index, place);
                self.highest_index = self.highest_index.max(Some(log_id.index));
            }
            LogRecord::Truncate(_) => {
                self.register.truncate(self.summary.next_index());
                self.missing_before = self.missing_before.min(self.summary.next_index());
            }
            LogRecord::Purge(_) => self.register.purge(self.summary.first_index()),
            LogRecord::Vote(_) | LogRecord::Committed(_) | LogRecord::Summary(_) => {}
        }
        Ok(())
    }

    /// Checks, after everything has been read, that no entry is missing.
    fn check_complete(&self) -> Result<(), String> {
        let first = self.summary.first_index();
        if self.missing_before > first {
            return Err(format!("entries {first} to {} were in a segment that is missing", self.missing_before - 1));
        }
        Ok(())
    }

    /// The first frame or mark from an offset on that was written after the expected next frame.
    fn find_later_frame(&self, bytes: &[u8], from: usize, key: FrameKey) -> Option<(usize, u64)> {
        (from..bytes.len()).step_by(frame::ALIGN).find_map(|at| {
            let header = frame::JournalFrameHeader::read_at_offset(bytes, at, key)?;
            (header.sequence >= self.next_sequence).then_some((at, header.sequence))
        })
    }
}
