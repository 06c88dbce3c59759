//! Records the commands that run, so that the start after a crash can end them before it runs them again.
//!
//! A record is an empty file called `PID START_TIME BOOT_ID`. A daemon whose command has ended has none.

use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::{Instant, sleep};

use crate::system::files::{create_private_directories, paths_in};
use crate::system::system_info::boot_id;

/// The time between TERM and KILL.
const LEFTOVER_GRACE: Duration = Duration::from_secs(5);

static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// Ends the commands that an earlier process has recorded in `directory`, and records those of this one there.
///
/// # Errors
/// The directory cannot be used, or a command cannot be signalled.
pub async fn take_over_commands(directory: PathBuf) -> io::Result<()> {
    create_private_directories(&directory)?;
    let records = paths_in(DIRECTORY.get_or_init(|| directory))?;
    let still_running = |record: &PathBuf| {
        let name = record.file_name()?.to_str()?;
        let pid = Pid::from_raw(name.split(' ').next()?.parse().ok().filter(|pid| *pid > 1)?)?;
        (record_name(pid)? == name).then_some(pid)
    };
    let leftovers: Vec<_> = records.iter().filter_map(still_running).collect();
    for pid in &leftovers {
        tracing::warn!(
            "terminating process group {}, a command that the agent left behind when it died",
            pid.as_raw_nonzero()
        );
    }
    for signal in [Signal::TERM, Signal::KILL] {
        for pid in &leftovers {
            match kill_process_group(*pid, signal) {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let deadline = Instant::now() + LEFTOVER_GRACE;
        while Instant::now() < deadline && records.iter().any(|record| still_running(record).is_some()) {
            sleep(Duration::from_millis(10)).await;
        }
    }
    records.iter().try_for_each(std::fs::remove_file)
}

/// `None` if the process has ended.
fn record_name(pid: Pid) -> Option<String> {
    let pid = pid.as_raw_nonzero();
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The state and the start time are the fields 3 and 22 of proc_pid_stat(5).
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let (state, start_time) = (fields.next()?, fields.nth(18)?);
    (state != "Z").then(|| format!("{pid} {start_time} {}", boot_id()))
}

/// The record of one command. Dropping it removes the file.
#[derive(Debug)]
pub(super) struct RunningRecord(PathBuf);

impl RunningRecord {
    pub(super) fn create(pid: Pid) -> Option<Self> {
        let path = DIRECTORY.get()?.join(record_name(pid)?);
        if let Err(error) = std::fs::write(&path, "") {
            tracing::warn!("cannot write {}: {error}; a crash would leave this command running", path.display());
            return None;
        }
        Some(Self(path))
    }
}

impl Drop for RunningRecord {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0) {
            tracing::warn!("cannot remove {}: {error}", self.0.display());
        }
    }
}
