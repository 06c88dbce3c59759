//! Adds the removals of remnants to a graph, as ordinary resources with their gates and edges.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use mgmt_engine::graph::Edge;
use mgmt_engine::graph::meta::Meta;
use mgmt_engine::id::Kind;
use mgmt_engine::report::drift_phrases::UNDECLARED;
use mgmt_engine::{Id, Vertex};
use mgmt_host::system::paths::RealPaths;
use mgmt_resources::kind::{BuildContext, BuiltResource, Params};
use mgmt_resources::kinds::file_readers;
use mgmt_resources::kinds::flow::noop;
use mgmt_resources::objects::{Evidence, ManagedObject, ObjectRole, PruneRule};
use mgmt_resources::remnants;
use mgmt_resources::remnants::access::{AccessFile, grants_access};
use mgmt_resources::traits::Subject;
use mgmt_site::assemble::{gates_of, shipped_kind, site_kinds};

use super::decide::{KeepReason, Remnant, Verdict, is_key, is_sudo_rule};
use super::described::PruneInput;
use super::ledger::{Entry, GraphNumber, Ledger};
use super::report::title;
use crate::kinds::{KINDS, subject_of};

/// With more edges from the new resources of a kind to its removals, they meet in one vertex.
const DIRECT_EDGES_MAX: usize = 10_000;

/// What the removals need of the ledger, besides their own entries.
#[derive(Default)]
pub(super) struct Surroundings {
    /// The resources that have yet to succeed.
    new: BTreeSet<Id>,
    /// Those of them that bring the only keys, or the only sudo rules.
    new_ways_in: BTreeSet<Id>,
    new_sudo_files: BTreeSet<Id>,
    /// An account, and a new resource that takes over one of its keys, or a group that nobody else has.
    heirs: Vec<(String, Id)>,
    units: BTreeMap<Id, ManagedObject>,
    pub(super) directory: std::path::PathBuf,
}

impl Surroundings {
    pub(super) fn new(ledger: &Ledger, graph: GraphNumber, remnants: &[Remnant]) -> Self {
        let Some(record) = ledger.graphs.get(&graph).filter(|_| !remnants.is_empty()) else { return Self::default() };
        let own = ledger.entries.values().filter(|entry| entry.claim(graph).is_some());
        let units = own.clone().filter(|entry| matches!(entry.object.evidence, Evidence::Unit(_)));
        let mut new_ways_in = BTreeSet::new();
        for is_way in [is_key, is_sudo_rule] {
            let ways = own.clone().filter(|it| it.is_described_by(graph) && is_way(&it.object));
            if ways.clone().all(|it| it.is_new) {
                new_ways_in.extend(ways.map(|it| it.resource.0.clone()));
            }
        }
        let rules = own.clone().filter(|it| {
            it.is_new && it.is_described_by(graph) && it.object.file().is_some() && is_sudo_rule(&it.object)
        });
        let (access, mut heirs) =
            (own.clone().filter(|it| it.is_described_by(graph) && it.object.evidence.account().is_some()), Vec::new());
        for old in remnants.iter().map(|it| &it.entry.object.evidence) {
            let Some(account) = old.account() else { continue };
            let equal = access.clone().filter(|it| match (old, &it.object.evidence) {
                (Evidence::Key { fingerprint: one, .. }, Evidence::Key { fingerprint: other, .. })
                | (Evidence::Member { group: one, .. }, Evidence::Member { group: other, .. }) => one == other,
                _ => false,
            });
            if equal.clone().all(|it| it.is_new) {
                heirs.extend(equal.map(|it| (account.to_owned(), it.resource.0.clone())));
            }
        }
        Self {
            heirs,
            new_ways_in,
            new_sudo_files: rules.map(|it| it.resource.0.clone()).collect(),
            new: ledger.new_entries(graph).map(|it| it.resource.0.clone()).collect(),
            units: units.map(|entry| (entry.resource.0.clone(), entry.object.clone())).collect(),
            directory: record.directory.clone(),
        }
    }
}

/// A removal in the graph.
#[derive(Debug, Clone)]
pub(super) struct AddedRemoval {
    pub(super) object: ManagedObject,
    /// Its own, and those that are in the graph only to be refreshed by it.
    pub(super) vertices: Vec<Id>,
    /// The remnants that it leaves: one for each resource that it should notify, and cannot.
    pub(super) lost_notifications: Vec<Entry>,
}

/// Lets each renamed block take the position of its predecessor.
fn pass_on_positions(input: &PruneInput<'_>, remnants: &[Remnant]) {
    let is_noop = input.switch.is_some_and(|switch| switch.is_noop);
    let mut real = RealPaths::default().for_managed_paths();
    for Remnant { entry: Entry { object, .. }, verdict, .. } in remnants.iter().filter(|it| it.is_under_prune) {
        let Evidence::Block(path) = &object.evidence else { continue };
        if !matches!(object.rule, PruneRule::ByName(_)) && *verdict != Verdict::Silent {
            let files = input.relations.iter().flat_map(|relations| &relations.edited_file);
            let parts = files.filter(|file| real.of_entry(&file.path) == *path).map(|file| &*file.part);
            remnants::pass_on_position(object, *verdict == Verdict::Prune && !is_noop, parts);
        }
    }
}

/// Whether a notification of this resource would have changed the host.
fn acts_on_notification(id: &Id) -> bool {
    let built_in = KINDS.iter().find(|info| info.name == id.kind.as_str());
    built_in.is_none_or(|info| matches!(info.traits.subject, Subject::Unit | Subject::Command))
}

/// Connects each removal to the resources that its thing has notified. `removals` are the numbers of all removals.
fn add_notifications(
    input: &mut PruneInput<'_>,
    (number, Remnant { graph, entry, is_under_prune, .. }): (usize, &Remnant),
    removals: &Range<usize>,
    around: &Surroundings,
    edges: &mut Vec<Edge>,
) -> AddedRemoval {
    let (mut vertices, mut lost_notifications) = (vec![input.graph.vertices()[number].id.clone()], Vec::new());
    for notified in &entry.notifies {
        let id = &notified.0;
        let receiver = input
            .graph
            .number(id)
            .or_else(|| Some(add_vertex(input, id.clone(), remnants::refresher(around.units.get(id)?, input.host)?)));
        match receiver {
            Some(receiver) if removals.contains(&receiver) => {}
            Some(receiver) => {
                edges.push(Edge::dependency(number, receiver, true));
                vertices.extend((receiver >= removals.end).then(|| id.clone()));
            }
            None if *is_under_prune && acts_on_notification(id) => {
                let mut lost = Entry::lost_notification(notified.clone(), &entry.object, *graph);
                // sshd keeps a setting until it is reloaded.
                lost.object.grants_access = AccessFile::of(&entry.object) == Some(AccessFile::SshdConfig)
                    && grants_access(&entry.object, input.host);
                lost_notifications.push(lost);
            }
            None => {}
        }
    }
    AddedRemoval { object: entry.object.clone(), vertices, lost_notifications }
}

/// A remnant whose removal cannot be built gets another verdict.
pub(super) fn add(input: &mut PruneInput<'_>, remnants: &mut [Remnant], around: &Surroundings) -> Vec<AddedRemoval> {
    pass_on_positions(input, remnants);
    let (own_count, own_kinds) = (input.graph.vertices().len(), LazyCell::new(|| site_kinds(&around.directory)));
    let find =
        |name: &str| own_kinds.get(name).map_or_else(|| shipped_kind(name, KINDS), |own| own.as_ref().ok().copied());
    let is_own = |input: &PruneInput<'_>, id: &Id| input.graph.number(id).is_some_and(|number| number < own_count);
    let mut going = Vec::new();
    for remnant in remnants.iter_mut().filter(|remnant| remnant.verdict == Verdict::Prune) {
        let Entry { object, resource, notifies, is_sensitive, .. } = &remnant.entry;
        let name = remnant.shown_name();
        let is_main = object.evidence.account().is_none()
            && object.tree().is_none()
            && (object.role == ObjectRole::Wanted || object.path().is_none());
        let id = match is_main && input.graph.number(&resource.0).is_none() {
            true => resource.0.clone(),
            false => Id::new(resource.0.kind.as_str(), &name),
        };
        let mut text = format!("{}{UNDECLARED}", title(object, &name, &id));
        for lost in notifies.iter().filter(|it| !is_own(input, &it.0) && subject_of(&it.0) != Subject::Unit) {
            text += &format!(" ({} is not notified: run it by hand if needed)", lost.0);
            if own_count == 0 {
                tracing::warn!("{}", mgmt_base::diagnostic::Escaped(&format!("{id}: {text}")));
            }
        }
        let context = BuildContext { sensitive: *is_sensitive, ..BuildContext::new(input.host, "") };
        match remnants::removal(object, text, &find, &context) {
            Ok(built) => going.push((add_vertex(input, id, built), &*remnant)),
            Err(why) => remnant.verdict = Verdict::Keep(KeepReason::NoRemoval(why)),
        }
    }
    let (removals, mut edges) = (own_count..input.graph.vertices().len(), Vec::new());
    let added = going.iter().map(|it| add_notifications(input, *it, &removals, around, &mut edges)).collect();
    if !going.is_empty() {
        let own_resources = input.graph.vertices()[..own_count].iter().map(|vertex| &vertex.resource);
        file_readers::add_removals(own_resources, &input.relations[own_count..], input.host);
        edges.extend(reverse_order(&going));
        edges.extend(order_beside_new(input, &going, around));
        for (number, remnant) in &going {
            let awaited = remnant.waits_for.iter().filter_map(|id| input.graph.number(&id.0));
            edges.extend(awaited.map(|awaited| Edge::dependency(awaited, *number, false)));
        }
        edges.iter_mut().for_each(|edge| edge.automatic = true);
        input.graph.finish(&edges).expect("the graph had no cycle, and these edges are optional");
    }
    added
}

fn add_vertex(input: &mut PruneInput<'_>, mut id: Id, built: BuiltResource) -> usize {
    while input.graph.number(&id).is_some() {
        id.name = format!("{} (old)", id.name).into();
    }
    let noop = input.options.noop || input.switch.is_some_and(|switch| switch.is_noop);
    let mut vertex = Vertex::new(id, built.resource, Meta { noop, ..Meta::default() });
    vertex.gates = gates_of(&vertex, &built.relations, input.host);
    input.relations.push(built.relations);
    input.graph.add(vertex).expect("its id is free")
}

fn is_unit(remnant: &Remnant) -> bool {
    matches!(remnant.entry.object.evidence, Evidence::Unit(_))
}

/// Each removal comes before that of all that its thing has needed.
fn reverse_order(going: &[(usize, &Remnant)]) -> Vec<Edge> {
    let (mut by_resource, mut by_path) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<&Path, _>::new());
    for (number, remnant) in going {
        by_resource
            .entry(&remnant.entry.resource)
            .or_default()
            .push((*number, remnant.entry.object.evidence.account()));
        by_path.extend(remnant.entry.object.path().map(|path| (path, *number)));
    }
    let (mut edges, mut weak) = (Vec::new(), Vec::new());
    for (number, remnant) in going {
        let above = remnant.entry.object.file().into_iter().flat_map(Path::ancestors);
        let container = above.filter_map(|path| by_path.get(path)).find(|other| *other != number);
        edges.extend(container.map(|container| Edge::dependency(*number, *container, false)));
        for (needed, account) in remnant.entry.after.iter().filter_map(|id| by_resource.get(id)).flatten() {
            // No failure keeps an access open.
            weak.push(Edge { order_only: account.is_some(), ..Edge::order(*number, *needed) });
        }
    }
    // `ExecStop` may need any file.
    for (unit, _) in going.iter().filter(|(_, remnant)| is_unit(remnant)) {
        weak.extend(by_path.values().map(|file| Edge::order(*unit, *file)));
    }
    [edges, weak].concat()
}

fn order_beside_new(input: &mut PruneInput<'_>, going: &[(usize, &Remnant)], around: &Surroundings) -> Vec<Edge> {
    let (mut edges, mut by_kind) = (Vec::new(), BTreeMap::<&Kind, (Vec<usize>, Vec<_>)>::new());
    for (number, remnant) in going {
        let Entry { object, resource, .. } = &remnant.entry;
        if object.evidence == Evidence::CheckOnly {
            // Only their checks can tell whether one of them wants the same thing in another spelling.
            let same_kind = input.graph.vertices()[..going[0].0].iter().enumerate();
            let same_kind = same_kind.filter(|(_, vertex)| vertex.id.kind == resource.0.kind);
            edges.extend(same_kind.map(|(other, _)| Edge::order(*number, other)));
            continue;
        } else if remnant.entry.departure(remnant.graph).is_some_and(|it| it.confirmation.is_some()) {
            continue;
        } else if object.evidence.account().is_none() && !is_sudo_rule(object) {
            by_kind.entry(&resource.0.kind).or_default().1.push((*number, is_unit(remnant)));
            continue;
        }
        // An access waits only for what may succeed it, so that a mistake elsewhere does not keep it open.
        let files = around.new_sudo_files.iter().filter(|_| is_sudo_rule(object));
        let heirs = around
            .heirs
            .iter()
            .filter(|(account, _)| object.evidence.account().is_none_or(|own| own == account))
            .map(|(_, id)| id);
        let successors = around.new_ways_in.iter().chain(heirs).chain(files).chain(around.new.get(&resource.0));
        let successors =
            successors.filter_map(|id| input.graph.number(id)).filter(|it| !input.relations[*it].tears_down());
        edges.extend(successors.map(|new| Edge::dependency(new, *number, false)));
    }
    for id in &around.new {
        let number = input.graph.number(id).filter(|number| !input.relations[*number].tears_down());
        by_kind.entry(&id.kind).or_default().0.extend(number);
    }
    for (kind, (mut new, old)) in by_kind {
        if new.len() * old.len() > DIRECT_EDGES_MAX && !old.iter().any(|(_, is_unit)| *is_unit) {
            let built = (noop::INFO.build)(&mut Params::default(), &BuildContext::new(input.host, ""));
            let id = Id::new(noop::INFO.name, &format!("each new {kind}"));
            let junction = add_vertex(input, id, built.expect("a junction needs no parameter"));
            edges.extend(
                std::mem::replace(&mut new, vec![junction]).iter().map(|it| Edge::dependency(*it, junction, false)),
            );
        }
        for (old, is_unit) in old {
            // Two daemons would collide. Anything else stays until its successor is there.
            edges.extend(new.iter().map(|new| {
                if is_unit { Edge::dependency(old, *new, false) } else { Edge::dependency(*new, old, false) }
            }));
            // The old one runs until the new one has all that it needs.
            let needs =
                input.graph.edges().iter().take_while(|_| is_unit).filter(|it| !it.order_only && new.contains(&it.to));
            edges.extend(needs.map(|edge| Edge::dependency(edge.from, old, false)));
        }
    }
    for (number, remnant) in going {
        // The two must not run at once. Only the removal notifies, so it goes first unless that closes a cycle.
        let other = remnant.covered_by().and_then(|id| input.graph.number(&id.0));
        edges.extend(other.into_iter().flat_map(|other| [Edge::order(*number, other), Edge::order(other, *number)]));
    }
    edges
}
