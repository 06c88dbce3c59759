//! In a run without repairs, a vertex may lack what an earlier one would have created. That is no failure.

use crate::graph::Graph;
use crate::schedule::Schedule;
use crate::schedule::vertex::LastCheck;

impl Schedule {
    /// The slot of a vertex before this one that would have changed something.
    pub(super) fn unrepaired_before(&self, slot: u32) -> Option<u32> {
        self.vertices[slot as usize].unrepaired_predecessor.filter(|earlier| self.would_change(*earlier))
    }

    /// Tells the successors of a vertex that it, or one before it, would have changed something.
    pub(super) fn pass_on_unrepaired(&mut self, slot: u32) {
        if !self.options.noop {
            return;
        }
        let earlier = if self.would_change(slot) { Some(slot) } else { self.unrepaired_before(slot) };
        for successor in self.successors.of(slot).chain(self.order.later.of(slot)) {
            let successor = &mut self.vertices[successor as usize];
            successor.unrepaired_predecessor = earlier.or(successor.unrepaired_predecessor);
        }
    }

    /// Does the same for all vertices of a new graph.
    pub(super) fn find_unrepaired(&mut self, graph: &Graph) {
        if !self.options.noop {
            return;
        }
        self.vertices.iter_mut().for_each(|vertex| vertex.unrepaired_predecessor = None);
        for number in graph.order() {
            self.pass_on_unrepaired(self.slots[number]);
        }
    }

    fn would_change(&self, slot: u32) -> bool {
        self.vertices[slot as usize].last_check == LastCheck::WouldChange
    }
}
