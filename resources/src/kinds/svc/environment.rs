//! Tells whether a running service has an older environment than its `EnvironmentFile=` would give it.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::Fault;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::paths::{glob, split_path};
use mgmt_host::system::systemd::{ServiceManager, SystemdUnit};
use parking_lot::Mutex;

use crate::kinds::svc::files::UnitFiles;

/// The files that existed when the resource was built or last started the unit: a removed file leaves no time behind.
#[derive(Debug)]
pub(super) struct EnvironmentFiles(Mutex<Vec<PathBuf>>);

impl EnvironmentFiles {
    pub(super) fn of(files: &UnitFiles) -> Self {
        let known = Self(Mutex::default());
        known.record(files);
        known
    }

    pub(super) fn record(&self, files: &UnitFiles) {
        let present = files.settings().environment_files().flat_map(|pattern| existing(&pattern)).collect();
        *self.0.lock() = present;
    }

    /// A file that has changed or gone since the main process started.
    pub(super) async fn changed(&self, manager: &ServiceManager, unit: &SystemdUnit) -> Result<Option<PathBuf>, Fault> {
        let patterns = manager.environment_files(&unit.id).await?;
        // No process is left that has the old values, and the command of a reload gets the new ones.
        if patterns.is_empty() || unit.sub_state == "exited" {
            return Ok(None);
        }
        let start = manager.type_property(&unit.id, "ExecMainStartTimestamp").await?;
        let Some(start @ 1..) = start.and_then(|micros| micros.parse::<i64>().ok()) else { return Ok(None) };
        // A file that is restored or moved into place keeps its modification time.
        let is_newer =
            |file: Metadata| (file.ctime(), file.ctime_nsec() / 1000) > (start / 1_000_000, start % 1_000_000);
        let has_changed = |path: &Path| path.symlink_metadata().into_iter().chain(path.metadata()).any(is_newer);
        let known = self.0.lock();
        let removed = known.iter().find(|path| !path.exists() && path.ancestors().any(has_changed)).cloned();
        Ok(patterns.iter().flat_map(|pattern| existing(Path::new(pattern))).find(|path| has_changed(path)).or(removed))
    }
}

/// The files that a path names, whose last part may have wildcards. A directory that cannot be read has none.
fn existing(pattern: &Path) -> Vec<PathBuf> {
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    if !name(pattern).contains(['*', '?', '[']) {
        return Vec::from_iter(pattern.exists().then(|| pattern.to_owned()));
    }
    let members = paths_in(split_path(pattern).0).into_iter().flatten();
    members.filter(|path| glob::matches(&name(pattern), &name(path))).collect()
}
