//! The record of a run: what hosts applied, what clients and watchers received, and other observations. It keeps the
//! first broken rule, which ends the run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::checks::history::{Index, SimOperation};
use crate::checks::invariants::{Invariants, SimObservation, Term};
use crate::checks::watches::WatcherRecord;
use crate::checks::{Violation, linearizability, log_replay, watches};
use crate::plan::FaultKind;
use crate::trace::RunTrace;
use crate::translate;

/// The record of a run. Clones share it.
#[derive(Clone)]
pub(crate) struct RunRecord {
    trace: RunTrace,
    inner: Arc<Mutex<Inner>>,
}

/// The term and leader that wrote a membership, and its sets of voters.
type WrittenMembership = ((Term, u64), Vec<BTreeSet<u64>>);

#[derive(Default)]
struct Inner {
    invariants: Invariants,
    /// Each applied command with the first host's outcome. An invariant checks that all outcomes are equal.
    log: BTreeMap<Index, (Bytes, Bytes)>,
    /// When each command was first applied.
    applied_at: BTreeMap<Index, u64>,
    operations: Vec<SimOperation>,
    watchers: Vec<WatcherRecord>,
    /// The memberships in the log.
    memberships: BTreeMap<Index, WrittenMembership>,
    /// The term and leader that wrote each entry, as far as it was sent to another member.
    written: BTreeMap<Index, (Term, u64)>,
    broken: Option<Violation>,
    tally: RunStatistics,
}

/// Statistics of a run.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunStatistics {
    /// Faults that took effect.
    pub(crate) faults: BTreeMap<FaultKind, u64>,
    /// Operations that were acknowledged.
    pub(crate) acknowledged: u64,
    /// Operations without a known outcome.
    pub(crate) unknown: u64,
    /// Operations that are in the log more than once.
    pub(crate) repeated: u64,
    /// Events that watchers received.
    pub(crate) watched: u64,
    /// Leaders, counted once for each term.
    pub(crate) leaders: u64,
    /// Changes of the voters.
    pub(crate) steps: u64,
    /// Running hosts that entered or left the group.
    pub(crate) role_changes: u64,
    /// Virtual time, in nanoseconds.
    pub(crate) nanos: u64,
}

impl RunStatistics {
    /// Adds the statistics of another run.
    pub(crate) fn add(&mut self, other: &Self) {
        for (fault, count) in &other.faults {
            *self.faults.entry(*fault).or_default() += count;
        }
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.repeated += other.repeated;
        self.watched += other.watched;
        self.leaders += other.leaders;
        self.steps += other.steps;
        self.role_changes += other.role_changes;
        self.nanos += other.nanos;
    }
}

impl RunRecord {
    pub(crate) fn new(trace: RunTrace) -> Self {
        Self { trace, inner: Arc::default() }
    }

    pub(crate) fn trace(&self) -> &RunTrace {
        &self.trace
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("held for a moment only")
    }

    /// Records a broken rule. Only the first one is kept.
    pub(crate) fn report_violation(&self, violation: Violation) {
        self.trace.line(None, format_args!("BROKEN {violation}"));
        self.inner().broken.get_or_insert(violation);
    }

    /// The first broken rule, if any.
    pub(crate) fn violation(&self) -> Option<Violation> {
        self.inner().broken.clone()
    }

    /// Checks an observation against the invariants.
    pub(crate) fn observe(&self, sighting: &SimObservation) {
        if let SimObservation::VoteGranted { voter, term, candidate } = sighting {
            self.trace.line(None, format_args!("{voter} votes for {candidate} in term {term}"));
        }
        let verdict = self.inner().invariants.check(sighting);
        if let Err(violation) = verdict {
            self.report_violation(violation);
        }
    }

    /// Records a command that a host has applied.
    pub(crate) fn applied(&self, index: Index, command: &[u8], outcome: &Bytes) {
        let mut inner = self.inner();
        inner.applied_at.entry(index).or_insert(self.trace.now());
        inner.log.entry(index).or_insert_with(|| (Bytes::copy_from_slice(command), outcome.clone()));
    }

    /// Records an entry that a leader has sent, with the membership in it, if any.
    pub(crate) fn entry(&self, index: Index, writer: (Term, u64), membership: Option<Vec<BTreeSet<u64>>>) {
        let mut inner = self.inner();
        let known = inner.written.entry(index).or_insert(writer);
        if writer < *known {
            // A replaced leader that does not know of its successor yet.
            return;
        }
        if writer > *known {
            // A newer leader has overwritten this entry and all that followed it.
            *known = writer;
            inner.memberships.split_off(&index);
        }
        let Some(new) = membership else { return };
        if inner.memberships.range(index..).next().is_some() {
            return;
        }
        let old = inner.memberships.last_key_value().map(|(_, (_, sets))| sets.clone()).unwrap_or_default();
        inner.memberships.insert(index, (writer, new.clone()));
        inner.tally.steps += u64::from(old != new);
        drop(inner);
        self.trace.line(None, format_args!("voters {new:?} at {index} by {writer:?}"));
        self.observe(&SimObservation::Membership { index, old, new });
    }

    /// The sets of voters that may still count: those of the last three memberships.
    pub(crate) fn voters(&self) -> Vec<BTreeSet<u64>> {
        let inner = self.inner();
        inner.memberships.values().rev().take(3).flat_map(|(_, sets)| sets.clone()).collect()
    }

    /// Records an operation that has ended.
    pub(crate) fn operation(&self, operation: SimOperation) {
        self.inner().operations.push(operation);
    }

    /// Records a watcher that has ended.
    pub(crate) fn watcher(&self, watcher: WatcherRecord) {
        self.inner().watchers.push(watcher);
    }

    /// When the first command after this index was first applied.
    pub(crate) fn next_applied_at(&self, index: Index) -> Option<u64> {
        self.inner().applied_at.range(index + 1..).next().map(|(_, at)| *at)
    }

    /// Counts a running host that enters or leaves the group.
    pub(crate) fn role_change(&self) {
        self.inner().tally.role_changes += 1;
    }

    /// Counts a fault.
    pub(crate) fn fault(&self, fault: FaultKind) {
        *self.inner().tally.faults.entry(fault).or_default() += 1;
    }

    /// Counts a new leader.
    pub(crate) fn leader(&self) {
        self.inner().tally.leaders += 1;
    }

    /// The highest index that any host has applied.
    pub(crate) fn highest(&self) -> Index {
        self.inner().log.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// The final check: all answers against all applied entries. Watchers must have received everything up to `until`.
    pub(crate) fn check_all(&self, until: Index) -> RunStatistics {
        let inner = self.inner();
        let mut tally = inner.tally.clone();
        tally.nanos = self.trace.now();
        for operation in &inner.operations {
            match operation.end {
                crate::checks::history::SimOperationEnd::Known { .. } => tally.acknowledged += 1,
                crate::checks::history::SimOperationEnd::Unknown => tally.unknown += 1,
                crate::checks::history::SimOperationEnd::NotDone => {}
            }
        }
        let verdict =
            translate::entries(&inner.log, &inner.operations).and_then(log_replay::replay).and_then(|replay| {
                tally.repeated = replay.repeated() as u64;
                log_replay::check_answers(&inner.operations, &replay)?;
                linearizability::check_keys(&inner.operations)?;
                for watcher in &inner.watchers {
                    tally.watched += watcher.events() as u64;
                    watches::check_watcher(watcher, &replay, until)?;
                }
                Ok(())
            });
        drop(inner);
        if let Err(violation) = verdict {
            self.report_violation(violation);
        }
        tally
    }
}
