//! Keeps an outage of a directory service from causing a local account, which would hide the real one for good.

use std::time::Duration;

use mgmt_engine::resource::{CheckContext, CheckResult, Fault, Purpose};
use mgmt_host::safety::held_change::{HeldChange, HoldKind};
use mgmt_host::safety::removals::RemovalOwner;
use mgmt_host::system::accounts::directory::AccountName;
use mgmt_host::{HostServices, shell};

/// A directory service cannot be watched, so it is polled.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// The wait for a missing account that once came from a directory service. `None` if there is none, or if an operator
/// has confirmed that `owner` may create it.
///
/// # Errors
/// A plan or a single run would have to wait.
pub(in crate::kinds) fn wait_for_directory<D>(
    missing: &[AccountName<'_>],
    owner: &RemovalOwner,
    context: &CheckContext,
    host: &HostServices,
) -> Result<Option<CheckResult<D>>, Fault> {
    let mut known = Vec::new();
    for account in missing {
        known.extend(host.accounts.directory_records.contains(*account)?.then(|| account.to_string()));
    }
    let (Some(account), Some(guard)) = (known.first(), &host.safety.removals) else { return Ok(None) };
    let held = HeldChange {
        resource: owner.resource.clone(),
        kind: HoldKind::LocalAccount,
        items: known.iter().cloned().collect(),
    };
    if held.items.is_subset(&guard.accepted(&held.resource)) {
        return Ok(None);
    }
    let is_run = context.purpose == Purpose::Converge;
    if is_run && !host.noop {
        let fault = |error| Fault::new(format!("cannot record that {account} needs confirmation: {error}"));
        guard.record_held(&held).map_err(fault)?;
    }
    let remedy = format!(
        "Check that the directory answers. To create a local account instead: mgmt confirm {}",
        shell::quoted(&held.resource)
    );
    if host.single_run || !is_run {
        return Err(Fault::new(format!("{account} was in a directory service, and is not found now. {remedy}")));
    }
    let awaited = format!("the directory service to return {account} again. {remedy}");
    Ok(Some(CheckResult::not_ready_for(LOOKUP_INTERVAL, awaited)))
}
