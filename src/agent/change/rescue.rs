//! Rolls back a change that keeps the agent from starting.
//!
//! Before the first change, the service copies its program and enables a timer of systemd that runs the copy. The timer
//! outlives a reboot. Its units are removed when the change ends.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_base::control::connect_to_agent;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, LockedHostDir};
use mgmt_host::system::files::{Durability, create_private_directories, ignore_missing, replace_file};
use mgmt_host::system::selinux;
use mgmt_host::system::tools::Tool;

use super::directory::ChangeDirectory;
use super::rescue_timer::{RescueTimer, systemctl};
use crate::service::pauses::{HostPause, PauseFile};
use crate::service::program::RUNNING_PROGRAM;
use crate::service::selector::ResourceSelector;

/// The reason for a rollback by the timer.
pub const AGENT_FAILURE: &str = "the agent did not start";
/// For the copy, where the state directory is mounted with `noexec`.
const SECOND_DIRECTORY: &str = "/usr/local/lib/mgmt";
/// How long the agent may be without an answer.
const AGENT_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The saved state of a front end, as the timer uses it.
pub trait RescuedChange {
    /// Whether a change is open that can be rolled back.
    ///
    /// # Errors
    /// The state cannot be read.
    fn is_open(&self) -> Result<bool, Failure>;

    /// Saves the decision to roll back, and restores the host. The next agent finishes the rollback.
    fn rescue(&self, pauses: &[HostPause]) -> impl Future<Output = Result<(), Failure>>;
}

/// What the timer runs if the process that verifies a change is gone.
#[derive(Debug, Clone)]
pub(crate) enum Rescue {
    /// A copy of the agent's binary.
    Agent(RescuedService),
    /// This command of `mgmt apply --ssh`.
    Ssh(Vec<String>),
}

const SSH_TIMER: &str = "mgmt-apply-rescue";

impl Rescue {
    pub(crate) async fn arm(&self) -> Result<(), Failure> {
        match self {
            Self::Agent(service) => service.arm().await,
            Self::Ssh(words) if matches!(sd_notify::booted(), Ok(true)) => {
                RescueTimer(SSH_TIMER.to_owned()).arm(&Vec::from_iter(words.iter().map(String::as_str))).await
            }
            Self::Ssh(_) => Ok(()),
        }
    }

    /// After a failure, the timer removes itself when it finds no open change.
    pub(crate) async fn disarm(&self) {
        let result = match self {
            Self::Agent(service) => service.disarm().await,
            Self::Ssh(_) => RescueTimer(SSH_TIMER.to_owned()).disarm().await,
        };
        result.unwrap_or_else(|failure| tracing::warn!("cannot remove the rescue timer: {failure}"));
    }
}

/// The service of a host, as its rescue needs to know it.
#[derive(Debug, Clone)]
pub struct RescuedService {
    /// Its state directory.
    pub host_dir: HostDir,
    pub unit: String,
    /// The path of its program.
    pub program: PathBuf,
}

fn copy_program(from: &Path, to: &Path, mode: u32) -> Result<(), Failure> {
    let copy = |file: &mut File| {
        io::copy(&mut File::open(from)?, file)?;
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode))
    };
    let result = selinux::copying_program(from, to, || replace_file(to, mode, Durability::Durable, copy));
    result.map_err(io::Error::other).flatten().map(drop).map_err(|error| Failure::path("write", to, &error))
}

impl RescuedService {
    /// The service that this process is; `None` unless the systemd of the machine has started it.
    pub fn of_this_process(host_dir: HostDir, program: PathBuf) -> Option<Self> {
        let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
        let unit = groups
            .lines()
            .filter(|line| line.contains("/system.slice/"))
            .find_map(|line| line.rsplit('/').next().filter(|unit| unit.ends_with(".service")))?;
        let is_main_process = std::env::var_os("NOTIFY_SOCKET").is_some() && rustix::process::geteuid().is_root();
        is_main_process.then(|| Self { host_dir, unit: unit.to_owned(), program })
    }

    fn timer(&self) -> RescueTimer {
        RescueTimer(format!("{}-rescue", self.unit.trim_end_matches(".service").replace('@', "-")))
    }

    /// The place of the copy of the program. One that exists counts, since a version may change the mount.
    fn copy(&self) -> PathBuf {
        let usual = ChangeDirectory::new(&self.host_dir.path()).path("rescue");
        let second = Path::new(SECOND_DIRECTORY).join(format!("{}.program", self.timer().0));
        let disk = rustix::fs::statvfs(self.host_dir.path());
        let is_noexec = disk.is_ok_and(|disk| disk.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC));
        if !usual.exists() && (is_noexec || second.exists()) { second } else { usual }
    }

    /// Copies the program that runs, and starts the timer.
    ///
    /// # Errors
    /// The disk or systemd fails.
    pub async fn arm(&self) -> Result<(), Failure> {
        let copy = self.copy();
        let [copy_path, prefix, program] = [&copy, &self.host_dir.prefix, &self.program]
            .map(|path| std::path::absolute(path).unwrap_or_default().to_string_lossy().into_owned());
        let words = [
            &copy_path,
            "deploy",
            "rescue",
            "--prefix",
            &prefix,
            "--hostname",
            &self.host_dir.hostname,
            "--unit",
            &self.unit,
            "--program",
            &program,
        ];
        tokio::task::block_in_place(|| {
            let directory = copy.parent().unwrap_or(&copy);
            create_private_directories(directory).map_err(|error| Failure::path("create", directory, &error))?;
            copy_program(Path::new(RUNNING_PROGRAM), &copy, 0o700)
        })?;
        // A copy that cannot run would show only when the rescue is needed.
        Tool::new(copy_path.clone())
            .arg("--version")
            .run_successfully()
            .await
            .map_err(|fault| Failure::new(Exit::Unavailable, fault))?;
        self.timer().arm(&words).await
    }

    /// Removes the timer and the copy, if they are there.
    ///
    /// # Errors
    /// The disk or systemd fails.
    pub async fn disarm(&self) -> Result<(), Failure> {
        self.timer().disarm().await?;
        let copy = self.copy();
        ignore_missing(std::fs::remove_file(&copy)).map_err(|error| Failure::path("remove", &copy, &error))
    }

    /// Puts the copy of the program back, if the installed one differs.
    ///
    /// # Errors
    /// The disk fails.
    pub fn restore_program(&self) -> Result<(), Failure> {
        let copy = self.copy();
        match std::fs::read(&copy) {
            Ok(old) if std::fs::read(&self.program).ok().as_ref() != Some(&old) => {
                copy_program(&copy, &self.program, 0o755)
            }
            Ok(_) => Ok(()),
            Err(error) => ignore_missing(Err(error)).map_err(|error| Failure::path("read", &copy, &error)),
        }
    }

    /// What the timer runs: rolls back if the change is open and the agent does not answer.
    ///
    /// # Errors
    /// The disk or systemd fails. The timer then tries again.
    pub async fn rescue(&self, change: &impl RescuedChange) -> Result<(), Failure> {
        let agent = self.host_dir.to_args();
        let deadline = tokio::time::Instant::now() + AGENT_WAIT;
        while tokio::time::Instant::now() < deadline {
            if change.is_open() == Ok(false) {
                return self.disarm().await;
            } else if connect_to_agent(&agent).and_then(|agent| agent.check_alive()).is_ok() {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // An operator who has paused everything works on the host, and may have stopped the agent.
        let pauses = PauseFile::in_directory(&self.host_dir.path()).in_force().unwrap_or_default();
        if pauses.iter().any(|pause| pause.target == ResourceSelector::Everything) {
            return Ok(());
        }
        tracing::error!("rolling back, because {} is not responding with the new version", self.unit);
        // A unit that the version has removed cannot be stopped. The lock shows whether an agent still runs.
        let stopped = systemctl(&["stop", "--", &self.unit]).await;
        let lock = LockedHostDir::acquire(&self.host_dir, None).map_err(|failure| stopped.err().unwrap_or(failure))?;
        change.rescue(&pauses).await?;
        self.restore_program()?;
        drop(lock);
        systemctl(&["daemon-reload"]).await?;
        systemctl(&["restart", "--no-block", "--", &self.unit]).await?;
        self.disarm().await
    }
}
