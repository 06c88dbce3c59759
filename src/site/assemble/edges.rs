//! Explicit edges: items of `edges`, and the keys `after`, `order_after` and `notify` of resources.

pub(super) mod environments;
pub(super) mod modules;
pub(super) mod ordered_lists;
pub(super) mod translated;
mod written_order;

use std::collections::{BTreeMap, HashMap, HashSet};

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, PROBLEMS_SHOWN_MAX, SourceLocation, closest_word};
use mgmt_engine::graph::{Cycle, Edge, Graph};
use mgmt_engine::id::Id;
use mgmt_engine::resource::CheckEffect;
use mgmt_resources::traits::Subject;

use crate::assemble::automatic::teardown::is_leftover_notification;
use crate::assemble::collect::CollectItem;
use crate::assemble::convert;
use crate::assemble::kinds::KindTable;
use crate::assemble::model::{MissingVertex, ORDER_AFTER, RequestedEdge, VertexTable};
use crate::assemble::options::AssembleOptions;
use crate::assemble::unknown_keys::KeyOwner;
use crate::document::{YamlNode, YamlPair, YamlValue};

use modules::ModuleEdges;

/// The positions of a graph's edges in the file, and the edges that may be left out.
pub(super) struct EdgeLocations {
    locations: HashMap<(usize, usize), SourceLocation>,
    /// The notifications that can do nothing: for each place, who sends and who gets one.
    idle_notifications: BTreeMap<SourceLocation, (String, Id)>,
    /// Edges that involve collected resources. They are dropped if they would close a cycle.
    pub(super) optional: Vec<Edge>,
    /// Edges that only order. Every dependency, also an automatic one, counts more.
    pub(super) order: Vec<Edge>,
    /// Notifications of stopped units by removed files. They count least.
    pub(super) leftover: Vec<Edge>,
    pub(super) modules: ModuleEdges,
}

/// What one end of an edge refers to.
enum EdgeEnd {
    /// A vertex that the file declares.
    Own(usize),
    /// The collected vertices with this name. There may be none yet.
    Collected(Vec<usize>),
}

impl EdgeEnd {
    fn vertices(&self) -> &[usize] {
        match self {
            Self::Own(number) => std::slice::from_ref(number),
            Self::Collected(numbers) => numbers,
        }
    }
}

/// Adds the edges that resources declare, and the listed ones, to the graph.
pub(super) fn add_edges(
    graph: &mut Graph,
    listed_edges: Vec<RequestedEdge>,
    vertices: &VertexTable,
    problems: &mut GraphProblems,
) -> EdgeLocations {
    let (mut locations, mut optional, mut order) = (HashMap::new(), Vec::new(), Vec::new());
    let (mut idle_notifications, mut leftover, mut modules) = (BTreeMap::new(), Vec::new(), ModuleEdges::default());
    let module_places = &vertices.gaps.module_order_places;
    // Recognizes the generated edges from the end of one module to the next module.
    let list_ends: HashSet<_> =
        vertices.gaps.ordered_lists.iter().flat_map(|list| list.ends.iter().map(|end| (list.place, end))).collect();
    for edge in &expand_groups(vertices.edges.iter().chain(&listed_edges), &vertices.groups) {
        let ends = [("from", &edge.from), ("to", &edge.to)]
            .map(|(side, id)| resolve_end(graph, (vertices, &vertices.items), edge, side, id, problems));
        let [Some(from), Some(to)] = &ends else { continue };
        if edge.from == edge.to || matches!((from, to), (EdgeEnd::Own(from), EdgeEnd::Own(to)) if from == to) {
            problems.push(GraphProblem::error(
                edge.location,
                &edge.subject,
                format!("{} would wait for itself", edge.to),
            ));
            continue;
        }
        for (from_number, to_number) in from.vertices().iter().flat_map(|f| to.vertices().iter().map(move |t| (*f, *t)))
        {
            locations.entry((from_number, to_number)).or_insert(edge.location);
            if edge.key == Some(ORDER_AFTER) {
                order.extend((from_number != to_number).then(|| Edge::order(from_number, to_number)));
            } else if edge.notify
                && is_leftover_notification(&vertices.relations[from_number], &vertices.relations[to_number])
            {
                leftover.push(Edge::dependency(from_number, to_number, true));
            } else if matches!((from, to), (EdgeEnd::Own(_), EdgeEnd::Own(_))) {
                let in_list = list_ends.contains(&(edge.location, &edge.from));
                graph.insert_edge(Edge { in_list, ..Edge::dependency(from_number, to_number, edge.notify) });
                if !edge.notify && !module_places.is_empty() {
                    let is_generated = edge.key.is_none() && module_places.contains(&edge.location);
                    if is_generated { &mut modules.generated } else { &mut modules.written }
                        .insert((from_number, to_number));
                }
                if edge.notify && !uses_notification(graph, vertices, to_number) {
                    idle_notifications.entry(edge.location).or_insert_with(|| (edge.subject.clone(), edge.to.clone()));
                }
                if edge.notify && vertices.relations[from_number].ticks && vertices.relations[to_number].needs_refresh {
                    let message =
                        format!("a timer tick does not send a refresh, so {} never runs {}", edge.from, edge.to);
                    let hint = "remove `refreshonly`: the command then runs at the start and at each tick; \
                                or use a `cron`, which does not run at the start";
                    problems.push(GraphProblem::warning(edge.location, &edge.subject, message).hint(hint.to_owned()));
                }
            } else if from_number != to_number {
                optional.push(Edge::dependency(from_number, to_number, edge.notify));
            }
        }
    }
    EdgeLocations { locations, idle_notifications, optional, order, leftover, modules }
}

fn uses_notification(graph: &Graph, vertices: &VertexTable, number: usize) -> bool {
    let (vertex, relations) = (&graph.vertices()[number], &vertices.relations[number]);
    let traits = vertex.resource.traits();
    let acts = relations.traits.is_refreshable || relations.needs_refresh || traits.planned_refresh.is_some();
    // The check that a notification asks for may run a command, or come before its time.
    let check_matters = traits.check_effect != CheckEffect::Compares
        || vertex.meta.poll.is_some()
        || vertices.timetables.contains_key(&number);
    acts || check_matters
        || relations.traits.subject == Subject::Junction
        || vertex.passes_refresh()
        || traits.placeholder_reason.is_some()
}

/// Checks that the resources exist that edges of resources for other hosts name.
pub(super) fn check_edges_elsewhere(
    graph: &Graph,
    vertices: &VertexTable,
    items: &[CollectItem],
    problems: &mut GraphProblems,
) {
    // Other hosts may get such resources from items that are not expanded here.
    if vertices.gaps.collects_elsewhere || !vertices.gaps.unused_modules.is_empty() {
        return;
    }
    for edge in &expand_groups(vertices.edges_elsewhere.iter(), &vertices.groups) {
        for (side, id) in [("from", &edge.from), ("to", &edge.to)] {
            resolve_end(graph, (vertices, items), edge, side, id, problems);
        }
    }
}

/// Replaces each edge of a declaration with several names by edges of its members.
fn expand_groups<'e>(
    edges: impl Iterator<Item = &'e RequestedEdge>,
    groups: &HashMap<Id, Vec<Id>>,
) -> Vec<RequestedEdge> {
    if groups.is_empty() {
        return edges.cloned().collect();
    }
    let members = |id: &Id| groups.get(id).cloned().unwrap_or_else(|| vec![id.clone()]);
    let mut expanded = Vec::new();
    for edge in edges {
        for from in members(&edge.from) {
            for to in members(&edge.to) {
                expanded.push(RequestedEdge { from: from.clone(), to, ..edge.clone() });
            }
        }
    }
    expanded
}

/// Resolves one end of an edge. Returns `None` if there is no vertex, and reports that if it is an error.
fn resolve_end(
    graph: &Graph,
    (vertices, items): (&VertexTable, &[CollectItem]),
    edge: &RequestedEdge,
    side: &str,
    id: &Id,
    problems: &mut GraphProblems,
) -> Option<EdgeEnd> {
    let own_count = graph.vertices().len() - vertices.exchange.collected.len();
    match graph.number(id) {
        Some(number) if number < own_count => return Some(EdgeEnd::Own(number)),
        Some(number) => return Some(EdgeEnd::Collected(vec![number])),
        None => {}
    }
    if let Some(number) = vertices.other_names.get(id) {
        return Some(EdgeEnd::Own(*number));
    }
    // A waiting declaration may make it later. A `noop` stands for a whole module.
    let may_make = |number: &usize| {
        graph.vertices()[*number].id.kind == id.kind || vertices.relations[*number].traits.subject == Subject::Junction
    };
    let placeholders: Vec<_> = vertices.placeholders.iter().copied().filter(may_make).collect();
    let side = edge.key.unwrap_or(side);
    // The name alone, without the exporting host.
    let exported_name = id.name.rsplit_once('@').map_or(&*id.name, |(exported_name, _)| exported_name);
    let is_collectable = |name: &str| items.iter().any(|item| item.kind == id.kind && item.matches_name(name));
    let message = match vertices.missing.get(id) {
        // Resources of other hosts do not matter here, and broken ones have already been reported.
        Some(MissingVertex::OtherHost | MissingVertex::Invalid) => return None,
        _ if is_collectable(&id.name) || is_collectable(exported_name) => {
            return Some(EdgeEnd::Collected(vertices.collected.get(id).cloned().unwrap_or_default()));
        }
        Some(MissingVertex::Exported) => format!("{side}: {id} is exported, not run here"),
        None if vertices.gaps.has_errors
            || vertices.gaps.unused_modules.iter().any(|prefix| id.name.starts_with(prefix)) =>
        {
            return None;
        }
        None if !placeholders.is_empty() => return Some(EdgeEnd::Collected(placeholders)),
        None => format!("{side}: there is no {id}"),
    };
    let has_excerpt = problems.source(edge.location).is_some_and(|source| source.text.is_some());
    // A suggestion compares with every vertex, so it is made only for problems that are shown.
    let suggestion = (problems.errors() < PROBLEMS_SHOWN_MAX).then(|| suggest_name(graph, id)).flatten();
    problems.push(GraphProblem::error(edge.location, &edge.subject, message).hint(suggestion.or_else(|| {
        has_excerpt.then(|| "declare it, or remove the edge; `mgmt expand FILE` shows all names".to_owned())
    })));
    None
}

fn suggest_name(graph: &Graph, id: &Id) -> Option<String> {
    let names = graph.vertices().iter().filter(|vertex| vertex.id.kind == id.kind).map(|vertex| &*vertex.id.name);
    let in_module = names.clone().find(|name| !name.starts_with('/') && name.ends_with(&format!("/{}", id.name)));
    in_module.or_else(|| closest_word(&id.name, names)).map(|name| format!("did you mean {}[{name}]?", id.kind))
}

/// The items of `edges`.
#[derive(Default)]
pub(super) struct ListedEdges {
    pub(super) edges: Vec<RequestedEdge>,
    /// Resources at the end of an edge that is not understood, and the reason. They must not be applied.
    pub(super) rejected_ends: Vec<(Id, String)>,
}

impl ListedEdges {
    pub(super) fn append(&mut self, more: Self) {
        self.edges.extend(more.edges);
        self.rejected_ends.extend(more.rejected_ends);
    }
}

/// Reads `edges`.
pub(super) fn read_edges(
    list: Option<YamlNode<'_>>,
    options: &AssembleOptions,
    problems: &mut GraphProblems,
) -> ListedEdges {
    let mut listed = ListedEdges::default();
    let Some(list) = list else { return listed };
    let YamlValue::List(items) = list.value() else {
        let message = format!("edges: expected a list, found {}", list.type_name());
        problems.push(GraphProblem::error(list.place(), "", message));
        return listed;
    };
    for item in items {
        let mut rejections = Vec::new();
        if let Some(edge) = read_edge(item, options, &mut rejections, problems) {
            listed.rejected_ends.extend(rejections.into_iter().map(|reason| (edge.to.clone(), reason)));
            listed.edges.push(edge);
        }
    }
    listed
}

/// The owner of an unknown key in an edge. `notes` are known keys without an effect.
fn key_owner<'a>(subject: &'a str, known: &'a [&'a str], options: &AssembleOptions) -> KeyOwner<'a> {
    KeyOwner {
        subject,
        known,
        notes: &["name"],
        place: " in an edge",
        consequence: "the dependent resource is not applied",
        strict: options.strict,
    }
}

fn read_edge(
    item: YamlNode<'_>,
    options: &AssembleOptions,
    rejections: &mut Vec<String>,
    problems: &mut GraphProblems,
) -> Option<RequestedEdge> {
    let YamlValue::Map(pairs) = item.value() else {
        problems.push(GraphProblem::error(item.place(), "edge", format!("expected a map, found {}", item.type_name())));
        return None;
    };
    let name = pairs.clone().find(|pair| pair.key == "name" && !pair.value.is_null());
    let subject = match name.map(|pair| convert::text(pair.value)) {
        Some(Ok(name)) => format!("edge[{name}]"),
        Some(Err(_)) | None => "edge".to_owned(),
    };
    let errors_before = problems.errors();
    let (mut from, mut to, mut notify) = (None, None, false);
    for pair in pairs {
        match pair.key {
            "name" => {}
            "from" => from = read_reference(pair, &subject, options, problems),
            "to" => to = read_reference(pair, &subject, options, problems),
            "notify" if pair.value.is_null() => {}
            "notify" => match convert::boolean(pair.value) {
                Ok(value) => notify = value,
                Err(error) => problems.push(error.into_problem(&subject, "notify")),
            },
            key => {
                let owner = key_owner(&subject, &["name", "from", "to", "notify"], options);
                rejections.extend(owner.report(key, pair.location, problems));
            }
        }
    }
    match (from, to) {
        (Some(from), Some(to)) => Some(RequestedEdge { subject, key: None, location: item.place(), from, to, notify }),
        _ if problems.errors() > errors_before => None,
        (from, _) => {
            let missing = if from.is_none() { "from" } else { "to" };
            problems.push(GraphProblem::error(item.place(), subject, format!("the key '{missing}' is missing")));
            None
        }
    }
}

/// Reads `{kind: …, name: …}`.
fn read_reference(
    end: YamlPair<'_>,
    subject: &str,
    options: &AssembleOptions,
    problems: &mut GraphProblems,
) -> Option<Id> {
    let YamlValue::Map(pairs) = end.value.value() else {
        let message = format!("{}: expected a map of kind and name, found {}", end.key, end.value.type_name());
        problems.push(GraphProblem::error(end.value.place(), subject, message));
        return None;
    };
    let (mut kind, mut name) = (None, None);
    for pair in pairs {
        let field = match pair.key {
            "kind" | "res" | "type" => &mut kind,
            "name" => &mut name,
            key => {
                // A missing kind or name is an error, so that nothing depends on other keys.
                key_owner(subject, &["kind", "name"], options).report(key, pair.location, problems);
                continue;
            }
        };
        match convert::text(pair.value) {
            Ok(text) => *field = Some(text).filter(|text| !text.is_empty()),
            Err(error) => problems.push(error.into_problem(subject, format_args!("{}.{}", end.key, pair.key))),
        }
    }
    if let (Some(kind), Some(name)) = (kind, name) {
        return Some(Id::new(&KindTable::canonical(kind), name));
    }
    let message = format!("{}: a kind and a name are needed", end.key);
    problems.push(GraphProblem::error(end.value.place(), subject, message));
    None
}

impl EdgeLocations {
    pub(super) fn report_idle_notifications(&self, problems: &mut GraphProblems) {
        for (location, (subject, to)) in &self.idle_notifications {
            let message = format!("notify: {to} does not support refresh, so it is only checked again");
            let hint = "to set only the order, write `after`; to reload something, notify its `svc` or an `exec`";
            problems.push(GraphProblem::warning(*location, subject, message).hint(hint.to_owned()));
        }
    }

    /// Reports a cycle at the position of its first edge in the file.
    pub(super) fn report_cycle(&self, cycle: &Cycle, problems: &mut GraphProblems) {
        let next = cycle.vertices.iter().skip(1).chain(cycle.vertices.first());
        let edges: Vec<_> = cycle.vertices.iter().zip(next).map(|(from, to)| Edge::order(*from, *to)).collect();
        let location = edges.iter().filter_map(|edge| self.locations.get(&(edge.from, edge.to))).min();
        let hint = match edges.iter().any(|edge| self.modules.is_only_generated(edge)) {
            true => {
                "`ordered: true` or a module's `after` makes all its resources wait: remove one `after` on this path, or \
                 move the resource that needs a later module into that module"
            }
            false => "each resource has to run before the next: remove one `after` or `notify` on this path",
        };
        problems.push(GraphProblem::error(location.copied(), "", cycle.to_string()).hint(hint.to_owned()));
    }
}
