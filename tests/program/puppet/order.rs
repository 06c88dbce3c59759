//! Relations, containers, refreshes, and the order of the manifest.

use serde_json::json;

use super::catalogs::TestCatalog;
use crate::site::assert_has;

#[test]
fn a_notified_class_refreshes_its_members_and_a_change_in_it_refreshes_subscribers() {
    let mut catalog = TestCatalog::new();
    let waiting = || json!({"refreshonly": true});
    catalog.class("Last", json!({"subscribe": "Class[outer]"})).logger("last", waiting());
    catalog.class("Outer", json!({})).logger("outer", waiting()).logger("second", waiting());
    catalog.class("Inner", json!({})).logger("inner", waiting()).contain("Class[Outer]", "Class[Inner]");
    catalog.class("Quiet", json!({"require": "File[config]"})).logger("quiet", waiting());
    catalog.class("Empty", json!({"notify": "Class[Quiet]"}));
    catalog.class("Config", json!({"notify": ["Class[::Outer]", "Class[Empty]"]}));
    catalog.add("File", "config", json!({"path": "@/config", "content": "1"}));
    catalog.add("File", "@/other", json!({"content": "1"})).add("File", "@/third", json!({"content": "1"}));
    let plan = catalog.mgmt("plan web1.json").out;
    assert_has(&plan, &["~ exec[inner]", "~ exec[outer]"]);
    catalog.apply();
    assert_eq!(catalog.read("log"), "outer\nsecond\ninner\nlast\n");
    catalog.apply();
    assert_eq!(catalog.read("log").lines().count(), 4, "nothing has changed");
}

#[test]
fn a_failure_holds_back_only_what_depends_on_it() {
    let mut catalog = TestCatalog::new();
    catalog.logger("first", json!({})).add("Exec", "broken", json!({"command": "exit 7"}));
    catalog.logger("dependent", json!({"require": "Exec[broken]"})).add("File", "@/file", json!({"content": "x"}));
    catalog.class("Other", json!({})).add("Exec", "cat @/file >>@/log", json!({}));
    let output = catalog.mgmt("apply web1.json");
    assert_eq!((catalog.read("log"), output.code), ("first\nx".to_owned(), 1), "{output:?}");
    assert_has(&output.out, &["1 failed, 1 blocked", "(/code/manifests/site.pp:3, in Class[main])"]);
}

#[test]
fn a_command_keeps_its_place_unless_a_relation_says_otherwise() {
    let mut catalog = TestCatalog::new();
    catalog.add("Exec", "sleep 0.2; mkdir @/d", json!({"creates": "@/d"}));
    catalog.add("File", "@/d/inside", json!({"content": "x"}));
    catalog.logger("third", json!({"require": "Anchor[end]"})).logger("one", json!({})).logger("two", json!({}));
    catalog.add("Anchor", "end", json!({"require": "Exec[two]"}));
    assert_has(&catalog.mgmt("plan web1.json").out, &["/d/inside]: unknown, because exec[sleep"]);
    catalog.apply();
    assert_eq!((catalog.read("log"), catalog.read("d/inside")), ("one\ntwo\nthird\n".to_owned(), "x".to_owned()));
}

#[test]
#[ignore = "slow: .ci/run"]
fn ten_thousand_files_in_fifty_classes_have_fewer_than_twenty_thousand_edges() {
    let mut catalog = TestCatalog::new();
    catalog.add("File", "@/d", json!({"ensure": "directory", "before": "Class[C0]"}));
    for class in 0..50 {
        let relation = if class == 0 { json!({}) } else { json!({"require": format!("Class[C{}]", class - 1)}) };
        catalog.class(&format!("C{class}"), relation);
        for file in 0..200 {
            catalog.add("File", &format!("@/d/{class}-{file}"), json!({"content": "x"}));
        }
    }
    let report: serde_json::Value = serde_json::from_str(&catalog.mgmt("validate --json web1.json").out).unwrap();
    let edges = report["files"][0]["edges"].as_u64().unwrap();
    assert!((19_000..20_000).contains(&edges), "{report}");
}

#[test]
fn graph_files_have_the_same_means() {
    let catalog = TestCatalog::new();
    let graph = "resources:
  exec:
  - {name: later, cmd: echo later >>log, shell: sh, order_after: ['exec[broken]'], notify: ['noop[open]', 'noop[closed]']}
  - {name: broken, cmd: 'sleep 0.2; echo broken >>log; exit 1', shell: sh}
  - {name: reached, cmd: echo reached >>log, shell: sh, refreshonly: true}
  - {name: unreached, cmd: echo unreached >>log, shell: sh, refreshonly: true}
  noop:
  - {name: open, pass: true, notify: ['exec[reached]']}
  - {name: closed, notify: ['exec[unreached]']}
";
    catalog.directory.write("graph.yaml", graph);
    let output = catalog.directory.mgmt(["apply", "graph.yaml"]);
    assert_eq!(catalog.read("log"), "broken\nlater\nreached\n", "{output:?}");
}
