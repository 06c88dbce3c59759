//! The limits of the undo store and the history. The service saves its settings for them, so that `run`, `apply` and
//! `undo` do not cut the same stores down to the built-in limits.

use std::io::{self, Write};
use std::path::Path;

use mgmt_host::safety::undo::UndoLimits;
use mgmt_host::system::files::{Durability, replace_file};
use serde::{Deserialize, Serialize};

use super::history::files::HistoryLimits;

const LIMITS_FILE: &str = "limits";

/// The limits that the agent last ran with. Commands that write without it keep to them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionLimits {
    /// For earlier versions of files.
    #[serde(with = "UndoKeys")]
    pub undo: UndoLimits,
    /// For the history.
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
    /// Reads them from the directory of a host. Without a usable file, they are the defaults.
    pub fn load(directory: &Path) -> Self {
        let path = directory.join(LIMITS_FILE);
        if !path.exists() {
            return Self::default();
        }
        let result = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        result.unwrap_or_else(|error| {
            tracing::warn!("cannot read {}: {error}; the built-in limits count", path.display());
            Self::default()
        })
    }

    pub(crate) fn save(self, directory: &Path) -> io::Result<()> {
        if self == Self::load(directory) {
            return Ok(());
        }
        replace_file(&directory.join(LIMITS_FILE), 0o600, Durability::Atomic, |file| {
            file.write_all(&serde_json::to_vec(&self)?)
        })
        .map(drop)
    }
}
