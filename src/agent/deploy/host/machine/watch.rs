//! The part of the state machine from the first change until verification passes or fails. [`Verification`] has the
//! rules.

use std::time::Duration;

use mgmt_base::wording::RecordedDrift;

use crate::deploy::host::login::LoginVerdict;
use crate::deploy::host::state::{HostDeployState, StateChange, VersionVerification};
use crate::deploy::host::verification::{Verification, VerificationRemainder, VerificationStep};
use crate::deploy::records::{HostStage, LoginState, VerificationNotes, VerificationWait};

use super::actions::{DeployAction, DeployEvent, VerificationSample};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// A shorter wait is not reported: each report is a write to the disk and to the store.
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

/// Why a service that was repaired again and again fails the verification, and where to find the cause.
fn describe_unstable(service: &str, drift: &RecordedDrift) -> String {
    let unit = service.strip_prefix("svc[").and_then(|rest| rest.strip_suffix(']'));
    let log = unit.map_or("journalctl".to_owned(), |unit| format!("journalctl -u {unit}"));
    let state = if *drift == RecordedDrift::ServiceFailed { String::new() } else { format!(" ({drift})") };
    format!("kept failing during verification{state}; to see why, run `{log}` on that host")
}

fn notes_of(state: &HostDeployState) -> VerificationNotes {
    state.last_applied.as_ref().map(|offer| offer.notes.clone()).unwrap_or_default()
}

/// Saves the notes first, if they are new.
fn with_notes(notes: VerificationNotes, state: &HostDeployState, actions: Vec<DeployAction>) -> Vec<DeployAction> {
    (notes != notes_of(state))
        .then_some(DeployAction::Save(StateChange::Note(notes)))
        .into_iter()
        .chain(actions)
        .collect()
}

impl VerificationWatch {
    pub(super) fn new(verification: &VersionVerification, host: &str, now: Duration) -> Self {
        let soak = verification.manifest.soak_of(host, verification.baseline.has_short_soak);
        Self {
            verification: Verification::new(
                soak,
                verification.manifest.policy.limit(),
                verification.starts,
                verification.baseline.mesh_port,
            ),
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

    pub(super) fn handle(&mut self, event: DeployEvent, state: &HostDeployState, now: Duration) -> Vec<DeployAction> {
        match event {
            DeployEvent::Sampled(sample) => return self.judge(*sample, state, now),
            DeployEvent::Checked(result) => self.verification.record_checks(self.counted, result),
            DeployEvent::Called(has_answer) => self.verification.record_members(self.counted, has_answer),
            DeployEvent::Probed(outcome, closed_mesh_port) => {
                self.verification.record_reach(self.counted, outcome);
                let notes = VerificationNotes { closed_mesh_port, ..notes_of(state) };
                return with_notes(notes, state, vec![DeployAction::Sample(Duration::ZERO)]);
            }
            // With a new binary or new settings, verification continues after the restart.
            DeployEvent::ProgramChecked(Ok(true)) => return vec![DeployAction::Sample(10 * SAMPLE_INTERVAL)],
            DeployEvent::ProgramChecked(Ok(false)) => {
                self.has_ended = true;
                let confirm = DeployAction::Save(StateChange::Pass(std::mem::take(&mut self.remainder)));
                return vec![DeployAction::CloseRestorePoint, confirm, DeployAction::DisarmRescue];
            }
            DeployEvent::ProgramChecked(Err(why)) => return self.roll_back(why),
            _ => {}
        }
        vec![DeployAction::Sample(Duration::ZERO)]
    }

    fn roll_back(&mut self, why: String) -> Vec<DeployAction> {
        self.has_ended = true;
        vec![DeployAction::Save(StateChange::RollBack(why))]
    }

    fn judge(&mut self, sample: VerificationSample, state: &HostDeployState, now: Duration) -> Vec<DeployAction> {
        let passed = now.saturating_sub(std::mem::replace(&mut self.sampled_at, now));
        if let Some(by) = sample.offer.and_then(|offer| offer.aborted_by(state)) {
            self.has_ended = true;
            return vec![DeployAction::Save(StateChange::Abort(by))];
        } else if let Some(why) = sample.refusal {
            return self.roll_back(why);
        }
        let mut notes = notes_of(state);
        let Some(health) = sample.health else {
            self.note_wait(VerificationWait::Other("the end of a pause".to_owned()), &mut notes);
            return with_notes(notes, state, vec![DeployAction::Sample(5 * SAMPLE_INTERVAL)]);
        };
        let login = matches!(notes.login, Some(LoginState::Expected | LoginState::Due)).then_some(sample.login);
        if let Some(LoginVerdict::Lost(why)) = login.as_ref().filter(|_| self.verification.is_settled()) {
            return with_notes(
                VerificationNotes { login: Some(LoginState::Lost), ..notes },
                state,
                self.roll_back(why.clone()),
            );
        } else if (notes.login, &login) != (Some(LoginState::Due), &Some(LoginVerdict::Absent)) {
            self.counted += passed;
        }
        self.remainder.clone_from(&health.remainder);
        for (service, drift) in &sample.stopped {
            self.verification.record_failure(service, &describe_unstable(service, drift));
        }
        let action = match self.verification.next(&health, self.counted) {
            VerificationStep::Wait => DeployAction::Sample(SAMPLE_INTERVAL),
            VerificationStep::Retry => DeployAction::RetryFailed,
            VerificationStep::RunChecks => DeployAction::RunChecks,
            VerificationStep::CallMembers => DeployAction::CallMembers,
            VerificationStep::ProbeReach => DeployAction::ProbeReach,
            VerificationStep::Pass if let Some(login) = login => {
                notes.login = Some(if let LoginVerdict::Released(result) = login { result } else { LoginState::Due });
                DeployAction::Sample(SAMPLE_INTERVAL)
            }
            VerificationStep::Pass => DeployAction::CheckProgram,
            VerificationStep::RollBack(why) => return self.roll_back(why),
        };
        let is_applying = state.last_applied.as_ref().is_some_and(|offer| offer.stage == HostStage::Applying);
        let settle =
            (is_applying && self.verification.is_settled()).then_some(DeployAction::Save(StateChange::StartSoak));
        match notes.login {
            Some(LoginState::Due) => {
                self.note_wait(VerificationWait::Other("the SSH login test".to_owned()), &mut notes)
            }
            _ => self.note_wait(self.verification.awaited(&health), &mut notes),
        }
        with_notes(notes, state, settle.into_iter().chain([action]).collect())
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
