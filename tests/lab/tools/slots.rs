//! Shares the processors among the tests.
//!
//! Most tests wait most of the time, so many run at once. Those that compute take more slots. Long tests go first, the
//! others in the order of their arrival, and no test overtakes one that waits for more slots.

use std::collections::BTreeSet;
use std::sync::{Condvar, LazyLock, Mutex};
use std::time::Duration;

use mgmt_testkit::wait::delay_for;
use rustix::process::{getpriority_process, setpriority_process};

use crate::tools::watchdog::{Watchdog, name_with_form, usual_duration};

const SLOTS_PER_CORE: usize = 12;
/// No slot is given out for this time, in which the first tests arrive and are sorted.
const GATHER_TIME: Duration = Duration::from_millis(500);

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
    slots: usize,
    _watchdog: Watchdog,
}

impl TakenSlots {
    /// Waits for the turn of a test. `place` is the path of a function in it.
    pub(crate) fn take(place: &str, share: MachineShare) -> Self {
        let test = name_with_form(place.trim_end_matches("::here").trim_start_matches("lab::"));
        let usual = usual_duration(&test);
        Self::take_for(test, share, usual)
    }

    /// The same for a step that knows its usual duration.
    pub(crate) fn take_for(name: String, share: MachineShare, usual: Option<Duration>) -> Self {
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
        Self { slots, _watchdog: Watchdog::start(name, usual) }
    }
}

impl Drop for TakenSlots {
    fn drop(&mut self) {
        QUEUE.lock().unwrap().taken -= self.slots;
        QUEUE_CHANGED.notify_all();
    }
}
