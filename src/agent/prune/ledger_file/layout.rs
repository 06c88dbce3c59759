//! The bytes of the ledger: segments, of which the first has everything, and each further one a change.
//!
//! The first line of a segment has the graphs, so that an unchanged graph needs no more. Each further line is one entry.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Seek};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::prune::ledger::{Entry, GraphNumber, GraphRecord, Ledger};

pub(super) const FORMAT_VERSION: u32 = 1;
const SEGMENT_START: &[u8] = b"\n{\"format_version\":";
const USUAL_LINE_BYTES: usize = 256;

/// A position in the file. A state file is far smaller than 4 GiB.
pub(super) type LineRange = Range<u32>;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct FirstLine {
    format_version: u32,
    graphs: BTreeMap<GraphNumber, GraphRecord>,
    version: u64,
    before_version: Vec<Entry>,
    /// The names of the entries of earlier segments that have gone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removed: Vec<String>,
    /// Those of the other lines. They tell a file that was cut off.
    bytes: usize,
}

impl FirstLine {
    pub(super) fn of(ledger: &Ledger) -> Self {
        let (graphs, before_version) = (ledger.graphs.clone(), ledger.before_version.clone());
        Self { format_version: FORMAT_VERSION, graphs, version: ledger.version, before_version, ..Self::default() }
    }
}

/// The result of some segments.
#[derive(Debug, Default)]
pub(crate) struct DecodedLedger {
    pub(super) ledger: Ledger,
    /// The last line of each entry.
    pub(super) lines: foldhash::HashMap<String, LineRange>,
    pub(super) first_segment_bytes: usize,
    /// Those of all whole segments.
    pub(super) bytes: usize,
}

impl DecodedLedger {
    /// Adds the next segment, or nothing.
    fn add_segment(&mut self, file: &[u8]) -> io::Result<()> {
        let line = file[self.bytes..].split_inclusive(|byte| *byte == b'\n').next();
        let line = line.ok_or_else(|| io::Error::other("it is empty"))?;
        let (first, start) = (serde_json::from_slice::<FirstLine>(line)?, self.bytes + line.len());
        let rest = file[start..].get(..first.bytes).filter(|_| line.ends_with(b"\n"));
        let rest = rest.ok_or_else(|| io::Error::other("it is truncated"))?;
        let mut stream = serde_json::Deserializer::from_slice(rest).into_iter::<Entry>();
        let (mut entries, mut position) = (Vec::new(), start as u32);
        while let Some(entry) = stream.next() {
            let end = (start + stream.byte_offset()) as u32;
            entries.push((entry?, std::mem::replace(&mut position, end)..end));
        }
        let ledger = &mut self.ledger;
        (ledger.graphs, ledger.version, ledger.before_version) = (first.graphs, first.version, first.before_version);
        first.removed.iter().for_each(|name| _ = (ledger.entries.remove(name), self.lines.remove(name)));
        for (entry, line) in entries {
            self.lines.insert(entry.object.name.clone(), line);
            ledger.entries.insert(entry.object.name.clone(), entry);
        }
        self.bytes = start + first.bytes;
        Ok(())
    }

    /// The last change may be incomplete, after a crash or while it is written. Nothing has relied on it then.
    fn add_changes(mut self, file: &[u8]) -> io::Result<Self> {
        while self.bytes < file.len() {
            if let Err(error) = self.add_segment(file) {
                let is_last = file[self.bytes..].windows(SEGMENT_START.len()).all(|bytes| bytes != SEGMENT_START);
                return if is_last { Ok(self) } else { Err(error) };
            }
        }
        Ok(self)
    }
}

pub(super) fn decode(file: &[u8]) -> io::Result<DecodedLedger> {
    let mut decoded = DecodedLedger::default();
    decoded.add_segment(file)?;
    DecodedLedger { first_segment_bytes: decoded.bytes, ..decoded }.add_changes(file)
}

/// Skips the entries of the first segment. `None` after any error.
pub(super) fn read_graphs(mut file: impl BufRead + Seek, size: u64) -> Option<BTreeMap<GraphNumber, GraphRecord>> {
    let (mut line, mut changes) = (String::new(), Vec::new());
    file.read_line(&mut line).ok()?;
    let first = serde_json::from_str::<FirstLine>(&line).ok().filter(|it| it.format_version == FORMAT_VERSION)?;
    let end = Some(line.len().checked_add(first.bytes)? as u64).filter(|end| *end <= size)?;
    file.seek(io::SeekFrom::Start(end)).and_then(|_| file.read_to_end(&mut changes)).ok()?;
    let ledger = Ledger { graphs: first.graphs, ..Ledger::default() };
    Some(DecodedLedger { ledger, ..DecodedLedger::default() }.add_changes(&changes).ok()?.ledger.graphs)
}

/// A segment that begins at `start`, and the line of each of its entries.
pub(super) fn encode<'l>(
    ledger: &Ledger,
    entries: impl Iterator<Item = &'l Entry>,
    removed: Vec<String>,
    start: usize,
) -> io::Result<(Vec<u8>, Vec<LineRange>)> {
    // Growing in steps would leave as much freed memory behind, which the allocator keeps.
    let (mut rest, mut lines) = (Vec::with_capacity(entries.size_hint().0 * USUAL_LINE_BYTES), Vec::new());
    for entry in entries {
        let before = rest.len();
        serde_json::to_writer(&mut rest, entry)?;
        lines.push(before..rest.len());
        rest.push(b'\n');
    }
    let first = serde_json::to_vec(&FirstLine { removed, bytes: rest.len(), ..FirstLine::of(ledger) })?;
    let in_file = |position: usize| (start + first.len() + 1 + position) as u32;
    let lines = lines.into_iter().map(|line| in_file(line.start)..in_file(line.end)).collect();
    rest.splice(..0, first.into_iter().chain(*b"\n"));
    Ok((rest, lines))
}
