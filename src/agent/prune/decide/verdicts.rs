//! The verdict on each remnant of a graph: first on its own, then beside the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use mgmt_host::system::paths::normalize_path;
use mgmt_resources::objects::{Evidence, ManagedObject, ObjectRole, Presence, PruneRule};

use super::host_users::HostUsers;
use super::model::{HostView, KeepReason, PackageOwner, Remnant, Verdict, is_sudo_rule, is_unit_template};
use crate::prune::ledger::{Confirmation, ConfirmationReason, Departure, Entry, GraphNumber, Ledger, Origin, Usage};
use crate::service::index::StoredId;

pub(super) const fn is_used(usage: &Option<Usage>) -> bool {
    matches!(usage, Some(Usage::Needed(_) | Usage::Wanted))
}

/// In the order of their names.
pub(in crate::prune) fn judge(ledger: &Ledger, graph: GraphNumber, now_ms: u64, host: &dyn HostView) -> Vec<Remnant> {
    let (prunes, is_complete) = ledger.graphs.get(&graph).map_or((false, false), |it| (it.prunes, it.is_complete));
    let remnant = |entry: &Entry| {
        let verdict = match entry.claim(graph)?.left.as_deref() {
            Some(departure) => judge_alone(ledger, graph, entry, departure, host)?,
            None if entry.dropped.is_empty() => return None,
            None => Verdict::Keep(KeepReason::Dropped),
        };
        let is_under_prune = prunes && entry.departure(graph).is_some_and(|it| it.is_recent);
        Some(Remnant::new(graph, entry.clone(), verdict, is_under_prune))
    };
    let mut remnants: Vec<_> = ledger.entries.values().filter_map(remnant).collect();
    mark_packaged(&mut remnants, host);
    mark_parts(&mut remnants, ledger, host);
    let (units, users) = (KnownUnits::new(ledger, host), HostUsers::search(ledger, graph, &remnants, host));
    // This comes before the doubts too, so that only what consent would remove is doubtful.
    keep_together(&mut remnants, &units, &users, host);
    for remnant in remnants.iter_mut().filter(|it| it.verdict == Verdict::Prune) {
        let Some(&Departure { confirmation_reason, due_ms, confirmation, is_begun, .. }) =
            remnant.entry.departure(graph)
        else {
            continue;
        };
        remnant.verdict = match (confirmation, confirmation_reason) {
            (Some(Confirmation::ExactName), _) => Verdict::Prune,
            // Only a graph with a name warns.
            (None, _) if !prunes => Verdict::NeedsConfirmation(ConfirmationReason::NoPruneKey),
            (None, Some(confirmation_reason)) => Verdict::NeedsConfirmation(confirmation_reason),
            _ if !is_complete => Verdict::NeedsConfirmation(ConfirmationReason::Incomplete),
            (None, None) if due_ms > now_ms => Verdict::Wait(due_ms),
            (None, None) if !is_begun => host.postponement().map_or(Verdict::Prune, Verdict::Postponed),
            _ => Verdict::Prune,
        };
    }
    keep_together(&mut remnants, &units, &users, host);
    for remnant in remnants.iter_mut().filter(|it| it.entry.object.role == ObjectRole::Implied) {
        let has_rest = remnant.entry.object.evidence == Evidence::Container
            && remnant.verdict == Verdict::Keep(KeepReason::NotEmpty);
        if !has_rest && matches!(&remnant.verdict, Verdict::Keep(why) if *why != KeepReason::Dropped) {
            remnant.verdict = Verdict::Silent;
        }
    }
    if prunes {
        mark_primary_groups(&mut remnants);
    }
    remnants
}

/// The entries that have left one of these graphs, with their names but without verdicts.
pub(in crate::prune) fn departed(ledger: &Ledger, graphs: &[GraphNumber], host: &dyn HostView) -> Vec<Remnant> {
    let remnant = |entry: &Entry| {
        let graph = graphs.iter().find(|graph| entry.departure(**graph).is_some())?;
        Some(Remnant::new(*graph, entry.clone(), Verdict::Silent, false))
    };
    let mut remnants: Vec<_> = ledger.entries.values().filter_map(remnant).collect();
    mark_parts(&mut remnants, ledger, host);
    remnants
}

/// Finds the packages of the paths whose removal could be made or recommended. Only an exact name removes those.
fn mark_packaged(remnants: &mut [Remnant], host: &dyn HostView) {
    let may_go = |it: &&mut Remnant| {
        let object = &it.entry.object;
        object.path().is_some()
            && match it.verdict {
                Verdict::Prune => true,
                Verdict::Keep(
                    KeepReason::Rule
                    | KeepReason::PreExisting
                    | KeepReason::Changed
                    | KeepReason::BeforeUpgrade
                    | KeepReason::Sensitive,
                ) => it.entry.origin == Origin::Created || host.grants_access(object),
                _ => false,
            }
    };
    let candidates = Vec::from_iter(remnants.iter_mut().filter(may_go));
    let mut owners = host.package_owners(&Vec::from_iter(candidates.iter().map(|it| Path::new(it.name()))));
    for remnant in candidates {
        remnant.owner = match &mut owners {
            Some(owners) => owners.remove(Path::new(remnant.name())).map_or(PackageOwner::None, PackageOwner::Package),
            None => PackageOwner::Unknown,
        };
        if remnant.owner != PackageOwner::None && remnant.verdict == Verdict::Prune && !remnant.is_named() {
            remnant.verdict = Verdict::Keep(KeepReason::Shipped);
        }
    }
}

/// Decides how each part is named. As for diffs, one sensitive resource makes its whole file private.
fn mark_parts(remnants: &mut [Remnant], ledger: &Ledger, host: &dyn HostView) {
    let parts = Vec::from_iter(remnants.iter_mut().filter(|it| it.entry.object.file_of_part().is_some()));
    if parts.is_empty() {
        return;
    }
    let secret_files = ledger.entries.values().flat_map(Entry::files_with_secret);
    let mut is_public: BTreeMap<_, _> = secret_files.map(|file| (host.real_path(file), false)).collect();
    let mut counts = BTreeMap::<_, usize>::new();
    parts.iter().for_each(|part| *counts.entry(part.entry.unnumbered_name()).or_default() += 1);
    for part in parts {
        part.has_siblings = counts[&part.entry.unnumbered_name()] > 1;
        if let Some(file) = part.entry.object.evidence.edited_file().filter(|_| !part.entry.is_sensitive) {
            part.is_public_part = *is_public.entry(file.to_owned()).or_insert_with(|| host.is_public(file));
        }
    }
}

/// No removal can change a primary group. A login that is a remnant too is pruned, or has its own warning.
fn mark_primary_groups(remnants: &mut [Remnant]) {
    let login = |it: &Remnant| match &it.entry.object.evidence {
        Evidence::Login(user) if it.verdict != Verdict::Silent => Some(user.clone()),
        _ => None,
    };
    let logins: BTreeSet<_> = remnants.iter().filter_map(login).collect();
    for remnant in remnants {
        let Entry { object, dropped, .. } = &remnant.entry;
        let Evidence::User(user) = &object.evidence else { continue };
        let is_dropped = dropped.iter().any(|it| it == ManagedObject::PRIMARY_GROUP);
        let is_undeclared = match remnant.has_left() {
            true => remnant.is_under_prune && (is_dropped || object.has_setting(ManagedObject::PRIMARY_GROUP)),
            false => is_dropped,
        };
        remnant.leaves_primary_group = is_undeclared && !logins.contains(user);
    }
}

/// Whether nothing about the thing itself keeps it.
pub(super) fn is_prunable(ledger: &Ledger, graph: GraphNumber, entry: &Entry, host: &dyn HostView) -> bool {
    entry.departure(graph).and_then(|it| judge_alone(ledger, graph, entry, it, host)) == Some(Verdict::Prune)
}

/// Whether 0.2.0 had settled on keeping it. Its rules for accounts still apply.
fn was_kept_before_upgrade(object: &ManagedObject, departure: &Departure) -> bool {
    !departure.is_recent
        && !departure.is_begun
        && departure.confirmation_reason.is_none()
        && object.evidence.account().is_none()
}

/// `None` if it has gone.
fn judge_alone(
    ledger: &Ledger,
    graph: GraphNumber,
    entry: &Entry,
    departure: &Departure,
    host: &dyn HostView,
) -> Option<Verdict> {
    let (object, presence) = (&entry.object, host.presence(&entry.object));
    let is_named = departure.confirmation == Some(Confirmation::ExactName);
    let own_name = ledger.graphs.get(&graph).and_then(|graph| graph.name.as_ref());
    let others = entry
        .claims
        .iter()
        .filter(|claim| claim.graph != graph && claim.may_be_wanted())
        .filter_map(|it| ledger.graphs.get(&it.graph));
    // An `apply` of the service's own site is no second owner.
    let mut owners = others.filter(|other| other.prunes || other.name.is_none() || other.name.as_ref() != own_name);
    let is_found = object.rule == PruneRule::IfCreated && entry.origin != Origin::Created;
    let prunes = ledger.graphs.get(&graph).is_some_and(|graph| graph.prunes);
    Some(Verdict::Keep(match (&departure.usage, presence, &object.rule) {
        (_, Presence::Gone, _) if !departure.is_begun => return None,
        (Some(Usage::Wanted), ..) => return Some(Verdict::Silent),
        // Its account is named.
        _ if matches!(object.evidence, Evidence::Login(_)) && (is_found || presence == Presence::Changed) => {
            return Some(Verdict::Silent);
        }
        (_, _, PruneRule::Never(_)) => KeepReason::Rule,
        (Some(Usage::Needed(resource)), ..) => KeepReason::Needed(resource.0.to_string()),
        _ if !is_named && let Some(other) = owners.next() => KeepReason::Shared(other.title()),
        (_, _, PruneRule::ByName(_)) if !is_named => KeepReason::Rule,
        _ if is_found && !is_named => KeepReason::PreExisting,
        (_, Presence::Changed, _) => KeepReason::Changed,
        // The end of an access is tried all the same, so that it fails visibly.
        (_, Presence::Unreadable, _) if object.evidence.account().is_none() => KeepReason::Unreadable,
        _ if !is_named && was_kept_before_upgrade(object, departure) => KeepReason::BeforeUpgrade,
        _ if !prunes && !is_named && entry.is_sensitive && matches!(object.evidence, Evidence::Stamp(_)) => {
            KeepReason::Sensitive
        }
        _ => return Some(Verdict::Prune),
    }))
}

/// What the ledger knows about units, whether they are still declared or not.
struct KnownUnits<'l> {
    resources: BTreeSet<&'l StoredId>,
    /// The template units that mgmt has created.
    own_templates: BTreeSet<&'l Path>,
}

impl<'l> KnownUnits<'l> {
    fn new(ledger: &'l Ledger, host: &dyn HostView) -> Self {
        let units = ledger.entries.values().filter(|it| matches!(it.object.evidence, Evidence::Unit(_)));
        let is_own = |it: &&Entry| {
            is_unit_template(&it.object) && it.origin == Origin::Created && host.presence(&it.object) != Presence::Gone
        };
        Self {
            resources: units.map(|entry| &entry.resource).collect(),
            own_templates: ledger.entries.values().filter(is_own).filter_map(|entry| entry.object.path()).collect(),
        }
    }
}

/// Keeps each remnant that cannot go without something which stays.
fn keep_together(remnants: &mut [Remnant], units: &KnownUnits<'_>, users: &HostUsers<'_>, host: &dyn HostView) {
    while remnants.iter().any(|it| it.verdict == Verdict::Prune) {
        let others = Neighbours::new(remnants, &units.resources, host);
        let going = remnants.iter().enumerate().filter(|(_, it)| it.verdict == Verdict::Prune);
        let reason = |(number, it)| Some((number, others.reason_to_keep(it, &units.own_templates, host)?));
        let kept: Vec<_> = going.filter_map(reason).collect();
        if kept.is_empty() && !users.keep_used(remnants, host) {
            return;
        }
        kept.into_iter().for_each(|(number, why)| remnants[number].verdict = Verdict::Keep(why));
    }
}

#[derive(Default)]
struct Neighbours<'r> {
    going_paths: BTreeSet<&'r Path>,
    going_units: BTreeSet<&'r str>,
    /// By their directory or file.
    going_members: BTreeMap<&'r Path, Vec<&'r ManagedObject>>,
    /// The files that stay, by the paths in their texts. A relative one counts for the services that they have notified.
    staying_mentions: BTreeMap<(Option<&'r StoredId>, std::path::PathBuf), &'r Entry>,
    directories: BTreeSet<&'r Path>,
    /// For each service that keeps running: a remnant that stays, and may need any other.
    staying_for: BTreeMap<&'r StoredId, &'r Entry>,
    /// The files that stay, by the resources that they came after.
    staying_after: BTreeMap<&'r StoredId, &'r Entry>,
    /// The links that stay, by their targets.
    staying_links: BTreeMap<std::path::PathBuf, &'r str>,
}

impl<'r> Neighbours<'r> {
    fn new(remnants: &'r [Remnant], units: &BTreeSet<&StoredId>, host: &dyn HostView) -> Self {
        let mut all = Self::default();
        let mut staying_paths = BTreeMap::new();
        for remnant @ Remnant { entry: Entry { object, notifies, .. }, verdict, .. } in remnants {
            if matches!((&object.evidence, verdict), (Evidence::HiddenLine(..), Verdict::Keep(_))) {
                all.add_mentions(&remnant.entry, Vec::new(), host);
            }
            let Some(file) = object.file() else { continue };
            all.directories.extend(
                (object.evidence == Evidence::Directory
                    && remnant.entry.departure(remnant.graph).is_some_and(|it| it.usage.is_none()))
                .then_some(file),
            );
            if *verdict == Verdict::Prune {
                all.going_paths.extend(object.path());
                all.going_members
                    .entry(object.evidence.edited_file().or(file.parent()).unwrap_or(file))
                    .or_default()
                    .push(object);
            } else if !matches!(verdict, Verdict::Silent | Verdict::Keep(KeepReason::Dropped))
                && !matches!(object.evidence, Evidence::Directory | Evidence::Container)
                && remnant.covered_by().is_none()
            {
                staying_paths.insert(file, &remnant.entry);
                all.add_mentions(&remnant.entry, notifies.iter().filter(|id| units.contains(id)).collect(), host);
                all.staying_after.extend(remnant.entry.after.iter().map(|id| (id, &remnant.entry)));
                if let Evidence::Link(target) = &object.evidence {
                    all.staying_links.insert(normalize_path(&file.with_file_name("").join(target)), &object.name);
                }
            }
        }
        for Remnant { entry: Entry { object, resource, .. }, verdict, .. } in remnants {
            let Evidence::Unit(unit) = &object.evidence else { continue };
            if *verdict == Verdict::Prune {
                all.going_units.insert(unit);
                all.staying_for.remove(resource);
            } else if let Some(file) = host.unit_files(unit).iter().find_map(|file| staying_paths.get(&**file)) {
                all.staying_for.insert(resource, file);
            }
        }
        all
    }

    fn add_mentions(&mut self, staying: &'r Entry, services: Vec<&'r StoredId>, host: &dyn HostView) {
        let Some(paths) = host.paths_in(&staying.object) else {
            return self.staying_for.extend(services.into_iter().map(|id| (id, staying)));
        };
        for path in paths {
            let readers = if path.is_absolute() { vec![None] } else { services.iter().copied().map(Some).collect() };
            self.staying_mentions.extend(readers.into_iter().map(|id| ((id, path.clone()), staying)));
        }
    }

    /// The file that stays, and names this path or a directory above it that has left too.
    fn mentioned_by(&self, path: &Path, notifies: &'r [StoredId]) -> Option<&'r Entry> {
        let tops = path.ancestors().filter(|it| *it == path || self.directories.contains(it));
        let relative = |top: &Path| Some(Path::new(top.file_name()?).to_owned());
        let mut keys = tops.flat_map(|top| {
            notifies.iter().filter_map(move |id| Some((Some(id), relative(top)?))).chain([(None, top.to_owned())])
        });
        keys.find_map(|key| self.staying_mentions.get(&key).copied())
    }

    fn reason_to_keep(
        &self,
        remnant: &'r Remnant,
        own_templates: &BTreeSet<&Path>,
        host: &dyn HostView,
    ) -> Option<KeepReason> {
        let Entry { object, notifies, .. } = &remnant.entry;
        if let Evidence::Unit(unit) = &object.evidence {
            let files = host.unit_files(unit);
            let is_begun = remnant.entry.departure(remnant.graph).is_some_and(|it| it.is_begun);
            // An instance goes on its own, since the template serves the others.
            let is_declared = object.role == ObjectRole::Wanted && (remnant.is_under_prune || remnant.is_named());
            let goes = |file: &Path| self.going_paths.contains(file) || (is_declared && own_templates.contains(file));
            let is_own = files.iter().all(|file| goes(file)) && (is_begun || !files.is_empty());
            return (!is_own).then_some(KeepReason::ForeignUnit);
        } else if object.evidence == Evidence::CheckOnly && !remnant.is_named() {
            // The end of a diversion would replace the file that stays.
            return self
                .staying_after
                .get(&remnant.entry.resource)
                .map(|file| KeepReason::Needed(file.name_without_text()));
        }
        let file = object.file()?;
        let members = self.going_members.get(file).map_or(&[][..], Vec::as_slice);
        if matches!(object.evidence, Evidence::Directory | Evidence::Container)
            && !host.is_empty_without(object, members)
        {
            return Some(KeepReason::NotEmpty);
        } else if let Some(link) = self.staying_links.get(object.path()?) {
            return Some(KeepReason::Linked((*link).to_owned()));
        } else if remnant.is_named() || is_sudo_rule(object) || (remnant.is_under_prune && host.grants_access(object)) {
            return None;
        } else if let Some(unit) = host.units_of(file).into_iter().find(|unit| !self.going_units.contains(&**unit)) {
            return Some(KeepReason::Needed(format!("the unit {unit}")));
        }
        let other = notifies.iter().find_map(|unit| self.staying_for.get(unit).copied());
        other.or_else(|| self.mentioned_by(file, notifies)).map(|other| KeepReason::Together(other.name_without_text()))
    }
}
