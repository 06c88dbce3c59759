//! `mgmt plan`: shows what would change, without changing anything.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use mgmt_agent::kinds::per_boot::BootRecords;
use serde::Serialize;

use mgmt_agent::kinds::KINDS;
use mgmt_agent::run::pending_refreshes::{PendingRefreshFile, RefreshOwner};
use mgmt_agent::run::plan::{PlannedResult, plan_graph};
use mgmt_agent::service::index::HostIndex;
use mgmt_agent::service::pauses::{HostPause, PauseFile, paused_vertices};
use mgmt_base::diagnostic::{Escaped, Printable};
use mgmt_base::diff::{DIFF_LINES_MAX, format_diff};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_base::wording::{describe_fault, describe_planned};
use mgmt_engine::Graph;
use mgmt_site::assemble::{self, AssembledGraph};

use crate::cli::args;
use crate::cli::graph::service_view::ServiceView;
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
    let Some(plan) = make(args, None, print_problems)? else { return Ok(Exit::Graph) };
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let result = if args.output.is_data() {
        args.output.write(&plan.to_json(), &mut out)
    } else {
        print(&mut out, &plan, args, style)
    };
    Failure::unless_closed(result.and_then(|()| out.flush()))?;
    let is_pending = |result: &_| matches!(result, &PlannedResult::WouldChange { .. } | &PlannedResult::Unknown { .. });
    let failing = plan.results.iter().any(|result| matches!(result, PlannedResult::WouldFail { .. }));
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
    age: ExportsAge,
}

impl GraphPlan {
    /// What `--json` prints.
    pub(in crate::cli) fn to_json(&self) -> serde_json::Value {
        versioned(record(self))
    }
}

/// `None` if the graph has errors. `inspect` sees it before any guard runs. `applied_as` is the path under which a copy
/// of the graph is applied, and so owes its refreshes.
pub(in crate::cli) fn make(
    args: &args::PlanArgs,
    applied_as: Option<&Path>,
    inspect: impl FnOnce(&AssembledGraph) -> Result<(), Failure>,
) -> Result<Option<GraphPlan>, Failure> {
    let service = ServiceView::find(&args.host_dir)?;
    let mut source = args.source.resolve_or_service(&service)?;
    let host_dir = HostDir::from_args(&args.host_dir)?;
    let mut options = source::assemble_options(&source, &host_dir.hostname)?;
    options.strict = args.source.strict;
    options.site = args.source.site.options();
    options.site.front_end = args.source.puppet.options();
    service.complete(source.file(), &mut options.site);
    options.no_autoedge = args.no_autoedges;
    let (known_exports, age) = source::load_known_exports(&host_dir, &args.host_dir)?;
    let mut host = source::local_host(&host_dir, &source, true)?;
    if source.file().is_some_and(|graph| service.runs(graph)) {
        let services = std::sync::Arc::get_mut(&mut host).expect("nothing else uses the host yet");
        services.extensions = std::mem::take(&mut services.extensions).with(BootRecords::read_only(&host_dir.path()));
        if service.is_noop() {
            tracing::warn!("the settings of the service say `noop`: it makes none of these changes");
        }
    }
    let code = (args.source.puppet.puppet.is_some(), args.host_dir.hostname.as_deref());
    let _catalog = source_code::compile_for_now(&mut source, &mut options, code, &known_exports, &host)?;
    let path =
        source.file().ok_or_else(|| Failure::new(Exit::Usage, "an empty graph has no plan: name a graph file"))?;
    let mut site = assemble::GraphSite::open(path);
    let assembled = assemble::assemble(&mut site, &options, &known_exports, KINDS, &host);
    source::warn_of_writers(&site);
    drop(site);
    inspect(&assembled)?;
    let age = KnownExportsAge::describe(age, &assembled.exchange);
    let Some(graph) = assembled.graph else { return Ok(None) };
    crate::cli::graph::run::prepare_process()?;
    let runtime = mgmt_agent::run::runtime()?;
    let owner = RefreshOwner::new(assembled.declares_name.then(|| graph.name()), applied_as.or(source.file()));
    mgmt_agent::run::state_files::refuse_newer(&host_dir.path())?;
    let refreshes = PendingRefreshFile::in_directory(&host_dir.path()).load(owner, |id| graph.number(id).is_some());
    let pauses = PauseFile::in_directory(&host_dir.path()).in_force()?;
    host.safety.set_paused_paths(pauses.iter().flat_map(HostPause::paths).collect());
    let mut results = runtime.block_on(async {
        let results = plan_graph(&graph, !args.no_guards, &refreshes).await;
        mgmt_host::system::reaper::wait_for_stopping_groups().await;
        results
    });
    for (id, reason) in &assembled.exchange.waiting {
        if let Some(number) = graph.number(id) {
            results[number] = PlannedResult::Unknown { reason: format!("it waits for {reason}") };
        }
    }
    if !pauses.is_empty() {
        let details = assembled.relations.into_iter().zip(std::iter::repeat(String::new()));
        let paused = paused_vertices(&pauses, &HostIndex::new(&graph, details, &assembled.exchange));
        for (result, vertex) in results.iter_mut().zip(graph.vertices()) {
            if let (PlannedResult::WouldChange { drift, .. }, true) = (result, paused.contains(&vertex.id)) {
                drift.push_str(" (not while it is paused)");
            }
        }
    }
    Ok(Some(GraphPlan { graph, results, age }))
}

/// The age of what is known of other hosts' exports, as text and as JSON.
type ExportsAge = Option<(String, ExportsAgeRecord)>;

fn print(out: &mut impl Write, plan: &GraphPlan, args: &args::PlanArgs, style: ResultStyle) -> std::io::Result<()> {
    let GraphPlan { graph, results, age } = plan;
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
                let noop = if *noop { " (but is left alone because of meta.noop)" } else { "" };
                let text = format!(": {}{noop}", Escaped(&describe_planned(drift)));
                write!(out, "{}", line(Colour::Yellow, '~', text))?;
                if let Some(change) = change {
                    write!(out, "{}", style.diff(&format_diff(change, lines_max)))?;
                }
            }
            PlannedResult::Unknown { reason } => {
                write!(out, "{}", line(Colour::Cyan, '?', format!(": unknown, because {}", Escaped(reason))))?;
            }
            PlannedResult::WouldFail { fault } => {
                write!(
                    out,
                    "{}",
                    line(Colour::Red, '!', format!(": would fail: {}", Escaped(&describe_fault(fault))))
                )?;
            }
        }
    }
    let counts = counts(results);
    let parts: Vec<_> = counts.iter().map(|(name, count)| format!("{count} {name}")).collect();
    writeln!(out, "plan: {}; nothing was changed", parts.join(", "))
}

fn counts(results: &[PlannedResult]) -> Vec<(&'static str, usize)> {
    let names = ["would change", "unknown", "would fail", "ok"];
    let count = |name: &str| results.iter().filter(|result| result.name() == name).count();
    names.into_iter().map(|name| (name, count(name))).filter(|(name, count)| *count > 0 || *name == "ok").collect()
}

/// What `--json` prints.
#[derive(Serialize)]
struct PlanRecord<'a> {
    graph: &'a str,
    counts: BTreeMap<String, usize>,
    resources: Vec<ResourceRecord<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    collected_as_of: Option<&'a ExportsAgeRecord>,
}

#[derive(Serialize)]
struct ResourceRecord<'a> {
    resource: String,
    answer: &'static str,
    #[serde(flatten)]
    details: Option<ResultDetails<'a>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ResultDetails<'a> {
    WouldChange { drift: &'a str, noop: bool, diff: Option<String> },
    Unknown { because: &'a str },
    WouldFail { fault: &'a str },
}

fn record(GraphPlan { graph, results, age }: &GraphPlan) -> PlanRecord<'_> {
    let resource = |number: usize| ResourceRecord {
        resource: graph.vertices()[number].id.to_string(),
        answer: results[number].name(),
        details: match &results[number] {
            PlannedResult::Ok => None,
            PlannedResult::WouldChange { drift, change, noop } => {
                let diff = change.as_ref().map(|change| format_diff(change, usize::MAX));
                Some(ResultDetails::WouldChange { drift, noop: *noop, diff })
            }
            PlannedResult::Unknown { reason } => Some(ResultDetails::Unknown { because: reason }),
            PlannedResult::WouldFail { fault } => Some(ResultDetails::WouldFail { fault }),
        },
    };
    PlanRecord {
        graph: graph.name(),
        counts: counts(results).into_iter().map(|(name, count)| (name.replace(' ', "_"), count)).collect(),
        resources: graph.order().into_iter().map(resource).collect(),
        collected_as_of: age.as_ref().map(|(_, record)| record),
    }
}
