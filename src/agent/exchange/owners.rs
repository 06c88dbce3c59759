//! Records which graph has published each of this host's exports and announcements, so that a run of another graph does
//! not withdraw them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mgmt_host::system::files::state::{Damage, StateError, StateFile};

const FILE_NAME: &str = "export-owners.json";
const FORMAT_VERSION: u32 = 1;
/// The owner of whatever graph the agent runs. Other owners are absolute paths.
const AGENT: &str = "agent";

/// The graph on whose behalf a run publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportOwner {
    file: PathBuf,
    name: String,
    /// Whether the host has an agent, which owns what an earlier release has published.
    has_agent: bool,
}

/// Decides what a graph may withdraw. The default allows everything.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    own: BTreeSet<String>,
    foreign: BTreeSet<String>,
    keeps_unrecorded: bool,
}

impl Ownership {
    pub(super) fn may_withdraw(&self, key: &str) -> bool {
        self.own.contains(key) || !(self.foreign.contains(key) || self.keeps_unrecorded)
    }
}

impl ExportOwner {
    /// The agent, whichever graph it runs.
    #[must_use]
    pub fn agent(host_directory: &Path) -> Self {
        Self { file: host_directory.join(FILE_NAME), name: AGENT.to_owned(), has_agent: true }
    }

    /// The graph at this absolute path, which is not the agent's.
    #[must_use]
    pub fn graph(host_directory: &Path, graph: &Path, has_agent: bool) -> Self {
        Self { file: host_directory.join(FILE_NAME), name: graph.to_string_lossy().into_owned(), has_agent }
    }

    fn state_file(&self) -> StateFile<BTreeMap<String, String>> {
        let damage =
            Damage::Discard("The exports of this host now belong to the agent, or to the next graph that exports");
        StateFile::new(self.file.clone(), FORMAT_VERSION, damage)
    }

    /// Takes over the `declared` keys, and forgets other keys that are no longer `published`. Call it before publishing.
    /// Blocks.
    pub(super) fn claim(
        &self,
        declared: &BTreeSet<String>,
        published: &BTreeSet<String>,
    ) -> Result<Ownership, StateError> {
        let file = self.state_file();
        let before = file.load()?.unwrap_or_default();
        let mut owners = before.clone();
        owners.retain(|key, _| published.contains(key));
        owners.extend(declared.iter().map(|key| (key.clone(), self.name.clone())));
        if owners != before {
            file.save(&owners)?;
        }
        let keys = |is_own: bool| {
            owners.iter().filter(|(_, owner)| (**owner == self.name) == is_own).map(|(key, _)| key.clone()).collect()
        };
        let inherits = self.name == AGENT || (!self.has_agent && !declared.is_empty());
        Ok(Ownership { own: keys(true), foreign: keys(false), keeps_unrecorded: !inherits })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The published keys that this graph would withdraw.
    fn withdrawn(owner: &ExportOwner, declared: &[&str], published: &[&str]) -> Vec<String> {
        let [declared, published] =
            [declared, published].map(|keys| keys.iter().map(|key| (*key).to_owned()).collect());
        let ownership = owner.claim(&declared, &published).unwrap();
        published.difference(&declared).filter(|key| ownership.may_withdraw(key)).cloned().collect()
    }

    #[test]
    fn a_graph_withdraws_only_what_it_published() {
        let directory = tempfile::tempdir().unwrap();
        let [site, motd] =
            ["/site.yaml", "/motd.yaml"].map(|path| ExportOwner::graph(directory.path(), path.as_ref(), false));
        assert!(withdrawn(&site, &["a", "b"], &[]).is_empty());
        assert!(withdrawn(&motd, &["c"], &["a", "b"]).is_empty());
        assert!(withdrawn(&ExportOwner::agent(directory.path()), &[], &["a", "b", "c"]).is_empty());
        assert_eq!(withdrawn(&site, &[], &["a", "b", "c"]), ["a", "b"]);
    }

    #[test]
    fn an_earlier_releases_exports_belong_to_the_agent_or_to_the_next_graph_that_exports() {
        let directory = tempfile::tempdir().unwrap();
        let graph = |has_agent| ExportOwner::graph(directory.path(), "/site.yaml".as_ref(), has_agent);
        assert!(withdrawn(&graph(false), &[], &["old"]).is_empty());
        assert!(withdrawn(&graph(true), &["new"], &["old"]).is_empty());
        assert_eq!(withdrawn(&graph(false), &["new"], &["old"]), ["old"]);
        assert_eq!(withdrawn(&ExportOwner::agent(directory.path()), &[], &["old"]), ["old"]);
    }
}
