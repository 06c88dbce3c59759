//! The results of a vertex that differs and may not be repaired now: it is paused, or it needs consent.

use crate::report::ReportKind;
use crate::resource::Fault;

use super::{FollowUp, LastCheck, ScheduledVertex};

impl ScheduledVertex {
    /// Leaves a repair for the end of the pause. The same difference is reported once.
    pub(super) fn defer(&mut self, drift: String, report: &mut impl FnMut(ReportKind)) -> FollowUp {
        if self.deferred_drift() != Some(&drift) {
            report(ReportKind::Deferred { cause: self.cause, drift: drift.clone() });
        }
        self.drift = drift;
        if let Some(pause) = &mut self.pause {
            pause.refresh_due |= self.refresh_started != self.refresh_done;
        }
        self.refresh_done = self.refresh_started;
        self.finish_check(LastCheck::WouldChange)
    }

    pub(crate) fn deferred_drift(&self) -> Option<&String> {
        (self.pause.is_some() && self.last_check == LastCheck::WouldChange && !self.meta.noop).then_some(&self.drift)
    }

    /// Whether a refresh is due, now or after the pause.
    pub(crate) fn owes_refresh(&self) -> bool {
        self.has_pending_refresh() || self.pause.is_some_and(|pause| pause.refresh_due)
    }

    /// Handles a repair that needs consent. The kinds that ask for it do nothing at a refresh.
    pub(crate) fn hold(&mut self, fault: &Fault, report: &mut impl FnMut(ReportKind)) -> FollowUp {
        let reason = fault.to_string();
        if self.fault.as_ref() != Some(&reason) {
            report(ReportKind::Held { reason: reason.clone() });
        }
        self.refresh_done = self.refresh_started;
        let next = self.finish_check(LastCheck::Held);
        self.fault = Some(reason);
        next
    }
}
