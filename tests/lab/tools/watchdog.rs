//! Prints the duration of each test, and names and stops a test that takes several times as long as usual.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use mgmt_testkit::wait::WAIT_MAX;
use rustix::process::{Pid, Signal, kill_process};

use crate::tools::requirements::print_result;
use crate::tools::test_size::{number_from, short_or_full};

/// Lines of `SECONDS TEST`, which `.ci/lab-durations` records. Read at run time, so that an update needs no build.
const DURATIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/durations.txt");
/// A test is stopped after this multiple of its usual duration, plus the time in which a wait fails with its own message.
const USUAL_FACTOR: u32 = 4;
const TICK: Duration = Duration::from_secs(1);
/// The time that a test gets to fail and to clean up, after its processes were killed.
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(180);

static RUNNING_SETUPS: AtomicUsize = AtomicUsize::new(0);
static OVERDUE_THREADS: Mutex<Vec<ThreadId>> = Mutex::new(Vec::new());

/// Pauses the watchdogs during work that many tests may wait for, such as the first download of a root file system.
pub(crate) struct SharedSetup(());

impl SharedSetup {
    pub(crate) fn begin() -> Self {
        RUNNING_SETUPS.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for SharedSetup {
    fn drop(&mut self) {
        RUNNING_SETUPS.fetch_sub(1, Ordering::Relaxed);
    }
}

fn is_enlarged() -> bool {
    let sizes = ["MGMT_MINUTES", "MGMT_OPS", "MGMT_HOSTS", "MGMT_EVENTS", "MGMT_ROUNDS", "MGMT_SOAK_SECONDS"];
    sizes.iter().any(|name| number_from::<u64>(name).is_some())
}

/// The limit for a test without a recorded duration, and for the time that shared setups may add to any test.
pub(crate) fn test_time_max() -> Duration {
    let has_long_tests = std::env::args().any(|word| word == "--ignored" || word == "--include-ignored");
    let minutes = if has_long_tests { 60 } else { short_or_full(15, 40) };
    if is_enlarged() { Duration::from_hours(24) } else { Duration::from_mins(minutes) }
}

/// The full form of a test has a duration of its own.
pub(crate) fn name_with_form(test: &str) -> String {
    format!("{test}{}", short_or_full("", " (full)"))
}

pub(crate) fn usual_duration(test: &str) -> Option<Duration> {
    let durations = fs::read_to_string(DURATIONS).unwrap();
    let (seconds, _) = durations.lines().filter_map(|line| line.split_once(' ')).find(|(_, name)| *name == test)?;
    Some(Duration::from_secs(seconds.parse().unwrap()))
}

/// Whether the test of this thread has exceeded its limit. A long wait then ends, with its own message.
pub(crate) fn is_overdue() -> bool {
    OVERDUE_THREADS.lock().unwrap().contains(&std::thread::current().id())
}

/// Watches the test of this thread until it is dropped.
pub(crate) struct Watchdog {
    test: String,
    start: Instant,
    end: Sender<()>,
    /// Returns whether the test exceeded its limit.
    thread: Option<JoinHandle<bool>>,
}

impl Watchdog {
    pub(crate) fn start(test: String, usual: Option<Duration>) -> Self {
        let usual = usual.filter(|_| !is_enlarged());
        Self::with_limit(test, usual.map_or_else(test_time_max, |usual| USUAL_FACTOR * usual + WAIT_MAX))
    }

    fn with_limit(test: String, limit: Duration) -> Self {
        let watched: PathBuf = Path::new("/proc").join(fs::read_link("/proc/thread-self").unwrap());
        let (end, ended) = mpsc::channel();
        let name = test.clone();
        let test_thread = std::thread::current().id();
        let thread = std::thread::spawn(move || {
            let is_hung = outlasts(limit, &ended);
            if is_hung {
                OVERDUE_THREADS.lock().unwrap().push(test_thread);
                print_result(&format!("{name} did not end within {limit:?}: killing its processes"));
                stop(&name, &watched, &ended);
            }
            is_hung
        });
        Self { test, start: Instant::now(), end, thread: Some(thread) }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.end.send(()).unwrap();
        let was_hung = self.thread.take().unwrap().join().unwrap();
        if !std::thread::panicking() {
            assert!(!was_hung, "{} timed out. If it got longer on purpose, see .ci/lab-durations", self.test);
            print_result(&format!("time {:6.1} s {}", self.start.elapsed().as_secs_f64(), self.test));
        }
    }
}

fn outlasts(limit: Duration, ended: &Receiver<()>) -> bool {
    let start = Instant::now();
    let mut paused = Duration::ZERO;
    while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
        if RUNNING_SETUPS.load(Ordering::Relaxed) > 0 && paused < test_time_max() {
            paused += TICK;
        }
        if start.elapsed() > limit + paused {
            return true;
        }
    }
    false
}

/// A thread cannot be killed, but a hung test almost always waits for a process. If the test does not end without its
/// processes either, the whole lab ends.
fn stop(test: &str, thread: &Path, ended: &Receiver<()>) {
    kill_descendants(thread);
    if ended.recv_timeout(CLEANUP_TIME_MAX) == Err(RecvTimeoutError::Timeout) {
        print_result(&format!("FAILED: {test} still hangs: ending the lab"));
        std::process::exit(101);
    }
}

/// Any descendant may hold the pipe that the test reads.
fn kill_descendants(thread: &Path) {
    let children = fs::read_to_string(thread.join("children")).unwrap_or_default();
    for child in children.split_whitespace() {
        kill_descendants(Path::new(&format!("/proc/{child}/task/{child}")));
        let _gone = kill_process(Pid::from_raw(child.parse().unwrap()).unwrap(), Signal::KILL);
    }
}

#[test]
#[should_panic(expected = "the deliberately hung test timed out")]
fn a_hung_test_is_named_and_stopped() {
    let _watchdog = Watchdog::with_limit("the deliberately hung test".to_owned(), Duration::ZERO);
    Command::new("sh").args(["-c", "sleep infinity; exit"]).output().unwrap();
}
