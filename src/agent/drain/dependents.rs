//! Finds the `while_healthy` entries that depend on each service of a graph. Pure.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_engine::{Graph, Id};
use mgmt_resources::traits::Subject;

use crate::service::index::HostIndex;

/// An entry that depends on a service.
#[derive(Debug, Clone)]
pub(super) struct DependentEntry {
    pub(super) id: Id,
    pub(super) map: Box<str>,
    /// The service, and the resources between it and the entry. They decide whether the service is healthy.
    pub(super) path: BTreeSet<Id>,
}

#[derive(Debug, Clone)]
pub(super) struct AnnouncedService {
    pub(super) id: Id,
    pub(super) entries: Vec<DependentEntry>,
}

/// `start`, and all vertices that `next` leads to from there.
fn reachable(start: usize, next: &[Vec<usize>]) -> BTreeSet<usize> {
    let mut found = BTreeSet::from([start]);
    let mut unvisited = vec![start];
    while let Some(number) = unvisited.pop() {
        unvisited.extend(next[number].iter().filter(|other| found.insert(**other)));
    }
    found
}

/// The services by their exclusive names. The mere order of modules is no dependency.
pub(super) fn announced_services(
    graph: &Graph,
    index: &HostIndex,
    entries: &[(Id, Box<str>)],
) -> BTreeMap<String, AnnouncedService> {
    let mut services = BTreeMap::new();
    if entries.is_empty() {
        return services;
    }
    let mut successors = vec![Vec::new(); graph.vertices().len()];
    let mut predecessors = successors.clone();
    for edge in graph.edges().iter().filter(|edge| !edge.order_only && !edge.in_list) {
        successors[edge.from].push(edge.to);
        predecessors[edge.to].push(edge.from);
    }
    let id_of = |number: &usize| graph.vertices()[*number].id.clone();
    for (id, map) in entries {
        let Some(entry) = graph.number(id) else { continue };
        let mut dependencies = reachable(entry, &predecessors);
        dependencies.remove(&entry);
        for number in &dependencies {
            let resource = index.get(&graph.vertices()[*number].id).filter(|it| it.traits.subject == Subject::Unit);
            let Some(name) = resource.and_then(|it| it.object.as_deref()) else { continue };
            let path = reachable(*number, &successors).intersection(&dependencies).map(id_of).collect();
            let new = || AnnouncedService { id: id_of(number), entries: Vec::new() };
            let dependent = DependentEntry { id: id.clone(), map: map.clone(), path };
            services.entry(name.to_owned()).or_insert_with(new).entries.push(dependent);
        }
    }
    services
}
