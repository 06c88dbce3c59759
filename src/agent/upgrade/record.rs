//! What a host knows of the graphs that an earlier release has run on it. `run`, `apply` and the service share it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use mgmt_engine::{Clock, Graph};
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_site::assemble::{EarlierRules, GraphSite};
use serde::{Deserialize, Serialize};

use crate::service::index::{HostIndex, IndexRules, KindRules, RuleSet};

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
    pub(super) managed: BTreeSet<String>,
    /// The graphs that this release has read, by their paths.
    graphs: BTreeMap<String, GraphUpgrade>,
    /// For the rules of kinds: the digests of the declarations in the graphs that were held.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) declarations: BTreeMap<String, u64>,
    /// For the rules of kinds: the last good deployed version at the upgrade, or 0 if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<u64>,
    /// For the rules of kinds: their revision in the earlier release. Missing for the earliest one.
    #[serde(skip_serializing_if = "Option::is_none")]
    kind_rules: Option<KindRules>,
    /// For the rules of the language: whether the earlier release was the third one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    only_raw_blocks: bool,
}

/// The files of a site that a record can name.
pub(super) fn digests_of(site: &GraphSite) -> FileDigests {
    site.digests().into_iter().filter(|(path, _)| path.to_str().is_some()).collect()
}

/// A file that was not read before is no edit: a value of another host may have led to it.
pub(super) fn is_unedited(known: &FileDigests, files: &FileDigests) -> bool {
    files.iter().all(|(path, digest)| known.get(path).is_none_or(|known| known == digest))
}

/// A list of resources that another release has written.
struct EarlierList {
    directory: PathBuf,
    language: IndexRules,
    kind_rules: KindRules,
    written_at: SystemTime,
}

impl EarlierList {
    fn find(host_directory: &Path) -> Vec<Self> {
        let find_in = |directory: PathBuf| {
            let (language, kind_rules, written_at) = HostIndex::written_by_other_release(&directory)?;
            Some(Self { directory, language, kind_rules, written_at })
        };
        [host_directory.to_owned(), host_directory.join("apply")].into_iter().filter_map(find_in).collect()
    }

    fn has_earlier(&self, rules: RuleSet) -> bool {
        match rules {
            RuleSet::Language => matches!(self.language, IndexRules::Earlier),
            RuleSet::Kinds => self.kind_rules < KindRules::default(),
        }
    }
}

impl UpgradeRecord {
    const fn new(listed_at: SystemTime, managed: BTreeSet<String>) -> Self {
        Self {
            listed_at,
            managed,
            graphs: BTreeMap::new(),
            declarations: BTreeMap::new(),
            version: None,
            kind_rules: None,
            only_raw_blocks: false,
        }
    }

    pub(crate) fn file(host_directory: &Path, rules: RuleSet) -> StateFile<Self> {
        let name = match rules {
            RuleSet::Language => "upgrade",
            RuleSet::Kinds => "upgrade-kinds",
        };
        StateFile::bare(host_directory.join(name), Damage::Refuse("The file will be recreated"))
    }

    /// The saved record, or a new one if an earlier release has run since. `None` on a host that never had one.
    pub(super) fn load(host_directory: &Path, rules: RuleSet) -> Option<Self> {
        let saved = Self::file(host_directory, rules).load().unwrap_or_else(|error| {
            // Nothing tells which holds have ended, so the earlier release may have run any graph that exists now.
            tracing::warn!("{error}; resources affected by the upgrade need confirmation again");
            Some(Self::new(Clock::wall(), BTreeSet::new()))
        });
        let lists = EarlierList::find(host_directory);
        let record = Self::from_lists(lists.iter().filter(|list| list.has_earlier(rules)), saved.as_ref()).or(saved);
        // The lists of the third release call its language current. They are known by their rules of kinds.
        let of_third = lists.iter().filter(|list| list.kind_rules == KindRules::EARLIEST);
        let third = match rules {
            RuleSet::Language => Self::from_lists(of_third, record.as_ref()),
            RuleSet::Kinds => None,
        };
        match (record, third) {
            (record, None) => record,
            // A hold that the third release has kept goes on, and covers raw blocks too.
            (Some(record), Some(third)) if record.has_older_hold() => {
                Some(Self { listed_at: third.listed_at, ..record })
            }
            (_, Some(third)) => Some(Self { only_raw_blocks: true, ..third }),
        }
    }

    fn has_older_hold(&self) -> bool {
        !self.only_raw_blocks && self.graphs.values().any(|graph| *graph != GraphUpgrade::Ended)
    }

    pub(super) fn kind_rules(&self) -> KindRules {
        self.kind_rules.unwrap_or(KindRules::EARLIEST)
    }

    pub(super) const fn language_hold(&self) -> EarlierRules {
        if self.only_raw_blocks { EarlierRules::HoldRawBlocks } else { EarlierRules::Hold }
    }

    /// A new record, if an earlier release has written a list of resources since the known one.
    fn from_lists<'l>(earlier: impl Iterator<Item = &'l EarlierList> + Clone, known: Option<&Self>) -> Option<Self> {
        let last = earlier.clone().map(|list| list.written_at).max();
        let listed_at = last.filter(|last| known.is_none_or(|known| known.listed_at < *last))?;
        // A hold that the earlier release has kept goes on.
        let still_held = known.filter(|known| known.has_older_hold()).map(Self::kind_rules);
        let kind_rules = earlier.clone().map(|list| list.kind_rules).chain(still_held).min();
        let kind_rules = kind_rules.filter(|rules| *rules != KindRules::EARLIEST);
        let declarations = known.map(|known| known.declarations.clone()).unwrap_or_default();
        let resources = earlier.flat_map(|list| HostIndex::load(&list.directory).resources);
        let managed = resources.map(|resource| resource.id.0.to_string()).collect();
        Some(Self { declarations, kind_rules, ..Self::new(listed_at, managed) })
    }

    pub(super) fn get(&self, path: &str) -> Option<&GraphUpgrade> {
        self.graphs.get(path)
    }

    /// Whether the earlier release may have run a graph. Its lists name only the graph that it ran last, so any other
    /// one counts if none of its files is newer than they are.
    pub(super) fn may_have_run(&self, graph: &Graph, files: &FileDigests) -> bool {
        graph.vertices().iter().any(|vertex| self.managed.contains(&vertex.id.to_string())) || self.is_newer_than(files)
    }

    pub(super) fn is_newer_than(&self, files: &FileDigests) -> bool {
        let is_older = |path: &PathBuf| {
            path.metadata().and_then(|file| file.modified()).is_ok_and(|modified| modified <= self.listed_at)
        };
        !files.is_empty() && files.keys().all(is_older)
    }

    pub(super) fn set(&mut self, path: &str, upgrade: GraphUpgrade, graph: &Graph) {
        if upgrade == GraphUpgrade::Ended {
            graph.vertices().iter().for_each(|vertex| _ = self.managed.remove(&vertex.id.to_string()));
        }
        self.graphs.retain(|path, _| Path::new(path).exists());
        self.graphs.insert(path.to_owned(), upgrade);
    }
}
