//! What the kinds share that run apt or dnf.

use mgmt_engine::resource::{ApplyContext, CheckResult, Fault, Urgency};
use mgmt_host::gates::rights;

use crate::kind::{ParamInfo, ParamType, field};

pub(super) const NATIVE_PROVIDER: ParamInfo = field(
    "provider",
    ParamType::Choice(&["auto", "apt", "dnf"]),
    "auto",
    "The package manager. `auto` uses the distribution's own.",
);

/// Reports a drift, unless its repair cannot run.
pub(super) fn drifted<D: std::fmt::Display>(drift: D) -> Result<CheckResult<D>, Fault> {
    rights::require_root(format_args!("{drift}, and changing that"))?;
    Ok(CheckResult::Drifted(drift))
}

/// Waits for work that may be dropped, until the repair has to end.
pub(super) async fn until_stopped<T>(
    context: &ApplyContext,
    work: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    tokio::select! {
        biased;
        result = work => result,
        () = context.stop.wait_for(Urgency::Cancel) => {
            Err(Fault::new("stopped waiting for the package manager; if its transaction has started, it will finish"))
        }
    }
}
