//! What the user of mgmt may change, so that a plan promises nothing else.
//!
//! A kind that makes its changes itself asks here in its check, and fails. A program may have more rights than its
//! caller, through sudo, polkit or a daemon. So a run tries it, and [`RightsGate`] only makes its plan unknown.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion};
use mgmt_engine::resource::Fault;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid, getgroups};
use rustix::thread::{CapabilitySet, capabilities};

use crate::HostRef;

pub fn is_root() -> bool {
    geteuid().is_root()
}

/// `work` is the subject of "needs root".
pub fn require_root(work: impl Display) -> Result<(), Fault> {
    if is_root() { Ok(()) } else { Err(Fault::new(format!("{work} needs root"))) }
}

/// In a container, even root may lack a capability.
pub fn has_capability(capability: CapabilitySet) -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(capability))
}

fn is_member(gid: u32) -> bool {
    getegid().as_raw() == gid || getgroups().is_ok_and(|groups| groups.iter().any(|group| group.as_raw() == gid))
}

/// Fails unless this process may give an entry this user and group. A new entry has no `present_owner`.
pub fn require_chown(
    path: &Path,
    user: Option<u32>,
    group: Option<u32>,
    present_owner: Option<u32>,
) -> Result<(), Fault> {
    let stays_own = || [user, present_owner].into_iter().flatten().all(|uid| uid == geteuid().as_raw());
    if user.or(group).is_none() || (stays_own() && group.is_none_or(is_member)) || has_capability(CapabilitySet::CHOWN)
    {
        return Ok(());
    }
    Err(Fault::path("set or keep the owner and group of", path, "only root may"))
}

/// Fails unless this process may write the path, or else create it with its missing parents.
pub fn require_writable(path: &Path) -> Result<(), Fault> {
    let mut answers = path.ancestors().map(|above| (above, accessat(CWD, above, Access::WRITE_OK, AtFlags::EACCESS)));
    match answers.find(|(_, answer)| !matches!(answer, Err(Errno::NOENT | Errno::NOTDIR))) {
        Some((existing, Err(error))) => Err(Fault::path("write into", existing, error)),
        _ => Ok(()),
    }
}

/// Whether this process may not look at the path, or read it. To a script, such a path looks missing or empty.
pub fn is_unreadable(path: &Path) -> bool {
    let access = if path.is_dir() { Access::READ_OK | Access::EXEC_OK } else { Access::READ_OK };
    accessat(CWD, path, access, AtFlags::EACCESS) == Err(Errno::ACCESS)
}

/// What a resource that runs programs has declared: the paths that they write, and the accounts that they work for.
#[derive(Debug)]
pub struct RightsGate {
    pub host: HostRef,
    pub paths: Vec<PathBuf>,
    pub users: Vec<String>,
    pub groups: Vec<String>,
}

impl Gate for RightsGate {
    fn ask(&self, _: &GateQuestion<'_>) -> GateAnswer {
        GateAnswer::Open
    }

    fn plan_caveat(&self) -> Option<String> {
        let is_replaceable =
            |path: &Path| !path.is_dir() && path.parent().is_some_and(|it| require_writable(it).is_ok());
        if let Some(path) = self.paths.iter().find(|path| require_writable(path).is_err() && !is_replaceable(path)) {
            return Some(format!("writing {} may need root", path.display()));
        }
        let accounts = &self.host.accounts;
        let user = self.users.iter().find(|name| accounts.uid(name) != Ok(geteuid().as_raw()));
        let other = user.or_else(|| self.groups.iter().find(|name| !accounts.gid(name).is_ok_and(is_member)))?;
        Some(format!("acting as the user or group {other} may need root"))
    }
}
