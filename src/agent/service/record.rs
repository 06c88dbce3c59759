//! How the service was started, and which version it runs. Commands read it to mean the same graph as the service,
//! also while that is stopped.

use std::path::{Path, PathBuf};

use mgmt_base::failure::Failure;
use mgmt_host::system::files::ignore_missing;
use mgmt_host::system::files::state::{Damage, StateFile};
use serde::{Deserialize, Serialize};

use super::settings::SettingsSource;

/// The file `service` in the state directory of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    /// Without the options for the mesh, which may have a token.
    pub settings: SettingsSource,
    /// Its `--set` options.
    pub set: Vec<(String, String)>,
    /// Its `--host-key`.
    pub host_key: Option<PathBuf>,
    /// The graph of the deployed version, which runs in place of that of the settings.
    pub deployed: Option<PathBuf>,
    /// The files of the last valid graph of the settings. One that is missing at a start may only be moved for a moment.
    #[serde(default)]
    pub files: Vec<PathBuf>,
}

impl ServiceRecord {
    pub(crate) fn file(directory: &Path) -> StateFile<Self> {
        StateFile::new(
            directory.join("service"),
            1,
            Damage::Refuse("Remove the file: the agent recreates it at its next start"),
        )
    }

    /// Reads it from the directory of a host. `None` if no service has run there.
    ///
    /// # Errors
    /// It cannot be read, is damaged, or is too new.
    pub fn load(directory: &Path) -> Result<Option<Self>, Failure> {
        Ok(Self::file(directory).load()?)
    }

    /// For a service that has gone.
    ///
    /// # Errors
    /// The disk fails.
    pub fn remove(directory: &Path) -> std::io::Result<()> {
        ignore_missing(std::fs::remove_file(directory.join("service")))
    }

    pub(crate) fn save(mut self, directory: &Path) -> Result<(), Failure> {
        self.settings.options.retain(|(key, _)| !key.starts_with("mesh."));
        Ok(Self::file(directory).save_if_changed(&self)?)
    }
}
