//! What follows when an action ends: for its vertex, for the successors, and for pending refreshes.

use std::cmp::Reverse;
use std::time::Duration;

use crate::clock::Moment;
use crate::graph::Graph;
use crate::report::{CheckOutcome, ReportKind};
use crate::resource::{Applied, Cause, Fault, PackageOverlap, VertexTicket};
use crate::schedule::contradictions::DriftDecision;
use crate::schedule::package_waits::MissingOutcome;
use crate::schedule::vertex::{ActionKind, CheckSummary, FollowUp, LastCheck, Phase, ScheduledVertex};
use crate::schedule::{Alarm, PendingRefreshes, Schedule};

impl Schedule {
    pub(super) fn check_ended(&mut self, ticket: VertexTicket, result: Result<CheckSummary, Fault>, now: Moment) {
        let noop = self.options.noop;
        let Some(vertex) = self.running_vertex(ticket, ActionKind::Check) else { return };
        if vertex.removed {
            // The result does not matter any more.
            self.running -= 1;
            return self.finish_removal(ticket.slot, now);
        }
        if vertex.has_lost_semaphores() {
            // Another host may have caused the result. The vertex checks again when it holds its semaphores again.
            return self.carry_out_next_step(ticket.slot, FollowUp::Idle, Vec::new(), now);
        }
        if result.is_err() && vertex.watch_fault.is_none() && vertex.blockers > 0 {
            // A predecessor became dirty during the check, which may explain the failure. The vertex checks again when
            // that one is clean.
            return self.carry_out_next_step(ticket.slot, FollowUp::Idle, Vec::new(), now);
        }
        let mut reports = Vec::new();
        let is_noop = noop || vertex.meta.noop || vertex.pause.is_some();
        // Work by hand may leave a state that no repair could handle. That must not block the successors.
        let result = result.or_else(|fault| match vertex.pause.is_some() || (is_noop && fault.is_held()) {
            true => Ok(CheckSummary::Drifted(fault.to_string(), PackageOverlap::None)),
            false => Err(fault),
        });
        let watch_fault = vertex.watch_fault.take();
        let result = watch_fault.map_or(result, Err);
        self.count_check(ticket.slot, &result, !is_noop);
        let summary = match result {
            Ok(summary) => summary,
            Err(fault) => return self.action_failed(ticket, &fault, now),
        };
        let waits = match &summary {
            CheckSummary::Drifted(drift, overlap) => self.judge_overlap(ticket.slot, drift, *overlap),
            _ => None,
        };
        let summary = match waits {
            Some(MissingOutcome::Wait) => {
                return self.carry_out_next_step(ticket.slot, FollowUp::AwaitPackages, reports, now);
            }
            Some(MissingOutcome::WouldWait(drift)) => CheckSummary::Drifted(drift, PackageOverlap::None),
            Some(MissingOutcome::Fail(_)) | None => summary,
        };
        match &summary {
            CheckSummary::Drifted(..) if !is_noop && self.awaits_all_others(ticket) => {
                return self.carry_out_next_step(ticket.slot, FollowUp::AwaitWatch, reports, now);
            }
            CheckSummary::Drifted(..) if !is_noop => match self.judge_drift(ticket, now) {
                DriftDecision::Repair => {}
                DriftDecision::Suspend(until) => {
                    return self.carry_out_next_step(ticket.slot, FollowUp::Delay(until), reports, now);
                }
                DriftDecision::Contradiction(rival) => {
                    let message = format!("contradicts {rival}: each undoes what the other does; remove one of them");
                    return self.give_up(ticket, &Fault::new(message), now);
                }
            },
            CheckSummary::Converged => self.record_clean(ticket.slot, now),
            _ => {}
        }
        let vertex = &mut self.vertices[ticket.slot as usize];
        let next = vertex.check_succeeded(summary, noop, now, &mut |report| reports.push(report));
        if !self.options.recheck && reports.contains(&ReportKind::Contested) {
            let fault = self.contested_fault(ticket);
            return self.give_up(ticket, &fault, now);
        }
        self.carry_out_next_step(ticket.slot, next, reports, now);
    }

    pub(super) fn apply_ended(&mut self, ticket: VertexTicket, result: Result<Applied, Fault>, now: Moment) {
        if self.running_vertex(ticket, ActionKind::Apply).is_none() {
            return;
        }
        self.mark_possible_refreshes(ticket.slot, false);
        self.count(
            ticket.slot,
            CheckOutcome { may_apply: true, differed: result != Ok(Applied::Unchanged), failed: result.is_err() },
        );
        self.recent_repairs.end(ticket, now);
        self.record_clean(ticket.slot, now);
        let vertex = &mut self.vertices[ticket.slot as usize];
        let Phase::Running(_, start) = vertex.phase else {
            unreachable!("`running_vertex` returns only running vertices")
        };
        let mut reports = Vec::new();
        match result {
            Ok(applied) => {
                let (next, changed) = vertex.apply_succeeded(applied, start, now, &mut |report| reports.push(report));
                if changed {
                    self.convergence.restart();
                    self.notify_successors(ticket.slot, now);
                    self.recheck_missing(ticket.slot, now);
                }
                self.carry_out_next_step(ticket.slot, next, reports, now);
            }
            Err(fault) if vertex.blockers > 0 && !vertex.has_lost_semaphores() => {
                // As with a check. The repair may have changed something, so its failure is reported.
                reports.push(ReportKind::Failed { fault: fault.to_string(), again: Some(Duration::ZERO) });
                self.carry_out_next_step(ticket.slot, FollowUp::Idle, reports, now);
            }
            Err(fault) => {
                let fault = vertex.cause_of_failure(fault);
                self.action_failed(ticket, &fault, now);
            }
        }
    }

    pub(super) fn refresh_ended(&mut self, ticket: VertexTicket, result: Result<Applied, Fault>, now: Moment) {
        self.recent_repairs.end(ticket, now);
        let Some(vertex) = self.running_vertex(ticket, ActionKind::Refresh) else { return };
        let mut reports = Vec::new();
        match result {
            Ok(applied) => {
                let (next, changed) = vertex.refresh_succeeded(applied, &mut |report| reports.push(report));
                let passes_refresh = vertex.passes_refresh;
                self.update_pending_refresh(ticket.slot);
                if changed || passes_refresh {
                    self.notify_successors(ticket.slot, now);
                }
                self.carry_out_next_step(ticket.slot, next, reports, now);
            }
            Err(fault) => {
                let fault = vertex.cause_of_failure(fault);
                self.action_failed(ticket, &fault, now);
            }
        }
    }

    /// The vertex of this ticket, if it is running an action of this kind.
    fn running_vertex(&mut self, ticket: VertexTicket, kind: ActionKind) -> Option<&mut ScheduledVertex> {
        if !self.is_current(ticket) {
            return None;
        }
        let vertex = &mut self.vertices[ticket.slot as usize];
        matches!(vertex.phase, Phase::Running(running, _) if running == kind).then_some(vertex)
    }

    pub(super) fn not_armed(&mut self, ticket: VertexTicket, fault: &Fault, now: Moment) {
        if let Some(vertex) = self.running_vertex(ticket, ActionKind::Check) {
            vertex.armed = false;
            self.action_failed(ticket, fault, now);
        }
    }

    pub(super) fn watch_failed(&mut self, ticket: VertexTicket, fault: &Fault, now: Moment) {
        if !self.is_current(ticket) || self.vertices[ticket.slot as usize].removed {
            return;
        }
        let vertex = &mut self.vertices[ticket.slot as usize];
        vertex.armed = false;
        if matches!(vertex.phase, Phase::Running(ActionKind::Check, _)) {
            // The check still runs. It counts as failed when it ends.
            vertex.watch_fault = Some(fault.clone());
            return;
        }
        let mut reports = Vec::new();
        let (next, recheck) = vertex.action_failed(fault, now, &mut |report| reports.push(report));
        let is_idle = vertex.phase == Phase::Idle;
        self.push_reports(ticket.slot, reports, now);
        // Another check arms the watch again: after the delay, when the running action has ended, or at a later
        // recheck.
        if !is_idle || matches!(next, FollowUp::Delay(_)) {
            let revision = self.next_revision();
            self.vertices[ticket.slot as usize].raise(revision, Cause::Poll, now);
        }
        match (next, recheck) {
            (FollowUp::Delay(until), _) if is_idle => self.delay(ticket.slot, until),
            (_, Some(delay)) if self.options.recheck => {
                self.alarms.push(Reverse((now.after(delay), ticket.slot, ticket.generation, Alarm::Recheck)));
            }
            _ => {}
        }
        self.update_successors(ticket.slot, now);
    }

    fn action_failed(&mut self, ticket: VertexTicket, fault: &Fault, now: Moment) {
        let slot = ticket.slot;
        let mut reports = Vec::new();
        if fault.is_held() {
            let next = self.vertices[slot as usize].hold(fault, &mut |report| reports.push(report));
            return self.carry_out_next_step(slot, next, reports, now);
        }
        let outcome =
            if fault.is_missing() { self.judge_missing(slot, fault) } else { MissingOutcome::Fail(fault.clone()) };
        let vertex = &mut self.vertices[slot as usize];
        let fault = match outcome {
            MissingOutcome::Fail(fault) => fault,
            MissingOutcome::Wait => return self.carry_out_next_step(slot, FollowUp::AwaitPackages, reports, now),
            MissingOutcome::WouldWait(drift) => {
                let summary = CheckSummary::Drifted(drift, PackageOverlap::None);
                let next = vertex.check_succeeded(summary, true, now, &mut |report| reports.push(report));
                return self.carry_out_next_step(slot, next, reports, now);
            }
        };
        if vertex.last_check != LastCheck::Failed {
            self.convergence.restart();
        }
        let (next, recheck) = vertex.action_failed(&fault, now, &mut |report| reports.push(report));
        self.count_failure(slot, next != FollowUp::Idle);
        if let (Some(delay), true) = (recheck, self.options.recheck) {
            self.alarms.push(Reverse((now.after(delay), slot, ticket.generation, Alarm::Recheck)));
        }
        self.carry_out_next_step(slot, next, reports, now);
    }

    /// Ends the attempts of a vertex whose repair something undoes each time. Only a batch run does that: an agent
    /// tries again after growing delays.
    fn give_up(&mut self, ticket: VertexTicket, fault: &Fault, now: Moment) {
        let vertex = &mut self.vertices[ticket.slot as usize];
        let mut reports = Vec::new();
        vertex.flap_detector = None;
        vertex.give_up(fault, &mut |report| reports.push(report));
        self.carry_out_next_step(ticket.slot, FollowUp::Idle, reports, now);
    }

    fn record_clean(&mut self, slot: u32, now: Moment) {
        if let Some(chain) = &mut self.vertices[slot as usize].repair_chain {
            chain.record_clean(now);
        }
    }

    /// After a change: refreshes the successors behind notify edges, and checks failed and observing ones again.
    fn notify_successors(&mut self, slot: u32, now: Moment) {
        let from = self.vertices[slot as usize].replacement.unwrap_or(slot);
        let chain = self.recent_repairs.chain_of(slot);
        for edge in self.successors.edges_of(from) {
            let (to, notify) = self.successors.edge(edge);
            let revision = self.next_revision();
            let vertex = &mut self.vertices[to as usize];
            if notify {
                vertex.refresh_chain = chain;
                vertex.request_refresh(revision);
                self.update_pending_refresh(to);
            }
            let vertex = &mut self.vertices[to as usize];
            if vertex.last_check == LastCheck::Failed || vertex.observes {
                vertex.raise(revision, Cause::Refresh, now);
            }
            self.update_vertex(to, now);
        }
    }

    /// Marks or unmarks the successors that this repair may refresh. Returns the set of pending refreshes if the repair
    /// begins and there are such successors.
    pub(super) fn mark_possible_refreshes(&mut self, slot: u32, begin: bool) -> Option<PendingRefreshes> {
        let from = self.vertices[slot as usize].replacement.unwrap_or(slot);
        let mut may_refresh = false;
        for edge in self.successors.edges_of(from) {
            let (to, notify) = self.successors.edge(edge);
            if notify {
                may_refresh = true;
                let vertex = &mut self.vertices[to as usize];
                vertex.running_notifiers =
                    if begin { vertex.running_notifiers + 1 } else { vertex.running_notifiers.saturating_sub(1) };
                self.update_pending_refresh(to);
            }
        }
        (may_refresh && begin).then(|| self.pending_refreshes())
    }

    /// Updates the set of pending refreshes for one vertex.
    pub(super) fn update_pending_refresh(&mut self, slot: u32) {
        let vertex = &self.vertices[slot as usize];
        if vertex.removed {
            // The set contains ids, and the id now belongs to the replacement of this vertex.
            return;
        }
        let is_pending = vertex.running_notifiers > 0 || vertex.owes_refresh();
        let changed = if is_pending {
            self.pending_refreshes.insert(vertex.id.clone())
        } else {
            self.pending_refreshes.remove(&vertex.id)
        };
        self.pending_refreshes_version += u64::from(changed);
    }

    /// Carries out what a vertex does next after its action has ended.
    fn carry_out_next_step(&mut self, slot: u32, next: FollowUp, reports: Vec<ReportKind>, now: Moment) {
        self.running -= 1;
        if reports.contains(&ReportKind::Contested) {
            let settle_at = now.after(self.flapping_quiet_time);
            let generation = self.vertices[slot as usize].generation;
            self.alarms.push(Reverse((settle_at, slot, generation, Alarm::Settle)));
        }
        self.push_reports(slot, reports, now);
        if self.vertices[slot as usize].has_pending_refresh()
            || self.pending_refreshes.contains(&self.vertices[slot as usize].id)
        {
            self.update_pending_refresh(slot);
        }
        if self.vertices[slot as usize].removed {
            return self.finish_removal(slot, now);
        }
        match next {
            FollowUp::Run(kind) if !self.draining => {
                self.set_phase(slot, Phase::Queued(kind));
                self.ready.push_front(slot);
            }
            FollowUp::Delay(until) if !self.draining => {
                self.release_semaphores(slot);
                self.delay(slot, until);
            }
            FollowUp::AwaitWatch if !self.draining => {
                self.set_phase(slot, Phase::AwaitingWatch);
                self.release_semaphores(slot);
            }
            FollowUp::AwaitRetry(at) if !self.draining => {
                self.set_phase(slot, Phase::AwaitingRetry(at));
                self.release_semaphores(slot);
                self.alarms.push(Reverse((at, slot, self.vertices[slot as usize].generation, Alarm::Delay)));
            }
            FollowUp::AwaitPackages if !self.draining => self.await_packages(slot),
            _ => {
                self.set_phase(slot, Phase::Idle);
                self.release_semaphores(slot);
                self.update_vertex(slot, now);
            }
        }
    }
}

/// In a run without repairs, a vertex may lack what an earlier one would have created. That is no failure.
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
