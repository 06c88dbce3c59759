//! The state machine that takes a change from its first repair until it is kept or rolled back. Pure: events in, actions
//! out.
//!
//! A front end executes each list of actions in order. The first action that yields an event ends the list, and a list
//! without such an action yields [`ChangeEvent::Done`]. Each `mutant::is` is a deliberate defect that only the
//! simulation's tests enable.
//!
//! The host may crash between any two actions, and the machine then restarts from the saved state alone. Therefore:
//!
//! - The restore point exists before the change is saved, and the change is saved before the first repair. The rescue
//!   timer is started first too. It rolls back if the agent stops responding.
//! - The decision to roll back is saved before anything is restored, unless the disk fails. Restoring is safe to
//!   repeat.
//! - No repairs run while files are being restored.

mod actions;
mod open_change;
mod watch;

use std::time::Duration;

use mgmt_consensus::mutant::{self, Mutant};

use actions::keep;
pub use actions::{ChangeAction, ChangeEvent, FailureDecision, HostStep, Transition, VerificationSample};
pub use open_change::{ChangeStage, OpenChange};
use watch::VerificationWatch;

/// Verification fails if the agent starts more often than this during it.
const STARTS_MAX: u32 = 3;

/// What a change needs so that it can be rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// The change is never rolled back.
    None,
    RestorePoint,
    /// Also the rescue timer.
    Rescue,
}

/// Why a change fails after the agent has started this often during it.
pub fn restart_failure(starts: u32) -> Option<String> {
    (starts > STARTS_MAX).then(|| format!("the agent started {} times during verification", STARTS_MAX + 1))
}

/// Follows one change.
#[derive(Debug, Default)]
pub struct ChangeMachine {
    watch: Option<Box<VerificationWatch>>,
}

impl ChangeMachine {
    /// The steps before a front end saves a change and loads its graph.
    pub fn prepare(protection: Protection) -> Vec<HostStep> {
        match protection {
            Protection::None => Vec::new(),
            Protection::RestorePoint => vec![HostStep::OpenRestorePoint],
            Protection::Rescue => vec![HostStep::OpenRestorePoint, HostStep::ArmRescue],
        }
    }

    /// The steps if a prepared change does not begin after all.
    pub const fn abandon() -> [HostStep; 2] {
        [HostStep::CloseRestorePoint, HostStep::DisarmRescue]
    }

    /// What an agent does before its engine starts, if a change with a restore point is open.
    pub fn before_start(stage: ChangeStage) -> Option<HostStep> {
        if stage == ChangeStage::RollingBack {
            Some(HostStep::Restore)
        } else {
            (!mutant::is(Mutant::RestorePointNotReopened)).then_some(HostStep::OpenRestorePoint)
        }
    }

    /// False as soon as verification has a result. The saved state then determines the next step.
    pub const fn is_verifying(&self) -> bool {
        self.watch.is_some()
    }

    /// Returns the next actions. `change` has all transitions that earlier actions saved. `now` is monotonic.
    pub fn handle(&mut self, event: ChangeEvent, change: &OpenChange, now: Duration) -> Vec<ChangeAction> {
        if let Some(watch) = &mut self.watch {
            let actions = watch.handle(event, change, now);
            self.watch.take_if(|watch| watch.has_ended());
            return actions;
        }
        match (change.stage, event) {
            (ChangeStage::Applying | ChangeStage::Soaking, _) => {
                self.watch = Some(Box::new(VerificationWatch::new(change, now)));
                vec![HostStep::Sample(Duration::ZERO).into()]
            }
            (ChangeStage::Failed, ChangeEvent::Decided(FailureDecision::Keep)) => keep(Transition::KeepFailed),
            (ChangeStage::Failed, ChangeEvent::Decided(FailureDecision::RollBack)) => {
                vec![Transition::StartRollback.into()]
            }
            (ChangeStage::Failed, _) => vec![HostStep::AwaitDecision.into()],
            (ChangeStage::RollingBack, _) => roll_back(),
        }
    }
}

fn roll_back() -> Vec<ChangeAction> {
    let stop_repairs = (!mutant::is(Mutant::RestoredWhileRepairing)).then_some(HostStep::StopRepairs.into());
    let rest = [
        HostStep::CloseRestorePoint.into(),
        HostStep::Restore.into(),
        HostStep::LoadPreviousVersion.into(),
        Transition::FinishRollback.into(),
        HostStep::DisarmRescue.into(),
    ];
    stop_repairs.into_iter().chain(rest).collect()
}
