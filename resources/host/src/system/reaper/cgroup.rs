//! The cgroups of running commands. Signals reach every process in them without the help of systemd.
//!
//! All of these cgroups are registered, so that `kill_all` finds them right before mgmt exits.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};

/// The mount point of the cgroup file system.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The directories of all cgroups whose [`CommandCgroup`] exists.
static REGISTERED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// The cgroup of one command. Dropping this ends the registration, but no process.
#[derive(Debug)]
pub struct CommandCgroup {
    directory: PathBuf,
}

impl CommandCgroup {
    /// Finds and registers the cgroup of a process. Returns `None` if its name is not `name`, or if the cgroup file
    /// system does not have it.
    pub fn of_process(pid: Pid, name: &str) -> Option<Self> {
        let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        // The unified hierarchy. systemd may also keep it beside hierarchies of version 1.
        let path = text.lines().find_map(|line| line.strip_prefix("0::/"))?;
        let directory = Path::new(CGROUP_ROOT).join(path);
        if !directory.ends_with(name) || !directory.join("cgroup.events").exists() {
            return None;
        }
        REGISTERED.lock().insert(directory.clone());
        Some(Self { directory })
    }

    /// Signals all processes. A process that is forked meanwhile may escape any signal except SIGKILL.
    pub fn signal(&self, signal: Signal) {
        signal_all(&self.directory, signal);
    }

    /// Whether the cgroup has no processes, or does not exist any more.
    pub fn is_empty(&self) -> bool {
        match fs::read_to_string(self.directory.join("cgroup.events")) {
            Ok(events) => events.lines().any(|line| line == "populated 0"),
            Err(_) => true,
        }
    }
}

impl Drop for CommandCgroup {
    fn drop(&mut self) {
        REGISTERED.lock().remove(&self.directory);
    }
}

/// Kills all processes in all registered cgroups.
pub(crate) fn kill_all() {
    let directories = REGISTERED.lock().clone();
    directories.iter().for_each(|directory| signal_all(directory, Signal::KILL));
}

fn signal_all(directory: &Path, signal: Signal) {
    if signal == Signal::KILL && fs::write(directory.join("cgroup.kill"), "1").is_ok() {
        return;
    }
    let Ok(list) = fs::read_to_string(directory.join("cgroup.procs")) else { return };
    for pid in list.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)) {
        // The process may already be gone.
        kill_process(pid, signal).ok();
    }
}
