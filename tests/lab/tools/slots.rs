//! Shares the processors among the tests, prints the time of each test, and ends one that hangs.
//!
//! Most tests wait most of the time, so many run at once. Those that compute take more slots. Long tests go first, the
//! others in the order of their arrival, and no test overtakes one that waits for more slots.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Condvar, LazyLock, Mutex};
use std::time::{Duration, Instant};

use mgmt_testkit::wait::delay_for;
use rustix::process::{Pid, Signal, getpriority_process, kill_process, setpriority_process};

use crate::tools::requirements::print_result;
use crate::tools::test_size::{number_from, short_or_full};

const SLOTS_PER_CORE: usize = 12;
/// No slot is given out for this time, in which the first tests arrive and are sorted.
const GATHER_TIME: Duration = Duration::from_millis(500);
/// The time that a test gets to fail and to clean up, after its processes were killed.
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(180);

/// The part of the machine that a test uses on average.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineShare {
    slots: usize,
    turn: Turn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// Later, the whole machine would idle until the longest test has ended.
    First,
    Early,
    Normal,
}

/// It only waits.
pub(crate) const IDLE: MachineShare = MachineShare { slots: 1, turn: Turn::Normal };
/// A small mesh, or a host with systemd.
pub(crate) const LIGHT: MachineShare = MachineShare { slots: 3, turn: Turn::Normal };
/// A larger mesh, or a host that installs packages.
pub(crate) const MEDIUM: MachineShare = MachineShare { slots: 5, turn: Turn::Normal };
/// It keeps about a core busy.
pub(crate) const HEAVY: MachineShare = MachineShare { slots: 9, turn: Turn::Normal };
/// No other test runs beside it.
pub(crate) const ALONE: MachineShare = MachineShare { slots: usize::MAX, turn: Turn::First };

impl MachineShare {
    /// The same for a test that takes about a minute or more.
    pub(crate) const fn long(self) -> Self {
        Self { turn: Turn::Early, ..self }
    }
}

#[derive(Default)]
struct SlotQueue {
    taken: usize,
    arrivals: usize,
    waiting: BTreeSet<(Turn, usize)>,
}

static QUEUE: LazyLock<Mutex<SlotQueue>> = LazyLock::new(Mutex::default);
static QUEUE_CHANGED: Condvar = Condvar::new();
static ALL_SLOTS: LazyLock<usize> = LazyLock::new(|| {
    delay_for(GATHER_TIME);
    SLOTS_PER_CORE * std::thread::available_parallelism().unwrap().get()
});

/// The nice value with which the lab was started.
static FIRST_NICENESS: LazyLock<i32> = LazyLock::new(|| getpriority_process(None).unwrap());

/// Lets this thread, and the processes that it starts, go before those of tests that only compute. A mesh whose
/// heartbeats wait for a processor holds one election after another.
pub(crate) fn raise_priority() {
    setpriority_process(None, *FIRST_NICENESS - 5).expect("root may raise its priority");
}

/// The slots of a running test.
pub(crate) struct TakenSlots {
    test: &'static str,
    slots: usize,
    start: Instant,
    _ends_watchdog: Sender<()>,
}

impl TakenSlots {
    /// Waits for the turn of a test. `place` is the path of a function in it.
    pub(crate) fn take(place: &'static str, share: MachineShare) -> Self {
        let ticket = {
            let mut queue = QUEUE.lock().unwrap();
            queue.arrivals += 1;
            let ticket = (share.turn, queue.arrivals);
            queue.waiting.insert(ticket);
            ticket
        };
        let slots = share.slots.min(*ALL_SLOTS);
        let must_wait =
            |queue: &mut SlotQueue| queue.waiting.first() != Some(&ticket) || queue.taken + slots > *ALL_SLOTS;
        let mut queue = QUEUE_CHANGED.wait_while(QUEUE.lock().unwrap(), must_wait).unwrap();
        queue.waiting.remove(&ticket);
        queue.taken += slots;
        drop(queue);
        QUEUE_CHANGED.notify_all();
        // The thread may have run another test before.
        setpriority_process(None, *FIRST_NICENESS).unwrap();
        let test = place.trim_end_matches("::here").trim_start_matches("lab::");
        Self { test, slots, start: Instant::now(), _ends_watchdog: start_watchdog(test) }
    }
}

impl Drop for TakenSlots {
    fn drop(&mut self) {
        QUEUE.lock().unwrap().taken -= self.slots;
        QUEUE_CHANGED.notify_all();
        let took = self.start.elapsed();
        print_result(&format!("time {:6.1} s {}", took.as_secs_f64(), self.test));
        assert!(took < test_time_max() || std::thread::panicking(), "{} has exceeded its time", self.test);
    }
}

/// Several times as long as the longest test, and as much more as a longer run was asked for.
pub(crate) fn test_time_max() -> Duration {
    let is_enlarged =
        ["MGMT_MINUTES", "MGMT_OPS", "MGMT_HOSTS", "MGMT_EVENTS"].iter().any(|name| number_from::<u64>(name).is_some());
    let has_long_tests = std::env::args().any(|word| word == "--ignored" || word == "--include-ignored");
    let minutes = if has_long_tests { 60 } else { short_or_full(15, 40) };
    if is_enlarged { Duration::from_hours(24) } else { Duration::from_mins(minutes) }
}

/// Watches the test of this thread until the result is dropped. A thread cannot be killed, but a test that hangs almost
/// always waits for a process. If it does not end without its processes either, the whole lab ends.
fn start_watchdog(test: &'static str) -> Sender<()> {
    let thread: PathBuf = Path::new("/proc").join(fs::read_link("/proc/thread-self").unwrap());
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let hangs_for = |time| receiver.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
        if !hangs_for(test_time_max()) {
            return;
        }
        print_result(&format!("{test} has not ended within {:?}: killing its processes", test_time_max()));
        let children = fs::read_to_string(thread.join("children")).unwrap_or_default();
        for child in children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
            let _gone = kill_process(child, Signal::KILL);
        }
        if hangs_for(CLEANUP_TIME_MAX) {
            print_result(&format!("FAILED: {test} still hangs: ending the lab"));
            std::process::exit(101);
        }
    });
    sender
}
