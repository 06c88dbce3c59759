//! Keeps a hand edit of a file that contains a secret when mgmt reverts it. The ordinary undo store keeps no such file.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Cause;
use parking_lot::Mutex;

use super::undo::{KeptVersion, UndoStore};

#[derive(Debug)]
pub struct SecretEdits {
    pub store: UndoStore,
    files: Mutex<SecretFiles>,
}

/// The files of the running graph that contain a secret, except for those of resources with `sensitive: true`.
#[derive(Debug, Default)]
pub struct SecretFiles {
    pub all: BTreeSet<PathBuf>,
    /// Those that somebody changed before the graph started.
    pub edited: BTreeSet<PathBuf>,
}

impl SecretEdits {
    pub(super) fn in_directory(directory: &Path) -> Self {
        Self { store: UndoStore::for_secret_edits(directory), files: Mutex::default() }
    }

    pub fn set_files(&self, files: SecretFiles) {
        *self.files.lock() = files;
    }

    /// Removes the kept edits of these files. Blocks.
    ///
    /// # Errors
    /// The store cannot be read or changed.
    pub fn forget(&self, paths: &BTreeSet<&Path>) -> io::Result<()> {
        if paths.is_empty() {
            return Ok(());
        }
        self.store.versions()?.iter().filter(|version| paths.contains(&*version.path)).try_for_each(KeptVersion::forget)
    }

    /// Whether a repair of this file reverts an edit that may be kept. A secret that the graph replaces is not kept.
    pub(super) fn keeps(&self, path: &Path, cause: Cause) -> bool {
        let files = self.files.lock();
        let known = if matches!(cause, Cause::Drift | Cause::Poll) { &files.all } else { &files.edited };
        known.contains(path)
    }
}
