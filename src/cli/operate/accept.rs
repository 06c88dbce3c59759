//! The questions about held removals, unfinished repairs and lost data: those of `mgmt confirm`,
//! `mgmt resume --accept` and `mgmt apply`.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::sync::Arc;

use mgmt_agent::action::ActionHost as _;
use mgmt_agent::action::holds::{Hold, NOTHING_TO_ACCEPT, held_changes};
use mgmt_agent::service::index::IndexedResource;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_agent::service::unfinished::UnfinishedFile;
use mgmt_agent::settings::ConfirmationPrompt;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_fleet::caller::operator_name;
use mgmt_fleet::options::ReachArgs;
use mgmt_host::safety::held_change::HoldKind;

use super::dialog::{confirm, print_line};
use super::local::OperatedHost;

/// The question of `apply`; `None` without a terminal.
pub(in crate::cli) fn confirmation_prompt(host_dir: &HostDir) -> Option<ConfirmationPrompt> {
    let host = OperatedHost::at(host_dir);
    let prompt: ConfirmationPrompt = Arc::new(move |id| {
        let mut held = held_changes(&host.directory, &[id.to_string()].into())?;
        held.retain(|held| matches!(held.kind, HoldKind::Removal(_)));
        let is_held = !held.is_empty();
        held.into_iter().try_for_each(|removal| accept(&host, &Hold::Change(removal), false)).map(|()| is_held)
    });
    (io::stdin().is_terminal() && io::stdout().is_terminal()).then_some(prompt)
}

pub(super) fn accept_all(host: &OperatedHost, targets: &[ResourceSelector], yes: bool) -> Result<Exit, Failure> {
    let holds = Hold::find(host, targets)?;
    if holds.is_empty() {
        let hint = if ReachArgs::knows_a_fleet() { ". For other hosts, use `mgmt on HOSTS -- confirm`" } else { "" };
        return Err(Failure::new(Exit::Failed, format!("{NOTHING_TO_ACCEPT}{hint}")));
    }
    for hold in &holds {
        accept(host, hold, yes)?;
        let when = if host.reread_decisions()? { "" } else { "; it takes effect at the next run" };
        print_line(format!("accepted: {}{when}", hold.resource()))?;
    }
    Ok(Exit::Done)
}

/// Shows the held removals of these resources, and fails if there is one.
pub(super) fn refuse_unconfirmed(host: &OperatedHost, resources: &[&IndexedResource]) -> Result<(), Failure> {
    let selected: BTreeSet<_> = resources.iter().map(|resource| resource.id.0.to_string()).collect();
    let held = held_changes(&host.directory, &selected)?;
    if held.is_empty() {
        let failures = UnfinishedFile::in_directory(&host.directory).read()?;
        let unfinished = failures.iter().filter(|(_, entry)| entry.aftermath.doubts_check() && entry.owes_refreshes);
        let mut meant = unfinished.filter(|((id, _), _)| selected.contains(&id.to_string()));
        return meant.try_for_each(|((id, _), entry)| print_line(format!("{id} is {}", entry.unfinished_text(id))));
    }
    held.into_iter().flat_map(|removal| Hold::Change(removal).record(host.name()).lines()).try_for_each(print_line)?;
    Err(Failure::new(Exit::Failed, "this change is held for confirmation: run `mgmt confirm` to apply it"))
}

pub(in crate::cli) fn question_for(hold: &Hold) -> &'static str {
    match hold {
        Hold::Unfinished(_) => "Mark it as done, unless its check finds drift?",
        Hold::DataLoss(_) => "Is its data restored, or no longer needed?",
        Hold::FailedJob(_) => "Clear the warning until the job fails again?",
        Hold::RestoredAccess { .. } => "May the account keep this access?",
        Hold::Change(held) => match held.kind {
            HoldKind::Removal(_) => "Remove them?",
            HoldKind::LocalAccount => "Create it locally?",
        },
    }
}

fn accept(host: &OperatedHost, hold: &Hold, yes: bool) -> Result<(), Failure> {
    hold.record(host.name()).lines().into_iter().try_for_each(print_line)?;
    confirm(question_for(hold), yes)?;
    hold.accept(host, &operator_name())
}
