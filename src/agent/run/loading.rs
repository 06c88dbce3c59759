//! Loads a graph from its source.

pub(super) mod agent_conflicts;
pub(super) mod first_load;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::diagnostic::GraphProblem;
use mgmt_base::diagnostic::{GraphProblems, Severity};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_engine::Graph;
use mgmt_host::HostServices;
use mgmt_host::system::paths::normalize_path;
use mgmt_site::assemble::GraphSite;
use mgmt_site::assemble::{self, AssembledGraph, GraphExchange, GraphPart, GraphUpdater};

use crate::exchange::state::VersionedExports;
use crate::kinds::KINDS;
use crate::prune::{PruneInput, PruneOptions, Pruner};
use crate::service::trust::{is_own_file_in, is_private_directory, untrusted_file};
use crate::settings::RunSettings;

/// Why the engine gets another graph.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GraphCause {
    /// The graph file was read.
    FileRead,
    /// Facts, files of the host, or what other hosts share have changed.
    InputsChanged,
}

/// A valid graph.
pub(super) struct LoadedGraph {
    pub(super) cause: GraphCause,
    pub(super) graph: Graph,
    pub(super) part: Option<GraphPart>,
    pub(super) relations: Vec<mgmt_resources::kind::ResourceRelations>,
    /// The file and line of each vertex. Removals have none.
    pub(super) places: Vec<String>,
    pub(super) switch: Option<assemble::PruneSwitch>,
    pub(super) exchange: GraphExchange,
    /// The version of the known exports that the graph was assembled with.
    pub(super) exports_version: u64,
    /// Until the agent takes it.
    pub(super) updater: Option<GraphUpdater>,
    pub(super) needs_mesh: bool,
    pub(super) declares_name: bool,
    pub(super) problems: GraphProblems,
}

pub(super) fn with_logged_problems(result: Result<LoadedGraph, GraphProblems>) -> Result<LoadedGraph, GraphProblems> {
    log_problems(result.as_ref().map_or_else(|problems| problems, |loaded| &loaded.problems));
    result
}

/// Assembles a site.
pub(super) fn load_quietly(
    site: &mut GraphSite,
    cause: GraphCause,
    settings: &RunSettings,
    exports: &VersionedExports,
    host: &Arc<HostServices>,
) -> Result<LoadedGraph, GraphProblems> {
    // Most runs that end by themselves have only one graph.
    site.keeps_results = !settings.exit_when_converged || cause == GraphCause::InputsChanged;
    let AssembledGraph {
        graph,
        part,
        mut problems,
        mut exchange,
        updater,
        needs_mesh,
        declares_name,
        expansion,
        relations,
        locations,
        ..
    } = assemble::assemble(site, &settings.options, &exports.known, KINDS, host);
    if host.is_service
        && let Some(why) = untrusted_part(site, settings)
    {
        problems.push(GraphProblem::error(None, "", why));
    }
    let Some(graph) = graph.filter(|_| problems.errors() == 0) else { return Err(problems) };
    log_rendered(expansion.rendered_templates);
    let switch = expansion.prune.clone();
    site.remember(expansion);
    // With a mesh, each change of an export may need them.
    if !needs_mesh {
        site.free_documents();
    }
    let places = locations.iter().map(|location| problems.file_and_line(*location)).collect();
    exchange.waiting.retain(|id, _| part.as_ref().is_none_or(|part| part.contains(id)));
    Ok(LoadedGraph {
        cause,
        graph,
        part,
        relations,
        places,
        switch,
        exchange,
        exports_version: exports.version,
        updater: Some(updater),
        needs_mesh,
        declares_name,
        problems,
    })
}

/// See [`Pruner::delay_before`]. Blocks.
pub(super) fn delay_before(
    pruner: &Pruner,
    site: &GraphSite,
    loaded: &mut LoadedGraph,
    settings: &RunSettings,
    given: &PruneOptions,
    host: &Arc<HostServices>,
) -> Option<Duration> {
    let LoadedGraph { graph, relations, exchange, switch, .. } = loaded;
    let switch = Some(switch.as_ref()?);
    let options = &settings.options;
    let input = PruneInput { graph, relations: &mut relations.clone(), exchange, switch, site, options, host };
    pruner.delay_before(input, given)
}

/// Makes a place or a message point into the operator's directory. `source` has the agent's copy and that directory.
pub(super) fn at_source(text: String, source: Option<&(PathBuf, PathBuf)>) -> String {
    let Some((copy, directory)) = source else { return text };
    let rest = copy.to_str().and_then(|copy| text.strip_prefix(copy)).filter(|rest| rest.starts_with('/'));
    rest.map(|rest| format!("{}{rest}", directory.display())).unwrap_or(text)
}

pub(super) fn log_rendered(templates: usize) {
    if templates > 0 {
        tracing::debug!("rendered {}", counted(templates as u64, "template"));
    }
}

/// Why another user could change the graph, with the remedy.
pub(super) fn untrusted_part(site: &GraphSite, settings: &RunSettings) -> Option<String> {
    let copy = settings.service.as_ref().map(|start| normalize_path(&start.source.site_directory()));
    let private = copy.filter(|copy| is_private_directory(copy));
    let paths = site.directory().map(Path::to_owned).into_iter().chain(site.paths());
    untrusted_file(
        paths.filter(|path| private.as_ref().is_none_or(|copy| !is_own_file_in(&normalize_path(path), copy))),
    )
}

/// The failure of a graph with these problems.
pub(super) fn invalid_graph(problems: &GraphProblems) -> Failure {
    Failure::new(
        Exit::Graph,
        format!("{} is not a valid graph: {}", problems.file(), counted(problems.errors() as u64, "error")),
    )
}

fn log_problems(problems: &GraphProblems) {
    for problem in problems.shown() {
        // The log labels only errors and warnings.
        let is_note = problem.severity == Severity::Note;
        let lines = if is_note { problems.labelled_lines(problem) } else { problems.lines(problem) };
        for line in lines {
            match problem.severity {
                Severity::Error => tracing::error!("{line}"),
                Severity::Warning => tracing::warn!("{line}"),
                Severity::Note => tracing::info!("{line}"),
            }
        }
    }
    if problems.hides_errors_or_warnings() {
        tracing::warn!("{}: and {} more", problems.file(), counted(problems.hidden_count() as u64, "problem"));
    }
}
