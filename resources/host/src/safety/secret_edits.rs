//! Keeps the versions of files with secrets that mgmt did not write, such as hand edits. The ordinary undo store keeps
//! no such file.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::undo::{KeptVersion, UndoStore};

#[derive(Debug)]
pub struct SecretEdits {
    pub store: UndoStore,
    /// The files of the running graph that contain a secret, except for those of resources with `sensitive: true`.
    files: Mutex<BTreeSet<PathBuf>>,
}

impl SecretEdits {
    pub(super) fn in_directory(directory: &Path) -> Self {
        Self { store: UndoStore::for_secret_edits(directory), files: Mutex::default() }
    }

    pub fn set_files(&self, files: BTreeSet<PathBuf>) {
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

    pub(super) fn covers(&self, path: &Path) -> bool {
        self.files.lock().contains(path)
    }
}
