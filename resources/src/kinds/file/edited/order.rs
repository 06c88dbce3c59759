//! Puts new parts of one file into the same order on every host, whichever repair runs first.
//!
//! It remembers the recent edits of a file. If an edit arrives after one that the graph lists later, all of them are
//! made again, in the graph's order, from the text that the first one found. So only what these edits added can move.

use std::sync::Arc;

use mgmt_engine::resource::Fault;

/// Making the edits again reads the text once for each edit. Beyond this many bytes in all, the order starts afresh.
const REPLAYED_BYTES_MAX: usize = 64 << 20;
/// The edits of a larger file are not remembered.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// Makes the next contents of a file and the summary of the change. `Ok(None)`: the part is OK.
pub(super) type NewVersion = Arc<dyn Fn(Option<&[u8]>) -> Result<Option<(Vec<u8>, &'static str)>, Fault> + Send + Sync>;

#[derive(Clone)]
pub(super) struct RankedEdit {
    /// See [`ApplyContext::rank`](mgmt_engine::resource::ApplyContext::rank).
    pub(super) rank: u64,
    pub(super) new_version: NewVersion,
}

/// The edits that led from one text to another, with no other writer in between.
#[derive(Clone, Default)]
pub(super) struct EditSeries {
    base: Option<Vec<u8>>,
    /// Sorted by rank.
    edits: Vec<RankedEdit>,
    pub(super) result: Vec<u8>,
}

impl EditSeries {
    /// The series after `new`, which are sorted by rank and turn `before` into `after`.
    pub(super) fn extended(&self, before: Option<&[u8]>, new: &[RankedEdit], after: Vec<u8>) -> Self {
        let is_continued = !self.edits.is_empty()
            && before == Some(&self.result[..])
            && (self.edits.len() + new.len()) * after.len() <= REPLAYED_BYTES_MAX;
        if !is_continued {
            return Self { base: before.map(<[u8]>::to_vec), edits: new.to_vec(), result: after };
        }
        let mut series = Self { base: self.base.clone(), edits: [&self.edits[..], new].concat(), result: after };
        if !series.edits.is_sorted_by_key(|edit| edit.rank) {
            series.edits.sort_by_key(|edit| edit.rank);
            if let Some(ordered) = series.replay().filter(|ordered| has_same_lines(ordered, &series.result)) {
                series.result = ordered;
            }
        }
        series
    }

    /// `None` if an edit needs a later one, such as the one that adds its anchor.
    fn replay(&self) -> Option<Vec<u8>> {
        let mut text = self.base.clone();
        for edit in &self.edits {
            if let Some((after, _)) = (edit.new_version)(text.as_deref()).ok()? {
                text = Some(after);
            }
        }
        text
    }

    pub(super) fn is_worth_keeping(&self) -> bool {
        self.result.len() <= TEXT_BYTES_MAX
    }
}

fn has_same_lines(one: &[u8], other: &[u8]) -> bool {
    let [one, other] = [one, other].map(|text| {
        let mut lines: Vec<_> = text.split(|byte| *byte == b'\n').collect();
        lines.sort_unstable();
        lines
    });
    one == other
}
