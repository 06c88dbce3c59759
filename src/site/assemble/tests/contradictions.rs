//! What other hosts export or announce never keeps the local graph from loading, and never fights with it.

use mgmt_resources::KINDS;
use mgmt_resources::kind::{ParamType, ResourceRelations};
use mgmt_store::{ExportView, Key, Revision, ValueBytes};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::fake::host;
use crate::assemble::{AssembleOptions, AssembledGraph, KnownExports, parse_and_assemble};

const LOCAL: &str = "
resources:
  file:
  - {name: whole, path: /p/whole, content: \"a\\n\"}
  - {name: gone, path: /p/gone/, state: absent, recurse: true}
  line:
  - {name: port, path: /p/edited, starts: 'port ', line: port 1}
  ini:
  - {name: size, path: /p/edited, key: size, value: 1}
  svc:
  - {name: a, state: running}
  user:
  - {name: a, homedir: /p/homes/a}
";

pub(super) fn known(entries: &[(String, String)]) -> KnownExports {
    let entries = entries.iter().map(|(key, value)| (Key::parse(key).unwrap(), ValueBytes::from(value.as_bytes())));
    let kinds = KINDS.iter().map(|info| info.name).chain(["k/", "m/", Key::PEERS]).map(str::to_owned).collect();
    KnownExports { view: ExportView::from_entries(Revision(1), kinds, entries), ..KnownExports::default() }
}

pub(super) fn options() -> AssembleOptions {
    let mut options = AssembleOptions { hostname: "own".into(), directory: "/p".into(), ..AssembleOptions::default() };
    options.site.follows_mesh = true;
    options
}

fn assemble(text: &str, entries: &[(String, String)]) -> AssembledGraph {
    parse_and_assemble(text.as_bytes(), &options(), &known(entries), KINDS, &host())
}

pub(super) fn export(host: &str, kind: &str, name: &str, params: &Value) -> (String, String) {
    (format!("x/{host}/{kind}/{name}"), json!({"v": 1, "params": params}).to_string())
}

pub(super) fn collecting_everything() -> String {
    let shared = KINDS.iter().filter(|info| info.traits.sharing != mgmt_resources::traits::Sharing::Never);
    let items: String = shared.map(|info| format!("- {{kind: {}, hosts: ['*']}}\n", info.name)).collect();
    format!("{LOCAL}collect:\n{items}")
}

/// Compares each pair, without any index.
fn would_fight(one: &ResourceRelations, other: &ResourceRelations) -> bool {
    let written = one.writes.as_ref().and_then(|writes| writes.0.read()).or(one.removes_path().then(Vec::new));
    let edit_of_owned = other.edited_file.as_ref().filter(|file| one.owns.as_ref() == Some(&file.path));
    let same_file = one.edits.as_ref().zip(other.edits.as_ref()).filter(|(one, other)| one.path == other.path);
    (one.owns.is_some() && one.owns == other.owns)
        || (one.exclusive_name.is_some() && one.exclusive_name == other.exclusive_name)
        || one.keeps.iter().any(|own| other.keeps.iter().any(|it| it.property == own.property && it.value != own.value))
        || written.zip(edit_of_owned).is_some_and(|(contents, file)| file.part.edit(&contents).is_some())
        || same_file.is_some_and(|(one, other)| one.contradicted_line(other).is_some())
}

#[test]
fn an_export_that_contradicts_an_earlier_resource_is_skipped() {
    let line = |path: &str, line: &str| json!({"path": path, "starts": "vip ", "line": line});
    let exports = [
        export("b", "line", "vip", &line("/p/hosts", "vip b")),
        export("c", "line", "vip", &line("/p/hosts", "vip c")),
        export("d", "line", "vip", &line("/p/hosts", "vip b")),
        export("e", "line", "whole", &line("/p/whole", "vip e")),
        export("f", "line", "port", &json!({"path": "/p/edited", "line": "port 2"})),
        export("g", "line", "size", &json!({"path": "/p/edited", "match": "^size", "state": "absent"})),
        export("h", "file", "edited", &json!({"path": "/p/edited", "content": "x", "state": "exists"})),
        export("i", "file", "below", &json!({"path": "/p/gone/x", "content": "x", "state": "exists"})),
        export("j", "file", "homes", &json!({"path": "/p/homes", "state": "absent"})),
    ];
    let assembled = assemble(&collecting_everything(), &exports);
    assert!(assembled.graph.is_some(), "{}", assembled.problems);
    let skipped: String = assembled.exchange.skipped.iter().map(|it| format!("{}: {}\n", it.host, it.reason)).collect();
    expect_test::expect![[r#"
        c: it contradicts line[vip@b]: each would undo the change of the other in /p/hosts
        e: file[whole] manages all of /p/whole
        f: it contradicts line[port]: each would undo the change of the other in /p/edited
        g: it contradicts ini[size]: each would undo the change of the other in /p/edited
        h: it would undo the change of line[port] in /p/edited
        i: file[gone] manages all of /p/gone
        j: it would remove the home directory of user[a]
    "#]]
    .assert_eq(&skipped);
    assert_eq!(Vec::from_iter(assembled.exchange.collected.iter().map(|it| &it.host)), ["b", "d"]);
}

#[test]
fn an_export_brings_acls_capabilities_labels_and_parents_only_with_allow() {
    let file = json!({"path": "/x/f", "content": "a", "state": "exists", "acl": ["u:a:rw"], "default_acl": [],
        "capabilities": ["cap_setuid"], "selinux": "bin_t", "parents": true});
    for (allow, dropped) in [
        ("owner, setuid", "acl capabilities default_acl parents selinux"),
        ("acl, parents", "capabilities default_acl selinux"),
    ] {
        let graph = format!("collect: [{{kind: file, pattern: /p/, hosts: [b], allow: [{allow}]}}]");
        let assembled = assemble(&graph, &[export("b", "file", "f", &file)]);
        let dropped = Vec::from_iter(dropped.split(' ').map(|field| format!("{field} is not allowed")));
        assert_eq!(assembled.exchange.collected[0].dropped_parameters, dropped);
    }
}

#[test]
fn values_of_other_hosts_that_contradict_the_graph_wait() {
    let collect = "collect: [{key: x, as: x}]\n";
    for resource in [
        "file: [{name: made, path: /p/whole, content: '{{ x }}'}, {name: whole, path: /p/whole, content: a}]",
        "file: [{path: /p/whole, content: '{{ x }}'}, {path: /p/whole, content: a}]",
        "line: [{name: made, path: /p/whole, line: '{{ x }}'}]\n  file: [{path: /p/whole, content: a}]",
        "file: [{when: x == 'b', path: /p/b, content: b, after: ['noop[none]']}, {path: /p/whole, content: a}]",
    ] {
        let assembled = assemble(&format!("{collect}resources:\n  {resource}\n"), &[("k/x".into(), "b".into())]);
        assert!(assembled.graph.is_some(), "{resource}: {}", assembled.problems);
        assert!(!assembled.problems.shown().is_empty(), "{resource}");
        let contents = |relations: &ResourceRelations| relations.writes.as_ref()?.0.read();
        let at_path = assembled.relations.iter().filter(|it| it.owns == Some("/p/whole".into()) || it.edits.is_some());
        assert_eq!(Vec::from_iter(at_path.map(contents)), [Some(b"a".to_vec())], "{resource}");
    }
}

/// An export of any kind, with values that are likely to meet those of others.
pub(super) fn any_export() -> impl Strategy<Value = (String, String)> {
    let paths = ["/p/whole", "/p/edited", "/p/gone/x", "/p/homes", "/p/new", "/p/whole/x"];
    let words = ["a", "b", "port ", "port 2", "size", "^p", "absent", "exists", "stopped", "running"];
    let kinds = KINDS.iter().chain(KINDS.iter().filter(|info| ["file", "line"].contains(&info.name)).cycle().take(16));
    (prop::sample::select(kinds.collect::<Vec<_>>()), 0..4usize, 0..2usize, any::<[u8; 8]>()).prop_map(
        move |(info, host, name, dice)| {
            let dice = dice.map(usize::from);
            let mut params = serde_json::Map::new();
            let usual = ["path", "line", "content", "state", "starts"]
                .map(|name| info.fields.iter().find(|it| it.name == name));
            let rare = info.fields.get(dice[7] % (2 * info.fields.len() + 1));
            for (field, die) in usual.into_iter().chain([rare]).zip(dice).filter_map(|(field, die)| Some((field?, die)))
            {
                let value = match (field.name, field.param_type) {
                    ("path", _) => json!(paths[die % paths.len()]),
                    ("state" | "starts" | "content", _) if die >= 128 => continue,
                    (_, ParamType::Bool) => json!(die % 2 == 0),
                    _ => json!(words[die % words.len()]),
                };
                params.insert(field.name.to_owned(), value);
            }
            export(&format!("h{host}"), info.name, words[name], &params.into())
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn whatever_others_export_the_local_resources_stay_and_nothing_fights(
        exports in prop::collection::vec(any_export(), 0..40),
    ) {
        let text = collecting_everything();
        let (alone, assembled) = (assemble(&text, &[]), assemble(&text, &exports));
        prop_assert!(assembled.graph.is_some(), "{}", assembled.problems);
        let (own, all) = (alone.graph.unwrap(), assembled.graph.unwrap());
        for (own, kept) in own.vertices().iter().zip(all.vertices()) {
            prop_assert!(own.id == kept.id && own.resource.equals(&*kept.resource), "{}", own.id);
        }
        for (number, one) in assembled.relations.iter().enumerate() {
            for (earlier, other) in assembled.relations[..number].iter().enumerate() {
                let ids = [number, earlier].map(|number| &all.vertices()[number].id);
                prop_assert!(!would_fight(one, other) && !would_fight(other, one), "{ids:?}");
            }
        }
    }
}
