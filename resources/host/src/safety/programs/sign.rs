//! Tells whether a program runs, by a sign that an ordinary user cannot give. The name of a process is no such sign.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::machine::Machine;
use crate::system::files::writers::{OtherProcess, lock_holder};
use crate::system::paths::RealPaths;
use crate::system::paths::remote_mounts::is_remote;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProgramSign {
    /// It holds a write lock of `fcntl` on this file.
    Lock(PathBuf),
    /// This unit of systemd is starting, active or stopping.
    Unit(String),
}

impl ProgramSign {
    pub(super) fn refusal(&self, machine: &Machine) -> Option<String> {
        match self {
            Self::Lock(lock) => lock_refusal(lock, machine),
            Self::Unit(_) => None,
        }
    }
}

/// Why this lock must not delay repairs, with the remedy. A sticky directory is no protection: anyone can create the lock
/// there while it is missing.
pub fn lock_refusal(lock: &Path, machine: &Machine) -> Option<String> {
    let (mut real, own) = (RealPaths::default(), rustix::process::geteuid().as_raw());
    let (root, target) = (real.of_target(&machine.path("/")), real.of_target(&machine.path(lock)));
    if is_remote(&target) {
        return Some(format!("{lock:?} is on a file system that may hang. Specify the program's `unit` instead"));
    }
    let link_directories = real.followed().iter().flat_map(|link| link.ancestors().skip(1));
    target.ancestors().chain(link_directories).filter(|path| path.starts_with(&root)).find_map(|path| {
        let entry = path.symlink_metadata().ok()?;
        let who = match entry.uid() {
            _ if path == target && !entry.is_file() => {
                return Some(format!("{lock:?} is not a regular file. Specify the file that the program locks"));
            }
            owner if ![0, own].contains(&owner) => format!("user {owner}"),
            _ if entry.mode() & 0o022 != 0 => "other users".to_owned(),
            _ => return None,
        };
        Some(format!(
            "{who} may write {path:?}, and could delay repairs with this lock. Keep the lock where only root can \
             write, or specify the program's `unit` instead"
        ))
    })
}

/// A sign, with its place on this machine.
pub(super) enum SignProbe {
    Lock { path: PathBuf, target: PathBuf },
    Unit { name: String, link: PathBuf },
}

impl SignProbe {
    pub(super) fn new(sign: &ProgramSign, machine: &Machine) -> Self {
        match sign {
            ProgramSign::Lock(lock) => {
                let path = machine.path(lock);
                Self::Lock { target: RealPaths::default().of_target(&path), path }
            }
            // systemd keeps this link for its journal, and does not document it; a test of the lab pins it. A question
            // on the bus would take longer than a whole repair.
            ProgramSign::Unit(name) => {
                Self::Unit { name: name.clone(), link: machine.path(format!("/run/systemd/units/invocation:{name}")) }
            }
        }
    }

    pub(super) fn find_run(&self) -> Option<RunIdentity> {
        match self {
            Self::Lock { target, .. } if is_remote(target) => Some(RunIdentity::Unknown),
            Self::Lock { path, .. } => {
                let file = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
                Some(RunIdentity::Lock { pid: lock_holder(path)?.pid, file: (file.ino(), file.created().ok()) })
            }
            Self::Unit { name, link } => {
                Some(RunIdentity::Unit { invocation: link.read_link().ok()?.into(), name: name.clone() })
            }
        }
    }
}

/// Tells one run of a program from the next, although nothing has looked in between.
#[derive(PartialEq, Eq)]
pub(super) enum RunIdentity {
    Lock {
        pid: u32,
        file: (u64, Option<SystemTime>),
    },
    Unit {
        name: String,
        invocation: OsString,
    },
    /// Looking at the lock could hang. [`lock_refusal`] says so.
    Unknown,
}

impl RunIdentity {
    /// Whether the program has started mgmt, in a hook for example, and so probably waits for it.
    pub(super) fn includes_this_process(&self) -> bool {
        match self {
            Self::Lock { pid, .. } => OtherProcess::with_pid(*pid).is_ancestor(),
            // sudo drops the variable, and a scope leaves the cgroup.
            Self::Unit { name, invocation } => {
                let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
                std::env::var_os("INVOCATION_ID").as_ref() == Some(invocation)
                    || groups.split(['/', '\n']).any(|group| group == name)
            }
            Self::Unknown => false,
        }
    }
}

impl fmt::Display for RunIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lock { pid: 0, .. } | Self::Unknown => f.write_str("an unknown process"),
            Self::Lock { pid, .. } => write!(f, "process {pid}"),
            Self::Unit { name, .. } => write!(f, "unit {name}"),
        }
    }
}
