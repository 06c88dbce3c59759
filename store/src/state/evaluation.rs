//! Computes the answer and the changes of a transaction on ranges, without changing the state.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::command::range_txn::{
    EntryNumber, Operand, PutLease, RangeCompare, RangeOp, RangePut, RangeRead, RangeTxn, ReadDetail, SortBy,
};
use crate::model::event::{KeyEntry, KeyEvent, LeaseId, ValueBytes, entry_bytes};
use crate::model::key::Key;
use crate::model::limits::{CHANGES_MAX, COMPARED_BYTES_PER_READ};
use crate::model::outcome::{CommandError, Large, Missing};
use crate::model::range::{KeyRange, OpAnswer, TxnAnswer};
use crate::model::revision::Revision;
use crate::state::cow_map::CowMap;

/// The refusal of a transaction that reads more entries than it may.
pub(crate) const TOO_MANY_READS: CommandError = CommandError::TooLarge(Large::Changes);

type Found<'a> = Vec<(&'a Key, &'a KeyEntry)>;
/// Entries that replace those of the state; `None` hides one.
type Overlay<'a> = BTreeMap<&'a Key, Option<&'a KeyEntry>>;

/// The evaluation of one transaction.
pub(crate) struct Evaluation<'a> {
    reader: Reader<'a>,
    /// The revision that its writes get.
    revision: Revision,
    /// In their order; `None` is a deletion.
    changes: Vec<(Key, Option<KeyEntry>)>,
    /// The events since each past revision that is read, with their previous entries.
    history: Option<&'a [KeyEvent]>,
}

/// Reads the state within limits.
struct Reader<'a> {
    keys: &'a CowMap<Key, KeyEntry>,
    reads_left: usize,
    answer_bytes_left: u64,
}

impl<'a> Evaluation<'a> {
    pub(crate) fn new(
        keys: &'a CowMap<Key, KeyEntry>,
        revision: Revision,
        reads_max: usize,
        answer_bytes_max: u64,
    ) -> Self {
        let reader = Reader { keys, reads_left: reads_max, answer_bytes_left: answer_bytes_max };
        Self { reader, revision, changes: Vec::new(), history: None }
    }

    /// Allows reads of past revisions.
    pub(crate) fn with_history(self, events: &'a [KeyEvent]) -> Self {
        Self { history: Some(events), ..self }
    }

    pub(crate) fn into_changes(self) -> Vec<(Key, Option<KeyEntry>)> {
        self.changes
    }

    /// `is_shared` tells whether a shared lease exists.
    pub(crate) fn run(
        &mut self,
        txn: &RangeTxn,
        is_shared: &dyn Fn(LeaseId) -> bool,
    ) -> Result<TxnAnswer, CommandError> {
        let mut held = true;
        for compare in &txn.compare {
            held = held && self.reader.holds(compare)?;
        }
        let answers = if held { &txn.then } else { &txn.otherwise }.iter().map(|op| match op {
            RangeOp::Read(read) => self.read(read),
            RangeOp::Put(put) => self.put(put, is_shared),
            RangeOp::Delete { range, wants_previous } => self.delete(range, *wants_previous),
            RangeOp::Txn(inner) => self.run(inner, is_shared).map(OpAnswer::Txn),
        });
        Ok(TxnAnswer { held, answers: answers.collect::<Result<_, _>>()? })
    }

    fn read(&mut self, read: &RangeRead) -> Result<OpAnswer, CommandError> {
        let mut found = match read.at {
            None => self.reader.find(&read.range, written(&self.changes))?,
            Some(at) => {
                let later =
                    self.history.ok_or(CommandError::Malformed)?.iter().rev().take_while(|event| event.revision > at);
                self.reader.find(&read.range, later.map(|event| (&event.key, event.previous.as_deref())))?
            }
        };
        let count = found.len() as u64;
        found.retain(|(_, entry)| {
            read.detail != ReadDetail::Count
                && read.created.contains(&entry.create_revision.0)
                && read.modified.contains(&entry.mod_revision.0)
        });
        if read.sort_by == SortBy::Value {
            self.reader.count_compared(&found, usize::MAX)?;
        }
        found.sort_by(|a, b| if read.descends { order(read.sort_by, b, a) } else { order(read.sort_by, a, b) });
        let has_more = found.len() as u64 > read.limit;
        found.truncate(usize::try_from(read.limit).unwrap_or(usize::MAX));
        Ok(OpAnswer::Read { entries: self.reader.copy(&found, read.detail)?, count, has_more })
    }

    fn put(&mut self, put: &RangePut, is_shared: &dyn Fn(LeaseId) -> bool) -> Result<OpAnswer, CommandError> {
        let own_write = written(&self.changes).rfind(|(key, _)| **key == put.key);
        let previous = own_write.map_or_else(|| self.reader.keys.get(put.key.as_bytes()), |(_, entry)| entry);
        let existing = previous.ok_or(CommandError::NotFound(Missing::Key));
        let entry = KeyEntry {
            value: put.value.as_ref().map_or(existing.map(|entry| &entry.value), Ok)?.clone(),
            create_revision: previous.map_or(self.revision, |entry| entry.create_revision),
            mod_revision: self.revision,
            version: previous.map_or(1, |entry| entry.version.saturating_add(1)),
            lease: match put.lease {
                PutLease::Without => None,
                PutLease::Kept => existing?.lease,
                PutLease::Shared(lease) if is_shared(lease) => Some(lease),
                PutLease::Shared(_) => return Err(CommandError::NotFound(Missing::Lease)),
            },
        };
        let shown = previous.filter(|_| put.wants_previous).map(|entry| (&put.key, entry));
        let answer = OpAnswer::Put(self.reader.copy(shown.as_slice(), ReadDetail::Values)?.pop());
        self.changes.push((put.key.clone(), Some(entry)));
        Ok(answer)
    }

    fn delete(&mut self, range: &KeyRange, wants_previous: bool) -> Result<OpAnswer, CommandError> {
        let found = self.reader.find(range, written(&self.changes))?;
        let previous = self.reader.copy(if wants_previous { &found } else { &[] }, ReadDetail::Values)?;
        let deletions: Vec<_> = found.iter().map(|(key, _)| ((*key).clone(), None)).collect();
        let count = deletions.len() as u64;
        self.changes.extend(deletions);
        if self.changes.len() > CHANGES_MAX {
            return Err(CommandError::TooLarge(Large::Changes));
        }
        Ok(OpAnswer::Deleted { previous, count })
    }
}

impl<'a> Reader<'a> {
    /// The entries of a range after some changes, in the order of their keys.
    fn find<'c>(
        &mut self,
        range: &KeyRange,
        changes: impl Iterator<Item = (&'c Key, Option<&'c KeyEntry>)>,
    ) -> Result<Found<'c>, CommandError>
    where
        'a: 'c,
    {
        let mut overlay = Overlay::new();
        overlay.extend(changes.filter(|(key, _)| range.contains(key)));
        let mut found: Found<'c> = self.keys.in_range(range).take(self.reads_left + 1).collect();
        self.reads_left = self.reads_left.checked_sub(found.len() + overlay.len()).ok_or(TOO_MANY_READS)?;
        if !overlay.is_empty() {
            found.retain(|(key, _)| !overlay.contains_key(key));
            found.extend(overlay.into_iter().filter_map(|(key, entry)| Some((key, entry?))));
            found.sort_by_key(|(key, _)| *key);
        }
        Ok(found)
    }

    fn holds(&mut self, RangeCompare { range, relation, operand }: &RangeCompare) -> Result<bool, CommandError> {
        let found = self.find(range, std::iter::empty())?;
        if let Operand::Value(value) = operand {
            self.count_compared(&found, value.len())?;
        }
        let mut entries = found.iter().map(|(_, entry)| entry);
        Ok(match operand {
            Operand::Value(value) => !found.is_empty() && entries.all(|entry| relation.holds(&entry.value, value)),
            Operand::Number(_, given) if found.is_empty() => relation.holds(0, *given),
            Operand::Number(which, given) => {
                entries.all(|entry| relation.holds(i128::from(number(entry, *which)), i128::from(*given)))
            }
        })
    }

    /// Counts the comparison of these values, each up to a length, as further reads.
    fn count_compared(&mut self, found: &[(&Key, &KeyEntry)], length_max: usize) -> Result<(), CommandError> {
        let reads = found.iter().map(|(_, entry)| entry.value.len().min(length_max) / COMPARED_BYTES_PER_READ);
        self.reads_left = self.reads_left.checked_sub(reads.sum()).ok_or(TOO_MANY_READS)?;
        Ok(())
    }

    /// Copies entries into the answer.
    fn copy(&mut self, found: &[(&Key, &KeyEntry)], detail: ReadDetail) -> Result<Vec<(Key, KeyEntry)>, CommandError> {
        let copies = found.iter().map(|&(key, entry)| {
            let value = if detail == ReadDetail::Values { entry.value.clone() } else { ValueBytes::default() };
            let left = self.answer_bytes_left.checked_sub(entry_bytes(key, &value));
            self.answer_bytes_left = left.ok_or(CommandError::TooLarge(Large::Answer))?;
            Ok((key.clone(), KeyEntry { value, ..*entry }))
        });
        copies.collect()
    }
}

fn written(changes: &[(Key, Option<KeyEntry>)]) -> impl DoubleEndedIterator<Item = (&Key, Option<&KeyEntry>)> {
    changes.iter().map(|(key, entry)| (key, entry.as_ref()))
}

fn number(entry: &KeyEntry, which: EntryNumber) -> u64 {
    match which {
        EntryNumber::Version => entry.version,
        EntryNumber::Create => entry.create_revision.0,
        EntryNumber::Modify => entry.mod_revision.0,
        EntryNumber::Lease => entry.lease.map_or(0, |lease| lease.0),
    }
}

fn order(sort_by: SortBy, a: &(&Key, &KeyEntry), b: &(&Key, &KeyEntry)) -> Ordering {
    match sort_by {
        SortBy::Key => a.0.cmp(b.0),
        SortBy::Version => a.1.version.cmp(&b.1.version),
        SortBy::Create => a.1.create_revision.cmp(&b.1.create_revision),
        SortBy::Modify => a.1.mod_revision.cmp(&b.1.mod_revision),
        SortBy::Value => a.1.value.cmp(&b.1.value),
    }
}
