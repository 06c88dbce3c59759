//! Pauses. A paused vertex is checked and never changed, and its successors run. The repair, refresh or tick that
//! becomes due meanwhile happens once when the pause ends.

use crate::clock::Moment;
use crate::id::Id;
use crate::report::VertexState;
use crate::resource::{Cause, VertexTicket};

use super::vertex::{LastCheck, Phase, VertexPause};
use super::{PausedVertices, Schedule};

impl PausedVertices {
    /// Whether this vertex is paused.
    pub fn contains(&self, id: &Id) -> bool {
        self.everything || self.ids.contains(id)
    }
}

impl Schedule {
    /// Pauses exactly these vertices. Running actions continue.
    pub fn set_paused(&mut self, paused: PausedVertices, now: Moment) {
        if paused == self.paused {
            return;
        }
        self.paused = paused;
        if self.paused.everything {
            self.has_paused_lists |= self.checkpoints.iter().any(|slot| !self.vertices[*slot as usize].is_clean());
        } else if std::mem::take(&mut self.has_paused_lists) {
            for slot in self.checkpoints.clone() {
                self.raise(self.ticket_of(slot), Cause::Reload, now);
            }
        }
        for slot in self.slots.clone() {
            let vertex = &mut self.vertices[slot as usize];
            if self.paused.contains(&vertex.id) {
                vertex.pause.get_or_insert_default();
            } else if let Some(pause) = vertex.pause.take() {
                self.resume(slot, pause, now);
            }
        }
        self.update_convergence_of_graph(now);
    }

    /// Before its first graph, the engine must not count as converged.
    fn update_convergence_of_graph(&mut self, now: Moment) {
        if !self.slots.is_empty() {
            self.update_convergence(now);
        }
    }

    fn resume(&mut self, slot: u32, pause: VertexPause, now: Moment) {
        self.vertices[slot as usize].release_throttle();
        let vertex = &self.vertices[slot as usize];
        let ticket = VertexTicket { slot, generation: vertex.generation };
        // A command without a guard runs after each check, so only a vertex that differed is checked, and only once.
        if (vertex.last_check == LastCheck::WouldChange || self.is_unfinished(slot)) && !vertex.wants_work() {
            self.raise(ticket, vertex.cause, now);
        }
        if std::mem::take(&mut self.vertices[slot as usize].has_kept_refresh) {
            let revision = self.next_revision();
            self.vertices[slot as usize].request_refresh(revision);
            self.update_vertex(slot, now);
        }
        if pause.tick_due {
            self.tick(ticket, now);
        }
    }

    /// Replaces a repair or refresh that was queued before the pause by another check.
    pub(super) fn withdraw_repair(&mut self, slot: u32, now: Moment) {
        self.set_phase(slot, Phase::Idle);
        self.release_semaphores(slot);
        self.update_vertex(slot, now);
        self.update_convergence_of_graph(now);
    }

    /// Checks the selected vertices again, because something has changed that they do not watch.
    pub fn recheck(&mut self, selects: impl Fn(&Id, VertexState) -> bool, now: Moment) {
        for slot in self.slots.clone() {
            let vertex = &self.vertices[slot as usize];
            if selects(&vertex.id, self.state_of(slot, false)) {
                self.vertices[slot as usize].release_throttle();
                self.raise(self.ticket_of(slot), Cause::Poll, now);
                self.vertices[slot as usize].record_recheck();
            }
        }
        self.update_convergence_of_graph(now);
    }

    /// Refreshes the selected vertices, as a notify edge does.
    pub fn refresh(&mut self, selects: impl Fn(&Id) -> bool, now: Moment) {
        for slot in self.slots.clone() {
            if selects(&self.vertices[slot as usize].id) {
                let vertex = &mut self.vertices[slot as usize];
                vertex.reverted_drift = None;
                vertex.follows_update = false;
                self.request_refresh(slot, now);
                self.update_pending_refresh(slot);
                self.update_vertex(slot, now);
            }
        }
        self.update_convergence_of_graph(now);
    }
}
