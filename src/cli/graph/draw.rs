//! `mgmt graph`: draws a graph file.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use mgmt_base::diagnostic::Printable;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_engine::graph::Graph;
use mgmt_host::HostServices;
use mgmt_resources::KindInfo;
use mgmt_site::assemble::options::AssembleOptions;
use mgmt_site::assemble::{self, AssembledGraph, KnownExports};

use crate::cli::args::{self, DrawingFormat};
use crate::cli::{picture, print};

/// Draws a graph file. Its problems are written to `problems`, which is standard error.
///
/// # Errors
/// The file contains no valid graph, the graph is too large for the format, or output cannot be written.
pub fn run(
    args: &args::DrawArgs,
    kinds: &[&'static KindInfo],
    host: &Arc<HostServices>,
    out: &mut dyn Write,
    problems: &mut dyn Write,
) -> Result<Exit, Failure> {
    let path = Path::new(&args.file);
    let mut options = AssembleOptions::for_file(path).map_err(|error| {
        Failure::new(Exit::Graph, format!("cannot find the directory of {}: {error}", path.display()))
    })?;
    options.no_autoedge = args.no_autoedges;
    options.site = args.site.options();
    options.hostname = mgmt_base::host_dir::resolve_hostname(args.hostname.as_deref())?;
    draw(args, &assemble::load(path, &options, &KnownExports::default(), kinds, host), out, problems)
}

fn draw(
    args: &args::DrawArgs,
    assembled: &AssembledGraph,
    out: &mut dyn Write,
    problems: &mut dyn Write,
) -> Result<Exit, Failure> {
    // As for all messages: if they cannot be printed, the result does not change.
    write!(problems, "{}", assembled.problems.labelled()).ok();
    let Some(graph) = &assembled.graph else {
        let errors = assembled.problems.errors();
        let errors = counted(errors as u64, "error");
        let message = format!("{}: {errors}, so there is nothing to draw", assembled.problems.file());
        return Err(Failure::new(Exit::Graph, message));
    };
    let drawing = render(graph, drawing_format(args)?)?;
    match &args.output {
        None => print::text(&drawing, out)?,
        Some(path) => fs::write(path, drawing).map_err(|error: io::Error| {
            Failure::new(Exit::CannotCreate, format!("cannot write {}: {error}", path.display()))
        })?,
    }
    Ok(Exit::Done)
}

/// The format that was given, or that the ending of the output file stands for.
fn drawing_format(args: &args::DrawArgs) -> Result<DrawingFormat, Failure> {
    let Some(output) = args.output.as_ref().filter(|_| args.format.is_none()) else {
        return Ok(args.format.unwrap_or(DrawingFormat::Dot));
    };
    let ending = output.extension().map(|ending| ending.to_string_lossy().to_lowercase()).unwrap_or_default();
    match &*ending {
        "svg" => Ok(DrawingFormat::Svg),
        "mmd" | "mermaid" | "md" => Ok(DrawingFormat::Mermaid),
        "png" | "pdf" | "jpg" | "jpeg" | "gif" | "ps" | "webp" | "html" => {
            let file = Printable(&args.file);
            let message = format!(
                "cannot draw {}: use a name that ends in .svg, or Graphviz: mgmt graph {file} | dot -T{ending} -o {}",
                output.display(),
                output.display()
            );
            Err(Failure::new(Exit::Usage, message))
        }
        _ => Ok(DrawingFormat::Dot),
    }
}

fn render(graph: &Graph, format: DrawingFormat) -> Result<String, Failure> {
    match format {
        DrawingFormat::Dot => Ok(picture::dot(graph, None)),
        DrawingFormat::Mermaid => Ok(picture::mermaid(graph, None)),
        DrawingFormat::Svg => picture::svg(graph, None).map_err(|error| Failure::new(Exit::Usage, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mgmt_base::diagnostic::{GraphProblem, SourceLocation};

    fn args(format: DrawingFormat, output: Option<&Path>) -> args::DrawArgs {
        let output = output.map(Path::to_owned);
        args::DrawArgs {
            file: "g.yaml".into(),
            format: Some(format),
            output,
            no_autoedges: false,
            hostname: None,
            site: args::SiteArgs::default(),
        }
    }

    fn assembled(graph: Option<Graph>, problem: GraphProblem) -> AssembledGraph {
        let mut problems = mgmt_base::diagnostic::GraphProblems::for_file("g.yaml");
        problems.push(problem);
        AssembledGraph { graph, problems, ..AssembledGraph::default() }
    }

    #[test]
    fn an_invalid_graph_is_reported_and_not_drawn() {
        let invalid = assembled(None, GraphProblem::error(SourceLocation::new(3, 1), "", "bad"));
        let (mut out, mut problems) = (Vec::new(), Vec::new());
        let failure =
            draw(&args(DrawingFormat::Dot, None), &invalid, &mut out, &mut problems).expect_err("it is broken");
        assert_eq!(failure, Failure::new(Exit::Graph, "g.yaml: 1 error, so there is nothing to draw"));
        assert_eq!(String::from_utf8_lossy(&problems), "g.yaml:3:1: error: bad\n");
        assert!(out.is_empty());
    }

    #[test]
    fn a_graph_with_warnings_is_drawn() {
        let with_warning = assembled(Some(Graph::new("g")), GraphProblem::warning(None, "", "odd"));
        for (format, start) in
            [(DrawingFormat::Dot, "digraph \"g\""), (DrawingFormat::Mermaid, "flowchart"), (DrawingFormat::Svg, "<svg")]
        {
            let (mut out, mut problems) = (Vec::new(), Vec::new());
            assert_eq!(draw(&args(format, None), &with_warning, &mut out, &mut problems), Ok(Exit::Done));
            assert!(String::from_utf8_lossy(&out).starts_with(start));
            assert_eq!(String::from_utf8_lossy(&problems), "g.yaml: warning: odd\n");
        }
    }

    #[test]
    fn the_ending_of_the_output_file_selects_the_format() {
        let format = |output: &str| {
            let args = args::DrawArgs { format: None, ..args(DrawingFormat::Dot, Some(Path::new(output))) };
            drawing_format(&args).map_err(|failure| failure.to_string())
        };
        assert_eq!(format("a.SVG"), Ok(DrawingFormat::Svg));
        assert_eq!(format("a.mmd"), Ok(DrawingFormat::Mermaid));
        assert_eq!(
            ["a.dot", "a.gv", "a"].map(format),
            [Ok(DrawingFormat::Dot), Ok(DrawingFormat::Dot), Ok(DrawingFormat::Dot)]
        );
        assert!(format("a.png").is_err_and(|message| message.contains("dot -Tpng -o a.png")));
        assert_eq!(drawing_format(&args(DrawingFormat::Dot, Some(Path::new("a.png")))), Ok(DrawingFormat::Dot));
    }

    #[test]
    fn the_drawing_is_written_to_the_output_file() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let path = root.path().join("g.svg");
        let valid = assembled(Some(Graph::new("g")), GraphProblem::warning(None, "", "odd"));
        let mut out = Vec::new();
        draw(&args(DrawingFormat::Svg, Some(&path)), &valid, &mut out, &mut io::sink()).expect("it is writable");
        assert!(out.is_empty() && fs::read_to_string(&path).expect("it is there").starts_with("<svg"));
        let missing_directory = root.path().join("no/g.svg");
        let failure = draw(&args(DrawingFormat::Svg, Some(&missing_directory)), &valid, &mut out, &mut io::sink());
        assert_eq!(failure.expect_err("no such directory").exit, Exit::CannotCreate);
    }
}
