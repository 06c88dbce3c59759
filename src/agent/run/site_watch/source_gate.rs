//! Keeps a graph from installing the files of the graph that is about to replace it.
//!
//! A resource reads its `source` from disk at each check. When a site is replaced by hand, the old graph would see the
//! new file first, and install it without the new `check`, `mode` and `notify`. So a resource whose source in the site
//! has changed waits while the graph on disk differs from the one that runs. Unchanged sources are not affected.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::Signal;
use mgmt_engine::{Graph, Id};
use mgmt_host::system::files::read_regular;
use mgmt_resources::kind::{DependencyKey, ResourceRelations};
use mgmt_site::assemble::{GraphSite, SiteProbe};
use mgmt_site::site_files::list_directory;
use parking_lot::Mutex;
use tokio::time::Instant;

/// rsync and git write one file after another, so the graph file may follow a source by this much.
pub(in crate::run) const COPY_TIME: Duration = Duration::from_millis(500);
/// The contents of one source that are read. Further files are compared by their inodes.
const READ_BYTES_MAX: u64 = 16 << 20;
/// The members of one source that are compared.
const ENTRIES_MAX: usize = 10_000;

#[derive(Default)]
struct SourceState {
    /// The fingerprint that belongs to the running graph.
    accepted: Option<u64>,
    /// Another one, and when it was first seen.
    changed: Option<(u64, Instant)>,
}

#[derive(Default)]
struct GateState {
    readers: BTreeMap<Id, Vec<PathBuf>>,
    sources: BTreeMap<PathBuf, SourceState>,
    site: Option<SiteProbe>,
    /// The resources that wait for another graph.
    waiting: BTreeMap<Id, Signal>,
}

pub(in crate::run) struct SourceGate {
    /// How long a source has to stay the same after a change.
    settle_time: Duration,
    state: Mutex<GateState>,
}

impl std::fmt::Debug for SourceGate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SourceGate")
    }
}

impl SourceGate {
    pub(in crate::run) fn new(settle_time: Duration) -> Self {
        Self { settle_time, state: Mutex::default() }
    }

    /// Notes the sources within `directories` of a graph that is about to run. Blocks.
    pub(in crate::run) fn guard(
        &self,
        (graph, relations): (&Graph, &[ResourceRelations]),
        site: &GraphSite,
        directories: &[PathBuf],
    ) {
        let readers = readers_within(graph, relations, directories);
        let mut state = self.state.lock();
        let paths: BTreeSet<_> = readers.values().flatten().collect();
        state.sources.retain(|path, _| paths.contains(path));
        let new = paths.into_iter().filter(|path| !state.sources.contains_key(*path));
        let new: Vec<_> = new.map(|path| (path.clone(), fingerprint(path))).collect();
        // The site may have been replaced since it was read.
        let is_current = !new.is_empty() && !site.is_outdated();
        for (path, found) in new {
            state.sources.insert(path, SourceState { accepted: is_current.then_some(found), changed: None });
        }
        state.readers = readers;
    }

    /// Notes the files of the graph that the engine has now.
    pub(in crate::run) fn follow(&self, site: &GraphSite) {
        let mut state = self.state.lock();
        state.site = (!state.readers.is_empty()).then(|| site.probe());
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.values().for_each(Signal::reopen);
    }

    /// The resources that copy files of the site.
    pub(in crate::run) fn readers(&self) -> BTreeSet<Id> {
        self.state.lock().readers.keys().cloned().collect()
    }

    /// For a graph that has arrived together with all its files.
    pub(in crate::run) fn forget_sources(&self) {
        self.state.lock().sources.clear();
    }

    fn deferral(&self, id: &Id, path: &Path, signal: &Signal) -> Option<Deferral> {
        let found = fingerprint(path);
        let GateState { sources, site, waiting, .. } = &mut *self.state.lock();
        let source = sources.get_mut(path).filter(|source| source.accepted != Some(found))?;
        source.changed.take_if(|(known, _)| *known != found);
        let (_, since) = *source.changed.get_or_insert_with(|| (found, Instant::now()));
        if site.as_ref().is_none_or(SiteProbe::is_outdated) {
            waiting.insert(id.clone(), signal.clone());
            let text = format!("the edited graph to load, because {} changed too", path.display());
            return Some(Deferral::new(Reason::NotReady, text));
        }
        let left = self.settle_time.saturating_sub(since.elapsed());
        if left.is_zero() {
            *source = SourceState { accepted: Some(found), changed: None };
            return None;
        }
        let text = format!("further edits of the site, because {} changed", path.display());
        Some(Deferral { ask_again: Some(left), ..Deferral::new(Reason::OpenWriter, text) })
    }
}

impl Gate for SourceGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        // A check fails while its source is missing, as between the two renames of a swap.
        let (Stage::BeforeChange(Some(_)) | Stage::AfterFailedCheck, Some(signal)) = (question.stage, question.signal)
        else {
            return GateAnswer::Open;
        };
        let paths = self.state.lock().readers.get(question.id).cloned().unwrap_or_default();
        // All are asked, so that their times run together.
        let deferrals: Vec<_> = paths.iter().filter_map(|path| self.deferral(question.id, path, signal)).collect();
        deferrals.into_iter().next().map_or(GateAnswer::Open, GateAnswer::Closed)
    }
}

/// The resources that fill a path from files within these directories. Files that the graph itself makes do not count.
fn readers_within(
    graph: &Graph,
    relations: &[ResourceRelations],
    directories: &[PathBuf],
) -> BTreeMap<Id, Vec<PathBuf>> {
    let is_within = |path: &&PathBuf| directories.iter().any(|directory| path.starts_with(directory));
    let owned = std::cell::LazyCell::new(|| BTreeSet::from_iter(relations.iter().flat_map(|it| &it.owns)));
    let mut readers = BTreeMap::new();
    for (vertex, relations) in graph.vertices().iter().zip(relations).filter(|(_, it)| it.owns.is_some()) {
        let wanted = relations.wants.iter().filter_map(|key| match key {
            DependencyKey::Path(path) => Some(path),
            _ => None,
        });
        let sources: Vec<_> = wanted.filter(is_within).filter(|path| !owned.contains(path)).cloned().collect();
        readers.extend((!sources.is_empty()).then(|| (vertex.id.clone(), sources)));
    }
    readers
}

/// Equal for two copies of a file or tree, because rsync rewrites files that have not changed.
fn fingerprint(source: &Path) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut unvisited = vec![source.to_owned()];
    let mut room = READ_BYTES_MAX;
    for _ in 0..ENTRIES_MAX {
        let Some(path) = unvisited.pop() else { break };
        // What cannot be read counts as missing. The check of the resource reports the reason.
        let entry = if path == source { path.metadata() } else { path.symlink_metadata() };
        let Ok(entry) = entry else { continue };
        (&path, entry.mode()).hash(&mut hasher);
        if entry.is_dir() {
            unvisited.extend(list_directory(&path).unwrap_or_default());
        } else if entry.is_symlink() {
            path.read_link().ok().hash(&mut hasher);
        } else if entry.is_file() && entry.len() <= room {
            read_regular(&path, room).ok().hash(&mut hasher);
            room -= entry.len();
        } else {
            (entry.ino(), entry.len(), entry.mtime(), entry.mtime_nsec()).hash(&mut hasher);
        }
    }
    hasher.finish()
}
