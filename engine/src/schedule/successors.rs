//! The successors of each vertex: one list of edges, grouped by the vertex that they start at. Rebuilt with every
//! graph.

use std::collections::{BTreeMap, BTreeSet};

/// Edges by the slot they start at. The list is empty for a slot without edges, and for one that was added later.
#[derive(Debug, Default)]
pub(super) struct Successors {
    /// Index in `edges` of the first edge of each slot, and one more entry at the end.
    starts: Vec<u32>,
    edges: Vec<(u32, bool)>,
}

impl Successors {
    /// Groups the edges of this number of slots. An edge is: from, to, whether it notifies.
    pub(super) fn build(slots: usize, edges: impl Iterator<Item = (u32, u32, bool)> + Clone) -> Self {
        let mut starts = vec![0_u32; slots + 1];
        for (from, ..) in edges.clone() {
            starts[from as usize + 1] += 1;
        }
        for slot in 0..slots {
            starts[slot + 1] += starts[slot];
        }
        let mut positions = starts.clone();
        let mut grouped = vec![(0, false); starts[slots] as usize];
        for (from, to, notify) in edges {
            let position = &mut positions[from as usize];
            grouped[*position as usize] = (to, notify);
            *position += 1;
        }
        Self { starts, edges: grouped }
    }

    /// The numbers of the edges of a slot, for [`edge`](Self::edge). They do not borrow the list.
    pub(super) fn edges_of(&self, slot: u32) -> std::ops::Range<u32> {
        match self.starts.get(slot as usize..slot as usize + 2) {
            Some(&[from, to]) => from..to,
            _ => 0..0,
        }
    }

    /// The targets of the edges of a slot.
    pub(super) fn of(&self, slot: u32) -> impl Iterator<Item = u32> + '_ {
        self.edges_of(slot).map(|number| self.edge(number).0)
    }

    /// An edge: its target, and whether it notifies.
    pub(super) fn edge(&self, number: u32) -> (u32, bool) {
        self.edges[number as usize]
    }

    /// All edges: from, to.
    pub(super) fn all(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        (0_u32..)
            .zip(self.starts.windows(2))
            .flat_map(|(from, range)| (range[0]..range[1]).map(move |number| (from, number)))
            .map(|(from, number)| (from, self.edges[number as usize].0))
    }
}

/// The late notifications of a graph, and the refreshes that they have caused.
#[derive(Debug, Default)]
pub(super) struct LateNotifications {
    /// By the slot of the notifier.
    pub(super) receivers: Successors,
    /// By the slot of the receiver.
    pub(super) notifiers: Successors,
    /// By the slot of the receiver: the vertices that depend on it and on one of its notifiers.
    pub(super) readers: Successors,
    /// By the slot of a handler: the checkpoint at the end of its ordered list.
    pub(super) list_ends: BTreeMap<u32, u32>,
    /// The receivers whose refresh has not been delivered.
    pub(super) owed: BTreeSet<u32>,
}

/// The state of a vertex as its successors have counted it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OrderState {
    pub(super) is_stuck: bool,
    pub(super) lets_later_run: bool,
    /// Number of its `blockers` that are stuck.
    pub(super) stuck_blockers: u32,
}

/// The edges that only order, and the state behind them.
#[derive(Debug, Default)]
pub(super) struct MereOrder {
    pub(super) later: Successors,
    /// By slot. Empty in a graph without such edges.
    pub(super) states: Vec<OrderState>,
    /// Slots whose state may have changed.
    pub(super) touched: Vec<u32>,
}

impl MereOrder {
    /// Call it when the phase or the blockers of a vertex change.
    pub(super) fn touch(&mut self, slot: u32) {
        if (slot as usize) < self.states.len() {
            self.touched.push(slot);
        }
    }

    /// The edges whose later vertex has to wait: from, to.
    pub(super) fn blocking_edges(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        self.later.all().filter(|(from, _)| !self.states[*from as usize].lets_later_run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edges_are_grouped_in_their_order() {
        let edges = [(2, 0, false), (0, 1, true), (2, 1, true), (0, 2, false)];
        let grouped = Successors::build(3, edges.into_iter());
        let edges_of = |slot| grouped.edges_of(slot).map(|number| grouped.edge(number)).collect::<Vec<_>>();
        assert_eq!(edges_of(0), [(1, true), (2, false)]);
        assert_eq!(edges_of(1), []);
        assert_eq!(edges_of(2), [(0, false), (1, true)]);
        assert_eq!(edges_of(3), [], "a slot that was added later");
        assert_eq!(grouped.all().collect::<Vec<_>>(), [(0, 1), (0, 2), (2, 0), (2, 1)]);
        assert!(Successors::default().edges_of(0).is_empty());
    }
}
