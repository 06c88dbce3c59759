//! `mgmt values` and `mgmt expand`: what a graph comes to on one host.

use std::collections::BTreeMap;
use std::io::Write;

use mgmt_agent::service_view::ServiceView;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_site::assemble::{AssembledGraph, ShownValue};
use serde::Serialize;

use crate::cli::args::ShowSiteArgs;
use crate::cli::graph::fleet::{SiteReader, check_member, load_fleet};
use crate::cli::graph::{problems, source};
use crate::cli::print;

/// What `values --json` prints.
#[derive(Serialize)]
struct ValuesRecord<'a> {
    values: &'a [ShownValue],
}

/// What `expand --json` prints.
#[derive(Serialize)]
struct ExpansionRecord<'a> {
    documents: Vec<serde_yaml::Value>,
    /// The resources that are left out, and what each waits for.
    waiting: BTreeMap<String, &'a str>,
}

/// Assembles the graph for the host that the arguments name, and prints its problems.
fn assemble(args: &ShowSiteArgs) -> Result<AssembledGraph, Failure> {
    args.file.iter().try_for_each(|file| source::check_language(file))?;
    let service = ServiceView::find(&args.fleet.agent.host_dir)?;
    let file = args.file.as_ref().map_or_else(|| source::agent_graph(&service), |file| Ok(file.into()))?;
    let (host_dir, reader) = (HostDir::from_args(&args.fleet.agent.host_dir)?, SiteReader::new(&args.fleet)?);
    let mut site = reader.open(&file)?;
    let assembled = if args.fleet.mesh.is_some() {
        let fleet = load_fleet(&args.fleet)?;
        check_member(&fleet, &host_dir.hostname)?;
        let mesh = site.settle(&fleet)?;
        site.assemble_for(&host_dir.hostname, &fleet, &mesh)
    } else {
        service.complete(Some(&file), &mut site.options.site);
        site.options.hostname.clone_from(&host_dir.hostname);
        site.assemble_here(&source::load_known_exports(&host_dir, &args.fleet.agent.host_dir)?.0)
    };
    problems::print_problems(&assembled.problems);
    Ok(assembled)
}

/// Runs `mgmt values`. It also prints the values of a graph with errors, because they may explain them.
///
/// # Errors
/// The host is unknown, or output cannot be written.
pub fn values(args: &ShowSiteArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let assembled = assemble(args)?;
    let values = assembled.expansion.values(&assembled.problems);
    match args.output.is_data() {
        true => args.output.print(&print::versioned(ValuesRecord { values: &values }), out)?,
        false if values.is_empty() && assembled.graph.is_some() => print::text("# this graph has no values\n", out)?,
        false => print::text(&values.iter().map(value_text).collect::<String>(), out)?,
    }
    Ok(if assembled.graph.is_some() { Exit::Done } else { Exit::Graph })
}

/// A value as YAML, with its origin as a comment in the first line.
fn value_text(ShownValue { name, value, absent, from }: &ShownValue) -> String {
    let yaml = serde_yaml::to_string(&BTreeMap::from([(name, value)])).expect("it was made as YAML");
    let (first, rest) = yaml.split_once('\n').unwrap_or((&yaml, ""));
    let absent = absent.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    format!("{first:39} # {}{}\n{rest}", Escaped(&from.join(" + ")), Escaped(&absent))
}

/// Runs `mgmt expand`.
///
/// # Errors
/// The host is unknown, or output cannot be written.
pub fn expand(args: &ShowSiteArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let AssembledGraph { graph: Some(_), expansion, exchange, .. } = assemble(args)? else { return Ok(Exit::Graph) };
    let waiting: BTreeMap<_, _> = exchange.waiting.iter().map(|(id, reason)| (id.to_string(), &*reason.text)).collect();
    if args.output.is_json() {
        args.output
            .print(&print::versioned(ExpansionRecord { documents: expansion.plain_documents(false), waiting }), out)?;
        return Ok(Exit::Done);
    }
    for (id, reason) in waiting {
        print::text(&format!("# {} is omitted: waiting for {}\n", Escaped(&id), Escaped(reason)), out)?;
    }
    for (number, document) in expansion.plain_documents(true).iter().enumerate() {
        print::text(if number > 0 { "---\n" } else { "" }, out)?;
        args.output.print(document, out)?;
    }
    Ok(Exit::Done)
}
