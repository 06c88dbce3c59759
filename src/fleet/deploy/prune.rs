//! `mgmt on HOSTS -- prune`: one signed command lists the remnants, and a second one consents to exactly those lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_agent::deploy::messages::{FleetAnswer, FleetQuestion};
use mgmt_agent::deploy::signed::command::OperatorAction;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::plural::some_of;
use mgmt_site::host_choice::HostSelector;

use crate::console::Console;
use crate::options::{OperatorArgs, PruneChoice};
use crate::prune_dialog::{self, PruneAnswers, PrunedHosts};

use super::asking::{ask_hosts, no_host_matches};
use super::session::SiteSession;

/// With these two, a signed command stays within the 3 KiB that reach any host.
const HOSTS_IN_COMMAND_MAX: usize = 25;
const PATTERNS_BYTES_MAX: usize = 1000;

struct MeshHosts<'a> {
    selector: &'a HostSelector,
    wait: Duration,
    session: SiteSession,
    setbacks: BTreeMap<String, FleetAnswer>,
    /// The hosts of the setbacks that are not printed yet, by the reason.
    unprinted: BTreeMap<String, Vec<String>>,
}

/// Returns the last answer of each host, for `--json`.
pub fn run(
    operator: &OperatorArgs,
    selector: &HostSelector,
    wait: Duration,
    choice: &PruneChoice,
    console: &dyn Console,
) -> Result<(BTreeMap<String, FleetAnswer>, Exit), Failure> {
    if to_json(&choice.patterns).to_string().len() > PATTERNS_BYTES_MAX {
        let message = format!("the patterns exceed {PATTERNS_BYTES_MAX} bytes: give fewer at a time");
        return Err(Failure::new(Exit::Usage, message));
    }
    let session = SiteSession::open(operator, None)?;
    session.check_selector(selector)?;
    let mut hosts = MeshHosts { selector, wait, session, setbacks: BTreeMap::new(), unprinted: BTreeMap::new() };
    let (answers, exit) = prune_dialog::run(&mut hosts, choice, console)?;
    let exit = if hosts.setbacks.is_empty() { exit } else { Exit::Failed };
    let answers = answers.into_iter().map(|(host, answer)| (host, FleetAnswer::Answer(to_json(answer))));
    Ok((answers.chain(hosts.setbacks).collect(), exit))
}

impl MeshHosts<'_> {
    fn sign(&mut self, action: OperatorAction) -> Result<FleetQuestion, Failure> {
        self.session.sign_command(self.selector.clone(), action).map(FleetQuestion::Command)
    }

    fn ask(
        &mut self,
        question: &FleetQuestion,
        hosts: Option<BTreeSet<String>>,
        valid: &mut PruneAnswers,
    ) -> Result<(), Failure> {
        let mut answers = BTreeMap::new();
        let ending = ask_hosts(&self.session.link, question, hosts, self.wait, |round| {
            answers.extend(round);
            Ok(())
        });
        for (host, answer) in answers {
            match answer {
                FleetAnswer::Answer(value) => match serde_json::from_value(value) {
                    Ok(answer) => _ = valid.insert(host, answer),
                    Err(_) => {
                        self.add_setback(host, FleetAnswer::Silent("cannot parse the host's response".to_owned()))
                    }
                },
                setback => self.add_setback(host, setback),
            }
        }
        ending
    }

    fn add_setback(&mut self, host: String, answer: FleetAnswer) {
        let reason = match &answer {
            FleetAnswer::Refused(why) => format!("refused: {why}"),
            FleetAnswer::Silent(why) => format!("no answer: {why}"),
            _ => "no answer: the host is still working".to_owned(),
        };
        self.unprinted.entry(reason).or_default().push(host.clone());
        self.setbacks.insert(host, answer);
    }
}

impl PrunedHosts for MeshHosts<'_> {
    fn list(&mut self, patterns: &[String]) -> Result<PruneAnswers, Failure> {
        let question = self.sign(OperatorAction::Remnants { patterns: patterns.to_vec() })?;
        let mut lists = PruneAnswers::new();
        self.ask(&question, None, &mut lists).map_err(|failure| match (failure.exit, question.why_unsupported()) {
            (Exit::Outdated, Some(why)) => Failure::new(
                Exit::Outdated,
                format!("the agent cannot forward the request: {why}, or choose another host with --via"),
            ),
            _ => failure,
        })?;
        if lists.is_empty() && self.setbacks.is_empty() { Err(no_host_matches(self.selector)) } else { Ok(lists) }
    }

    fn prune(&mut self, shown: &PruneAnswers, choice: &PruneChoice) -> Result<PruneAnswers, Failure> {
        // All are signed first, so that a missing key changes no host.
        let (mut questions, mut results, keep) = (Vec::new(), PruneAnswers::new(), choice.keep);
        for lists in Vec::from_iter(shown).chunks(HOSTS_IN_COMMAND_MAX) {
            let (hosts, shown): (BTreeSet<_>, _) =
                lists.iter().map(|&(host, list)| (host.clone(), list.digest(host, keep))).unzip();
            questions
                .push((self.sign(OperatorAction::Prune { patterns: choice.patterns.clone(), keep, shown })?, hosts));
        }
        for (question, mut hosts) in questions {
            let setback = match self.ask(&question, Some(hosts.clone()), &mut results) {
                Ok(()) => FleetAnswer::Refused(format!("the host no longer matches '{}'", self.selector)),
                Err(failure) => FleetAnswer::Silent(failure.message),
            };
            hosts.retain(|host| !results.contains_key(host) && !self.setbacks.contains_key(host));
            hosts.into_iter().for_each(|host| self.add_setback(host, setback.clone()));
        }
        Ok(results)
    }

    fn take_setbacks(&mut self) -> Vec<String> {
        std::mem::take(&mut self.unprinted)
            .into_iter()
            .map(|(why, hosts)| format!("{}: {why}", some_of(hosts)))
            .collect()
    }
}
