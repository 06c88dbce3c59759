//! The part of the machine from the first change to the verdict. [`Probation`] has the rules.

use std::time::Duration;

use crate::deploy::host::probation::{Probation, ProbationStep, TrialRemainder};
use crate::deploy::host::state::{HostDeployState, StateChange};
use crate::deploy::records::HostStage;
use crate::deploy::signed::manifest::DeployPolicy;

use super::actions::{DeployAction, DeployEvent, TrialSample};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct TrialWatch {
    probation: Probation,
    /// The time of the trial so far. That of an operator's pause does not count.
    counted: Duration,
    sampled_at: Duration,
    has_ended: bool,
    /// That of the last sample.
    remainder: TrialRemainder,
}

impl TrialWatch {
    pub(super) fn new(policy: &DeployPolicy, now: Duration) -> Self {
        Self {
            probation: Probation::new(policy),
            counted: Duration::ZERO,
            sampled_at: now,
            has_ended: false,
            remainder: TrialRemainder::default(),
        }
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn handle(&mut self, event: DeployEvent, state: &HostDeployState, now: Duration) -> Vec<DeployAction> {
        match event {
            DeployEvent::Sampled(sample) => return self.judge(*sample, state, now),
            DeployEvent::Checked(result) => self.probation.record_checks(self.counted, result),
            DeployEvent::Probed(outcome) => self.probation.record_reach(self.counted, outcome),
            // With a new program or new settings, the trial continues after the restart.
            DeployEvent::ProgramChecked(Ok(true)) => return vec![DeployAction::Sample(10 * SAMPLE_INTERVAL)],
            DeployEvent::ProgramChecked(Ok(false)) => {
                self.has_ended = true;
                let confirm = DeployAction::Save(StateChange::Confirm(std::mem::take(&mut self.remainder)));
                return vec![DeployAction::CloseRestorePoint, confirm, DeployAction::DisarmRescue];
            }
            DeployEvent::ProgramChecked(Err(why)) => return self.turn_back(why),
            _ => {}
        }
        vec![DeployAction::Sample(Duration::ZERO)]
    }

    fn turn_back(&mut self, why: String) -> Vec<DeployAction> {
        self.has_ended = true;
        vec![DeployAction::Save(StateChange::TurnBack(why))]
    }

    fn judge(&mut self, sample: TrialSample, state: &HostDeployState, now: Duration) -> Vec<DeployAction> {
        let passed = now.saturating_sub(std::mem::replace(&mut self.sampled_at, now));
        if let Some(by) = sample.offer.and_then(|offer| offer.taken_back_by(state)) {
            self.has_ended = true;
            return vec![DeployAction::Save(StateChange::TakeBack(by))];
        } else if let Some(why) = sample.refusal {
            return self.turn_back(why);
        }
        let Some(health) = sample.health else { return vec![DeployAction::Sample(5 * SAMPLE_INTERVAL)] };
        self.counted += passed;
        self.remainder.clone_from(&health.remainder);
        for (service, drift) in &sample.stopped {
            self.probation.record_failure(service, &format!("it had to be repaired again and again: {drift}"));
        }
        let action = match self.probation.next(&health, self.counted) {
            ProbationStep::Wait => DeployAction::Sample(SAMPLE_INTERVAL),
            ProbationStep::Retry => DeployAction::RetryFailed,
            ProbationStep::RunChecks => DeployAction::RunChecks,
            ProbationStep::ProbeReach => DeployAction::ProbeReach,
            ProbationStep::Good => DeployAction::CheckProgram,
            ProbationStep::GoBack(why) => return self.turn_back(why),
        };
        let takes = state.tried.as_ref().is_some_and(|offer| offer.stage == HostStage::Takes);
        let settle = (takes && self.probation.is_settled()).then_some(DeployAction::Save(StateChange::Settle));
        settle.into_iter().chain([action]).collect()
    }
}
