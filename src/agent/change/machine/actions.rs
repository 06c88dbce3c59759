//! The actions that the state machine of a change requests, and the events that it receives.

use std::time::Duration;

use crate::change::notes::{LoginVerdict, VerificationNotes};
use crate::change::verification::{ReachOutcome, ResourceHealth, VerificationRemainder};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeAction {
    /// Change the front end's state. This takes effect even if the disk is full.
    Save(Transition),
    Host(HostStep),
}

impl From<Transition> for ChangeAction {
    fn from(transition: Transition) -> Self {
        Self::Save(transition)
    }
}

impl From<HostStep> for ChangeAction {
    fn from(step: HostStep) -> Self {
        Self::Host(step)
    }
}

/// A step in the saved state of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transition {
    StartSoak,
    Note(VerificationNotes),
    /// Verification passed, which ends the change.
    Pass(VerificationRemainder),
    /// Verification failed, for this reason. The front end chooses the next stage: it may ask the operator.
    Fail(String),
    /// The login test failed, for this reason. The operator may be locked out, so the rollback starts without a question.
    LoseLogin(String),
    /// The failed change stays, which ends it.
    KeepFailed,
    /// The failed change is to be rolled back.
    StartRollback,
    FinishRollback,
}

/// One step for the host to execute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostStep {
    /// Start or resume saving whatever repairs replace. Can fail.
    OpenRestorePoint,
    /// Stop saving what repairs replace.
    CloseRestorePoint,
    /// Start the rescue timer, which rolls back if the agent stops responding. Can fail.
    ArmRescue,
    /// Remove the rescue timer.
    DisarmRescue,
    /// Wait this long, and sample the host's health. Yields [`ChangeEvent::Sampled`].
    Sample(Duration),
    /// Retry the failed resources.
    RetryFailed,
    /// Run the site's health checks. Yields [`ChangeEvent::Checked`].
    RunChecks,
    /// Test whether any mesh member answers on an existing connection. Yields [`ChangeEvent::Called`].
    CallMembers,
    /// Ask other hosts to connect to this host's ports. Yields [`ChangeEvent::Probed`].
    ProbeReach,
    /// Check whether the version changed mgmt's binary or settings. Yields [`ChangeEvent::ProgramChecked`].
    CheckProgram,
    /// Find out whether to roll back a failed change. Yields [`ChangeEvent::Decided`].
    AwaitDecision,
    /// Wait until the whole host is no longer paused, stop the graph, and wait for running repairs to end.
    StopRepairs,
    /// Restore what the failed version changed, and remove its restore point. Without a restore point, do nothing.
    Restore,
    /// Run the graph from before the change, without repeating its commands.
    LoadPreviousVersion,
}

/// The host's condition at one moment of a verification.
#[derive(Debug, Clone, Default)]
pub struct VerificationSample {
    /// Why verification fails without a retry, such as a rejected graph or a service that has crashed too often.
    pub failure: Option<String>,
    /// `None` while a pause keeps the version from being applied.
    pub health: Option<ResourceHealth>,
    /// The result of the SSH login test, if one is expected.
    pub login: LoginVerdict,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureDecision {
    Keep,
    RollBack,
}

/// The result of a list of actions.
#[derive(Debug, Clone)]
pub enum ChangeEvent {
    /// No action yielded anything else.
    Done,
    Sampled(Box<VerificationSample>),
    /// The result of the health checks, with the first failure.
    Checked(Result<(), String>),
    /// Whether a member answered.
    Called(bool),
    /// Which ports other hosts reached, and the mesh's port if it is now closed.
    Probed(ReachOutcome, Option<u16>),
    /// Whether the agent is about to restart, or why the new binary or settings cannot be used.
    ProgramChecked(Result<bool, String>),
    Decided(FailureDecision),
}

/// Ends a change that stays.
pub(super) fn keep(transition: Transition) -> Vec<ChangeAction> {
    vec![HostStep::CloseRestorePoint.into(), transition.into(), HostStep::DisarmRescue.into()]
}
