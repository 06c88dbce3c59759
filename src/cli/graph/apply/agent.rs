//! `mgmt apply SITE --agent`: copies a site, plans the copy, hands it to the agent, and prints what the agent does.

mod session;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use mgmt_agent::handover::copy::SiteOrigin;
use mgmt_agent::handover::{CopyDestination, HandoverReply, ResultWait};
use mgmt_agent::plan::PlanAnswer;
use mgmt_agent::progress::ProgressLine;
use mgmt_agent::prune::{PruneOptions, RemnantList};
use mgmt_agent::run_result::{ResourceResult, RunEnding, RunResult};
use mgmt_agent::settings::EventListener;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::event_log::EventRecord;
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::wording::EventKind;
use mgmt_engine::report::VertexState;
use mgmt_fleet::caller::{local_operator, operator_name};
use mgmt_fleet::options::{SshChoiceArgs, SshRunArgs};
use mgmt_fleet::ssh::worker::commands::Applier;
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::kind::DependencyKey;
use mgmt_site::assemble::AssembledGraph;
use mgmt_site::front_end::SourceCode;
use serde::Serialize;
use tokio::time::Instant;

use super::{ApplyRecord, ApplyReport, print_events};
use crate::cli::args::{ApplyArgs, GraphSourceArgs, PlanArgs};
use crate::cli::graph::plan;
use crate::cli::operate::dialog::{asks, confirm};
use crate::cli::print::{Colour, ResultStyle, versioned};
use session::HandoverSession;

/// What `--json` prints.
#[derive(Serialize)]
struct HandoverRecord<'a> {
    #[serde(flatten)]
    apply: ApplyRecord<'a>,
    /// The agent's copy.
    site: &'a Path,
    plan: serde_json::Value,
}

/// The plan of a copy, with the paths that the copy has after the handover.
struct CopyPlan {
    text: String,
    record: serde_json::Value,
    has_changes: bool,
    remnants: RemnantList,
}

/// What the agent has done with a site.
struct AgentWork {
    result: RunResult,
    events: Vec<EventRecord>,
    /// See [`HandoverReply::Finished`].
    obstacles: Vec<String>,
}

/// # Errors
/// The site was not handed over, or the agent went away.
pub(in crate::cli) fn run(args: &ApplyArgs, progress: ProgressLine, style: ResultStyle) -> Result<Exit, Failure> {
    let origin = SiteOrigin::find(&site_graph(args)?, args.remote.root.as_deref())?;
    let wait = ResultWait { by: operator_name(), limit: args.common.max_runtime };
    let offer = origin.offer(local_operator()).map_err(|problems| {
        print_message(problems.labelled());
        with_old_site(invalid_site())
    })?;
    let (mut session, destination) = HandoverSession::open(&args.host_dir, &offer, wait)?;
    origin.copy_to(&destination).map_err(with_old_site)?;
    let plan = plan_copy(args, &origin, &destination, style).map_err(with_old_site)?;
    if !args.output.is_data() {
        Failure::unless_closed(std::io::stdout().write_all(plan.text.as_bytes()))?;
    } else if plan.has_changes && asks(args.yes) {
        print_message(&plan.text);
    }
    if plan.has_changes {
        confirm("Apply these changes?", args.yes)?;
    }
    let print_event = (!args.output.is_data()).then(|| print_events(progress, style));
    let AgentWork { mut result, events, obstacles } = hand_over(&mut session, print_event)?;
    let texts = |list: &RemnantList| list.records.iter().map(ToString::to_string).collect::<Vec<_>>();
    if !args.output.is_data() && events.is_empty() && texts(&result.remnants) == texts(&plan.remnants) {
        // The plan has listed them in the lines just above.
        result.remnants.records.clear();
    }
    let report = ApplyReport { result: &result, part: None, events: &events, age: None, agent: None };
    Failure::unless_closed(if args.output.is_data() {
        obstacles.iter().for_each(|text| tracing::warn!("{}", Escaped(text)));
        let record = HandoverRecord { apply: report.record(), site: &destination.site, plan: plan.record };
        args.output.write(&versioned(record), &mut std::io::stdout())
    } else {
        let line = |text: &String| style.line(Colour::Red, "! ", &Escaped(text).to_string());
        write!(std::io::stdout(), "{}", obstacles.iter().map(line).collect::<String>())
            .and_then(|()| report.print(style))
    })?;
    Ok(exit_code(&result, args.common.detailed_exitcode))
}

/// Makes the agent switch to the copy, and waits until it has nothing left to do.
fn hand_over(session: &mut HandoverSession, print_event: Option<EventListener>) -> Result<AgentWork, Failure> {
    let start = Instant::now();
    let kept = session.hand_over().map_err(|failure| match failure.exit {
        Exit::Unavailable => failure,
        _ => with_old_site(failure),
    })?;
    if let Some(kept) = kept {
        let kept = Escaped(&kept.to_string_lossy()).to_string();
        print_message(format_args!("note: the previous site was moved to {kept}; delete it if you do not need it\n"));
    }
    let mut events = Vec::new();
    // The switch checks a file more than once, and each check reports what it does not repair.
    let mut reported = BTreeSet::new();
    let mut is_new = |event: &EventRecord| {
        !matches!(event.event, EventKind::WouldChange | EventKind::Failed)
            || reported.insert((event.resource.clone(), event.drift.clone(), event.text.clone()))
    };
    loop {
        match session.next_report()? {
            HandoverReply::Finished { mut result, obstacles } => {
                result.duration = start.elapsed();
                count_only_these_changes(&mut result.resources, &events);
                return Ok(AgentWork { result, events, obstacles });
            }
            HandoverReply::Event(event) if is_new(&event) => {
                print_event.iter().for_each(|print| print(&event));
                events.push(event);
            }
            HandoverReply::Working(text) if !text.is_empty() => {
                print_message(format_args!("still running: {}\n", Escaped(&text)));
            }
            _ => {}
        }
    }
}

fn invalid_site() -> Failure {
    Failure::new(Exit::Graph, "the site is not valid")
}

fn with_old_site(failure: Failure) -> Failure {
    failure.with_hint("The agent keeps its current graph")
}

/// The graph that the arguments name, unless they ask for something that the agent would forget.
fn site_graph(args: &ApplyArgs) -> Result<PathBuf, Failure> {
    const IN_SETTINGS: &str = "set it in /etc/mgmt/agent.yaml (`mgmt explain settings`)";
    const WHOLE_SITE: &str = "the agent always applies the whole site. To preview a part, use `mgmt plan`";
    const WITHOUT_AGENT: &str = "omit it, or apply the site once without --agent";
    let (common, site, catalog) = (&args.common, &args.source.site, &args.source.puppet.catalog);
    let options = [
        (!site.set.is_empty(), "--set", "put the value into the site"),
        (!site.facts.label.is_empty(), "--label", IN_SETTINGS),
        (site.facts.host_key.is_some(), "--host-key", "the agent decrypts secrets with its own host key"),
        (!catalog.only.is_empty(), "--only", WHOLE_SITE),
        (!catalog.except.is_empty(), "--except", WHOLE_SITE),
        (!catalog.modulepath.is_empty(), "--modulepath", IN_SETTINGS),
        (!catalog.collect_from.is_empty(), "--collect-from", IN_SETTINGS),
        (common.noop, "--noop", "for a dry run, use `mgmt plan`, or set `noop: true` in /etc/mgmt/agent.yaml"),
        (common.no_autoedges, "--no-autoedges", "set `meta: {autoedge: false}` on the resources"),
        (common.sema.is_some(), "--sema", "set `meta: {sema: [NAME]}` on the resources"),
        (common.tmp_prefix || common.allow_tmp_prefix, "--tmp-prefix", WITHOUT_AGENT),
        (common.graphviz.is_some(), "--graphviz", "draw the graph with `mgmt graph`"),
    ];
    let usage = |message: String| Err(Failure::new(Exit::Usage, message));
    if let Some((_, option, remedy)) = options.into_iter().find(|(is_given, ..)| *is_given) {
        return usage(format!("{option} cannot be used with --agent, because the agent would not keep it: {remedy}"));
    }
    let needs_site = || usage("--agent needs a site: specify its directory or graph file".to_owned());
    let source = &args.source;
    if source.graph.is_none() && source.file.is_none() && source.puppet.puppet.is_none() {
        return needs_site();
    }
    match source.resolve()?.file().filter(|path| path.as_os_str() != "-") {
        Some(path) if source.puppet.puppet.is_some() || SourceCode::is_at(path) => {
            usage("--agent does not copy Puppet code: set `graph` to its path in /etc/mgmt/agent.yaml".to_owned())
        }
        Some(path) => Ok(path.to_owned()),
        None => needs_site(),
    }
}

fn plan_copy(
    args: &ApplyArgs,
    origin: &SiteOrigin,
    destination: &CopyDestination,
    style: ResultStyle,
) -> Result<CopyPlan, Failure> {
    let [copy, site] = [&destination.copy, &destination.site].map(|path| normalize_path(path).display().to_string());
    let graph = Path::new(&copy).join(origin.relative_graph()).display().to_string();
    let plan_args = PlanArgs {
        source: GraphSourceArgs { graph: Some(graph), yaml_file: None, file: None, ..args.source.clone() },
        host_dir: HostDirArgs { hostname: Some(destination.hostname.clone()), prefix: args.host_dir.prefix.clone() },
        no_guards: false,
        no_autoedges: false,
        full_diff: false,
        detailed_exitcode: false,
        output: args.output,
        remote: SshRunArgs { choice: SshChoiceArgs::default(), root: None },
        later_move: Some([copy.clone(), site.clone()]),
    };
    let pruning = PruneOptions {
        operator: local_operator(),
        applied_as: Some(Path::new(&site).join(origin.relative_graph())),
        ..PruneOptions::default()
    };
    let inspect = |assembled: &AssembledGraph| {
        // The author corrects the original, not the copy.
        print_message(assembled.problems.labelled().replace(&copy, &origin.top.to_string_lossy()));
        match paths_beside(Path::new(&copy), assembled, &origin.top).as_slice() {
            [] => Ok(()),
            paths => Err(origin.needs_root(paths)),
        }
    };
    let plan = plan::make(&plan_args, pruning, Applier::Agent, inspect)?;
    let plan = plan.ok_or_else(invalid_site)?;
    let mut text = Vec::new();
    let summary = plan::print(&mut text, &plan, &plan_args, style).map_err(|error| Failure::output(&error))?;
    let text = String::from_utf8_lossy(&text).replace(&copy, &site);
    Ok(CopyPlan {
        text: format!("{text}{summary}\n"),
        record: with_replaced_text(plan.to_json(), &copy, &site),
        has_changes: plan.plan.results.iter().any(|result| result.answer() != PlanAnswer::Ok),
        remnants: plan.remnants,
    })
}

/// The paths that a graph reaches through `..` from its copy, as they are from its original in `top`.
fn paths_beside(copy: &Path, assembled: &AssembledGraph, top: &Path) -> Vec<PathBuf> {
    let Some((scratch, above)) = copy.parent().zip(top.parent()) else { return Vec::new() };
    let wanted = assembled.relations.iter().flat_map(|it| &it.wants).filter_map(|key| match key {
        DependencyKey::Path(path) | DependencyKey::NearestParent(path) => Some(path),
        _ => None,
    });
    let outside = wanted.filter(|path| !path.starts_with(copy)).filter_map(|path| path.strip_prefix(scratch).ok());
    outside.map(|path| above.join(path)).collect::<BTreeSet<_>>().into_iter().collect()
}

fn with_replaced_text(value: serde_json::Value, old: &str, new: &str) -> serde_json::Value {
    use serde_json::Value;
    match value {
        Value::String(text) => text.replace(old, new).into(),
        Value::Array(items) => items.into_iter().map(|item| with_replaced_text(item, old, new)).collect(),
        Value::Object(map) => map.into_iter().map(|(key, item)| (key, with_replaced_text(item, old, new))).collect(),
        other => other,
    }
}

/// To the agent, a resource counts as changed since its first repair, and a finished removal is no resource.
fn count_only_these_changes(resources: &mut Vec<ResourceResult>, events: &[EventRecord]) {
    let repairs = events.iter().filter(|event| matches!(event.event, EventKind::Changed | EventKind::Refreshed));
    let mut changed: BTreeSet<_> = repairs.map(|event| &event.resource).collect();
    let [clean_word, changed_word] = [VertexState::Clean, VertexState::Changed].map(VertexState::word);
    for resource in resources.iter_mut() {
        let has_changed = changed.remove(&resource.resource);
        if [clean_word, changed_word].contains(&&*resource.standing) {
            resource.standing = if has_changed { changed_word } else { clean_word }.to_owned();
        }
    }
    resources.extend(changed.into_iter().map(|resource| ResourceResult {
        resource: resource.clone(),
        standing: changed_word.to_owned(),
        reason: None,
        fault: None,
    }));
}

fn exit_code(result: &RunResult, is_detailed: bool) -> Exit {
    if result.ending == RunEnding::TimedOut {
        print_message("The agent continues with the new site. `mgmt status` shows its progress.\n");
        return Exit::TimedOut;
    }
    let has_changes = result.count(&[VertexState::Changed, VertexState::WouldChange]) > 0;
    Exit::from_result(!result.is_success(), has_changes, is_detailed)
}
