//! The inputs and the results of the decision.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mgmt_host::system::files::FileStamp;
use mgmt_resources::objects::{Evidence, ManagedObject, Presence};
use mgmt_resources::remnants::LineTakeover;
use serde::{Deserialize, Serialize};

use crate::prune::ledger::{Confirmation, ConfirmationReason, Entry, GraphInputs, GraphNumber, Usage};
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
    /// `mgmt rollback` returns to an earlier site.
    Rollback,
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
    /// Whether access that existed before mgmt stays when it is no longer declared.
    pub(in crate::prune) keeps_adopted_access: bool,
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

/// What is about to happen to the host.
#[derive(Debug, Clone)]
pub(in crate::prune) struct HostChange<'a> {
    /// The remnants that are removed.
    pub(in crate::prune) going: Vec<&'a ManagedObject>,
    /// The things that the new graph adds or changes. `None` leaves out all that this graph does.
    pub(in crate::prune) new: Option<Vec<&'a ManagedObject>>,
}

impl HostChange<'_> {
    /// The same change if these remnants stay.
    pub(super) fn without(&self, stays: impl Fn(&ManagedObject) -> bool) -> Self {
        Self { going: self.going.iter().copied().filter(|object| !stays(object)).collect(), new: self.new.clone() }
    }
}

/// A file or link of the host that names a path.
#[derive(Debug, Clone)]
pub(in crate::prune) struct Reference {
    pub(in crate::prune) file: PathBuf,
    pub(in crate::prune) target: PathBuf,
    /// False if it only names something below the target.
    pub(in crate::prune) is_exact: bool,
}

/// Something that the search for references could not read. Any path may be used there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::prune) struct SearchGap {
    pub(in crate::prune) path: PathBuf,
    pub(in crate::prune) cause: GapCause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::prune) enum GapCause {
    /// The search reached its limit at or below the path.
    TooLarge,
    Remote,
    Unmounted,
    Unreadable,
}

/// Why the site on disk cannot be trusted to be complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::prune) enum Postponement {
    /// It is not the site that runs.
    Invalid,
    /// This path has just changed. The site counts as complete at that time, unless more changes follow.
    Changing { due_ms: u64, path: PathBuf },
}

/// The host and the new graph. Paths have resolved parents.
pub(in crate::prune) trait HostView {
    fn presence(&self, object: &ManagedObject) -> Presence;
    /// The same for a thing of the new graph. It is not gone if its repair would replace something.
    fn presence_before(&self, described: &Entry) -> Presence;
    /// Whether the resource of a new line keeps or replaces the line `former`, which is in the same file.
    fn line_takeover(&self, former: &ManagedObject, described: &Entry) -> Option<LineTakeover>;
    fn usage(&self, remnant: &Entry) -> Option<Usage>;
    /// Whether this resource is in the graph, but its things are not known.
    fn is_waiting(&self, resource: &StoredId) -> bool;
    /// Whether its resource is still declared, and has moved on because an undeclared link in its path was switched.
    fn is_behind_switched_link(&self, remnant: &Entry) -> bool;
    /// Whether a directory or file is empty without these things.
    fn is_empty_without(&self, container: &ManagedObject, going: &[&ManagedObject]) -> bool;
    fn unit_files(&self, unit: &str) -> Vec<PathBuf>;
    /// The active or enabled units that need a file.
    fn units_of(&self, file: &Path) -> Vec<String>;
    /// The package of each of these paths that belongs to one. `None` if the host cannot tell.
    fn package_owners(&self, paths: &[&Path]) -> Option<BTreeMap<PathBuf, String>>;
    /// That of the file or link which is now at the path of a thing.
    fn file_stamp(&self, object: &ManagedObject) -> Option<FileStamp>;
    /// The path with resolved parents.
    fn real_path(&self, path: &Path) -> PathBuf;
    /// Whether every user can read this file, both now and with the modes of the new graph.
    fn is_public(&self, file: &Path) -> bool;
    /// Whether a file or line of sudo may apply to this account, or to this `%group`.
    fn gives_sudo(&self, rule: &ManagedObject, account: &str) -> bool;
    /// The absolute paths in the text of a thing, and the last parts of its other words. `None` if it cannot be read.
    fn paths_in(&self, object: &ManagedObject) -> Option<Vec<PathBuf>>;
    fn exists(&self, path: &Path) -> bool;
    fn grants_access(&self, object: &ManagedObject) -> bool;
    /// The references to these paths from outside of these sites.
    fn references(&self, paths: &BTreeSet<&Path>, sites: &[&Path]) -> Result<Vec<Reference>, SearchGap>;
    /// For each reference: `None` if it outlasts the change, or else the resources that end it.
    fn reference_ends(&self, references: &[Reference], change: &HostChange<'_>) -> Vec<Option<Vec<StoredId>>>;
    /// The accounts that can log in and become root after a change. `None` if the host cannot tell.
    fn administrators(&self, change: &HostChange<'_>) -> Option<BTreeSet<String>>;
    /// Whether an account may still have a key, or with `counts_password` a password, after a change.
    fn keeps_credentials(&self, account: &str, counts_password: bool, change: &HostChange<'_>) -> bool;
    fn postponement(&self) -> Option<Postponement>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::prune) enum Verdict {
    Prune,
    /// It is pruned at this time.
    Wait(u64),
    Postponed(Postponement),
    /// `mgmt prune` would remove it.
    NeedsConfirmation(ConfirmationReason),
    Keep(KeepReason),
    /// It is no difference from a fresh host, or another remnant names it.
    Silent,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::prune) enum KeepReason {
    /// See its rule.
    Rule,
    PreExisting,
    Changed,
    Unreadable,
    Shipped,
    /// This other graph describes it.
    Shared(String),
    /// This resource or remnant needs it.
    Needed(String),
    /// This file of the host names it.
    Referenced(PathBuf),
    /// A file that was not searched may name it.
    Unsearched(SearchGap),
    /// It was removed from the graph under 0.2.0, which kept it.
    BeforeUpgrade,
    /// It is sensitive, and its graph has no `prune:`.
    Sensitive,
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

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::prune) enum PackageOwner {
    /// The package database was not consulted, or cannot be read.
    Unknown,
    None,
    Package(String),
}

#[derive(Debug, Clone)]
pub(in crate::prune) struct Remnant {
    pub(in crate::prune) graph: GraphNumber,
    pub(in crate::prune) entry: Entry,
    pub(in crate::prune) verdict: Verdict,
    /// Whether its graph has `prune:`, and it has not left before an upgrade from 0.2.0.
    pub(in crate::prune) is_under_prune: bool,
    /// Whether it is a user under `prune:` who keeps an undeclared primary group, and whose login is not a remnant.
    pub(in crate::prune) leaves_primary_group: bool,
    /// The resources that have to succeed before it is removed.
    pub(in crate::prune) waits_for: Vec<StoredId>,
    /// That of its path.
    pub(in crate::prune) owner: PackageOwner,
    /// Whether it is a part whose text anyone on the host can read.
    pub(in crate::prune) is_public_part: bool,
    /// Whether it is a part, and its resource has left another one in the same file.
    pub(in crate::prune) has_siblings: bool,
}

impl Remnant {
    pub(in crate::prune) const fn new(
        graph: GraphNumber,
        entry: Entry,
        verdict: Verdict,
        is_under_prune: bool,
    ) -> Self {
        Self {
            graph,
            entry,
            verdict,
            is_under_prune,
            leaves_primary_group: false,
            waits_for: Vec::new(),
            owner: PackageOwner::Unknown,
            is_public_part: false,
            has_siblings: false,
        }
    }

    /// What plans, events and the history call it. Unlike [`Self::name`], it never quotes a private file.
    pub(in crate::prune) fn shown_name(&self) -> String {
        if self.is_public_part { self.entry.object.shown_name().to_owned() } else { self.entry.name_without_text() }
    }

    /// False if only some of its settings were removed from the graph.
    pub(in crate::prune) fn has_left(&self) -> bool {
        self.entry.departure(self.graph).is_some()
    }

    pub(in crate::prune) const fn risks_lockout(&self) -> bool {
        matches!(
            self.verdict,
            Verdict::NeedsConfirmation(ConfirmationReason::OwnAccess | ConfirmationReason::LastAccess)
        )
    }

    /// Whether an operator has asked for its removal by its exact name.
    pub(in crate::prune) fn is_named(&self) -> bool {
        self.entry.departure(self.graph).is_some_and(|it| it.confirmation == Some(Confirmation::ExactName))
    }

    /// Its key in the ledger.
    pub(in crate::prune) fn name(&self) -> &str {
        &self.entry.object.name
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

pub(in crate::prune) fn is_sudo_rule(object: &ManagedObject) -> bool {
    match &object.evidence {
        Evidence::Member { group, .. } => SUDO_GROUPS.contains(&group.as_str()),
        Evidence::Directory | Evidence::Container => false,
        _ => object.file().is_some_and(|path| path.starts_with("/etc/sudoers.d") || path.starts_with("/etc/sudoers")),
    }
}

pub(in crate::prune) fn is_key(object: &ManagedObject) -> bool {
    matches!(object.evidence, Evidence::Key { .. })
        || object.file().is_some_and(|path| path.ends_with("authorized_keys"))
}

/// Whether it is the file of a unit such as `worker@.service`.
pub(super) fn is_unit_template(object: &ManagedObject) -> bool {
    object.path().and_then(Path::file_stem).is_some_and(|stem| stem.as_encoded_bytes().ends_with(b"@"))
}
