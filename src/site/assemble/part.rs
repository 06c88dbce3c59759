//! The part of a graph that `--only` and `--except` choose.
//!
//! The assembled graph stays whole, so purges, exports and the index know all resources. Only the engine
//! and the plan get the part.

mod left_out;
mod words;

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use mgmt_base::diagnostic::{Escaped, GraphProblems};
use mgmt_base::plural::{counted, some_of};
use mgmt_engine::Id;
use mgmt_engine::graph::{Edge, Graph, OrderedLists};
use serde::{Deserialize, Serialize};

use super::expand::Expansion;
use super::model::VertexTable;
use super::options::AssembleOptions;
use words::{Choice, WordMatcher};

/// Why a vertex is in the part. Each brings along at least as much as those above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Membership {
    /// It is excepted and notified, so it only receives the refresh, for a later run.
    KeepsRefresh,
    /// Its other notifiers stay out, or one site of a web server would bring all others.
    Notified,
    /// It is chosen, or a member depends on it.
    Needed,
}

/// What a partial run says about itself, also in `--json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PartSummary {
    /// The number of resources that the run has taken.
    taken: usize,
    left_out: usize,
    /// Those that no word has chosen.
    added: Vec<String>,
}

impl fmt::Display for PartSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.taken, counted((self.taken + self.left_out) as u64, "resource"))?;
        if self.added.is_empty() {
            Ok(())
        } else {
            write!(f, "; needed or notified: {}", Escaped(&some_of(&self.added)))
        }
    }
}

/// The chosen resources, with all that they need and notify.
#[derive(Debug)]
pub struct GraphPart {
    members: HashMap<Id, Membership>,
    pub summary: PartSummary,
}

impl GraphPart {
    /// `None` for a whole run, and for a front end, which chooses by its own rules.
    pub(super) fn choose(
        graph: &Graph,
        vertices: &VertexTable,
        expansion: &Expansion,
        options: &AssembleOptions,
        problems: &mut GraphProblems,
    ) -> Option<Self> {
        if !options.is_partial() || expansion.translation.is_some() || problems.errors() > 0 {
            return None;
        }
        let choices = WordMatcher::new(graph, vertices, expansion, options, problems).choices(problems);
        let (mut members, mut taken, mut added) = (HashMap::new(), 0, Vec::new());
        for (number, membership) in find_members(graph, &choices) {
            let id = &graph.vertices()[number].id;
            members.insert(id.clone(), membership);
            taken += usize::from(membership != Membership::KeepsRefresh);
            added.extend((choices[number] == Choice::Unnamed).then(|| id.to_string()));
        }
        Some(Self { members, summary: PartSummary { taken, left_out: choices.len() - taken, added } })
    }

    /// Whether the run checks this resource.
    pub fn contains(&self, id: &Id) -> bool {
        self.members.get(id).is_some_and(|membership| *membership != Membership::KeepsRefresh)
    }

    /// The graph of the members. An order that led through other vertices stays.
    pub fn cut_from(&self, whole: &Graph) -> Graph {
        let (mut part, mut numbers) = (Graph::new(whole.name()), Vec::new());
        let OrderedLists { checkpoints, handlers, copiers } = whole.lists();
        for (number, vertex) in whole.vertices().iter().enumerate() {
            let member = match self.members.get(&vertex.id) {
                Some(Membership::KeepsRefresh) => Some(left_out::stand_in(vertex)),
                Some(Membership::Notified | Membership::Needed) => Some(vertex.clone()),
                // Refreshes wait for the end of their list in a partial run too.
                None => checkpoints.contains(&number).then(|| vertex.clone()),
            };
            numbers.push(member.map(|member| part.add(member).expect("the ids of a graph differ")));
        }
        // For each vertex: the members before it with no member in between, and whether that is a mere order.
        let mut bridges = vec![BTreeMap::new(); numbers.len()];
        let incoming = edges_by(whole, |edge| edge.to);
        for to in whole.order() {
            let mut before = BTreeMap::new();
            let mut note = |member: usize, order_only: bool| *before.entry(member).or_insert(true) &= order_only;
            for edge in &incoming[to] {
                match (numbers[edge.from], numbers[to]) {
                    (Some(from), Some(to)) => part.insert_edge(Edge { from, to, ..*edge }),
                    (Some(from), None) => note(from, edge.order_only),
                    (None, _) => {
                        bridges[edge.from].iter().for_each(|(from, weak)| note(*from, *weak || edge.order_only))
                    }
                }
            }
            match numbers[to] {
                Some(to) => before
                    .into_iter()
                    .for_each(|(from, order_only)| part.insert_edge(Edge { order_only, ..Edge::order(from, to) })),
                None => bridges[to] = before,
            }
        }
        for edge in whole.late_notifications() {
            if let (Some(from), Some(to)) = (numbers[edge.from], numbers[edge.to]) {
                part.notify_late(from, to);
            }
        }
        part.set_lists(OrderedLists {
            checkpoints: checkpoints.iter().filter_map(|number| numbers[*number]).collect(),
            handlers: handlers.iter().filter_map(|(handler, end)| numbers[*handler].zip(numbers[*end])).collect(),
            copiers: copiers.iter().filter_map(|number| numbers[*number]).collect(),
        });
        part
    }
}

fn edges_by(graph: &Graph, end: impl Fn(&Edge) -> usize) -> Vec<Vec<Edge>> {
    let mut edges = vec![Vec::new(); graph.vertices().len()];
    graph.edges().iter().for_each(|edge| edges[end(edge)].push(*edge));
    edges
}

fn find_members(graph: &Graph, choices: &[Choice]) -> BTreeMap<usize, Membership> {
    let (incoming, mut outgoing) = (edges_by(graph, |edge| edge.to), edges_by(graph, |edge| edge.from));
    graph.late_notifications().iter().for_each(|edge| outgoing[edge.from].push(*edge));
    let chosen = (0..choices.len()).filter(|number| choices[*number] == Choice::Chosen);
    let mut unvisited: Vec<_> = chosen.map(|number| (number, Membership::Needed)).collect();
    let mut members = BTreeMap::new();
    while let Some((number, membership)) = unvisited.pop() {
        if choices[number] == Choice::Excepted {
            members.extend((membership == Membership::Notified).then_some((number, Membership::KeepsRefresh)));
        } else if members.get(&number) < Some(&membership) {
            members.insert(number, membership);
            let is_needed =
                |edge: &&Edge| !edge.order_only && !edge.in_list && (!edge.notify || membership == Membership::Needed);
            unvisited.extend(incoming[number].iter().filter(is_needed).map(|edge| (edge.from, Membership::Needed)));
            unvisited
                .extend(outgoing[number].iter().filter(|edge| edge.notify).map(|edge| (edge.to, Membership::Notified)));
        }
    }
    members
}
