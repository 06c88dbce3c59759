//! The paths of one call: which are watched, what a plan can know about them, and whether they have changed.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::{Fault, PlannedEffect, PlannedEffects, Signal};
use mgmt_host::system::files::is_world_readable;
use mgmt_host::system::paths::{normalize_path, split_path};
use mgmt_host::system::watches::{FileWatchGuard, FileWatches};
use serde_json::{Map, Value};

use super::modules::{PathCoverage, manages_entries, paths_of};

/// The inode and the time of the last change of each watched path.
pub(super) type PathVersions = Vec<Option<(u64, i64, i64)>>;

#[derive(Debug, PartialEq)]
pub(super) struct CallPaths {
    /// The paths that the module works on.
    pub(super) written: Vec<PathBuf>,
    /// These and `watchfiles`. A slash at the end includes the members.
    watched: Vec<String>,
    /// These, and other arguments that are absolute paths, such as `src`.
    read: Vec<PathBuf>,
    /// The paths that the module would follow a symbolic link at.
    pub(super) opened: Vec<PathBuf>,
    coverage: PathCoverage,
    sets_mode: bool,
}

impl CallPaths {
    pub(super) fn new(module: &str, args: &Map<String, Value>, watchfiles: Vec<String>) -> Self {
        let (mut watched, coverage) = paths_of(module, args);
        let written: Vec<_> = watched.iter().map(|path| normalize_path(Path::new(path))).collect();
        watched.extend(watchfiles);
        let inputs = args.iter().filter(|(key, _)| *key == "src" || key.ends_with("_path"));
        let inputs = inputs.filter_map(|(_, value)| value.as_str()).filter(|text| text.starts_with('/'));
        let read = watched.iter().map(String::as_str).chain(inputs.clone()).map(|path| normalize_path(Path::new(path)));
        let opened = match args.get("state").and_then(Value::as_str) {
            // The call is about the link itself, whose owner may be anybody.
            Some("link" | "absent") if manages_entries(module) => {
                written.iter().map(|path| split_path(path).0.into()).collect()
            }
            _ => written.iter().cloned().chain(inputs.map(PathBuf::from)).collect(),
        };
        Self { written, read: read.collect(), watched, opened, coverage, sets_mode: args.contains_key("mode") }
    }

    pub(super) fn read(&self) -> &[PathBuf] {
        &self.read
    }

    /// Whether the module works on nothing but these files.
    pub(super) fn are_complete(&self) -> bool {
        self.coverage == PathCoverage::Complete
    }

    /// May block.
    pub(super) fn versions(&self) -> PathVersions {
        let version = |path| std::fs::metadata(path).ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec()));
        self.watched.iter().map(version).collect()
    }

    pub(super) fn has_watches(&self) -> bool {
        !self.watched.is_empty()
    }

    pub(super) fn watch(&self, watches: &FileWatches, signal: &Signal) -> Result<Vec<FileWatchGuard>, Fault> {
        watch_all(&self.watched, watches, signal)
    }

    /// Watches only `watchfiles`, so that a call does not cause the next one.
    pub(super) fn watch_inputs(&self, watches: &FileWatches, signal: &Signal) -> Result<Vec<FileWatchGuard>, Fault> {
        watch_all(&self.watched[self.written.len()..], watches, signal)
    }

    /// The resource of a plan after which the module may answer differently.
    pub(super) fn changed_by<'p>(&self, planned: &'p PlannedEffects) -> Option<&'p str> {
        match self.coverage {
            PathCoverage::Complete => self.read.iter().find_map(|path| planned_change(planned, path)),
            PathCoverage::Partial => planned_change(planned, Path::new("/")),
        }
    }

    /// May block.
    pub(super) fn effects(&self) -> Vec<(PathBuf, PlannedEffect)> {
        // Modules create missing directories, and follow links.
        let reach = |path: &PathBuf| {
            let first_missing = path.ancestors().take_while(|above| !above.exists()).last();
            [Some(first_missing.unwrap_or(path).to_owned()), path.canonicalize().ok()]
        };
        let anywhere = (self.coverage == PathCoverage::Partial).then(|| PathBuf::from("/"));
        let paths = self.written.iter().flat_map(reach).flatten().chain(anywhere);
        paths.map(|path| (path, PlannedEffect::Anything)).collect()
    }

    /// Whether the module's diff is that of files which all users may read, also afterwards. May block.
    pub(super) fn are_public(&self) -> bool {
        let is_public = |path: &PathBuf| path.is_file() && is_world_readable(path);
        self.are_complete() && !self.sets_mode && self.written.iter().all(is_public)
    }
}

fn watch_all(paths: &[String], watches: &FileWatches, signal: &Signal) -> Result<Vec<FileWatchGuard>, Fault> {
    let watch = |path: &String| match path.ends_with('/') {
        true => watches.watch_parts(Path::new(path), signal),
        false => watches.watch_target(Path::new(path), signal),
    };
    paths.iter().map(watch).collect()
}

/// The resource of a plan that would change this path, or something below it.
pub(super) fn planned_change<'p>(planned: &'p PlannedEffects, path: &Path) -> Option<&'p str> {
    planned.effect_on(path).or_else(|| planned.effect_below(path)).map(|(_, _, resource)| resource)
}
