//! Automatic edges: from a resource that provides something to the resources that need it.

pub(super) mod linked_paths;
mod shipped;
pub(super) mod teardown;

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use foldhash::{HashMap, HashMapExt as _};
use mgmt_base::diagnostic::{GraphProblem, GraphProblems};
use mgmt_engine::graph::{Edge, Graph};
use mgmt_resources::kind::{DependencyKey, PackageStep, ResourceRelations};

use crate::assemble::automatic::shipped::{ancestors, parent};
use crate::assemble::model::VertexTable;

use shipped::ShippingPackages;

/// Something that a resource can provide. Paths are compared as bytes, because splitting them would dominate the cost.
#[derive(PartialEq, Eq, Hash)]
enum ProvidedKey<'a> {
    Path(&'a [u8]),
    PackageStep(PackageStep),
    Unit(&'a str),
    User(&'a str),
    Group(&'a str),
    OwnGroup(&'a str),
    Precedes(&'a Path),
    Leaves(&'a str),
    Named(&'a str),
}

impl<'a> ProvidedKey<'a> {
    fn path(path: &'a Path) -> Self {
        Self::Path(path.as_os_str().as_bytes())
    }

    /// The lookup key of a dependency; `None` if the provider is not found by an equal key.
    fn of_dependency(dependency: &'a DependencyKey) -> Option<Self> {
        Some(match dependency {
            DependencyKey::Path(path) | DependencyKey::DirectoryOf(path) => Self::path(path),
            DependencyKey::PackageStep(step) => Self::PackageStep(*step),
            DependencyKey::Unit(name) => Self::Unit(name),
            DependencyKey::User(name) => Self::User(name),
            DependencyKey::Group(name) => Self::Group(name),
            DependencyKey::OwnGroup(name) => Self::OwnGroup(name),
            DependencyKey::Precedes(path) => Self::Precedes(path),
            DependencyKey::MemberRemoval(name) => Self::Leaves(name),
            DependencyKey::Named(name) => Self::Named(name),
            DependencyKey::NearestParent(_) | DependencyKey::ChildrenOf(_) | DependencyKey::PackageOf(_) => {
                return None;
            }
        })
    }
}

/// Vertex numbers by what they provide.
type Providers<'a> = HashMap<ProvidedKey<'a>, Vec<usize>>;

/// The automatic edges of a graph.
#[derive(Default)]
pub(super) struct AutomaticEdges {
    pub(super) forward: Vec<Edge>,
    /// Those between removals. They give way to every other order, without a warning.
    pub(super) reversed: Vec<Edge>,
    /// Those from a side effect of a resource. They give way to all others, without a warning.
    pub(super) weak: Vec<Edge>,
}

/// Finds the edges. Their order depends only on the order of the vertices.
pub(super) fn find_automatic_edges(graph: &Graph, relations: &[ResourceRelations]) -> AutomaticEdges {
    let participants: Vec<(usize, &ResourceRelations)> =
        relations.iter().enumerate().filter(|(number, _)| graph.vertices()[*number].meta.autoedge).collect();
    let mut providers: Providers<'_> = HashMap::with_capacity(relations.len());
    for (number, relations) in &participants {
        for key in relations.provides.iter().filter_map(ProvidedKey::of_dependency) {
            providers.entry(key).or_default().push(*number);
        }
    }
    add_named(graph, &participants, &mut providers);
    let providers_inside = providers_by_directory(&participants);
    let shipping_packages = ShippingPackages::index(&participants);
    let reversed = teardown::find_reversed_edges(&participants);
    let reversed_pairs: foldhash::HashSet<_> = reversed.iter().map(|edge| (edge.from, edge.to)).collect();
    let mut edges = Vec::new();
    // These come last, so that they are left out of a cycle: a source may need something of one package.
    let mut between_steps = Vec::new();
    let mut packages = Vec::new();
    let tree_of = |number: usize| relations[number].copied_tree.as_deref();
    for (number, relations) in &participants {
        let comes_first = |provider: &usize| provider != number && !reversed_pairs.contains(&(*number, *provider));
        for dependency in &relations.wants {
            let found = match dependency {
                DependencyKey::ChildrenOf(path) => providers_inside.get(path.as_os_str().as_bytes()),
                DependencyKey::NearestParent(path) => ancestors(path.as_os_str().as_bytes())
                    .filter_map(|ancestor| providers.get(&ProvidedKey::Path(ancestor)))
                    .find(|found| found.iter().any(comes_first)),
                dependency => ProvidedKey::of_dependency(dependency).and_then(|key| providers.get(&key)),
            };
            packages.clear();
            shipping_packages.add_packages_for(dependency, &mut packages);
            let found = found.into_iter().flatten().chain(&packages).filter(|provider| comes_first(provider));
            let is_shared = matches!(dependency, DependencyKey::DirectoryOf(_));
            let is_later_tree =
                |from: usize| tree_of(*number).zip(tree_of(from)).is_some_and(|(own, it)| own.precedes(it));
            let found = found.filter(|from| !(is_shared && is_later_tree(**from)));
            let order_only = *dependency == DependencyKey::PackageStep(PackageStep::Lists);
            let list =
                if matches!(dependency, DependencyKey::PackageStep(_)) { &mut between_steps } else { &mut edges };
            list.extend(found.map(|from| Edge {
                automatic: true,
                order_only: order_only || (is_shared && tree_of(*from).is_some()),
                ..Edge::dependency(*from, *number, false)
            }));
        }
    }
    between_steps.sort_by_key(|edge| edge.order_only);
    edges.append(&mut between_steps);
    AutomaticEdges { forward: edges, reversed, weak: find_weak_edges(&participants, &providers) }
}

/// The edges from a user to what needs the user's own group, and from a resource to the files that it precedes.
fn find_weak_edges<'a>(participants: &[(usize, &'a ResourceRelations)], providers: &Providers<'a>) -> Vec<Edge> {
    let has_preceded_files = providers.keys().any(|key| matches!(key, ProvidedKey::Precedes(_)));
    let mut edges = Vec::new();
    for (number, relations) in participants {
        let groups = relations.wants.iter().filter_map(|key| match key {
            DependencyKey::Group(name) if !providers.contains_key(&ProvidedKey::Group(name)) => {
                Some(ProvidedKey::OwnGroup(name))
            }
            _ => None,
        });
        let files = relations.written_paths().filter(|_| has_preceded_files).map(ProvidedKey::Precedes);
        let found = groups.chain(files).filter_map(|key| providers.get(&key)).flatten().filter(|from| *from != number);
        edges.extend(found.map(|from| Edge { automatic: true, ..Edge::dependency(*from, *number, false) }));
    }
    edges
}

/// Adds the vertices whose kind, id or exclusive name is wanted.
fn add_named<'a>(graph: &Graph, participants: &[(usize, &'a ResourceRelations)], providers: &mut Providers<'a>) {
    let wants = participants.iter().flat_map(|(_, relations)| &relations.wants);
    let wanted: foldhash::HashSet<&str> =
        wants.filter_map(|key| if let DependencyKey::Named(name) = key { Some(&**name) } else { None }).collect();
    for (number, relations) in participants.iter().filter(|_| !wanted.is_empty()) {
        let id = &graph.vertices()[*number].id;
        for name in [id.kind.as_str(), &id.to_string()].into_iter().chain(relations.exclusive_name.as_deref()) {
            if let Some(name) = wanted.get(name) {
                providers.entry(ProvidedKey::Named(name)).or_default().push(*number);
            }
        }
    }
}

/// Vertices that provide something directly inside a directory, by that directory. Empty if no resource needs this.
fn providers_by_directory<'a>(participants: &[(usize, &'a ResourceRelations)]) -> HashMap<&'a [u8], Vec<usize>> {
    let needs_children =
        |relations: &ResourceRelations| relations.wants.iter().any(|key| matches!(key, DependencyKey::ChildrenOf(_)));
    let mut providers: HashMap<&[u8], Vec<usize>> = HashMap::new();
    if !participants.iter().any(|(_, relations)| needs_children(relations)) {
        return providers;
    }
    for (number, relations) in participants {
        for key in &relations.provides {
            if let DependencyKey::Path(path) = key
                && let Some(directory) = parent(path.as_os_str().as_bytes())
            {
                providers.entry(directory).or_default().push(*number);
            }
        }
    }
    providers
}

/// Drops the automatic edges whose reverse follows from written dependencies. Their author has chosen that order.
fn without_overruled(graph: &Graph, mut left_out: Vec<Edge>) -> Vec<Edge> {
    /// Each search may visit the whole graph.
    const SEARCHES_MAX: usize = 1000;
    if left_out.is_empty() {
        return left_out;
    }
    let mut successors = vec![Vec::new(); graph.vertices().len()];
    let written = graph.edges().iter().filter(|edge| !edge.automatic && !edge.order_only);
    written.for_each(|edge| successors[edge.from].push(edge.to));
    let mut searches = 0..SEARCHES_MAX;
    left_out.retain(|edge| {
        let is_overruled = edge.automatic
            && (successors[edge.to].contains(&edge.from)
                || (searches.next().is_some() && reachable(&successors, [edge.to])[edge.from]));
        !is_overruled
    });
    left_out
}

/// For each vertex, whether a path leads to it from one of these.
pub(super) fn reachable(successors: &[Vec<usize>], from: impl IntoIterator<Item = usize>) -> Vec<bool> {
    let (mut is_after, mut unvisited) = (vec![false; successors.len()], Vec::from_iter(from));
    while let Some(vertex) = unvisited.pop() {
        unvisited.extend(successors[vertex].iter().filter(|next| !std::mem::replace(&mut is_after[**next], true)));
    }
    is_after
}

/// Reports the edges that were left out because they would have closed a cycle.
pub(super) fn report_left_out(
    graph: &Graph,
    vertices: &VertexTable,
    mut left_out: Vec<Edge>,
    is_first_format: bool,
    problems: &mut GraphProblems,
) {
    let is_teardown = |edge: &Edge| [edge.from, edge.to].iter().all(|end| vertices.relations[*end].tears_down());
    left_out.retain(|edge| !((edge.automatic || edge.notify) && is_teardown(edge)));
    let left_out = if is_first_format { left_out } else { without_overruled(graph, left_out) };
    // A package that a source needs comes before the refresh of the lists, and makes its own if it has to.
    let is_from_lists = |edge: &Edge| {
        edge.automatic
            && vertices.relations[edge.from].provides.contains(&DependencyKey::PackageStep(PackageStep::Lists))
    };
    // One resource may need another one for two reasons.
    let left_out: std::collections::BTreeSet<_> =
        left_out.iter().filter(|edge| !is_from_lists(edge)).map(|edge| (edge.from, edge.to)).collect();
    for (from, to) in left_out {
        let id = |number: usize| &graph.vertices()[number].id;
        let message = format!("does not wait for {}: that would create a dependency cycle", id(from));
        problems.push(GraphProblem::warning(vertices.locations[to], id(to).to_string(), message));
    }
}

#[cfg(test)]
mod tests {
    use crate::assemble::automatic::shipped::ancestors;

    #[test]
    fn ancestors_end_at_the_root() {
        let shown = |path: &str| ancestors(path.as_bytes()).map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ");
        assert_eq!(shown("/a/bc/d"), "/a/bc /a /");
        assert_eq!(shown("/a"), "/");
        assert_eq!(shown("/"), "");
    }
}
