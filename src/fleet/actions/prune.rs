//! `mgmt on HOSTS -- prune`: one signed command lists the remnants, and a second one confirms exactly those lists.

use mgmt_agent::action::HostAction;
use mgmt_agent::prune::{PruneRequest, RemnantState};
use mgmt_base::failure::Failure;

use crate::advice::remote_form;
use crate::console::Console;
use crate::options::PruneChoice;
use crate::prune_dialog::{self, PruneAnswers, PrunedHosts};

use super::hosts::{ActionOutcome, DIGESTS_IN_COMMAND_MAX, RemoteHosts, check_size};

pub fn run(mut hosts: RemoteHosts, choice: &PruneChoice, console: &dyn Console) -> Result<ActionOutcome, Failure> {
    check_size(&choice.patterns)?;
    let (answers, exit) = prune_dialog::run(&mut hosts, choice, console)?;
    Ok(hosts.outcome(answers, exit))
}

impl PrunedHosts for RemoteHosts {
    fn list(&mut self, patterns: &[String]) -> Result<PruneAnswers, Failure> {
        let mut answers: PruneAnswers = self.ask_all(HostAction::Prune(PruneRequest::listing(patterns)))?;
        // All hosts get the same advice, so that equal lists are still shown once.
        let hosts = Vec::from_iter(answers.keys().cloned());
        let hosts = Vec::from_iter(hosts.iter().map(String::as_str));
        // The text of a removal is part of the digest.
        let remnants = answers.values_mut().flat_map(|answer| &mut answer.remnants);
        for remnant in remnants.filter(|it| it.standing != RemnantState::Pruning) {
            remnant.text = remote_form(&remnant.text, &hosts);
        }
        Ok(answers)
    }

    fn prune(&mut self, shown: &PruneAnswers, choice: &PruneChoice) -> Result<PruneAnswers, Failure> {
        let digests: Vec<_> = shown.iter().map(|(host, list)| (host.clone(), list.digest(host, choice.keep))).collect();
        let actions = digests.chunks(DIGESTS_IN_COMMAND_MAX).map(|digests| {
            let (hosts, shown) = digests.iter().cloned().unzip();
            (HostAction::PruneListed { patterns: choice.patterns.clone(), keep: choice.keep, shown }, hosts)
        });
        self.ask_each(actions.collect()).map(PruneAnswers::from_iter)
    }

    fn take_setbacks(&mut self) -> Vec<String> {
        Self::take_setbacks(self)
    }
}
