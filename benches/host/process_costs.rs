//! The start of the program, its memory and wake-ups while idle, and its growth with reloads.

use std::fs;
use std::process::Command;
use std::time::Duration;

use crate::agent::BenchAgent;
use crate::figure::{Figure, FigureTarget, FigureUnit, GROWTH_TARGET};
use crate::process::{ThreadCounters, count_handles, memory_mib};
use crate::supervisor::run_to_exit;
use crate::tools::{
    BenchRun, Contender, FileSite, MgmtBinary, NOT_DURABLE_LINE, graph, in_turn, medians, text_of, time_command,
    wait_until,
};

pub(crate) fn start(bench: &BenchRun) -> Vec<Figure> {
    let sites = bench.for_each_binary(|binary| FileSite::converged(bench, binary, 1));
    let (ours, name, floor) = bench.race(bench.size_for(300, 30), &["`/bin/true`"], |contender| match contender {
        Contender::Binary(at) => time_command(bench.binaries[at].converge_command(&sites[at].graph)),
        Contender::Floor(_) => time_command(Command::new("/bin/true")),
    });
    sites.iter().for_each(FileSite::verify);
    let figure = Figure::new("start to exit, one clean file", FigureUnit::Millis, &ours);
    vec![figure.beside(name, floor).target(FigureTarget::RatioAtMost(6.0))]
}

/// Small files that would take very long without the limits of the reader.
pub(crate) fn invalid_graphs(bench: &BenchRun) -> Vec<Figure> {
    let aliases = (1..12).fold("graph: g\nresources:\n  a0: &a0 [x]\n".to_owned(), |text, level| {
        text + &format!("  a{level}: &a{level} [{}]\n", vec![format!("*a{}", level - 1); 10].join(", "))
    });
    let brackets = format!("graph: g\nx: {}", "[".repeat(100_000));
    let lines = |count: usize, line: fn(usize) -> String| (0..count).map(line).collect::<String>();
    let bad_edge = |n| format!("- {{from: {{kind: noop, name: x{n}}}, to: {{kind: noop, name: n1}}}}\n");
    let noops = lines(10_000, |n| format!("  - name: n{n}\n"));
    let graphs = [
        ("aliases that multiply", aliases),
        ("100,000 open brackets", brackets),
        ("16 MiB of nested lists", "- ".repeat(1 << 23)),
        ("four million values", "- a\n".repeat(1 << 22)),
        ("a million values in one line", format!("a: [{}]", "x,".repeat(1 << 20))),
        ("two million values in one item", format!("- [{}]", "x,".repeat(1_999_000))),
        ("a name of 16 MiB", format!("graph: ['{}']", "x".repeat((1 << 24) - 20))),
        ("200,000 anchors", lines(200_000, |n| format!("- &a{n} x\n"))),
        ("10,000 unknown kinds", format!("graph: g\nresources:\n{}", lines(10_000, |n| format!("  k{n}: []\n")))),
        ("10,000 wrong edges", format!("graph: g\nresources:\n  noop:\n{noops}edges:\n{}", lines(10_000, bad_edge))),
    ];
    let figures = graphs.map(|(what, text)| {
        let file = bench.new_directory().join("graph.yaml");
        fs::write(&file, text).expect("space");
        let times = in_turn(bench.size_for(15, 3), bench.binaries.len(), |at| {
            run_to_exit(bench.binaries[at].command(&["validate", text_of(&file)]), 65).as_secs_f64() * 1e3
        });
        Figure::new(format!("refuse a graph with {what}"), FigureUnit::Millis, &medians(&times))
            .target(FigureTarget::AtMost(1_000.0))
    });
    figures.into()
}

/// An idle agent of each binary. Another process has created its files, so it has only checked them.
fn start_idle_agents(bench: &BenchRun, files: usize) -> Vec<BenchAgent<'_>> {
    let start = |binary| BenchAgent::start(binary, &FileSite::converged(bench, binary, files).graph);
    let agents = bench.binaries.iter().map(start).collect();
    std::thread::sleep(Duration::from_millis(bench.size_for(2_000, 200)));
    agents
}

pub(crate) fn memory(bench: &BenchRun) -> Vec<Figure> {
    let files = bench.size_for(5_000, 1_000);
    let [alone, with_files] = [1, files + 1].map(|files| {
        start_idle_agents(bench, files).iter().map(|agent| memory_mib(&agent.process)).collect::<Vec<_>>()
    });
    let added = with_files.iter().zip(&alone).map(|(memory, alone)| (memory - alone) * 1e3 / files as f64);
    let sizes = bench.for_each_binary(|binary| fs::metadata(&binary.0).expect("it exists").len() as f64 / 1_048_576.0);
    vec![
        Figure::new("memory of an agent with one file", FigureUnit::Mebibytes, &alone),
        Figure::new("memory for each 1000 files", FigureUnit::Mebibytes, &added.collect::<Vec<_>>()),
        Figure::new("size of the binary", FigureUnit::Mebibytes, &sizes),
    ]
}

pub(crate) fn idle(bench: &BenchRun) -> Vec<Figure> {
    let (files, seconds) = (bench.size_for(5_000, 200), bench.size_for(15, 1));
    let agents = start_idle_agents(bench, files);
    // The start has late effects: the history is synced after 5 seconds, and spare threads end after 10.
    std::thread::sleep(Duration::from_secs(bench.size_for(10, 0)));
    // The thread for watches also wakes when other programs change parent directories.
    let read = |agent: &BenchAgent<'_>| ThreadCounters::read([&agent.process]).without("watches");
    let before: Vec<_> = agents.iter().map(read).collect();
    std::thread::sleep(Duration::from_secs(seconds));
    let wake_ups: Vec<_> =
        agents.iter().zip(&before).map(|(agent, before)| read(agent).since(before).wake_ups).collect();
    let what = format!("wake-ups in {seconds} idle s, {files} files, no mesh");
    vec![Figure::new(what, FigureUnit::Count, &wake_ups).target(FigureTarget::AtMost(0.0))]
}

pub(crate) fn growth_with_reloads(bench: &BenchRun) -> Vec<Figure> {
    let few = bench.size_for(100, 4);
    let mut agents: Vec<_> = bench.binaries.iter().map(|binary| ReloadedAgent::start(bench, binary)).collect();
    // For each binary, after each tenth of the reloads: CPU for a reload of that tenth, memory, handles.
    let tenths = in_turn(10, agents.len(), |at| {
        let before = ThreadCounters::read([&agents[at].agent.process]);
        (0..few).for_each(|_| agents[at].reload());
        let process = &agents[at].agent.process;
        let cpu = ThreadCounters::read([process]).since(&before).cpu_millis / few as f64;
        [cpu, memory_mib(process), count_handles(process) as f64]
    });
    let parts = [
        (format!("CPU for each of the last {few}"), FigureUnit::Millis),
        ("memory".to_owned(), FigureUnit::Mebibytes),
        ("descriptors, watches and threads".to_owned(), FigureUnit::Count),
    ];
    let figures = parts.into_iter().enumerate().map(|(part, (what, unit))| {
        let after = |tenth: usize| tenths.iter().map(|values| values[tenth][part]).collect::<Vec<_>>();
        Figure::new(format!("{} reloads, {what}", 10 * few), unit, &after(9))
            .beside_each(&format!("{few} reloads"), &after(0))
            .target(GROWTH_TARGET)
    });
    figures.collect()
}

/// An agent whose graph alternates between two versions.
struct ReloadedAgent<'a> {
    agent: BenchAgent<'a>,
    site: FileSite,
    reloads: usize,
}

impl<'a> ReloadedAgent<'a> {
    fn start(bench: &BenchRun, binary: &'a MgmtBinary) -> Self {
        let site = FileSite::new(bench, 15, NOT_DURABLE_LINE);
        Self { agent: BenchAgent::start(binary, &site.graph), site, reloads: 0 }
    }

    /// The two versions overlap, so each reload keeps, adds and removes resources.
    fn reload(&mut self) {
        self.reloads += 1;
        let (first, new) = (5 * (self.reloads % 2), self.site.graph.with_file_name("new.yaml"));
        fs::write(&new, graph(&self.site.directory, first..first + 15, NOT_DURABLE_LINE)).expect("space");
        let logged = self.agent.process.log_length();
        fs::rename(&new, &self.site.graph).expect("a rename");
        wait_until("the agent logs the reload", Duration::from_millis(2), || {
            let log = self.agent.process.log_from(logged);
            log.split_once("graph replaced").is_some_and(|(_, later)| later.contains("converged after"))
        });
    }
}
