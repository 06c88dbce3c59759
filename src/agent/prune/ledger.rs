//! The things that graphs have described on this host, as plain values. Their JSON is a stored format.
//!
//! A host can be downgraded only if that format gains optional fields, and no variants.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::path::{Path, PathBuf};

use mgmt_host::system::files::FileStamp;
use mgmt_resources::objects::{Evidence, ManagedObject, ObjectRole, PruneRule, Remedy, is_default};
use serde::{Deserialize, Serialize};

use crate::service::index::StoredId;

/// The version of a ledger that a rollback has restored. Every graph that follows is older, and so counts as a rollback.
const RESTORED_VERSION: u64 = u64::MAX;
/// Starts the name of such a thing, which goes on with the resource.
const LOST_NOTIFICATION: &str = "the notification of ";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GraphNumber(pub(super) u32);

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Ledger {
    pub(super) graphs: BTreeMap<GraphNumber, GraphRecord>,
    /// By the name of the thing.
    pub(super) entries: BTreeMap<String, Entry>,
    /// The number of further entries that each graph describes. They are dormant, and only on disk.
    pub(super) unloaded: BTreeMap<GraphNumber, usize>,
    /// The deployed version that ran last; 0 for none.
    pub(super) version: u64,
    /// The entries that this version changed, as they were before. Only releases up to 0.3.0 record them.
    pub(super) before_version: Vec<Entry>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct GraphRecord {
    /// That of `prune: NAME`.
    pub(super) name: Option<String>,
    /// Whether it is known by that name. Otherwise it is known by its path, and nothing is pruned by itself.
    pub(super) prunes: bool,
    pub(super) path: PathBuf,
    /// Where its kinds are looked for.
    pub(super) directory: PathBuf,
    pub(super) is_service: bool,
    pub(super) is_complete: bool,
    /// Those of its last complete run.
    pub(super) inputs: GraphInputs,
    pub(super) recorded_ms: u64,
    /// A hash of all that its last run has described. `None` while any of its entries may still change.
    pub(super) shortcut: Option<u64>,
    /// The number of entries that it had then.
    pub(super) size: usize,
}

/// What tells an edit from an accident.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct GraphInputs {
    /// The operator's copy of the site.
    pub(super) checkout: PathBuf,
    /// A digest of each file that was read, by its path in the site. Empty for one that was missing.
    pub(super) files: BTreeMap<PathBuf, String>,
    /// A digest of `--set` and the labels.
    pub(super) options: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(rename = "thing")]
    pub(super) object: ManagedObject,
    pub(super) resource: StoredId,
    pub(super) origin: Origin,
    pub(super) claims: Vec<Claim>,
    /// Whether its resource has yet to succeed with it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_new: bool,
    /// Until then: the version that is still on the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) earlier: Option<Box<ManagedObject>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) after: Vec<StoredId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) notifies: Vec<StoredId>,
    /// The settings that its resource no longer has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) dropped: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_sensitive: bool,
    /// Whether it was sensitive, and its resource has yet to replace those contents.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) had_secret: bool,
    /// Of a pre-existing file, before mgmt changed it. It identifies the original among the versions in the undo store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) original: Option<FileStamp>,
    /// Tells apart the remnants whose names differ only in their text. From 1; 0 if it has none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) ordinal: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Origin {
    /// It was missing, and a run is about to make it. If that run has crashed, what is there as wanted is its work.
    Expected,
    /// A run has ended without making it.
    Missing,
    #[serde(rename = "made")]
    Created,
    #[serde(rename = "found")]
    PreExisting,
}

/// What one graph says about a thing.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) graph: GraphNumber,
    /// `None` while the graph describes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) left: Option<Box<Departure>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Departure {
    #[serde(rename = "doubt")]
    pub(super) confirmation_reason: Option<ConfirmationReason>,
    /// Not before this time, in milliseconds since 1970.
    pub(super) due_ms: u64,
    #[serde(rename = "consent")]
    pub(super) confirmation: Option<Confirmation>,
    /// As of the last run of its graph.
    pub(super) usage: Option<Usage>,
    /// Whether its removal has entered a graph. It stays there until it has succeeded and notified.
    pub(super) is_begun: bool,
    /// False if it was removed from the graph under 0.2.0. An upgrade neither prunes such a remnant nor warns of it.
    #[serde(default)]
    pub(super) is_recent: bool,
    /// Narrows [`ConfirmationReason::LastAccess`]: it is the login of a pre-existing account that has other credentials.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_shared_login: bool,
}

impl Departure {
    pub(super) fn now() -> Self {
        Self { is_recent: true, ..Self::default() }
    }
}

/// Why a remnant waits for `mgmt prune`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ConfirmationReason {
    /// Its graph had no `prune:`, or another name. That is no warning.
    #[serde(rename = "no-switch")]
    NoPruneKey,
    /// The next complete run decides anew.
    Incomplete,
    EmptyGraph,
    TooMany,
    NoEdit,
    OtherOptions,
    OtherCheckout,
    OwnAccess,
    LastAccess,
}

/// How an operator has asked for a removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Confirmation {
    Pattern,
    ExactName,
}

/// What the present graph does with a thing that it does not describe.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Usage {
    /// This resource needs it.
    Needed(StoredId),
    /// A fresh host would have it too.
    Wanted,
    /// It is in a file whose whole contents are managed now.
    Overwritten,
    /// This resource is about to remove or replace it anyway.
    Covered(StoredId),
}

/// What a run has seen of a thing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sighting {
    Origin(Origin),
    /// Its resource has succeeded.
    Applied,
    Stamp(FileStamp),
    /// The stamp of a file that has just turned out to be pre-existing.
    Original(FileStamp),
    Removed,
}

impl Entry {
    pub(super) fn new(object: ManagedObject, resource: StoredId) -> Self {
        Self {
            object,
            resource,
            origin: Origin::PreExisting,
            claims: Vec::new(),
            is_new: true,
            earlier: None,
            after: Vec::new(),
            notifies: Vec::new(),
            dropped: Vec::new(),
            is_sensitive: false,
            had_secret: false,
            original: None,
            ordinal: 0,
        }
    }

    /// The remnant of a removal whose notification has not reached this resource.
    pub(super) fn lost_notification(receiver: StoredId, removed: &ManagedObject, graph: GraphNumber) -> Self {
        let removed_name = match removed.file_of_part() {
            Some(file) => format!("a part of {}", file.display()),
            None => removed.shown_name().to_owned(),
        };
        let name = format!("{LOST_NOTIFICATION}{}", receiver.0);
        let object = ManagedObject::reported_only(name, Evidence::CheckOnly, Remedy::run_unnotified(removed_name));
        let mut entry = Self { is_new: false, ..Self::new(object, receiver) };
        entry.set_claim(graph, Some(Departure::now()));
        entry
    }

    pub(super) fn is_lost_notification(&self) -> bool {
        matches!(self.object.rule, PruneRule::Never(Remedy::RunUnnotified(_) | Remedy::RunUnnotifiedOfPart(_)))
    }

    /// A name that tells nothing about the contents of a file, not even by a digest.
    pub(super) fn name_without_text(&self) -> String {
        match self.ordinal {
            0 | 1 => self.unnumbered_name(),
            ordinal => format!("{} ({ordinal})", self.unnumbered_name()),
        }
    }

    pub(super) fn unnumbered_name(&self) -> String {
        match self.object.evidence.edited_file() {
            Some(file) => format!("the part {} in {}", self.resource.0, file.display()),
            None => self.object.shown_name().to_owned(),
        }
    }

    pub(super) fn files_with_secret(&self) -> Vec<&Path> {
        match &self.object.evidence {
            _ if (!self.is_sensitive && !self.had_secret) || self.object.role == ObjectRole::Implied => Vec::new(),
            Evidence::HiddenLine(file, _) => vec![file],
            Evidence::Job(_, files, _) => files.iter().map(PathBuf::as_path).collect(),
            _ => Vec::from_iter(self.object.path().or_else(|| self.object.file_of_hidden_part())),
        }
    }

    /// All that a graph says. The other fields, and a stamp, are what runs have seen.
    pub(super) fn description(&self) -> impl Hash {
        let Self {
            object,
            resource,
            after,
            notifies,
            is_sensitive,
            origin: _,
            claims: _,
            is_new: _,
            earlier: _,
            dropped: _,
            had_secret: _,
            original: _,
            ordinal: _,
        } = self;
        let ManagedObject { name, evidence, rule, role, removal, settings, grants_access, copied_into } = object;
        let evidence = Some(evidence).filter(|evidence| !matches!(evidence, Evidence::Stamp(_)));
        (
            name,
            evidence,
            rule,
            role,
            removal,
            settings,
            grants_access,
            copied_into,
            resource,
            after,
            notifies,
            is_sensitive,
        )
    }

    /// Whether no run has anything to add or to report.
    pub(super) const fn is_final(&self) -> bool {
        self.has_origin() && !self.is_new && self.dropped.is_empty()
    }

    pub(super) fn claim(&self, graph: GraphNumber) -> Option<&Claim> {
        self.claims.iter().find(|claim| claim.graph == graph)
    }

    pub(super) fn departure(&self, graph: GraphNumber) -> Option<&Departure> {
        self.claim(graph)?.left.as_deref()
    }

    pub(super) fn departure_mut(&mut self, graph: GraphNumber) -> Option<&mut Departure> {
        self.claims.iter_mut().find(|claim| claim.graph == graph)?.left.as_deref_mut()
    }

    pub(super) fn is_described_by(&self, graph: GraphNumber) -> bool {
        self.claim(graph).is_some_and(|claim| claim.left.is_none())
    }

    pub(super) fn set_claim(&mut self, graph: GraphNumber, left: Option<Departure>) {
        let claim = Claim { graph, left: left.map(Box::new) };
        match self.claims.iter().position(|other| other.graph == graph) {
            Some(position) => self.claims[position] = claim,
            None if self.claims.is_empty() => self.claims = vec![claim],
            None => self.claims.push(claim),
        }
    }

    pub(super) fn drop_claim(&mut self, graph: GraphNumber) {
        self.claims.retain(|claim| claim.graph != graph);
    }

    pub(super) const fn has_origin(&self) -> bool {
        matches!(self.origin, Origin::Created | Origin::PreExisting)
    }
}

impl Claim {
    /// A graph that waits for a value may still want what it lacks.
    pub(super) fn may_be_wanted(&self) -> bool {
        self.left.as_ref().is_none_or(|left| left.confirmation_reason == Some(ConfirmationReason::Incomplete))
    }
}

impl GraphRecord {
    /// Its name or path, for messages.
    pub(super) fn title(&self) -> String {
        self.name.clone().filter(|_| self.prunes).unwrap_or_else(|| self.path.display().to_string())
    }
}

impl Ledger {
    pub(super) fn unloaded_of(&self, graph: GraphNumber) -> usize {
        self.unloaded.get(&graph).copied().unwrap_or_default()
    }

    /// Those that a graph describes, and whose resources have yet to succeed with them.
    pub(super) fn new_entries(&self, graph: GraphNumber) -> impl Iterator<Item = &Entry> + Clone {
        self.entries.values().filter(move |entry| entry.is_new && entry.is_described_by(graph))
    }

    /// This ledger on a clone of its host. Whatever the clone's graph lacks at first has not left by an edit.
    pub(super) fn for_clone(mut self) -> Self {
        for graph in self.graphs.values_mut() {
            graph.inputs.files.clear();
            graph.shortcut = None;
        }
        Self { version: 0, before_version: Vec::new(), ..self }
    }

    /// Returns the agent's graph to its state in `before`. New entries stay only if mgmt created their objects, so that
    /// those are pruned. Whatever the failed version only adopted, such as a pre-existing SSH key, is forgotten.
    ///
    /// An agent that `mgmt run` started is no service. Its graph is the one in `deploy_directory`.
    pub(super) fn roll_back_to(&mut self, before: Self, deploy_directory: &Path) {
        let service_of = |ledger: &Self| {
            let graphs = ledger.graphs.iter().filter(|(_, it)| it.is_service || it.path.starts_with(deploy_directory));
            graphs.max_by_key(|(_, it)| it.is_service).map(|(number, _)| *number)
        };
        let Some(own) = service_of(self) else { return };
        let continued = BTreeMap::from_iter(service_of(&before).map(|former| (former, own)));
        self.restore_graphs(before, &[own].into(), &continued);
        self.version = RESTORED_VERSION;
        self.before_version.clear();
    }

    /// The same for the graphs that `mgmt apply --ssh` ran from `site`. All of its sites share that directory.
    pub(super) fn roll_back_sent_to(&mut self, before: Self, site: &Path) {
        let sent = |ledger: &Self| {
            let graphs = ledger.graphs.iter().filter(|(_, graph)| graph.path.starts_with(site));
            graphs.map(|(number, _)| *number).collect::<BTreeSet<_>>()
        };
        let failed = sent(self);
        // The failed site may have continued or replaced a graph from another path, such as that of a removed agent.
        let is_affected = |number: &&GraphNumber| failed.contains(number) || !self.graphs.contains_key(number);
        let continued = before.graphs.keys().filter(is_affected).map(|number| (*number, *number)).collect();
        self.restore_graphs(before, &failed, &continued);
    }

    /// `continued` maps the numbers of the graphs in `before` to the numbers that they get.
    fn restore_graphs(
        &mut self,
        mut before: Self,
        failed: &BTreeSet<GraphNumber>,
        continued: &BTreeMap<GraphNumber, GraphNumber>,
    ) {
        for (former, own) in continued {
            self.graphs.extend(before.graphs.remove(former).map(|record| (*own, record)));
        }
        for entry in self.entries.values_mut().filter(|entry| entry.origin == Origin::PreExisting) {
            entry.claims.retain(|claim| !failed.contains(&claim.graph));
        }
        for (name, mut entry) in before.entries {
            let claims = std::mem::take(&mut entry.claims).into_iter();
            let claims: Vec<_> = claims.filter_map(|claim| Some((*continued.get(&claim.graph)?, claim.left))).collect();
            if claims.is_empty() {
                continue;
            }
            if let Some(present) = self.entries.remove(&name) {
                // Other graphs keep their claims.
                entry.claims = present.claims;
                entry.claims.retain(|claim| !failed.contains(&claim.graph));
                // A setting that only the failed version had may still be in effect.
                if present.object.file().is_none() {
                    entry.object.settings = present.object.settings;
                }
            }
            for (graph, left) in claims {
                entry.set_claim(graph, left.map(|departure| *departure));
            }
            self.entries.insert(name, entry);
        }
        self.graphs.values_mut().for_each(|graph| graph.shortcut = None);
        self.tidy();
    }

    pub(super) fn note(&mut self, name: &str, sighting: Sighting) {
        let Some(entry) = self.entries.get_mut(name) else { return };
        match sighting {
            Sighting::Origin(origin) if !entry.has_origin() => entry.origin = origin,
            Sighting::Applied => (entry.is_new, entry.earlier, entry.had_secret) = (false, None, false),
            Sighting::Stamp(stamp) if matches!(entry.object.evidence, Evidence::Stamp(_)) => {
                entry.object.evidence = Evidence::Stamp(Some(stamp))
            }
            Sighting::Original(stamp) if entry.origin == Origin::PreExisting => _ = entry.original.get_or_insert(stamp),
            Sighting::Removed => drop(self.entries.remove(name)),
            Sighting::Origin(_) | Sighting::Stamp(_) | Sighting::Original(_) => {}
        }
    }

    /// Gives each part that is a remnant an ordinal. A remnant keeps its ordinal while others come and go, so that a
    /// name from an earlier list never selects another part.
    pub(super) fn number_parts(&mut self) {
        let (mut taken, mut unnumbered) = (BTreeMap::<_, BTreeSet<_>>::new(), Vec::new());
        for entry in self.entries.values_mut().filter(|entry| entry.object.file_of_part().is_some()) {
            if entry.claims.iter().all(|claim| claim.left.is_none()) {
                entry.ordinal = 0;
            } else if entry.ordinal == 0 || !taken.entry(entry.unnumbered_name()).or_default().insert(entry.ordinal) {
                unnumbered.push(entry);
            }
        }
        for entry in unnumbered {
            let ordinals = taken.entry(entry.unnumbered_name()).or_default();
            entry.ordinal = ordinals.last().map_or(1, |last| last + 1);
            ordinals.insert(entry.ordinal);
        }
    }

    /// Drops the entries that no graph claims, and the shortcuts that no longer hold.
    pub(super) fn tidy(&mut self) {
        self.entries.retain(|_, entry| {
            entry.claims.retain(|claim| self.graphs.contains_key(&claim.graph));
            !entry.claims.is_empty()
        });
        for (number, graph) in &mut self.graphs {
            let own = || self.entries.values().filter(|entry| entry.claim(*number).is_some());
            let is_final = |it: &Entry| it.is_described_by(*number) && it.is_final();
            let unloaded = self.unloaded.get(number).unwrap_or(&0);
            graph.shortcut = graph.shortcut.filter(|_| own().count() + unloaded == graph.size && own().all(is_final));
        }
    }
}
