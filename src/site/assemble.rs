//! Turns a document into a graph, with every vertex and edge, and reports all problems with their positions.
//!
//! Files without `graph:` are expanded first. There is a graph if and only if the files have no errors; what other
//! hosts share cannot cause one. The same files, facts and exports give the same graph. Must not know how any kind works, or
//! access the store.

mod automatic;
pub mod builder;
mod claims;
mod collect;
mod collect_exports;
pub mod convert;
mod edges;
pub mod expand;
mod foreign_words;
mod kinds;
mod meta;
pub mod model;
pub mod options;
mod owners;
mod part;
mod resources;
mod top_level;
mod unknown_keys;
mod update;
mod vertices;

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::graph::meta::Semaphore;
use mgmt_engine::graph::{Cycle, Edge, Graph, Vertex};
use mgmt_host::HostServices;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::ResourceRelations;

pub use crate::assemble::options::AssembleOptions;
use mgmt_base::diagnostic::{GraphProblem, GraphProblems, Severity, SourceLocation};

use builder::VertexBuilder;
use collect_exports::kept::KeptExports;
use kinds::{FoundKinds, KindTable};
use model::{GraphFormat, VertexTable};
use resources::ResourceReader;
use top_level::TopLevelKeys;

pub use crate::exports::{CollectedResource, ExportedResource, GraphExchange, SkippedExport};
pub use crate::known_exports::{GoneExporters, KnownExports};

pub use claims::real_paths_of;
pub use expand::{Expansion, GraphSite, HostInputs, ShownValue, SiteProbe, UsedValue, UsedValues};
pub use kinds::folder::{check_kind_name, shipped_kinds, site_kinds};
pub use kinds::manifest::read_manifest;
pub use model::PruneSwitch;
pub use part::{GraphPart, PartSummary};
pub use top_level::declares_name;
pub use unknown_keys::META_KEYS_UNSUPPORTED as META_UNSUPPORTED;
pub use update::{ChangedVertex, GraphUpdate, GraphUpdater, UpdateTarget};
pub use vertices::gates::gates_of;
pub use vertices::sensitive_files::SensitiveFiles;

pub use collect::ITEM_KEYS as COLLECT_KEYS;
pub use resources::COMMON_KEYS;
pub use top_level::TOP_KEYS;
pub use unknown_keys::META_KEYS_SUPPORTED as META_KEYS;

/// The result of assembling a document.
#[derive(Debug, Default)]
pub struct AssembledGraph {
    /// The finished graph; `None` if there are errors.
    pub graph: Option<Graph>,
    /// What a partial run takes from it.
    pub part: Option<GraphPart>,
    /// All problems, ordered by position.
    pub problems: GraphProblems,
    /// The position of each vertex in the file, by vertex number.
    pub locations: Vec<SourceLocation>,
    /// The paths and names that each vertex manages, by vertex number.
    pub relations: Vec<ResourceRelations>,
    /// Number of resources that are only for other hosts.
    pub for_other_hosts: usize,
    /// Number of resources that fail because of a key that must not be ignored.
    pub rejected: usize,
    /// What the graph exports and collects.
    pub exchange: GraphExchange,
    /// Follows changes from here on.
    pub updater: GraphUpdater,
    /// Whether the graph needs a mesh: for exports, collected resources, keys or semaphores.
    pub needs_mesh: bool,
    /// Whether the file names its graph with `graph: NAME`.
    pub declares_name: bool,
    /// The values, and the plain documents that the graph was made from.
    pub expansion: Expansion,
    /// The kinds of the site that it uses.
    pub own_kinds: Vec<&'static KindInfo>,
}

/// Reads a graph file from disk (`-`: standard input) and assembles it.
pub fn load(
    path: &Path,
    options: &AssembleOptions,
    known_exports: &KnownExports,
    kinds: &[&'static KindInfo],
    host: &Arc<HostServices>,
) -> AssembledGraph {
    assemble(&mut GraphSite::open(path), options, known_exports, kinds, host)
}

/// Parses and assembles a graph file.
pub fn parse_and_assemble(
    bytes: &[u8],
    options: &AssembleOptions,
    known_exports: &KnownExports,
    kinds: &[&'static KindInfo],
    host: &Arc<HostServices>,
) -> AssembledGraph {
    assemble(&mut GraphSite::from_bytes(bytes), options, known_exports, kinds, host)
}

/// Expands and assembles a site.
pub fn assemble(
    site: &mut GraphSite,
    options: &AssembleOptions,
    known_exports: &KnownExports,
    kinds: &[&'static KindInfo],
    host: &Arc<HostServices>,
) -> AssembledGraph {
    let is_new = site.host_inputs().is_none();
    let assembled = assemble_once(site, options, known_exports, kinds, host);
    // A front end may have another way to apply a resource that our kinds refuse.
    if site.report_refused(&assembled.expansion, &assembled.problems) {
        return assemble_once(site, options, known_exports, kinds, host);
    }
    let error = assembled.problems.shown().iter().find(|problem| problem.severity == Severity::Error);
    let is_known = known_exports.view.entries().next().is_some() || !known_exports.earlier.is_empty();
    let Some(error) =
        error.filter(|_| is_known && !options.site.is_review && !assembled.expansion.key_prefixes.is_empty())
    else {
        return assembled;
    };
    if is_new {
        site.repeat_dry_run();
    }
    // Values of other hosts may cause errors that no single resource is to blame for, such as a cycle.
    let mut alone = assemble_once(site, options, &KnownExports::default(), kinds, host);
    if alone.graph.is_none() {
        return assembled;
    }
    let hint =
        "caused by values from other hosts, so everything they share is ignored until those values change".to_owned();
    alone.problems.push(GraphProblem { severity: Severity::Warning, ..error.clone() }.hint(hint));
    alone.exchange.collected_kinds.extend(assembled.exchange.collected_kinds);
    alone.updater = GraphUpdater { outlines: Vec::new(), trail: None, ..assembled.updater };
    alone
}

fn assemble_once(
    site: &mut GraphSite,
    options: &AssembleOptions,
    known_exports: &KnownExports,
    kinds: &[&'static KindInfo],
    host: &Arc<HostServices>,
) -> AssembledGraph {
    let mut problems = GraphProblems::for_file(&options.file);
    let found = FoundKinds::default();
    let kinds = KindTable { built_in: kinds, found: &found };
    let expansion = site.expand((options, host), known_exports, kinds, &mut problems);
    let expanded = problems.iter_mut().count();
    let site_access = Arc::clone(site.access(options));
    let builder = VertexBuilder { options, known_exports, host, site_access: Some(&site_access) };
    let kept = site.keeps_results.then_some(&mut site.kept_exports);
    let mut assembled = assemble_plain((&expansion, kept), &builder, kinds, problems);
    (assembled.updater.trail, assembled.updater.kinds) = (site.trail.take(), found);
    expansion.hide_secrets(&mut assembled.problems, expanded);
    assembled.problems.sort();
    assembled.needs_mesh |= !expansion.key_prefixes.is_empty();
    assembled.exchange.collected_kinds.extend(expansion.key_prefixes.iter().cloned());
    AssembledGraph { expansion, ..assembled }
}

fn assemble_plain(
    (expansion, kept): (&Expansion, Option<&mut KeptExports>),
    builder: &VertexBuilder<'_>,
    kinds: KindTable<'_>,
    mut problems: GraphProblems,
) -> AssembledGraph {
    let (options, strict_options) = (builder.options, AssembleOptions { strict: true, ..builder.options.clone() });
    let mut resources = ResourceReader::new(options, kinds, &expansion.notes);
    let (mut name, mut listed_edges) = (String::new(), edges::ListedEdges::default());
    let (mut items, mut all_items) = (Vec::new(), Vec::new());
    for document in &expansion.documents {
        let top = TopLevelKeys::read(document, kinds, options, &mut problems);
        let options = if top.format == GraphFormat::Second { &strict_options } else { options };
        (resources.options, resources.format, name) = (options, top.format, top.name);
        for (map, first_dialect) in [top.types.zip(Some(true)), top.resources.zip(Some(false))].into_iter().flatten() {
            resources.read_kinds(map, first_dialect, top.applies_here, &mut problems);
        }
        listed_edges.append(edges::read_edges(top.edges, options, &mut problems));
        // A file that is not for this host collects nothing here.
        let read = collect::read_items(top.collect, kinds, options, &mut problems);
        items.extend(read.iter().filter(|_| top.applies_here).cloned());
        all_items.extend(read);
    }
    resources.reject_ends(listed_edges.rejected_ends);
    let (mut graph, declares_name) = (Graph::new(name), resources.format == GraphFormat::First);
    let strict = options.strict || (!declares_name && expansion.documents.len() == 1);
    let mut vertices = builder.build(resources, items, (expansion, kept), &mut graph, &mut problems);
    vertices.exchange.is_partial = vertices.gaps.may_share_more;
    if !declares_name {
        vertices.exchange.announcements.get_or_insert_default();
    }
    owners::check_owners(&graph, &vertices, &mut problems);
    owners::edited_lines::check_edited_lines(&graph, &mut vertices, strict, &mut problems);
    let mut edges = edges::add_edges(&mut graph, listed_edges.edges, &vertices, &mut problems);
    // Puppet code notifies whole classes, most of whose resources have no refresh.
    if expansion.translation.is_none() {
        edges.report_idle_notifications(&mut problems);
        edges::environments::report_unread(&graph, &mut vertices, &mut problems);
    }
    // What is wrong for another host rejects the file only where that was asked for.
    if strict && !options.site.is_for_no_host {
        edges::check_edges_elsewhere(&graph, &vertices, &all_items, &mut problems);
    }
    let (optional, weak) = optional_edges(&mut edges, &graph, &mut vertices, options);
    if let Some(code) = &expansion.translation {
        edges::translated::finish(&mut graph, code, &vertices, optional, &mut problems);
    } else {
        finish_graph(&mut graph, &edges, &vertices, (&optional, &weak), declares_name, &mut problems)
            .unwrap_or_else(|cycle| edges.report_cycle(&cycle, &mut problems));
    }
    vertices::gates::add_gates(&mut graph, &mut vertices, builder.host);
    vertices::outline::forget_warned(&graph, &mut vertices, &problems);
    AssembledGraph {
        part: GraphPart::choose(&graph, &vertices, expansion, options, &mut problems),
        needs_mesh: needs_mesh(&graph, &vertices),
        updater: GraphUpdater::new(&mut vertices, builder),
        declares_name,
        expansion: Expansion::default(),
        own_kinds: kinds.found.own(),
        graph: (problems.errors() == 0).then_some(graph),
        problems,
        locations: vertices.locations,
        relations: vertices.relations,
        for_other_hosts: vertices.for_other_hosts,
        rejected: vertices.rejected,
        exchange: vertices.exchange,
    }
}

/// Resolves the cycles between modules, and adds those of the [optional edges](optional_edges) that close no cycle.
fn finish_graph(
    graph: &mut Graph,
    added: &edges::EdgeLocations,
    vertices: &VertexTable,
    (optional, weak): (&[Edge], &[Edge]),
    declares_name: bool,
    problems: &mut GraphProblems,
) -> Result<(), Cycle> {
    let left_out = added.modules.finish(graph, &vertices.duplicates, optional)?;
    automatic::report_left_out(graph, vertices, left_out, declares_name, problems);
    if !weak.is_empty() {
        graph.finish(weak)?;
    }
    edges::modules::order_through_empty_modules(graph, vertices)?;
    added.modules.order_around_receivers(graph)?;
    edges::modules::order_through_skipped_modules(graph, vertices, &added.modules)?;
    edges::ordered_lists::mark_lists(graph, vertices, &added.modules);
    Ok(())
}

/// The edges that are left out where they would close a cycle, the most important first; then those that are left out
/// without a warning.
fn optional_edges(
    added: &mut edges::EdgeLocations,
    graph: &Graph,
    vertices: &mut VertexTable,
    options: &AssembleOptions,
) -> (Vec<Edge>, Vec<Edge>) {
    let mut optional = std::mem::take(&mut added.optional);
    let mut found = automatic::AutomaticEdges::default();
    if !options.no_autoedge {
        automatic::linked_paths::add_real_paths(&mut vertices.relations);
        found = automatic::find_automatic_edges(graph, &vertices.relations);
    }
    for edges in [&mut found.forward, &mut added.order, &mut found.reversed, &mut added.leftover] {
        optional.append(edges);
    }
    (optional, found.weak)
}

fn needs_mesh(graph: &Graph, vertices: &VertexTable) -> bool {
    let uses_exports = !vertices.items.is_empty() || !vertices.exchange.exports.is_empty();
    let uses_cluster_semaphore = |vertex: &Vertex| vertex.meta.sema.iter().any(Semaphore::is_cluster_wide);
    uses_exports
        || vertices.relations.iter().any(|relations| relations.needs_mesh)
        || graph.vertices().iter().any(uses_cluster_semaphore)
}

/// The automatic edges of a graph, also those that are written too, and those that it lacks because of a cycle.
pub fn automatic_edges(graph: &Graph, relations: &[ResourceRelations]) -> Vec<Edge> {
    let found = automatic::find_automatic_edges(graph, relations);
    [found.forward, found.reversed].concat()
}

/// A kind that is built in, or is in the library.
pub fn shipped_kind(name: &str, kinds: &[&'static KindInfo]) -> Option<&'static KindInfo> {
    KindTable { built_in: kinds, found: &FoundKinds::default() }.shipped(name)
}

/// The name of a kind that graph files may call by another name, such as `service`.
pub fn canonical_kind(kind: &str) -> Cow<'_, str> {
    KindTable::canonical(kind)
}

/// The message and hint for an unknown or unsupported kind.
pub fn explain_missing_kind(kind: &str, kinds: &[&'static KindInfo]) -> (String, Option<String>) {
    let GraphProblem { message, hint, .. } = KindTable { built_in: kinds, found: &FoundKinds::default() }
        .unknown_kind_problem(&KindTable::canonical(kind), SourceLocation::new(1, 1));
    (message, hint)
}

#[cfg(test)]
mod tests;
