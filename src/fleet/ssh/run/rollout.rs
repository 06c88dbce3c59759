//! Applies a site on hosts that have planned it: first the canaries, one at a time, and then the rest.

use std::collections::BTreeSet;

use mgmt_agent::change::consent::{Consent, LoginProof};
use mgmt_agent::deploy::messages::PlannedOutcome;
use mgmt_agent::handover::terms::{ApplyTerms, LoginTerms, SiteSource};
use mgmt_agent::handover::version::{ApplyOutcome, LoginOutcome, VersionResult};
use mgmt_agent::run::SentTerms;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_base::time::unix_ms;

use super::follow::{JobFollower, test_login};
use super::planned_host::{PlannedHost, host_options, labels_in_run};
use super::stops;
use crate::advice::ssh_confirmation;
use crate::console::Console;
use crate::parallel::in_parallel;
use crate::ssh::protocol::{ApplyJob, JobResult, WorkerRequest};
use crate::ssh::{Access, Setback, SetbackKind, Setbacks, operator_address};

/// The hosts that go alone, each for another set of changes. A fleet of unlike hosts must not be done one by one.
const ALONE_MAX: usize = 5;

pub(super) struct Rollout<'a> {
    pub(super) access: &'a Access,
    /// Those of `mgmt apply` on each host.
    pub(super) options: &'a [String],
    pub(super) source: SiteSource,
    pub(super) consent: Consent,
    pub(super) console: &'a dyn Console,
}

/// The host with the most changes among those whose changes no host has tried.
pub(super) fn next_alone(hosts: &[PlannedHost], tried: &BTreeSet<String>) -> Option<usize> {
    let is_open = |host: &PlannedHost| {
        host.applied.is_none() && host.plan.summary.changes > 0 && !tried.contains(&host.plan.summary.group)
    };
    let open = hosts.iter().enumerate().filter(|(_, host)| is_open(host) && tried.len() < ALONE_MAX);
    let best = open.min_by_key(|(_, PlannedHost { plan, .. })| {
        (plan.summary.resources(PlannedOutcome::Fails).next().is_some(), std::cmp::Reverse(plan.summary.changes))
    });
    best.map(|(number, _)| number)
}

impl Rollout<'_> {
    pub(super) fn apply_all(&self, hosts: &mut [PlannedHost], setbacks: &mut Setbacks) -> Result<(), Failure> {
        stops::listen().map_err(|error| Failure::new(Exit::Unavailable, format!("cannot handle signals: {error}")))?;
        let mut tried = BTreeSet::new();
        let mut failed_canary = None;
        while let Some(number) = next_alone(hosts, &tried) {
            let host = &mut hosts[number];
            if let Err(setback) = self.apply_host(host, LoginProof::Command { is_canary: true }) {
                setbacks.add(host.name(), setback);
                failed_canary = Some(host.name().to_owned());
                break;
            }
            // A host with a pause proves nothing: the paused change may be the harmful one.
            if host.applied.as_ref().is_some_and(|applied| applied.paused == 0) {
                tried.insert(host.plan.summary.group.clone());
            }
        }
        let rest =
            hosts.iter_mut().filter(|host| host.applied.is_none() && failed_canary.as_deref() != Some(host.name()));
        let results = in_parallel(rest, |host| {
            let result = match &failed_canary {
                Some(canary) if stops::count() == 0 => Err(SetbackKind::NotStarted
                    .because(format!("the rollout stopped at the canary {canary}. To exclude that host, use --on"))),
                _ => self.apply_host(host, LoginProof::Command { is_canary: false }),
            };
            (host.name().to_owned(), result)
        });
        for (name, result) in results {
            result.unwrap_or_else(|setback| setbacks.add(&name, setback));
        }
        Ok(())
    }

    fn apply_host(&self, planned: &mut PlannedHost, proof: LoginProof) -> Result<(), Setback> {
        if stops::count() > 0 {
            return Err(SetbackKind::NotStarted.because("interrupted"));
        }
        let terms = ApplyTerms { source: self.source.clone(), ..self.consent.terms(&planned.plan.risks, proof) };
        let host = &mut planned.host;
        let run = format!("{}-{}", unix_ms(), std::process::id());
        let sent = SentTerms {
            terms: terms.clone(),
            operator: operator_address(),
            account: planned.sender.login.account.clone(),
            labels: labels_in_run(host, self.options),
            failed_units: planned.plan.risks.failing.clone(),
        };
        let job = ApplyJob { options: host_options(host, self.options), sender: planned.sender.clone(), terms: sent };
        match host.worker.ask::<()>(&WorkerRequest::Start { run: run.clone(), job: Box::new(job) }) {
            Err(setback) if setback.kind != SetbackKind::NotReached => return Err(setback),
            _ => {}
        }
        let follower = JobFollower { host, access: self.access, run: &run, terms: &terms, console: self.console };
        let JobResult { run, mut outcome } = follower.await_result()?;
        let mut problems = run.as_ref().map_or_else(
            |why| Vec::from_iter(why.lines().map(str::to_owned)),
            |it| it.problems.iter().map(|problem| ssh_confirmation(problem)).collect(),
        );
        if let Some(outcome) = &mut outcome {
            // Without a rollback, the host has no reason to wait for the login.
            if terms.login == LoginTerms::Test
                && !terms.awaits_operator()
                && problems.is_empty()
                && outcome.reason.is_none()
            {
                self.test_login_afterwards(planned, outcome);
            }
            add_verdict(&mut problems, outcome, &terms);
        }
        planned.applied = run.ok();
        planned.outcome = outcome;
        if problems.is_empty() { Ok(()) } else { Err(SetbackKind::Failed.because(problems.join("\n"))) }
    }

    fn test_login_afterwards(&self, planned: &PlannedHost, outcome: &mut ApplyOutcome) {
        outcome.login = LoginOutcome::Tested;
        if let Err(failure) = test_login(&planned.host, self.access) {
            outcome.login = LoginOutcome::Lost;
            outcome.result = VersionResult::Failed;
            outcome.reason = Some(format!("the changes were applied, but a new SSH login failed: {failure}"));
        }
    }
}

/// Adds to the problems of a run why its verification failed, and what became of the change.
fn add_verdict(problems: &mut Vec<String>, outcome: &ApplyOutcome, terms: &ApplyTerms) {
    let Some(reason) = &outcome.reason else { return };
    // A failed resource is both.
    let subject = reason.split_once(": ").map_or(&**reason, |(subject, _)| subject);
    if !problems.iter().any(|problem| problem.starts_with(subject)) {
        problems.push(reason.clone());
    }
    if outcome.result == VersionResult::RolledBack {
        problems.push(match &*some_of(&outcome.not_undone) {
            "" => "Rolled back.".to_owned(),
            names => format!("Rolled back. Not undone: {names}."),
        });
    } else if terms.can_roll_back() {
        problems.push("The change stays.".to_owned());
    }
    problems.extend(outcome.remarks.iter().map(|remark| format!("warning: {remark}")));
}
