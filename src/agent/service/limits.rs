//! The limits of the undo store and the history. The service saves its settings for them, so that `run`, `apply` and
//! `undo` do not cut the same stores down to the built-in limits.

use std::io::ErrorKind;
use std::path::Path;

use mgmt_host::safety::undo::UndoLimits;
use mgmt_host::system::files::state::{Damage, StateError, StateFile};
use serde::{Deserialize, Serialize};

use super::history::files::HistoryLimits;

/// The limits that the agent last ran with. Commands that write without it keep to them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionLimits {
    /// For earlier versions of files.
    #[serde(with = "UndoKeys")]
    pub undo: UndoLimits,
    pub history: HistoryLimits,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "UndoLimits")]
pub(super) struct UndoKeys {
    file_size: u64,
    versions: u64,
    files: u64,
    size: u64,
    days: u64,
}

impl RetentionLimits {
    pub(crate) fn file(directory: &Path) -> StateFile<Self> {
        StateFile::bare(directory.join("limits"), Damage::Discard("The default limits apply"))
    }

    /// Reads them from the directory of a host. Without a usable file, they are the defaults.
    pub fn load(directory: &Path) -> Self {
        match Self::file(directory).load() {
            Ok(limits) => limits.unwrap_or_default(),
            // A user who cannot read the limits cannot write the stores that they limit either.
            Err(StateError::Io { error, .. }) if error.kind() == ErrorKind::PermissionDenied => Self::default(),
            Err(error) => {
                tracing::warn!("{error}");
                Self::default()
            }
        }
    }

    pub(crate) fn save(self, directory: &Path) -> Result<(), StateError> {
        if self == Self::load(directory) { Ok(()) } else { Self::file(directory).save(&self) }
    }
}
