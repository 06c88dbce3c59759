//! Watches a changing set of paths with the library `notify`. The only module that uses it.
//!
//! Each directory on the way to a path is watched. So a file is noticed when it appears, and when a directory or a
//! symbolic link above it is replaced. Network file systems report no changes of other machines, and are polled.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_host::system::paths::{RealPaths, normalize_path, remote_mounts};
use mgmt_site::site_files::{KIND_MANIFEST, is_graph_member, is_misnamed_member};
use notify::event::ModifyKind;
use notify::{
    Config, Event, EventHandler, EventKind, EventKindMask, INotifyWatcher, PollWatcher, RecursiveMode, Watcher,
};
use parking_lot::Mutex;

use crate::run::file_watches::ChangeSignal;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The paths whose events matter.
#[derive(Default, PartialEq, Eq)]
struct WantedPaths {
    /// For edits and for files of the host: each entry, and whether its contents matter.
    entries: [BTreeMap<PathBuf, bool>; 2],
    /// The directory whose members are the graph.
    directory: Option<PathBuf>,
    /// Whether a directory on the way has changed, which may have ended its watch.
    are_watches_stale: bool,
}

/// Raises the signals.
#[derive(Clone)]
struct PathEventFilter {
    wanted: Arc<Mutex<WantedPaths>>,
    signals: [Arc<ChangeSignal>; 2],
}

impl EventHandler for PathEventFilter {
    fn handle_event(&mut self, event: notify::Result<Event>) {
        // Errors come from entries that vanish or cannot be read. Their directory reports that too.
        let Ok(event) = event.inspect_err(|error| tracing::trace!("watching the graph: {error}")) else { return };
        let mut wanted = self.wanted.lock();
        let is_replaced =
            matches!(event.kind, EventKind::Create(_) | EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(_)));
        for (number, signal) in self.signals.iter().enumerate() {
            let has = |is_file| event.paths.iter().any(|path| wanted.entries[number].get(path) == Some(&is_file));
            let is_member = |path: &PathBuf| {
                number == 0
                    && path.parent() == wanted.directory.as_deref()
                    && (is_graph_member(path) || is_misnamed_member(path))
            };
            let is_in_kind = |path: &PathBuf| {
                number == 0
                    && path.ancestors().any(|folder| wanted.entries[0].contains_key(&folder.join(KIND_MANIFEST)))
            };
            let is_on_the_way =
                (event.need_rescan() && !wanted.entries[number].is_empty()) || (is_replaced && has(false));
            if is_on_the_way || has(true) || event.paths.iter().any(|path| is_member(path) || is_in_kind(path)) {
                wanted.are_watches_stale |= is_on_the_way;
                signal.raise();
            }
        }
    }
}

/// Watches the files of a site, and files of the host.
pub(super) struct PathWatcher {
    filter: PathEventFilter,
    /// The watched directories, with their devices and inodes.
    directories: BTreeMap<PathBuf, (u64, u64)>,
    /// Dropping them ends the watches.
    watchers: (Option<INotifyWatcher>, Option<PollWatcher>),
}

impl PathWatcher {
    pub(super) fn new(edits: Arc<ChangeSignal>, host_changes: Arc<ChangeSignal>) -> Self {
        Self {
            filter: PathEventFilter { wanted: Arc::default(), signals: [edits, host_changes] },
            directories: BTreeMap::new(),
            watchers: (None, None),
        }
    }

    /// Watches exactly these paths from now on. Returns whether earlier changes may have been missed.
    pub(super) fn follow(
        &mut self,
        files: &BTreeSet<PathBuf>,
        directory: Option<&Path>,
        host_files: &BTreeSet<PathBuf>,
    ) -> bool {
        let wanted = WantedPaths {
            entries: [entries_on_the_way(files, directory), entries_on_the_way(host_files, None)],
            directory: directory.map(|path| RealPaths::default().of_target(&normalize_path(path))),
            are_watches_stale: false,
        };
        let parents: BTreeSet<_> = wanted
            .entries
            .iter()
            .flat_map(BTreeMap::keys)
            .filter_map(|path| path.parent())
            .chain(wanted.directory.as_deref())
            .collect();
        let identify = |path: &Path| {
            path.metadata()
                .ok()
                .filter(|found| found.is_dir())
                .map(|found| (path.to_owned(), (found.dev(), found.ino())))
        };
        let directories: BTreeMap<_, _> = parents.into_iter().filter_map(identify).collect();
        let mut current = self.filter.wanted.lock();
        let before = std::mem::replace(&mut *current, wanted);
        let is_new = before != *current;
        drop(current);
        if !before.are_watches_stale && directories == self.directories {
            return is_new;
        }
        self.directories = directories;
        self.start_watchers();
        // A directory may have appeared before the watch of its parent.
        self.follow(files, directory, host_files);
        true
    }

    fn start_watchers(&mut self) {
        let config = Config::default().with_event_kinds(EventKindMask::CORE).with_poll_interval(POLL_INTERVAL);
        let mut events = INotifyWatcher::new(self.filter.clone(), config.clone())
            .inspect_err(|error| tracing::warn!("polling the files of the graph: {error}"))
            .ok();
        let mut has_events = |path: &Path| {
            !remote_mounts::is_remote(path)
                && events.as_mut().is_some_and(|events| events.watch(path, RecursiveMode::NonRecursive).is_ok())
        };
        let polled: Vec<_> = self.directories.keys().filter(|path| !has_events(path)).collect();
        let poll = || {
            let mut polls = PollWatcher::new(self.filter.clone(), config)?;
            for path in &polled {
                match polls.watch(path, RecursiveMode::NonRecursive) {
                    Ok(()) => tracing::debug!("polling {} for changes of the graph", path.display()),
                    Err(error) => tracing::warn!("cannot watch {}: {error}; send HUP after an edit", path.display()),
                }
            }
            Ok::<_, notify::Error>(polls)
        };
        let polls = (!polled.is_empty()).then(poll).and_then(|polls| {
            polls.inspect_err(|error| tracing::warn!("cannot watch the graph: {error}; send HUP after an edit")).ok()
        });
        self.watchers = (events, polls);
    }
}

/// The real paths of these files, and all directories and symbolic links that lead there. The value is true for a file.
fn entries_on_the_way(files: &BTreeSet<PathBuf>, directory: Option<&Path>) -> BTreeMap<PathBuf, bool> {
    let mut real_paths = RealPaths::default();
    let mut real = |path: &Path| real_paths.of_target(&normalize_path(path));
    let (files, directory): (Vec<_>, _) = (files.iter().map(|path| real(path)).collect(), directory.map(real));
    let on_the_way = files.iter().chain(&directory).chain(real_paths.followed()).flat_map(|path| path.ancestors());
    let mut entries: BTreeMap<_, _> = on_the_way.map(|path| (path.to_owned(), false)).collect();
    entries.extend(files.into_iter().map(|path| (path, true)));
    entries
}
