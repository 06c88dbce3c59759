//! A graph that follows the exports step by step equals one that is assembled from nothing.

use proptest::prelude::*;
use serde_json::json;

use super::contradictions::{any_export, collecting_everything, export};
use super::follower::Follower;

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
    follower.is_unconfirmed = true;
    assert_eq!(follower.step([]), None, "a purge has to wait");
}

#[test]
fn an_added_export_keeps_the_built_resources_of_the_others() {
    let mut follower = Follower::new("collect: [{kind: line, hosts: ['*']}]", [line("b", "b ", "1")]);
    let before = follower.graph().vertices()[0].resource.clone();
    assert_eq!(follower.step([line("a", "a ", "1")]), None);
    assert!(std::sync::Arc::ptr_eq(&before, &follower.graph().vertices()[1].resource));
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

#[test]
fn few_or_many_new_lines_are_compared_with_the_kept_ones() {
    for count in [1, 40] {
        let lines =
            |group: &'static str| (0..count).map(move |n| line(&format!("{group}{n}"), &format!("{n} "), group));
        let mut follower = Follower::new("collect: [{kind: line, hosts: ['*']}]", lines("m"));
        for (group, skipped) in [("z", count), ("a", 2 * count)] {
            follower.step(lines(group));
            assert_eq!(follower.assembled.exchange.skipped.len(), skipped);
        }
    }
}

/// Few keys with few values, so that most steps change an export, and many of them contradict another one.
pub(super) fn any_change() -> impl Strategy<Value = (String, String)> {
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
        1 => hosts().prop_map(|host| line(host, "s ", "1")).prop_map(|(key, text)| (key, text.replacen('{', r#"{"sensitive":true,"#, 1))),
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
