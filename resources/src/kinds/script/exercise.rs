//! `mgmt kind test`: takes one thing through its life on this host, and checks each answer of the script.

use std::any::Any;

use mgmt_engine::dyn_resource::AnyResource;
use mgmt_engine::resource::{ApplyContext, Cause, Fault};

use super::answer::Argument;
use super::program::ScriptCall;
use super::resource::ScriptResource;

/// Receives the name of each step, and its result.
pub type StepReport<'r> = &'r mut dyn FnMut(&str, &Result<(), Fault>);

fn script_of(resource: &AnyResource) -> Result<&ScriptResource, Fault> {
    (&**resource as &dyn Any).downcast_ref().ok_or_else(|| Fault::new("this kind is built in, and has no script"))
}

async fn expect_right(call: ScriptCall<'_>, advice: &str) -> Result<(), Fault> {
    match call.get_when_ready().await?.1 {
        differences if differences.has_wanted_values => Ok(()),
        differences => Err(Fault::new(format!("{differences}. {advice}"))),
    }
}

async fn converge(call: ScriptCall<'_>) -> Result<(), Fault> {
    match call.get_when_ready().await?.1 {
        rest if rest.is_empty() || rest.left_alone.is_some() => rest.require_wanted_values(),
        differences => {
            call.set(&differences.names, &ApplyContext::for_cause(Cause::First)).await?.require_wanted_values()
        }
    }
}

/// Runs the steps, and ends with the state that the host had. `spellings` are the same thing with other keys.
///
/// # Errors
/// The test cannot begin. Nothing has changed then.
pub async fn exercise(
    resource: &AnyResource,
    spellings: &[(String, AnyResource)],
    report: StepReport<'_>,
) -> Result<(), Fault> {
    let resource = script_of(resource)?;
    resource.require_needs()?;
    let (call, context) = (resource.call(), ApplyContext::for_cause(Cause::First));
    let (before, differences) = call.get_when_ready().await?;
    if differences.left_alone.is_some() {
        return Err(Fault::new(format!("`get` leaves it alone ({differences}): choose a thing that `set` may change")));
    }
    let is_removable = call.arguments.iter().any(Argument::tells_absence);
    let (earlier, unknown) = before.as_wanted(call.arguments);
    let mut others = Vec::new();
    for (words, other) in spellings {
        others.push((words, script_of(other)?.call()));
    }
    for call in others.iter().map(|(_, other)| other).chain([&call]).filter(|_| is_removable) {
        let (answer, _) = call.get_when_ready().await?;
        if !call.arguments.iter().any(|argument| answer.reports_absence(argument)) {
            return Err(Fault::new(format!(
                "{} exists, and the test would remove it: name one that does not",
                call.id
            )));
        }
    }
    if differences.is_empty() {
        return Err(Fault::new(
            "`get` says that the host is like this already: choose values that `set` has to change",
        ));
    }
    report(&format!("get: {differences}"), &Ok(()));
    let mut step = |name: &str, result: Result<(), Fault>| {
        report(name, &result);
        result.is_ok()
    };
    let set = async || call.set(&differences.names, &context).await;
    let first = set().await;
    let may_repeat = first.as_ref().is_ok_and(|rest| rest.left_alone.is_none());
    if step("set, and get", first.and_then(|rest| rest.require_wanted_values())) && may_repeat {
        step("set again, and get", set().await.and_then(|rest| rest.require_wanted_values()));
        for (words, other) in others {
            let advice = "The script has to bring its keys into the form that the host uses";
            if step(&format!("get with {words}"), expect_right(other, advice).await) && is_removable {
                let removal = async {
                    converge(ScriptCall { arguments: &before.as_wanted(other.arguments).0, ..other }).await?;
                    expect_right(ScriptCall { arguments: &earlier, ..call }, advice).await?;
                    converge(other).await?;
                    expect_right(call, advice).await
                };
                step(&format!("remove and set with {words}"), Box::pin(removal).await);
            }
        }
    }
    if earlier.iter().any(Argument::is_compared) {
        let name = if is_removable { "remove, and get" } else { "set the earlier state, and get" };
        step(name, converge(ScriptCall { arguments: &earlier, ..call }).await);
    }
    for name in unknown {
        tracing::warn!("{name} stays as the test has set it, because `get` does not report its value");
    }
    Ok(())
}
