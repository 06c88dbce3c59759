//! Orders the creation of things that get their IDs from one sequence, so that identical hosts get identical IDs.
//!
//! A creation waits only for earlier vertices whose action is queued or running. A vertex that fails, is blocked or
//! waits for something therefore delays no other vertex.
//!
//! These vertices watch the same files, so each creation raises all of them. During a series of creations, their
//! checks are postponed for a while. Otherwise the series would cost the square of its length.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::graph::Graph;
use crate::resource::IdAllocation;
use crate::schedule::vertex::{ActionKind, Phase};

/// A check is postponed for at most this long, …
const POSTPONEMENT_MIN: Duration = Duration::from_secs(1);
/// … or for this long for each vertex with a turn, so that a longer series does not check them more often.
const POSTPONEMENT_FOR_EACH: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct CreationTurns {
    /// The number of vertices with a turn.
    count: u32,
    /// The slots of the vertices whose action is queued or running, by turn.
    active: BTreeMap<u32, u32>,
    /// The turns of the queued repairs that were taken out of the queue.
    parked: BTreeSet<u32>,
    /// The turns of the creations that are queued or running.
    creating: BTreeSet<u32>,
    /// The slots of the queued checks that wait for those creations, by turn. They are neither active nor in the queue.
    postponed: BTreeMap<u32, u32>,
    /// The turns of the queued or running checks that have waited long enough.
    overdue: BTreeSet<u32>,
}

impl CreationTurns {
    /// The numbers of the vertices that allocate IDs, in the order of their turns.
    ///
    /// Declared IDs come first, so that no other vertex takes them. The rest follows in the order of the graph, except
    /// that a vertex moves up to the first one that waits for it, as a group does for its first member.
    pub(super) fn order(graph: &Graph) -> Vec<usize> {
        let allocation = |number: usize| graph.vertices()[number].resource.traits().id_allocation;
        let mut numbers: Vec<usize> = (0..graph.vertices().len()).filter(|it| allocation(*it).is_some()).collect();
        if numbers.len() < 2 {
            return numbers;
        }
        let own_key = |number: usize| (allocation(number).unwrap_or(IdAllocation::NextFree), number);
        let mut first_waiter = BTreeMap::new();
        for edge in graph.edges().iter().filter(|edge| allocation(edge.from).and(allocation(edge.to)).is_some()) {
            let key = first_waiter.entry(edge.from).or_insert_with(|| own_key(edge.from));
            *key = own_key(edge.to).min(*key);
        }
        numbers.sort_by_cached_key(|number| {
            (first_waiter.get(number).copied().unwrap_or_else(|| own_key(*number)), own_key(*number))
        });
        numbers
    }

    /// Records the new phase of the vertex with this turn.
    pub(super) fn record_phase(&mut self, turn: u32, slot: u32, phase: Phase, is_creating: bool) {
        self.count = self.count.max(turn + 1);
        self.parked.remove(&turn);
        self.postponed.remove(&turn);
        if !matches!(phase, Phase::Queued(ActionKind::Check) | Phase::Running(ActionKind::Check, _)) {
            self.overdue.remove(&turn);
        }
        match phase {
            Phase::Queued(ActionKind::Apply) | Phase::Running(ActionKind::Apply, _) if is_creating => {
                self.creating.insert(turn)
            }
            _ => self.creating.remove(&turn),
        };
        match phase {
            Phase::Queued(_) | Phase::Running(..) => self.active.insert(turn, slot),
            _ => self.active.remove(&turn),
        };
    }

    /// Parks a queued repair if an earlier vertex is active. Returns whether it was parked.
    pub(super) fn park(&mut self, turn: u32) -> bool {
        let must_wait = self.active.keys().next().is_some_and(|first| *first < turn);
        self.parked.extend(must_wait.then_some(turn));
        must_wait
    }

    /// Takes the slot of the parked repair whose turn has come.
    pub(super) fn release_next(&mut self) -> Option<u32> {
        let (turn, slot) = self.active.first_key_value()?;
        self.parked.remove(turn).then_some(*slot)
    }

    pub(super) fn may_postpone(&self, turn: u32) -> bool {
        !self.creating.is_empty() && !self.overdue.contains(&turn)
    }

    /// Postpones a queued check. Returns the time after which to call [`Self::end_postponement`].
    pub(super) fn postpone(&mut self, turn: u32) -> Duration {
        self.postponed.extend(self.active.remove_entry(&turn));
        POSTPONEMENT_MIN.max(POSTPONEMENT_FOR_EACH * self.count)
    }

    pub(super) fn is_postponed(&self, turn: u32) -> bool {
        self.postponed.contains_key(&turn)
    }

    /// Takes the slot of this check, if it is still postponed.
    pub(super) fn end_postponement(&mut self, turn: u32) -> Option<u32> {
        let slot = self.postponed.remove(&turn)?;
        self.active.insert(turn, slot);
        self.overdue.insert(turn);
        Some(slot)
    }

    /// Takes the slots of the postponed checks, once no creation is left.
    pub(super) fn release_checks(&mut self) -> Vec<u32> {
        if self.creating.is_empty() { self.take_postponed() } else { Vec::new() }
    }

    fn take_postponed(&mut self) -> Vec<u32> {
        let slots = self.postponed.values().copied().collect();
        self.active.extend(std::mem::take(&mut self.postponed));
        slots
    }

    /// Takes the slots of all parked repairs and postponed checks.
    pub(super) fn release_all(&mut self) -> Vec<u32> {
        let repairs = Vec::from_iter(std::mem::take(&mut self.parked).iter().map(|turn| self.active[turn]));
        [repairs, self.take_postponed()].concat()
    }
}
