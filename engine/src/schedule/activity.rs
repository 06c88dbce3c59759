//! Counts how many vertices are busy, and with what. Convergence follows from these numbers.

use crate::clock::Moment;
use crate::resource::VertexTicket;
use crate::schedule::Schedule;
use crate::schedule::convergence::Activity;
use crate::schedule::vertex::Phase;

impl Schedule {
    /// Changes the phase of a vertex. All changes must go through here, because they are counted.
    pub(super) fn set_phase(&mut self, slot: u32, phase: Phase) {
        let vertex = &mut self.vertices[slot as usize];
        if vertex.leads_to_package {
            self.packages.busy -= usize::from(vertex.phase.makes_progress());
            self.packages.busy += usize::from(phase.makes_progress());
        }
        vertex.phase = phase;
        self.order.touch(slot);
        let activity = vertex.activity();
        let counted = std::mem::replace(&mut vertex.counted_activity, activity);
        if activity != counted {
            if let Some(count) = self.activities.count_of(counted) {
                *count -= 1;
            }
            if let Some(count) = self.activities.count_of(activity) {
                *count += 1;
            }
        }
    }

    /// Call it after every change of the schedule.
    pub(super) fn update_convergence(&mut self, now: Moment) {
        // First, because it may start packages. Last, because the waiters change their phases.
        self.update_order(now);
        self.release_package_waiters(now);
        self.release_last_waiter(now);
        self.update_order(now);
        let mut convergence = self.convergence;
        let awaits_check = || {
            self.activities.rechecking > 0 || (self.activities.polling > 0 && self.holds_back_work(Activity::Polling))
        };
        let change = convergence.update(self.activities.working > 0, awaits_check, now);
        self.convergence = convergence;
        self.convergence_changes.extend(change);
    }

    /// Whether a vertex that runs last has to wait after its check. If so, it is noted as waiting.
    pub(super) fn awaits_all_others(&mut self, ticket: VertexTicket) -> bool {
        let vertex = &mut self.vertices[ticket.slot as usize];
        let waits =
            vertex.runs_last && (self.running > 1 || !self.ready.is_empty() || !self.packages.waiters.is_empty());
        if waits {
            vertex.waiting_for = Some("all other resources".into());
            self.last_waiters.retain(|waiter| waiter.slot != ticket.slot);
            self.last_waiters.push(ticket);
        }
        waits
    }

    fn release_last_waiter(&mut self, now: Moment) {
        while self.running == 0
            && self.ready.is_empty()
            && let Some(ticket) = self.last_waiters.pop()
        {
            self.raise(ticket, self.vertices[ticket.slot as usize].cause, now);
        }
    }

    /// Whether a vertex with this activity holds back one that has work to do.
    fn holds_back_work(&self, activity: Activity) -> bool {
        self.slots.iter().filter(|slot| self.vertices[**slot as usize].counted_activity == activity).any(|slot| {
            self.successors.of(*slot).chain(self.order.later.of(*slot)).any(|successor| {
                let successor = &self.vertices[successor as usize];
                successor.phase == Phase::Idle && successor.wants_work()
            })
        })
    }
}
