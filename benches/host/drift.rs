//! The time until a running agent has repaired a damaged file.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::agent::BenchAgent;
use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::process::start_floor;
use crate::supervisor::BenchProcess;
use crate::tools::{
    BenchRun, Contender, FileSite, NO_LIMIT_LINE, contents, entry, floor_command, has_contents, median, millis_since,
    text_of,
};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Damage {
    Delete,
    Overwrite,
}

/// The delay between two changes. It is long enough for the sync of a repair, and for its threads to sleep again.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(20);
const REPAIR_TIME_MAX: Timespec = Timespec { tv_sec: 10, tv_nsec: 0 };

pub(crate) fn repairs(bench: &BenchRun) -> Vec<Figure> {
    let count = bench.size_for(200, 15);
    let sites = bench.for_each_binary(|_| FileSite::new(bench, 1, NO_LIMIT_LINE));
    let agents: Vec<_> =
        bench.binaries.iter().zip(&sites).map(|(binary, site)| BenchAgent::start(binary, &site.graph)).collect();
    let mut guards = ["visible", "durable"].map(|how| GuardFloor::start(bench, how));
    let processes = agents.iter().map(|agent| &agent.process).chain(guards.iter().map(|guard| &guard.process));
    let priority = RealTimePriority::set(processes);
    let note = if priority.is_some() { "real-time priority" } else { "normal priority" };

    let [deleted, overwritten] =
        [(Damage::Delete, "deleted"), (Damage::Overwrite, "overwritten")].map(|(damage, what)| {
            // A missing file must be on disk before it gets its name.
            let (floors, guards): (&[_], _) = match damage {
                Damage::Delete => (&["sync, then rename"], &guards[1..]),
                Damage::Overwrite => (&["no sync", "rename, then sync"], &guards[..]),
            };
            let (ours, name, floor) = bench.race(count, floors, |contender| match contender {
                Contender::Binary(at) => time_repair(&sites[at].file(0), 0, damage),
                Contender::Floor(at) => time_repair(&guards[at].path, 0, damage),
            });
            Figure::new(format!("{what} file restored, held open, {note}"), FigureUnit::Millis, &ours)
                .beside(name, floor)
        });
    drop(priority);

    std::thread::sleep(PROBE_INTERVAL);
    let ours: Vec<_> = agents.iter().map(|agent| median(&agent.repair_times(2 * count))).collect();
    let durable = Figure::new("damaged file restored and on disk, from the event", FigureUnit::Millis, &ours)
        .beside("rename and sync", median(&guards[1].repair_times(2 * count)));
    vec![deleted.target(FigureTarget::RatioAtMost(1.3)), overwritten, durable]
}

/// Damages the file, and returns the milliseconds until it is repaired.
///
/// The probe sleeps until the directory changes. A polling probe would compete with the agent's threads for a core, and
/// would count the time for which it was preempted after the repair.
pub(crate) fn time_repair(path: &Path, number: usize, damage: Damage) -> f64 {
    let changes = inotify::init(CreateFlags::CLOEXEC).expect("an inotify instance");
    let flags = WatchFlags::CREATE | WatchFlags::MOVED_TO | WatchFlags::CLOSE_WRITE;
    inotify::add_watch(&changes, path.parent().expect("a directory"), flags).expect("a watch");
    std::thread::sleep(PROBE_INTERVAL);
    let (wanted, mut events) = (contents(number), [0; 4096]);
    // The last close of a deleted file frees its blocks. On some disks that takes longer than the repair.
    let _held = File::open(path).expect("it exists");
    let began = Instant::now();
    match damage {
        Damage::Delete => fs::remove_file(path).expect("it exists"),
        Damage::Overwrite => {
            let mut file = File::options().write(true).truncate(true).open(path).expect("it exists");
            file.write_all(b"DRIFT").expect("space");
        }
    }
    while !has_contents(path, &wanted) {
        let ready = poll(&mut [PollFd::new(&changes, PollFlags::IN)], Some(&REPAIR_TIME_MAX)).expect("no signal");
        assert_eq!(ready, 1, "{} is not repaired", path.display());
        rustix::io::read(&changes, &mut events).expect("an event");
    }
    millis_since(began)
}

/// Real-time priority for the probe, until dropped, so that it reads the clock as soon as it is woken.
pub(crate) struct RealTimePriority;

impl RealTimePriority {
    /// Puts these processes below the probe, and above all others. `None` if the machine does not allow it.
    pub(crate) fn set<'a>(mut processes: impl Iterator<Item = &'a BenchProcess>) -> Option<Self> {
        let is_set = processes.all(|process| chrt("--rr", "1", process.pid())) && chrt("--rr", "2", std::process::id());
        is_set.then(|| Self)
    }
}

impl Drop for RealTimePriority {
    fn drop(&mut self) {
        assert!(chrt("--other", "0", std::process::id()), "cannot return to normal priority");
    }
}

fn chrt(policy: &str, priority: &str, pid: u32) -> bool {
    let mut command = Command::new("chrt");
    command.args(["--all-tasks", policy, "--pid", priority, &pid.to_string()]).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// A running floor process.
struct GuardFloor {
    path: PathBuf,
    process: BenchProcess,
    output: BufReader<ChildStdout>,
}

impl GuardFloor {
    fn start(bench: &BenchRun, how: &str) -> Self {
        let directory = bench.new_directory();
        let path = entry(&directory, 0);
        fs::write(&path, contents(0)).expect("space");
        let (process, output) = start_floor(floor_command(&["guard", text_of(&directory), how]));
        Self { path, process, output }
    }

    fn repair_times(&mut self, count: usize) -> Vec<f64> {
        let lines = (&mut self.output).lines().take(count);
        lines.map(|line| line.expect("a line").parse::<f64>().expect("microseconds") / 1e3).collect()
    }
}
