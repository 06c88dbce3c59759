//! Finds out whether a program is changing packages at this moment, and which paths that concerns.
//!
//! A package stops its service, replaces its files and starts the service again. A repair in between would start the old
//! version, or take files from under the package's scripts. The locks of dpkg and rpm tell the truth at the moment of a
//! check, which no event would. Only root can see them.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mgmt_engine::reason::{Deferral, Reason};

use crate::machine::Machine;
use crate::system::files::writers::{OtherProcess, lock_holder};
use crate::system::observation::SharedObservation;
use crate::system::packages::dpkg::Dpkg;
use crate::system::paths::RealPaths;

/// rpm holds its lock in one of these directories for the time of a transaction. Debian's keeps it in the home of root.
const RPM_DATABASES: [(&str, &str); 3] = [("/var/lib", "rpm"), ("/usr/lib/sysimage", "rpm"), ("/root", ".rpmdb")];
/// Programs that hold both locks of dpkg while they download or ask, and give one up whenever they run dpkg.
const FRONT_ENDS: [&str; 4] = ["apt", "synaptic", "unattended-upgr", "packagekitd"];

/// Follows the work of package tools, those of mgmt included.
#[derive(Debug)]
pub(super) struct PackageWork {
    dpkg: Dpkg,
    rpm_locks: [PathBuf; RPM_DATABASES.len()],
    is_locked: SharedObservation<bool>,
    /// The process that the log has named last.
    logged_pid: AtomicU32,
}

impl PackageWork {
    pub(super) fn new(machine: &Machine) -> Self {
        let rpm_locks = RPM_DATABASES.map(|(top, name)| machine.path(top).join(name).join(".rpm.lock"));
        Self {
            dpkg: Dpkg::of(machine),
            rpm_locks,
            is_locked: SharedObservation::default(),
            logged_pid: u32::MAX.into(),
        }
    }

    pub(super) fn is_locked(&self, age_max: Duration) -> bool {
        self.is_locked.get(age_max, || {
            self.dpkg.lock_holders() != [None, None] || self.rpm_locks.iter().any(|lock| lock_holder(lock).is_some())
        })
    }

    pub(super) async fn on(&self, paths: Option<&[PathBuf]>) -> Option<Deferral> {
        let worker = self.worker().await?;
        let Some(paths) = paths else { return Some(self.wait_for(&worker)) };
        let mut real = RealPaths::default();
        let paths: Vec<_> = paths.iter().map(|path| real.of_entry(path)).collect();
        let mut shipped = self.unfinished().await.into_iter().flat_map(|package| self.dpkg.files(&package));
        let is_concerned = paths.iter().any(|path| is_being_unpacked(path))
            || shipped.any(|file| {
                paths.iter().any(|path| path.file_name() == file.file_name() && *path == real.of_entry(&file))
            });
        is_concerned.then(|| self.wait_for(&worker))
    }

    async fn worker(&self) -> Option<OtherProcess> {
        let worker = match self.dpkg.lock_holders() {
            [Some(outer), Some(inner)]
                if outer == inner
                    && FRONT_ENDS.iter().any(|name| outer.name.starts_with(name))
                    && self.unfinished().await.is_empty() =>
            {
                None
            }
            [outer, inner] => outer.or(inner),
        };
        let worker = worker.or_else(|| self.rpm_locks.iter().find_map(|lock| lock_holder(lock)))?;
        // A script of a package may run mgmt, and wait for it.
        (!worker.is_ancestor()).then_some(worker)
    }

    /// The packages that dpkg has begun to change. A database that cannot be read is reported by `pkg`.
    async fn unfinished(&self) -> Vec<String> {
        self.dpkg.read().await.map(|database| database.unfinished()).unwrap_or_default()
    }

    fn wait_for(&self, worker: &OtherProcess) -> Deferral {
        if self.logged_pid.swap(worker.pid, Ordering::Relaxed) != worker.pid {
            tracing::warn!(
                "waiting for {worker}, which is changing packages: repairs of the affected resources are postponed"
            );
        }
        Deferral::new(Reason::PackageTool, format!("{worker}, which is changing packages"))
    }
}

/// Whether this is a temporary file of dpkg or rpm, or dpkg has one for it.
fn is_being_unpacked(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_of_dpkg = |ending: &&str| {
        name.ends_with(ending) || path.with_file_name(format!("{name}{ending}")).symlink_metadata().is_ok()
    };
    let is_of_rpm = |(_, id): (&str, &str)| id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    [".dpkg-new", ".dpkg-tmp", ".dpkg-backup", ".dpkg-remove"].iter().any(is_of_dpkg)
        || name.rsplit_once(';').is_some_and(is_of_rpm)
}
