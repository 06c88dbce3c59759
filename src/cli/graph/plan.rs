//! `mgmt plan`: shows what would change, without changing anything.

use std::collections::BTreeMap;
use std::io::Write;

use mgmt_agent::kinds::KINDS;
use mgmt_agent::kinds::per_boot::BootRecords;
use mgmt_agent::plan::{EarlierRuns, PlanAnswer, PlannedResult, plan_graph};
use mgmt_agent::prune::{self, LedgerFile, PruneOptions, RemnantList, RemnantRecord, Runner};
use mgmt_agent::run::pending_refreshes::{PendingRefreshFile, RefreshOwner};
use mgmt_agent::service::index::HostIndex;
use mgmt_agent::service::pauses::{HostPause, PauseFile, paused_vertices};
use mgmt_agent::service::unfinished::UnfinishedFile;
use mgmt_agent::service_view::ServiceView;
use mgmt_agent::settings::GraphSource;
use mgmt_agent::upgrade::mended_rules::planned_inheritance;
use mgmt_base::diagnostic::{Escaped, Printable};
use mgmt_base::diff::{DIFF_LINES_MAX, format_diff};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_base::wording::describe_planned;
use mgmt_fleet::caller::local_operator;
use mgmt_resources::remnants::is_removal;
use serde::Serialize;

use mgmt_engine::Graph;
use mgmt_fleet::ssh::protocol::FutureMember;
use mgmt_site::assemble::{self, AssembledGraph, PartSummary};

use crate::cli::args;
use crate::cli::graph::source::{self, ExportsAgeRecord, KnownExportsAge};
use crate::cli::graph::{problems, source_code};
use crate::cli::print::{Colour, ResultStyle, versioned};

/// Runs `mgmt plan`.
///
/// # Errors
/// The graph is wrong, or output cannot be written.
pub fn run(args: &args::PlanArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let print_problems = |assembled: &AssembledGraph| {
        problems::print_problems(&assembled.problems);
        Ok(())
    };
    let given = PruneOptions { operator: local_operator(), ..PruneOptions::default() };
    let Some(plan) = make(args, given, None, print_problems)? else { return Ok(Exit::Graph) };
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let result = if args.output.is_data() {
        args.output.write(&plan.to_json(), &mut out)
    } else {
        print(&mut out, &plan, args, style)
    };
    Failure::unless_closed(result.and_then(|()| out.flush()))?;
    let is_pending = |result: &PlannedResult| matches!(result.answer(), PlanAnswer::WouldChange | PlanAnswer::Unknown);
    let failing = plan.results.iter().any(|result| result.answer() == PlanAnswer::WouldFail);
    Ok(if args.detailed_exitcode {
        Exit::from_result(failing, plan.results.iter().any(is_pending), true)
    } else {
        Exit::Done
    })
}

/// A graph, and what would happen to each of its vertices.
pub(in crate::cli) struct GraphPlan {
    pub(in crate::cli) graph: Graph,
    pub(in crate::cli) results: Vec<PlannedResult>,
    pub(in crate::cli) warnings: Vec<String>,
    pub(in crate::cli) part: Option<PartSummary>,
    pub(in crate::cli) remnants: RemnantList,
    age: ExportsAge,
}

impl GraphPlan {
    /// What `--json` prints.
    pub(in crate::cli) fn to_json(&self) -> serde_json::Value {
        versioned(record(self))
    }
}

/// `None` if the graph has errors. `inspect` sees it before any guard runs. A copy of the graph owes its refreshes
/// under the path of [`PruneOptions::applied_as`].
pub(in crate::cli) fn make(
    args: &args::PlanArgs,
    given: PruneOptions,
    member: Option<&FutureMember>,
    inspect: impl FnOnce(&AssembledGraph) -> Result<(), Failure>,
) -> Result<Option<GraphPlan>, Failure> {
    let service = ServiceView::find(&args.host_dir)?;
    let mut source = args.source.resolve_or_service(&service)?;
    let host_dir = HostDir::from_args(&args.host_dir)?;
    let mut options = read_options(args, &source, &host_dir, &service, member)?;
    let (known_exports, age) = source::load_known_exports(&host_dir, &args.host_dir)?;
    let known_exports = member.map_or(known_exports, FutureMember::known_exports);
    let host = planned_host(&source, &host_dir, &service)?;
    let code = (args.source.puppet.puppet.is_some(), args.host_dir.hostname.as_deref());
    let _catalog = source_code::compile_for_now(&mut source, &mut options, code, &known_exports, &host)?;
    let path =
        source.file().ok_or_else(|| Failure::new(Exit::Usage, "an empty graph has no plan: specify a graph file"))?;
    let mut site = assemble::GraphSite::open(path);
    let mut assembled = assemble::assemble(&mut site, &options, &known_exports, KINDS, &host);
    source::warn_of_writers(&site);
    if let Some(graph) = &assembled.graph {
        host.safety.inherited.add(planned_inheritance(&host_dir.path(), &site, graph));
    }
    let given = PruneOptions { runner: member.map_or(Runner::Preview, |_| Runner::Service), ..given };
    let remnants =
        prune::plan(&LedgerFile::in_directory(&host_dir.path()), &mut assembled, (&site, &options), &host, &given)?;
    drop(site);
    inspect(&assembled)?;
    let age = KnownExportsAge::describe(age, &assembled.exchange);
    let Some(whole) = assembled.graph else { return Ok(None) };
    let graph = assembled.part.as_ref().map_or_else(|| whole.clone(), |part| part.cut_from(&whole));
    crate::cli::graph::run::prepare_process()?;
    let runtime = mgmt_agent::run::runtime()?;
    let owner =
        RefreshOwner::new(assembled.declares_name.then(|| graph.name()), given.applied_as.as_deref().or(source.file()));
    mgmt_agent::run::state_files::refuse_newer(&host_dir.path())?;
    let refreshes = PendingRefreshFile::in_directory(&host_dir.path()).load(owner, |id| graph.number(id).is_some());
    let failures = UnfinishedFile::in_directory(&host_dir.path()).read()?;
    let earlier = EarlierRuns { refreshes, failures, ..EarlierRuns::default() };
    let pauses = PauseFile::in_directory(&host_dir.path()).in_force()?;
    host.safety.set_paused_paths(pauses.iter().flat_map(HostPause::paths).collect());
    let mut results = runtime.block_on(async {
        let results = plan_graph(&graph, !args.no_guards, &earlier).await;
        mgmt_host::system::reaper::wait_for_stopping_groups().await;
        results
    });
    for (id, reason) in &assembled.exchange.waiting {
        if let Some(number) = graph.number(id).filter(|_| assembled.part.as_ref().is_none_or(|it| it.contains(id))) {
            results[number] = PlannedResult::Deferred(reason.clone());
        }
    }
    if !pauses.is_empty() {
        let details = assembled.relations.into_iter().zip(std::iter::repeat(String::new()));
        let paused = paused_vertices(&pauses, &HostIndex::new(&whole, details, &assembled.exchange));
        for (result, vertex) in results.iter_mut().zip(graph.vertices()) {
            if let (PlannedResult::WouldChange { drift, .. }, true) = (result, paused.contains(&vertex.id)) {
                drift.push_str(" (not while it is paused)");
            }
        }
    }
    let part = assembled.part.map(|part| part.summary);
    Ok(Some(GraphPlan { warnings: earlier.warnings(&graph, &results), graph, results, part, remnants, age }))
}

fn read_options(
    args: &args::PlanArgs,
    source: &GraphSource,
    host_dir: &HostDir,
    service: &ServiceView,
    member: Option<&FutureMember>,
) -> Result<assemble::AssembleOptions, Failure> {
    let mut options = source::assemble_options(source, &host_dir.hostname)?;
    options.strict = args.source.strict;
    options.site = args.source.site.options();
    options.site.front_end = args.source.puppet.options();
    options.site.front_end.chooses_once = args.source.puppet.chooses();
    service.complete(source.file().filter(|_| member.is_none()), &mut options.site);
    if let Some(member) = member {
        options.site.facts.labels.clone_from(&member.labels);
        options.site.facts.address = options.site.facts.address.or(member.address);
    }
    options.no_autoedge = args.no_autoedges;
    Ok(options)
}

fn planned_host(
    source: &GraphSource,
    host_dir: &HostDir,
    service: &ServiceView,
) -> Result<std::sync::Arc<mgmt_host::HostServices>, Failure> {
    let mut host = source::local_host(host_dir, source, true)?;
    if source.file().is_some_and(|graph| service.runs(graph)) {
        let services = std::sync::Arc::get_mut(&mut host).expect("nothing else uses the host yet");
        services.extensions = std::mem::take(&mut services.extensions).with(BootRecords::read_only(&host_dir.path()));
        if service.is_noop() {
            tracing::warn!("`noop` is on in the agent's settings: the agent will not make these changes");
        }
    }
    Ok(host)
}

/// The age of what is known of other hosts' exports, as text and as JSON.
type ExportsAge = Option<(String, ExportsAgeRecord)>;

fn print(out: &mut impl Write, plan: &GraphPlan, args: &args::PlanArgs, style: ResultStyle) -> std::io::Result<()> {
    let GraphPlan { graph, results, warnings, part, remnants, age } = plan;
    if let Some((text, _)) = age {
        write!(out, "{}", style.fold(&format!("({text})")))?;
    }
    let lines_max = if args.full_diff { usize::MAX } else { DIFF_LINES_MAX };
    for number in graph.order() {
        let id = graph.vertices()[number].id.to_string();
        let id = Printable(&id);
        let line = |colour, sign, text: String| style.line(colour, &format!("{sign} {id}"), &text);
        match &results[number] {
            PlannedResult::Ok => {}
            PlannedResult::WouldChange { drift, change, noop } => {
                let noop = if *noop { " (reported only, because of meta.noop)" } else { "" };
                let text = format!(": {}{noop}", Escaped(&describe_planned(drift)));
                let is_pruned = is_removal(&graph.vertices()[number].resource);
                write!(
                    out,
                    "{}",
                    if is_pruned {
                        line(Colour::Red, '-', format!(": {}{noop}", Escaped(drift)))
                    } else {
                        line(Colour::Yellow, '~', text)
                    }
                )?;
                if let Some(change) = change.as_ref().filter(|_| !is_pruned) {
                    write!(out, "{}", style.diff(&format_diff(change, lines_max)))?;
                }
            }
            result => {
                let (colour, sign, text) = match result.answer() {
                    PlanAnswer::Ok => (Colour::Cyan, '?', format!("not checked, because {}", result.text())),
                    PlanAnswer::WouldChange => (Colour::Yellow, '!', format!("reported only: {}", result.text())),
                    PlanAnswer::Unknown => (Colour::Cyan, '?', format!("unknown, because {}", result.text())),
                    PlanAnswer::WouldFail => (Colour::Red, '!', format!("would fail: {}", result.text())),
                };
                write!(out, "{}", line(colour, sign, format!(": {}", Escaped(&text))))?;
            }
        }
    }
    warnings.iter().try_for_each(|text| write!(out, "{}", style.line(Colour::Yellow, "warning: ", text)))?;
    part.iter().try_for_each(|part| write!(out, "{}", style.line(Colour::Yellow, "partial: ", &part.to_string())))?;
    write!(out, "{}", style.remnants(remnants))?;
    let counts = counts(results);
    let parts: Vec<_> = counts.iter().map(|(name, count)| format!("{count} {name}")).collect();
    writeln!(out, "plan: {}; nothing was changed", parts.join(", "))
}

fn counts(results: &[PlannedResult]) -> Vec<(&'static str, usize)> {
    let answers = [PlanAnswer::WouldChange, PlanAnswer::Unknown, PlanAnswer::WouldFail, PlanAnswer::Ok];
    let counts = answers.map(|answer| (answer, results.iter().filter(|result| result.answer() == answer).count()));
    let shown = counts.into_iter().filter(|(answer, count)| *count > 0 || *answer == PlanAnswer::Ok);
    shown.map(|(answer, count)| (answer.name(), count)).collect()
}

/// What `--json` prints.
#[derive(Serialize)]
struct PlanRecord<'a> {
    graph: &'a str,
    counts: BTreeMap<String, usize>,
    resources: Vec<ResourceRecord>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    remnants: &'a [RemnantRecord],
    #[serde(skip_serializing_if = "Option::is_none")]
    partial: Option<&'a PartSummary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    collected_as_of: Option<&'a ExportsAgeRecord>,
}

#[derive(Serialize)]
struct ResourceRecord {
    resource: String,
    answer: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(flatten)]
    details: Option<ResultDetails>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ResultDetails {
    WouldChange { drift: String, noop: bool, diff: Option<String> },
    Unknown { because: String },
    WouldFail { fault: String },
}

fn record(GraphPlan { graph, results, warnings, part, remnants, age }: &GraphPlan) -> PlanRecord<'_> {
    let resource = |number: usize| ResourceRecord {
        resource: graph.vertices()[number].id.to_string(),
        answer: results[number].answer().name(),
        reason: if let PlannedResult::Deferred(deferral) = &results[number] {
            Some(deferral.reason.word())
        } else {
            None
        },
        details: match &results[number] {
            PlannedResult::WouldChange { drift, change, noop } => {
                let diff = change.as_ref().map(|change| format_diff(change, usize::MAX));
                Some(ResultDetails::WouldChange { drift: drift.clone(), noop: *noop, diff })
            }
            result => match result.answer() {
                PlanAnswer::Ok => None,
                PlanAnswer::WouldChange => {
                    Some(ResultDetails::WouldChange { drift: result.text(), noop: true, diff: None })
                }
                PlanAnswer::Unknown => Some(ResultDetails::Unknown { because: result.text() }),
                PlanAnswer::WouldFail => Some(ResultDetails::WouldFail { fault: result.text() }),
            },
        },
    };
    PlanRecord {
        graph: graph.name(),
        counts: counts(results).into_iter().map(|(name, count)| (name.replace(' ', "_"), count)).collect(),
        resources: graph.order().into_iter().map(resource).collect(),
        warnings,
        remnants: &remnants.records,
        partial: part.as_ref(),
        collected_as_of: age.as_ref().map(|(_, record)| record),
    }
}
