//! Checks the chain of hashes. Root can compute another whole chain, so only a head from outside proves anything.

use std::ops::RangeInclusive;

use mgmt_base::failure::{Exit, Failure};

use super::entry::{HistoryEntry, HistoryHead, verified_hash};
use super::files::HistoryFiles;

/// Returns the numbers of the lines, and the last one.
///
/// # Errors
/// With [`Exit::Failed`]: there is no history, a line was changed or removed, or `outside` is not among the lines.
pub fn verify_history(
    files: &HistoryFiles,
    outside: Option<&HistoryHead>,
) -> Result<(RangeInclusive<u64>, HistoryHead), Failure> {
    let (mut first, mut head) = (None, HistoryHead::default());
    files.for_each_line(|path, number, line| {
        let broken = |why: String| Failure::new(Exit::Failed, format!("broken at {}:{number}: {why}", path.display()));
        let entry: HistoryEntry =
            serde_json::from_slice(line).map_err(|error| broken(format!("not a line of the history: {error}")))?;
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
        match outside {
            Some(outside) if outside.seq == head.seq && *outside != head => Err(broken(format!(
                "entry {} has another hash than --head: it or an earlier one was rewritten",
                head.seq
            ))),
            _ => Ok(()),
        }
    })?;
    let problem = match (first, outside.map(|outside| outside.seq)) {
        (None, _) => format!("there is no history in {}", files.0.display()),
        (_, Some(seq)) if seq > head.seq => {
            format!("broken: the history ends at entry {}, but --head names {seq}: its end was cut", head.seq)
        }
        (Some(first), Some(seq)) if seq < first => {
            format!("cannot compare: the history begins at entry {first}, after --head. Use a later head")
        }
        (Some(first), _) => return Ok((first..=head.seq, head)),
    };
    Err(Failure::new(Exit::Failed, problem))
}
