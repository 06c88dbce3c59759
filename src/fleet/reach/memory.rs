//! What the operator's machine remembers below `$XDG_CONFIG_HOME/mgmt`: in `meshes/SITE`, the way into a mesh.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

use mgmt_agent::obeyed_site::check_name;
use mgmt_base::failure::{Exit, Failure};
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::files::state::{Damage, StateFile};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::login::SshTarget;

/// `HOME`, or else what the account files say.
pub(crate) fn home_directory() -> Option<PathBuf> {
    let own = || Some(Accounts::new().user(&rustix::process::getuid().as_raw().to_string()).ok()?.home);
    std::env::var_os("HOME").map(PathBuf::from).filter(|home| home.is_absolute()).or_else(own)
}

/// A directory with one file for each site.
#[derive(Clone, Copy)]
pub(crate) struct SiteMemory(pub(crate) &'static str);

impl SiteMemory {
    /// `None` for a user without a home, or with that of another user.
    pub(crate) fn directory(self) -> Option<PathBuf> {
        let config = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let directory = config.or_else(|| Some(home_directory()?.join(".config")))?.join("mgmt").join(self.0);
        let is_foreign =
            |error: std::io::Error| matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::NotADirectory);
        (!directory.read_dir().is_err_and(is_foreign)).then_some(directory)
    }

    pub(crate) fn sites(self) -> Result<Vec<String>, Failure> {
        let Some(directory) = self.directory() else { return Ok(Vec::new()) };
        let paths = paths_in(&directory).map_err(|error| Failure::path("read", &directory, &error))?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names.filter(|name| check_name(name).is_ok()).map(str::to_owned).collect())
    }

    pub(crate) fn path(self, site: &str) -> Result<PathBuf, Failure> {
        check_name(site).map_err(|why| Failure::new(Exit::Usage, why))?;
        let remedy = "cannot find a configuration directory for saved sites: set HOME or XDG_CONFIG_HOME";
        Ok(self.directory().ok_or_else(|| Failure::new(Exit::CannotCreate, remedy))?.join(site))
    }
}

const MESHES: SiteMemory = SiteMemory("meshes");
pub(crate) const SITES: SiteMemory = SiteMemory("sites");

/// The file with the id and the keys of a site.
pub(crate) fn site_file<T: Serialize + DeserializeOwned>(name: &str) -> Result<StateFile<T>, Failure> {
    let remedy = "Remove it, and give the site once as --site NAME:SHA256:HASH";
    Ok(StateFile::new(SITES.path(name)?, 1, Damage::Refuse(remedy)))
}

/// The mesh of a site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownMesh {
    /// A host that answers with another id is not used: it may have lost its state, and founded a mesh of its own.
    pub(crate) cluster: String,
    /// The admins with their names, the one that has answered last first.
    pub(crate) admins: Vec<(String, SshTarget)>,
    /// The other members.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) agents: BTreeMap<String, SshTarget>,
    /// `enroll --remove` has begun to stop all members, so no admin can be asked. The hosts above are left.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_ended: bool,
}

impl KnownMesh {
    /// The login with which a host was enrolled from this machine.
    pub(crate) fn login(&self, host: &str) -> Option<&SshTarget> {
        self.admins.iter().find(|(name, _)| name == host).map(|(_, target)| target).or_else(|| self.agents.get(host))
    }

    pub(crate) fn sites() -> Result<Vec<String>, Failure> {
        MESHES.sites()
    }

    pub(crate) fn path(site: &str) -> Result<PathBuf, Failure> {
        MESHES.path(site)
    }

    pub(crate) fn load(site: &str) -> Result<Option<Self>, Failure> {
        Ok(Self::file(site)?.load()?)
    }

    fn file(site: &str) -> Result<StateFile<Self>, Failure> {
        Ok(StateFile::new(
            Self::path(site)?,
            1,
            Damage::Refuse("Remove it, and run `mgmt enroll` with the hosts again"),
        ))
    }

    pub(crate) fn save(&self, site: &str) -> Result<(), Failure> {
        Ok(Self::file(site)?.save(self)?)
    }

    /// Saves later commands the wait for the hosts that have not answered.
    pub(super) fn prefer(site: &str, target: &SshTarget) -> Result<(), Failure> {
        let Some(mut mesh) = Self::load(site)? else { return Ok(()) };
        mesh.admins.sort_by_key(|(_, other)| other != target);
        mesh.save(site)
    }
}
