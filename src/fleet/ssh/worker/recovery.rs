//! Ends an apply whose process is gone, after a kill or a reboot. The rescue timer does that, or else the next worker.

use mgmt_agent::handover::version::ApplyOutcome;
use mgmt_agent::run::SentApply;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;

use super::lock::HostLock;

/// Stands in the lock in place of the name of a run.
const LOCK_HOLDER: &str = "recovery";

/// Returns the outcome of the apply that it ended. Fails with [`Exit::TryAgain`] while a run holds the lock.
pub(super) fn recover(host_dir: &HostDir) -> Result<Option<ApplyOutcome>, Failure> {
    if !SentApply::load(host_dir)?.is_open() {
        return Ok(None);
    }
    let _lock = HostLock::for_run(LOCK_HOLDER)?;
    SentApply::load(host_dir)?.recover()
}

/// What the timer runs. Without an open apply, this removes the timer.
pub(super) fn rescue(host_dir: &HostDir) -> Result<Exit, Failure> {
    let _lock = match HostLock::for_run(LOCK_HOLDER) {
        Err(failure) if failure.exit == Exit::TryAgain => return Ok(Exit::Done),
        lock => lock?,
    };
    if let Some(reason) = SentApply::load(host_dir)?.recover()?.and_then(|outcome| outcome.reason) {
        tracing::error!("rolled back: {}", Escaped(&reason));
    }
    Ok(Exit::Done)
}
