//! A job of a worker, and its outcome.

use std::time::Duration;

use tokio::task::AbortHandle;

use crate::dyn_resource::PendingRepair;
use crate::gate::GatedResource;
use crate::resource::{Applied, CheckResult, Fault, LeaseWatch, StopSignal};
use crate::schedule::ScheduledAction;
use crate::schedule::vertex::ActionKind;

/// The result of an action.
pub(super) enum ActionResult {
    Checked(Result<CheckResult<Box<dyn PendingRepair>>, Fault>),
    Applied(Result<Applied, Fault>),
    Refreshed(Result<Applied, Fault>),
    NotArmed(Fault),
    WatchFailed(Fault),
}

impl ActionResult {
    pub(super) fn failed(kind: ActionKind, fault: Fault) -> Self {
        match kind {
            ActionKind::Check => Self::Checked(Err(fault)),
            ActionKind::Apply => Self::Applied(Err(fault)),
            ActionKind::Refresh => Self::Refreshed(Err(fault)),
        }
    }
}

/// An action with everything that is needed to run it outside the lock.
pub(super) struct ActionJob {
    pub(super) action: ScheduledAction,
    pub(super) resource: GatedResource,
    pub(super) repair: Option<Box<dyn PendingRepair>>,
    pub(super) stop: Option<StopSignal>,
    pub(super) lease: Option<LeaseWatch>,
    pub(super) timeout: Option<Duration>,
}

/// A task that acquires cluster semaphores and holds them. Dropping this ends the task, which releases them.
pub(super) struct SemaphoreTask(pub(crate) AbortHandle);

impl Drop for SemaphoreTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}
