//! The decision: a graph enters the ledger, and each thing that has left it gets a verdict.
//!
//! No clock, disk or lock. The host is only asked questions, through [`HostView`].

mod confirmation;
mod graphs;
mod host_users;
mod lockout;
mod model;
#[cfg(test)]
mod tests;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet};

use mgmt_host::system::files::FileStamp;
use mgmt_resources::objects::{ByNameReason, Evidence, ManagedObject, ObjectRole, Presence, PruneRule};
use mgmt_resources::remnants::LineTakeover;

use super::ledger::{ConfirmationReason, Departure, Entry, GraphNumber, Ledger, Origin, Usage};

pub(super) use graphs::continued_graph;
pub(super) use model::{
    Completeness, Described, GapCause, GraphRun, HostChange, HostView, KeepReason, PackageOwner, Postponement,
    Reference, Remnant, SearchGap, Verdict,
};
pub use model::{Occasion, Operator, Runner};
pub(super) use model::{is_key, is_sudo_rule};
pub(super) use verdicts::{departed, judge};

use model::{Descriptions, is_unit_template};

/// Whether an entry matters to [`decide`] only as a number, as long as its description stays the same.
///
/// Access and units matter to the remnants beside them, and secrets to each graph that writes their files.
pub(super) fn is_dormant(entry: &Entry) -> bool {
    let object = &entry.object;
    entry.is_final()
        && entry.claims.iter().all(|claim| claim.left.is_none())
        && !(object.evidence.account().is_some() || is_key(object) || is_sudo_rule(object))
        && !(matches!(object.evidence, Evidence::Unit(_)) || is_unit_template(object))
        && entry.files_with_secret().is_empty()
}

/// The description that counts for each name: in order, and by name.
pub(super) fn choose<'d>(
    objects: impl IntoIterator<Item = &'d Described, IntoIter: Clone>,
) -> (Vec<&'d Described>, Descriptions<'d>) {
    let (objects, mut described) = (objects.into_iter(), Descriptions::default());
    described.reserve(objects.size_hint().0);
    for object in objects.clone() {
        let known = described.entry(&object.entry.object.name).or_insert(object);
        if known.entry.object.role == ObjectRole::Implied || known.entry.object.tree().is_some() {
            *known = object;
        }
    }
    let is_unique = described.len() == objects.clone().count();
    (
        objects.filter(|object| is_unique || std::ptr::eq(*object, described[&*object.entry.object.name])).collect(),
        described,
    )
}

/// For a [`continued_graph`], the unchanged things with dormant entries may be missing from both ledger and things.
pub(super) fn decide<'d>(
    ledger: &mut Ledger,
    run: &GraphRun,
    objects: impl IntoIterator<Item = &'d Described, IntoIter: Clone>,
    host: &dyn HostView,
) -> (GraphNumber, Vec<Remnant>) {
    let (chosen, described) = choose(objects);
    let is_rollback = graphs::follow_version(ledger, run);
    let graph = graphs::identify(ledger, run, &described);
    // One resource may have many entries: a user has one for each key and group.
    let described_before = ledger.entries.values().filter(|it| it.is_described_by(graph));
    let resources_before =
        BTreeSet::from_iter(described_before.map(|it| &it.resource)).len() + ledger.unloaded_of(graph);
    if run.completeness != Completeness::Partial {
        rename_lines(ledger, graph, &described, host);
    }
    let secrets = FormerSecrets::of(ledger);
    let news = chosen.iter().filter(|object| record(ledger, graph, object, host)).count();
    secrets.mark_ending(ledger, &chosen);
    let mut successors = Vec::new();
    if run.completeness != Completeness::Partial {
        forget_delivered_notifications(ledger, graph);
        if run.keeps_adopted_access {
            forget_adopted_access(ledger, graph, &described, host);
        }
        let leaving = mark_departures(ledger, graph, run, &described, host);
        let edit = confirmation::Edit {
            run,
            graph,
            leaving: &leaving,
            resources_before,
            adds_something: news > 0,
            is_rollback,
        };
        successors = edit.mark_for_confirmation(ledger, host);
    }
    graphs::finish(ledger, graph, run);
    ledger.number_parts();
    let mut remnants = judge(ledger, graph, run.now_ms, host);
    for remnant in remnants.iter_mut().filter(|it| lockout::concerns_access(&it.entry.object)) {
        remnant.waits_for.extend(successors.iter().cloned());
    }
    for remnant in remnants.iter().filter(|_| run.completeness != Completeness::Partial) {
        if let Some(departure) = ledger.entries.get_mut(remnant.name()).and_then(|entry| entry.departure_mut(graph)) {
            departure.is_begun = remnant.verdict == Verdict::Prune;
        }
    }
    forget_notifications_of_pruned_units(ledger, graph, &remnants);
    (graph, remnants)
}

/// Pruning stops a unit, so its files need not notify it. They may be pruned later, when the ledger no longer has the unit.
fn forget_notifications_of_pruned_units(ledger: &mut Ledger, graph: GraphNumber, remnants: &[Remnant]) {
    let is_pruned_unit =
        |it: &&Remnant| it.verdict == Verdict::Prune && matches!(it.entry.object.evidence, Evidence::Unit(_));
    let units: BTreeSet<_> = remnants.iter().filter(is_pruned_unit).map(|it| &it.entry.resource).collect();
    for entry in ledger.entries.values_mut().filter(|entry| entry.departure(graph).is_some()) {
        entry.notifies.retain(|notified| !units.contains(notified));
    }
}

/// What [`decide`] does for a continued graph in which only these things differ, and no remnant is affected.
pub(super) fn record_changes(
    ledger: &mut Ledger,
    graph: GraphNumber,
    run: &GraphRun,
    objects: &[Described],
    host: &dyn HostView,
) {
    choose(objects).0.into_iter().for_each(|object| _ = record(ledger, graph, object, host));
    graphs::finish(ledger, graph, run);
}

/// The secrets that the ledger knew before a graph entered it.
struct FormerSecrets {
    names: BTreeSet<String>,
    files: BTreeSet<std::path::PathBuf>,
}

impl FormerSecrets {
    fn of(ledger: &Ledger) -> Self {
        // An account has no text that a plan could show.
        let has_text = |object: &ManagedObject| {
            object.evidence.account().is_none() && !matches!(object.evidence, Evidence::User(_))
        };
        let entries = ledger.entries.values().filter(|it| (it.is_sensitive || it.had_secret) && has_text(&it.object));
        Self {
            names: entries.clone().map(|entry| entry.object.name.clone()).collect(),
            files: entries.flat_map(Entry::files_with_secret).map(Into::into).collect(),
        }
    }

    fn mark_ending(&self, ledger: &mut Ledger, objects: &[&Described]) {
        for object in objects.iter().filter(|_| !self.names.is_empty()).map(|described| &described.entry.object) {
            let Some(entry) = ledger.entries.get_mut(&object.name).filter(|it| !it.is_sensitive) else { continue };
            let is_overwritten = entry.is_new && object.path().is_some_and(|path| self.files.contains(path));
            if object.role != ObjectRole::Implied && (is_overwritten || self.names.contains(&object.name)) {
                (entry.had_secret, entry.is_new) = (true, true);
            }
        }
    }
}

/// A resource that has missed a notification gets another one from each change that notifies it.
fn forget_delivered_notifications(ledger: &mut Ledger, graph: GraphNumber) {
    let is_delivered = |lost: &&Entry| ledger.new_entries(graph).any(|it| it.notifies.contains(&lost.resource));
    let lost = ledger.entries.values().filter(|entry| entry.is_lost_notification());
    for name in Vec::from_iter(lost.filter(is_delivered).map(|entry| entry.object.name.clone())) {
        ledger.entries.entry(name).and_modify(|entry| entry.drop_claim(graph));
    }
}

/// A manual rollback returns the host to an earlier state, so it revokes no access that existed before mgmt managed it.
fn forget_adopted_access(ledger: &mut Ledger, graph: GraphNumber, described: &Descriptions<'_>, host: &dyn HostView) {
    for (name, entry) in &mut ledger.entries {
        let is_adopted = entry.object.evidence.account().is_some() && entry.origin == Origin::PreExisting;
        let is_leaving = entry.is_described_by(graph) && !described.contains_key(name.as_str());
        if is_adopted && is_leaving && !host.is_waiting(&entry.resource) {
            entry.drop_claim(graph);
        }
    }
}

fn is_prunable_line(object: &ManagedObject) -> bool {
    matches!(
        (&object.evidence, object.role, &object.rule),
        (Evidence::Line(_), ObjectRole::Wanted, PruneRule::IfCreated)
    )
}

/// Keeps the entry of a line whose resource now selects it differently, so that the edit is recorded like a new value.
/// The name of a line contains its selector: as a new entry, the line would count as pre-existing.
fn rename_lines(ledger: &mut Ledger, graph: GraphNumber, described: &Descriptions<'_>, host: &dyn HostView) {
    let is_leaving = |entry: &&Entry| {
        is_prunable_line(&entry.object)
            && entry.claims.len() == 1
            && entry.is_described_by(graph)
            && !described.contains_key(entry.object.name.as_str())
    };
    let leaving = ledger.entries.values().filter(is_leaving);
    let leaving: BTreeMap<_, _> = leaving.map(|entry| (entry.resource.clone(), entry.object.name.clone())).collect();
    if leaving.is_empty() {
        return;
    }
    for Described { entry: new, .. } in
        described.values().filter(|it| !it.is_noop && is_prunable_line(&it.entry.object))
    {
        let old_name = leaving.get(&new.resource).filter(|_| !ledger.entries.contains_key(&new.object.name));
        let Some((old_name, mut old)) = old_name.and_then(|name| ledger.entries.remove_entry(name)) else { continue };
        let is_intact = old.object.evidence == new.object.evidence && settle_origin(&mut old, host) == Presence::Intact;
        let Some(takeover) = is_intact.then(|| host.line_takeover(&old.object, new)).flatten() else {
            ledger.entries.insert(old_name, old);
            continue;
        };
        if takeover == LineTakeover::WithOtherLines {
            old.origin = Origin::PreExisting;
        }
        old.object.name.clone_from(&new.object.name);
        ledger.entries.insert(new.object.name.clone(), old);
    }
}

fn origin_of(described: &Entry, host: &dyn HostView) -> Origin {
    let matters = matches!(described.object.rule, PruneRule::IfCreated | PruneRule::ByName(_))
        || described.object.evidence.account().is_some();
    let is_missing = described.object.evidence == Evidence::CheckOnly
        || (matters && host.presence_before(described) == Presence::Gone);
    if is_missing { Origin::Expected } else { Origin::PreExisting }
}

fn original_of(entry: &Entry, host: &dyn HostView) -> Option<FileStamp> {
    (entry.origin == Origin::PreExisting).then(|| host.file_stamp(&entry.object)).flatten()
}

/// Enters a thing of the graph. Returns whether it is new or different.
fn record(ledger: &mut Ledger, graph: GraphNumber, described: &Described, host: &dyn HostView) -> bool {
    let mut new = described.entry.clone();
    let Some(old) = ledger.entries.get_mut(&new.object.name) else {
        if described.is_noop || new.object.role == ObjectRole::Unwanted {
            return false;
        }
        new.origin = match (origin_of(&new, host), new.object.role, new.object.path()) {
            // Any of several resources may make it, and it is removed only while it is empty.
            (Origin::Expected, ObjectRole::Implied, _) => Origin::Created,
            (_, ObjectRole::Implied, Some(_)) => return false,
            (origin, ..) => origin,
        };
        new.original = original_of(&new, host);
        new.set_claim(graph, None);
        ledger.entries.insert(new.object.name.clone(), new);
        return true;
    };
    let has_returned = !old.is_described_by(graph);
    old.set_claim(graph, None);
    if described.is_noop {
        if !matches!(old.object.rule, PruneRule::Never(_)) {
            old.object.rule = PruneRule::ByName(ByNameReason::Noop);
        }
        return has_returned;
    } else if new.object.role == ObjectRole::Unwanted {
        // The entry stays until the removal has succeeded.
        (old.is_new, old.resource, old.dropped) = (true, new.resource, Vec::new());
        return has_returned;
    }
    match (&old.object.evidence, &new.object.evidence) {
        (Evidence::Stamp(_), Evidence::Stamp(_)) => new.object.evidence = old.object.evidence.clone(),
        // A password or an unlisted key outlasts its parameter.
        (Evidence::Login(_), _) if old.object.rule == PruneRule::Always => new.object.rule = PruneRule::Always,
        _ => {}
    }
    let differs = old.object != new.object;
    if differs || has_returned || !old.has_origin() {
        let presence = settle_origin(old, host);
        // Somebody may have put a file of their own in the place of a remnant.
        if old.origin == Origin::Missing || presence == Presence::Gone || (has_returned && presence != Presence::Intact)
        {
            old.origin = origin_of(&new, host);
            old.original = original_of(old, host);
        }
        old.earlier = (old.object != new.object && presence == Presence::Intact).then(|| Box::new(old.object.clone()));
    }
    new.dropped = dropped_settings(old, &new.object);
    new.dropped.retain(|setting| setting != ManagedObject::LINK || host.presence(&new.object) == Presence::Changed);
    new.is_new = old.is_new || has_returned || old.object.evidence != new.object.evidence || old.earlier.is_some();
    let (earlier, claims) = (old.earlier.take(), std::mem::take(&mut old.claims));
    *old = Entry { origin: old.origin, original: old.original, ordinal: old.ordinal, earlier, claims, ..new };
    differs || has_returned
}

fn dropped_settings(old: &Entry, new: &ManagedObject) -> Vec<String> {
    // A file replaces a link, and a copy replaces anything.
    if matches!((&old.object.evidence, &new.evidence), (Evidence::Link(_), Evidence::Contents(..) | Evidence::Stamp(_)))
        || new.tree().is_some()
    {
        return Vec::new();
    }
    let is_given = |name: &String| {
        new.settings.iter().any(|setting| setting.trim_end_matches(ManagedObject::DEFAULT_VALUE_SUFFIX) == name)
    };
    let in_force = old
        .object
        .settings
        .iter()
        .filter(|setting| old.has_origin() && !setting.ends_with(ManagedObject::DEFAULT_VALUE_SUFFIX));
    let mut dropped: Vec<_> =
        old.dropped.iter().cloned().chain(in_force.map(ToString::to_string)).filter(|name| !is_given(name)).collect();
    dropped.sort();
    dropped.dedup();
    dropped
}

/// Makes the entry say what an interrupted or failed run has left on the host.
fn settle_origin(entry: &mut Entry, host: &dyn HostView) -> Presence {
    let mut presence = host.presence(&entry.object);
    if let Some(earlier) =
        entry.earlier.take().filter(|it| presence != Presence::Intact && host.presence(it) == Presence::Intact)
    {
        (entry.object, presence) = (*earlier, Presence::Intact);
    }
    entry.origin = match (entry.origin, presence, &entry.object.evidence) {
        (Origin::Expected | Origin::Missing, _, Evidence::CheckOnly) => return Presence::Gone,
        // Only the next check of its resource can tell.
        (Origin::Expected, _, Evidence::Stamp(None)) => Origin::Expected,
        (Origin::Expected, Presence::Intact, evidence) if *evidence != Evidence::Entry => Origin::Created,
        (Origin::Expected | Origin::Missing, Presence::Intact | Presence::Changed, _) => Origin::PreExisting,
        (origin, ..) => origin,
    };
    presence
}

/// Forgets the remnants that have gone. Returns the names of those that are new, or were unknown until now.
fn mark_departures(
    ledger: &mut Ledger,
    graph: GraphNumber,
    run: &GraphRun,
    described: &Descriptions<'_>,
    host: &dyn HostView,
) -> Vec<String> {
    let mut leaving = Vec::new();
    for (name, entry) in ledger.entries.iter_mut().filter(|(name, _)| !described.contains_key(name.as_str())) {
        let Some(claim) = entry.claim(graph).filter(|_| !host.is_waiting(&entry.resource)) else { continue };
        let known = claim.left.as_deref().cloned();
        let is_gone = settle_origin(entry, host) == Presence::Gone && !known.as_ref().is_some_and(|it| it.is_begun);
        if is_gone && known.is_none() && run.completeness != Completeness::Complete {
            continue;
        }
        let usage = if is_gone { None } else { host.usage(entry) };
        if is_gone || usage == Some(Usage::Overwritten) {
            entry.drop_claim(graph);
            continue;
        }
        // The application may switch back to that release.
        if known.is_none() && entry.object.rule == PruneRule::IfCreated && host.is_behind_switched_link(entry) {
            entry.object.rule = PruneRule::ByName(ByNameReason::RetargetedLink);
        }
        // The end of its last use is as much an edit as its own departure was.
        let is_released = |it: &Departure| {
            it.confirmation_reason.is_none() && verdicts::is_used(&it.usage) && !verdicts::is_used(&usage)
        };
        leaving.extend(
            known
                .as_ref()
                .is_none_or(|it| it.confirmation_reason == Some(ConfirmationReason::Incomplete) || is_released(it))
                .then(|| name.clone()),
        );
        entry.set_claim(graph, Some(Departure { usage, ..known.unwrap_or_else(Departure::now) }));
    }
    leaving
}
