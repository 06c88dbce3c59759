//! `mgmt test`: runs the tests of a site and of its modules. It reads and changes nothing of this host.

use std::io::Write;
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::{Escaped, GraphProblem};
use mgmt_base::diff::{DIFF_LINES_MAX, format_diff};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_engine::resource::ContentChange;
use mgmt_site::assemble::KnownExports;
use mgmt_site::expectations::{TestFile, UnmetExpectation};
use mgmt_site::site_files::{
    USUAL_GRAPH_FILE, is_graph_directory, is_graph_member, is_misnamed_member, list_directory,
};
use serde::Serialize;

use crate::cli::args::{FleetArgs, TestArgs};
use crate::cli::graph::fleet::SiteReader;
use crate::cli::print;

const TESTS_DIRECTORY: &str = "tests";
/// Deepest nesting of `modules` directories. A link may lead back.
const DEPTH_MAX: usize = 16;

/// What `--json` prints.
#[derive(Serialize)]
struct TestRecord<'a> {
    passed: bool,
    tests: &'a [TestResult],
}

#[derive(Serialize)]
struct TestResult {
    file: String,
    name: String,
    /// The expectations that are not met.
    failures: Vec<String>,
}

/// The graph in a directory.
fn graph_in(directory: &Path) -> Option<PathBuf> {
    let file = [USUAL_GRAPH_FILE, "site.yaml"].map(|name| directory.join(name)).into_iter().find(|path| path.is_file());
    if is_graph_directory(directory) { Some(directory.to_owned()) } else { file }
}

/// Adds each file of tests at or below a directory, with its graph.
fn find_tests(
    directory: &Path,
    graph: Option<PathBuf>,
    depth: usize,
    found: &mut Vec<(PathBuf, PathBuf)>,
) -> Result<(), Failure> {
    let list = |name: &str| match list_directory(&directory.join(name)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(|error| Failure::path("read", &directory.join(name), &error)),
    };
    if let Some(graph) = graph.or_else(|| graph_in(directory)) {
        let files = list(TESTS_DIRECTORY)?.into_iter().filter(|file| is_graph_member(file) || is_misnamed_member(file));
        found.extend(files.map(|file| (file.strip_prefix(".").unwrap_or(&file).to_owned(), graph.clone())));
    }
    let modules = list("modules")?.into_iter().filter(|module| module.is_dir() && depth < DEPTH_MAX);
    modules.into_iter().try_for_each(|module| find_tests(&module, None, depth + 1, found))
}

fn describe(UnmetExpectation { problem, texts }: UnmetExpectation, file: &str) -> String {
    let diff = texts.map(|(wanted, found)| {
        let change =
            ContentChange { before: Some(wanted.into_bytes()), after: Some(found.into_bytes()), hidden: false };
        format!("; - is expected, + is found:\n{}", format_diff(&change, DIFF_LINES_MAX))
    });
    format!("{}{}", problem.line(file), diff.unwrap_or_default())
}

fn run_file(reader: &SiteReader, path: &Path, graph: &Path) -> Result<Vec<TestResult>, Failure> {
    let file = path.display().to_string();
    let invalid = |problem: GraphProblem| Failure::new(Exit::Graph, problem.line(&file).to_string());
    let (tests, mut site) = (TestFile::read(path).map_err(invalid)?, reader.open(graph)?);
    let mut results = Vec::new();
    for test in tests.tests() {
        test.prepare(&mut site.options).map_err(invalid)?;
        let unmet = test.check(
            &site.assemble_here(&KnownExports::default()),
            &mgmt_site::assemble::shipped_kinds(mgmt_agent::kinds::KINDS),
        );
        let failures = unmet.into_iter().map(|unmet| describe(unmet, &file)).collect();
        results.push(TestResult { file: file.clone(), name: test.name(), failures });
    }
    Ok(results)
}

/// Runs `mgmt test`.
///
/// # Errors
/// There is no test, or a file of tests is wrong.
pub fn run(args: &TestArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let fleet =
        FleetArgs { agent: Default::default(), mesh: None, identity: args.identity.clone(), site: Default::default() };
    let (reader, mut results) = (SiteReader::new(&fleet)?, Vec::new());
    for path in &args.paths {
        let (mut found, before) = (Vec::new(), results.len());
        match path.parent().filter(|_| path.is_file()) {
            Some(parent) if parent.ends_with(TESTS_DIRECTORY) => found.extend(
                graph_in(&Path::new(".").join(parent.parent().unwrap_or(parent))).map(|graph| (path.clone(), graph)),
            ),
            Some(parent) => find_tests(parent, Some(path.clone()), 0, &mut found)?,
            None => find_tests(path, None, 0, &mut found)?,
        }
        for (file, graph) in found {
            results.extend(run_file(&reader, &file, &graph)?);
        }
        if results.len() == before {
            let message = format!(
                "{} has no tests: put them in tests/*.yaml beside a graph file. See `mgmt explain tests`",
                path.display()
            );
            return Err(Failure::new(Exit::Failed, message));
        }
    }
    let failed = results.iter().filter(|result| !result.failures.is_empty()).count();
    if args.output.is_data() {
        args.output.print(&print::versioned(TestRecord { passed: failed == 0, tests: &results }), out)?;
    } else {
        for TestResult { file, name, failures } in &results {
            let verdict = if failures.is_empty() { "ok    " } else { "FAILED" };
            let details: String =
                failures.iter().flat_map(|failure| failure.lines()).map(|line| format!("  {line}\n")).collect();
            print::text(&format!("{verdict} {}: {}\n{details}", Escaped(file), Escaped(name)), out)?;
        }
        print::text(&format!("{}, {failed} failed\n", counted(results.len() as u64, "test")), out)?;
    }
    Ok(if failed == 0 { Exit::Done } else { Exit::Failed })
}
