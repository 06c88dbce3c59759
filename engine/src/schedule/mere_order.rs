//! The edges that only order, and what the later vertices know of the earlier ones.

use crate::schedule::successors::Successors;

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
