//! `mgmt import`: prints a graph file with `graph: NAME` in the format without it, or a Puppet catalog as a graph file.
//!
//! The result is printed only if it describes the same resources, edges and exports.

mod puppet;

use std::io::Write;
use std::path::Path;

use mgmt_agent::kinds::KINDS;
use mgmt_agent::settings::GraphSource;
use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, resolve_hostname, system_prefix};
use mgmt_site::assemble::{self, AssembledGraph, KnownExports};
use mgmt_site::puppet::is_catalog;
use mgmt_site::{document, import};

use crate::cli::graph::{problems, source, source_code};
use crate::cli::{args, print};

/// Runs `mgmt import`.
///
/// # Errors
/// Output cannot be written, or this host cannot be prepared for the comparison.
pub fn run(args: &args::ImportArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let hostname = resolve_hostname(None)?;
    let host_dir = HostDir { hostname: hostname.clone(), prefix: system_prefix() };
    let host = source::local_host(&host_dir, &GraphSource::Empty, true)?;
    let path = args.puppet.puppet.clone().or(args.file.clone().map(Into::into)).expect("one of them is required");
    let (file, mut source) = (&path.display().to_string(), GraphSource::File(path));
    let mut options = source::assemble_options(&source, &hostname)?;
    (options.strict, options.site.front_end) = (true, args.puppet.options());
    options.site.front_end.is_for_import = true;
    let code = (args.puppet.puppet.is_some(), None);
    let _catalog = source_code::compile_for_now(&mut source, &mut options, code, &KnownExports::default(), &host)?;
    let bytes = document::read(source.file().unwrap_or(Path::new("-")));
    if let Some(bytes) = bytes.as_ref().ok().filter(|bytes| is_catalog(bytes)) {
        return puppet::run(bytes, &options, args.files.as_deref(), &host, out);
    }
    let assemble =
        |text: &str| assemble::parse_and_assemble(text.as_bytes(), &options, &KnownExports::default(), KINDS, &host);
    let result = as_text(file, bytes).and_then(|text| {
        let old = assemble(&text);
        if old.graph.is_none() {
            return Err(old.problems);
        }
        let document = document::parse(text.as_bytes()).map_err(|problem| one_problem(file, problem))?;
        let converted = import::convert(&text, &document, file)?;
        let new = assemble(&converted);
        match (&new.graph, difference(&old, &new)) {
            (None, _) => Err(new.problems),
            (Some(_), Some(difference)) => {
                let message = format!("cannot be converted: {difference} would not be the same");
                Err(one_problem(file, GraphProblem::error(None, "", message)))
            }
            (Some(_), None) => Ok(converted),
        }
    });
    match result {
        Ok(converted) => {
            print::text(&converted, out)?;
            Ok(Exit::Done)
        }
        Err(problems) => {
            problems::print_problems(&problems);
            Ok(Exit::Graph)
        }
    }
}

fn as_text(file: &str, bytes: Result<Vec<u8>, GraphProblem>) -> Result<String, GraphProblems> {
    let bytes = bytes.map_err(|problem| one_problem(file, problem))?;
    String::from_utf8(bytes).map_err(|_| one_problem(file, GraphProblem::error(None, "", "is not UTF-8 text")))
}

fn one_problem(file: &str, problem: GraphProblem) -> GraphProblems {
    let mut problems = GraphProblems::for_file(file);
    problems.push(problem);
    problems
}

/// The first part in which two files differ for a host.
fn difference(old: &AssembledGraph, new: &AssembledGraph) -> Option<String> {
    let (old_graph, new_graph) = (old.graph.as_ref()?, new.graph.as_ref()?);
    let pairs = old_graph.vertices().iter().zip(new_graph.vertices());
    if let Some((vertex, _)) = pairs.clone().find(|(old, new)| !old.equals(new)) {
        return Some(vertex.id.to_string());
    }
    let exports = |assembled: &AssembledGraph| -> Vec<_> {
        let exports = assembled.exchange.exports.iter();
        exports.map(|export| (export.id.clone(), export.params.clone(), export.sensitive)).collect()
    };
    if old_graph.vertices().len() != new_graph.vertices().len() {
        Some("the number of resources".to_owned())
    } else if old_graph.edges() != new_graph.edges() {
        Some("the order".to_owned())
    } else if exports(old) != exports(new) {
        Some("an exported resource".to_owned())
    } else {
        None
    }
}
