//! A child process that ends with its owner, and facts about it from the kernel.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

/// A running process, killed when dropped.
pub(crate) struct BenchProcess(pub(crate) Child);

/// The CPU time in nanoseconds and the number of wake-ups of each thread so far.
pub(crate) struct ThreadCounters(BTreeMap<PathBuf, [u64; 2]>);

/// The work of some processes in a period. Threads that end in the period are missing.
#[derive(Clone, Copy)]
pub(crate) struct ProcessWork {
    pub(crate) cpu_millis: f64,
    pub(crate) wake_ups: f64,
}

impl BenchProcess {
    pub(crate) fn start(command: &mut Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}")))
    }

    /// Starts a floor, and waits for its first line. Returns its further output, too.
    pub(crate) fn start_floor(mut command: Command) -> (Self, BufReader<ChildStdout>) {
        let mut process = Self::start(command.stdout(Stdio::piped()));
        let (mut output, mut line) = (BufReader::new(process.0.stdout.take().expect("a pipe")), String::new());
        output.read_line(&mut line).expect("a line");
        assert_eq!(line, "ready\n");
        (process, output)
    }

    pub(crate) fn assert_running(&mut self) {
        assert_eq!(self.0.try_wait().expect("it is a child"), None, "process {} has ended", self.0.id());
    }

    fn proc(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{name}", self.0.id()))
    }

    fn entries(&self, name: &str) -> impl Iterator<Item = PathBuf> {
        fs::read_dir(self.proc(name)).expect("it runs").flatten().map(|entry| entry.path())
    }

    /// The resident memory in MiB, and the part of it that no other process can share.
    pub(crate) fn memory(&self) -> [f64; 2] {
        let text = fs::read_to_string(self.proc("smaps_rollup")).expect("it runs");
        ["Rss:", "Anonymous:"].map(|field| number(&text, field) as f64 / 1024.0)
    }

    /// The number of its descriptors, inotify watches and threads together.
    pub(crate) fn count_handles(&self) -> usize {
        let infos: Vec<_> = self.entries("fdinfo").filter_map(|info| fs::read_to_string(info).ok()).collect();
        let watches = infos.iter().flat_map(|info| info.lines()).filter(|line| line.starts_with("inotify wd:"));
        infos.len() + watches.count() + self.entries("task").count()
    }
}

impl Drop for BenchProcess {
    fn drop(&mut self) {
        // It may have ended already.
        let _gone = self.0.kill();
        let _status = self.0.wait();
    }
}

impl ThreadCounters {
    pub(crate) fn read<'a>(processes: impl IntoIterator<Item = &'a BenchProcess>) -> Self {
        let threads = processes.into_iter().flat_map(|process| process.entries("task"));
        // A thread may end at any moment.
        Self(threads.filter_map(|thread| Some((thread.clone(), read_thread(&thread)?))).collect())
    }

    /// Leaves out the threads with this name.
    pub(crate) fn without(mut self, name: &str) -> Self {
        self.0.retain(|thread, _| fs::read_to_string(thread.join("comm")).is_ok_and(|own| own.trim_end() != name));
        self
    }

    pub(crate) fn since(&self, earlier: &Self) -> ProcessWork {
        let [nanos, wake_ups] = [0, 1].map(|at| {
            let before = |thread| earlier.0.get(thread).map_or(0, |counters: &[u64; 2]| counters[at]);
            self.0.iter().map(|(thread, counters)| counters[at] - before(thread)).sum::<u64>() as f64
        });
        ProcessWork { cpu_millis: nanos / 1e6, wake_ups }
    }
}

fn read_thread(thread: &std::path::Path) -> Option<[u64; 2]> {
    let [schedstat, status] = ["schedstat", "status"].map(|name| fs::read_to_string(thread.join(name)).ok());
    Some([number(&schedstat?, ""), number(&status?, "voluntary_ctxt_switches:")])
}

/// The number after a field name at the start of a line.
fn number(text: &str, field: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(field)).expect("the kernel provides the field");
    line.split_whitespace().next().and_then(|number| number.parse().ok()).expect("a number")
}
