//! Removes the vertices that only connect others, wherever that takes no more edges, and the refreshes that reach nothing.

use std::collections::{BTreeMap, BTreeSet};

use crate::puppet::catalog::item::ResourceFate;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VertexRole {
    Item { is_refreshable: bool },
    Relay { passes_refresh: bool },
}

impl VertexRole {
    pub(super) fn of(fate: &ResourceFate) -> Self {
        match fate {
            ResourceFate::Item(item) => Self::Item { is_refreshable: item.is_refreshable },
            ResourceFate::Relay { passes_refresh } => Self::Relay { passes_refresh: *passes_refresh },
            ResourceFate::NotChosen | ResourceFate::Foreign(_) => Self::Relay { passes_refresh: false },
        }
    }
}

pub(super) struct RelayGraph {
    roles: Vec<VertexRole>,
    /// For each vertex: its successors, and whether it notifies them.
    after: Vec<BTreeMap<usize, bool>>,
    before: Vec<BTreeSet<usize>>,
    /// Vertices that other edges touch, and whether one of those notifies.
    kept: BTreeMap<usize, bool>,
}

impl RelayGraph {
    pub(super) fn new(roles: Vec<VertexRole>) -> Self {
        let (after, before) = (vec![BTreeMap::new(); roles.len()], vec![BTreeSet::new(); roles.len()]);
        Self { roles, after, before, kept: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, from: usize, to: usize, notify: bool) {
        *self.after[from].entry(to).or_default() |= notify;
        self.before[to].insert(from);
    }

    pub(super) fn keep(&mut self, vertex: usize, notify: bool) {
        *self.kept.entry(vertex).or_default() |= notify;
    }

    pub(super) fn is_item(&self, vertex: usize) -> bool {
        matches!(self.roles[vertex], VertexRole::Item { .. })
    }

    fn may_pass(&self, vertex: usize) -> bool {
        self.roles[vertex] == VertexRole::Relay { passes_refresh: true }
    }

    pub(super) fn is_needed(&self, vertex: usize) -> bool {
        !self.after[vertex].is_empty() || !self.before[vertex].is_empty() || self.kept.contains_key(&vertex)
    }

    pub(super) fn passes_refresh(&self, vertex: usize) -> bool {
        self.may_pass(vertex)
            && (self.kept.get(&vertex) == Some(&true) || self.after[vertex].values().any(|notify| *notify))
    }

    pub(super) fn edges(&self) -> impl Iterator<Item = (usize, usize, bool)> + '_ {
        self.after
            .iter()
            .enumerate()
            .flat_map(|(from, after)| after.iter().map(move |(to, notify)| (from, *to, *notify)))
    }

    /// The vertices that are no mere passage and that a change of these would refresh, each with one such source.
    pub(super) fn refreshed_by(&self, sources: impl Iterator<Item = usize>) -> BTreeMap<usize, usize> {
        let (mut unvisited, mut reached): (Vec<_>, _) =
            (sources.map(|source| (source, source)).collect(), BTreeMap::new());
        while let Some((vertex, source)) = unvisited.pop() {
            for (to, _) in self.after[vertex].iter().filter(|(_, notify)| **notify) {
                if reached.insert(*to, source).is_none() && self.may_pass(*to) {
                    unvisited.push((*to, source));
                }
            }
        }
        reached.retain(|vertex, _| !self.may_pass(*vertex));
        reached
    }

    /// A graph with a cycle stays as it is, so that the message names all of the cycle.
    pub(super) fn simplify(&mut self) {
        let Some(order) = self.topological_order() else { return };
        self.drop_needless_refreshes(&order);
        let mut unvisited: Vec<_> = order.into_iter().filter(|vertex| !self.is_item(*vertex)).collect();
        while let Some(vertex) = unvisited.pop() {
            let (inward, outward) = (self.before[vertex].len(), self.after[vertex].len());
            // A relay with many edges stays: it has a name, and its edges would only move.
            let is_small = inward.min(outward) == 0 || inward * outward < inward + outward && inward + outward <= 4;
            if inward + outward > 0 && is_small && !self.is_item(vertex) && !self.kept.contains_key(&vertex) {
                unvisited.extend(self.before[vertex].iter().chain(self.after[vertex].keys()));
                self.bypass(vertex);
            }
        }
    }

    fn bypass(&mut self, vertex: usize) {
        let (before, after) = (std::mem::take(&mut self.before[vertex]), std::mem::take(&mut self.after[vertex]));
        for to in after.keys() {
            self.before[*to].remove(&vertex);
        }
        for from in before {
            let is_notified = self.after[from].remove(&vertex) == Some(true);
            after.iter().for_each(|(to, notify)| self.add(from, *to, is_notified && *notify));
        }
    }

    fn topological_order(&self) -> Option<Vec<usize>> {
        let mut waiting: Vec<_> = self.before.iter().map(BTreeSet::len).collect();
        let mut order: Vec<_> = (0..waiting.len()).filter(|vertex| waiting[*vertex] == 0).collect();
        let mut done = 0;
        while let Some(vertex) = order.get(done).copied() {
            for to in self.after[vertex].keys() {
                waiting[*to] -= 1;
                order.extend((waiting[*to] == 0).then_some(*to));
            }
            done += 1;
        }
        (order.len() == waiting.len()).then_some(order)
    }

    /// An edge notifies only if something can raise the refresh, and something acts on it.
    fn drop_needless_refreshes(&mut self, order: &[usize]) {
        let mut raises = vec![false; self.roles.len()];
        for vertex in order.iter().copied() {
            let is_notified = self.before[vertex].iter().any(|from| raises[*from] && self.after[*from][&vertex]);
            raises[vertex] = self.is_item(vertex)
                || (self.may_pass(vertex) && (is_notified || self.kept.get(&vertex) == Some(&true)));
        }
        let mut acts = vec![false; self.roles.len()];
        for vertex in order.iter().rev().copied() {
            self.after[vertex].iter_mut().for_each(|(to, notify)| *notify &= raises[vertex] && acts[*to]);
            acts[vertex] =
                self.roles[vertex] == VertexRole::Item { is_refreshable: true } || self.passes_refresh(vertex);
        }
    }
}
