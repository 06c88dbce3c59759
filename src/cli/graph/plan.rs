//! `mgmt plan`: shows what would change, without changing anything.

use std::io::Write;

use serde_json::json;
use sha2::{Digest as _, Sha256};

use mgmt_engine::Graph;
use mgmt_engine::resource::ContentChange;

use crate::agent;
use crate::agent::pending_refreshes::{PendingRefreshFile, RefreshOwner};
use crate::agent::plan::{PlannedResult, plan_graph};
use crate::agent::settings::GraphSource;
use crate::cli::args;
use crate::cli::graph::source::{self, KnownExportsAge};
use crate::cli::graph::validate;
use crate::cli::print::{Colour, ResultStyle};
use crate::common::diagnostic::{Escaped, Printable};
use crate::common::failure::{Exit, Failure};
use crate::common::hex::hex;
use crate::common::host_dir::HostDir;
use crate::graph::assemble;
use crate::kinds::KINDS;

/// Lines of a diff that are printed without `--full-diff`.
const DIFF_LINES_MAX: usize = 200;

/// Runs `mgmt plan`.
///
/// # Errors
/// The graph is wrong, or output cannot be written.
pub fn run(args: &args::PlanArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let source = args.source.resolve()?;
    let host_dir = HostDir::from_args(&args.host_dir)?;
    let mut options = source::assemble_options(&source, &host_dir.hostname)?;
    options.strict = args.source.strict;
    options.site = args.source.site.options();
    options.no_autoedge = args.no_autoedges;
    let (known_exports, age) = source::load_known_exports(&host_dir, &args.host_dir)?;
    let host = source::local_host(&host_dir, &source, true)?;
    let assembled = match &source {
        GraphSource::File(path) => assemble::load(path, &options, &known_exports, KINDS, &host),
        GraphSource::Empty => return Err(Failure::new(Exit::Usage, "an empty graph has no plan: name a graph file")),
    };
    validate::print_problems(&assembled.problems);
    let age = KnownExportsAge::describe(age, &assembled.exchange);
    let Some(graph) = assembled.graph else { return Ok(Exit::Graph) };
    crate::cli::graph::run::prepare_process()?;
    let runtime = agent::runtime()?;
    let owner = RefreshOwner::new(assembled.declares_name.then(|| graph.name()), source.file());
    let refreshes = PendingRefreshFile::in_directory(&host_dir.path()).load(owner, |id| graph.number(id).is_some());
    let mut results = runtime.block_on(async {
        let results = plan_graph(&graph, !args.no_guards, &refreshes).await;
        mgmt_resources::system::reaper::wait_for_stopping_groups().await;
        results
    });
    for (id, reason) in &assembled.exchange.waiting {
        if let Some(number) = graph.number(id) {
            results[number] = PlannedResult::Unknown { reason: format!("it waits for {reason}") };
        }
    }
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let result = if args.output.is_data() {
        args.output.write(&record(&graph, &results, age), &mut out)
    } else {
        print(&mut out, &graph, &results, args, age, style)
    };
    Failure::unless_closed(result.and_then(|()| out.flush()))?;
    let pending = results
        .iter()
        .any(|result| matches!(result, PlannedResult::WouldChange { .. } | PlannedResult::Unknown { .. }));
    let failing = results.iter().any(|result| matches!(result, PlannedResult::WouldFail { .. }));
    Ok(if args.detailed_exitcode { Exit::from_result(failing, pending, true) } else { Exit::Done })
}

/// The age of what is known of other hosts' exports, as text and as JSON.
type ExportsAge = Option<(String, serde_json::Value)>;

fn print(
    out: &mut impl Write,
    graph: &Graph,
    results: &[PlannedResult],
    args: &args::PlanArgs,
    age: ExportsAge,
    style: ResultStyle,
) -> std::io::Result<()> {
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
                write!(out, "{}", line(Colour::Yellow, '~', format!(": would change: {}{noop}", Escaped(drift))))?;
                if let Some(change) = change {
                    write!(out, "{}", indented(&format_diff(change, lines_max), style))?;
                }
            }
            PlannedResult::Unknown { reason } => {
                write!(out, "{}", line(Colour::Cyan, '?', format!(": unknown, because {}", Escaped(reason))))?;
            }
            PlannedResult::WouldFail { fault } => {
                write!(out, "{}", line(Colour::Red, '!', format!(": would fail: {}", Escaped(fault))))?;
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

fn record(graph: &Graph, results: &[PlannedResult], age: ExportsAge) -> serde_json::Value {
    let resources: Vec<_> = graph
        .order()
        .into_iter()
        .map(|number| {
            let mut value = json!({
                "resource": graph.vertices()[number].id.to_string(),
                "answer": results[number].name(),
            });
            match &results[number] {
                PlannedResult::Ok => {}
                PlannedResult::WouldChange { drift, change, noop } => {
                    value["drift"] = json!(drift);
                    value["noop"] = json!(noop);
                    value["diff"] = json!(change.as_ref().map(|change| format_diff(change, usize::MAX)));
                }
                PlannedResult::Unknown { reason } => value["because"] = json!(reason),
                PlannedResult::WouldFail { fault } => value["fault"] = json!(fault),
            }
            value
        })
        .collect();
    let counts: serde_json::Map<_, _> =
        counts(results).into_iter().map(|(name, count)| (name.replace(' ', "_"), json!(count))).collect();
    let mut value = json!({ "format_version": 1, "graph": graph.name(), "counts": counts, "resources": resources });
    if let Some((_, age)) = age {
        value["collected_as_of"] = age;
    }
    value
}

fn indented(text: &str, style: ResultStyle) -> String {
    let paint = |line: &str| match line.as_bytes().first() {
        Some(b'+') => style.paint(Colour::Green, line),
        Some(b'-') => style.paint(Colour::Red, line),
        Some(b'@') => style.paint(Colour::Cyan, line),
        _ => line.to_owned(),
    };
    text.lines().map(|line| format!("    {}\n", paint(line))).collect()
}

/// Contents before and after: a unified diff of texts, size and hash of binary data, nothing of hidden files.
pub fn format_diff(change: &ContentChange, lines_max: usize) -> String {
    if change.hidden {
        return "(contents hidden: not everyone may read the file)".to_owned();
    }
    let (before, after) = (change.before.as_deref(), change.after.as_deref());
    let text = |bytes: Option<&[u8]>| match bytes {
        None => Some(String::new()),
        Some(bytes) => std::str::from_utf8(bytes).ok().filter(|t| !t.contains('\0')).map(ToOwned::to_owned),
    };
    let (Some(old), Some(new)) = (text(before), text(after)) else {
        return format!("binary: {} → {}", size_and_hash(before), size_and_hash(after));
    };
    let diff = similar::TextDiff::from_lines(&old, &new);
    let diff = diff.unified_diff().context_radius(3).to_string();
    let lines: Vec<String> = diff.lines().map(|line| Escaped(line).to_string()).collect();
    if lines.len() <= lines_max {
        return lines.join("\n");
    }
    format!("{}\n(… {} more lines; --full-diff shows them)", lines[..lines_max].join("\n"), lines.len() - lines_max)
}

fn size_and_hash(bytes: Option<&[u8]>) -> String {
    bytes.map_or_else(
        || "nothing".to_owned(),
        |bytes| {
            let hash = hex(&Sha256::digest(bytes)[..8]);
            format!("{} bytes, sha256 {hash}…", bytes.len())
        },
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn diff(before: Option<&[u8]>, after: Option<&[u8]>, hidden: bool) -> String {
        format_diff(&ContentChange { before: before.map(Into::into), after: after.map(Into::into), hidden }, 200)
    }

    #[test]
    fn differences() {
        expect![[r"
            @@ -1,2 +1,2 @@
             one
            -two
            +zwei"]]
        .assert_eq(&diff(Some(b"one\ntwo\n"), Some(b"one\nzwei\n"), false));
        expect!["binary: 2 bytes, sha256 06eb7d6a69ee19e5… → nothing"].assert_eq(&diff(Some(b"\0\xff"), None, false));
        expect!["(contents hidden: not everyone may read the file)"].assert_eq(&diff(Some(b"secret"), None, true));
        assert!(diff(None, Some(b"\x1b[2J"), false).contains("\\u{1b}[2J"), "a diff must not move the cursor");
        let wide = "x".repeat(500);
        assert!(diff(None, Some(wide.as_bytes()), false).contains(&wide), "a line of a diff is shown whole");
        let long: String = (0..1000).map(|n| format!("{n}\n")).collect();
        let shown = diff(None, Some(long.as_bytes()), false);
        assert!(shown.lines().count() == 201 && shown.contains("801 more lines"), "{shown}");
    }
}
