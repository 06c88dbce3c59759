//! Shows the risks of the plans, and asks the operator.

use std::collections::BTreeSet;

use mgmt_agent::change::consent::Consent;
use mgmt_agent::restored_access::ONLY_REVOKES_NOTE;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;

use super::planned_host::PlannedHost;
use crate::console::{Console, check_lockouts};
use crate::parallel::in_parallel;
use crate::ssh::protocol::WorkerRequest;

/// What the operator should know about a rollback before agreeing.
pub(super) fn rollback_notes(hosts: &[PlannedHost]) -> Vec<String> {
    let irreversible: BTreeSet<_> = hosts.iter().flat_map(|host| &host.plan.risks.irreversible).collect();
    let irreversible = some_of(irreversible.into_iter().map(|id| &id.0));
    let revoking = hosts.iter().filter(|host| host.plan.risks.access.effects.revocations.is_some());
    let revoking = some_of(revoking.map(PlannedHost::name));
    let irreversible = (!irreversible.is_empty()).then(|| format!("note: a rollback cannot undo {irreversible}"));
    let revoking = (!revoking.is_empty()).then(|| format!("note on {revoking}: {ONLY_REVOKES_NOTE}"));
    irreversible.into_iter().chain(revoking).collect()
}

/// Fails if the operator declines, or has not accepted a lockout. The hosts are not locked while the prompt waits.
pub(super) fn ask(
    consent: Consent,
    canary: &str,
    hosts: &mut [PlannedHost],
    console: &dyn Console,
) -> Result<(), Failure> {
    if consent.is_prompted {
        ask_all(hosts, |_| WorkerRequest::Unlock)?;
    }
    let lockouts = hosts.iter().filter_map(|host| Some((host.name(), host.plan.risks.access.lockout.as_deref()?)));
    if !check_lockouts(&Vec::from_iter(lockouts), consent.lockout_rule(), console)? {
        let question = if consent.rolls_back {
            format!("Apply, starting with {canary}, and roll back each host that fails verification?")
        } else {
            format!("Apply, starting with {canary}? There is no automatic rollback.")
        };
        console.confirm(&question, !consent.can_ask)?;
    }
    if consent.is_prompted {
        ask_all(hosts, |host| WorkerRequest::Relock { planned: host.plan.replaces.clone().map(Box::new) })?;
    }
    Ok(())
}

fn ask_all(hosts: &mut [PlannedHost], request: impl Fn(&PlannedHost) -> WorkerRequest + Sync) -> Result<(), Failure> {
    let results = in_parallel(hosts.iter_mut(), |planned| {
        let request = request(planned);
        let result = planned.host.worker.ask::<()>(&request);
        result.map_err(|it| {
            Failure::new(Exit::TryAgain, format!("nothing was changed: on {}, {}", planned.name(), it.why))
        })
    });
    results.into_iter().collect()
}
