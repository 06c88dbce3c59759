//! Tracks the vertices that lead to packages, and decides which of the vertices that wait for packages may continue.
//!
//! A vertex waits for every package that is not ordered after it. Two vertices can therefore wait for each other's
//! packages. In that case, each is checked once more, and if both still lack something, the lower rank continues.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use crate::graph::later_packages::{LaterPackages, PackageRank};

#[derive(Debug, Default)]
pub(super) struct PackageProgress {
    /// Slots of the vertices that install packages.
    pub(super) slots: Vec<u32>,
    later: LaterPackages,
    /// The number of vertices that make progress and lead to a package, by rank.
    busy: BTreeMap<PackageRank, usize>,
    /// Slots of the waiting vertices, by rank.
    waiters: BTreeMap<PackageRank, Vec<u32>>,
    /// The ranks whose waiters were checked again since the last installation.
    rechecked: BTreeSet<PackageRank>,
}

/// Waiting vertices that may be checked again.
pub(super) struct ReleasedWaiters {
    pub(super) slots: Vec<u32>,
    /// They wait again if they still lack something.
    pub(super) is_provisional: bool,
}

impl PackageProgress {
    pub(super) fn new(slots: Vec<u32>, later: LaterPackages) -> Self {
        Self { slots, later, ..Self::default() }
    }

    /// See [`LaterPackages::may_wait_for`].
    pub(super) fn may_wait_for(&self, own: PackageRank, other: PackageRank) -> bool {
        self.later.may_wait_for(own, other)
    }

    /// Records that a vertex of this rank starts or stops making progress.
    pub(super) fn count(&mut self, rank: PackageRank, was_busy: bool, is_busy: bool) {
        if rank == PackageRank::NONE || was_busy == is_busy {
            return;
        }
        match self.busy.entry(rank) {
            entry if is_busy => *entry.or_default() += 1,
            Entry::Occupied(count) if *count.get() == 1 => _ = count.remove(),
            entry => _ = entry.and_modify(|count| *count -= 1),
        }
    }

    /// Whether a package that this rank may wait for is making progress, or a vertex before such a package.
    pub(super) fn is_busy_for(&self, rank: PackageRank) -> bool {
        self.busy.keys().any(|other| self.may_wait_for(rank, *other))
    }

    /// Whether a vertex of this rank has to wait if it lacks something.
    pub(super) fn must_wait(&self, rank: PackageRank) -> bool {
        self.is_busy_for(rank)
            || self.waiters.keys().next().is_some_and(|first| *first < rank)
            || self.rank_to_recheck(rank).is_some()
    }

    /// Waiters that block a package for this rank, and that an installation may have satisfied.
    fn rank_to_recheck(&self, rank: PackageRank) -> Option<PackageRank> {
        self.waiters.keys().copied().find(|other| self.may_wait_for(rank, *other) && !self.rechecked.contains(other))
    }

    pub(super) fn add_waiter(&mut self, rank: PackageRank, slot: u32) {
        self.waiters.entry(rank).or_default().push(slot);
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    pub(super) fn take_all_waiters(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.waiters).into_values().flatten().collect()
    }

    /// Takes the waiters that may continue next. All other waiters wait for a package behind those of the lowest rank.
    pub(super) fn release_next(&mut self) -> Option<ReleasedWaiters> {
        let first = self.waiters.keys().next().copied().filter(|first| !self.is_busy_for(*first))?;
        let other = self.rank_to_recheck(first);
        self.rechecked.extend(other);
        Some(ReleasedWaiters { slots: self.waiters.remove(&other.unwrap_or(first))?, is_provisional: other.is_some() })
    }

    pub(super) fn record_installation(&mut self) {
        self.rechecked.clear();
    }
}
