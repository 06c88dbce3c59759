//! Keeps two operators apart. One lock is that of a worker, the other that of the run which it has started.
//!
//! The kernel releases both at the end of their process, so none is left over after a crash.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use mgmt_base::attempts::attempts;
use mgmt_base::failure::{Exit, Failure};
use mgmt_host::system::files::create_private_directories;

use super::places::WORK_DIRECTORY;

const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Others take the lock of a run for a moment, to see whether it is free.
const RUN_LOCK_WAIT: Duration = Duration::from_secs(3);
const RUN_LOCK: &str = "run.lock";
/// Holds the name of the last operator who got the host.
const OPERATOR_LOCK: &str = "operator.lock";

pub(super) struct HostLock(File);

fn busy() -> Failure {
    let holder = std::fs::read_to_string(Path::new(WORK_DIRECTORY).join(OPERATOR_LOCK)).unwrap_or_default();
    let by = if holder.is_empty() { holder } else { format!(", started by {holder}") };
    let message = format!(
        "another `mgmt apply --ssh` or `mgmt enroll` is running on the host{by}: try again when it has finished"
    );
    Failure::new(Exit::TryAgain, message)
}

impl HostLock {
    /// Returns the file as an error if another process holds its lock.
    fn try_file(name: &str) -> Result<Result<Self, File>, Failure> {
        let path = Path::new(WORK_DIRECTORY).join(name);
        let lock = || {
            create_private_directories(Path::new(WORK_DIRECTORY))?;
            let file = File::options().read(true).append(true).create(true).open(&path)?;
            match file.try_lock() {
                Ok(()) => Ok(Ok(Self(file))),
                Err(std::fs::TryLockError::WouldBlock) => Ok(Err(file)),
                Err(std::fs::TryLockError::Error(error)) => Err(error),
            }
        };
        lock().map_err(|error| Failure::path("lock", &path, &error))
    }

    fn within(wait: Duration, attempt: impl Fn() -> Result<Option<Self>, Failure>) -> Result<Self, Failure> {
        attempts(wait, RETRY_INTERVAL).find_map(|()| attempt().transpose()).unwrap_or_else(|| Err(busy()))
    }

    pub(super) fn for_operator(wait: Duration, operator: &str) -> Result<Self, Failure> {
        Self::within(wait, || {
            let Ok(lock) = Self::try_file(OPERATOR_LOCK)? else { return Ok(None) };
            Ok(Self::try_file(RUN_LOCK)?.ok().map(|_| lock))
        })?
        .held_by(operator)
    }

    pub(super) fn for_run(run: &str) -> Result<Self, Failure> {
        Self::within(RUN_LOCK_WAIT, || Ok(Self::try_file(RUN_LOCK)?.ok()))?
            .held_by(&format!("{run} {}", std::process::id()))
    }

    fn held_by(mut self, holder: &str) -> Result<Self, Failure> {
        let written = self.0.set_len(0).and_then(|()| self.0.write_all(holder.as_bytes()));
        written.map(|()| self).map_err(|error| Failure::path("write to", Path::new(WORK_DIRECTORY), &error))
    }

    /// The process of this run, while it holds the lock.
    pub(super) fn process_of(run: &str) -> Result<Option<rustix::process::Pid>, Failure> {
        let (Err(mut file), mut text) = (Self::try_file(RUN_LOCK)?, String::new()) else { return Ok(None) };
        file.read_to_string(&mut text).map_err(|error| Failure::path("read in", Path::new(WORK_DIRECTORY), &error))?;
        let pid = text.split_once(' ').filter(|(holder, _)| *holder == run).and_then(|(_, pid)| pid.parse().ok());
        Ok(pid.and_then(rustix::process::Pid::from_raw))
    }
}
