//! Tracks all child processes of mgmt: which belong to a command, which are orphans to be reaped, and which are being
//! stopped.
//!
//! As a child subreaper, mgmt becomes the parent of the orphans that its commands leave behind. An orphan that has
//! ended stays a zombie until its parent waits for it. Zombies of a running command are left to that command. Other
//! parts of mgmt may also wait for children that are not registered here, so only processes that have been zombies for
//! a second are reaped.

pub mod cgroup;
pub mod running;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rustix::process::{Pid, RawPid, Signal, WaitId, WaitIdOptions, kill_process_group};
use tokio::runtime::Handle;
use tokio::sync::watch as latest;
use tokio::task::JoinHandle;

/// The delay between two sweeps, so that many dying children cost little.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

static SUBREAPER: AtomicBool = AtomicBool::new(false);
/// Held for reading while a child is started and registered, and for writing while zombies are looked for. A sweep
/// therefore never sees an unregistered child.
static START_LOCK: RwLock<()> = RwLock::new(());
/// Registered group leaders. The value distinguishes two processes with the same ID. Never held across anything that
/// waits.
static GROUP_LEADERS: Mutex<BTreeMap<RawPid, u64>> = Mutex::new(BTreeMap::new());
/// The number of process groups that are being stopped after their `ChildProcess` was dropped.
static STOPPING_GROUPS: LazyLock<latest::Sender<usize>> = LazyLock::new(|| latest::Sender::new(0));
/// The task that sweeps. Replaced after its runtime has ended.
static SWEEPER: Mutex<Option<JoinHandle<()>>> = Mutex::new(None);

/// Makes this process the parent of all orphans among its descendants. Call this once, early.
///
/// # Errors
/// The kernel refuses it.
pub fn become_subreaper() -> io::Result<()> {
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    SUBREAPER.store(true, Ordering::Relaxed);
    Ok(())
}

/// Waits until every process group whose `ChildProcess` was dropped has been stopped: at most the grace period and a few
/// seconds.
pub async fn wait_for_stopping_groups() {
    let mut stopping = STOPPING_GROUPS.subscribe();
    // The sender is static, so waiting cannot fail.
    stopping.wait_for(|count| *count == 0).await.ok();
}

/// Kills all running commands at once: their cgroups and their process groups. For use right before the process exits
/// without waiting.
pub fn kill_all_commands() {
    cgroup::kill_all();
    for pid in GROUP_LEADERS.lock().keys().copied().filter_map(Pid::from_raw) {
        // The group may already be gone. Other errors have no remedy at this point.
        kill_process_group(pid, Signal::KILL).ok();
    }
}

/// The registration of a group leader. Dropping it removes the registration.
#[derive(Debug)]
pub struct LeaderRegistration {
    pid: RawPid,
    generation: u64,
    _record: Option<running::RunningRecord>,
}

impl Drop for LeaderRegistration {
    fn drop(&mut self) {
        let mut leaders = GROUP_LEADERS.lock();
        if leaders.get(&self.pid) == Some(&self.generation) {
            leaders.remove(&self.pid);
        }
    }
}

/// Starts a child and registers it, with no sweep in between. `is_recorded` costs a file, see [`running`].
pub fn spawn_registered<T>(
    is_recorded: bool,
    spawn: impl FnOnce() -> io::Result<(T, Pid)>,
) -> io::Result<(T, Pid, LeaderRegistration)> {
    static GENERATIONS: AtomicU64 = AtomicU64::new(0);
    let _guard = START_LOCK.read();
    let (child, pid) = spawn()?;
    let generation = GENERATIONS.fetch_add(1, Ordering::Relaxed);
    let raw_pid = pid.as_raw_nonzero().get();
    GROUP_LEADERS.lock().insert(raw_pid, generation);
    let record = is_recorded.then_some(pid).and_then(running::RunningRecord::create);
    Ok((child, pid, LeaderRegistration { pid: raw_pid, generation, _record: record }))
}

/// Stops a process group in a task, because the caller's future is already dropped. `work` stops it.
pub fn stop_in_background(runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) {
    struct Counted;
    impl Drop for Counted {
        fn drop(&mut self) {
            STOPPING_GROUPS.send_modify(|count| *count -= 1);
        }
    }
    STOPPING_GROUPS.send_modify(|count| *count += 1);
    let counted = Counted;
    runtime.spawn(async move {
        work.await;
        drop(counted);
    });
}

/// Starts the sweeper if this process is a subreaper. Called when a command runs, because there are no orphans before.
pub fn ensure_sweeper() {
    if !SUBREAPER.load(Ordering::Relaxed) {
        return;
    }
    let mut sweeper = SWEEPER.lock();
    if sweeper.as_ref().is_none_or(JoinHandle::is_finished) {
        *sweeper = Handle::try_current().ok().map(|runtime| runtime.spawn(run_sweeper()));
    }
}

async fn run_sweeper() {
    let kind = tokio::signal::unix::SignalKind::child();
    let mut child_signals = match tokio::signal::unix::signal(kind) {
        Ok(child_signals) => child_signals,
        Err(error) => {
            tracing::warn!("cannot listen for ended child processes; orphans stay zombies: {error}");
            return;
        }
    };
    let mut zombies = BTreeSet::new();
    loop {
        // A zombie that was seen once needs a second sweep, even if no other child ends.
        if zombies.is_empty() {
            child_signals.recv().await;
        }
        tokio::time::sleep(SWEEP_INTERVAL).await;
        zombies = sweep(&zombies);
    }
}

/// Reaps those orphans that were already zombies in the previous sweep. Returns the present zombies.
fn sweep(known_zombies: &BTreeSet<RawPid>) -> BTreeSet<RawPid> {
    let _guard = START_LOCK.write();
    let leaders: BTreeSet<RawPid> = GROUP_LEADERS.lock().keys().copied().collect();
    let mut zombies = BTreeSet::new();
    for raw_pid in list_children().into_iter().filter(|pid| !leaders.contains(pid)) {
        let Some(pid) = Pid::from_raw(raw_pid) else { continue };
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        let reap = known_zombies.contains(&raw_pid);
        let options = if reap { options } else { options | WaitIdOptions::NOWAIT };
        // An error means that another part of mgmt has just waited for it.
        if let Ok(Some(_)) = rustix::process::waitid(WaitId::Pid(pid), options)
            && !reap
        {
            zombies.insert(raw_pid);
        }
    }
    zombies
}

/// The children of all threads; empty if the kernel does not list them.
fn list_children() -> Vec<RawPid> {
    let Ok(tasks) = std::fs::read_dir("/proc/self/task") else { return Vec::new() };
    let lists = tasks.flatten().filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    let parse =
        |list: String| list.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect::<Vec<RawPid>>();
    lists.flat_map(parse).collect()
}
