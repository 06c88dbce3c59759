//! sshd and sudo as readers of managed files.

use std::path::PathBuf;
use std::time::Duration;

use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::CheckContext;
use mgmt_host::HostServices;
use mgmt_host::system::accounts::{sshd_config, sudoers};

use super::managed_text::path_of;
use crate::kind::ResourceRelations;

const GROUP_WRITABLE: u32 = 0o020;
const GROUP_READABLE: u32 = 0o040;
const ANY_FOR_GROUP_OR_OTHERS: u32 = 0o077;
/// Where this group exists, as on Red Hat, sshd lets it read the host keys.
const HOST_KEY_GROUP: &str = "ssh_keys";
pub(super) const WORLD_WRITABLE: u32 = 0o002;
const SSH_DIRECTORY: &str = "/etc/ssh";
/// An include may lead out of the watched directory, so a warning is checked again after this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AccessProgram {
    Sshd,
    Sudo,
}

impl AccessProgram {
    pub(super) const ALL: [Self; 2] = [Self::Sshd, Self::Sudo];

    /// The program that may read the resource's files.
    pub(super) fn of(relations: &ResourceRelations, host: &HostServices) -> Option<Self> {
        let path = path_of(relations)?;
        // Every resource of a graph comes here, and the second test allocates.
        let has_name = path.iter().any(|name| name == "ssh" || name == "sudoers" || name == "sudoers.d");
        let mut programs = Self::ALL.into_iter().filter(|_| has_name);
        programs.find(|program| program.places().iter().any(|place| path.starts_with(host.machine.path(place))))
    }

    /// Only files at or below these paths are examined and watched.
    pub(super) const fn places(self) -> &'static [&'static str] {
        match self {
            Self::Sshd => &[SSH_DIRECTORY],
            Self::Sudo => &[sudoers::MAIN_FILE, sudoers::DROP_IN_DIRECTORY],
        }
    }

    pub(super) const fn main_file(self) -> &'static str {
        match self {
            Self::Sshd => sshd_config::MAIN_FILE,
            Self::Sudo => sudoers::MAIN_FILE,
        }
    }

    /// Why the program would stop working with the owner or mode that the resource declares.
    pub(super) fn rejected_attributes(
        self,
        relations: &ResourceRelations,
        host: &HostServices,
    ) -> Option<&'static str> {
        let (path, decisions) = (relations.owns.as_ref()?, relations.owned_state.as_ref()?.details.decisions());
        let mode = decisions.get("mode").and_then(|mode| u32::from_str_radix(mode, 8).ok()).unwrap_or(0);
        let name = path.file_name()?.to_str()?;
        match self {
            Self::Sshd => {
                let is_host_key = name.starts_with("ssh_host_") && name.ends_with("_key");
                let has_key_group = is_host_key
                    && decisions.get("group").is_none_or(|group| group == HOST_KEY_GROUP)
                    && matches!(host.accounts.local_group(HOST_KEY_GROUP), Ok(Some(_)));
                let allowed = if has_key_group { GROUP_READABLE } else { 0 };
                (is_host_key && mode & ANY_FOR_GROUP_OR_OTHERS & !allowed != 0)
                    .then_some("sshd ignores a host key that others can access. Use `mode: '0600'`")
            }
            Self::Sudo => {
                let differs = |part, root| decisions.get(part).is_some_and(|value| value != root);
                let has_other_group = differs("group", "root") || differs("gid", "0");
                let writable = WORLD_WRITABLE | if has_other_group { GROUP_WRITABLE } else { 0 };
                let is_unsafe = mode & writable != 0 || differs("owner", "root") || differs("uid", "0");
                (is_unsafe && self.places().iter().any(|place| *path == host.machine.path(place)))
                    .then_some("sudo ignores it unless only root can write it. Correct `owner`, `group` or `mode`")
            }
        }
    }

    pub(super) const fn test_command(self) -> &'static str {
        match self {
            Self::Sshd => "sshd -t",
            Self::Sudo => "visudo -c",
        }
    }
}

/// Why managed settings have no effect.
#[derive(Debug)]
pub(super) struct Ineffective {
    /// The files whose change may end that.
    pub(super) causes: Vec<PathBuf>,
    pub(super) text: String,
}

impl Ineffective {
    pub(super) fn deferral(self) -> Deferral {
        Deferral { ask_again: Some(RECHECK_INTERVAL), ..Deferral::new(Reason::ReportedOnlyWarning, self.text) }
    }

    /// The resource of a plan that would change one of those files.
    pub(super) fn changed_by<'c>(&self, context: &'c CheckContext) -> Option<&'c str> {
        self.causes.iter().find_map(|file| context.planned_effects.effect_on(file)).map(|(_, _, resource)| resource)
    }
}
