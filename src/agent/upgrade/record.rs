//! What a host knows of the graphs that an earlier release has run on it. `run`, `apply` and the service share it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use mgmt_engine::{Clock, Graph};
use mgmt_host::system::files::state::{Damage, StateFile};
use serde::{Deserialize, Serialize};

use crate::service::index::HostIndex;

/// A hash of each file of a graph.
pub(super) type FileDigests = BTreeMap<PathBuf, String>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum GraphUpgrade {
    /// With its files at the upgrade.
    Held(FileDigests),
    Ended,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UpgradeRecord {
    /// When the earlier release last wrote a list of resources.
    listed_at: SystemTime,
    /// The resources in its lists, except those of graphs whose hold has ended.
    managed: BTreeSet<String>,
    /// The graphs that this release has read, by their paths.
    graphs: BTreeMap<String, GraphUpgrade>,
}

impl UpgradeRecord {
    pub(crate) fn file(host_directory: &Path) -> StateFile<Self> {
        StateFile::bare(host_directory.join("upgrade"), Damage::Refuse("It is written anew"))
    }

    /// The saved record, or a new one if an earlier release has run since. `None` on a host that never had one.
    pub(super) fn load(host_directory: &Path) -> Option<Self> {
        let saved = Self::file(host_directory).load().unwrap_or_else(|error| {
            // Nothing tells which holds have ended, so the earlier release may have run any graph that exists now.
            tracing::warn!("{error}; what the upgrade has changed is held again");
            Some(Self { listed_at: Clock::wall(), managed: BTreeSet::new(), graphs: BTreeMap::new() })
        });
        let lists = [host_directory.to_owned(), host_directory.join("apply")];
        let earlier: Vec<_> =
            lists.iter().filter_map(|list| Some((list, HostIndex::written_by_earlier_release(list)?))).collect();
        let last = earlier.iter().map(|(_, time)| *time).max();
        let Some(listed_at) = last.filter(|last| saved.as_ref().is_none_or(|saved| saved.listed_at < *last)) else {
            return saved;
        };
        let resources = earlier.iter().flat_map(|(list, _)| HostIndex::load(list).resources);
        let managed = resources.map(|resource| resource.id.0.to_string()).collect();
        Some(Self { listed_at, managed, graphs: BTreeMap::new() })
    }

    pub(super) fn get(&self, path: &str) -> Option<&GraphUpgrade> {
        self.graphs.get(path)
    }

    /// Whether the earlier release may have run a graph. Its lists name only the graph that it ran last, so any other
    /// one counts if none of its files is newer than they are.
    pub(super) fn may_have_run(&self, graph: &Graph, files: &FileDigests) -> bool {
        let is_older = |path: &PathBuf| {
            path.metadata().and_then(|file| file.modified()).is_ok_and(|modified| modified <= self.listed_at)
        };
        graph.vertices().iter().any(|vertex| self.managed.contains(&vertex.id.to_string()))
            || (!files.is_empty() && files.keys().all(is_older))
    }

    pub(super) fn set(&mut self, path: &str, upgrade: GraphUpgrade, graph: &Graph) {
        if upgrade == GraphUpgrade::Ended {
            graph.vertices().iter().for_each(|vertex| _ = self.managed.remove(&vertex.id.to_string()));
        }
        self.graphs.retain(|path, _| Path::new(path).exists());
        self.graphs.insert(path.to_owned(), upgrade);
    }
}
