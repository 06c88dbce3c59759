//! Cluster semaphores of a vertex. They are requested before the semaphores of this host, and released with them.

use crate::clock::Moment;
use crate::resource::{Fault, VertexTicket};
use crate::schedule::vertex::{FollowUp, Phase, SemaphoreClaim, SemaphoreRequestId};
use crate::schedule::{Schedule, SemaphoreRequest};

impl Schedule {
    /// Requests the cluster semaphores of this vertex.
    pub(super) fn request_cluster_semaphores(&mut self, slot: u32) {
        self.request_count += 1;
        let request = SemaphoreRequestId(self.request_count);
        let vertex = &mut self.vertices[slot as usize];
        vertex.semaphore_claim = Some(Box::new(SemaphoreClaim::new(request)));
        let ticket = VertexTicket { slot, generation: vertex.generation };
        self.semaphore_requests.push(SemaphoreRequest::Acquire(ticket, request, vertex.cluster_semaphores.to_vec()));
        self.set_phase(slot, Phase::AwaitingClusterSemaphores);
    }

    /// Releases the cluster semaphores of this vertex, or withdraws the request.
    pub(super) fn release_cluster_semaphores(&mut self, slot: u32) {
        let vertex = &mut self.vertices[slot as usize];
        if let Some(claim) = vertex.semaphore_claim.take() {
            self.semaphore_requests.push(SemaphoreRequest::Release(claim.request));
        }
    }

    /// The slot that made this request, unless the request was withdrawn.
    fn requesting_slot(&self, ticket: VertexTicket, request: SemaphoreRequestId) -> Option<u32> {
        let has_requested = |slot: u32| {
            self.vertices[slot as usize].semaphore_claim.as_ref().is_some_and(|claim| claim.request == request)
        };
        (self.is_current(ticket) && has_requested(ticket.slot)).then_some(ticket.slot)
    }

    pub(super) fn semaphores_acquired(&mut self, ticket: VertexTicket, request: SemaphoreRequestId, fence: u64) {
        let Some(slot) = self.requesting_slot(ticket, request) else { return };
        let vertex = &mut self.vertices[slot as usize];
        vertex.semaphore_claim.as_mut().expect("the vertex has a request").fence = Some(fence);
        if vertex.blockers > 0 {
            // A predecessor is dirty now. The vertex is queued again once all predecessors are clean.
            self.set_phase(slot, Phase::Idle);
            return self.release_cluster_semaphores(slot);
        }
        self.acquire_local_semaphores(slot);
    }

    /// Treats the refusal like a failed check.
    pub(super) fn semaphores_refused(
        &mut self,
        ticket: VertexTicket,
        request: SemaphoreRequestId,
        fault: &Fault,
        now: Moment,
    ) {
        let Some(slot) = self.requesting_slot(ticket, request) else { return };
        self.release_cluster_semaphores(slot);
        let vertex = &mut self.vertices[slot as usize];
        vertex.begin_check();
        let mut reports = Vec::new();
        let (next, recheck) = vertex.action_failed(fault, now, &mut |report| reports.push(report));
        self.plan_recheck(slot, recheck, now);
        self.push_reports(slot, reports, now);
        if let FollowUp::Delay(until) = next {
            return self.delay(slot, until);
        }
        self.set_phase(slot, Phase::Idle);
        self.update_vertex(slot, now);
    }

    /// Another host may run the same action now: a waiting action does not start, and a running one is cancelled.
    pub(super) fn semaphores_lost(
        &mut self,
        ticket: VertexTicket,
        request: SemaphoreRequestId,
        fault: Fault,
        now: Moment,
    ) {
        let Some(slot) = self.requesting_slot(ticket, request) else { return };
        let vertex = &mut self.vertices[slot as usize];
        vertex.semaphore_claim.as_mut().expect("the vertex has a request").lost = Some(fault);
        match vertex.phase {
            Phase::Running(..) => return self.semaphore_requests.push(SemaphoreRequest::CancelAction(ticket)),
            Phase::Queued(_) => {
                vertex.after_probe = None;
                self.ready.retain(|queued| *queued != slot);
                self.set_phase(slot, Phase::Idle);
                self.release_semaphores(slot);
            }
            _ => {
                self.local_semaphores.remove_waiter(slot);
                self.set_phase(slot, Phase::Idle);
                self.release_cluster_semaphores(slot);
            }
        }
        self.update_vertex(slot, now);
    }
}
