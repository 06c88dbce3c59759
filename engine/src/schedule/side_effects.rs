//! Checks resources again after an apply if no event, or only a late one, shows that another repair undid them. Enabling
//! a firewall, for example, may reset a sysctl, and upgrading one package may take away another.
//!
//! What such a check repairs causes no further round, so two resources that undo each other cannot keep a run busy.

use crate::clock::Moment;
use crate::resource::{Cause, CheckEffect};
use crate::schedule::Schedule;
use crate::schedule::vertex::{LastCheck, ScheduledVertex};

/// `meta.poll` alone does not count for a command or another tool's resource, whose repair may not be idempotent.
fn needs_recheck(vertex: &ScheduledVertex) -> bool {
    let traits = &vertex.traits;
    traits.check_effect == CheckEffect::Compares
        && (traits.notices_drift_late || (vertex.meta.poll.is_some() && traits.check_is_proof))
}

impl Schedule {
    /// Call it after a vertex changed the host. Routine work, such as correcting drift, does not count.
    pub(super) fn record_side_effects(&mut self, slot: u32) {
        let vertex = &mut self.vertices[slot as usize];
        let is_part_of_apply = match vertex.cause {
            Cause::First | Cause::Reload => true,
            Cause::Refresh => !vertex.only_restores,
            Cause::Drift | Cause::Tick | Cause::Poll => false,
        };
        if !is_part_of_apply || vertex.traits.only_writes_files {
            return;
        }
        let count = self.side_effects.count.wrapping_add(1);
        // A resource does not disturb itself.
        if vertex.seen_side_effects == self.side_effects.count {
            vertex.seen_side_effects = count;
        }
        self.side_effects.count = count;
    }

    /// Starts a round of checks once all other work has ended.
    pub(super) fn recheck_after_side_effects(&mut self, now: Moment) {
        let count = self.side_effects.count;
        let is_quiet = self.activities.working == 0 && self.activities.rechecking == 0;
        if count == self.side_effects.rechecked || !is_quiet || self.draining {
            return;
        }
        self.side_effects.rechecked = count;
        for number in 0..self.slots.len() {
            let slot = self.slots[number];
            let vertex = &mut self.vertices[slot as usize];
            if needs_recheck(vertex) && vertex.last_check == LastCheck::Clean && vertex.seen_side_effects != count {
                vertex.delays_convergence = true;
                self.raise(self.ticket_of(slot), Cause::Poll, now);
            }
        }
    }
}
