//! The start of a floor, and what processes cost, according to the kernel.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use mgmt_testkit::proc_folder::number_after;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use crate::supervisor::{BenchProcess, run_to_exit};

/// The CPU time in nanoseconds and the number of wake-ups of each thread so far.
pub(crate) struct ThreadCounters(BTreeMap<PathBuf, [u64; 2]>);

/// The work of some processes in a period. Threads that end in the period are missing.
#[derive(Clone, Copy)]
pub(crate) struct ProcessWork {
    pub(crate) cpu_millis: f64,
    pub(crate) wake_ups: f64,
}

/// Starts a floor, and waits for its first line. Returns its further output, too.
pub(crate) fn start_floor(mut command: Command) -> (BenchProcess, BufReader<ChildStdout>) {
    let mut process = BenchProcess::spawn(command.stdout(Stdio::piped()));
    let (mut output, mut line) = (BufReader::new(process.stdout.take().expect("it is a pipe")), String::new());
    output.read_line(&mut line).expect("a line");
    assert_eq!(line, "ready\n");
    (process, output)
}

/// Its CPU time so far, also that of threads that have ended.
pub(crate) fn cpu_millis(process: &BenchProcess) -> f64 {
    let time = clock_getcpuclockid(Pid::from_raw(process.pid().cast_signed())).and_then(clock_gettime);
    Duration::from(time.expect("it runs")).as_secs_f64() * 1e3
}

/// Runs a command, which must succeed, and returns its CPU time. No other child may end meanwhile.
pub(crate) fn command_cpu_millis(command: Command) -> f64 {
    let of_children = || {
        let usage = getrusage(UsageWho::RUSAGE_CHILDREN).expect("the kernel counts it");
        (usage.user_time() + usage.system_time()).num_microseconds()
    };
    let before = of_children();
    run_to_exit(command, 0);
    (of_children() - before) as f64 / 1e3
}

/// The private memory in MiB: without the pages of the program, which the kernel can drop.
pub(crate) fn memory_mib(process: &BenchProcess) -> f64 {
    process.proc_folder().resources().private_kib as f64 / 1024.0
}

/// The bytes that it has written to files and pipes.
pub(crate) fn written_bytes(process: &BenchProcess) -> f64 {
    process.proc_folder().written_bytes() as f64
}

/// The number of its descriptors, inotify watches and threads together.
pub(crate) fn count_handles(process: &BenchProcess) -> usize {
    let resources = process.proc_folder().resources();
    resources.descriptors + resources.watches + resources.threads
}

impl ThreadCounters {
    pub(crate) fn read<'a>(processes: impl IntoIterator<Item = &'a BenchProcess>) -> Self {
        let threads = processes.into_iter().flat_map(|process| process.proc_folder().threads());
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
    Some([number_after(&schedstat?, "")?, number_after(&status?, "voluntary_ctxt_switches:")?])
}
