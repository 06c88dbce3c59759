//! One input of a large graph changes: a host joins, another host announces a value, or a value is edited.

use std::fs;
use std::path::PathBuf;
use std::thread::sleep;

use crate::agent::BenchAgent;
use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::fleet::{BenchFleet, MASTERS, SETTLE_TIME, key, replace, wait_for_text};
use crate::process::{command_cpu_millis, cpu_millis, memory_mib};
use crate::tools::{BenchRun, MgmtBinary, entry, has_contents, median, text_of};

/// The host whose key changes.
const ANNOUNCER: usize = MASTERS;
/// The hosts with the small and the large graph. Both see the same changes.
const READERS: [usize; 2] = [MASTERS + 1, MASTERS + 2];

/// Files that read no value.
struct PlainFiles {
    directory: PathBuf,
    count: usize,
}

impl PlainFiles {
    fn items(&self) -> String {
        let item = |n| format!("  - path: {}\n    content: text {n}\n", entry(&self.directory, n).display());
        (0..self.count).map(item).collect()
    }

    fn verify(&self) {
        assert!((0..self.count).all(|n| has_contents(&entry(&self.directory, n), &format!("text {n}"))));
    }
}

fn announcing_graph(key: &str) -> String {
    format!("resources:\n  kv: [{{name: keys, mapped: true, value: '{key}'}}]\n")
}

/// Starts the next host. It writes the keys of all into one file, and has this many other files.
fn start_reader(fleet: &mut BenchFleet<'_>, count: usize) {
    let host = fleet.hosts.len();
    let (files, known) = (PlainFiles { directory: fleet.path(host, "files"), count }, fleet.path(host, "files/known"));
    fleet.write_site_file(host, "known.j2", "{% for key in keys %}\n{{ key.host }} {{ key.value }}\n{% endfor %}\n");
    let reader = format!("  - {{path: {}, template: known.j2}}\n", known.display());
    fleet.start(&format!("collect: [{{map: keys}}]\nresources:\n  file:\n{reader}{}", files.items()));
    (0..count).for_each(|n| wait_for_text(&entry(&files.directory, n), |_| true));
    files.verify();
}

fn wait_for_key(fleet: &BenchFleet<'_>, key: &str) {
    READERS.iter().for_each(|host| wait_for_text(&fleet.path(*host, "files/known"), |text| text.contains(key)));
}

fn join_silently(fleet: &mut BenchFleet<'_>, _: usize) {
    let proof = fleet.path(fleet.hosts.len(), "files/joined");
    let file = format!("{{path: {}, content: '{{{{ keys | length }}}}'}}", proof.display());
    fleet.start(&format!("collect: [{{map: keys}}]\nresources:\n  file: [{file}]\n"));
    wait_for_text(&proof, |text| text != "0");
}

fn change_key(fleet: &mut BenchFleet<'_>, round: usize) {
    fleet.edit(ANNOUNCER, &announcing_graph(&key(ANNOUNCER, round)));
    wait_for_key(fleet, &key(ANNOUNCER, round));
}

fn join_with_key(fleet: &mut BenchFleet<'_>, _: usize) {
    let key = key(fleet.hosts.len(), 0);
    fleet.start(&announcing_graph(&key));
    wait_for_key(fleet, &key);
}

type FleetStep = fn(&mut BenchFleet<'_>, usize);

/// The median CPU time of each reader, from a step until it has settled.
fn readers_cost(fleet: &mut BenchFleet<'_>, rounds: usize, step: FleetStep) -> [f64; 2] {
    let used = |fleet: &BenchFleet<'_>| READERS.map(|host| cpu_millis(&fleet.hosts[host]));
    let mut totals = vec![used(fleet)];
    for round in 1..=rounds {
        step(fleet, round);
        sleep(SETTLE_TIME);
        totals.push(used(fleet));
    }
    [0, 1].map(|reader| median(&Vec::from_iter(totals.windows(2).map(|pair| pair[1][reader] - pair[0][reader]))))
}

pub(crate) fn announced(bench: &BenchRun) -> Vec<Figure> {
    let counts = [10, bench.size_for(3_000, 100)];
    let steps: [(_, FleetStep); 3] = [
        ("a host joins", join_silently),
        ("an announced value changes", change_key),
        ("a host joins and announces a value", join_with_key),
    ];
    let costs = bench.for_each_binary(|binary| {
        let mut fleet = BenchFleet::new(bench, binary);
        fleet.start(&announcing_graph(&key(ANNOUNCER, 0)));
        counts.iter().for_each(|count| start_reader(&mut fleet, *count));
        wait_for_key(&fleet, &key(ANNOUNCER, 0));
        sleep(SETTLE_TIME);
        steps.map(|(_, step)| readers_cost(&mut fleet, bench.size_for(5, 1), step))
    });
    let figure = |(step, (what, _)): (usize, (&str, _))| {
        let [few, many] = [0, 1].map(|reader| Vec::from_iter(costs.iter().map(|cost| cost[step][reader])));
        Figure::new(format!("{what}: CPU of a reader with {} resources", counts[1]), FigureUnit::Millis, &many)
            .beside_each(&format!("{} resources", counts[0]), &few)
            .target(FigureTarget::RatioAtMost(2.0))
    };
    steps.into_iter().enumerate().map(figure).collect()
}

/// An agent with one graph file, in which one resource reads a value.
struct EditedAgent<'a> {
    agent: BenchAgent<'a>,
    graph: PathBuf,
    files: PlainFiles,
    edits: usize,
}

fn graph_with_value(files: &PlainFiles, value: usize) -> String {
    let reader = format!("  - path: {}/reader\n    content: 'port {{{{ port }}}}'\n", files.directory.display());
    format!("values:\n  port: {value}\nresources:\n  file:\n{reader}{}", files.items())
}

impl<'a> EditedAgent<'a> {
    fn start(bench: &BenchRun, binary: &'a MgmtBinary, count: usize) -> Self {
        let files = PlainFiles { directory: bench.new_directory(), count: count - 1 };
        let graph = bench.new_directory().join("graph.yaml");
        fs::write(&graph, graph_with_value(&files, 0)).expect("space");
        Self { agent: BenchAgent::start(binary, &graph), graph, files, edits: 0 }
    }

    /// Returns the CPU time of the agent.
    fn edit(&mut self) -> f64 {
        self.edits += 1;
        let before = cpu_millis(&self.agent.process);
        replace(&self.graph, &graph_with_value(&self.files, self.edits));
        wait_for_text(&self.files.directory.join("reader"), |text| text == format!("port {}", self.edits));
        sleep(SETTLE_TIME);
        cpu_millis(&self.agent.process) - before
    }
}

pub(crate) fn edited_value(bench: &BenchRun) -> Vec<Figure> {
    let (count, rounds) = (bench.size_for(10_000, 200), bench.size_for(7, 1));
    let mut agents = Vec::from_iter(bench.binaries.iter().map(|binary| EditedAgent::start(bench, binary, count)));
    let memory = |agents: &[EditedAgent<'_>]| Vec::from_iter(agents.iter().map(|it| memory_mib(&it.agent.process)));
    sleep(bench.size_for(1, 0) * SETTLE_TIME);
    let first_memory = memory(&agents);
    let [load, edit] = bench.two_cases(rounds, |at, case| match case {
        0 => command_cpu_millis(bench.binaries[at].command(&["validate", text_of(&agents[at].graph)])),
        _ => agents[at].edit(),
    });
    agents.iter().for_each(|it| it.files.verify());
    vec![
        Figure::new(format!("CPU for one edited value among {count} resources"), FigureUnit::Millis, &edit)
            .beside_each("`mgmt validate`", &load)
            .target(FigureTarget::RatioAtMost(0.6)),
        Figure::new(format!("memory after {rounds} such edits"), FigureUnit::Mebibytes, &memory(&agents))
            .beside_each("before them", &first_memory),
    ]
}
