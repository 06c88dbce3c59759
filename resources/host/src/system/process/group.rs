//! A process group that this process has started: signals all of it, and tells whether any process is left.
//!
//! The reaper does not wait for a leader that is registered with it, and kills its group when mgmt exits at once.

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid};

use crate::system::reaper::LeaderRegistration;

/// The group of a child that was started as its leader.
#[derive(Debug)]
pub(super) struct ProcessGroup {
    pid: Pid,
    /// Set once the remaining processes may live on.
    released: bool,
    _registration: Option<LeaderRegistration>,
}

impl ProcessGroup {
    /// Without a registration, the group is released from the start.
    pub(super) const fn new(pid: Pid, registration: Option<LeaderRegistration>) -> Self {
        Self { pid, released: registration.is_none(), _registration: registration }
    }

    /// The process ID of the leader.
    pub(super) const fn pid(&self) -> Pid {
        self.pid
    }

    /// Sends a signal to all processes of the group.
    pub(super) fn signal(&self, signal: Signal) {
        match kill_process_group(self.pid, signal) {
            // The group is already gone, which is fine.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => tracing::warn!(pid = self.pid.as_raw_nonzero(), "cannot signal a process group: {error}"),
        }
    }

    /// Whether no process of the group is left. Call this only after the leader has been waited for, because it
    /// collects the exit statuses of orphans in the group that have become children of this process.
    pub(super) fn is_gone(&self) -> bool {
        while let Ok(Some(_)) = waitpgid(self.pid, WaitOptions::NOHANG) {}
        test_kill_process_group(self.pid) == Err(Errno::SRCH)
    }

    /// Lets the remaining processes live on.
    pub(super) const fn release(&mut self) {
        self.released = true;
    }

    pub(super) const fn is_released(&self) -> bool {
        self.released
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // A group that still runs gets here only when the runtime shuts down. Then there is no time left to wait.
        if !self.released {
            self.signal(Signal::KILL);
        }
    }
}
