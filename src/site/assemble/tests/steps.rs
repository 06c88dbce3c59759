//! A graph that follows the exports step by step equals one that is assembled from nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use mgmt_host::HostServices;
use mgmt_resources::KINDS;
use proptest::prelude::*;
use serde_json::json;

use super::contradictions::{any_export, collecting_everything, export, known, options};
use super::fake::host;
use crate::assemble::{AssembledGraph, KnownExports, parse_and_assemble};

/// A host that follows exports as an agent does.
struct Follower {
    text: String,
    host: Arc<HostServices>,
    entries: BTreeMap<String, String>,
    assembled: AssembledGraph,
}

impl Follower {
    fn new(text: &str, entries: impl IntoIterator<Item = (String, String)>) -> Self {
        let (text, entries) = (text.to_owned(), entries.into_iter().collect());
        let mut follower = Self { text, host: host(), entries, assembled: AssembledGraph::default() };
        follower.assembled = follower.assemble();
        follower
    }

    fn known(&self) -> KnownExports {
        known(&Vec::from_iter(self.entries.clone()))
    }

    fn assemble(&self) -> AssembledGraph {
        parse_and_assemble(self.text.as_bytes(), &options(), &self.known(), KINDS, &self.host)
    }

    /// Sets exports, or removes them for an empty value, and compares the result. Returns how many resources were
    /// replaced; `None` if the graph was assembled again.
    fn step(&mut self, changes: impl IntoIterator<Item = (String, String)>) -> Option<usize> {
        self.entries.extend(changes);
        self.entries.retain(|_, value| !value.is_empty());
        let (fresh, now) = (self.assemble(), self.known());
        let (graph, collection) =
            (self.assembled.graph.as_mut().unwrap(), std::mem::take(&mut self.assembled.collection));
        let Some((collection, resources)) = collection.follow(graph, &now, &options(), &self.host) else {
            self.assembled = fresh;
            return None;
        };
        let count = resources.len();
        resources.into_iter().for_each(|(number, resource)| drop(graph.set_resource(number, resource)));
        let wanted = fresh.graph.unwrap();
        assert_eq!((graph.vertices().len(), graph.edges()), (wanted.vertices().len(), wanted.edges()));
        for (vertex, wanted) in graph.vertices().iter().zip(wanted.vertices()) {
            assert!(vertex.equals(wanted), "{vertex:?}\n{wanted:?}");
        }
        let exchange = &self.assembled.exchange;
        assert_eq!((&exchange.collected, &exchange.skipped), (&fresh.exchange.collected, &fresh.exchange.skipped));
        self.assembled.collection = collection;
        Some(count)
    }
}

fn file(host: &str, name: &str, content: &str) -> (String, String) {
    export(host, "file", name, &json!({"path": format!("/p/{name}"), "content": content, "state": "exists"}))
}

fn line(host: &str, starts: &str, end: &str) -> (String, String) {
    export(host, "line", "key", &json!({"path": "/p/keys", "starts": starts, "line": format!("{starts}{end}")}))
}

#[test]
fn exports_for_other_hosts_change_nothing() {
    let text = "collect: [{kind: file, pattern: /srv/, name: 'web-*', hosts: ['a*', own]}]";
    let mut follower = Follower::new(text, [file("a1", "web-0", "")]);
    for (host, name) in [("a1", "db-2"), ("b1", "web-1"), ("own", "web-1")] {
        for change in [file(host, name, "1"), file(host, name, "2"), (file(host, name, "").0, String::new())] {
            assert_eq!(follower.step([change]), Some(0), "{host} {name}");
        }
    }
    assert_eq!(follower.step([file("a1", "web-1", "new")]), None);
    assert_eq!(follower.step([("k/key".into(), "an expression may read it".into())]), None);
    let now = KnownExports { unconfirmed: true, ..follower.known() };
    let AssembledGraph { graph, collection, .. } = follower.assembled;
    assert!(collection.follow(&graph.unwrap(), &now, &options(), &follower.host).is_none(), "a purge has to wait");
}

#[test]
fn new_contents_replace_one_resource_unless_they_contradict_another() {
    let exports = [file("b", "one", "1"), file("c", "two", "1"), line("b", "b ", "1"), line("c", "c ", "1")];
    let mut follower = Follower::new(&collecting_everything(), exports);
    assert_eq!(follower.step([file("b", "one", "2")]), Some(1));
    assert_eq!(follower.step([line("b", "b ", "2"), line("c", "d ", "2")]), Some(2));
    assert_eq!(follower.step([line("b", "c ", "3")]), Some(1), "c has given up this line");
    assert_eq!(follower.step([line("b", "d ", "3")]), None);
    assert_eq!(follower.assembled.exchange.skipped.len(), 1);
    assert_eq!(follower.step([file("c", "two", "2")]), Some(1), "another path is not disputed");
    assert_eq!(follower.step([line("b", "b ", "3")]), None);
    assert_eq!(follower.assembled.exchange.skipped, []);
}

/// Few keys with few values, so that most steps change an export, and many of them contradict another one.
fn any_change() -> impl Strategy<Value = (String, String)> {
    let pick = |words: &'static [&'static str]| prop::sample::select(words);
    let (hosts, values) = (|| pick(&["h0", "h1", "h2"]), || pick(&["1", "2"]));
    let setting = |(host, key, value): (&str, &str, &str)| {
        export(host, "ini", "key", &json!({"path": "/p/keys", "key": key, "value": value}))
    };
    prop_oneof![
        1 => any_export(),
        1 => (hosts(), pick(&["file/keys", "file/one", "line/key", "ini/key"]))
            .prop_map(|(host, name)| (format!("x/{host}/{name}"), String::new())),
        1 => (hosts(), pick(&["a = 1\n", "b 1\nc 1\n"])).prop_map(|(host, content)| file(host, "keys", content)),
        3 => (hosts(), values()).prop_map(|(host, value)| file(host, if host == "h2" { "two" } else { "one" }, value)),
        8 => (hosts(), pick(&["a ", "b ", "c ", "d ", "b 1"]), values()).prop_map(|(host, a, b)| line(host, a, b)),
        2 => (hosts(), pick(&["a", "e"]), values()).prop_map(setting),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn each_step_gives_the_graph_of_a_new_assembly(
        steps in prop::collection::vec(prop::collection::vec(any_change(), 1..3), 30),
    ) {
        let mut follower = Follower::new(&collecting_everything(), []);
        steps.into_iter().for_each(|changes| _ = follower.step(changes));
    }
}
