//! The choice of the packages to download ahead.

use std::sync::Arc;

use mgmt_engine::graph::Edge;
use mgmt_engine::graph::upcoming_packages::VertexProgress::{Done, Stuck, Underway, Upcoming};
use mgmt_engine::graph::upcoming_packages::{VertexProgress, upcoming_packages};
use mgmt_engine::{Graph, Id, Meta, Vertex};

use crate::schedule::Version;

/// The upcoming transactions in a chain of these vertices. The start of a name gives its traits.
fn transactions(chain: &[(&str, VertexProgress)], edge: fn(usize, usize) -> Edge) -> Vec<Vec<usize>> {
    let mut graph = Graph::new("test");
    for (number, (name, _)) in chain.iter().enumerate() {
        let resource = Arc::new(Version(0, (*name).to_owned()));
        graph.add(Vertex::new(Id::new("test", name), resource, Meta::default())).expect("the names differ");
        if number > 0 {
            graph.insert_edge(edge(number - 1, number));
        }
    }
    upcoming_packages(&graph, &Vec::from_iter(chain.iter().map(|(_, progress)| *progress)))
}

fn dependency(from: usize, to: usize) -> Edge {
    Edge::dependency(from, to, false)
}

fn list_order(from: usize, to: usize) -> Edge {
    Edge { in_list: true, ..dependency(from, to) }
}

#[test]
fn each_later_package_of_a_chain_is_a_transaction() {
    let chain = [("pkg1", Underway), ("pkg2", Upcoming), ("file", Upcoming), ("pkg3", Upcoming)];
    assert_eq!(transactions(&chain, dependency), [[1], [3]]);
}

#[test]
fn nothing_behind_a_stuck_resource_is_downloaded() {
    let chain = [("pkg1", Underway), ("pkg2", Upcoming), ("file", Stuck), ("pkg3", Upcoming), ("pkg4", Upcoming)];
    assert_eq!(transactions(&chain, dependency), [[1]]);
}

#[test]
fn packages_wait_for_their_sources() {
    let chain = |source| [("source", source), ("pkg1", Upcoming), ("pkg2", Upcoming)];
    assert!(transactions(&chain(Upcoming), list_order).is_empty());
    assert!(transactions(&chain(Underway), list_order).is_empty());
    assert_eq!(transactions(&chain(Done), list_order), [[1], [2]]);
}

#[test]
fn a_package_waits_for_a_command_only_if_it_depends_on_that_command() {
    let chain = [("command", Upcoming), ("pkg1", Upcoming), ("pkg2", Upcoming)];
    assert_eq!(transactions(&chain, dependency), [[2]]);
    assert_eq!(transactions(&chain, list_order), [[1], [2]]);
}
