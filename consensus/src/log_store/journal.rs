//! The journal: every acknowledged record, in order.
//!
//! It consists of files of equal size in one folder, called *slots*. A slot is created once: filled with zeros, synced,
//! renamed into place, and the folder synced. After that it is only overwritten. Overwriting costs a third less than
//! growing a file, and cannot run out of space. A slot in use is a *segment*, and segment numbers only grow. A batch is
//! one frame ([`frame`]), one write and one sync. A segment starts with a summary of the log, so that earlier segments
//! can be reused once their entries are purged.
//!
//! After a sync with no further work, a mark is written where the next frame will go. It says that the last frame is
//! durable. The mark itself is not synced, and the next frame overwrites it. It tells a damaged last frame from a torn
//! one ([`recover`]).
//!
//! Nothing here is retried. After an error the caller must stop, and may open the journal again.

mod frame;
pub(crate) mod recover;
mod segment;
mod slots;

#[cfg(feature = "testing")]
pub(super) mod correct_checksums;

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};

use crate::disk::{Disk, DiskFile};
use crate::identity::Incarnation;
use crate::limits::{BATCH_BYTES_MAX, SPARE_SEGMENTS_MAX};
use crate::log_store::fault::LogFault;
use crate::log_store::record::{self, LogRecord, LogSummary};
use crate::mutant::{self, Mutant};
use crate::platform::Platform;
use crate::types::LogId;

use frame::JournalFrameKind;
use recover::{JournalSlots, LogOpenError, RecoveredJournal};
use slots::SlotCreator;

pub(crate) use slots::discard;
pub(super) use slots::{FOLDER, create_reserve};
pub use slots::{quarantine, quarantine_folder};

/// Describes a segment that a newer version has written, if there is one. Reads only headers.
pub(crate) fn find_newer_segment(disk: &impl Disk) -> io::Result<Option<String>> {
    for name in disk.list(FOLDER)? {
        let (name, mut bytes) = (format!("{FOLDER}/{name}"), vec![0; segment::HEADER_BYTES]);
        disk.open(&name)?.read_at(&mut bytes, 0)?;
        if let Some(header) = segment::SegmentHeader::decode(&bytes).filter(|header| header.format > segment::FORMAT) {
            return Ok(Some(LogOpenError::TooNew(name, header.format).to_string()));
        }
    }
    Ok(None)
}

/// The largest size of a summary record.
const SUMMARY_BYTES_MAX: usize = 1 + (1 + 17) + 3 * (1 + 24);
/// The largest size of any record that is not an entry.
pub(super) const RECORD_BYTES_MAX: usize = SUMMARY_BYTES_MAX;

/// Reads above this size get a buffer of [`MAPPED_BUFFER_BYTES`].
const LARGE_READ_BYTES: usize = 1 << 20;
/// glibc always returns a buffer of this size to the system. After a smaller one is freed, it keeps twice that size of
/// free memory for good (`M_MMAP_THRESHOLD` in mallopt(3)). The unused part is never touched.
const MAPPED_BUFFER_BYTES: usize = 33 << 20;

/// Whether a journal has just been created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JournalAge {
    /// It is durable, and has only a header. Nothing else needs to be read or synced.
    New,
    /// It may contain anything.
    Existing,
}

/// The files of the segments by segment number, for readers.
pub(super) type Segments<G> = Arc<Mutex<BTreeMap<u32, Arc<<<G as Platform>::Disk as Disk>::File>>>>;

#[derive(Debug)]
struct SegmentInfo {
    number: u32,
    slot: String,
    highest_index: Option<u64>,
}

/// An open journal, owned by the writer.
pub(super) struct Journal<G: Platform> {
    slot_creator: SlotCreator<G>,
    frame_key: frame::FrameKey,
    segments: Segments<G>,
    file: Arc<<G::Disk as Disk>::File>,
    current: SegmentInfo,
    older_segments: VecDeque<SegmentInfo>,
    free_slots: Vec<(u32, String)>,
    next_number: u32,
    /// The offset and the number of the next frame.
    offset: usize,
    sequence: u64,
    /// The summary of the log once everything written is synced.
    summary: LogSummary,
    frame: Vec<u8>,
}

/// Where the records of a frame start.
#[derive(Debug, Clone, Copy)]
pub(super) struct FramePosition {
    pub(super) segment: u32,
    pub(super) offset: usize,
}

/// The files of a journal, for recovery.
struct DiskSlots<'a, D: Disk> {
    names: &'a [String],
    files: &'a [D::File],
    /// Only this many bytes of each file are read.
    bytes_max: usize,
    buffer: Vec<u8>,
}

impl<D: Disk> JournalSlots for DiskSlots<'_, D> {
    fn names(&self) -> &[String] {
        self.names
    }

    fn size(&self, nth: usize) -> io::Result<u64> {
        self.files[nth].size()
    }

    fn read_start(&mut self, nth: usize, most: usize) -> io::Result<Cow<'_, [u8]>> {
        let size = usize::try_from(self.files[nth].size()?).map_err(io::Error::other)?;
        let bytes = size.min(most).min(self.bytes_max);
        if bytes > LARGE_READ_BYTES {
            self.buffer.reserve(MAPPED_BUFFER_BYTES.saturating_sub(self.buffer.len()));
        }
        self.buffer.resize(bytes, 0);
        let read = self.files[nth].read_at(&mut self.buffer, 0)?;
        Ok(Cow::Borrowed(&self.buffer[..read]))
    }
}

/// The most bytes of records that fit into one frame, for segments of this size.
pub(super) fn payload_bytes_max(segment_bytes: u64) -> usize {
    let around = segment::HEADER_BYTES + 2 * frame::HEADER_BYTES + SUMMARY_BYTES_MAX + frame::ALIGN;
    usize::try_from(segment_bytes).unwrap_or(usize::MAX).saturating_sub(around).min(BATCH_BYTES_MAX)
}

impl<G: Platform> Journal<G> {
    /// Creates an empty journal. There must be none yet.
    pub(super) async fn create(
        disk: &G::Disk,
        incarnation: Incarnation,
        segment_bytes: u64,
        reserve_bytes: u64,
    ) -> io::Result<()> {
        let maker = SlotCreator::<G>::new(disk.clone(), incarnation, segment_bytes);
        create_reserve(disk, reserve_bytes)?;
        maker.create_slot(&maker.next_slot()?, 1, false).await?;
        disk.sync_folder("").await
    }

    pub(super) async fn open(
        disk: &G::Disk,
        incarnation: Incarnation,
        age: JournalAge,
    ) -> Result<(Self, RecoveredJournal), LogOpenError> {
        let names = slots::slot_paths(disk)?;
        if names.is_empty() {
            return Err(LogOpenError::Missing);
        }
        let mut files = Vec::new();
        for name in &names {
            files.push(disk.open(name).map_err(LogOpenError::disk(name))?);
        }
        let bytes_max = if age == JournalAge::New { segment::HEADER_BYTES } else { usize::MAX };
        let mut on_disk = DiskSlots::<G::Disk> { names: &names, files: &files, bytes_max, buffer: Vec::new() };
        let recovered = recover::recover_journal(&mut on_disk, incarnation)?;
        if recovered.torn {
            tracing::warn!(sequence = recovered.sequence, "the last frame of the journal is incomplete; it is removed");
        }
        if age == JournalAge::Existing {
            rewrite_last_frame(disk, &names, &files, &recovered).await?;
        }
        let mut files: Vec<_> = files.into_iter().map(|file| Some(Arc::new(file))).collect();
        let mut by_number = BTreeMap::new();
        let mut older = VecDeque::new();
        for live in &recovered.segments {
            by_number.insert(live.number, files[live.slot].take().expect("each slot is at most one segment"));
            older.push_back(SegmentInfo {
                number: live.number,
                slot: names[live.slot].clone(),
                highest_index: live.highest_index,
            });
        }
        let current = older.pop_back().expect("a recovered journal has a segment");
        let journal = Self {
            slot_creator: SlotCreator::new(disk.clone(), incarnation, recovered.segment_bytes),
            frame_key: recovered.frame_key,
            file: Arc::clone(&by_number[&current.number]),
            segments: Arc::new(Mutex::new(by_number)),
            current,
            older_segments: older,
            free_slots: recovered.free_slots.iter().map(|(number, slot)| (*number, names[*slot].clone())).collect(),
            next_number: recovered.next_number,
            offset: recovered.offset,
            sequence: recovered.sequence,
            summary: recovered.summary.clone(),
            frame: Vec::new(),
        };
        Ok((journal, recovered))
    }

    pub(super) fn segments(&self) -> Segments<G> {
        Arc::clone(&self.segments)
    }

    pub(super) const fn segment_bytes(&self) -> u64 {
        self.slot_creator.segment_bytes()
    }

    /// The last entry once everything written is synced.
    pub(super) const fn last_log_id(&self) -> Option<LogId> {
        self.summary.last
    }

    /// Writes one frame with these records, which `payload` has in encoded form. [`Journal::sync`] must follow.
    pub(super) async fn write_frame(
        &mut self,
        payload: &[u8],
        records: &[LogRecord],
    ) -> Result<FramePosition, LogFault> {
        let taken = frame::frame_bytes(SUMMARY_BYTES_MAX + payload.len());
        if self.offset > segment::HEADER_BYTES && self.offset + taken + frame::HEADER_BYTES > self.segment_end() {
            self.start_segment().await?;
        }
        self.frame.clear();
        self.frame.resize(frame::HEADER_BYTES, 0);
        if self.offset == segment::HEADER_BYTES {
            record::encode_record(&LogRecord::Summary(self.summary.clone()), &mut self.frame);
        }
        let put = FramePosition { segment: self.current.number, offset: self.offset + self.frame.len() };
        self.frame.extend_from_slice(payload);
        frame::seal_frame(&mut self.frame, JournalFrameKind::Batch, self.sequence, self.frame_key);
        assert!(
            self.offset + self.frame.len() + frame::HEADER_BYTES <= self.segment_end(),
            "a batch fits into a segment"
        );
        for record in records {
            self.summary.apply(record).map_err(|impossible| LogFault::broken_invariant(&impossible))?;
            if let LogRecord::Append(log_id) = record {
                self.current.highest_index = self.current.highest_index.max(Some(log_id.index));
            }
        }
        self.file.write_at(&self.frame, self.offset as u64).map_err(self.fault("write"))?;
        self.offset += self.frame.len();
        self.sequence += 1;
        Ok(put)
    }

    /// Makes everything written durable, and frees the segments that are no longer needed.
    pub(super) async fn sync(&mut self) -> Result<(), LogFault> {
        self.file.sync().await.map_err(self.fault("sync"))?;
        self.free_segments();
        Ok(())
    }

    /// Writes a mark after the last frame that says that this frame is durable. Call it only after a sync.
    pub(super) fn write_mark(&mut self) -> Result<(), LogFault> {
        let Some(last) = self.sequence.checked_sub(1) else { return Ok(()) };
        let mark = frame::encode_mark(JournalFrameKind::Synced, last, self.frame_key);
        self.file.write_at(&mark, self.offset as u64).map_err(self.fault("write"))
    }

    /// Waits until no background task of this journal uses the disk.
    pub(super) async fn finish(&mut self) {
        self.slot_creator.finish().await;
    }

    fn segment_end(&self) -> usize {
        usize::try_from(self.slot_creator.segment_bytes()).unwrap_or(usize::MAX)
    }

    fn fault(&self, during: &'static str) -> impl FnOnce(io::Error) -> LogFault + use<G> {
        let slot = self.current.slot.clone();
        move |error| LogFault::new(during, &slot, &error)
    }

    /// Continues in a new segment. Its header is durable before its first frame is written. Recovery relies on this: a
    /// new frame in a slot whose header is old counts as damage.
    async fn start_segment(&mut self) -> Result<(), LogFault> {
        let slot =
            if self.free_slots.is_empty() { self.slot_creator.spare().await? } else { self.free_slots.remove(0).1 };
        let failed = |during| {
            let slot = slot.clone();
            move |error| LogFault::new(during, &slot, &error)
        };
        let file = Arc::new(self.slot_creator.disk().open(&slot).map_err(failed("open"))?);
        let header = self.slot_creator.header(self.next_number, self.sequence);
        file.write_at(&header.encode(), 0).map_err(failed("write"))?;
        file.sync().await.map_err(failed("sync"))?;
        if let Some(last) = self.sequence.checked_sub(1) {
            let mark = frame::encode_mark(JournalFrameKind::Continued, last, self.frame_key);
            self.file.write_at(&mark, self.offset as u64).map_err(self.fault("write"))?;
        }
        self.lock_segments().insert(self.next_number, Arc::clone(&file));
        let current = SegmentInfo { number: self.next_number, slot, highest_index: None };
        self.older_segments.push_back(std::mem::replace(&mut self.current, current));
        self.file = file;
        self.offset = segment::HEADER_BYTES;
        self.frame_key = header.frame_key();
        self.next_number = self.next_number.checked_add(1).expect("segment numbers last for a thousand years");
        if self.free_slots.is_empty() {
            self.slot_creator.start_spare()?;
        }
        Ok(())
    }

    /// Frees segments whose entries are all purged, oldest first, and removes free ones above the limit.
    fn free_segments(&mut self) {
        let first = self.summary.first_index();
        // Earlier segments are only superfluous once the first frame of the current one is durable.
        if self.offset == segment::HEADER_BYTES {
            return;
        }
        while let Some(older) =
            self.older_segments.pop_front_if(|older| older.highest_index.is_none_or(|highest| highest < first))
        {
            self.lock_segments().remove(&older.number);
            self.free_slots.push((older.number, older.slot));
        }
        while self.free_slots.len() > SPARE_SEGMENTS_MAX {
            let (_, slot) = self.free_slots.remove(0);
            // If the file stays, the next start reuses it.
            if let Err(error) = self.slot_creator.disk().remove(&slot) {
                tracing::warn!(slot, %error, "cannot remove an unused journal segment");
            }
        }
    }

    fn lock_segments(&self) -> std::sync::MutexGuard<'_, BTreeMap<u32, Arc<<G::Disk as Disk>::File>>> {
        self.segments.lock().expect("nothing panics while it holds this lock")
    }
}

/// Makes sure that the data just read is on the disk. It may have come from the page cache: the program may have been
/// killed before a sync, or the last sync may have failed and left pages marked clean that were never written. Only the
/// last frame and the header before it can be in that state. Writing them again marks their pages dirty.
async fn rewrite_last_frame<D: Disk>(
    disk: &D,
    names: &[String],
    files: &[D::File],
    recovered: &RecoveredJournal,
) -> Result<(), LogOpenError> {
    let last = recovered.segments.last().expect("a recovered journal has a segment");
    let is_header = |bytes: &[u8]| segment::SegmentHeader::decode(bytes).is_some_and(|read| read.number == last.number);
    let header = rewrite(&files[last.slot], 0, segment::HEADER_BYTES, is_header).await;
    header.map_err(LogOpenError::disk(&names[last.slot]))?;
    if let Some(frame) = &recovered.last_frame {
        let written = rewrite(&files[frame.slot], frame.offset, frame.bytes, |bytes| frame.matches(bytes)).await;
        written.map_err(LogOpenError::disk(&names[frame.slot]))?;
    }
    disk.sync_folder(FOLDER).await.map_err(LogOpenError::disk(FOLDER))?;
    disk.sync_folder("").await.map_err(LogOpenError::disk(FOLDER))
}

/// Writes a range of a file again, and syncs it. The kernel may have evicted an unwritten page since recovery read it, so
/// the bytes are verified first.
async fn rewrite(
    file: &impl DiskFile,
    offset: usize,
    length: usize,
    is_unchanged: impl Fn(&[u8]) -> bool,
) -> io::Result<()> {
    let mut bytes = vec![0; length];
    let read = file.read_at(&mut bytes, offset as u64)?;
    if !is_unchanged(&bytes[..read]) {
        return Err(io::Error::other("the end of the journal changed while it was being opened"));
    }
    if !mutant::is(Mutant::PageCacheTrusted) {
        file.write_at(&bytes[..read], offset as u64)?;
    }
    file.sync().await
}
