//! Commands: many fast ones, and a chain of slow ones.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use mgmt_testkit::random::Random;

use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::tools::{BenchRun, Contender, floor_command, in_turn, medians, time_command};

/// The numbers of processes that a floor runs at the same time. The fastest counts.
const AT_ONCE: [&str; 3] = ["2", "8", "64"];

pub(crate) fn layers(bench: &BenchRun) -> Vec<Figure> {
    let (width, layers) = (bench.size_for(100, 20), 10);
    let count = width * layers;
    let commands: Vec<_> = (0..count).map(|n| (format!("v{n:05}"), "true".to_owned())).collect();
    let graphs = write_graphs(bench, &graph(&commands, &edges(width, layers)));
    // A run with a log shows that all commands run. The timed runs only have to succeed.
    for (binary, graph) in bench.binaries.iter().zip(&graphs) {
        let output = binary.converge_command(graph).stderr(Stdio::piped()).output().expect("it can be started");
        let log = String::from_utf8_lossy(&output.stderr).replace(',', "");
        assert!(log.contains(&format!(" {count} changes 0 failures")), "{log}");
    }
    let race = |verb, what: &str, floor: &str| {
        let floors = AT_ONCE.map(|at_once| format!("{floor}, {at_once} at once"));
        let run = |contender| match contender {
            Contender::Binary(at) => time_command(bench.binaries[at].converge_command(&graphs[at])),
            Contender::Floor(at) => time_command(floor_command(&[verb, &count.to_string(), AT_ONCE[at]])),
        };
        let (ours, name, floor) = bench.race(bench.size_for(9, 3), &floors.each_ref().map(String::as_str), run);
        Figure::new(what, FigureUnit::Millis, &ours).beside(name, floor)
    };
    let what = format!("{count} × `true` in {layers} random layers");
    vec![
        race("spawn", &what, "bare spawn").target(FigureTarget::RatioAtMost(1.2)),
        race("capture", &format!("{what}, beside a floor that reads the output"), "two pipes and a process group"),
    ]
}

pub(crate) fn chain(bench: &BenchRun) -> Vec<Figure> {
    let seconds = bench.size_for(1.0, 0.1);
    let commands: Vec<_> = (1..=4).map(|n| (format!("exec{n}"), format!("sleep {seconds}"))).collect();
    let graphs = write_graphs(bench, &graph(&commands, &[(0, 1), (1, 2)]));
    let run = |at: usize| time_command(bench.binaries[at].converge_command(&graphs[at]));
    let (ours, floor) = (medians(&in_turn(bench.size_for(3, 1), graphs.len(), run)), 3e3 * seconds);
    assert!(ours.iter().all(|time| *time >= floor), "the commands have not run one after another");
    let figure = Figure::new(format!("3 × `sleep {seconds}` in a chain, 1 beside"), FigureUnit::Millis, &ours);
    vec![figure.beside("the sum", floor)]
}

/// Writes the graph once for each binary, so that each has its own state.
fn write_graphs(bench: &BenchRun, text: &str) -> Vec<PathBuf> {
    bench.for_each_binary(|_| {
        let file = bench.new_directory().join("graph.yaml");
        fs::write(&file, text).expect("space");
        file
    })
}

/// Each vertex depends on one to three of the layer before.
fn edges(width: usize, layers: usize) -> Vec<(usize, usize)> {
    let (mut random, mut edges) = (Random::new(1), Vec::new());
    for n in width..width * layers {
        let mut before: Vec<_> = (0..=random.below(3)).map(|_| (n / width - 1) * width + random.below(width)).collect();
        before.sort_unstable();
        before.dedup();
        edges.extend(before.into_iter().map(|from| (from, n)));
    }
    edges
}

fn graph(commands: &[(String, String)], edges: &[(usize, usize)]) -> String {
    let mut text = String::from("graph: bench\nresources:\n  exec:\n");
    for (name, command) in commands {
        writeln!(text, "  - name: {name}\n    cmd: {command}").expect("memory");
    }
    text.push_str("edges:\n");
    for (n, (from, to)) in edges.iter().enumerate() {
        let (from, to) = (&commands[*from].0, &commands[*to].0);
        writeln!(text, "- name: e{n}\n  from: {{kind: exec, name: {from}}}\n  to: {{kind: exec, name: {to}}}")
            .expect("memory");
    }
    text
}
