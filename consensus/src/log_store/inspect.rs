//! Reads the bytes of a journal without a disk, for fuzzing and for tests that damage them.

use std::borrow::Cow;
use std::io;

use bytes::Bytes;

use crate::identity::Incarnation;
use crate::log_store::LogOpenError;
use crate::log_store::journal::correct_checksums;
use crate::log_store::journal::recover::{self, JournalSlots};
use crate::log_store::record::{self, LogRecord};
use crate::types::{LogEntry, LogId, Vote};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalSummary {
    /// The number of frames ever written.
    pub frames: u64,
    /// The vote of this member.
    pub vote: Option<Vote>,
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The last entry.
    pub last: Option<LogId>,
    /// The checksums of the existing entries, in order.
    pub entries: Vec<u32>,
    /// Whether the last frame was incomplete and has been ignored.
    pub torn: bool,
}

/// Journal files in memory.
struct MemorySlots<'a> {
    names: Vec<String>,
    files: &'a [Vec<u8>],
}

impl JournalSlots for MemorySlots<'_> {
    fn names(&self) -> &[String] {
        &self.names
    }

    fn size(&self, nth: usize) -> io::Result<u64> {
        Ok(self.files[nth].len() as u64)
    }

    fn read_start(&mut self, nth: usize, most: usize) -> io::Result<Cow<'_, [u8]>> {
        let file = &self.files[nth];
        Ok(Cow::Borrowed(&file[..file.len().min(most)]))
    }
}

/// Recovers a journal from its files. There must be at least one.
///
/// # Errors
/// The same as when the journal is opened.
pub fn recover(files: &[Vec<u8>], incarnation: Incarnation) -> Result<JournalSummary, LogOpenError> {
    let names = (0..files.len()).map(|number| format!("journal/{number:04}")).collect();
    let recovered = recover::recover_journal(&mut MemorySlots { names, files }, incarnation)?;
    let register = recovered.register;
    Ok(JournalSummary {
        frames: recovered.sequence,
        vote: recovered.summary.vote,
        purged: recovered.summary.purged,
        last: recovered.summary.last,
        entries: (register.first()..register.end()).filter_map(|i| register.get(i)).map(|place| place.crc).collect(),
        torn: recovered.torn,
    })
}

/// Corrects all checksums of a journal, so that tests reach the checks behind them.
pub fn correct_all_checksums(files: &mut [Vec<u8>], incarnation: Incarnation) {
    files.iter_mut().for_each(|file| correct_checksums::correct_segment(file, incarnation));
}

/// Decodes the record at the front and encodes it again. Returns the number of bytes read, and the new bytes. `None` if
/// there is no valid record.
#[must_use]
pub fn reencode_record(bytes: &[u8]) -> Option<(usize, Vec<u8>)> {
    let (record, taken) = record::decode_record(bytes).ok()?;
    let mut into = Vec::new();
    match record {
        LogRecord::Append(_) => record::encode_entry(&decode_entry_bytes(&bytes[..taken])?, &mut into),
        record => record::encode_record(&record, &mut into),
    }
    Some((taken, into))
}

/// Decodes an entry that takes up all of these bytes.
#[must_use]
pub fn decode_entry_bytes(bytes: &[u8]) -> Option<LogEntry> {
    record::decode_entry(&Bytes::copy_from_slice(bytes)).ok()
}
