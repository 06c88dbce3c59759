//! Order without dependency. A vertex that merely stands later waits until the earlier one is clean or stuck.
//!
//! A vertex is stuck if nothing says that it will become clean, or if it waits only for stuck vertices. Its further
//! attempts then delay no later vertex. A graph without such edges pays nothing for this.

use crate::clock::Moment;
use crate::graph::Graph;
use crate::reason::Reason;
use crate::schedule::Schedule;
use crate::schedule::successors::{MereOrder, OrderState, Successors};
use crate::schedule::vertex::{LastCheck, Phase};

impl Schedule {
    /// Takes the edges of a new graph. All of them block until the next [`update_order`](Self::update_order).
    pub(super) fn replace_order(&mut self, graph: &Graph) {
        let edges = graph.edges().iter().filter(|edge| edge.order_only);
        let edges: Vec<_> = edges.map(|edge| (self.slots[edge.from], self.slots[edge.to], false)).collect();
        self.order = MereOrder::default();
        if edges.is_empty() {
            return;
        }
        edges.iter().for_each(|(_, to, _)| self.vertices[*to as usize].blockers += 1);
        self.order = MereOrder {
            later: Successors::build(self.vertices.len(), edges.into_iter()),
            states: vec![OrderState::default(); self.vertices.len()],
            touched: self.slots.clone(),
        };
    }

    /// Tells the successors of all touched vertices what has changed.
    pub(super) fn update_order(&mut self, now: Moment) {
        let mut released = Vec::new();
        loop {
            while let Some(slot) = self.order.touched.pop() {
                self.publish_order_state(slot, &mut released);
            }
            // Only now are all counts right.
            let Some(slot) = released.pop() else { return };
            self.start_if_ready(slot, now);
        }
    }

    fn publish_order_state(&mut self, slot: u32, released: &mut Vec<u32>) {
        let MereOrder { later, states, touched } = &mut self.order;
        let (vertex, before) = (&self.vertices[slot as usize], states[slot as usize]);
        let is_hopeless = vertex.last_check == LastCheck::Failed
            || vertex.deferral_reason() == Some(Reason::Mount)
            || (vertex.meta.retry.is_none() && vertex.fault.is_some())
            || vertex.flap_detector.as_ref().is_some_and(|detector| detector.is_contested());
        let is_blocked = vertex.phase == Phase::Idle && before.stuck_blockers > 0;
        let is_stuck =
            !vertex.successors_may_run && vertex.blockers == before.stuck_blockers && (is_hopeless || is_blocked);
        let lets_later_run = is_stuck || vertex.successors_may_run;
        states[slot as usize] = OrderState { is_stuck, lets_later_run, ..before };
        if is_stuck != before.is_stuck {
            for to in self.successors.of(slot) {
                let count = &mut states[to as usize].stuck_blockers;
                *count = if is_stuck { *count + 1 } else { *count - 1 };
                touched.push(to);
            }
        }
        if lets_later_run != before.lets_later_run {
            for to in later.of(slot) {
                let count = &mut self.vertices[to as usize].blockers;
                *count = if lets_later_run { *count - 1 } else { *count + 1 };
                touched.push(to);
                released.extend(lets_later_run.then_some(to));
            }
        }
    }
}
