//! Turns a document into a graph, with every vertex and edge, and reports all problems with their positions.
//!
//! The result depends only on the document, the options, the known exports of other hosts and the table of kinds. There
//! is a graph if and only if the file has no errors; exports of other hosts cannot cause one. The same input gives the
//! same graph. Must not know how any kind works, read any file, or access the store.

mod automatic;
pub mod builder;
mod collect;
mod collect_exports;
mod convert;
mod edges;
mod edited_lines;
mod foreign_words;
mod glob;
mod kinds;
mod meta;
pub mod model;
pub mod options;
mod owners;
mod rejected;
mod resources;
mod top_level;
mod trust;
mod unknown_keys;
mod vertices;

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

use mgmt_engine::graph::meta::Semaphore;
use mgmt_engine::graph::{Graph, Vertex};
use mgmt_resources::{HostServices, KindInfo};

use crate::common::diagnostic::{GraphProblem, GraphProblems, SourceLocation};
pub use crate::graph::assemble::options::AssembleOptions;
use crate::graph::document::{self, Document};

use builder::VertexBuilder;
use kinds::KindTable;
use model::{GraphFormat, VertexTable};
use resources::ResourceReader;
use top_level::TopLevelKeys;

pub use crate::graph::exports::{CollectedResource, ExportedResource, GraphExchange, SkippedExport};
pub use crate::graph::known_exports::KnownExports;

pub(crate) use top_level::declares_name;
pub(crate) use unknown_keys::META_KEYS_UNSUPPORTED as META_UNSUPPORTED;

#[cfg(test)]
pub(crate) use collect::ITEM_KEYS as COLLECT_KEYS;
#[cfg(test)]
pub(crate) use resources::COMMON_KEYS;
#[cfg(test)]
pub(crate) use top_level::TOP_KEYS;
#[cfg(test)]
pub(crate) use unknown_keys::META_KEYS_SUPPORTED as META_KEYS;

/// The result of assembling a document.
#[derive(Debug)]
pub struct AssembledGraph {
    /// The finished graph; `None` if there are errors.
    pub graph: Option<Graph>,
    /// All problems, ordered by position.
    pub problems: GraphProblems,
    /// The position of each vertex in the file, by vertex number.
    pub locations: Vec<SourceLocation>,
    /// Number of resources that are only for other hosts.
    pub for_other_hosts: usize,
    /// Number of resources that fail because of a key that must not be ignored.
    pub rejected: usize,
    /// What the graph exports and collects.
    pub exchange: GraphExchange,
    /// Whether the graph needs a mesh: for exports, collected resources, keys or semaphores.
    pub needs_mesh: bool,
    /// Whether the file names its graph with `graph: NAME`.
    pub declares_name: bool,
}

impl AssembledGraph {
    /// The result for a file that cannot be read or parsed.
    pub fn failed(options: &AssembleOptions, problem: GraphProblem) -> Self {
        let mut problems = GraphProblems::for_file(&options.file);
        problems.push(problem);
        Self {
            graph: None,
            problems,
            locations: Vec::new(),
            for_other_hosts: 0,
            rejected: 0,
            exchange: GraphExchange::default(),
            needs_mesh: false,
            declares_name: false,
        }
    }
}

/// Reads a graph file from disk (`-`: standard input) and assembles it.
pub fn load(
    path: &Path,
    options: &AssembleOptions,
    known_exports: &KnownExports,
    kinds: &[&'static KindInfo],
    host: &Arc<HostServices>,
) -> AssembledGraph {
    match document::read(path) {
        Ok(bytes) => parse_and_assemble(&bytes, options, known_exports, kinds, host),
        Err(problem) => AssembledGraph::failed(options, problem),
    }
}

/// Parses and assembles a graph file.
pub fn parse_and_assemble(
    bytes: &[u8],
    options: &AssembleOptions,
    known_exports: &KnownExports,
    kinds: &[&'static KindInfo],
    host: &Arc<HostServices>,
) -> AssembledGraph {
    match document::parse(bytes) {
        Ok(document) => assemble(&document, options, known_exports, kinds, host),
        Err(problem) => AssembledGraph::failed(options, problem),
    }
}

/// Assembles a parsed document.
pub fn assemble(
    document: &Document,
    options: &AssembleOptions,
    known_exports: &KnownExports,
    kinds: &[&'static KindInfo],
    host: &Arc<HostServices>,
) -> AssembledGraph {
    let mut problems = GraphProblems::for_file(&options.file);
    let kinds = KindTable(kinds);
    let top = TopLevelKeys::read(document, kinds, options, &mut problems);
    let strict = options.strict || top.format == GraphFormat::Second;
    let options = &AssembleOptions { strict, ..options.clone() };
    let mut resources = ResourceReader::new(options, kinds, top.format);
    for (map, first_dialect) in [(top.types, true), (top.resources, false)] {
        if let Some(map) = map {
            resources.read_kinds(map, first_dialect, top.applies_here, &mut problems);
        }
    }
    let listed_edges = edges::read_edges(top.edges, options, &mut problems);
    resources.reject_ends(listed_edges.rejected_ends);
    // A file that is not for this host collects nothing here.
    let all_items = collect::read_items(top.collect, kinds, options, &mut problems);
    let items = if top.applies_here { all_items.clone() } else { Vec::new() };
    let mut graph = Graph::new(top.name);
    let mut vertices =
        VertexBuilder { options, known_exports, host }.build(resources, items, &mut graph, &mut problems);
    owners::check_owners(&graph, &vertices, &mut problems);
    edited_lines::check_edited_lines(&graph, &vertices, options.strict, &mut problems);
    let mut edges = edges::add_edges(&mut graph, listed_edges.edges, &vertices, &mut problems);
    // What is wrong for another host rejects the file only where that was asked for.
    if strict {
        edges::check_edges_elsewhere(&graph, &vertices, &all_items, &mut problems);
    }
    let mut optional_edges = std::mem::take(&mut edges.optional);
    if !options.no_autoedge {
        automatic::linked_paths::add_real_paths(&mut vertices.relations);
        optional_edges.extend(automatic::find_automatic_edges(&graph, &vertices.relations));
    }
    match graph.finish(&optional_edges) {
        Ok(left_out) => automatic::report_left_out(&graph, &vertices, &left_out, &mut problems),
        Err(cycle) => edges.report_cycle(&cycle, &mut problems),
    }
    problems.sort();
    AssembledGraph {
        needs_mesh: needs_mesh(&graph, &vertices),
        declares_name: declares_name(document),
        graph: (problems.errors() == 0).then_some(graph),
        problems,
        locations: vertices.locations,
        for_other_hosts: vertices.for_other_hosts,
        rejected: vertices.rejected,
        exchange: vertices.exchange,
    }
}

fn needs_mesh(graph: &Graph, vertices: &VertexTable) -> bool {
    let uses_exports = !vertices.items.is_empty() || !vertices.exchange.exports.is_empty();
    let uses_cluster_semaphore = |vertex: &Vertex| vertex.meta.sema.iter().any(Semaphore::is_cluster_wide);
    uses_exports
        || vertices.relations.iter().any(|relations| relations.needs_mesh)
        || graph.vertices().iter().any(uses_cluster_semaphore)
}

/// The name of a kind that graph files may call by another name, such as `service`.
pub fn canonical_kind(kind: &str) -> Cow<'_, str> {
    KindTable::canonical(kind)
}

/// The message and hint for an unknown or unsupported kind.
pub fn explain_missing_kind(kind: &str, kinds: &[&'static KindInfo]) -> (String, Option<String>) {
    let GraphProblem { message, hint, .. } =
        KindTable(kinds).unknown_kind_problem(&KindTable::canonical(kind), SourceLocation { line: 1, column: 1 });
    (message, hint)
}

#[cfg(test)]
mod tests;
