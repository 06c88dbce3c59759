//! `mgmt validate`: reports all problems of graph files.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use mgmt_agent::service_view::ServiceView;
use mgmt_base::diagnostic::{Escaped, Printable};
use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_base::failure::{Exit, Failure, print_message};
use mgmt_base::plural::counted;
use mgmt_site::assemble::{AssembledGraph, KnownExports};
use mgmt_site::fleet::Fleet;
use serde::Serialize;

use crate::cli::args;
use crate::cli::graph::fleet::{OpenedSite, SiteReader, check_member, load_fleet};
use crate::cli::graph::fleet_review::FleetReview;
use crate::cli::graph::problems::print_problems;
use crate::cli::graph::site_review::review_site;
use crate::cli::graph::source;
use crate::cli::print::versioned;

/// Runs `mgmt validate`.
///
/// # Errors
/// Output cannot be written.
pub fn run(args: &args::ValidateArgs) -> Result<Exit, Failure> {
    args.files.iter().try_for_each(|file| source::check_language(file))?;
    let reader = SiteReader::new(&args.fleet)?;
    let fleet = (args.all_hosts || args.fleet.mesh.is_some()).then(|| load_fleet(&args.fleet)).transpose()?;
    let service = ServiceView::find(&args.fleet.agent.host_dir)?;
    let files = match args.files.is_empty() && args.puppet.puppet.is_none() {
        true => vec![source::agent_graph(&service)?.display().to_string()],
        false => args.files.clone(),
    };
    let (mut reports, mut warnings) = (Vec::new(), Vec::new());
    let code = args.puppet.puppet.as_ref().map(|path| path.display().to_string());
    for (file, is_code) in files.iter().map(|file| (file, false)).chain(code.iter().map(|file| (file, true))) {
        let mut site = reader.open(Path::new(file))?;
        (site.options.strict, site.options.site.is_review) = (!args.no_strict, true);
        site.options.site.front_end = args.puppet.options();
        if fleet.is_none() {
            service.complete(Some(Path::new(file)), &mut site.options.site);
        }
        let _catalog =
            site.compile_source_code(Path::new(file), is_code, args.fleet.agent.host_dir.hostname.as_deref())?;
        let first = reports.len();
        if let Some(fleet) = &fleet {
            let only = (!args.all_hosts && args.fleet.agent.host_dir.hostname.is_some()).then_some(&*reader.hostname);
            warnings.extend(validate_fleet(file, &mut site, fleet, only, &mut reports)?);
        } else {
            reports.push(ValidationReport::new(file, None, site.assemble_here(&KnownExports::default())));
        }
        // Otherwise it would repeat their errors.
        if reports[first..].iter().all(|report| report.valid) {
            let review = review_site(&site.site, &reader, &service, &files)?;
            warnings.extend(review.warnings);
            reports[first..].iter_mut().for_each(|report| report.add_errors(&review.errors));
        }
    }
    let (all_valid, mut out) = (reports.iter().all(|report| report.valid), std::io::stdout().lock());
    Failure::unless_closed(if args.output.is_data() {
        args.output
            .write(&versioned(ValidationRecord { valid: all_valid, files: &reports, warnings: &warnings }), &mut out)
    } else {
        if fleet.is_some() {
            print_by_host(&reports)
        } else {
            reports.iter().for_each(|report| print_problems(&report.problems))
        }
        warnings.iter().for_each(|warning| tracing::warn!("{}", Escaped(warning)));
        reports.iter().filter(|report| report.valid).try_for_each(|report| report.print(&mut out))
    })?;
    let silent = fleet.iter().flat_map(|fleet| &fleet.silent);
    let silent =
        silent.inspect(|(host, why)| tracing::warn!("not validated for {}: {}", Escaped(host), Escaped(why))).count();
    let has_warnings = !warnings.is_empty() || reports.iter().any(|report| report.problems.has_errors_or_warnings());
    if all_valid && has_warnings && args.fail_on_warnings {
        return Err(Failure::new(Exit::Graph, "there are warnings, and --fail-on-warnings is set"));
    }
    Ok(match (all_valid, silent) {
        (false, _) => Exit::Graph,
        (true, 0) => Exit::Done,
        (true, _) => Exit::TryAgain,
    })
}

/// Adds a report for each host of a fleet, or for `only` one. Returns the warnings about the fleet.
fn validate_fleet<'a>(
    file: &'a str,
    site: &mut OpenedSite,
    fleet: &'a Fleet,
    only: Option<&str>,
    reports: &mut Vec<ValidationReport<'a>>,
) -> Result<Vec<String>, Failure> {
    only.into_iter().try_for_each(|host| check_member(fleet, host))?;
    let mesh = site.settle(fleet)?;
    let mut review = FleetReview::default();
    for host in fleet.hosts.keys().filter(|host| only.is_none_or(|only| only == *host)) {
        let assembled = site.assemble_for(host, fleet, &mesh);
        review.add(host, &assembled);
        reports.push(ValidationReport::new(file, Some(host), assembled));
    }
    Ok(review.warnings(site, fleet, only.is_none()))
}

/// What `--json` prints.
#[derive(Serialize)]
struct ValidationRecord<'a> {
    valid: bool,
    files: &'a [ValidationReport<'a>],
    /// What concerns the whole site or fleet.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    warnings: &'a [String],
}

/// The result for one graph and one host.
#[derive(Serialize)]
struct ValidationReport<'a> {
    file: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<&'a str>,
    valid: bool,
    vertices: Option<usize>,
    edges: Option<usize>,
    elsewhere: usize,
    #[serde(flatten, serialize_with = "GraphProblems::serialize_with_notes")]
    problems: GraphProblems,
    /// The resources that wait for a value. They are checked only in part.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    waiting: BTreeMap<String, String>,
}

impl<'a> ValidationReport<'a> {
    fn new(file: &'a str, host: Option<&'a str>, assembled: AssembledGraph) -> Self {
        let (vertices, edges) =
            assembled.graph.as_ref().map(|graph| (graph.vertices().len(), graph.all_edges().count())).unzip();
        let waiting =
            assembled.exchange.waiting.iter().map(|(id, reason)| (id.to_string(), reason.to_string())).collect();
        Self {
            file,
            host,
            valid: vertices.is_some() && assembled.rejected == 0,
            vertices,
            edges,
            elsewhere: assembled.for_other_hosts,
            problems: assembled.problems,
            waiting,
        }
    }

    fn add_errors(&mut self, errors: &[String]) {
        self.valid &= errors.is_empty();
        self.problems.extend(errors.iter().map(|error| GraphProblem::error(None, "a module for other hosts", error)));
    }

    fn print(&self, out: &mut impl Write) -> std::io::Result<()> {
        let count = |count: Option<usize>, noun| counted(count.unwrap_or_default() as u64, noun);
        let host = self.host.map(|host| format!(" for {}", Escaped(host))).unwrap_or_default();
        writeln!(
            out,
            "{}: valid{host}: {}, {}",
            self.file,
            count(self.vertices, "resource"),
            count(self.edges, "edge")
        )?;
        self.waiting
            .iter()
            .try_for_each(|(id, reason)| writeln!(out, "  {} would wait for {}", Escaped(id), Escaped(reason)))
    }
}

/// Prints each problem once, with the hosts that have it.
fn print_by_host(reports: &[ValidationReport<'_>]) {
    let (mut order, mut hosts) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for ValidationReport { problems, host, .. } in reports {
        let more =
            (problems.hidden_count() > 0).then(|| format!("{}: and {} more", problems.file(), problems.hidden_count()));
        for text in problems.shown().iter().map(|problem| problems.labelled_lines(problem).join("\n")).chain(more) {
            hosts
                .entry(text)
                .or_insert_with_key(|text| {
                    order.push(text.clone());
                    Vec::new()
                })
                .extend(*host);
        }
    }
    for text in order {
        print_message(format_args!("{text}\n  on {}\n", Printable(&hosts[&text].join(", "))));
    }
}
