//! The graph: vertices, and directed edges that order them. [`Graph::finish`] checks that there is no cycle.
//!
//! Only this module uses petgraph. Vertices are numbered in the order they were added.

pub mod diff;
pub mod later_packages;
pub mod meta;
pub mod upcoming_packages;

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use foldhash::HashMap;
use petgraph::acyclic::Acyclic;
use petgraph::graph::{DiGraph, NodeIndex};
use petgraph::visit::EdgeRef as _;

use crate::dyn_resource::AnyResource;
use crate::failed_repairs::DeclarationDigest;
use crate::gate::{GatedResource, Gates};
use crate::id::Id;

use meta::Meta;

/// One resource of the graph.
#[derive(Debug, Clone)]
pub struct Vertex {
    /// Kind and name.
    pub id: Id,
    /// The desired state.
    pub resource: AnyResource,
    /// How the engine treats it.
    pub meta: Meta,
    pub gates: Gates,
    pub declaration: DeclarationDigest,
}

impl Vertex {
    /// A vertex without gates.
    pub fn new(id: Id, resource: AnyResource, meta: Meta) -> Self {
        Self { id, resource, meta, gates: Gates::default(), declaration: DeclarationDigest::default() }
    }

    pub fn gated(&self) -> GatedResource {
        GatedResource { id: self.id.clone(), resource: self.resource.clone(), gates: self.gates.clone() }
    }

    /// Whether both are equal in everything that matters to a running engine. Such a vertex continues with a new graph.
    pub fn equals(&self, other: &Self) -> bool {
        self.id == other.id
            && self.meta == other.meta
            && self.resource.equals(&*other.resource)
            && self.gates.declared().eq(other.gates.declared())
    }

    /// Whether it only holds the place of a resource that cannot run.
    pub fn is_stand_in(&self) -> bool {
        self.resource.traits().placeholder_reason.is_some()
    }

    /// Whether a refresh reaches its own notify edges, although it changes nothing.
    pub fn passes_refresh(&self) -> bool {
        self.meta.pass_refresh || self.resource.traits().passes_refresh
    }
}

/// An edge: `from` runs before `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Edge {
    /// Number of the vertex that runs first.
    pub from: usize,
    /// Number of the vertex that waits for it.
    pub to: usize,
    /// A change of `from` refreshes `to`.
    pub notify: bool,
    /// Added by mgmt, not written by the user.
    pub automatic: bool,
    /// `to` only stands later: it also runs when `from` has failed or is blocked. Never with `notify`.
    pub order_only: bool,
    /// Only an [ordered list](OrderedLists) makes `to` wait. Selecting `to` does not select `from`, and `to` does not
    /// wait to repair drift.
    pub in_list: bool,
}

/// The parts of a graph that run one after the other, like the roles of a playbook. Edges order the parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OrderedLists {
    /// The vertices that mark the end of a part. They depend on its members, and the next part depends on them.
    pub checkpoints: BTreeSet<usize>,
    /// The vertices whose refresh waits for the end of a list, each with the list's last checkpoint.
    pub handlers: BTreeMap<usize, usize>,
    /// The vertices that copy a source. A new graph may come with new sources, so they wait like new vertices.
    pub copiers: BTreeSet<usize>,
}

impl Edge {
    /// A dependency that the user has written.
    pub const fn dependency(from: usize, to: usize, notify: bool) -> Self {
        Self { from, to, notify, automatic: false, order_only: false, in_list: false }
    }

    /// An order without a dependency.
    pub const fn order(from: usize, to: usize) -> Self {
        Self { order_only: true, ..Self::dependency(from, to, false) }
    }
}

/// A dependency cycle: each vertex runs before the next, and the last before the first.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("dependency cycle: {}", .vertices.iter().chain(.vertices.first()).map(|n| .names[*n].to_string()).collect::<Vec<_>>().join(" → "))]
pub struct Cycle {
    /// Numbers of the vertices, in order, starting at the lowest.
    pub vertices: Vec<usize>,
    names: Vec<Id>,
}

/// A graph of resources.
#[derive(Debug, Clone, Default)]
pub struct Graph {
    name: String,
    vertices: Vec<Vertex>,
    numbers: HashMap<Id, usize>,
    edges: Vec<Edge>,
    pairs: HashMap<(usize, usize), usize>,
    late_notifications: Vec<Edge>,
    lists: OrderedLists,
}

impl Graph {
    /// Creates an empty graph.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Makes room for this many more vertices.
    pub fn reserve(&mut self, count: usize) {
        self.vertices.reserve_exact(count);
        self.numbers.reserve(count);
    }

    /// Adds a vertex and returns its number.
    ///
    /// # Errors
    /// If the id is taken, returns the number of the vertex that has it.
    pub fn add(&mut self, vertex: Vertex) -> Result<usize, usize> {
        let number = self.vertices.len();
        match self.numbers.entry(vertex.id.clone()) {
            Entry::Occupied(existing) => Err(*existing.get()),
            Entry::Vacant(vacant) => {
                vacant.insert(number);
                self.vertices.push(vertex);
                Ok(number)
            }
        }
    }

    /// Puts another version of a vertex in its place, and returns the earlier one.
    ///
    /// # Panics
    /// If it has another id.
    pub fn set_vertex(&mut self, number: usize, vertex: Vertex) -> Vertex {
        assert_eq!(self.vertices[number].id, vertex.id, "a vertex keeps its id");
        std::mem::replace(&mut self.vertices[number], vertex)
    }

    pub fn set_gates(&mut self, number: usize, gates: Gates) {
        self.vertices[number].gates = gates;
    }

    /// Makes `from` run before `to`. Repeated edges are merged: the result notifies if any of them does.
    ///
    /// # Panics
    /// If a number does not belong to a vertex of this graph.
    pub fn connect(&mut self, from: usize, to: usize, notify: bool) {
        self.insert_edge(Edge::dependency(from, to, notify));
    }

    /// Adds an edge. A dependency replaces a mere order between the same vertices.
    ///
    /// # Panics
    /// If an end does not belong to a vertex of this graph.
    pub fn insert_edge(&mut self, edge: Edge) {
        assert!(
            edge.from < self.vertices.len() && edge.to < self.vertices.len(),
            "both ends of an edge are vertices of its graph"
        );
        match self.pairs.entry((edge.from, edge.to)) {
            Entry::Occupied(existing) => {
                let existing = &mut self.edges[*existing.get()];
                if existing.order_only && !edge.order_only {
                    *existing = edge;
                } else if existing.order_only == edge.order_only {
                    existing.notify |= edge.notify;
                    existing.automatic &= edge.automatic;
                    existing.in_list &= edge.in_list;
                }
            }
            Entry::Vacant(vacant) => {
                vacant.insert(self.edges.len());
                self.edges.push(edge);
            }
        }
    }

    /// Removes and returns the edges that order vertices.
    pub fn take_edges(&mut self) -> Vec<Edge> {
        self.pairs.clear();
        std::mem::take(&mut self.edges)
    }

    /// Lets a change of `from` refresh `to`, without ordering the two: `to` may run first. The refresh follows when all
    /// late notifiers of `to` are OK.
    pub fn notify_late(&mut self, from: usize, to: usize) {
        self.late_notifications.push(Edge::dependency(from, to, true));
    }

    pub fn set_lists(&mut self, lists: OrderedLists) {
        self.lists = lists;
    }

    pub const fn lists(&self) -> &OrderedLists {
        &self.lists
    }

    /// The number of the vertex with this id.
    pub fn number(&self, id: &Id) -> Option<usize> {
        self.numbers.get(id).copied()
    }

    /// All vertices, by number.
    pub fn vertices(&self) -> &[Vertex] {
        &self.vertices
    }

    /// The edges that order vertices, in the order they were added.
    pub fn edges(&self) -> &[Edge] {
        &self.edges
    }

    /// See [`notify_late`](Self::notify_late).
    pub fn late_notifications(&self) -> &[Edge] {
        &self.late_notifications
    }

    /// The edges and the late notifications. Together they may form cycles.
    pub fn all_edges(&self) -> impl Iterator<Item = &Edge> {
        self.edges.iter().chain(&self.late_notifications)
    }

    /// The vertices in topological order. Where several could be next, the one with the lowest number is. Vertices on
    /// or behind a cycle are left out.
    pub fn order(&self) -> Vec<usize> {
        self.order_by(|number| number)
    }

    /// The same, where the vertex with the lowest `rank` is next.
    pub fn order_by(&self, rank: impl Fn(usize) -> usize) -> Vec<usize> {
        let mut predecessors = vec![0_usize; self.vertices.len()];
        let mut successors = vec![Vec::new(); self.vertices.len()];
        for edge in &self.edges {
            predecessors[edge.to] += 1;
            successors[edge.from].push(edge.to);
        }
        let without_predecessors = predecessors.iter().enumerate().filter(|(_, predecessors)| **predecessors == 0);
        let mut ready: BinaryHeap<_> =
            without_predecessors.map(|(number, _)| Reverse((rank(number), number))).collect();
        let mut order = Vec::with_capacity(self.vertices.len());
        while let Some(Reverse((_, number))) = ready.pop() {
            order.push(number);
            for next in &successors[number] {
                predecessors[*next] -= 1;
                if predecessors[*next] == 0 {
                    ready.push(Reverse((rank(*next), *next)));
                }
            }
        }
        order
    }

    /// Checks that there is no cycle, then adds the optional edges in their order. An optional edge that would close a
    /// cycle is left out and returned, because it must not keep the graph from running.
    ///
    /// # Errors
    /// Returns one cycle among the edges that the graph already had.
    pub fn finish(&mut self, optional_edges: &[Edge]) -> Result<Vec<Edge>, Cycle> {
        if self.edges.is_empty() && optional_edges.is_empty() {
            return Ok(Vec::new());
        }
        let mut digraph = DiGraph::<(), (), u32>::with_capacity(self.vertices.len(), self.edges.len());
        for _ in &self.vertices {
            digraph.add_node(());
        }
        for edge in &self.edges {
            digraph.add_edge(node_index(edge.from), node_index(edge.to), ());
        }
        if optional_edges.is_empty() {
            return match petgraph::algo::toposort(&digraph, None) {
                Ok(_) => Ok(Vec::new()),
                Err(_) => Err(self.find_cycle(&digraph)),
            };
        }
        let mut acyclic = match Acyclic::try_from_graph(digraph) {
            Ok(acyclic) => acyclic,
            Err(_) => {
                let mut digraph = DiGraph::<(), (), u32>::new();
                for _ in &self.vertices {
                    digraph.add_node(());
                }
                for edge in &self.edges {
                    digraph.add_edge(node_index(edge.from), node_index(edge.to), ());
                }
                return Err(self.find_cycle(&digraph));
            }
        };
        let mut left_out = Vec::new();
        for edge in optional_edges {
            let exists = self.pairs.contains_key(&(edge.from, edge.to));
            if exists
                || (edge.from != edge.to
                    && acyclic.try_add_edge(node_index(edge.from), node_index(edge.to), ()).is_ok())
            {
                self.insert_edge(*edge);
            } else {
                left_out.push(*edge);
            }
        }
        Ok(left_out)
    }

    /// Finds one cycle in a graph that has at least one.
    fn find_cycle(&self, digraph: &DiGraph<(), (), u32>) -> Cycle {
        let component = petgraph::algo::tarjan_scc(digraph)
            .into_iter()
            .filter(|component| component.len() > 1 || digraph.find_edge(component[0], component[0]).is_some())
            .min_by_key(|component| component.iter().min().copied())
            .expect("toposort found a cycle, so some component is strongly connected");
        // A breadth-first search from the lowest vertex of the component back to itself finds a shortest cycle.
        let start = *component.iter().min().expect("a component is not empty");
        let members: std::collections::BTreeSet<_> = component.into_iter().collect();
        let mut predecessors: HashMap<NodeIndex<u32>, NodeIndex<u32>> = HashMap::default();
        let mut queue = std::collections::VecDeque::from([start]);
        let mut end = None;
        while let Some(vertex) = queue.pop_front() {
            let mut successors: Vec<_> = digraph
                .edges(vertex)
                .map(|edge| edge.target())
                .filter(|successor| members.contains(successor))
                .collect();
            successors.sort_unstable();
            if successors.contains(&start) {
                end = Some(vertex);
                break;
            }
            for successor in successors {
                if successor != start && !predecessors.contains_key(&successor) {
                    predecessors.insert(successor, vertex);
                    queue.push_back(successor);
                }
            }
        }
        let mut vertex = end.expect("every vertex of a strongly connected component lies on a cycle");
        let mut vertices = vec![vertex.index()];
        while let Some(previous) = predecessors.get(&vertex) {
            vertex = *previous;
            vertices.push(vertex.index());
        }
        vertices.reverse();
        Cycle { vertices, names: self.vertices.iter().map(|vertex| vertex.id.clone()).collect() }
    }
}

fn node_index(number: usize) -> NodeIndex<u32> {
    NodeIndex::new(number)
}
