//! Many parts of one file, of which one is changed, damaged or added.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use crate::agent::BenchAgent;
use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::fleet::{BenchFleet, EXPORTERS, MASTERS, SETTLE_TIME, exporter_graph, key, replace, wait_for_text};
use crate::process::cpu_millis;
use crate::tools::{BenchRun, MgmtBinary, median};

const COLLECTOR: usize = MASTERS + EXPORTERS;
/// The checks that follow a repair are done after this time.
const REPAIR_TIME: Duration = Duration::from_millis(500);

pub(crate) fn one_of_many(bench: &BenchRun) -> Vec<Figure> {
    let counts = bench.size_for([100, 1_000], [10, 100]);
    let growth = |what: &str, [few, many]: [Vec<f64>; 2], limit| {
        Figure::new(format!("CPU for {} {what}", counts[1]), FigureUnit::Millis, &many)
            .beside_each(&format!("{} of them", counts[0]), &few)
            .target(FigureTarget::RatioAtMost(limit))
    };
    let costs = bench.for_each_binary(|binary| collector_costs(bench, binary, counts));
    let [[_, first], changed, added] =
        [0, 1, 2].map(|step| [0, 1].map(|size| Vec::from_iter(costs.iter().map(|cost| cost[step][size]))));
    let mut figures = vec![
        Figure::new(
            format!("CPU for {} collected lines of one file, the first time", counts[1]),
            FigureUnit::Millis,
            &first,
        )
        .target(FigureTarget::AtMost(300.0)),
        growth("collected lines of one file, one changed", changed, 2.0),
        growth("collected lines of one file, one added", added, 4.0),
    ];
    for (what, kind, fields) in [
        ("lines", "line", "starts: 'NAME ', line: 'NAME = VALUE'"),
        ("lines with `match`", "line", "match: '^#?NAME ', line: 'NAME = VALUE'"),
        ("`ini` settings", "ini", "key: NAME, value: 'VALUE'"),
    ] {
        let start = |binary| counts.map(|count| PartsAgent::start(bench, binary, (kind, fields), count));
        let mut agents = Vec::from_iter(bench.binaries.iter().map(start));
        let costs = bench.two_cases(bench.size_for(9, 1), |at, size| agents[at][size].damage());
        figures.push(growth(&format!("{what} of one file, one damaged by hand"), costs, 2.0));
    }
    figures
}

fn line(number: usize, version: usize) -> String {
    format!("k{number} = {}", key(number, version))
}

/// Three hosts export lines of one file, and a fourth one collects them.
struct LineFleet<'a> {
    fleet: BenchFleet<'a>,
    path: PathBuf,
    count: usize,
    /// That of the first line.
    version: usize,
}

impl<'a> LineFleet<'a> {
    fn start(bench: &BenchRun, binary: &'a MgmtBinary, count: usize) -> Self {
        let fleet = BenchFleet::new(bench, binary);
        let mut this = Self { path: fleet.path(COLLECTOR, "files/known_hosts"), fleet, count, version: 0 };
        (0..EXPORTERS).for_each(|exporter| this.fleet.start(&this.graph(exporter)));
        this.fleet.start("collect: [{kind: noop}]\n");
        this
    }

    fn graph(&self, exporter: usize) -> String {
        let export = |number, version| {
            let (path, line) = (self.path.display(), line(number, version));
            format!("  - {{name: '@@k{number}', path: {path}, create: true, starts: 'k{number} ', line: '{line}'}}\n")
        };
        exporter_graph("line", (exporter, self.count), export, self.version)
    }

    fn collect(&mut self) {
        self.fleet.edit(COLLECTOR, "collect: [{kind: line, hosts: ['*']}]\n");
    }

    fn change(&mut self) {
        self.version += 1;
        self.fleet.edit(MASTERS, &self.graph(0));
    }

    fn add(&mut self) {
        let exporter = self.count % EXPORTERS;
        self.count += 1;
        self.fleet.edit(MASTERS + exporter, &self.graph(exporter));
    }

    fn wait_until_right(&self) {
        let mut wanted = Vec::from_iter((1..self.count).map(|number| line(number, 0)).chain([line(0, self.version)]));
        wanted.sort();
        wait_for_text(&self.path, |text| text.lines().count() == self.count && text.contains(&wanted[0]));
        let mut present = Vec::from_iter(read(&self.path).lines().map(str::to_owned));
        present.sort();
        assert_eq!(present, wanted);
    }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("it exists")
}

/// For the first time, a change and an addition: the median CPU time of each collector until it has settled.
fn collector_costs<'a>(bench: &BenchRun, binary: &'a MgmtBinary, counts: [usize; 2]) -> [[f64; 2]; 3] {
    let mut fleets = counts.map(|count| LineFleet::start(bench, binary, count));
    let used = |fleets: &[LineFleet<'_>; 2]| fleets.each_ref().map(|it| cpu_millis(&it.fleet.hosts[COLLECTOR]));
    sleep(SETTLE_TIME);
    let mut cost = |rounds: usize, step: fn(&mut LineFleet<'a>)| {
        let mut totals = vec![used(&fleets)];
        for _ in 0..rounds {
            for fleet in &mut fleets {
                step(fleet);
                fleet.wait_until_right();
            }
            sleep(SETTLE_TIME);
            totals.push(used(&fleets));
        }
        [0, 1].map(|size| median(&Vec::from_iter(totals.windows(2).map(|pair| pair[1][size] - pair[0][size]))))
    };
    let rounds = bench.size_for(5, 1);
    [cost(1, LineFleet::collect), cost(rounds, LineFleet::change), cost(rounds, LineFleet::add)]
}

/// An agent without a mesh, whose own resources are the parts of one file.
struct PartsAgent<'a> {
    agent: BenchAgent<'a>,
    path: PathBuf,
    count: usize,
    damages: usize,
}

impl<'a> PartsAgent<'a> {
    fn start(bench: &BenchRun, binary: &'a MgmtBinary, (kind, fields): (&str, &str), count: usize) -> Self {
        let (graph, path) = (bench.new_directory().join("graph.yaml"), bench.new_directory().join("keys"));
        let item = |number| {
            let fields = fields.replace("NAME", &format!("k{number}")).replace("VALUE", &key(number, 0));
            format!("  - {{name: k{number}, path: {}, {fields}}}\n", path.display())
        };
        replace(&graph, &format!("resources:\n  {kind}:\n{}", String::from_iter((0..count).map(item))));
        replace(&path, &String::from_iter((0..count).map(|number| line(number, 0) + "\n")));
        Self { agent: BenchAgent::start(binary, &graph), path, count, damages: 0 }
    }

    /// Returns the CPU time of the agent.
    fn damage(&mut self) -> f64 {
        self.damages += 1;
        let number = self.damages * self.count / 10 % self.count;
        let (right, before) = (read(&self.path), cpu_millis(&self.agent.process));
        replace(&self.path, &right.replace(&line(number, 0), &line(number, 1)));
        wait_for_text(&self.path, |text| text == right);
        sleep(REPAIR_TIME);
        cpu_millis(&self.agent.process) - before
    }
}
