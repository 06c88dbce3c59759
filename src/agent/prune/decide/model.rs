//! The inputs and the results of the decision.

use std::path::{Path, PathBuf};

use mgmt_resources::things::{Presence, Sign, Thing};
use serde::{Deserialize, Serialize};

use crate::prune::ledger::{Doubt, Entry, GraphInputs, GraphNumber, Usage};
use crate::service::index::StoredId;

/// A thing of the new graph.
#[derive(Debug, Clone)]
pub(in crate::prune) struct Described {
    pub(in crate::prune) entry: Entry,
    pub(in crate::prune) is_noop: bool,
}

pub(super) type Descriptions<'d> = foldhash::HashMap<&'d str, &'d Described>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Runner {
    Service,
    /// `apply` or `run`.
    #[default]
    Command,
    /// `plan`. For a site with the name of the service, it shows what the service would do.
    Preview,
}

/// Why there is another graph.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Occasion {
    #[default]
    Other,
    /// An agent has noticed an edit, which may be one of several.
    Save,
    /// An operator has confirmed other labels.
    Labels,
}

/// The person behind a run, as far as that is known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    pub account: Option<String>,
    /// Fingerprints such as `SHA256:…`.
    pub keys: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(in crate::prune) enum Completeness {
    #[default]
    Complete,
    /// Some declarations wait for a value.
    Waiting,
    /// `--only` or `--except`.
    Partial,
}

/// A graph that is about to run, apart from its things.
#[derive(Debug, Clone, Default)]
pub(in crate::prune) struct GraphRun {
    pub(in crate::prune) name: Option<String>,
    pub(in crate::prune) path: PathBuf,
    pub(in crate::prune) directory: PathBuf,
    pub(in crate::prune) inputs: GraphInputs,
    pub(in crate::prune) runner: Runner,
    pub(in crate::prune) occasion: Occasion,
    pub(in crate::prune) completeness: Completeness,
    pub(in crate::prune) is_empty: bool,
    /// The graph that this process has run until now.
    pub(in crate::prune) replaces: Option<GraphNumber>,
    /// The deployed version, 0 for the host's own graph. `None` in a run that takes no versions.
    pub(in crate::prune) version: Option<u64>,
    pub(in crate::prune) operator: Operator,
    pub(in crate::prune) removals_max: usize,
    pub(in crate::prune) now_ms: u64,
    /// The wait for the second save of a move.
    pub(in crate::prune) delay_ms: u64,
}

/// The host and the new graph. Paths have resolved parents.
pub(in crate::prune) trait HostView {
    fn presence(&self, thing: &Thing) -> Presence;
    /// The same for a thing of the new graph. It is not gone if its repair would replace something.
    fn presence_before(&self, described: &Entry) -> Presence;
    fn usage(&self, remnant: &Entry) -> Option<Usage>;
    /// Whether this resource is in the graph, but its things are not known.
    fn is_waiting(&self, resource: &StoredId) -> bool;
    /// Whether a directory or file is empty without these things.
    fn is_empty_without(&self, container: &Thing, going: &[&Thing]) -> bool;
    fn unit_files(&self, unit: &str) -> Vec<PathBuf>;
    /// The active or enabled units that need a file.
    fn units_of(&self, file: &Path) -> Vec<String>;
    /// Those of these paths that belong to a package.
    fn shipped(&self, paths: &[&Path]) -> Vec<PathBuf>;
    /// Whether a file or line of sudo may apply to this account, or to this `%group`.
    fn gives_sudo(&self, rule: &Thing, account: &str) -> bool;
    /// The absolute paths in the text of a thing, and the last parts of its other words. `None` if it cannot be read.
    fn paths_in(&self, thing: &Thing) -> Option<Vec<PathBuf>>;
    fn exists(&self, path: &Path) -> bool;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::prune) enum Verdict {
    Prune,
    /// It is pruned at this time.
    Wait(u64),
    /// `mgmt prune` would remove it.
    Doubtful(Doubt),
    Stay(Stay),
    /// It is no difference from a fresh host, or another remnant names it.
    Silent,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::prune) enum Stay {
    /// See its rule.
    Rule,
    Found,
    Changed,
    Unreadable,
    Shipped,
    /// This other graph describes it.
    Shared(String),
    /// This resource or remnant needs it.
    Needed(String),
    /// This link to it stays.
    Linked(String),
    NotEmpty,
    ForeignUnit,
    /// This remnant stays, and may need it.
    Together(String),
    /// Only some of its settings have left.
    Dropped,
    /// Its removal cannot be built, for this reason.
    NoRemoval(String),
}

#[derive(Debug, Clone)]
pub(in crate::prune) struct Remnant {
    pub(in crate::prune) graph: GraphNumber,
    pub(in crate::prune) entry: Entry,
    pub(in crate::prune) verdict: Verdict,
}

impl Remnant {
    pub(in crate::prune) fn name(&self) -> &str {
        &self.entry.thing.name
    }

    /// The resource that is about to remove it anyway.
    pub(in crate::prune) fn covered_by(&self) -> Option<&StoredId> {
        if let Some(Usage::Covered(resource)) = &self.entry.departure(self.graph)?.usage {
            Some(resource)
        } else {
            None
        }
    }
}

/// The groups to which distributions give sudo.
const SUDO_GROUPS: [&str; 3] = ["sudo", "wheel", "admin"];

pub(in crate::prune) fn is_sudo_rule(thing: &Thing) -> bool {
    match &thing.sign {
        Sign::Member { group, .. } => SUDO_GROUPS.contains(&group.as_str()),
        Sign::Directory | Sign::Container => false,
        _ => thing.file().is_some_and(|path| path.starts_with("/etc/sudoers.d") || path.starts_with("/etc/sudoers")),
    }
}

pub(in crate::prune) fn is_key(thing: &Thing) -> bool {
    matches!(thing.sign, Sign::Key { .. }) || thing.file().is_some_and(|path| path.ends_with("authorized_keys"))
}
