//! Turns relations and containers into edges.
//!
//! A container gets a vertex for its start only if something comes before it, and one for its end only if something comes
//! after it. A member hangs on the nearest ones. So the edges grow with the members, and not with their square.

mod relays;

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::diagnostic::Printable;
use serde_json::Value;

use super::index::{CatalogIndex, flatten};
use super::item::{CatalogItem, CatalogProblem, ResourceFate, make_names_unique};
use super::parameters::RELATIONS;
use crate::translation::TranslatedEdge;
use relays::RelayGraph;

/// A dependency between two resources of the catalog.
#[derive(Debug, Clone, Copy)]
pub(super) struct Relation {
    from: usize,
    to: usize,
    notify: bool,
}

impl Relation {
    /// The relation of a resource with `word => other`.
    pub(super) fn new(own: usize, word: &str, other: usize) -> Self {
        let (from, to) = if matches!(word, "before" | "notify") { (own, other) } else { (other, own) };
        Self { from, to, notify: matches!(word, "notify" | "subscribe") }
    }
}

/// Resource N has the vertex 2N. For a container that is its start, and 2N + 1 is its end.
const fn start(resource: usize) -> usize {
    2 * resource
}

fn end(index: &CatalogIndex<'_>, resource: usize) -> usize {
    2 * resource + usize::from(index.is_container[resource])
}

/// The items, and the edges between them.
pub(super) fn connect(
    index: &CatalogIndex<'_>,
    fates: Vec<ResourceFate>,
    automatic: &[Relation],
    problems: &mut Vec<CatalogProblem>,
) -> (Vec<CatalogItem>, Vec<TranslatedEdge>) {
    let declared = declared_relations(index, problems);
    let mut graph = RelayGraph::new(fates.iter().flat_map(|fate| [fate, fate]).map(relays::VertexRole::of).collect());
    declared.iter().for_each(|relation| graph.add(end(index, relation.from), start(relation.to), relation.notify));
    for relation in automatic {
        graph.keep(end(index, relation.from), relation.notify);
        graph.keep(start(relation.to), relation.notify);
    }
    add_members(index, declared.iter().chain(automatic), &mut graph);
    report_lost_refreshes(index, &fates, &graph, problems);
    graph.simplify();
    let (mut items, mut numbers) = (Vec::new(), vec![usize::MAX; 2 * fates.len()]);
    for (resource, fate) in fates.into_iter().enumerate() {
        let mut own = if let ResourceFate::Item(item) = fate { Some(*item) } else { None };
        for (vertex, number) in (start(resource)..).zip(&mut numbers[start(resource)..=end(index, resource)]) {
            if let Some(item) =
                own.take().or_else(|| graph.is_needed(vertex).then(|| relay_item(index, vertex, &graph)))
            {
                *number = items.len();
                items.push(item);
            }
        }
    }
    make_names_unique(&mut items);
    let edge = |(from, to, notify), is_automatic| TranslatedEdge {
        from: numbers[from],
        to: numbers[to],
        notify,
        is_automatic,
    };
    let automatic = automatic.iter().map(|relation| (end(index, relation.from), start(relation.to), relation.notify));
    let edges: Vec<_> =
        graph.edges().map(|ends| edge(ends, false)).chain(automatic.map(|ends| edge(ends, true))).collect();
    let notifying = || edges.iter().filter(|edge| edge.notify);
    let notified: BTreeSet<_> = notifying().map(|edge| edge.to).collect();
    for edge in notifying().filter(|edge| notified.contains(&edge.from)) {
        let item = &mut items[edge.from];
        if item.is_refreshable && !item.meta.contains_key("noop") {
            item.meta.insert("pass_refresh".to_owned(), true.into());
        }
    }
    (items, edges)
}

fn declared_relations(index: &CatalogIndex<'_>, problems: &mut Vec<CatalogProblem>) -> Vec<Relation> {
    let mut relations = Vec::new();
    for (number, resource) in index.resources.iter().enumerate() {
        for (word, value) in RELATIONS.into_iter().filter_map(|word| Some((word, resource.parameters.get(word)?))) {
            for reference in flatten(value) {
                match reference.as_str().and_then(|reference| index.find(reference)) {
                    Some(other) => relations.push(Relation::new(number, word, other)),
                    None => {
                        let shown =
                            Some(reference).and_then(Value::as_str).unwrap_or("a value that is not a reference");
                        let message = format!("`{word}` refers to {}, which is not in the catalog", Printable(shown));
                        problems.push(CatalogProblem::error(index.subject(number), message));
                    }
                }
            }
        }
    }
    relations
}

/// The nearest containers above each resource that are in a set.
struct NearestContainers<'i> {
    parents: &'i [Vec<usize>],
    wanted: BTreeSet<usize>,
    known: BTreeMap<usize, Vec<usize>>,
}

impl NearestContainers<'_> {
    fn above(&mut self, resource: usize) -> Vec<usize> {
        let parents = self.parents;
        parents[resource].iter().flat_map(|parent| self.at_or_above(*parent)).collect()
    }

    fn at_or_above(&mut self, container: usize) -> Vec<usize> {
        let search = || {
            let (mut found, mut unvisited, mut seen) = (Vec::new(), vec![container], BTreeSet::new());
            while let Some(next) = unvisited.pop() {
                match (seen.insert(next), self.wanted.contains(&next)) {
                    (false, _) => {}
                    (true, true) => found.push(next),
                    (true, false) => unvisited.extend(&self.parents[next]),
                }
            }
            found
        };
        self.known.entry(container).or_insert_with(search).clone()
    }
}

fn add_members<'r>(
    index: &CatalogIndex<'_>,
    relations: impl Iterator<Item = &'r Relation> + Clone,
    graph: &mut RelayGraph,
) {
    let nearest = |ends: &mut dyn Iterator<Item = usize>| NearestContainers {
        parents: &index.parents,
        wanted: ends.filter(|resource| index.is_container[*resource]).collect(),
        known: BTreeMap::new(),
    };
    let mut starts = nearest(&mut relations.clone().map(|relation| relation.to));
    let mut ends = nearest(&mut relations.map(|relation| relation.from));
    let has_members: BTreeSet<_> = (0..index.resources.len())
        .filter(|resource| graph.is_item(start(*resource)))
        .flat_map(|resource| index.parents[resource].iter().copied())
        .collect();
    for resource in 0..index.resources.len() {
        let is_member = !index.is_container[resource];
        let (has_start, has_end) = (starts.wanted.contains(&resource), ends.wanted.contains(&resource));
        if !(is_member || has_start || has_end) {
            continue;
        }
        // Members lead from the start to the end. Without any, an edge has to, and it carries no refresh.
        let is_empty = !is_member && !has_members.contains(&resource);
        let (first, last) = (start(resource), end(index, resource));
        if is_empty && has_start && has_end {
            graph.add(first, last, false);
        }
        if is_member || has_start || is_empty {
            let (to, notify) = if is_member || has_start { (first, true) } else { (last, false) };
            starts.above(resource).into_iter().for_each(|container| graph.add(start(container), to, notify));
        }
        if is_member || has_end || is_empty {
            let (from, notify) = if is_member || has_end { (last, true) } else { (first, false) };
            ends.above(resource).into_iter().for_each(|container| graph.add(from, end(index, container), notify));
        }
    }
}

/// Warns of each chosen resource that a refresh from Puppet's part cannot reach, and the reverse.
fn report_lost_refreshes(
    index: &CatalogIndex<'_>,
    fates: &[ResourceFate],
    graph: &RelayGraph,
    problems: &mut Vec<CatalogProblem>,
) {
    let is_left = |resource: usize| matches!(fates[resource], ResourceFate::NotChosen);
    if !(0..fates.len()).any(is_left) {
        return;
    }
    let is_chosen = |resource: usize| matches!(fates[resource], ResourceFate::Item(_));
    for (sources_are_left, text) in [
        (true, "changes that Puppet makes do not refresh it"),
        (false, "is left to Puppet, so changes that mgmt makes do not refresh it"),
    ] {
        let sources = (0..fates.len())
            .filter(|resource| if sources_are_left { is_left(*resource) } else { is_chosen(*resource) });
        for (vertex, source) in graph.refreshed_by(sources.map(start)) {
            let resource = vertex / 2;
            let is_refreshable = matches!(&*index.resources[resource].type_name, "Service" | "Exec" | "Mount");
            if is_refreshable && is_left(resource) != sources_are_left {
                let message = format!("{text}, such as a change to {}", index.resources[source / 2].reference());
                problems.push(CatalogProblem::warning(index.subject(resource), message));
            }
        }
    }
}

fn relay_item(index: &CatalogIndex<'_>, vertex: usize, graph: &RelayGraph) -> CatalogItem {
    let resource = &index.resources[vertex / 2];
    let name = match &*resource.type_name {
        "Class" => resource.title.to_lowercase(),
        other => format!("{} {}", other.to_lowercase(), resource.title),
    };
    let side = [" start", " end"].get(vertex % 2).filter(|_| index.is_container[vertex / 2]);
    let mut item = CatalogItem::new("noop", &(name + side.unwrap_or(&"")));
    item.flag("pass", graph.passes_refresh(vertex));
    CatalogItem { resource: vertex / 2, ..item }
}
