//! `mgmt plan --ssh` and `mgmt apply --ssh`: all hosts plan, the operator agrees, one host goes first, the rest follow.

mod operator;
mod rollout;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::folder::SiteFolder;
use mgmt_agent::deploy::messages::PlannedOutcome;
use mgmt_agent::prune::RemnantList;
use mgmt_base::control::mesh::JsonBytes;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_base::plural::some_of;
use mgmt_host::system::paths::normalize_path;
use mgmt_site::front_end::SourceCode;
use serde::Serialize;
use serde_json::Value;

use crate::cli::args::{ApplyArgs, GraphSourceArgs, HostDirArgs, OutputArgs, PlanArgs, SshRunArgs};
use crate::cli::deploy::grouped_plan_lines;
use crate::cli::graph::source::assemble_options;
use crate::cli::operate::dialog::{confirm, print_diff, print_line};
use crate::cli::print::ResultStyle;

use super::protocol::{SitePlan, SiteSender, Survey, WorkerRequest};
use super::report::print_records;
use super::{Access, Setback, SetbackKind, Setbacks, SurveyedHost, in_parallel, refuse_host_dir, survey_choice};
use rollout::{PlannedHost, host_options};

/// The hosts of one command.
struct SshRun {
    access: Access,
    hosts: Vec<PlannedHost>,
    setbacks: Setbacks,
    output: OutputArgs,
}

struct SentSite {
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
}

/// Whether a run holds the lock of its hosts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Plan,
    Apply,
}

pub(in crate::cli) fn plan(args: &PlanArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let site = read_site(&args.source, &args.host_dir, &args.remote)?;
    let mut options = graph_options(&args.source, args.no_autoedges);
    options.extend(part_options(&args.source)?);
    options.extend(args.no_guards.then(|| "--no-guards".to_owned()));
    let mut run = SshRun::plan(&site, &args.remote, &options, Purpose::Plan, args.output)?;
    if !args.output.is_data() {
        run.plan_lines().into_iter().try_for_each(print_line)?;
        if args.full_diff {
            run.print_diffs(style)?;
        }
    }
    run.print_records()?;
    let outcomes = || run.hosts.iter().flat_map(|host| &host.plan.summary.lines).map(|line| line.outcome);
    let fails = |outcome| matches!(outcome, PlannedOutcome::Fails | PlannedOutcome::Held);
    Ok(run.exit(args.detailed_exitcode, outcomes().any(fails), outcomes().any(|outcome| !fails(outcome))))
}

pub(in crate::cli) fn apply(args: &ApplyArgs) -> Result<Exit, Failure> {
    let common = &args.common;
    if common.noop || common.tmp_prefix || common.graphviz.is_some() {
        let message = "--ssh cannot be used with --noop, --tmp-prefix or --graphviz. `mgmt plan --ssh` changes nothing";
        return Err(Failure::new(Exit::Usage, message));
    }
    let site = read_site(&args.source, &args.host_dir, &args.remote)?;
    let mut options = graph_options(&args.source, common.no_autoedges);
    options.extend(part_options(&args.source)?);
    let mut run = SshRun::plan(&site, &args.remote, &options, Purpose::Apply, args.output)?;
    let lines = run.plan_lines();
    if !args.output.is_data() {
        lines.into_iter().try_for_each(print_line)?;
    } else if !args.yes && io::stdin().is_terminal() {
        lines.into_iter().for_each(|line| print_message(format_args!("{}\n", Escaped(&line))));
    }
    if let Some(first) = rollout::next_alone(&run.hosts, &BTreeSet::new()) {
        let first = &run.hosts[first].host.survey.name;
        confirm(&format!("Apply, {first} first? Nothing goes back by itself."), args.yes)?;
    }
    options.extend(common.sema.and_then(|count| count.0).map(|count| format!("--sema={count}")));
    options.extend(common.max_runtime.map(|time| format!("--max-runtime={}", time.as_secs_f64())));
    rollout::apply_all(&mut run.hosts, &run.access, &options, &mut run.setbacks)?;
    run.print_records()?;
    if !args.output.is_data() {
        let paused = run.hosts.iter().filter(|host| host.applied.as_ref().is_some_and(|applied| applied.paused > 0));
        let paused = Some(some_of(paused.map(|host| &host.host.survey.name))).filter(|names| !names.is_empty());
        let paused = paused.map(|names| format!("paused resources were left alone on {names}"));
        run.unplanned_lines()
            .into_iter()
            .chain(paused)
            .chain(run.setbacks.take_lines())
            .chain([run.totals()])
            .try_for_each(print_line)?;
    }
    let has_changed = run.hosts.iter().any(|host| host.applied.as_ref().is_some_and(|applied| applied.changed > 0));
    Ok(run.exit(common.detailed_exitcode, false, has_changed))
}

fn read_site(source: &GraphSourceArgs, host_dir: &HostDirArgs, remote: &SshRunArgs) -> Result<SentSite, Failure> {
    let usage = |message: &str| Err(Failure::new(Exit::Usage, message));
    let graph = source.resolve()?;
    let Some(path) = graph.file() else { return usage("--ssh needs a site: name its folder or its graph file") };
    if source.puppet.puppet.is_some() || SourceCode::is_at(path) {
        return usage("--ssh takes no Puppet code: convert it with `mgmt import`, or run it on the host");
    }
    refuse_host_dir(host_dir)?;
    let given =
        source.yaml_file.as_ref().or(source.file.as_ref()).or(source.graph.as_ref()).map_or(path, AsRef::as_ref);
    let folder = SiteFolder::read(given, remote.root.as_deref(), false)
        .map_err(|failure| Failure::new(failure.exit, failure.message.replacen("cannot deploy", "cannot send", 1)))?;
    if !folder.untracked.is_empty() {
        tracing::warn!("not sent, because git does not track them: {}", Escaped(&some_of(&folder.untracked)));
    }
    let checkout = path.canonicalize().map_err(|error| Failure::path("read", path, &error))?;
    Ok(SentSite { folder, checkout: checkout.display().to_string() })
}

/// The options that `plan` and `apply` share, for the hosts.
fn graph_options(source: &GraphSourceArgs, no_autoedges: bool) -> Vec<String> {
    let (site, flags) = (&source.site, [(source.strict, "--strict"), (no_autoedges, "--no-autoedges")]);
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned());
    flags
        .chain(site.set.iter().map(|(name, value)| format!("--set={name}={value}")))
        .chain(site.facts.label.iter().map(|(name, value)| format!("--label={name}={value}")))
        .chain(site.facts.host_key.iter().map(|path| format!("--host-key={}", path.display())))
        .collect()
}

/// `--only` and `--except` for the hosts, which know a file of the site only by its path within the site.
fn part_options(source: &GraphSourceArgs) -> Result<Vec<String>, Failure> {
    let site = normalize_path(&assemble_options(&source.resolve()?, "")?.directory);
    let within_site = |word: &str| {
        let path = normalize_path(&std::path::absolute(word).ok()?);
        Some(path.strip_prefix(&site).ok().filter(|_| path.exists())?.display().to_string())
    };
    let (words, mut options) = (&source.puppet.catalog, Vec::new());
    for (option, words) in [("--only", &words.only), ("--except", &words.except)] {
        for word in words {
            let file = within_site(word).filter(|_| word.contains('/'));
            options.push(format!("{option}={}", file.as_ref().unwrap_or(word)));
        }
    }
    Ok(options)
}

/// An agent would undo what the run changes, after the run has reported success.
fn check_unmanaged(survey: &Survey) -> Result<(), Setback> {
    let runs_graph =
        survey.agent.as_ref().filter(|agent| agent.graph.vertices > 0).map(|agent| agent.graph.file.clone());
    let has_graph = Some(some_of(&survey.graph_files)).filter(|files| survey.service.is_some() && !files.is_empty());
    match (
        survey.obeys.as_ref().filter(|_| survey.service.is_some() || survey.agent.is_some()),
        has_graph.or(runs_graph),
    ) {
        (Some(site), _) => {
            Err(format!("its service obeys the site {}: use `mgmt deploy`, or run `mgmt obey --none` there", site.name))
        }
        (None, Some(files)) => {
            Err(format!("its agent runs {files}, and would undo the changes: use `mgmt enroll` and `mgmt deploy`"))
        }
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
    }
    check_unmanaged(&host.survey)?;
    let mut stage = |wanted: BTreeSet<ContentHash>| {
        let encoded = |hash| Some((hash, JsonBytes::encode(folder.contents.get(&hash)?)));
        let contents = wanted.into_iter().filter_map(encoded).collect();
        host.worker.ask::<BTreeSet<ContentHash>>(&WorkerRequest::Stage { list: folder.list.clone(), contents })
    };
    let lacking = stage(BTreeSet::new())?;
    if !lacking.is_empty() && !stage(lacking)?.is_empty() {
        return Err(SetbackKind::Busy.because("its copy of the site has changed meanwhile: try again"));
    }
    let options = host_options(host, options);
    let sender = SiteSender { login: operator::operator_of(&host.target), checkout: checkout.clone() };
    Ok((host.worker.ask(&WorkerRequest::Plan { options, sender: sender.clone() })?, sender))
}

/// The warnings and notes about remnants, each with its title.
fn remarks(list: &RemnantList) -> Vec<(&'static str, String)> {
    let notes = list.notes_for("mgmt prune --ssh HOSTS").into_iter().map(|text| ("note", text));
    list.warnings().into_iter().map(|text| ("warning", text)).chain(notes).collect()
}

impl SshRun {
    fn plan(
        site: &SentSite,
        args: &SshRunArgs,
        options: &[String],
        purpose: Purpose,
        output: OutputArgs,
    ) -> Result<Self, Failure> {
        let (access, surveyed, mut setbacks) = survey_choice(&args.choice)?;
        let (mut hosts, mut warnings) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (plan, host) in in_parallel(surveyed, |mut host| (plan_host(&mut host, site, options, purpose), host)) {
            match plan {
                Ok((plan, sender)) => hosts.push(PlannedHost { host, sender, plan, applied: None }),
                Err(setback) => setbacks.add(&host.survey.name, setback),
            }
        }
        for PlannedHost { host, plan, .. } in &hosts {
            plan.warnings.iter().for_each(|warning| warnings.entry(warning).or_default().push(&host.survey.name));
        }
        for (warning, names) in warnings {
            tracing::warn!("{} (on {})", Escaped(warning), some_of(names));
        }
        Ok(Self { access, hosts, setbacks, output })
    }

    fn plan_lines(&mut self) -> Vec<String> {
        let plans = self.hosts.iter().map(|host| (host.host.survey.name.clone(), host.plan.summary.clone())).collect();
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for PlannedHost { host, plan, .. } in &self.hosts {
            plan.part.iter().for_each(|part| parts.entry(part.to_string()).or_default().push(&host.survey.name));
        }
        let parts = parts.into_iter().map(|(part, names)| format!("partial on {}: {part}", some_of(names))).collect();
        [
            grouped_plan_lines(&plans),
            parts,
            self.remnant_lines(|host| remarks(&host.plan.remnants)),
            self.setbacks.take_lines(),
        ]
        .concat()
    }

    /// Hosts with equal remarks share their lines.
    fn remnant_lines(&self, remarks_of: impl Fn(&PlannedHost) -> Vec<(&'static str, String)>) -> Vec<String> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        self.hosts.iter().for_each(|host| groups.entry(remarks_of(host)).or_default().push(&host.host.survey.name));
        let lines = groups.iter().flat_map(|(remarks, names)| {
            remarks.iter().map(move |(title, text)| format!("{title} on {}: {text}", some_of(names)))
        });
        lines.collect()
    }

    /// One line for each repair and each remnant that the plan of its host did not show.
    fn unplanned_lines(&self) -> Vec<String> {
        let lines = self.hosts.iter().flat_map(|PlannedHost { host, plan, applied, .. }| {
            let repairs = applied.iter().flat_map(|applied| &applied.repairs);
            let unplanned = repairs.filter(|(resource, _)| !plan.pending.contains(resource));
            unplanned.map(|(_, repair)| format!("{}, beyond its plan: {repair}", host.survey.name))
        });
        let remnants = self.remnant_lines(|host| {
            let planned = remarks(&host.plan.remnants);
            host.applied.iter().flat_map(|it| remarks(&it.remnants)).filter(|it| !planned.contains(it)).collect()
        });
        lines.chain(remnants).collect()
    }

    /// Each difference once, with the hosts that have it.
    fn print_diffs(&self, style: ResultStyle) -> Result<(), Failure> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for PlannedHost { host, plan, .. } in &self.hosts {
            plan.diffs.iter().for_each(|diff| groups.entry(diff).or_default().push(&host.survey.name));
        }
        for ((resource, diff), names) in groups {
            print_line(format!("{resource} on {}:", some_of(names)))?;
            let escaped =
                |line: &str| line.split('\t').map(|part| Escaped(part).to_string()).collect::<Vec<_>>().join("\t");
            print_diff(&diff.lines().map(|line| escaped(line) + "\n").collect::<String>(), style)?;
        }
        Ok(())
    }

    fn print_records(&self) -> Result<(), Failure> {
        let mut records = BTreeMap::new();
        for PlannedHost { host, plan, applied, .. } in self.hosts.iter().filter(|_| self.output.is_data()) {
            let result = match applied {
                Some(applied) if applied.changed > 0 => "changed",
                None if plan.summary.resources(PlannedOutcome::Fails).next().is_some() => "would-fail",
                None if plan.summary.changes > 0 => "would-change",
                _ => "unchanged",
            };
            let (host, apply) = (&host.survey.name, applied.as_ref().map(|applied| &applied.record));
            records.insert(
                host,
                HostRecord { host, result: result.to_owned(), why: None, plan: Some(&plan.record), apply },
            );
        }
        for (host, setback) in self.setbacks.iter().filter(|_| self.output.is_data()) {
            let empty = HostRecord { host, result: String::new(), why: None, plan: None, apply: None };
            let record = records.entry(host).or_insert(empty);
            (record.result, record.why) = (setback.kind.words().replace(' ', "-"), Some(setback.why.as_str()));
        }
        print_records(records.into_values(), self.output)
    }

    fn totals(&self) -> String {
        let failed: BTreeSet<_> = self.setbacks.iter().map(|(name, _)| name).collect();
        let converged = self.hosts.iter().filter(|host| !failed.contains(&host.host.survey.name));
        let converged: Vec<_> = converged.filter_map(|host| host.applied.as_ref()).collect();
        let changed = converged.iter().filter(|applied| applied.changed > 0).count();
        let counts = [(changed, "changed"), (converged.len() - changed, "unchanged")].into_iter();
        let counts = counts.filter(|(count, _)| *count > 0).map(|(count, word)| format!("{count} {word}"));
        counts.chain(self.setbacks.counts()).collect::<Vec<_>>().join(", ")
    }

    fn exit(&self, is_detailed: bool, would_fail: bool, has_changes: bool) -> Exit {
        match self.setbacks.exit() {
            Exit::Graph => Exit::Graph,
            exit if is_detailed => Exit::from_result(would_fail || exit != Exit::Done, has_changes, true),
            exit => exit,
        }
    }
}
