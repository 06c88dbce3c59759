//! Checks the chain of hashes. Root can compute another whole chain, so only a head from outside proves anything.

use std::ops::RangeInclusive;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;

use super::entry::{HistoryEntry, HistoryHead, verified_hash};
use super::files::HistoryFiles;

/// A history whose lines follow each other.
#[derive(Debug)]
pub struct IntactChain {
    /// The numbers of its lines.
    pub lines: RangeInclusive<u64>,
    /// The last one.
    pub head: HistoryHead,
    /// The lines that could never be written, as the chain itself notes.
    pub missed: u64,
    /// The entry with the last such note.
    last_gap: u64,
}

impl IntactChain {
    /// A sentence about the missed lines, if there are any.
    pub fn losses(&self) -> Option<String> {
        let (lines, entry) = (counted(self.missed, "line"), self.last_gap);
        (self.missed > 0).then(|| format!("{lines} lost to a full or slow disk, most recently before entry {entry}"))
    }
}

/// Follows the chain from its first line.
///
/// # Errors
/// With [`Exit::Failed`]: there is no history, a line was changed or removed, or `outside` is not among the lines.
pub fn verify_history(files: &HistoryFiles, outside: Option<&HistoryHead>) -> Result<IntactChain, Failure> {
    let (mut first, mut head) = (None, HistoryHead::default());
    let (mut missed, mut last_gap) = (0_u64, 0);
    files.for_each_line(|path, number, line| {
        let broken = |why: String| Failure::new(Exit::Failed, format!("broken at {}:{number}: {why}", path.display()));
        let entry: HistoryEntry =
            serde_json::from_slice(line).map_err(|error| broken(format!("not a valid history entry: {error}")))?;
        if first.is_none() {
            let hash = entry.previous.ok_or_else(|| broken("the first lines of this file are missing".to_owned()))?;
            (first, head) = (Some(entry.seq), HistoryHead { seq: entry.seq.saturating_sub(1), hash });
        }
        if head.seq.checked_add(1) != Some(entry.seq) {
            return Err(broken(format!("entry {} follows entry {}", entry.seq, head.seq)));
        }
        let hash = verified_hash(&head.hash, line)
            .ok_or_else(|| broken(format!("entry {} does not match its hash", entry.seq)))?;
        head = HistoryHead { seq: entry.seq, hash };
        if let Some(count) = entry.missed {
            (missed, last_gap) = (missed.saturating_add(count), entry.seq);
        }
        match outside {
            Some(outside) if outside.seq == head.seq && *outside != head => Err(broken(format!(
                "the hash of entry {} does not match --head: this entry or an earlier one was rewritten",
                head.seq
            ))),
            _ => Ok(()),
        }
    })?;
    let problem = match (first, outside.map(|outside| outside.seq)) {
        (None, _) => format!("there is no history in {}", files.0.display()),
        (_, Some(seq)) if seq > head.seq => {
            format!(
                "broken: the history was truncated: it ends at entry {}, but --head refers to entry {seq}",
                head.seq
            )
        }
        (Some(first), Some(seq)) if seq < first => {
            format!("cannot compare: the history begins at entry {first}, after --head. Use a later head")
        }
        (Some(first), _) => return Ok(IntactChain { lines: first..=head.seq, head, missed, last_gap }),
    };
    Err(Failure::new(Exit::Failed, problem))
}
