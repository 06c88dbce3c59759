//! `mgmt confirm`: the one command for everything on this host that needs confirmation.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write as _};

use mgmt_agent::action::ActionHost as _;
use mgmt_agent::action::holds::Hold;
use mgmt_agent::handover::HandoverRequest;
use mgmt_agent::prune::{PruneAnswer, PruneRequest, RemnantState};
use mgmt_agent::service::pauses::BootMoment;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_fleet::caller::operator_name;
use mgmt_fleet::options::ReachArgs;
use mgmt_host::system::process::tree::SshSession;

use crate::cli::args::ConfirmArgs;
use crate::cli::graph::apply::agent::{outcome, session};
use crate::cli::graph::prune;
use crate::cli::operate::accept::question_for;
use crate::cli::operate::dialog::{ask, print_line};
use crate::cli::operate::local::OperatedHost;
use crate::cli::print::ResultStyle;

pub(in crate::cli) fn run(args: &ConfirmArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let host = OperatedHost::find_for_change(&args.host_dir)?;
    let history = session::history_if_running(&host.args)?;
    if let Some(open) = &history.open {
        if open.awaits_login() && args.items.is_empty() {
            return confirm_login(&host, history.serial, style);
        }
        open.lock_failure(&BootMoment::now()).map_or(Ok(()), Err)?;
    }
    let holds = find_holds(&host, &args.items)?;
    let removals = find_removals(&host, &args.items)?;
    if holds.is_empty() && removals.is_empty() {
        // The operator may have come too late for a login test.
        history.rollback_note().iter().try_for_each(print_line)?;
        return nothing_to_confirm(&args.items);
    }
    let dialog = Dialog { host: &host, yes: args.yes, can_ask: io::stdin().is_terminal() };
    let mut problems = Vec::new();
    for hold in &holds {
        dialog.confirm_hold(hold)?;
    }
    for removal in &removals {
        problems.extend(dialog.confirm_removal(removal)?);
    }
    problems.iter().try_for_each(|problem| print_line(format!("! {problem}")))?;
    if !dialog.yes && !dialog.can_ask {
        print_line("nothing was confirmed: run this command at a terminal, or give an item and --yes")?;
    }
    Ok(if problems.is_empty() { Exit::Done } else { Exit::Failed })
}

fn confirm_login(host: &OperatedHost, serial: u64, style: ResultStyle) -> Result<Exit, Failure> {
    let SshSession::Connected(connected_at) = SshSession::of_this_process() else {
        let message = "this command does not run directly in an SSH connection, so it proves nothing about logins";
        let remedy = "Log in over a new SSH connection, and run `sudo mgmt confirm` there, outside tmux or screen";
        return Err(Failure::new(Exit::Failed, message).with_hint(remedy));
    };
    let by = operator_name();
    session::ask_agent(&host.args, &HandoverRequest::ConfirmLogin { by: by.clone(), connected_at })?;
    print_line(format!("Login confirmed by {by}."))?;
    let outcome = session::wait_for_outcome(&host.args, serial)?;
    Failure::unless_closed(write!(io::stdout(), "{}", outcome::text(&outcome, false, style)))?;
    Ok(if outcome.reason.is_none() { Exit::Done } else { Exit::Failed })
}

fn nothing_to_confirm(items: &[String]) -> Result<Exit, Failure> {
    if !items.is_empty() {
        let failure = Failure::new(Exit::Failed, format!("{} needs no confirmation", items.join(", ")));
        return Err(failure.with_hint("`mgmt confirm` lists what does"));
    }
    let hint = if ReachArgs::knows_a_fleet() { ". For other hosts, use `mgmt on HOSTS -- confirm`" } else { "" };
    print_line(format!("nothing needs confirmation{hint}")).map(|()| Exit::Done)
}

fn find_holds(host: &OperatedHost, items: &[String]) -> Result<Vec<Hold>, Failure> {
    let targets = items.iter().map(|item| ResourceSelector::parse(item)).collect::<Result<Vec<_>, _>>();
    let mut holds = Hold::find(host, &targets.map_err(|why| Failure::new(Exit::Usage, why))?)?;
    if items.is_empty() {
        // Each gets a question of its own, so those that otherwise need a name are safe to include.
        let mut others = Hold::find(host, &[ResourceSelector::Everything])?;
        others.retain(|hold| !holds.contains(hold));
        holds.extend(others);
    }
    Ok(holds)
}

/// Remnants that share one question.
struct Removal {
    patterns: Vec<String>,
    shown: PruneAnswer,
}

/// The remnants that mgmt would remove after confirmation, and each pre-existing one that still grants access. An exact
/// name would also allow `mgmt prune` to delete other pre-existing files, so the items only narrow this choice.
fn find_removals(host: &OperatedHost, items: &[String]) -> Result<Vec<Removal>, Failure> {
    let list = |patterns: &[String]| prune::answer(host, &PruneRequest::listing(patterns), &operator_name());
    let mut remnants = list(&[])?.remnants;
    if !items.is_empty() {
        let selected: BTreeSet<_> = list(items)?.remnants.into_iter().map(|remnant| remnant.object).collect();
        remnants.retain(|remnant| selected.contains(&remnant.object));
    }
    let (removable, kept): (Vec<_>, Vec<_>) = remnants.into_iter().partition(|it| it.standing == RemnantState::Pruning);
    let mut removals = vec![Removal { patterns: Vec::new(), shown: PruneAnswer::listing(removable) }];
    for remnant in kept.into_iter().filter(|remnant| remnant.grants_access) {
        let patterns = vec![remnant.object];
        removals.push(Removal { shown: list(&patterns)?, patterns });
    }
    removals.retain(|removal| removal.shown.meant(false).next().is_some());
    Ok(removals)
}

struct Dialog<'h> {
    host: &'h OperatedHost,
    yes: bool,
    can_ask: bool,
}

impl Dialog<'_> {
    fn agrees(&self, question: &str) -> Result<bool, Failure> {
        Ok(self.yes || (self.can_ask && ask(question)?))
    }

    fn confirm_hold(&self, hold: &Hold) -> Result<(), Failure> {
        hold.record(self.host.name()).lines().into_iter().try_for_each(print_line)?;
        if self.agrees(question_for(hold))? {
            hold.accept(self.host, &operator_name())?;
            let when = if self.host.reread_decisions()? { "" } else { "; it takes effect at the next run" };
            print_line(format!("confirmed: {}{when}", hold.resource()))?;
        }
        Ok(())
    }

    /// Returns the problems.
    fn confirm_removal(&self, Removal { patterns, shown }: &Removal) -> Result<Vec<String>, Failure> {
        shown.meant(false).try_for_each(|remnant| print_line(format!("- {remnant}")))?;
        let count = counted(shown.meant(false).count() as u64, "remnant");
        if !self.agrees(&format!("Remove {count}?"))? {
            return Ok(Vec::new());
        }
        let result = prune::answer(self.host, &shown.request(patterns, false), &operator_name())?;
        print_line(format!("pruned: {} of {count}", result.done.len()))?;
        Ok(result.problems)
    }
}
