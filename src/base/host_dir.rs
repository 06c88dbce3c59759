//! The state directory of one host name: `PREFIX/HOSTNAME`, mode 0700, with a lock that is held while its owner runs.
//!
//! The lock ensures that a host name runs only once under a prefix. Must not know what the directory contains.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use clap::Args as ArgGroup;
use mgmt_host::Machine;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::failure::{Exit, Failure};
use crate::host_name;

/// The host name of an agent, and the directory for its state.
#[derive(Debug, Clone, Default, ArgGroup)]
pub struct HostDirArgs {
    /// Host name of the agent on this machine [default: the name of the machine at the first start]
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// State directory of the agent, which uses DIR/NAME [default: $MGMT_PREFIX, $STATE_DIRECTORY, /var/lib/mgmt for root, otherwise
    /// $XDG_STATE_HOME/mgmt]
    #[arg(long, value_name = "DIR")]
    pub prefix: Option<PathBuf>,
}

impl HostDirArgs {
    /// The given prefix, or the default.
    ///
    /// # Errors
    /// There is no default directory.
    pub fn absolute_prefix(&self) -> Result<PathBuf, Failure> {
        let prefix = match &self.prefix {
            Some(prefix) => prefix.clone(),
            None => implicit_prefix().ok_or_else(|| {
                Failure::new(Exit::CannotCreate, "no state directory: use --prefix, or set HOME or XDG_STATE_HOME")
            })?,
        };
        std::path::absolute(&prefix)
            .map_err(|e| Failure::new(Exit::CannotCreate, format!("cannot find {}: {e}", prefix.display())))
    }
}

/// The name of this host, and where its state is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostDir {
    /// The valid host name, in lower case.
    pub hostname: String,
    /// The directory that contains one subdirectory for each host name.
    pub prefix: PathBuf,
}

impl HostDir {
    /// From the command line arguments, or the defaults.
    ///
    /// # Errors
    /// The name is invalid, or there is no default directory.
    pub fn from_args(args: &HostDirArgs) -> Result<Self, Failure> {
        let prefix = args.absolute_prefix()?;
        Ok(Self { hostname: host_name::resolve(args.hostname.as_deref(), Some(&prefix))?, prefix })
    }

    /// The arguments that name exactly this directory.
    pub fn to_args(&self) -> HostDirArgs {
        HostDirArgs { hostname: Some(self.hostname.clone()), prefix: Some(self.prefix.clone()) }
    }

    /// Makes this the name of the machine for later commands, unless it comes from `--hostname`.
    pub fn remember_name(&self, args: &HostDirArgs) {
        if args.hostname.is_none()
            && let Err(error) = host_name::remember(&self.prefix, &self.hostname)
        {
            tracing::warn!("cannot save the host name in {}: {error}", self.prefix.display());
        }
    }

    /// Lets the state follow a later rename of the machine, unless the name comes from `--hostname`.
    pub fn follow_renames(&self, args: &HostDirArgs) {
        if args.hostname.is_none()
            && let Err(error) = host_name::record_applied(&self.prefix, &self.hostname)
        {
            tracing::warn!("cannot save the host name in {}: {error}", self.prefix.display());
        }
    }

    /// The state directory of this host name. After a rename it has the former name, until a command locks it.
    pub fn path(&self) -> PathBuf {
        self.former_path().unwrap_or_else(|| self.prefix.join(&self.hostname))
    }

    fn former_path(&self) -> Option<PathBuf> {
        if self.prefix.join(&self.hostname).exists() {
            return None;
        }
        Some(self.prefix.join(host_name::renamed_from(&self.prefix, &self.hostname)?))
    }

    /// Moves the state of a renamed machine to its present name.
    fn move_former_state(&self) -> Result<(), Failure> {
        let Some(former) = self.former_path() else { return Ok(()) };
        // The apply that renamed the machine may still be running.
        let _no_apply = LockedHostDir::lock(former.join("apply"), &self.hostname, Some("apply"))?;
        let present = self.prefix.join(&self.hostname);
        std::fs::rename(&former, &present).map_err(|error| cannot_create(&present, &error))?;
        tracing::info!(
            "this machine was renamed, so its state moved from {} to {}",
            former.display(),
            present.display()
        );
        Ok(())
    }
}

/// The given host name, or that of this machine, for commands without `--prefix`.
///
/// # Errors
/// The name is invalid.
pub fn resolve_hostname(hostname: Option<&str>) -> Result<String, Failure> {
    host_name::resolve(hostname, implicit_prefix().as_deref())
}

fn implicit_prefix() -> Option<PathBuf> {
    directory_variable("MGMT_PREFIX").or_else(default_prefix)
}

/// The directory in an environment variable, if that is set.
fn directory_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// The directory for the state of root and of the service.
pub fn system_prefix() -> PathBuf {
    Machine::of_process().path("/var/lib/mgmt")
}

/// The default directory for state.
pub fn default_prefix() -> Option<PathBuf> {
    // systemd may name several directories, separated by colons. The first one is for state.
    if let Some(directories) = directory_variable("STATE_DIRECTORY") {
        return directories.to_string_lossy().split(':').next().map(PathBuf::from);
    }
    if rustix::process::geteuid().is_root() {
        return Some(system_prefix());
    }
    directory_variable("XDG_STATE_HOME")
        .or_else(|| Some(directory_variable("HOME")?.join(".local/state")))
        .map(|dir| dir.join("mgmt"))
}

/// A locked state directory. Dropping this releases the lock.
#[derive(Debug)]
pub struct LockedHostDir {
    path: PathBuf,
    /// Open as long as the lock is held.
    _lock: File,
    /// A temporary prefix, removed when this is dropped.
    temporary: Option<PathBuf>,
}

impl LockedHostDir {
    /// Creates and locks the directory of `host_dir`, or a subdirectory with a lock of its own.
    ///
    /// # Errors
    /// The directory cannot be created, or another process holds the lock.
    pub fn acquire(host_dir: &HostDir, subdirectory: Option<&str>) -> Result<Self, Failure> {
        host_dir.move_former_state()?;
        let directory = subdirectory.map_or_else(|| host_dir.path(), |subdirectory| host_dir.path().join(subdirectory));
        Self::lock(directory, &host_dir.hostname, subdirectory)
    }

    fn lock(directory: PathBuf, hostname: &str, subdirectory: Option<&str>) -> Result<Self, Failure> {
        let failure = |e: io::Error| cannot_create(&directory, &e);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(failure)?;
        let path = directory.join("lock");
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(NOFOLLOW);
        let mut lock = options.open(&path).map_err(|e| cannot_create(&path, &e))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => return Err(already_running(hostname, subdirectory, &mut lock)),
            Err(error) => return Err(cannot_create(&path, &error.into())),
        }
        // Not emptied first: that waits for the disk, and makes ext4 write the file out when it is closed.
        let line = format!("{}\n", std::process::id());
        lock.write_all(line.as_bytes())
            .and_then(|()| lock.set_len(line.len() as u64))
            .map_err(|e| cannot_create(&path, &e))?;
        Ok(Self { path: directory, _lock: lock, temporary: None })
    }

    /// Creates and locks a temporary directory, which is removed when this is dropped.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn temporary(host_dir: &mut HostDir) -> Result<Self, Failure> {
        let parent = std::env::temp_dir();
        for number in 0..1000 {
            let prefix = parent.join(format!("mgmt-{}-{number}", std::process::id()));
            match DirBuilder::new().mode(0o700).create(&prefix) {
                Ok(()) => {
                    host_dir.prefix.clone_from(&prefix);
                    let mut state = Self::acquire(host_dir, None)?;
                    state.temporary = Some(prefix);
                    return Ok(state);
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(cannot_create(&prefix, &error)),
            }
        }
        Err(Failure::new(Exit::CannotCreate, format!("cannot find a free name in {}", parent.display())))
    }

    /// The path of the directory.
    pub fn directory(&self) -> &Path {
        &self.path
    }
}

impl Drop for LockedHostDir {
    fn drop(&mut self) {
        if let Some(prefix) = &self.temporary
            && let Err(error) = std::fs::remove_dir_all(prefix)
        {
            tracing::warn!("cannot remove {}: {error}", prefix.display());
        }
    }
}

const NOFOLLOW: i32 = rustix::fs::OFlags::NOFOLLOW.bits() as i32;

fn cannot_create(path: &Path, error: &io::Error) -> Failure {
    let exit = match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(Errno::NOSPC | Errno::IO | Errno::DQUOT) => Exit::Disk,
        _ => Exit::CannotCreate,
    };
    let hint = if exit == Exit::CannotCreate { "; use another directory with --prefix" } else { "" };
    Failure::new(exit, format!("cannot keep state in {}: {error}{hint}", path.display()))
}

/// Whether this process is `mgmt agent`.
fn is_service(pid: &str) -> bool {
    let command = pid.parse::<u32>().ok().and_then(|pid| std::fs::read(format!("/proc/{pid}/cmdline")).ok());
    command.is_some_and(|command| command.split(|byte| *byte == 0).nth(1) == Some(b"agent"))
}

fn already_running(hostname: &str, subdirectory: Option<&str>, lock: &mut File) -> Failure {
    let mut pid = String::new();
    let is_read = lock.rewind().and_then(|()| lock.take(32).read_to_string(&mut pid)).is_ok();
    let process = if is_read && !pid.trim().is_empty() { format!(" as process {}", pid.trim()) } else { String::new() };
    let message = match subdirectory {
        Some(verb) => format!("`mgmt {verb}` is already running for host '{hostname}'{process}: wait for it to finish"),
        None if is_service(pid.trim()) => format!(
            "the agent is already running for host '{hostname}'{process}: stop it first with `systemctl stop mgmt`"
        ),
        None => {
            format!(
                "mgmt is already running for host '{hostname}'{process}: stop it, or run another host with --hostname \
                 NAME"
            )
        }
    };
    Failure::new(Exit::TryAgain, message)
}
