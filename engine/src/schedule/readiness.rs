//! Decides when the check of a vertex may start: there is something to check, all predecessors are clean, the rate
//! limit allows it, and the semaphores are free.

use crate::clock::Moment;
use crate::schedule::Schedule;
use crate::schedule::vertex::{ActionKind, Phase};

impl Schedule {
    /// Releases the semaphores of a vertex, and queues the vertices that can run because of that.
    pub(super) fn release_semaphores(&mut self, slot: u32) {
        self.release_cluster_semaphores(slot);
        if self.vertices[slot as usize].meta.sema.is_empty() {
            return;
        }
        let released = self.vertices[slot as usize].meta.sema.clone();
        self.local_semaphores.release(&released);
        let mut position = 0;
        while let Some(waiter) = self.local_semaphores.waiter(position, &released) {
            let (wanted, blocked) =
                (&self.vertices[waiter as usize].meta.sema, self.vertices[waiter as usize].blockers > 0);
            if blocked {
                // A predecessor is dirty now. The vertex is queued again once all predecessors are clean.
                self.local_semaphores.remove_waiter_at(position);
                self.set_phase(waiter, Phase::Idle);
                self.release_cluster_semaphores(waiter);
            } else if self.local_semaphores.try_acquire(wanted) {
                self.local_semaphores.remove_waiter_at(position);
                self.queue(waiter);
            } else {
                position += 1;
            }
        }
    }

    /// Updates whether successors may run, and starts the vertex itself if it may run.
    pub(super) fn update_vertex(&mut self, slot: u32, now: Moment) {
        self.update_successors(slot, now);
        self.start_if_ready(slot, now);
    }

    /// Updates whether successors may run, and starts those that now may.
    pub(super) fn update_successors(&mut self, slot: u32, now: Moment) {
        self.order.touch(slot);
        let may_run = self.vertices[slot as usize].is_clean();
        if may_run == self.vertices[slot as usize].successors_may_run {
            return;
        }
        self.vertices[slot as usize].successors_may_run = may_run;
        self.pass_on_unrepaired(slot);
        for edge in self.successors.edges_of(slot) {
            let (to, _) = self.successors.edge(edge);
            self.order.touch(to);
            let vertex = &mut self.vertices[to as usize];
            if may_run {
                vertex.blockers -= 1;
                self.start_if_ready(to, now);
            } else {
                vertex.blockers += 1;
            }
        }
    }

    /// Queues a check if there is something to check and nothing blocks it.
    pub(super) fn start_if_ready(&mut self, slot: u32, now: Moment) {
        let vertex = &mut self.vertices[slot as usize];
        if self.draining || vertex.removed || vertex.phase != Phase::Idle || vertex.blockers > 0 || !vertex.wants_work()
        {
            return;
        }
        if let Err(until) = vertex.take_event_token(now) {
            return self.delay(slot, until);
        }
        if !vertex.cluster_semaphores.is_empty() {
            return self.request_cluster_semaphores(slot);
        }
        self.acquire_local_semaphores(slot);
    }

    /// Queues a check as soon as the semaphores of this host are free.
    pub(super) fn acquire_local_semaphores(&mut self, slot: u32) {
        let wanted = &self.vertices[slot as usize].meta.sema;
        if !wanted.is_empty() && !self.local_semaphores.try_acquire(wanted) {
            self.local_semaphores.enqueue(slot);
            return self.set_phase(slot, Phase::AwaitingLocalSemaphores);
        }
        self.queue(slot);
    }

    fn queue(&mut self, slot: u32) {
        self.set_phase(slot, Phase::Queued(ActionKind::Check));
        self.ready.push_back(slot);
    }
}
