//! What follows when an action ends: for its vertex, for the successors, and for pending refreshes.

use std::time::Duration;

use crate::clock::Moment;
use crate::graph::Graph;
use crate::reason::Reason;
use crate::report::{CheckOutcome, ReportKind, VertexState};
use crate::resource::{
    Applied, Cause, CheckEffect, Fault, FaultEffect, PackageOverlap, RepairTarget, ReportedOnly, VertexTicket,
};
use crate::schedule::contradictions::DriftDecision;
use crate::schedule::package_waits::MissingOutcome;
use crate::schedule::vertex::{ActionKind, CheckSummary, FollowUp, LastCheck, Phase, ScheduledVertex};
use crate::schedule::{Alarm, PendingRefreshes, Schedule, ScheduleOptions};

impl Schedule {
    pub(super) fn check_ended(&mut self, ticket: VertexTicket, result: Result<CheckSummary, Fault>, now: Moment) {
        let slot = ticket.slot;
        let Some(vertex) = self.running_vertex(ticket, ActionKind::Check) else { return };
        vertex.echoes.iter_mut().for_each(|echoes| echoes.end_check(now));
        let planned = vertex.after_probe.take();
        let next = if vertex.removed || vertex.has_lost_semaphores() {
            // Another host may have caused the result. The vertex checks again when it holds its semaphores again.
            planned.unwrap_or(FollowUp::Idle)
        } else if let Some(planned) = planned {
            self.probe_ended(slot, &result, planned, now)
        } else if result.is_err() && vertex.watch_fault.is_none() && vertex.blockers > 0 {
            // A predecessor became dirty during the check, which may explain the failure. The vertex checks again when
            // that one is clean.
            FollowUp::Idle
        } else {
            self.judge_check(ticket, result, now)
        };
        self.carry_out_next_step(slot, next, now);
    }

    fn judge_check(&mut self, ticket: VertexTicket, result: Result<CheckSummary, Fault>, now: Moment) -> FollowUp {
        let slot = ticket.slot;
        self.learn_aftermath(slot, &result);
        let unfinished = self.unfinished_instead_of(slot, &result);
        let vertex = &mut self.vertices[slot as usize];
        let may_change = vertex.standstill(self.options.noop).is_none();
        let as_drift = |text: String| Ok(CheckSummary::plain_drift(text));
        let result = match unfinished.map_or(result, Err) {
            // Work by hand may leave a state that no repair could handle. That must not block the successors.
            Err(fault) if vertex.pause.is_some() && fault.reason() != Reason::Unfinished => as_drift(fault.to_string()),
            Ok(CheckSummary::Deferred(deferral))
                if (!may_change && deferral.reason.rule().state == VertexState::Held)
                    || (vertex.pause.is_some() && deferral.reason.is_reported_only()) =>
            {
                as_drift(deferral.to_string())
            }
            result => result,
        };
        let result = vertex.watch_fault.take().map_or(result, Err);
        let is_refresh_due = vertex.is_refresh_due();
        vertex.only_restores &= !matches!(result, Ok(CheckSummary::Drifted(_, _, RepairTarget::Moving, _)));
        vertex.repairs_file = matches!(result, Ok(CheckSummary::Drifted(_, _, RepairTarget::FixedFile, _)));
        vertex.is_creating =
            matches!(result, Ok(CheckSummary::Drifted(_, PackageOverlap::None | PackageOverlap::Creates, ..)));
        self.count_check(slot, &result, may_change);
        let mut summary = match result {
            Ok(summary) => summary,
            Err(fault) if fault.reason() == Reason::Unfinished => return self.give_up(slot, &fault, now),
            Err(fault) => {
                let is_failed_change = self.vertices[slot as usize].reject_change();
                let next = self.action_failed(slot, &fault, now);
                if is_failed_change {
                    self.update_pending_refresh(slot);
                    self.slow_repairs(slot, &fault, next, now);
                }
                return next;
            }
        };
        let obstacle = match &mut summary {
            CheckSummary::Drifted(drift, overlap, ..) => match self.judge_overlap(slot, drift, *overlap) {
                Some(MissingOutcome::Wait) => Some(FollowUp::AwaitPackages),
                Some(MissingOutcome::WouldWait(words)) => {
                    *drift = words;
                    None
                }
                _ => may_change.then(|| self.obstacle_to_repair(ticket, now)).flatten(),
            },
            CheckSummary::Converged => {
                self.record_clean(slot, now);
                if self.vertices[slot as usize].traits.placeholder_reason.is_none() && self.settle_failures(slot) {
                    self.notify_successors(slot, now);
                }
                self.note_ok(slot);
                (may_change && is_refresh_due).then(|| self.apply_throttle(slot, now)).flatten()
            }
            CheckSummary::Deferred(deferral) => {
                self.show_stored_failure(slot, deferral.reason, now);
                None
            }
        };
        obstacle.unwrap_or_else(|| self.accept_check(ticket, summary, now))
    }

    /// What keeps the repair of a drift from running, besides the gates.
    fn obstacle_to_repair(&mut self, ticket: VertexTicket, now: Moment) -> Option<FollowUp> {
        if !self.vertices[ticket.slot as usize].asks_change_gates {
            return Some(self.check_again(ticket.slot, now));
        } else if let Some(next) = self.apply_throttle(ticket.slot, now) {
            return Some(next);
        } else if self.awaits_all_others(ticket) {
            return Some(FollowUp::AwaitWatch);
        }
        match self.judge_drift(ticket, now) {
            DriftDecision::Repair => None,
            DriftDecision::Suspend(until) => Some(FollowUp::Delay(until)),
            DriftDecision::Contradiction(rival) => {
                let message = format!("contradicts {rival}: each undoes what the other does; remove one of them");
                Some(self.end_contest(ticket.slot, Fault::new(message), now))
            }
        }
    }

    fn accept_check(&mut self, ticket: VertexTicket, summary: CheckSummary, now: Moment) -> FollowUp {
        let mut reports = Vec::new();
        let vertex = &mut self.vertices[ticket.slot as usize];
        let next = vertex.check_succeeded(summary, self.options, now, &mut |report| reports.push(report));
        let recheck = vertex.arm_requested_recheck();
        self.plan_recheck(ticket.slot, recheck, now);
        if reports.contains(&ReportKind::Contested) {
            if !self.options.recheck {
                return self.end_contest(ticket.slot, self.contested_fault(ticket), now);
            }
            self.set_alarm(ticket.slot, Alarm::Settle, now.after(self.flapping_quiet_time));
        }
        if self.vertices[ticket.slot as usize].is_resting {
            self.resting.push(ticket);
        }
        self.push_reports(ticket.slot, reports, now);
        next
    }

    /// A closed window must not hide what has failed before this vertex began.
    fn show_stored_failure(&mut self, slot: u32, reason: Reason, now: Moment) {
        let stored = self.unfinished_fault(slot).or_else(|| Some(Fault::new(&self.open_failure(slot)?.fault)));
        let vertex = &mut self.vertices[slot as usize];
        if let Some(fault) = stored.filter(|_| vertex.fault.is_none() && vertex.deferral.is_none()) {
            vertex.set_fault(&fault);
            if reason.rule().state.is_right() {
                let fault = format!("{fault} (in an earlier run; it is not checked again now)");
                self.push_reports(slot, vec![ReportKind::Failed { fault, again: None }], now);
            }
        }
    }

    pub(super) fn apply_ended(&mut self, ticket: VertexTicket, result: Result<Applied, Fault>, now: Moment) {
        let slot = ticket.slot;
        if self.running_vertex(ticket, ActionKind::Apply).is_none() {
            return;
        }
        self.mark_possible_refreshes(slot, false);
        let differed = result != Ok(Applied::Unchanged);
        self.count(slot, CheckOutcome { may_apply: true, differed, failed: result.is_err() });
        self.recent_repairs.end(ticket, now);
        self.record_clean(slot, now);
        let result = result.or_else(|fault| match self.is_retried_after_list(slot) {
            true => {
                let text = format!("{fault}; mgmt tries again after the last module");
                Ok(Applied::reported_only(ReportedOnly::Warning, text, None))
            }
            false => Err(fault),
        });
        let vertex = &mut self.vertices[slot as usize];
        let Phase::Running(_, start) = vertex.phase else {
            unreachable!("`running_vertex` returns only running vertices")
        };
        let next = match result {
            Ok(applied) => {
                let mut reports = Vec::new();
                let is_right = !matches!(applied, Applied::Deferred { .. });
                let (next, changed) = vertex.apply_succeeded(applied, start, now, &mut |report| reports.push(report));
                self.push_reports(slot, reports, now);
                if (is_right && self.settle_failures(slot)) || changed {
                    self.convergence.restart();
                    self.record_side_effects(slot);
                    self.notify_successors(slot, now);
                    self.recheck_missing(slot, now);
                    self.wake_resting(slot, now);
                }
                if is_right {
                    self.note_ok(slot);
                }
                next
            }
            Err(fault) if fault.effect() == FaultEffect::Outdated => {
                vertex.may_have_changed = true;
                self.check_again(slot, now)
            }
            // A command may have woken its predecessor itself, so it runs again only if that one changes something.
            Err(fault)
                if vertex.blockers > 0
                    && !vertex.has_lost_semaphores()
                    && (vertex.traits.check_is_proof || fault.effect() == FaultEffect::Untouched) =>
            {
                // As with a check. The repair may have changed something, so its failure is reported.
                let report = ReportKind::Failed { fault: fault.to_string(), again: Some(Duration::ZERO) };
                self.push_reports(slot, vec![report], now);
                self.record_failed_repair(slot, &fault, FollowUp::Idle, now)
            }
            Err(fault) => {
                let fault = vertex.cause_of_failure(fault);
                let next = self.action_failed(slot, &fault, now);
                self.record_failed_repair(slot, &fault, next, now)
            }
        };
        self.carry_out_next_step(slot, next, now);
    }

    /// A change of the graph may have caused drift that a resting vertex would not notice.
    fn wake_resting(&mut self, changed: u32, now: Moment) {
        if self.vertices[changed as usize].cause != Cause::Drift {
            for ticket in std::mem::take(&mut self.resting) {
                self.vertices[ticket.slot as usize].is_resting = false;
                self.raise(ticket, Cause::Drift, now);
            }
        }
    }

    pub(super) fn refresh_ended(&mut self, ticket: VertexTicket, result: Result<Applied, Fault>, now: Moment) {
        let slot = ticket.slot;
        self.recent_repairs.end(ticket, now);
        let Some(vertex) = self.running_vertex(ticket, ActionKind::Refresh) else { return };
        let mut reports = Vec::new();
        let next = match result {
            Ok(Applied::Deferred { deferral, .. }) => vertex.defer(deferral, now, &mut |report| reports.push(report)),
            Ok(applied) => {
                let (next, changed) = vertex.refresh_succeeded(applied, &mut |report| reports.push(report));
                let passes_refresh = vertex.traits.passes_refresh;
                self.update_pending_refresh(slot);
                if changed {
                    self.record_side_effects(slot);
                    self.wake_resting(slot, now);
                }
                if changed || passes_refresh {
                    self.notify_successors(slot, now);
                }
                self.note_ok(slot);
                next
            }
            // The refresh stays pending, so no check can take it for done.
            Err(fault) => {
                let fault = vertex.cause_of_failure(fault);
                let next = self.action_failed(slot, &fault, now);
                self.slow_repairs(slot, &fault, next, now);
                next
            }
        };
        self.push_reports(slot, reports, now);
        self.carry_out_next_step(slot, next, now);
    }

    pub(super) fn check_again(&mut self, slot: u32, now: Moment) -> FollowUp {
        let revision = self.next_revision();
        let vertex = &mut self.vertices[slot as usize];
        vertex.raise(revision, vertex.cause, now);
        FollowUp::Idle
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
            let next = self.action_failed(ticket.slot, fault, now);
            self.carry_out_next_step(ticket.slot, next, now);
        }
    }

    pub(super) fn watch_failed(&mut self, ticket: VertexTicket, fault: &Fault, now: Moment) {
        if !self.is_current(ticket) || self.vertices[ticket.slot as usize].removed {
            return;
        }
        let vertex = &mut self.vertices[ticket.slot as usize];
        vertex.armed = false;
        if matches!(vertex.phase, Phase::Running(ActionKind::Check, _)) && vertex.after_probe.is_none() {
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
        match next {
            FollowUp::Delay(until) if is_idle => self.delay(ticket.slot, until),
            _ => self.plan_recheck(ticket.slot, recheck, now),
        }
        self.update_successors(ticket.slot, now);
    }

    fn action_failed(&mut self, slot: u32, fault: &Fault, now: Moment) -> FollowUp {
        let mut reports = Vec::new();
        let remedy = fault.directory().map_or("", |_| crate::resource::DIRECTORY_REMEDY);
        let outcome =
            if fault.is_missing() { self.judge_missing(slot, fault) } else { MissingOutcome::Fail(fault.clone()) };
        let vertex = &mut self.vertices[slot as usize];
        let next = match outcome {
            MissingOutcome::Wait => FollowUp::AwaitPackages,
            MissingOutcome::WouldWait(drift) => {
                let summary = CheckSummary::plain_drift(drift);
                vertex.check_succeeded(summary, ScheduleOptions { noop: true, ..self.options }, now, &mut |report| {
                    reports.push(report)
                })
            }
            MissingOutcome::Fail(fault) => {
                let fault = fault.clone().with_message(format!("{fault}{remedy}"));
                if !vertex.has_failed() {
                    self.convergence.restart();
                }
                let (next, recheck) = vertex.action_failed(&fault, now, &mut |report| reports.push(report));
                self.count_failure(slot, next != FollowUp::Idle);
                self.plan_recheck(slot, recheck, now);
                next
            }
        };
        self.push_reports(slot, reports, now);
        next
    }

    /// Fails a vertex without retries.
    pub(super) fn give_up(&mut self, slot: u32, fault: &Fault, now: Moment) -> FollowUp {
        let mut reports = Vec::new();
        let recheck = self.vertices[slot as usize].give_up(fault, &mut |report| reports.push(report));
        self.plan_recheck(slot, recheck, now);
        self.push_reports(slot, reports, now);
        FollowUp::Idle
    }

    pub(super) fn plan_recheck(&mut self, slot: u32, delay: Option<Duration>, now: Moment) {
        if let Some(delay) = delay.filter(|_| self.options.recheck) {
            self.set_alarm(slot, Alarm::Recheck, now.after(delay));
        }
    }

    /// Ends the attempts of a vertex whose repair something undoes each time. Only a batch run does that: an agent
    /// tries again after growing delays.
    fn end_contest(&mut self, slot: u32, fault: Fault, now: Moment) -> FollowUp {
        self.vertices[slot as usize].flap_detector = None;
        self.give_up(slot, &fault.with_reason(Reason::Contested), now)
    }

    fn record_clean(&mut self, slot: u32, now: Moment) {
        if let Some(chain) = &mut self.vertices[slot as usize].repair_chain {
            chain.record_clean(now);
        }
    }

    /// The vertex is right, and its successors have been notified of all that it has changed.
    fn note_ok(&mut self, slot: u32) {
        let vertex = &mut self.vertices[slot as usize];
        vertex.only_restores |= !vertex.owes_refresh();
        vertex.follows_update &= vertex.owes_refresh();
    }

    /// After a change: refreshes the successors behind notify edges, and checks failed and observing ones again.
    fn notify_successors(&mut self, slot: u32, now: Moment) {
        let from = self.vertices[slot as usize].replacement.unwrap_or(slot);
        let notification = self.vertices[slot as usize].notification(self.recent_repairs.chain_of(slot), now);
        self.notify_late(from, notification);
        for edge in self.successors.edges_of(from) {
            let (to, notify) = self.successors.edge(edge);
            if notify && self.vertices[to as usize].accept_notification(notification) {
                self.request_refresh(to, now);
                self.update_pending_refresh(to);
            }
            let revision = self.next_revision();
            let vertex = &mut self.vertices[to as usize];
            let is_wrong = vertex.has_failed() || vertex.deferral_reason().is_some_and(Reason::is_reported_only);
            if is_wrong || vertex.traits.check_effect == CheckEffect::Observes {
                vertex.release_throttle();
                vertex.raise(revision, Cause::Refresh, now);
            }
            self.update_vertex(to, now);
        }
    }

    /// A vertex that is not ready is checked again, because the refresh may be what ends its wait.
    pub(super) fn request_refresh(&mut self, slot: u32, now: Moment) {
        let revision = self.next_revision();
        let vertex = &mut self.vertices[slot as usize];
        vertex.request_refresh(revision);
        if vertex.deferral_reason() == Some(Reason::NotReady) {
            self.raise(self.ticket_of(slot), Cause::Refresh, now);
        }
    }

    /// Marks or unmarks the successors that this repair may refresh. Returns the set of pending refreshes if the repair
    /// begins and there are such successors.
    pub(super) fn mark_possible_refreshes(&mut self, slot: u32, begin: bool) -> Option<PendingRefreshes> {
        let from = self.vertices[slot as usize].replacement.unwrap_or(slot);
        let edges = self.successors.edges_of(from).map(|edge| self.successors.edge(edge));
        let notified = edges.filter_map(|(to, notify)| notify.then_some(to));
        let notified: Vec<u32> = notified.chain(self.late.receivers.of(from)).collect();
        for to in &notified {
            let count = &mut self.vertices[*to as usize].running_notifiers;
            *count = if begin { *count + 1 } else { count.saturating_sub(1) };
            self.update_pending_refresh(*to);
        }
        (begin && !notified.is_empty()).then(|| self.pending_refreshes())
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
    fn carry_out_next_step(&mut self, slot: u32, next: FollowUp, now: Moment) {
        self.running -= 1;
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
                let reason = self.vertices[slot as usize].deferral_reason();
                let ends_by_itself = matches!(reason, Some(Reason::PackageTool | Reason::Program | Reason::OpenWriter));
                self.set_phase(slot, if ends_by_itself { Phase::AwaitingProgram } else { Phase::AwaitingWatch });
                self.release_semaphores(slot);
            }
            FollowUp::AwaitRetry(at) if !self.draining => {
                self.set_phase(slot, Phase::AwaitingRetry(at));
                self.release_semaphores(slot);
                self.set_alarm(slot, Alarm::Delay, at);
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
