//! `mgmt plan`: shows what would change, without changing anything.

mod corrections;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use mgmt_agent::change::risks::{PlanRisks, unloaded_warnings};
use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_agent::kinds::KINDS;
use mgmt_agent::plan::files::Disclosure;
use mgmt_agent::plan::{
    EarlierRuns, Plan, PlanAnswer, PlanInput, PlannedResult, agent_fingerprint, plan_graph, takes_agents_answer,
};
use mgmt_agent::prune::{self, LedgerFile, PruneOptions, RemnantList, Runner};
use mgmt_agent::service::index::{HostIndex, StoredId};
use mgmt_agent::service::pauses::{HostPause, PauseFile, paused_vertices};
use mgmt_agent::service::pending_refreshes::RefreshOwner;
use mgmt_agent::service_view::ServiceView;
use mgmt_agent::settings::GraphSource;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_fleet::caller::local_pruning;

use mgmt_engine::{Graph, Id};
use mgmt_fleet::deploy::link::AgentLink;
use mgmt_fleet::plan_text::{Extent, entry_rows};
use mgmt_fleet::reach::AgentReach;
use mgmt_fleet::ssh::worker::commands::Applier;
use mgmt_site::assemble::{self, AssembledGraph, PartSummary};
use mgmt_site::site_files::graph_path;

use crate::cli::args;
use crate::cli::graph::source::{self, ExportsAgeRecord, KnownExportsAge};
use crate::cli::graph::{problems, source_code};
use crate::cli::print::{Colour, ResultStyle, versioned};
use corrections::RunningDeclarations;

/// Runs `mgmt plan`.
///
/// # Errors
/// The graph is wrong, or output cannot be written.
pub fn run(args: &args::PlanArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let print_problems = |assembled: &AssembledGraph| {
        problems::print_problems(&assembled.problems);
        Ok(())
    };
    let Some(plan) = make(args, local_pruning(), Applier::Command, print_problems)? else { return Ok(Exit::Graph) };
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let result = if args.output.is_data() {
        args.output.write(&plan.to_json(), &mut out)
    } else {
        print(&mut out, &plan, args, style).and_then(|summary| writeln!(out, "{summary}; nothing was changed"))
    };
    Failure::unless_closed(result.and_then(|()| out.flush()))?;
    let is_pending = |result: &PlannedResult| matches!(result.answer(), PlanAnswer::WouldChange | PlanAnswer::Unknown);
    let failing = plan.plan.results.iter().any(|result| result.answer() == PlanAnswer::WouldFail);
    Ok(if args.detailed_exitcode {
        Exit::from_result(failing, plan.plan.results.iter().any(is_pending), true)
    } else {
        Exit::Done
    })
}

/// A graph, and what would happen to each of its vertices.
pub(in crate::cli) struct GraphPlan {
    pub(in crate::cli) graph: Graph,
    pub(in crate::cli) plan: Plan,
    pub(in crate::cli) part: Option<PartSummary>,
    pub(in crate::cli) remnants: RemnantList,
    pub(in crate::cli) risks: PlanRisks,
    /// For a copy: the resources under an `undo` or `edit` pause that it declares differently.
    pub(in crate::cli) corrected: BTreeSet<StoredId>,
    age: ExportsAge,
}

impl GraphPlan {
    /// What `--json` prints.
    pub(in crate::cli) fn to_json(&self) -> serde_json::Value {
        let age = self.age.as_ref().map(|(_, record)| record);
        versioned(record::of(&self.graph, &self.plan, self.part.as_ref(), &self.remnants.records, age))
    }
}

/// `None` if the graph has errors. `inspect` sees it before any guard runs. A copy of the graph owes its refreshes
/// under the path of [`PruneOptions::applied_as`].
pub(in crate::cli) fn make(
    args: &args::PlanArgs,
    given: PruneOptions,
    applier: Applier<'_>,
    inspect: impl FnOnce(&AssembledGraph) -> Result<(), Failure>,
) -> Result<Option<GraphPlan>, Failure> {
    let later_move = args.replacement.as_ref().map(|it| [&it.copy, &it.site].map(|path| path.display().to_string()));
    let service = ServiceView::find(&args.host_dir)?.for_copy(later_move);
    let mut source = args.source.resolve_or_service(&service)?;
    let host_dir = HostDir::from_args(&args.host_dir)?;
    let mut options = read_options(args, &source, &host_dir, &service, applier)?;
    let (known_exports, age) = source::load_known_exports(&host_dir, &args.host_dir)?;
    let known_exports = if let Applier::NewMember(member) = applier { member.known_exports() } else { known_exports };
    let host = planned_host(&source, &host_dir, &service, applier)?;
    let code = (args.source.puppet.puppet.is_some(), args.host_dir.hostname.as_deref());
    let _catalog = source_code::compile_for_now(&mut source, &mut options, code, &known_exports, &host)?;
    let path =
        source.file().ok_or_else(|| Failure::new(Exit::Usage, "an empty graph has no plan: specify a graph file"))?;
    mgmt_agent::run::state_files::refuse_newer(&host_dir.path())?;
    let mut pauses = PauseFile::in_directory(&host_dir.path()).in_force()?;
    let replacement = args.replacement.as_ref().filter(|_| pauses.iter().any(|pause| pause.awaits_correction));
    options.site.digests_files = replacement.is_some();
    let running = replacement.map(|it| RunningDeclarations::read(it, &options, &known_exports, &host)).transpose()?;
    let mut site = assemble::GraphSite::open(path);
    let mut assembled = assemble::assemble(&mut site, &options, &known_exports, KINDS, &host);
    source::warn_of_writers(&site);
    let runner = if matches!(applier, Applier::Command) { Runner::Preview } else { Runner::Service };
    let given = PruneOptions { runner, ..given };
    let (remnants, access_changes) =
        prune::plan(&LedgerFile::in_directory(&host_dir.path()), &mut assembled, (&site, &options), &host, &given)?;
    drop(site);
    inspect(&assembled)?;
    let age = KnownExportsAge::describe(age, &assembled.exchange);
    let Some(whole) = assembled.graph else { return Ok(None) };
    let graph = assembled.part.as_ref().map_or_else(|| whole.clone(), |part| part.cut_from(&whole));
    crate::cli::graph::run::prepare_process()?;
    let runtime = mgmt_agent::run::runtime()?;
    // A working copy also shows the restarts that the agent still has to make.
    let of_agent = service.runs(path).then(|| service.graph().ok()).flatten().map(|graph| graph_path(&graph));
    let files = [given.applied_as.as_deref().unwrap_or(path)].into_iter().chain(of_agent.as_deref());
    let name = assembled.declares_name.then(|| graph.name());
    let owners: Vec<_> = files.map(|file| RefreshOwner::new(name, Some(file))).collect();
    let mut earlier = EarlierRuns::load(&host_dir.path(), &owners, &graph, None)?;
    earlier.has_restore_point = matches!(applier, Applier::Deploy);
    if matches!(applier, Applier::Agent | Applier::Deploy) || service.runs(path) {
        earlier.settled = &healthy_in_agent(&graph, &host_dir) - &earlier.refreshes;
    }
    let values = assembled.expansion.used_values();
    let mut input = PlanInput { guards: !args.no_guards, earlier, values, ..PlanInput::default() };
    let mut corrected = BTreeSet::new();
    let make_index = |exchange| {
        let details = assembled.relations.iter().cloned().zip(std::iter::repeat(String::new()));
        HostIndex::new(&whole, details, exchange)
    };
    if !pauses.is_empty() {
        let index = make_index(&assembled.exchange);
        if let Some(running) = &running {
            corrected = running.corrected(&pauses, &index, &whole, &assembled.relations);
        }
        if replacement.is_some_and(|it| it.ends_pauses) {
            pauses = pauses.into_iter().flat_map(|pause| pause.without_corrected(&corrected, &index)).collect();
        }
        input.paused = paused_vertices(&pauses, &index);
    }
    host.safety.set_paused_paths(pauses.iter().flat_map(HostPause::paths).collect());
    input.failed_exports =
        mgmt_agent::exchange::embed_sources::find_failures(&host_dir.hostname, &assembled.exchange.exports);
    input.waiting.clone_from(&assembled.exchange.waiting);
    input.waiting.retain(|id, _| assembled.part.as_ref().is_none_or(|part| part.contains(id)));
    let mut plan = runtime.block_on(async {
        let plan = plan_graph(&graph, &input).await;
        mgmt_host::system::reaper::wait_for_stopping_groups().await;
        plan
    });
    let changing = plan.changing(&graph);
    let risks = PlanRisks::of(
        (&plan, &graph),
        (&whole, &assembled.relations),
        &access_changes,
        &plan.failed_units(&graph),
        &host,
    );
    // Only the apply of a copy is verified.
    if given.applied_as.is_some() && !changing.is_empty() {
        plan.warnings.extend(unloaded_warnings(&changing, &make_index(&assembled.exchange), &host));
    }
    plan.warnings.extend(risks.access.warnings.iter().cloned());
    let part = assembled.part.map(|part| part.summary);
    Ok(Some(GraphPlan { graph, plan, part, remnants, risks, corrected, age }))
}

/// The resources whose result the agent knows. An agent that is stopped knows none.
fn healthy_in_agent(graph: &Graph, host_dir: &HostDir) -> BTreeSet<Id> {
    let vertices = graph.vertices().iter().filter(|vertex| takes_agents_answer(graph, vertex));
    let mut ids: BTreeMap<_, _> = vertices.map(|vertex| (agent_fingerprint(vertex), vertex.id.clone())).collect();
    if ids.is_empty() {
        return BTreeSet::new();
    }
    let request = OperatorRequest::Healthy(ids.keys().copied().collect());
    let healthy = AgentLink(AgentReach::Local(host_dir.to_args())).call::<BTreeSet<ContentHash>>(&request);
    let healthy = healthy.inspect_err(|failure| tracing::debug!("{failure}")).unwrap_or_default();
    healthy.iter().filter_map(|fingerprint| ids.remove(fingerprint)).collect()
}

fn read_options(
    args: &args::PlanArgs,
    source: &GraphSource,
    host_dir: &HostDir,
    service: &ServiceView,
    applier: Applier<'_>,
) -> Result<assemble::AssembleOptions, Failure> {
    let mut options = source::assemble_options(source, &host_dir.hostname)?;
    options.strict = args.source.strict;
    options.site = args.source.site.options();
    options.site.front_end = args.source.puppet.options();
    options.site.front_end.chooses_once = args.source.puppet.chooses();
    service.complete(source.file().filter(|_| matches!(applier, Applier::Command)), &mut options.site);
    if let Applier::NewMember(member) = applier {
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
    applier: Applier<'_>,
) -> Result<std::sync::Arc<mgmt_host::HostServices>, Failure> {
    let mut host = source::local_host(host_dir, source, true)?;
    if matches!(applier, Applier::Agent | Applier::Deploy) || source.file().is_some_and(|graph| service.runs(graph)) {
        let services = std::sync::Arc::get_mut(&mut host).expect("nothing else uses the host yet");
        services.extensions = std::mem::take(&mut services.extensions).with(service.boot_records(&host_dir.path()));
        if let Some((guard, settings)) = services.safety.removals.as_ref().zip(service.settings()) {
            guard.set_limit(settings.removals);
        }
        if service.is_noop() {
            tracing::warn!("`noop` is on in the agent's settings: the agent will not make these changes");
        }
    }
    Ok(host)
}

/// The age of what is known of other hosts' exports, as text and as JSON.
type ExportsAge = Option<(String, ExportsAgeRecord)>;

/// Prints a plan except for its last line, which it returns without a line break.
pub(super) fn print(
    out: &mut impl Write,
    plan: &GraphPlan,
    args: &args::PlanArgs,
    style: ResultStyle,
) -> std::io::Result<String> {
    let GraphPlan { graph, plan, part, remnants, age, .. } = plan;
    if let Some((text, _)) = age {
        write!(out, "{}", style.fold(&format!("({text})")))?;
    }
    let disclosure = if args.show_private { Disclosure::Private } else { Disclosure::Diff };
    let entries = plan.entries(graph, |_, _| disclosure);
    write!(out, "{}", style.plan(&entry_rows(&entries, Extent::of(args.full_diff))))?;
    plan.warnings.iter().try_for_each(|text| write!(out, "{}", style.line(Colour::Yellow, "warning: ", text)))?;
    part.iter().try_for_each(|part| write!(out, "{}", style.line(Colour::Yellow, "partial: ", &part.to_string())))?;
    write!(out, "{}", style.remnants(remnants))?;
    let currently_ok = plan.provisional.values().filter(|it| it.result == PlannedResult::Ok).count();
    let may_change = plan.provisional.len() - currently_ok;
    let part = |(answer, count): (PlanAnswer, usize)| match answer {
        PlanAnswer::Unknown => {
            let unknown = count - may_change - currently_ok;
            let parts = [(may_change, "may change"), (unknown, "unknown"), (currently_ok, "currently ok")];
            parts.into_iter().filter(|(count, _)| *count > 0).map(|(count, name)| format!("{count} {name}")).collect()
        }
        _ => vec![format!("{count} {}", answer.name())],
    };
    let parts: Vec<_> = plan.counts().into_iter().flat_map(part).collect();
    Ok(format!("plan: {}", parts.join(", ")))
}
