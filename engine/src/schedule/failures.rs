//! The rule for a failed repair.
//!
//! The vertex is checked once straight after the failure, and nothing is repaired then. If that check says "right" and
//! is no proof, the vertex is unfinished: no later check clears it. Its notifications are sent when it is right again.
//! Further repairs wait for a growing delay, because the writes of a failed repair are events too.

use crate::clock::Moment;
use crate::failed_repairs::{Aftermath, FailedRepair, FailedRepairs};
use crate::reason::Reason;
use crate::report::VertexState;
use crate::resource::{Cause, Fault, FaultEffect};
use crate::schedule::backoff::RepairWait;
use crate::schedule::vertex::{ActionKind, CheckSummary, FollowUp};
use crate::schedule::{Alarm, RepairMutant, Schedule};

impl Schedule {
    #[cfg(feature = "testing")]
    pub const fn set_mutant(&mut self, mutant: Option<RepairMutant>) {
        self.mutant = mutant;
    }

    fn has_mutant(&self, mutant: RepairMutant) -> bool {
        cfg!(feature = "testing") && self.mutant == Some(mutant)
    }

    pub const fn failed_repairs(&self) -> &FailedRepairs {
        &self.failed_repairs
    }

    pub const fn failed_repairs_mut(&mut self) -> &mut FailedRepairs {
        &mut self.failed_repairs
    }

    /// Takes the stored entries. A vertex whose failure was accepted, or ended by another process, is checked again.
    pub fn set_failed_repairs(&mut self, stored: FailedRepairs, now: Moment) {
        let failed: Vec<u32> = self.slots.iter().copied().filter(|slot| self.open_failure(*slot).is_some()).collect();
        self.failed_repairs.replace(stored);
        for slot in failed {
            if self.open_failure(slot).is_none() {
                // No check follows behind a closed window.
                self.vertices[slot as usize].fault = None;
                self.raise(self.ticket_of(slot), Cause::Poll, now);
                self.update_convergence(now);
            }
        }
    }

    pub(super) fn failed_repair(&self, slot: u32) -> Option<&FailedRepair> {
        let vertex = &self.vertices[slot as usize];
        self.failed_repairs.get(&vertex.id, vertex.declaration)
    }

    pub(super) fn open_failure(&self, slot: u32) -> Option<&FailedRepair> {
        self.failed_repair(slot).filter(|entry| entry.aftermath != Aftermath::Accepted)
    }

    pub(super) fn is_unfinished(&self, slot: u32) -> bool {
        self.failed_repair(slot).is_some_and(|entry| entry.aftermath == Aftermath::Hidden)
    }

    pub(super) fn trusts_check(&self, slot: u32) -> bool {
        self.failed_repair(slot).is_none_or(|entry| !entry.aftermath.doubts_check())
    }

    fn set_failed_repair(&mut self, slot: u32, entry: FailedRepair) {
        let vertex = &self.vertices[slot as usize];
        self.failed_repairs.set((vertex.id.clone(), vertex.declaration), Some(entry));
    }

    /// Records a failed repair, and puts the check of its aftermath before `next`.
    pub(super) fn record_failed_repair(&mut self, slot: u32, fault: &Fault, next: FollowUp, now: Moment) -> FollowUp {
        if fault.effect() == FaultEffect::Untouched {
            return next;
        }
        self.slow_repairs(slot, fault, next, now);
        let vertex = &mut self.vertices[slot as usize];
        let is_proof = vertex.traits.check_is_proof && fault.effect() != FaultEffect::Unseen;
        let aftermath = if is_proof { Aftermath::Visible } else { Aftermath::Unchecked };
        let may_check = !vertex.has_lost_semaphores();
        vertex.after_probe = may_check.then_some(next);
        let owes_refreshes = !self.has_mutant(RepairMutant::OwedRefreshDropped);
        self.set_failed_repair(slot, FailedRepair { fault: fault.to_string(), aftermath, owes_refreshes });
        if may_check { FollowUp::Run(ActionKind::Check) } else { next }
    }

    /// Starts the delay after a failed repair or refresh. An attempt that is planned already does not wait for it.
    pub(super) fn slow_repairs(&mut self, slot: u32, fault: &Fault, next: FollowUp, now: Moment) {
        let vertex = &mut self.vertices[slot as usize];
        if fault.effect() != FaultEffect::Untouched && next == FollowUp::Idle && vertex.has_failed() {
            vertex.throttle.get_or_insert_default().engage(fault.clone(), now);
        }
    }

    /// Handles the check that follows a failed repair. `planned` is what the failure alone has led to.
    pub(super) fn probe_ended(
        &mut self,
        slot: u32,
        result: &Result<CheckSummary, Fault>,
        planned: FollowUp,
        now: Moment,
    ) -> FollowUp {
        self.learn_aftermath(slot, result);
        if *result != Ok(CheckSummary::Converged) {
            return planned;
        }
        match self.unfinished_fault(slot) {
            Some(_) if planned != FollowUp::Idle => planned,
            Some(fault) => {
                let next = self.give_up(slot, &fault, now);
                self.vertices[slot as usize].throttle.iter_mut().for_each(|throttle| throttle.set_fault(fault.clone()));
                next
            }
            // An ordinary check ends the failure, and sees to a pending refresh.
            None => self.check_again(slot, now),
        }
    }

    /// The first answer after a failed repair tells whether the check can see the damage.
    pub(super) fn learn_aftermath(&mut self, slot: u32, result: &Result<CheckSummary, Fault>) {
        let Some(entry) = self.failed_repair(slot).filter(|entry| entry.aftermath == Aftermath::Unchecked) else {
            return;
        };
        let aftermath = match result {
            Ok(CheckSummary::Converged) if !self.has_mutant(RepairMutant::BlindCheckTrusted) => Aftermath::Hidden,
            // A deferral does not show whether the check sees the damage.
            Ok(CheckSummary::Deferred(_)) => return,
            // It was cancelled, or a gate has answered in its place.
            Err(fault) if self.draining || !fault.reason().is_own_failure() => return,
            _ => Aftermath::Visible,
        };
        self.set_failed_repair(slot, FailedRepair { aftermath, ..entry.clone() });
    }

    /// The failure that takes the place of a result which would let the successors run. They would build on half the
    /// work, so no pause, closed window or `meta.noop` lets them pass.
    pub(super) fn unfinished_instead_of(&self, slot: u32, result: &Result<CheckSummary, Fault>) -> Option<Fault> {
        self.unfinished_fault(slot).filter(|_| match result {
            Ok(CheckSummary::Converged) => true,
            Ok(CheckSummary::Deferred(deferral)) => {
                let rule = deferral.reason.rule();
                rule.successors_run && rule.state != VertexState::Held
            }
            Ok(CheckSummary::Drifted(..)) | Err(_) => self.vertices[slot as usize].standstill(false).is_some(),
        })
    }

    pub(super) fn unfinished_fault(&self, slot: u32) -> Option<Fault> {
        let entry = self.failed_repair(slot).filter(|entry| entry.aftermath.doubts_check())?;
        Some(Fault::new(entry.unfinished_text(&self.vertices[slot as usize].id)).with_reason(Reason::Unfinished))
    }

    /// Keeps the vertex failed if its next repair or refresh has to wait. A batch run does not come back to it.
    pub(super) fn apply_throttle(&mut self, slot: u32, now: Moment) -> Option<FollowUp> {
        if self.has_mutant(RepairMutant::RepairNotDelayed) {
            return None;
        }
        let (wait, fault) = self.vertices[slot as usize].throttle.as_mut()?.ask(now, self.options.recheck)?;
        if let RepairWait::SetAlarm(until) = wait {
            self.set_alarm(slot, Alarm::Repair, until);
        }
        Some(self.give_up(slot, &fault, now))
    }

    /// Records that a vertex is right. Returns whether it still has to notify its successors.
    pub(super) fn settle_failures(&mut self, slot: u32) -> bool {
        let vertex = &mut self.vertices[slot as usize];
        if self.failed_repairs.get(&vertex.id, vertex.declaration).is_some() {
            // Its own refresh does not wait for the delay of a failure that is over.
            vertex.release_throttle();
        }
        let has_owed = self.failed_repairs.settle(&vertex.id, vertex.declaration);
        std::mem::take(&mut vertex.may_have_changed) || has_owed
    }
}
