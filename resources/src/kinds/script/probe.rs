//! Asks a script whether a thing that is no longer declared still exists. Changes nothing.

use std::any::Any;

use mgmt_engine::dyn_resource::AnyResource;

use super::answer::{Argument, Differences};
use super::manifest::ABSENT;
use super::program::{Reply, ScriptCall};
use super::resource::ScriptResource;

async fn differences(call: ScriptCall<'_>) -> Result<Differences, String> {
    match call.get().await {
        Ok(Reply::State(_, differences)) => Ok(differences),
        Ok(Reply::NotReady(what)) => Err(format!("its check is waiting for {what}")),
        Err(_) if call.is_sensitive => Err("its check fails; the reason is hidden: sensitive resource".to_owned()),
        Err(fault) => Err(fault.to_string()),
    }
}

/// Whether a resource that removes or disables a thing has anything to do.
///
/// # Errors
/// Why the script cannot tell, or would refuse.
pub(crate) async fn has_work(removal: &AnyResource) -> Result<bool, String> {
    let resource = (&**removal as &dyn Any).downcast_ref::<ScriptResource>().ok_or("it is not of a script kind")?;
    resource.require_needs().map_err(|fault| fault.to_string())?;
    let call = resource.call();
    if !resource.wants_absence() && call.arguments.iter().any(Argument::tells_absence) {
        // Otherwise a missing thing would be a difference too.
        let mut arguments = call.arguments.to_vec();
        arguments.iter_mut().filter(|it| it.tells_absence()).for_each(|it| it.value = Some(ABSENT.to_owned()));
        if differences(ScriptCall { arguments: &arguments, ..call }).await?.has_wanted_values {
            return Ok(false);
        }
    }
    match differences(call).await? {
        found if found.has_wanted_values => Ok(false),
        found if found.reported_only.is_some() && !call.is_sensitive => Err(found.to_string()),
        _ => Ok(true),
    }
}
