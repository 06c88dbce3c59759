//! A job of a worker, and its outcome.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::dyn_resource::PendingRepair;
use crate::gate::GatedResource;
use crate::resource::{Applied, CheckResult, Fault, LeaseWatch, StopSignal};
use crate::schedule::ScheduledAction;
use crate::schedule::vertex::ActionKind;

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

/// The task that downloads packages ahead. It lives from the first installation until the engine converges. Dropping
/// this ends the download, and deletes the files that no installation has used.
pub(super) struct PrefetchTask {
    pub(super) task: AbortHandle,
    pub(super) installation_started: Arc<Notify>,
}

impl Drop for PrefetchTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}
