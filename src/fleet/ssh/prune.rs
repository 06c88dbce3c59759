//! `mgmt prune --ssh`: the worker of each host does what `mgmt prune` would do there.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_agent::action::HostAction;
use mgmt_agent::prune::{PruneAnswer, PruneRequest};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use serde::Serialize;

use crate::advice::ssh_form;
use crate::console::Console;
use crate::options::{PruneChoice, SshChoiceArgs};
use crate::parallel::in_parallel;
use crate::prune_dialog::{self, PruneAnswers, PrunedHosts};

use super::protocol::WorkerRequest;
use super::{ListSurvey, Setback, SetbackKind, Setbacks, SurveyedHost, operator_address, survey_choice};

struct SshHosts {
    hosts: Vec<SurveyedHost>,
    setbacks: Setbacks,
}

/// One line of `--json`.
#[derive(Serialize)]
struct HostRecord<'a> {
    host: &'a str,
    result: String,
    why: Option<&'a str>,
    prune: Option<&'a PruneAnswer>,
}

pub fn run(remote: &SshChoiceArgs, choice: &PruneChoice, console: &dyn Console) -> Result<Exit, Failure> {
    let (_, ListSurvey { hosts, setbacks, .. }) = survey_choice(remote)?;
    let mut hosts = SshHosts { hosts, setbacks };
    let (answers, exit) = prune_dialog::run(&mut hosts, choice, console)?;
    let mut records = BTreeMap::new();
    for (host, answer) in &answers {
        let why = answer.problems.first().map(String::as_str);
        let result = match why {
            Some(_) => "failed",
            None if !answer.done.is_empty() => "changed",
            None if answer.meant(choice.keep).next().is_some() => "would-change",
            None => "unchanged",
        };
        records.insert(host, HostRecord { host, result: result.to_owned(), why, prune: Some(answer) });
    }
    for (host, Setback { kind, why }) in hosts.setbacks.iter() {
        let result = kind.words().replace(' ', "-");
        records.insert(host, HostRecord { host, result, why: Some(why), prune: answers.get(host) });
    }
    console.host_records(records.into_values().map(to_json).collect())?;
    Ok(if exit == Exit::Done { hosts.setbacks.exit() } else { exit })
}

fn worker_request(request: PruneRequest) -> WorkerRequest {
    WorkerRequest::Act { action: HostAction::Prune(request), operator: operator_address() }
}

impl SshHosts {
    fn ask_all(&mut self, ask: impl Fn(&mut SurveyedHost) -> Result<PruneAnswer, Setback> + Sync) -> PruneAnswers {
        let mut answers = PruneAnswers::new();
        for (name, result) in in_parallel(&mut self.hosts, |host| (host.survey.name.clone(), ask(host))) {
            match result {
                Ok(answer) => _ = answers.insert(name, answer),
                Err(setback) => self.setbacks.add(&name, setback),
            }
        }
        answers
    }
}

impl PrunedHosts for SshHosts {
    fn list(&mut self, patterns: &[String]) -> Result<PruneAnswers, Failure> {
        let request = worker_request(PruneRequest::listing(patterns));
        let mut answers = self.ask_all(|host| match host.survey.outdated() {
            Some(outdated) => Err(SetbackKind::Refused.because(outdated.to_string())),
            None => host.worker.ask(&request),
        });
        for remnant in answers.values_mut().flat_map(|answer| &mut answer.remnants) {
            remnant.text = ssh_form(&remnant.text);
        }
        Ok(answers)
    }

    fn prune(&mut self, shown: &PruneAnswers, choice: &PruneChoice) -> Result<PruneAnswers, Failure> {
        self.hosts.retain(|host| shown.contains_key(&host.survey.name));
        Ok(self.ask_all(|host| {
            host.lock(Duration::ZERO)?;
            let request = shown[&host.survey.name].request(&choice.patterns, choice.keep);
            let result = host.worker.ask(&worker_request(request));
            result.map_err(|lost| match lost.kind {
                SetbackKind::NotReached => {
                    SetbackKind::Unknown.because(format!("{}. `mgmt prune --ssh` shows what is left", lost.why))
                }
                _ => lost,
            })
        }))
    }

    fn take_setbacks(&mut self) -> Vec<String> {
        self.setbacks.take_lines()
    }
}
