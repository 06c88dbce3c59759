//! Consent to held removals, to what an upgrade has changed, and to unfinished repairs: by `mgmt resume --accept`, or by
//! an answer to `mgmt apply`.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::sync::Arc;

use mgmt_agent::service::index::IndexedResource;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_agent::service::unfinished::UnfinishedFile;
use mgmt_agent::settings::ConsentPrompt;
use mgmt_agent::upgrade::HoldKind;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_host::safety::inherited::UPGRADE_HOLD;
use mgmt_host::safety::removals::{HeldRemoval, RemovalGuard};
use mgmt_host::system::paths::RealPaths;

use super::dialog::{confirm, print_line};
use super::local::OperatedHost;

/// The question of `apply`; `None` without a terminal.
pub(in crate::cli) fn consent_prompt(host_dir: &HostDir) -> Option<ConsentPrompt> {
    let host = OperatedHost::at(host_dir);
    let prompt: ConsentPrompt = Arc::new(move |id| {
        let mut held = held_removals(&host, [id.to_string()].into())?;
        held.retain(|held| !is_upgrade(held));
        held.iter().try_for_each(|removal| accept(&host, removal, false)).map(|()| !held.is_empty())
    });
    (io::stdin().is_terminal() && io::stdout().is_terminal()).then_some(prompt)
}

/// `resources` are those that `targets` select, or all if there is no target.
pub(super) fn accept_all(
    host: &OperatedHost,
    resources: &[&IndexedResource],
    targets: &[ResourceSelector],
    yes: bool,
) -> Result<Exit, Failure> {
    let mut held = held_removals(host, names(resources))?;
    held.extend(
        all_held(host)?
            .into_iter()
            .filter(|held| targets.is_empty() && is_upgrade(held) && !is_about(held, &names(resources))),
    );
    if !accept_unfinished(host, resources, targets, yes)? && held.is_empty() {
        return Err(Failure::new(
            Exit::Failed,
            "nothing to accept: no held removal matches, and no unfinished resource was specified; `mgmt status` \
             lists both. To end a pause, omit --accept",
        ));
    }
    for removal in &held {
        accept(host, removal, yes)?;
        announce(host, &removal.resource)?;
    }
    Ok(Exit::Done)
}

fn announce(host: &OperatedHost, resource: &str) -> Result<(), Failure> {
    let when = if host.notify_agent()?.is_some() { "" } else { "; it takes effect at the next run" };
    print_line(format!("accepted: {resource}{when}"))
}

/// Returns whether there was one. It has to be named, so that consent to an upgrade does not cover half a migration.
fn accept_unfinished(
    host: &OperatedHost,
    resources: &[&IndexedResource],
    targets: &[ResourceSelector],
    yes: bool,
) -> Result<bool, Failure> {
    let file = UnfinishedFile::in_directory(&host.directory);
    let selected = names(resources);
    let mut has_accepted = false;
    for failure in if targets.is_empty() { Vec::new() } else { file.unfinished()? } {
        let name = failure.resource.0.to_string();
        // After a deploy has gone back, the resource is in no graph.
        if selected.contains(&name) || targets.iter().any(|target| target.names(&name, &[], &mut RealPaths::default()))
        {
            print_line(format!("{name} failed: {}", failure.fault))?;
            confirm("Mark it as done, unless its check finds drift?", yes)?;
            file.accept(&failure)?;
            host.record("accepted", &name, Vec::new(), format!("marked as done after: {}", failure.fault))?;
            announce(host, &name)?;
            has_accepted = true;
        }
    }
    Ok(has_accepted)
}

/// Shows the held removals of these resources, and fails if there is one.
pub(super) fn refuse_without_consent(host: &OperatedHost, resources: &[&IndexedResource]) -> Result<(), Failure> {
    let held = held_removals(host, names(resources))?;
    held.iter().try_for_each(show)?;
    if held.is_empty() {
        let selected = names(resources);
        let failures = UnfinishedFile::in_directory(&host.directory).read()?;
        let unfinished = failures.iter().filter(|(_, entry)| entry.aftermath.doubts_check() && entry.owes_refreshes);
        let mut meant = unfinished.filter(|((id, _), _)| selected.contains(&id.to_string()));
        meant.try_for_each(|((id, _), entry)| print_line(format!("{id} is {}", entry.unfinished_text(id))))
    } else {
        Err(Failure::new(Exit::Failed, "this change is held for confirmation: add --accept to apply it"))
    }
}

fn names(resources: &[&IndexedResource]) -> BTreeSet<String> {
    resources.iter().map(|resource| resource.id.0.to_string()).collect()
}

fn all_held(host: &OperatedHost) -> Result<Vec<HeldRemoval>, Failure> {
    let held = RemovalGuard::in_directory(&host.directory).held();
    held.map_err(|error| Failure::path("read the held removals in", &host.directory, &error))
}

fn is_upgrade(held: &HeldRemoval) -> bool {
    HoldKind::of(held) != HoldKind::Removal
}

fn is_about(held: &HeldRemoval, names: &BTreeSet<String>) -> bool {
    let names_item = |item: &String| item.match_indices("] at ").any(|(end, _)| names.contains(&item[..=end]));
    names.contains(held.resource.strip_prefix(UPGRADE_HOLD).unwrap_or(&held.resource))
        || (is_upgrade(held) && held.items.iter().any(names_item))
}

fn held_removals(host: &OperatedHost, names: BTreeSet<String>) -> Result<Vec<HeldRemoval>, Failure> {
    Ok(all_held(host)?.into_iter().filter(|held| is_about(held, &names)).collect())
}

fn show(removal: &HeldRemoval) -> Result<(), Failure> {
    removal.items.iter().try_for_each(|item| print_line(format!("- {item}")))?;
    print_line(format!("{} {}", removal.resource, removal.reason))
}

fn accept(host: &OperatedHost, removal: &HeldRemoval, yes: bool) -> Result<(), Failure> {
    if HoldKind::of(removal) == HoldKind::UpgradeWithError {
        return Err(Failure::new(Exit::Graph, format!("{} {}", removal.resource, removal.reason)));
    }
    show(removal)?;
    confirm(if is_upgrade(removal) { "Make these changes?" } else { "Remove them?" }, yes)?;
    let result = RemovalGuard::in_directory(&host.directory).accept(removal);
    result.map_err(|error| Failure::path("save the confirmation in", &host.directory, &error))?;
    host.record("accepted", &removal.resource, Vec::new(), &removal.reason)
}
