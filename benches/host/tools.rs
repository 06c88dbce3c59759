//! Tools of the rows: the binaries, directories, graphs, and measurements in turn.

use std::cell::Cell;
use std::fmt::Write as _;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{IFlags, ioctl_setflags};
use tempfile::TempDir;

use crate::supervisor::{remove_on_failure, run_to_exit};

/// A step that takes longer has failed.
pub(crate) const STEP_TIME_MAX: Duration = Duration::from_secs(120);

/// A run of the bench.
pub(crate) struct BenchRun {
    quick: bool,
    /// The measured binary, then the older one, if any.
    pub(crate) binaries: Vec<MgmtBinary>,
    root: TempDir,
    directories: Cell<usize>,
}

pub(crate) struct MgmtBinary(pub(crate) PathBuf);

impl BenchRun {
    pub(crate) fn new(quick: bool, binaries: Vec<PathBuf>) -> Self {
        let root = TempDir::new().expect("a temporary directory");
        remove_on_failure(root.path());
        // ext4 then places the directories in it far apart. Other file systems do not have this flag, or need it.
        drop(fs::File::open(root.path()).map(|it| ioctl_setflags(it, IFlags::TOPDIR)));
        Self { quick, binaries: binaries.into_iter().map(MgmtBinary).collect(), root, directories: Cell::new(0) }
    }

    pub(crate) fn size_for<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// A new directory, which is removed at the end of the bench.
    ///
    /// ext4 does not reuse an inode within five minutes of its deletion, and has to skip all of these when it looks for
    /// a free one. Writes after the removal of many files would measure that search.
    pub(crate) fn new_directory(&self) -> PathBuf {
        self.directories.set(self.directories.get() + 1);
        let directory = self.root.path().join(self.directories.get().to_string());
        fs::create_dir(&directory).expect("space");
        directory
    }

    /// A directory for few but large files, which is removed when dropped.
    pub(crate) fn short_lived_directory(&self) -> TempDir {
        TempDir::new_in(self.root.path()).expect("space")
    }

    /// One value for each binary.
    pub(crate) fn for_each_binary<T>(&self, make: impl FnMut(&MgmtBinary) -> T) -> Vec<T> {
        self.binaries.iter().map(make).collect()
    }

    /// Measures the binaries and their floors in turn; `run` gets the position of one of them. Returns the median of each
    /// binary, and the fastest floor with its median.
    pub(crate) fn race<'a>(
        &self,
        rounds: usize,
        floors: &[&'a str],
        mut run: impl FnMut(Contender) -> f64,
    ) -> (Vec<f64>, &'a str, f64) {
        let binaries = self.binaries.len();
        let contender = |at: usize| at.checked_sub(binaries).map_or(Contender::Binary(at), Contender::Floor);
        let mut ours = medians(&in_turn(rounds, binaries + floors.len(), |at| run(contender(at))));
        let times = ours.split_off(binaries);
        let (name, floor) = floors.iter().zip(times).min_by(|a, b| a.1.total_cmp(&b.1)).expect("a floor");
        (ours, name, floor)
    }

    /// Measures each binary in two cases, 0 and 1, in turn. Returns the medians of each case, for each binary.
    pub(crate) fn two_cases(&self, rounds: usize, mut run: impl FnMut(usize, usize) -> f64) -> [Vec<f64>; 2] {
        let binaries = self.binaries.len();
        let mut first = medians(&in_turn(rounds, 2 * binaries, |at| run(at % binaries, at / binaries)));
        let second = first.split_off(binaries);
        [first, second]
    }
}

/// A position in the list of binaries or of floors.
#[derive(Clone, Copy)]
pub(crate) enum Contender {
    Binary(usize),
    Floor(usize),
}

impl MgmtBinary {
    /// A command without input and output.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.0);
        command.args(words).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    /// A command for the agent with this name and state directory.
    pub(crate) fn command_for(&self, words: &[&str], host: &str, state: &Path) -> Command {
        let mut command = self.command(words);
        command.args(["--hostname", host, "--prefix"]).arg(state);
        command
    }

    /// `mgmt run FILE` until it has converged, with its state next to the file.
    pub(crate) fn converge_command(&self, graph: &Path) -> Command {
        let words = ["run", "--converged-timeout=0", text_of(graph)];
        self.command_for(&words, "bench", &graph.with_file_name("state"))
    }
}

/// Runs each contender once in each round, and returns the results of each. The first place rotates, because a run
/// leaves work and warm caches to the next one.
pub(crate) fn in_turn<T>(rounds: usize, contenders: usize, mut run: impl FnMut(usize) -> T) -> Vec<Vec<T>> {
    let mut results: Vec<Vec<T>> = (0..contenders).map(|_| Vec::new()).collect();
    for round in 0..rounds {
        for at in (round..round + contenders).map(|at| at % contenders) {
            results[at].push(run(at));
        }
    }
    results
}

pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}

pub(crate) fn medians(series: &[Vec<f64>]) -> Vec<f64> {
    series.iter().map(|values| median(values)).collect()
}

pub(crate) fn millis_since(began: Instant) -> f64 {
    began.elapsed().as_secs_f64() * 1e3
}

/// Asks again after each delay, until the condition holds.
pub(crate) fn wait_until(what: &str, delay: Duration, holds: impl FnMut() -> bool) {
    wait_within(STEP_TIME_MAX, what, delay, holds);
}

/// The same with another time limit.
pub(crate) fn wait_within(limit: Duration, what: &str, delay: Duration, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + limit;
    while !holds() {
        assert!(Instant::now() < end, "timed out: {what}");
        std::thread::sleep(delay);
    }
}

/// A command that runs this bench as a floor.
pub(crate) fn floor_command(words: &[&str]) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("the path of this program"));
    command.arg("floor").args(words).stdin(Stdio::null());
    command
}

/// Runs a command, which must succeed, and returns its milliseconds.
pub(crate) fn time_command(command: Command) -> f64 {
    run_to_exit(command, 0).as_secs_f64() * 1e3
}

/// The JSON that a command prints; `None` if the command fails.
pub(crate) fn json_output(mut command: Command) -> Option<serde_json::Value> {
    let output = command.stdout(Stdio::piped()).output().expect("it can be started");
    output.status.success().then(|| serde_json::from_slice(&output.stdout).expect("it prints JSON"))
}

pub(crate) fn text_of(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// Different addresses on loopback that are free at this moment.
pub(crate) fn free_addresses(count: usize) -> Vec<String> {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")).collect();
    listeners.iter().map(|listener| listener.local_addr().expect("it is bound").to_string()).collect()
}

/// A graph file that manages files in a new directory.
pub(crate) struct FileSite {
    pub(crate) graph: PathBuf,
    pub(crate) directory: PathBuf,
    count: usize,
}

impl FileSite {
    /// Writes the graph, with more lines for each file. The files do not exist yet.
    pub(crate) fn new(bench: &BenchRun, count: usize, more: &str) -> Self {
        let site = Self { graph: bench.new_directory().join("graph.yaml"), directory: bench.new_directory(), count };
        fs::write(&site.graph, graph(&site.directory, 0..count, more)).expect("space");
        site
    }

    /// The same, after a run that has created the files.
    pub(crate) fn converged(bench: &BenchRun, binary: &MgmtBinary, count: usize) -> Self {
        let site = Self::new(bench, count, "");
        time_command(binary.converge_command(&site.graph));
        site.verify();
        site
    }

    pub(crate) fn file(&self, number: usize) -> PathBuf {
        entry(&self.directory, number)
    }

    pub(crate) fn count_wrong_files(&self) -> usize {
        (0..self.count).filter(|n| !has_contents(&self.file(*n), &contents(*n))).count()
    }

    pub(crate) fn verify(&self) {
        assert_eq!(self.count_wrong_files(), 0, "files in {} are wrong", self.directory.display());
    }
}

pub(crate) fn has_contents(path: &Path, wanted: &str) -> bool {
    fs::read(path).is_ok_and(|found| found == wanted.as_bytes())
}

pub(crate) fn entry(directory: &Path, number: usize) -> PathBuf {
    directory.join(format!("f{number:06}"))
}

/// The contents of a file: 100 bytes, different for each number.
pub(crate) fn contents(number: usize) -> String {
    format!("{:x<99}\n", format!("file {number:06} "))
}

/// A graph with files in a directory, and more lines for each of them.
pub(crate) fn graph(directory: &Path, numbers: impl Iterator<Item = usize>, more: &str) -> String {
    let mut text = String::from("graph: bench\nresources:\n  file:\n");
    for n in numbers {
        let path = entry(directory, n);
        let body = contents(n).replace('\n', "\\n");
        writeln!(text, "  - name: f{n:06}\n    path: {}\n    content: \"{body}\"\n    state: exists", path.display())
            .expect("memory");
        text.push_str(more);
    }
    text
}

/// A line of a resource: do not wait for stable storage.
pub(crate) const NOT_DURABLE_LINE: &str = "    durable: false\n";
/// A line of a resource: no limit for repairs, so that many of them do not count as a contest.
pub(crate) const NO_LIMIT_LINE: &str = "    meta: {limit: 100000, burst: 100000}\n";

pub(crate) fn load_average() -> String {
    fs::read_to_string("/proc/loadavg").expect("/proc").split(' ').take(3).collect::<Vec<_>>().join(" ")
}

pub(crate) fn describe_machine() -> String {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let memory = fs::read_to_string("/proc/meminfo").expect("/proc");
    let kib: u64 = memory.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("MemTotal");
    let (temporary, mounts) = (std::env::temp_dir(), fs::read_to_string("/proc/mounts").expect("/proc"));
    let mounts = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let below = mounts.filter(|fields| temporary.starts_with(fields[1]));
    let system = below.max_by_key(|fields| fields[1].len()).map_or("?".to_owned(), |fields| fields[2].to_owned());
    let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
    format!("{cores} cores, Linux {kernel}, {} GiB, temporary files on {system}", kib.div_ceil(1 << 20))
}
