//! `mgmt plan --ssh` and `mgmt apply --ssh`: all hosts plan, the operator agrees, one host goes first, the rest follow.

mod follow;
mod operator;
mod planned_host;
mod prompt;
mod rollout;
mod stops;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use mgmt_agent::deploy::files::folder::SiteFolder;
use mgmt_agent::deploy::messages::PlannedOutcome;
use mgmt_agent::handover::terms::SiteSource;
use mgmt_agent::handover::version::VerificationRecord;
use mgmt_agent::prune::RemnantList;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::plural::some_of;
use serde::Serialize;
use serde_json::Value;

use crate::advice::{remote_form, ssh_form};
use crate::console::{Console, PlanRow};
use crate::deploy::release::read_settings;
use crate::options::{ApplyVerificationArgs, SshChoiceArgs};
use crate::parallel::in_parallel;
use crate::patterns;
use crate::plan_text::{Extent, host_rows};

use super::protocol::{SitePlan, SiteSender, Survey, WorkerRequest};
use super::{Access, ListSurvey, Setback, SetbackKind, Setbacks, SurveyedHost, survey_choice};
use planned_host::{PlannedHost, host_options, labels_in_run};

/// The hosts of one command.
struct SshRun {
    access: Access,
    hosts: Vec<PlannedHost>,
    setbacks: Setbacks,
}

pub struct SentSite {
    folder: SiteFolder,
    /// See [`SiteSender::checkout`].
    checkout: String,
}

/// One line of `--json`.
#[derive(Serialize)]
struct HostRecord<'a> {
    host: &'a str,
    result: String,
    why: Option<&'a str>,
    plan: Option<&'a Value>,
    apply: Option<&'a Value>,
    verification: Option<VerificationRecord<'a>>,
}

/// What `apply` has beyond the options of `plan`.
#[derive(Clone, Copy)]
pub struct ApplyChoices<'a> {
    /// Further options for `mgmt apply` on each host.
    pub limits: &'a [String],
    pub verification: &'a ApplyVerificationArgs,
    pub yes: bool,
}

/// Whether a run holds the lock of its hosts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Plan,
    Apply,
}

/// How a run has ended.
pub struct RunOutcome {
    of_setbacks: Exit,
    would_fail: bool,
    has_changes: bool,
}

impl RunOutcome {
    pub fn exit(&self, is_detailed: bool) -> Exit {
        match self.of_setbacks {
            Exit::Graph => Exit::Graph,
            exit if is_detailed => Exit::from_result(self.would_fail || exit != Exit::Done, self.has_changes, true),
            exit => exit,
        }
    }
}

impl SentSite {
    /// `given` is what the operator has named, and `path` the graph in it.
    pub fn read(given: &Path, path: &Path, root: Option<&Path>) -> Result<Self, Failure> {
        let folder = SiteFolder::read(given, root, false).map_err(|refusal| refusal.into_failure("send"))?;
        if !folder.untracked.is_empty() {
            tracing::warn!("not sent, because git does not track them: {}", Escaped(&some_of(&folder.untracked)));
        }
        let checkout = path.canonicalize().map_err(|error| Failure::path("read", path, &error))?;
        Ok(Self { folder, checkout: checkout.display().to_string() })
    }

    fn source(&self) -> SiteSource {
        let commit = self.folder.checkout.as_ref().map(|checkout| checkout.commit().to_owned());
        SiteSource { directory: None, commit, is_dirty: self.folder.dirty }
    }
}

/// `options` are those of `mgmt plan` on each host.
pub fn plan(
    site: &SentSite,
    hosts: &SshChoiceArgs,
    options: &[String],
    extent: Extent,
    console: &dyn Console,
) -> Result<RunOutcome, Failure> {
    let mut run = SshRun::plan(site, hosts, options, Purpose::Plan)?;
    console.plan(&run.plan_rows(extent))?;
    console.host_records(run.records())?;
    let outcomes = || run.hosts.iter().flat_map(|host| &host.plan.summary.lines).map(|line| line.outcome);
    let fails = |outcome| matches!(outcome, PlannedOutcome::Fails | PlannedOutcome::Held);
    let (would_fail, has_changes) = (outcomes().any(fails), outcomes().any(|outcome| !fails(outcome)));
    Ok(RunOutcome { of_setbacks: run.setbacks.exit(), would_fail, has_changes })
}

/// `options` are those of `mgmt plan` on each host.
pub fn apply(
    site: &SentSite,
    hosts: &SshChoiceArgs,
    options: &[String],
    ApplyChoices { limits, verification, yes }: ApplyChoices<'_>,
    console: &dyn Console,
) -> Result<RunOutcome, Failure> {
    let mut run = SshRun::plan(site, hosts, options, Purpose::Apply)?;
    let canary = rollout::next_alone(&run.hosts, &BTreeSet::new()).map(|number| run.hosts[number].name().to_owned());
    let consent = verification.consent(!yes && console.can_ask(), canary.is_some());
    let mut rows = run.plan_rows(Extent::Usual);
    rows.extend(prompt::rollback_notes(&run.hosts).into_iter().filter(|_| consent.rolls_back).map(PlanRow::Text));
    if console.wants_records() && consent.can_ask {
        rows.iter().flat_map(PlanRow::lines).for_each(|line| console.note(&line));
    }
    console.plan(&rows)?;
    canary.map_or(Ok(()), |canary| prompt::ask(consent, &canary, &mut run.hosts, console))?;
    let options = &[options, limits].concat();
    let rollout = rollout::Rollout { access: &run.access, options, source: site.source(), consent, console };
    rollout.apply_all(&mut run.hosts, &mut run.setbacks)?;
    console.host_records(run.records())?;
    let paused = run.hosts.iter().filter(|host| host.applied.as_ref().is_some_and(|applied| applied.paused > 0));
    let paused = Some(some_of(paused.map(|host| &host.host.survey.name))).filter(|names| !names.is_empty());
    let paused = Vec::from_iter(paused.map(|names| format!("paused resources were skipped on {names}")));
    console.lines(
        [run.unplanned_lines(), run.verification_lines(), paused, run.setbacks.take_lines(), vec![run.totals()]]
            .concat(),
    )?;
    let has_changes = run.hosts.iter().any(|host| host.applied.as_ref().is_some_and(|applied| applied.changed > 0));
    Ok(RunOutcome { of_setbacks: run.setbacks.exit(), would_fail: false, has_changes })
}

/// An agent would undo what the run changes, after the run has reported success.
fn check_unmanaged(survey: &Survey) -> Result<(), Setback> {
    let runs_graph =
        survey.agent.as_ref().filter(|agent| agent.graph.vertices > 0).map(|agent| agent.graph.file.clone());
    let has_graph = Some(some_of(&survey.graph_files)).filter(|files| survey.service.is_some() && !files.is_empty());
    match (survey.enrolled_site(), has_graph.or(runs_graph)) {
        (Some(site), _) => Err(format!(
            "the host is enrolled in the site {}: use `mgmt deploy`. To manage the host over SSH again, \
             run `mgmt obey --none` on it, which ends its deploys",
            site.name
        )),
        (None, Some(files)) => Err(format!(
            "the host's agent applies {files}, and would undo the changes: use `mgmt enroll` and `mgmt deploy`"
        )),
        (None, None) => Ok(()),
    }
    .map_err(|why| SetbackKind::Refused.because(why))
}

fn plan_host(
    host: &mut SurveyedHost,
    SentSite { folder, checkout }: &SentSite,
    options: &[String],
    purpose: Purpose,
) -> Result<(SitePlan, SiteSender), Setback> {
    if purpose == Purpose::Apply {
        host.lock(Duration::ZERO)?;
        check_unmanaged(&host.survey)?;
    }
    host.stage(&folder.list, &folder.contents)?;
    let options = host_options(host, options);
    let sender = SiteSender { login: operator::operator_of(&host.target), checkout: checkout.clone() };
    let is_enrolled = host.survey.enrolled_site().is_some();
    let mut plan: SitePlan = host.worker.ask(&WorkerRequest::Plan { options, sender: sender.clone(), is_enrolled })?;
    if let (Some(version), Some(checkout)) = (&plan.replaces, &folder.checkout) {
        plan.summary.warnings.extend(version.undone_by(checkout));
    }
    Ok((plan, sender))
}

/// The warnings and notes about remnants, each with its title.
fn remarks(list: &RemnantList, host: &Survey) -> Vec<(&'static str, String)> {
    let for_operator =
        |text: &str| if host.enrolled_site().is_some() { remote_form(text, &[]) } else { ssh_form(text) };
    let notes = list.notes().into_iter().map(|text| ("note", for_operator(&text)));
    list.grouped_warnings().into_iter().map(|text| ("warning", for_operator(&text))).chain(notes).collect()
}

impl SshRun {
    fn plan(site: &SentSite, args: &SshChoiceArgs, options: &[String], purpose: Purpose) -> Result<Self, Failure> {
        let (access, ListSurvey { hosts: surveyed, mut setbacks, mut known }) = survey_choice(args)?;
        known.hosts.extend(surveyed.iter().map(|host| (host.survey.name.clone(), labels_in_run(host, options))));
        let (mut hosts, mut warnings) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (plan, host) in in_parallel(surveyed, |mut host| (plan_host(&mut host, site, options, purpose), host)) {
            match plan {
                Ok((plan, sender)) => hosts.push(PlannedHost { host, sender, plan, applied: None, outcome: None }),
                Err(setback) => setbacks.add(&host.survey.name, setback),
            }
        }
        for PlannedHost { host, plan, .. } in &hosts {
            plan.warnings.iter().for_each(|warning| warnings.entry(warning).or_default().push(&host.survey.name));
        }
        for (warning, names) in warnings {
            tracing::warn!("{} (on {})", Escaped(warning), some_of(names));
        }
        patterns::check_site(&known, hosts.iter_mut().filter_map(|host| host.plan.summary.patterns.take()))?;
        if !hosts.is_empty() {
            patterns::report(read_settings(&site.folder, true)?.review_health_checks(&known), Exit::Graph)?;
        }
        Ok(Self { access, hosts, setbacks })
    }

    fn plan_rows(&mut self, extent: Extent) -> Vec<PlanRow> {
        let plans = self.hosts.iter().map(|host| (host.host.survey.name.clone(), host.plan.summary.clone())).collect();
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for PlannedHost { host, plan, .. } in &self.hosts {
            plan.part.iter().for_each(|part| parts.entry(part.to_string()).or_default().push(&host.survey.name));
        }
        let parts = parts.into_iter().map(|(part, names)| format!("partial on {}: {part}", some_of(names))).collect();
        let lines = [
            parts,
            self.remark_lines(|host| remarks(&host.plan.remnants, &host.host.survey)),
            self.setbacks.take_lines(),
        ];
        host_rows(&plans, extent).into_iter().chain(lines.concat().into_iter().map(PlanRow::Text)).collect()
    }

    /// Hosts with equal remarks share their lines.
    fn remark_lines(&self, remarks_of: impl Fn(&PlannedHost) -> Vec<(&'static str, String)>) -> Vec<String> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        self.hosts.iter().for_each(|host| groups.entry(remarks_of(host)).or_default().push(&host.host.survey.name));
        let lines = groups.iter().flat_map(|(remarks, names)| {
            remarks.iter().map(move |(title, text)| format!("{title} on {}: {text}", some_of(names)))
        });
        lines.collect()
    }

    /// One line for each repair and each remnant that the plan of its host did not show.
    fn unplanned_lines(&self) -> Vec<String> {
        let lines = self.hosts.iter().flat_map(|planned| {
            let PlannedHost { host, plan, .. } = planned;
            let repairs = planned.kept_run().into_iter().flat_map(|applied| &applied.repairs);
            let unplanned = repairs.filter(|(resource, _)| !plan.pending.contains(resource));
            unplanned.map(|(_, repair)| format!("unplanned change on {}: {repair}", host.survey.name))
        });
        let remnants = self.remark_lines(|host| {
            let survey = &host.host.survey;
            let mut remnants = host.kept_run().map(|it| it.remnants.clone()).unwrap_or_default();
            remnants.remove_listed(&host.plan.remnants);
            remarks(&remnants, survey)
        });
        lines.chain(remnants).collect()
    }

    /// What verification passed over on the hosts that kept the change. The setback of a failed host has its own lines.
    fn verification_lines(&self) -> Vec<String> {
        self.remark_lines(|host| match &host.outcome {
            Some(outcome) if outcome.reason.is_none() => {
                let unverified = some_of(&outcome.unverified);
                let unverified = (!unverified.is_empty()).then_some(("not verified", unverified));
                outcome.remarks.iter().map(|remark| ("warning", remark.clone())).chain(unverified).collect()
            }
            _ => Vec::new(),
        })
    }

    fn records(&self) -> Vec<Value> {
        let mut records = BTreeMap::new();
        for PlannedHost { host, plan, applied, outcome, .. } in &self.hosts {
            let result = match applied {
                Some(applied) if applied.changed > 0 => "changed",
                None if plan.summary.resources(PlannedOutcome::Fails).next().is_some() => "would-fail",
                None if plan.summary.changes > 0 => "would-change",
                _ => "unchanged",
            };
            let (host, apply) = (&host.survey.name, applied.as_ref().map(|applied| &applied.record));
            let verification = outcome.as_ref().map(VerificationRecord::without_versions);
            let plan = Some(&plan.record);
            records.insert(host, HostRecord { host, result: result.to_owned(), why: None, plan, apply, verification });
        }
        for (host, setback) in self.setbacks.iter() {
            let empty =
                HostRecord { host, result: String::new(), why: None, plan: None, apply: None, verification: None };
            let record = records.entry(host).or_insert(empty);
            (record.result, record.why) = (setback.kind.words().replace(' ', "-"), Some(setback.why.as_str()));
        }
        records.into_values().map(to_json).collect()
    }

    fn totals(&self) -> String {
        let failed: BTreeSet<_> = self.setbacks.iter().map(|(name, _)| name).collect();
        let converged = self.hosts.iter().filter(|host| !failed.contains(&host.host.survey.name));
        let converged: Vec<_> = converged.filter_map(|host| host.applied.as_ref()).collect();
        let changed = converged.iter().filter(|applied| applied.changed > 0).count();
        let counts = [(changed, "changed"), (converged.len() - changed, "unchanged")].into_iter();
        let counts = counts.filter(|(count, _)| *count > 0).map(|(count, word)| format!("{count} {word}"));
        let totals = counts.chain(self.setbacks.counts()).collect::<Vec<_>>().join(", ");
        match &*some_of(self.hosts.iter().filter(|host| host.is_rolled_back()).map(PlannedHost::name)) {
            "" => totals,
            names => format!("{totals}; rolled back on {names}"),
        }
    }
}
