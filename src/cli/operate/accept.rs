//! Consent to held removals: by `mgmt resume --accept`, or by an answer to `mgmt apply`.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::sync::Arc;

use mgmt_agent::service::index::IndexedResource;
use mgmt_agent::settings::ConsentPrompt;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_resources::safety::removals::{HeldRemoval, RemovalGuard};

use super::dialog::{confirm, print_line};
use super::local::OperatedHost;

/// The question of `apply`; `None` without a terminal.
pub(in crate::cli) fn consent_prompt(host_dir: &HostDir) -> Option<ConsentPrompt> {
    let host = OperatedHost::at(host_dir);
    let prompt: ConsentPrompt = Arc::new(move |id| {
        let held = held_removals(&host, [id.to_string()].into())?;
        held.iter().try_for_each(|removal| accept(&host, removal, false)).map(|()| !held.is_empty())
    });
    (io::stdin().is_terminal() && io::stdout().is_terminal()).then_some(prompt)
}

pub(super) fn accept_all(host: &OperatedHost, resources: &[&IndexedResource], yes: bool) -> Result<Exit, Failure> {
    let held = held_removals(host, names(resources))?;
    if held.is_empty() {
        return Err(Failure::new(
            Exit::Failed,
            "no such removal is held: `mgmt status` lists held resources. To end a pause, omit --accept",
        ));
    }
    for removal in &held {
        accept(host, removal, yes)?;
        let when = if host.notify_agent()?.is_some() { "" } else { "; the next run removes them" };
        print_line(format!("accepted: {}{when}", removal.resource))?;
    }
    Ok(Exit::Done)
}

/// Shows the held removals of these resources, and fails if there is one.
pub(super) fn refuse_without_consent(host: &OperatedHost, resources: &[&IndexedResource]) -> Result<(), Failure> {
    let held = held_removals(host, names(resources))?;
    held.iter().try_for_each(show)?;
    if held.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failed, "this removal is held: add --accept to let it go ahead"))
    }
}

fn names(resources: &[&IndexedResource]) -> BTreeSet<String> {
    resources.iter().map(|resource| resource.id.0.to_string()).collect()
}

fn held_removals(host: &OperatedHost, names: BTreeSet<String>) -> Result<Vec<HeldRemoval>, Failure> {
    let held = RemovalGuard::in_directory(&host.directory).held();
    let held = held.map_err(|error| Failure::path("read the held removals in", &host.directory, &error))?;
    Ok(held.into_iter().filter(|removal| names.contains(&removal.resource)).collect())
}

fn show(removal: &HeldRemoval) -> Result<(), Failure> {
    removal.items.iter().try_for_each(|item| print_line(format!("- {item}")))?;
    print_line(format!("{} {}", removal.resource, removal.reason))
}

fn accept(host: &OperatedHost, removal: &HeldRemoval, yes: bool) -> Result<(), Failure> {
    show(removal)?;
    confirm("Remove them?", yes)?;
    let result = RemovalGuard::in_directory(&host.directory).accept(removal);
    result.map_err(|error| Failure::path("save the consent in", &host.directory, &error))?;
    host.record("accepted", &removal.resource, Vec::new(), &removal.reason)
}
