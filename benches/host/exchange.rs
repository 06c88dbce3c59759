//! Exports and collects between hosts on one machine. The floors write the same files without a mesh, a log, or a wait
//! for the disk.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::figure::{Figure, FigureTarget, FigureUnit, GROWTH_TARGET};
use crate::process::{ThreadCounters, memory_mib, start_floor};
use crate::supervisor::BenchProcess;
use crate::tools::{
    BenchRun, Contender, MgmtBinary, floor_command, has_contents, median, millis_since, text_of, time_command,
    wait_until,
};

/// The delay between two checks of files.
const POLL_INTERVAL: Duration = Duration::from_micros(100);
/// The delay between two changes. It includes the delayed work for a change, such as saving the known exports.
const CHANGE_DELAY: Duration = Duration::from_millis(150);
/// The time for hosts to become idle before the next step.
const IDLE_TIME: Duration = Duration::from_millis(500);
/// The contents of all files at the start.
const FIRST_CONTENTS: &str = "first\n";

/// Hosts with state directories under one prefix, so that they find each other. Each collects all exports.
struct ExchangeHosts<'a> {
    running: Vec<BenchProcess>,
    /// The names of the exported files.
    exports: Vec<String>,
    changes: usize,
    binary: &'a MgmtBinary,
    root: TempDir,
}

impl<'a> ExchangeHosts<'a> {
    fn new(bench: &BenchRun, binary: &'a MgmtBinary) -> Self {
        Self { running: Vec::new(), exports: Vec::new(), changes: 0, binary, root: bench.short_lived_directory() }
    }

    /// Starts hosts one after another. Each has two files of its own, and this many exports.
    fn with(bench: &BenchRun, binary: &'a MgmtBinary, exports: impl IntoIterator<Item = usize>) -> Self {
        let mut hosts = Self::new(bench, binary);
        exports.into_iter().for_each(|exports| _ = hosts.time_join(exports));
        hosts
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Starts a host. Returns the milliseconds until all hosts have all files.
    fn time_join(&mut self, exports: usize) -> f64 {
        let host = format!("h{}", self.running.len());
        let graph = self.write_graph(&host, exports);
        let mut command = self.binary.command_for(&["run", text_of(&graph)], &host, &self.path("state"));
        let began = Instant::now();
        self.running.push(BenchProcess::spawn(&mut command));
        let own = ["own1", "own2"].map(|name| self.path(&host).join(name));
        let files: Vec<_> = self.exports.iter().flat_map(|name| self.copies(name)).chain(own).collect();
        wait_for_files(&files, |file| file.exists());
        let time = millis_since(began);
        assert!(files.iter().all(|file| has_contents(file, FIRST_CONTENTS)), "a copy differs from its source");
        time
    }

    fn write_graph(&mut self, host: &str, exports: usize) -> PathBuf {
        let root = self.root.path().display();
        for directory in [host, "sources"] {
            fs::create_dir_all(self.path(directory)).expect("space");
        }
        let mut text = format!("graph: {host}\nresources:\n  file:\n");
        for name in ["own1", "own2"] {
            let fields = format!("path: {root}/{host}/{name}, content: {FIRST_CONTENTS:?}");
            writeln!(text, "  - {{name: {name}, {fields}, state: exists}}").expect("memory");
        }
        for name in (0..exports).map(|number| format!("{host}-{number}")) {
            fs::write(self.path("sources").join(&name), FIRST_CONTENTS).expect("space");
            writeln!(text, "  - {{name: '@@{name}', path: /x/{name}, source: {root}/sources/{name}, state: exists}}")
                .expect("memory");
            self.exports.push(name);
        }
        write!(text, "collect:\n- {{kind: file, pattern: {root}/{host}/}}\n").expect("memory");
        let graph = self.path(&format!("{host}.yaml"));
        fs::write(&graph, text).expect("space");
        graph
    }

    fn copies(&self, export: &str) -> Vec<PathBuf> {
        (0..self.running.len()).map(|host| self.path(&format!("h{host}/{export}"))).collect()
    }

    /// Changes the source of the first export. Returns the milliseconds until all hosts have it, and those of CPU.
    fn time_change(&mut self) -> [f64; 2] {
        self.changes += 1;
        let (before, name) = (ThreadCounters::read(&self.running), &self.exports[0]);
        let time = time_copies(&self.path("sources").join(name), &self.copies(name), self.changes);
        sleep(CHANGE_DELAY);
        [time, ThreadCounters::read(&self.running).since(&before).cpu_millis]
    }
}

/// Waits for one file after another, so that a check costs little however many there are.
fn wait_for_files(files: &[PathBuf], is_ready: impl Fn(&Path) -> bool) {
    for file in files {
        wait_until(text_of(file), POLL_INTERVAL, || is_ready(file));
    }
}

/// Replaces a file by a rename, and returns the milliseconds until its copies are equal.
fn time_copies(source: &Path, copies: &[PathBuf], number: usize) -> f64 {
    let (content, new) = (format!("change {number}\n"), source.with_extension("new"));
    fs::write(&new, &content).expect("space");
    let began = Instant::now();
    fs::rename(&new, source).expect("a rename");
    wait_for_files(copies, |copy| has_contents(copy, &content));
    millis_since(began)
}

/// The third host writes eight of the 24 files, and the other two hosts write two more each.
pub(crate) fn join(bench: &BenchRun) -> Vec<Figure> {
    let floors = ["a process that writes the 12 new files"];
    let (ours, name, floor) = bench.race(bench.size_for(15, 2), &floors, |contender| match contender {
        Contender::Binary(at) => {
            let mut hosts = ExchangeHosts::with(bench, &bench.binaries[at], [2, 2]);
            rustix::fs::sync();
            sleep(IDLE_TIME);
            hosts.time_join(2)
        }
        Contender::Floor(_) => time_command(floor_command(&["visible", text_of(&bench.new_directory()), "12"])),
    });
    let figure = Figure::new("third host's start to 24 files", FigureUnit::Millis, &ours);
    vec![figure.beside(name, floor).target(FigureTarget::AtMost(80.0))]
}

pub(crate) fn change(bench: &BenchRun) -> Vec<Figure> {
    let mut meshes: Vec<_> = bench.binaries.iter().map(|binary| ExchangeHosts::with(bench, binary, [2; 3])).collect();
    let (directory, mut changes) = (bench.new_directory(), 0);
    let _relay = start_floor(floor_command(&["relay", text_of(&directory)]));
    sleep(IDLE_TIME);
    // With more than 20 changes, the exporter would take its own copy for contested, and delay the repair.
    let (ours, name, floor) = bench.race(bench.size_for(17, 5), &["one process"], |contender| match contender {
        Contender::Binary(at) => meshes[at].time_change()[0],
        Contender::Floor(_) => {
            changes += 1;
            time_copies(&directory.join("source"), &["one", "two"].map(|copy| directory.join(copy)), changes)
        }
    });
    let figure = Figure::new("exported source changed, until three hosts have it", FigureUnit::Millis, &ours);
    vec![figure.beside(name, floor).target(FigureTarget::AtMost(5.0))]
}

/// `mgmt events --follow` runs on the first of three hosts, and the second one repairs a file.
pub(crate) fn followed_event(bench: &BenchRun) -> Vec<Figure> {
    let times = bench.for_each_binary(|binary| {
        let hosts = ExchangeHosts::with(bench, binary, [1; 3]);
        let output = hosts.path("events");
        let mut command = binary.command_for(&["events", "--follow", "--json"], "h0", &hosts.path("state"));
        let _follower = BenchProcess::spawn(command.stdout(fs::File::create(&output).expect("space")));
        let shown = || fs::read_to_string(&output).expect("it exists").matches(r#""cause":"drift""#).count();
        let time_event = |_| {
            sleep(IDLE_TIME);
            let (before, began) = (shown(), Instant::now());
            fs::remove_file(hosts.path("h1/own1")).expect("it was repaired");
            wait_until("the repair is shown", POLL_INTERVAL, || shown() > before);
            millis_since(began)
        };
        median(&(0..bench.size_for(15, 3)).map(time_event).collect::<Vec<_>>())
    });
    let figure = Figure::new("file deleted, until another host shows its repair", FigureUnit::Millis, &times);
    vec![figure.target(FigureTarget::AtMost(2_000.0))]
}

/// One host exports a file, and all collect it.
pub(crate) fn growth_with_hosts(bench: &BenchRun) -> Vec<Figure> {
    let counts = [3, bench.size_for(30, 6)];
    let mut meshes = counts.map(|count| {
        let exports = || (0..count).map(|host| usize::from(host == 0));
        bench.binaries.iter().map(|binary| ExchangeHosts::with(bench, binary, exports())).collect::<Vec<_>>()
    });
    // The leader needs some seconds to choose the masters.
    sleep(Duration::from_millis(bench.size_for(10_000, 500)));
    let [time, cpu] = [0, 1].map(|part| {
        bench.two_cases(bench.size_for(15, 3), |at, case| meshes[case][at].time_change()[part] / counts[case] as f64)
    });
    let memory = bench
        .two_cases(1, |at, case| meshes[case][at].running.iter().map(memory_mib).sum::<f64>() / counts[case] as f64);
    let parts = [
        ("an export changed, until all have it", FigureUnit::Millis, time),
        ("CPU for a changed export", FigureUnit::Millis, cpu),
        ("memory, not shared", FigureUnit::Mebibytes, memory),
    ];
    let figures = parts.map(|(what, unit, [few, many])| {
        Figure::new(format!("{} hosts, {what}, for each host", counts[1]), unit, &many)
            .beside_each("3 hosts", &few)
            .target(GROWTH_TARGET)
    });
    figures.into()
}

/// A third host joins with many exports, and all three collect them.
pub(crate) fn growth_with_exports(bench: &BenchRun) -> Vec<Figure> {
    let counts = bench.size_for([100, 1_000], [10, 100]);
    // The hosts stay until the end of the row, because removing their files would slow down the next ones.
    let (mut stopped, mut changes) = (Vec::new(), std::collections::BTreeMap::<_, Vec<f64>>::new());
    let first = bench.two_cases(bench.size_for(3, 1), |at, case| {
        let mut hosts = ExchangeHosts::with(bench, &bench.binaries[at], [1, 0]);
        rustix::fs::sync();
        let time = hosts.time_join(counts[case]);
        sleep(IDLE_TIME);
        changes.entry((at, case)).or_default().extend((0..bench.size_for(5, 2)).map(|_| hosts.time_change()[0]));
        hosts.running.clear();
        stopped.push(hosts);
        time / counts[case] as f64
    });
    let change = bench.two_cases(1, |at, case| median(&changes[&(at, case)]));
    let parts = [
        ("a new host's start until three hosts have all, for each export", first),
        ("one of them changed, until three hosts have it", change),
    ];
    let figures = parts.map(|(what, [few, many])| {
        Figure::new(format!("{} exports, {what}", counts[1]), FigureUnit::Millis, &many)
            .beside_each(&format!("{} exports", counts[0]), &few)
            .target(GROWTH_TARGET)
    });
    figures.into()
}
