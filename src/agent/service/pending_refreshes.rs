//! Stores pending refreshes on disk, so that neither a crash nor a failure loses a refresh that a change requires.
//!
//! `run`, `apply` and `plan` share one file for each host name. It is a text file with one refresh on each line: a JSON
//! array of the resource, the declared name of its graph, and its graph file. The first release wrote only the resource,
//! and `apply` had a file of its own.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};

use mgmt_engine::Id;
use mgmt_engine::runner::PendingRefreshStore;
use mgmt_host::system::files::Durability;
use mgmt_host::system::files::state::{Damage, StateFile};

/// Number of refreshes of other graphs that are kept. The oldest are dropped first.
const OTHER_REFRESHES_MAX: usize = 10_000;

/// The graph to which a refresh belongs.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RefreshOwner {
    /// The name in `graph: NAME`.
    name: Option<String>,
    /// The absolute path of the graph file.
    file: Option<String>,
}

impl RefreshOwner {
    /// The graph in this file, with the name that the file declares.
    pub fn new(name: Option<&str>, file: Option<&Path>) -> Self {
        let file = file.map(|file| std::path::absolute(file).unwrap_or_else(|_| file.to_owned()));
        Self { name: name.map(str::to_owned), file: file.map(|file| file.to_string_lossy().into_owned()) }
    }

    fn real_file(&self) -> Option<PathBuf> {
        Path::new(self.file.as_ref()?).canonicalize().ok()
    }

    /// Whether this graph takes over from `earlier`: it has the same name or file, or the other file is gone.
    fn succeeds(&self, earlier: &Self) -> bool {
        let has_same_name = self.name.is_some() && self.name == earlier.name;
        has_same_name || earlier.real_file().is_none_or(|file| Some(file) == self.real_file())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredRefresh {
    id: Id,
    owner: RefreshOwner,
}

impl StoredRefresh {
    fn parse(line: &str) -> Option<Self> {
        match serde_json::from_str::<(String, _, _)>(line) {
            Ok((id, name, file)) => Some(Self { id: Id::parse(&id)?, owner: RefreshOwner { name, file } }),
            Err(_) => Some(Self { id: Id::parse(line)?, owner: RefreshOwner::default() }),
        }
    }

    fn line(&self) -> String {
        format!("{}\n", serde_json::json!([self.id.to_string(), self.owner.name, self.owner.file]))
    }
}

/// The graph that runs, and the lines that its next write replaces.
#[derive(Debug, Default)]
struct Selection {
    owner: Option<RefreshOwner>,
    lines: BTreeSet<StoredRefresh>,
}

/// The pending refreshes of one graph. Clones are about the same graph.
#[derive(Debug, Clone)]
pub struct PendingRefreshFile {
    path: PathBuf,
    /// The file that `apply` of the first release wrote.
    old_apply_path: PathBuf,
    /// Whether only a part of the graph runs. The refreshes of the rest stay.
    pub(crate) is_for_part: bool,
    selection: Arc<Mutex<Selection>>,
}

impl PendingRefreshFile {
    /// The file in the state directory of this host name.
    pub fn in_directory(directory: &Path) -> Self {
        Self {
            path: directory.join("owed"),
            old_apply_path: directory.join("apply/owed"),
            is_for_part: false,
            selection: Arc::default(),
        }
    }

    /// Selects a graph, and returns the refreshes that earlier runs have left to it. `contains` tells whether the graph
    /// has a resource. Writes nothing.
    pub fn load(&self, owner: RefreshOwner, contains: impl Fn(&Id) -> bool) -> BTreeSet<Id> {
        let is_own = |stored: &StoredRefresh| match contains(&stored.id) {
            true => owner.succeeds(&stored.owner),
            // The resource has left this file, so the next write drops its refresh.
            false => !self.is_for_part && owner.file.is_some() && owner.file == stored.owner.file,
        };
        let mut selection = self.selection.lock();
        selection.lines = self.read_all().into_iter().filter(is_own).collect();
        selection.owner = Some(owner);
        selection.lines.iter().map(|stored| stored.id.clone()).filter(contains).collect()
    }

    /// Like [`load`](Self::load), but also stores the refreshes as those of this graph. Returns none if the graph is
    /// selected already, because the engine knows them then.
    pub fn switch_to(&self, owner: RefreshOwner, contains: impl Fn(&Id) -> bool) -> BTreeSet<Id> {
        if self.selection.lock().owner.as_ref() == Some(&owner) {
            return BTreeSet::new();
        }
        let refreshes = self.load(owner, contains);
        let has_lines = !self.selection.lock().lines.is_empty();
        if has_lines && let Err(error) = self.persist(&refreshes.iter().cloned().collect::<Vec<_>>(), true) {
            self.persist_failed(&error);
        }
        refreshes
    }

    /// The refreshes of all graphs. A damaged file counts as empty: it must not keep new ones from being stored.
    fn read_all(&self) -> Vec<StoredRefresh> {
        [&self.path, &self.old_apply_path]
            .into_iter()
            .filter_map(|path| refresh_file(path).load_or_warn())
            .flatten()
            .collect()
    }

    pub(crate) fn file(&self) -> StateFile<Vec<StoredRefresh>> {
        refresh_file(&self.path)
    }
}

fn refresh_file(path: &Path) -> StateFile<Vec<StoredRefresh>> {
    let decode = |bytes: &[u8]| {
        let parsed: Vec<_> =
            str::from_utf8(bytes).map_err(io::Error::other)?.lines().map(StoredRefresh::parse).collect();
        if parsed.contains(&None) {
            tracing::warn!("ignoring a line without a valid resource in the state file `owed`");
        }
        Ok(parsed.into_iter().flatten().collect::<Vec<_>>())
    };
    let on_damage = Damage::Discard("Its pending refreshes are lost");
    StateFile::with_layout(path.to_owned(), 1, on_damage, decode, |refreshes, _| {
        Ok(refreshes.iter().map(StoredRefresh::line).collect::<String>().into())
    })
}

impl PendingRefreshStore for PendingRefreshFile {
    fn persist(&self, ids: &[Id], durable: bool) -> io::Result<()> {
        // An agent and `apply` may write at the same time. The lock ends with the file descriptor.
        let directory = File::open(self.path.parent().unwrap_or(Path::new(".")))?;
        flock(&directory, FlockOperation::LockExclusive)?;
        let mut selection = self.selection.lock();
        let owner = selection.owner.clone().unwrap_or_default();
        let own: BTreeSet<_> = ids.iter().map(|id| StoredRefresh { id: id.clone(), owner: owner.clone() }).collect();
        let mut others = self.read_all();
        others.retain(|stored| !selection.lines.contains(stored) && !own.contains(stored));
        let surplus = others.len().saturating_sub(OTHER_REFRESHES_MAX);
        let all: Vec<_> = others.drain(surplus..).chain(own.iter().cloned()).collect();
        let durability = match durable {
            true => Durability::Durable,
            false if all.is_empty() => Durability::None,
            false => Durability::Atomic,
        };
        self.file().durability(durability).save(&all)?;
        selection.lines = own;
        Ok(refresh_file(&self.old_apply_path).remove()?)
    }

    fn persist_failed(&self, error: &io::Error) {
        tracing::error!("cannot save pending refreshes to {}: {error}; a crash could lose one", self.path.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a run of a graph with the resource `exec[NAME]`. Returns whether its refresh is pending.
    fn start(directory: &Path, graph: Option<&str>, file: &str, name: &str) -> (PendingRefreshFile, bool) {
        std::fs::write(directory.join(file), "").unwrap();
        let store = PendingRefreshFile::in_directory(directory);
        let owner = RefreshOwner::new(graph, Some(&directory.join(file)));
        let pending = store.switch_to(owner, |id| *id == Id::new("exec", name));
        (store, !pending.is_empty())
    }

    #[test]
    fn a_refresh_stays_until_its_own_graph_has_done_it() {
        let directory = tempfile::tempdir().unwrap();
        let start = |graph, file, name| start(directory.path(), graph, file, name);
        start(Some("site"), "a", "reload [a]").0.persist(&[Id::new("exec", "reload [a]")], true).unwrap();
        for (graph, name) in [(Some("site"), "other"), (Some("other \"one\"\n"), "reload [a]"), (None, "reload [a]")] {
            let (other, is_pending) = start(graph, "b", name);
            assert!(!is_pending, "{graph:?}");
            other.persist(&[], true).unwrap();
        }
        let (site, is_pending) = start(Some("site"), "a", "reload [a]");
        assert!(is_pending);
        site.persist(&[], false).unwrap();
        assert!(!start(Some("site"), "a", "reload [a]").1);
    }

    #[test]
    fn a_refresh_follows_its_graph_and_ends_with_its_resource() {
        let directory = tempfile::tempdir().unwrap();
        let start = |graph, file, name| start(directory.path(), graph, file, name);
        start(Some("site"), "a", "reload").0.persist(&[Id::new("exec", "reload")], true).unwrap();
        assert!(start(Some("site"), "b", "reload").1, "a copy with the same name");
        assert!(start(None, "b", "reload").1, "the same file with another name");
        std::fs::remove_file(directory.path().join("b")).unwrap();
        assert!(start(None, "c", "reload").1, "a renamed file");
        start(None, "c", "other");
        assert!(!start(None, "c", "reload").1);
    }

    #[test]
    fn files_of_the_first_release_are_read() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("apply")).unwrap();
        std::fs::write(directory.path().join("owed"), "exec[a]\nnonsense\n").unwrap();
        std::fs::write(directory.path().join("apply/owed"), "exec[b]\n").unwrap();
        for name in ["a", "b"] {
            let (store, is_pending) = start(directory.path(), None, name, name);
            assert!(is_pending, "{name}");
            store.persist(&[], true).unwrap();
            assert!(!start(directory.path(), None, name, name).1);
        }
    }
}
