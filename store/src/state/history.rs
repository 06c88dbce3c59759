//! The latest events, for watches. The history is not part of the replicated state. A replica that started from a
//! snapshot has no earlier events, and returns an error for them.

use std::collections::VecDeque;

use crate::model::event::{KeyChange, KeyEvent};
use crate::model::limits::{HISTORY_BYTES_MAX, HISTORY_EVENTS_MAX};
use crate::model::revision::Revision;
use crate::state::deletions::Deletions;

/// The events since a revision, without a gap.
#[derive(Debug)]
pub struct History {
    events: VecDeque<KeyEvent>,
    bytes: usize,
    /// All events of this revision and of later ones are here.
    oldest: Revision,
    /// The deletions of the revisions before.
    pub(crate) earlier_deletions: Deletions,
    events_max: usize,
    bytes_max: usize,
}

/// Events without a gap between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEvents {
    /// The events of complete revisions, in order.
    pub items: Vec<KeyEvent>,
    /// There is no other event up to this revision. Continue after it.
    pub through: Revision,
}

/// The requested events are no longer in the history. Read the state, and watch from its revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the history begins at revision {oldest}")]
pub struct HistoryCompacted {
    /// The first revision in the history.
    pub oldest: Revision,
}

impl Default for History {
    fn default() -> Self {
        Self::new(HISTORY_EVENTS_MAX, HISTORY_BYTES_MAX)
    }
}

impl History {
    /// Creates an empty history with these limits.
    #[must_use]
    pub fn new(events_max: usize, bytes_max: usize) -> Self {
        let (events, earlier_deletions) = Default::default();
        Self { events, bytes: 0, oldest: Revision::ZERO.next(), earlier_deletions, events_max, bytes_max }
    }

    /// Adds events. Above the limits, complete revisions are removed, the oldest first.
    pub fn extend(&mut self, events: impl IntoIterator<Item = KeyEvent>) {
        let count_before = self.events.len();
        self.events.extend(events);
        let mut bytes: usize = self.events.range(count_before..).map(KeyEvent::bytes).sum();
        // The deletion of many large values would push all else out, and itself too.
        if bytes > self.bytes_max / 2 {
            self.events.range_mut(count_before..).for_each(|event| event.previous = None);
            bytes = self.events.range(count_before..).map(KeyEvent::bytes).sum();
        }
        self.bytes += bytes;
        while let Some(removed) = {
            let is_above = self.events.len() > self.events_max || self.bytes > self.bytes_max;
            self.events.pop_front_if(|event| is_above || event.revision < self.oldest)
        } {
            self.bytes -= removed.bytes();
            self.oldest = removed.revision.next();
            if removed.change == KeyChange::Delete {
                self.earlier_deletions.record(&removed.key, removed.revision);
            }
        }
    }

    /// Removes all events, because the state was replaced by another one of this revision.
    pub fn restart(&mut self, revision: Revision) {
        self.events.clear();
        self.bytes = 0;
        self.oldest = revision.next();
        self.earlier_deletions = Deletions::since(revision);
    }

    /// The first revision in the history.
    #[must_use]
    pub fn oldest(&self) -> Revision {
        self.oldest
    }

    /// The events after a revision, up to and including `settled`.
    ///
    /// # Errors
    /// If some of the events were removed.
    pub fn iter_after(
        &self,
        after: Revision,
        settled: Revision,
    ) -> Result<impl Iterator<Item = &KeyEvent>, HistoryCompacted> {
        if after.next() < self.oldest {
            return Err(HistoryCompacted { oldest: self.oldest });
        }
        let start = self.events.partition_point(|event| event.revision <= after);
        Ok(self.events.range(start..).take_while(move |event| event.revision <= settled))
    }

    /// The events after a revision, up to `settled`: complete revisions of about `bytes_max` bytes, but at least one.
    ///
    /// # Errors
    /// If some of the events were removed.
    pub fn after(
        &self,
        after: Revision,
        settled: Revision,
        bytes_max: usize,
    ) -> Result<HistoryEvents, HistoryCompacted> {
        let (mut items, mut bytes): (Vec<KeyEvent>, usize) = (Vec::new(), 0);
        for event in self.iter_after(after, settled)? {
            bytes += event.bytes();
            if let Some(last) = items.last()
                && bytes > bytes_max
                && last.revision != event.revision
            {
                return Ok(HistoryEvents { through: last.revision, items });
            }
            items.push(event.clone());
        }
        Ok(HistoryEvents { items, through: settled.max(after) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: u64) -> KeyEvent {
        KeyEvent {
            revision: Revision(revision),
            key: "k/a".parse().unwrap(),
            change: KeyChange::Delete,
            previous: None,
        }
    }

    fn revisions(events: &HistoryEvents) -> Vec<u64> {
        events.items.iter().map(|event| event.revision.0).collect()
    }

    #[test]
    fn revisions_are_removed_and_returned_as_a_whole() {
        let mut history = History::new(4, usize::MAX);
        history.extend([event(3), event(3), event(5)]);
        let settled = Revision(9);
        let all = history.after(Revision::ZERO, settled, usize::MAX).unwrap();
        assert_eq!((revisions(&all), all.through), (vec![3, 3, 5], settled));
        let limited = history.after(Revision::ZERO, settled, 1).unwrap();
        assert_eq!((revisions(&limited), limited.through), (vec![3, 3], Revision(3)));
        let unsettled = history.after(Revision::ZERO, Revision(4), usize::MAX).unwrap();
        assert_eq!((revisions(&unsettled), unsettled.through), (vec![3, 3], Revision(4)));
        history.extend([event(6), event(7)]);
        assert_eq!(history.after(Revision(2), settled, 1), Err(HistoryCompacted { oldest: Revision(4) }));
        assert_eq!(revisions(&history.after(Revision(3), settled, usize::MAX).unwrap()), [5, 6, 7]);
        history.restart(Revision(20));
        assert_eq!(history.after(Revision(19), settled, 1), Err(HistoryCompacted { oldest: Revision(21) }));
        assert_eq!(history.after(Revision(20), Revision(20), 1).unwrap().items, []);
        assert_eq!(history.after(Revision(25), Revision(20), 1).unwrap().through, Revision(25), "it never goes back");
    }

    #[test]
    fn a_revision_above_the_limit_empties_the_history() {
        let mut history = History::new(2, usize::MAX);
        history.extend([event(3), event(4), event(4), event(4)]);
        assert_eq!((history.oldest(), history.events.len(), history.bytes), (Revision(5), 0, 0));
    }
}
