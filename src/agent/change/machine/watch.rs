//! The part of the state machine from the first repair until verification passes or fails. [`Verification`] has the
//! rules.

use std::time::Duration;

use super::actions::{ChangeAction, ChangeEvent, HostStep, Transition, VerificationSample, keep};
use super::open_change::{ChangeStage, OpenChange};
use crate::change::notes::{LoginState, LoginVerdict, VerificationNotes, VerificationWait};
use crate::change::verification::{Verification, VerificationRemainder, VerificationStep};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The delay between samples while the agent is about to restart.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The delay between samples while verification is suspended.
const SUSPENDED_DELAY: Duration = Duration::from_millis(500);
/// A shorter wait is not reported: each report is a write to the disk, and in a deploy to the store.
const REPORTED_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct VerificationWatch {
    verification: Verification,
    /// The duration of the verification so far, excluding pauses.
    counted: Duration,
    sampled_at: Duration,
    has_ended: bool,
    /// The remainder from the last sample.
    remainder: VerificationRemainder,
    /// What the verification is waiting for, and since when.
    awaited: Option<(VerificationWait, Duration)>,
}

/// Saves the notes first, if they are new.
fn with_notes(notes: VerificationNotes, change: &OpenChange, actions: Vec<ChangeAction>) -> Vec<ChangeAction> {
    let save = (notes != change.notes).then(|| Transition::Note(notes).into());
    save.into_iter().chain(actions).collect()
}

fn sample_after(delay: Duration) -> Vec<ChangeAction> {
    vec![HostStep::Sample(delay).into()]
}

impl VerificationWatch {
    pub(super) fn new(change: &OpenChange, now: Duration) -> Self {
        Self {
            verification: Verification::new(change.policy, change.starts),
            counted: Duration::ZERO,
            sampled_at: now,
            has_ended: false,
            remainder: VerificationRemainder::default(),
            awaited: None,
        }
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn handle(&mut self, event: ChangeEvent, change: &OpenChange, now: Duration) -> Vec<ChangeAction> {
        match event {
            ChangeEvent::Sampled(sample) => return self.judge(*sample, change, now),
            ChangeEvent::Checked(result) => self.verification.record_checks(self.counted, result),
            ChangeEvent::Called(has_answer) => self.verification.record_members(self.counted, has_answer),
            ChangeEvent::Probed(outcome, closed_mesh_port) => {
                self.verification.record_reach(self.counted, outcome);
                let notes = VerificationNotes { closed_mesh_port, ..change.notes.clone() };
                return with_notes(notes, change, sample_after(Duration::ZERO));
            }
            // With a new binary or new settings, verification continues after the restart.
            ChangeEvent::ProgramChecked(Ok(true)) => return sample_after(RESTART_DELAY),
            ChangeEvent::ProgramChecked(Ok(false)) => {
                self.has_ended = true;
                return keep(Transition::Pass(std::mem::take(&mut self.remainder)));
            }
            ChangeEvent::ProgramChecked(Err(why)) => return self.end_with(Transition::Fail(why)),
            ChangeEvent::Done | ChangeEvent::Decided(_) => {}
        }
        sample_after(Duration::ZERO)
    }

    fn end_with(&mut self, failure: Transition) -> Vec<ChangeAction> {
        self.has_ended = true;
        vec![failure.into()]
    }

    fn judge(&mut self, sample: VerificationSample, change: &OpenChange, now: Duration) -> Vec<ChangeAction> {
        let passed = now.saturating_sub(std::mem::replace(&mut self.sampled_at, now));
        if let Some(why) = sample.failure {
            return self.end_with(Transition::Fail(why));
        }
        let mut notes = change.notes.clone();
        let Some(health) = sample.health else {
            self.note_wait(VerificationWait::Other("the end of a pause".to_owned()), &mut notes);
            return with_notes(notes, change, sample_after(SUSPENDED_DELAY));
        };
        let login = matches!(notes.login, Some(LoginState::Expected | LoginState::Due)).then_some(sample.login);
        if let Some(LoginVerdict::Lost(why)) = &login
            && self.verification.is_settled()
        {
            notes.login = Some(LoginState::Lost);
            return with_notes(notes, change, self.end_with(Transition::LoseLogin(why.clone())));
        }
        let awaits_absent_operator = notes.login == Some(LoginState::Due) && login == Some(LoginVerdict::Absent);
        if !awaits_absent_operator {
            self.counted += passed;
        }
        self.remainder.clone_from(&health.remainder);
        let step = match self.verification.next(&health, self.counted) {
            VerificationStep::Wait => HostStep::Sample(SAMPLE_INTERVAL),
            VerificationStep::Retry => HostStep::RetryFailed,
            VerificationStep::RunChecks => HostStep::RunChecks,
            VerificationStep::CallMembers => HostStep::CallMembers,
            VerificationStep::ProbeReach => HostStep::ProbeReach,
            VerificationStep::Pass if let Some(login) = login => {
                notes.login = Some(if let LoginVerdict::Released(result) = login { result } else { LoginState::Due });
                HostStep::Sample(SAMPLE_INTERVAL)
            }
            VerificationStep::Pass => HostStep::CheckProgram,
            VerificationStep::RollBack(why) => return self.end_with(Transition::Fail(why)),
        };
        let wait = match notes.login {
            Some(LoginState::Due) => VerificationWait::Other("the SSH login test".to_owned()),
            _ => self.verification.awaited(&health),
        };
        self.note_wait(wait, &mut notes);
        let starts_soak = change.stage == ChangeStage::Applying && self.verification.is_settled();
        let start_soak = starts_soak.then_some(Transition::StartSoak.into());
        with_notes(notes, change, start_soak.into_iter().chain([step.into()]).collect())
    }

    fn note_wait(&mut self, wait: VerificationWait, notes: &mut VerificationNotes) {
        match &self.awaited {
            Some((known, since)) if *known == wait => {
                if self.sampled_at >= *since + REPORTED_AFTER {
                    notes.awaits = Some(wait);
                }
            }
            _ => self.awaited = Some((wait, self.sampled_at)),
        }
    }
}
