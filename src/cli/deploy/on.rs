//! `mgmt on`: one question to many hosts. Equal answers are shown once.

use std::collections::BTreeMap;

use clap::Parser as _;
use mgmt_agent::action::history::HistoryQuery;
use mgmt_agent::action::pauses::{PausesBegun, PausesEnded};
use mgmt_agent::action::{HostAction, Permission};
use mgmt_agent::deploy::messages::{BriefStatus, FleetAnswer, FleetQuestion, HostPlan, RecheckAnswer};
use mgmt_agent::deploy::signed::command::OperatorAction;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::control::members::ResourceProblem;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use mgmt_base::release::OutdatedHost;
use mgmt_base::time::{rfc3339, time_after};
use mgmt_base::verdict::{Consumer, Grade, ResourceFacts};
use mgmt_base::wording::state_label;
use mgmt_fleet::actions::history::{self, FleetHistory};
use mgmt_fleet::actions::hosts::{ActionOutcome, RemoteHosts};
use mgmt_fleet::actions::{accept, prune};
use mgmt_fleet::advice::remote_form;
use mgmt_fleet::deploy::asking::{ask_hosts, no_host_matches};
use mgmt_fleet::deploy::link::AgentLink;
use mgmt_fleet::deploy::plan::show_running;
use mgmt_fleet::deploy::session::SiteSession;
use mgmt_fleet::plan_text::Extent;
use mgmt_fleet::reach::{AgentReach, Subject};
use serde::Deserialize as _;
use serde_json::Value;

use crate::cli::args::{OnArgs, OnQuestion, OnQuestionArgs, OperatorArgs};
use crate::cli::console::StandardStreams;
use crate::cli::operate::dialog::print_line;
use crate::cli::print;

/// The events of each host that `events` shows without options.
const RECENT_EVENTS: usize = 20;

pub(in crate::cli) fn run(args: &OnArgs, style: print::ResultStyle) -> Result<Exit, Failure> {
    let OnQuestionArgs { verb, json } = match OnQuestionArgs::try_parse_from(&args.question) {
        Ok(parsed) => parsed,
        Err(mut error) => {
            crate::cli::advice::improve_question(&mut error);
            return error
                .print()
                .map(|()| if error.use_stderr() { Exit::Usage } else { Exit::Done })
                .map_err(|error| Failure::output(&error));
        }
    };
    let is_data = json || args.json;
    let console = StandardStreams { output: print::OutputArgs { json: is_data, format: None }, style };
    if let Some((answers, exit)) = run_dialog(args, &verb, &console)? {
        return console.answer_records(&answers).map(|()| exit);
    }
    let (link, question) = prepare(args, &verb)?;
    let (mut answered, mut has_failed) = (0, false);
    ask_hosts(&link, &question, None, args.wait, |mut answers| {
        answered += answers.len();
        if matches!(verb, OnQuestion::Status | OnQuestion::Recheck) {
            answers.iter_mut().for_each(|(host, answer)| reject_outdated_status(host, answer));
        }
        has_failed |= answers.values().any(|answer| !matches!(answer, FleetAnswer::Answer(_)));
        has_failed |= matches!(verb, OnQuestion::Recheck) && answers.values().any(is_failed_recheck);
        if is_data {
            return console.answer_records(&answers);
        } else if let OnQuestion::Plan { full_diff } = verb {
            show_running(&mut answers, Extent::of(full_diff), &console)?;
        }
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        answers.into_iter().for_each(|(host, answer)| {
            groups.entry((!matches!(answer, FleetAnswer::Answer(_)), describe(&verb, &answer))).or_default().push(host)
        });
        groups.into_iter().try_for_each(|((_, lines), hosts)| match verb {
            OnQuestion::Status | OnQuestion::Recheck => print_group(&hosts, &with_remote_advice(&hosts, &lines)),
            _ => print_group(&hosts, &lines),
        })
    })?;
    if answered == 0 {
        return Err(no_host_matches(&args.hosts));
    }
    Ok(if has_failed { Exit::Failed } else { Exit::Done })
}

/// Runs a verb that takes several questions. `None` for the others, whose answers are shown as they arrive.
fn run_dialog(args: &OnArgs, verb: &OnQuestion, console: &StandardStreams) -> Result<Option<ActionOutcome>, Failure> {
    let hosts = |permission| RemoteHosts::in_mesh(&args.operator, &args.hosts, args.wait, permission);
    let outcome = match verb {
        OnQuestion::Prune(choice) => prune::run(hosts(Permission::Order)?, choice, console)?,
        OnQuestion::Resume { targets, accept: true, yes } => {
            let targets = targets.iter().map(|target| remote_target(target)).collect::<Result<Vec<_>, _>>()?;
            accept::run(hosts(Permission::Deploy)?, &targets, *yes, console)?
        }
        OnQuestion::Confirm { targets, yes } => {
            let targets = targets.iter().map(|target| remote_target(target)).collect::<Result<Vec<_>, _>>()?;
            accept::run_confirm(hosts(Permission::Deploy)?, &targets, *yes, console)?
        }
        OnQuestion::Who { target } => {
            let target = remote_target(target)?;
            history::who(hosts(Permission::Admin)?, &target, console)?
        }
        OnQuestion::Events { since, resource, last } => {
            let target = resource.as_deref().map_or(Ok(ResourceSelector::Everything), remote_target)?;
            let last = last.or((since.is_none() && resource.is_none()).then_some(RECENT_EVENTS));
            let query = HistoryQuery { target, since: since.map(rfc3339), before: None, last };
            let history = FleetHistory::read(hosts(Permission::Admin)?, &query, console)?;
            history.show(console)?;
            history.outcome()
        }
        _ => return Ok(None),
    };
    Ok(Some(outcome))
}

/// A relative path would depend on the directory of this machine.
fn remote_target(target: &str) -> Result<ResourceSelector, Failure> {
    match ResourceSelector::parse(target).map_err(|why| Failure::new(Exit::Usage, why))? {
        ResourceSelector::Path(_) if !target.starts_with('/') => {
            Err(Failure::new(Exit::Usage, format!("{target:?} is neither kind[name], a pattern nor an absolute path")))
        }
        selector => Ok(selector),
    }
}

/// A host of an unsupported release may call itself OK, so its status is replaced with the advice to upgrade.
fn reject_outdated_status(host: &str, answer: &mut FleetAnswer) {
    if let FleetAnswer::Answer(value) = answer
        && let Ok(status) = BriefStatus::deserialize(&*value)
        && let Some(outdated) = OutdatedHost::parse(host, &status.version)
    {
        *answer = FleetAnswer::Refused(outdated.to_string());
    }
}

fn is_failed_recheck(answer: &FleetAnswer) -> bool {
    matches!(answer, FleetAnswer::Answer(value) if RecheckAnswer::deserialize(value).ok().is_none_or(|it| it.failed))
}

fn prepare(args: &OnArgs, verb: &OnQuestion) -> Result<(AgentLink, FleetQuestion), Failure> {
    let checked =
        |targets: &[String]| targets.iter().try_for_each(|it| remote_target(it).map(drop)).map(|()| targets.to_vec());
    let OperatorArgs { via, host_dir, .. } = &args.operator;
    let link = || AgentReach::find(via, host_dir, via.site.as_deref(), Subject::Site).map(AgentLink);
    let action = match verb {
        OnQuestion::Status => return Ok((link()?, FleetQuestion::Status(args.hosts.clone()))),
        OnQuestion::Facts { name } => {
            return Ok((link()?, FleetQuestion::Facts(args.hosts.clone(), name.clone())));
        }
        OnQuestion::Confirm { .. } | OnQuestion::Prune(_) | OnQuestion::Events { .. } | OnQuestion::Who { .. } => {
            unreachable!("it has a dialog of its own")
        }
        OnQuestion::Plan { .. } => OperatorAction::plan(None, true),
        OnQuestion::Pause { targets, terms } => HostAction::Pause {
            targets: checked(targets)?,
            length_ms: u64::try_from(terms.length.as_millis()).unwrap_or(u64::MAX),
            message: terms.message.clone(),
        }
        .into(),
        OnQuestion::Resume { targets, .. } => HostAction::Resume { targets: checked(targets)? }.into(),
        OnQuestion::Recheck => HostAction::Recheck.into(),
    };
    let mut session = SiteSession::open(&args.operator, None)?;
    session.check_selector(&args.hosts)?;
    let command = session.sign_command(args.hosts.clone(), action)?;
    Ok((session.link, FleetQuestion::Command(command)))
}

fn with_remote_advice(hosts: &[String], lines: &[String]) -> Vec<String> {
    let names: Vec<_> = hosts.iter().map(String::as_str).collect();
    lines.iter().map(|line| remote_form(line, &names)).collect()
}

fn print_group(hosts: &[String], lines: &[String]) -> Result<(), Failure> {
    let first = lines.first().map_or("", String::as_str);
    match hosts {
        _ if first.is_empty() => print_line(format!("no answer: {}", hosts.join(", "))),
        [host] => print_line(format!("{host}: {first}")),
        _ => print_line(format!("{} ({}): {first}", counted(hosts.len() as u64, "host"), some_of(hosts))),
    }?;
    lines.iter().skip(1).try_for_each(|line| print_line(format!("  {line}")))
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The lines of an answer; none for a silent host.
fn describe(verb: &OnQuestion, answer: &FleetAnswer) -> Vec<String> {
    let value = match answer {
        FleetAnswer::Answer(value) => value,
        FleetAnswer::Refused(why) => return vec![format!("refused: {why}")],
        FleetAnswer::Pending if matches!(verb, OnQuestion::Recheck) => {
            return vec!["still working: the recheck continues, and `mgmt status` will show the result".to_owned()];
        }
        FleetAnswer::Silent(_) | FleetAnswer::Pending | FleetAnswer::NotMeant => return Vec::new(),
    };
    let lines = match verb {
        OnQuestion::Status => BriefStatus::deserialize(value).map(status_lines),
        // A plan that can be parsed has been shown already.
        OnQuestion::Plan { .. } => HostPlan::deserialize(value).map(|_| Vec::new()),
        OnQuestion::Confirm { .. } | OnQuestion::Prune(_) | OnQuestion::Events { .. } | OnQuestion::Who { .. } => {
            unreachable!("it has a dialog of its own")
        }
        OnQuestion::Recheck => RecheckAnswer::deserialize(value).map(|answer| status_lines(answer.status)),
        OnQuestion::Facts { name } => Ok(fact_lines(name.as_deref(), value)),
        OnQuestion::Pause { terms, .. } => PausesBegun::deserialize(value).map(|PausesBegun { paused, kept, by }| {
            let summary = match paused.is_empty() {
                true => "no new pause".to_owned(),
                false => format!("paused until {} by {by}: {}", time_after(terms.length), paused.join(", ")),
            };
            pause_lines(summary, &kept)
        }),
        OnQuestion::Resume { .. } => PausesEnded::deserialize(value).map(|PausesEnded { resumed, kept }| {
            let summary = if resumed.is_empty() {
                "no such pause".to_owned()
            } else {
                format!("resumed: {}", resumed.join(", "))
            };
            pause_lines(summary, &kept)
        }),
    };
    lines.unwrap_or_else(|_| vec!["cannot parse the host's response".to_owned()])
}

fn fact_lines(name: Option<&str>, value: &Value) -> Vec<String> {
    match value.as_object() {
        Some(facts) => [name.unwrap_or("facts").to_owned()]
            .into_iter()
            .chain(facts.iter().map(|(name, fact)| format!("{name}: {}", text(fact))))
            .collect(),
        None => vec![Some(text(value)).filter(|text| !text.is_empty()).unwrap_or_else(|| "(empty)".to_owned())],
    }
}

fn pause_lines(summary: String, kept: &[String]) -> Vec<String> {
    let kept =
        kept.iter().map(|pause| format!("local pause left unchanged: {pause}. To end it, run `mgmt resume TARGET`"));
    [summary].into_iter().chain(kept).collect()
}

fn status_lines(status: BriefStatus) -> Vec<String> {
    let is_wrong = |it: &ResourceProblem| ResourceFacts::of_standing(&it.standing).grade(Consumer::Run) > Grade::Note;
    let state = match status.converged {
        _ if status.problems.iter().any(is_wrong) || status.error.is_some() => "not converged",
        true => "converged",
        false => "working",
    };
    let version = status.deployed.map_or(String::new(), |number| format!(", version {number}"));
    let summary = format!("{state}, {}{version}, mgmt {}", counted(status.resources, "resource"), status.version);
    let (summary, reasons) = (format!("{summary}; health {}", status.health.grade), status.health.lines());
    let problems = status.problems.iter().map(|ResourceProblem { resource, standing, fault }| {
        format!("{} {resource}: {}", state_label(standing), fault.as_deref().unwrap_or("-"))
    });
    let more = (status.more_problems > 0).then(|| format!("and {} more", status.more_problems));
    let pauses = status.pauses.iter().map(|pause| format!("paused by {}: {}", pause.by, pause.target));
    [summary].into_iter().chain(reasons).chain(problems).chain(more).chain(pauses).collect()
}
