//! A journal of 64 KiB, damaged at every byte, truncated to every length, and with every bit flipped. Recovery must
//! return the original state, or the state before the last frame, or reject the journal.
//!
//! `MGMT_SLOW=1 cargo test --test consensus log_damage` tries every length and every bit; without it only some.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use mgmt_consensus::disk::{Disk as _, DiskFile as _};
use mgmt_consensus::log_store::index::memory::MemoryIndexOpener;
use mgmt_consensus::log_store::inspect::{JournalSummary, recover};
use mgmt_consensus::log_store::{LogOpenError, LogStoreOptions};
use openraft::storage::RaftLogStorage as _;

use crate::log_support::{Disk, Log, ME, append, entry, log_id, run, say, small, vote};

const SEGMENT_BYTES: usize = 16 << 10;
const MARK_BYTES: usize = 24;
/// In a short run, one flip or cut in this many is tried. Not a multiple of 8, so that all bit positions occur.
const STRIDE: usize = 79;

/// A journal, and all its earlier states.
struct Journal {
    files: Vec<Vec<u8>>,
    /// The same files before the last slot was reused.
    stale: Vec<Vec<u8>>,
    /// The state after each number of frames.
    states: States,
    /// The file that was written last, and the offsets of its last frame and of the mark after it.
    last: usize,
    frame: usize,
    end: usize,
}

fn files(disk: &Disk) -> Vec<Vec<u8>> {
    let names = disk.list("journal").unwrap();
    let read = |name: &String| {
        let file = disk.open(&format!("journal/{name}")).unwrap();
        let mut bytes = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
        file.read_at(&mut bytes, 0).unwrap();
        bytes
    };
    names.iter().map(read).collect()
}

fn sized(segment_bytes: usize) -> LogStoreOptions {
    LogStoreOptions { segment_bytes: segment_bytes as u64, ..small(Arc::new(MemoryIndexOpener)) }
}

type States = BTreeMap<u64, JournalSummary>;

fn remember(disk: &Disk, states: &mut States, images: &mut Vec<Vec<Vec<u8>>>) {
    let files = files(disk);
    let contents = recover(&files, ME).unwrap();
    states.insert(contents.frames, JournalSummary { torn: false, ..contents });
    images.push(files);
}

/// Writes frames of all kinds and many lengths into four files. The last file is in its second use, and half full.
async fn build() -> Journal {
    let disk = Disk::new(1, 1 << 20);
    let mut log = Log::create(disk.clone(), ME, sized(SEGMENT_BYTES)).await.unwrap();
    let mut states = BTreeMap::new();
    let (mut index, mut images) = (0, Vec::new());
    for round in 0..120_u64 {
        let length = usize::try_from((round * 131) % 1500).unwrap();
        let letter = |n| b'a' + u8::try_from(n).unwrap();
        let one = |n| entry(round / 40, index + n, vec![letter(n); length]);
        let entries: Vec<_> = (0..=round % 3).map(one).collect();
        index += round % 3 + 1;
        append(&log, entries).await.unwrap();
        remember(&disk, &mut states, &mut images);
        match round % 10 {
            3 => log.save_vote(&vote(round)).await.unwrap(),
            5 => {
                log.truncate_after(Some(log_id(round / 40, index - 2))).await.unwrap();
                index -= 1;
            }
            2 | 7 if round > 40 => log.purge(log_id(round / 40, index - 14)).await.unwrap(),
            _ => {}
        }
        remember(&disk, &mut states, &mut images);
    }
    log.stop().await.unwrap();
    let files = files(&disk);
    let frames = recover(&files, ME).unwrap().frames;
    // The journal before the last frame.
    let before = images.iter().rev().find(|image| recover(image, ME).unwrap().frames < frames).unwrap();
    let last = (0..files.len()).find(|nth| files[*nth] != before[*nth]).unwrap();
    let differ = |nth: usize| (0..SEGMENT_BYTES).find(|at| files[nth][*at] != before[nth][*at]).unwrap();
    let mark = files[last]
        .windows(24)
        .rposition(|bytes| bytes[16..20] == *b"S\0\0\0" && bytes[8..16] == (frames - 1).to_le_bytes());
    // The segment number is in the first 16 bytes of the header.
    let first_use =
        images.iter().rev().find(|image| image.get(last).is_some_and(|file| file[..64] != files[last][..64]));
    let journal = Journal {
        frame: differ(last) / 8 * 8,
        end: mark.unwrap(),
        stale: first_use.cloned().expect("the file is in its second use"),
        states,
        last,
        files,
    };
    assert!(journal.files.len() >= 4, "64 KiB");
    assert_eq!(recover(&journal.files, ME).unwrap(), journal.states[&frames]);
    journal
}

static JOURNAL: LazyLock<Journal> = LazyLock::new(|| run(0, build()));

impl Journal {
    fn frames(&self) -> u64 {
        *self.states.keys().next_back().unwrap()
    }

    /// Checks that no wrong state is accepted. Returns the number of recovered frames; `None` if the journal was
    /// rejected.
    fn judge(&self, files: &[Vec<u8>], what: &dyn Fn() -> String) -> Option<u64> {
        match recover(files, ME) {
            Ok(contents) => {
                let whole = JournalSummary { torn: false, ..contents };
                assert_eq!(Some(&whole), self.states.get(&whole.frames), "{}", what());
                Some(whole.frames)
            }
            Err(LogOpenError::Damaged(_) | LogOpenError::OtherIncarnation(_)) => None,
            Err(error) => panic!("{}: {error}", what()),
        }
    }

    /// Whether a file is cut at this offset. A short run still tries each byte of the last frame and of its mark.
    fn is_tried(&self, nth: usize, at: usize) -> bool {
        let is_near_end = nth == self.last && (self.frame..=self.end + MARK_BYTES).contains(&at);
        is_near_end || at.is_multiple_of(STRIDE) || mgmt_testkit::is_slow_run()
    }

    /// All bit positions, or some of them.
    fn flips(&self) -> impl Iterator<Item = (usize, usize, u8)> + use<> {
        let all = mgmt_testkit::is_slow_run();
        let stride = if all { 1 } else { STRIDE };
        let bits = self.files.len() * SEGMENT_BYTES * 8;
        say(&format!(
            "{} of {bits} bits are flipped{}",
            bits.div_ceil(stride),
            if all { "" } else { " (MGMT_SLOW=1: all)" }
        ));
        (0..bits)
            .step_by(stride)
            .map(|bit| (bit / 8 / SEGMENT_BYTES, bit / 8 % SEGMENT_BYTES, u8::try_from(bit % 8).unwrap()))
    }
}

#[test]
fn a_truncated_file_is_refused() {
    let mut files = JOURNAL.files.clone();
    for nth in 0..files.len() {
        let whole = files[nth].clone();
        for length in (0..SEGMENT_BYTES).rev().filter(|length| JOURNAL.is_tried(nth, *length)) {
            files[nth].truncate(length);
            assert_eq!(
                JOURNAL.judge(&files, &|| format!("file {nth} of {length} bytes")),
                None,
                "file {nth}, {length}"
            );
        }
        files[nth] = whole;
    }
}

/// Replaces the end of a file from each byte on, as after a write of which only the beginning reached the disk.
fn cut(other: &dyn Fn(usize) -> Vec<u8>) {
    for nth in 0..JOURNAL.files.len() {
        let (mut files, other) = (JOURNAL.files.clone(), other(nth));
        for at in (0..SEGMENT_BYTES).rev() {
            files[nth][at] = other[at];
            if !JOURNAL.is_tried(nth, at) {
                continue;
            }
            let frames = JOURNAL.judge(&files, &|| format!("file {nth} cut at {at}"));
            if nth == JOURNAL.last && at > JOURNAL.frame && at < JOURNAL.end {
                // The header of the last frame is gone, and so is the mark.
                assert!(
                    frames.is_some_and(|frames| frames + 1 >= JOURNAL.frames()),
                    "file {nth} cut at {at}: {frames:?}"
                );
            } else if nth != JOURNAL.last {
                assert!(frames.is_none_or(|frames| frames == JOURNAL.frames()), "file {nth} cut at {at}: {frames:?}");
            }
        }
    }
}

#[test]
fn a_file_that_ends_in_zeros_has_its_earlier_state_or_is_refused() {
    cut(&|_| vec![0; SEGMENT_BYTES]);
}

#[test]
fn a_file_with_an_old_end_has_its_earlier_state_or_is_refused() {
    cut(&|nth| JOURNAL.stale.get(nth).cloned().unwrap_or_else(|| vec![0; SEGMENT_BYTES]));
}

#[test]
fn a_flipped_bit_changes_nothing_or_is_refused() {
    let mut files = JOURNAL.files.clone();
    let mut refused = 0;
    for (nth, at, bit) in JOURNAL.flips() {
        files[nth][at] ^= 1 << bit;
        match JOURNAL.judge(&files, &|| format!("bit {bit} of byte {at} in file {nth}")) {
            None => refused += 1,
            // A damaged mark is ignored, and the frame before it is still valid.
            Some(frames) => assert_eq!(frames, JOURNAL.frames(), "bit {bit} of byte {at} in file {nth}"),
        }
        files[nth][at] ^= 1 << bit;
    }
    say(&format!("{refused} flips were rejected; the others changed nothing"));
    assert!(refused > 0);
}

#[test]
fn without_a_mark_a_flipped_bit_costs_at_most_the_last_frame() {
    let mut files = JOURNAL.files.clone();
    files[JOURNAL.last][JOURNAL.end..JOURNAL.end + MARK_BYTES].fill(0);
    for (nth, at, bit) in JOURNAL.flips() {
        files[nth][at] ^= 1 << bit;
        if let Some(frames) = JOURNAL.judge(&files, &|| format!("bit {bit} of byte {at} in file {nth}"))
            && frames != JOURNAL.frames()
        {
            let inside = nth == JOURNAL.last && (JOURNAL.frame..JOURNAL.end).contains(&at);
            assert!(inside && frames + 1 == JOURNAL.frames(), "bit {bit} of byte {at} in file {nth}: {frames}");
        }
        files[nth][at] ^= 1 << bit;
    }
}

#[test]
fn a_missing_file_is_an_error_unless_it_was_not_needed() {
    for nth in 0..JOURNAL.files.len() {
        let mut files = JOURNAL.files.clone();
        files.remove(nth);
        let frames = JOURNAL.judge(&files, &|| format!("file {nth} is missing"));
        assert!(frames.is_none_or(|frames| frames == JOURNAL.frames()), "file {nth}: {frames:?}");
        assert!(nth != JOURNAL.last || frames.is_none(), "a missing newest file must be detected");
    }
}
