//! Answers transactions on ranges that only read, from this host's state and history. They stay out of the log.

use crate::command::range_txn::{RangeOp, RangeRead, RangeTxn};
use crate::model::event::{KeyEntry, KeyEvent};
use crate::model::key::Key;
use crate::model::limits::{READ_ANSWER_BYTES_MAX, READ_ENTRIES_MAX};
use crate::model::outcome::CommandError;
use crate::model::range::{KeyRange, OpAnswer, TxnAnswer};
use crate::model::revision::Revision;
use crate::state::digest::StateDigest;
use crate::state::evaluation::{Evaluation, TOO_MANY_READS};
use crate::state::machine::{StoreHandle, StoreView};

/// A transaction that reads more entries works on a copy of the state, so that commands do not wait for it.
const LOCKED_READS_MAX: usize = 1024;

/// Why a transaction that only reads has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RangeReadError {
    /// It exceeds a limit.
    #[error("{0}")]
    Refused(#[from] CommandError),
    /// It names a revision that this host has not reached.
    #[error("the revision is in the future")]
    Future,
    /// It names a revision whose entries this host no longer knows.
    #[error("the revision is no longer in the history")]
    Compacted,
}

/// Answers a transaction without writes, and returns the revision of the state.
///
/// # Errors
/// [`RangeReadError`]. Past revisions are checked only in the lists that the comparisons choose.
pub fn read_ranges(store: &StoreHandle, txn: &RangeTxn) -> Result<(Revision, TxnAnswer), RangeReadError> {
    let mut past: Vec<_> = txn
        .all_ops()
        .filter_map(|op| if let RangeOp::Read(RangeRead { range, at, .. }) = op { Some((range, (*at)?)) } else { None })
        .collect();
    let run = |mut evaluation: Evaluation<'_>, revision| Ok((revision, evaluation.run(txn, &|_| false)?));
    if past.is_empty() {
        let quick = store.view(|StoreView { keyspace, revision, .. }| {
            run(Evaluation::new(&keyspace.tables().keys, revision, LOCKED_READS_MAX, READ_ANSWER_BYTES_MAX), revision)
        });
        if !matches!(quick, Err(RangeReadError::Refused(TOO_MANY_READS))) {
            return quick;
        }
    }
    let (keys, revision, events) = store.view(|view| {
        past.retain(|(_, at)| *at <= view.revision && view.history.iter_after(*at, view.revision).is_ok());
        (view.keyspace.tables().keys.clone(), view.revision, later_events(&view, &past))
    });
    for event in events.iter().filter(|event| event.lacks_previous()) {
        past.retain(|(range, at)| event.revision <= *at || !range.contains(&event.key));
    }
    let evaluation = Evaluation::new(&keys, revision, READ_ENTRIES_MAX, READ_ANSWER_BYTES_MAX);
    let (_, answer) = run(evaluation.with_history(&events), revision)?;
    check_past_reads(txn, &answer, revision, &past)?;
    Ok((revision, answer))
}

/// For a watch that has all changes up to `after`, which the history no longer reaches: a later revision up to which the
/// range has not changed, and from which the history goes on. `None` if the watch may have missed a change.
#[must_use]
pub fn unchanged_until(store: &StoreHandle, range: &KeyRange, after: Revision) -> Option<Revision> {
    // `written` has the last write of each entry that the range had at `start`, where the history begins.
    let (keys, start, until, mut written, may_miss_deletion) = store.view(|view| {
        let StoreView { keyspace, history, revision } = view;
        let start = Revision(history.oldest().0 - 1);
        let (mut until, mut written) = (revision, Vec::new());
        for event in history.iter_after(start, revision).ok()?.filter(|event| range.contains(&event.key)) {
            if event.lacks_previous() {
                return None;
            }
            until = until.min(Revision(event.revision.0 - 1));
            written.extend(event.previous.as_ref().map(|entry| entry.mod_revision).filter(|at| *at <= start));
        }
        let may_miss_deletion = history.earlier_deletions.may_have(range, after);
        let is_of_this_mesh = after >= keyspace.first_revision();
        is_of_this_mesh.then(|| (keyspace.tables().keys.clone(), start, until, written, may_miss_deletion))
    })?;
    written.extend(keys.in_range(range).map(|(_, entry)| entry.mod_revision).filter(|at| *at <= start));
    // A key that has existed all the time was not deleted.
    let has_no_deletion = !may_miss_deletion || (range.is_single() && written.len() == 1);
    (has_no_deletion && written.iter().all(|at| *at <= after) && until > after).then_some(until)
}

/// A hash of entries, which is the same on all hosts.
#[must_use]
pub fn hash_of(entries: &[(Key, KeyEntry)]) -> u32 {
    entries.iter().fold(0, |sum, (key, entry)| sum.wrapping_add(StateDigest::entry(key, entry) as u32))
}

/// Checks that each past read of the chosen lists is among those that the history can answer.
fn check_past_reads(
    txn: &RangeTxn,
    answer: &TxnAnswer,
    revision: Revision,
    known: &[(&KeyRange, Revision)],
) -> Result<(), RangeReadError> {
    let ops = if answer.held { &txn.then } else { &txn.otherwise };
    ops.iter().zip(&answer.answers).try_for_each(|pair| match pair {
        (RangeOp::Read(RangeRead { at: Some(at), .. }), _) if *at > revision => Err(RangeReadError::Future),
        (RangeOp::Read(RangeRead { range, at: Some(at), .. }), _) if !known.contains(&(range, *at)) => {
            Err(RangeReadError::Compacted)
        }
        (RangeOp::Txn(inner), OpAnswer::Txn(answer)) => check_past_reads(inner, answer, revision, known),
        _ => Ok(()),
    })
}

/// Copies at least the events that have changed these ranges after their revisions, which the history must reach.
fn later_events(view: &StoreView<'_>, past: &[(&KeyRange, Revision)]) -> Vec<KeyEvent> {
    let Some(oldest) = past.iter().map(|(_, at)| *at).min() else { return Vec::new() };
    let events = view.history.iter_after(oldest, view.revision).expect("the caller has checked each revision");
    // Commands wait meanwhile, and copying an event is quicker than comparing it with many ranges.
    events.filter(|event| past.len() > 1 || past[0].0.contains(&event.key)).cloned().collect()
}
