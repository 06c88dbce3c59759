//! Tests of the rules for graph files, one by one.

mod contradictions;
mod edges;
mod exchange;
pub(super) mod fake;
mod follower;
mod formats;
mod hostile;
mod language;
mod lines;
mod options;
mod owners;
mod steps;
mod teardown;
mod updates;

use std::num::NonZeroU32;

use expect_test::{Expect, expect};

use mgmt_engine::id::Id;

use super::*;
use crate::assemble::options::AssembleOptions;
use crate::known_exports::KnownExports;

use fake::{KINDS, host};

fn options() -> AssembleOptions {
    AssembleOptions {
        file: "g".into(),
        directory: "/nowhere".into(),
        hostname: "web1".into(),
        ..AssembleOptions::default()
    }
}

fn assemble_text(text: &str, options: &AssembleOptions) -> AssembledGraph {
    parse_and_assemble(text.as_bytes(), options, &KnownExports::default(), KINDS, &host())
}

/// Renders a graph as lines: vertices with parameters and non-default meta values, edges, then problems.
fn show(assembled: &AssembledGraph) -> String {
    let mut out = String::new();
    if let Some(graph) = &assembled.graph {
        out += &format!("graph {}\n", graph.name());
        let default_meta = mgmt_engine::graph::meta::Meta::default();
        for (number, vertex) in graph.vertices().iter().enumerate() {
            let params = format!("{:?}", vertex.resource);
            let params = params.split_once("params: {").and_then(|(_, rest)| rest.rsplit_once("}, first_dialect"));
            let params = params.map_or("", |(params, _)| params);
            out += &format!("{} at {}", vertex.id, assembled.locations[number]);
            if !params.is_empty() {
                out += &format!(" {}", params);
            }
            if vertex.meta != default_meta {
                out += &difference(&format!("{:#?}", vertex.meta), &format!("{default_meta:#?}"));
            }
            out.push('\n');
        }
        out += &edges(graph);
    }
    out + &assembled.problems.to_string()
}

/// Renders one line an edge.
fn edges(graph: &Graph) -> String {
    let id = |number: usize| &graph.vertices()[number].id;
    let line = |edge: &mgmt_engine::graph::Edge| {
        let notify = if edge.notify { " notify" } else { "" };
        let automatic = if edge.automatic { " automatic" } else { "" };
        format!("{} -> {}{notify}{automatic}\n", id(edge.from), id(edge.to))
    };
    graph.edges().iter().map(line).collect()
}

/// The lines of `one` that are not in `other`, joined into one line.
fn difference(one: &str, other: &str) -> String {
    let other: Vec<_> = other.lines().map(str::trim).collect();
    one.lines().map(str::trim).filter(|line| !other.contains(line)).fold(String::new(), |out, line| out + " " + line)
}

fn check(text: &str, expected: Expect) {
    expected.assert_eq(&show(&assemble_text(text, &options())));
}

/// Checks a file resource with these fields in a valid graph.
fn check_file(fields: &str, expected: Expect) {
    check(&format!("graph: g\nresources:\n  file:\n  - name: a\n    path: /a\n    {fields}"), expected);
}

fn check_exec(fields: &str, expected: Expect) {
    check(&format!("graph: g\nresources:\n  exec:\n  - name: a\n    {fields}"), expected);
}

#[test]
fn all_dialects_can_be_mixed() {
    check(
        "
edges:
- name: e1
  from: {type: noop, name: a}
  to: {res: FILE, name: b}
- from: {kind: file, name: b}
  to: {kind: exec, name: c}
  notify: yes
types:
  noop:
  - name: a
resources:
  File:
  - name: b
    path: /b
  exec:
  - {name: c, cmd: date}
graph: mixed
comment: hello
",
        expect![[r#"
            graph mixed
            noop[a] at 11:5
            file[b] at 14:5 "path": Text("/b")
            exec[c] at 17:5 "cmd": Text("date")
            noop[a] -> file[b]
            file[b] -> exec[c] notify
        "#]],
    );
}

#[test]
fn lists_may_be_missing_empty_or_null() {
    check(
        "graph: g",
        expect![[r#"
        graph g
    "#]],
    );
    check(
        "graph: g\nresources:\nedges: []\ncollect: ~\ntypes: {}\nhosts: []",
        expect![[r#"
            graph g
            g:6:8: hosts: in a file with `graph:`, an empty list means all hosts, and ! and & mean nothing (list the hosts, or convert the file with `mgmt import`)
        "#]],
    );
    check(
        "graph: g\nresources:\n  file:\n  noop: []\n  exec: null",
        expect![[r#"
        graph g
    "#]],
    );
}

#[test]
fn the_name_of_the_graph_is_mandatory() {
    check(
        "resources: {}",
        expect![[r#"
            graph g
        "#]],
    );
    check(
        "graph: ''",
        expect![[r#"
        g:1:8: the graph's name is empty
    "#]],
    );
    check(
        "graph:",
        expect![[r#"
        g:1:6: the graph's name is empty
    "#]],
    );
    check(
        "graph: [a]",
        expect![[r#"
        g:1:8: the graph's name must be a string, but this is a list
    "#]],
    );
    check(
        "- graph",
        expect![[r#"
            g:1:1: a graph file must be a map, but this is a list (write the resources under `resources`, by kind; mgmt cannot run Ansible playbooks: to convert one, see reference/ansible.md in the manual)
                 1 | - graph
                   | ^
        "#]],
    );
    check(
        "just text",
        expect![[r#"
            g:1:1: a graph file must be a map, but this is a string (write the resources under `resources`, by kind)
                 1 | just text
                   | ^^^^
        "#]],
    );
    check(
        "---\n",
        expect![[r#"
            g:2:1: a graph file must be a map, but this is nothing (write the resources under `resources`, by kind)
        "#]],
    );
}

#[test]
fn old_top_level_keys_warn() {
    check(
        "graph: g\nremote: x\nhostname: y",
        expect![[r#"
            graph g
            g:2:1: the legacy key 'remote' has no effect
            g:3:1: the legacy key 'hostname' has no effect
        "#]],
    );
}

#[test]
fn unknown_keys_are_reported_everywhere() {
    let text = "
graph: g
resourcs: {}
resources:
  file:
  - name: motd
    path: /etc/motd
    contents: hello
    meta:
      retries: 3
      rewatch: true
edges:
- {name: e, frm: x, from: {kind: file, name: motd, x: y}, to: {kind: noop, name: n}}
types:
  noop: [{name: n}]
";
    check(
        text,
        expect![[r#"
            graph g
            noop[n] at 15:10
            file[motd] at 6:5
            file[motd] -> noop[n]
            g:3:1: unknown key 'resourcs' (did you mean 'resources'?) ignored
            g:8:5: file[motd]: unknown key 'contents': the resource is not applied (did you mean 'content'?)
            g:10:7: file[motd]: unknown key 'retries' in meta ignored
            g:11:7: file[motd]: meta.rewatch is not supported and has no effect
            g:13:13: edge[e]: unknown key 'frm' in an edge: the dependent resource is not applied (did you mean 'from'?)
            g:13:52: edge[e]: unknown key 'x' in an edge ignored
        "#]],
    );
    let strict = show(&assemble_text(text, &AssembleOptions { strict: true, ..options() }));
    expect![[r#"
        g:3:1: unknown key 'resourcs' (did you mean 'resources'?)
        g:8:5: file[motd]: unknown key 'contents' (did you mean 'content'?)
        g:10:7: file[motd]: unknown key 'retries' in meta
        g:11:7: file[motd]: meta.rewatch is not supported and has no effect
        g:13:13: edge[e]: unknown key 'frm' in an edge (did you mean 'from'?)
        g:13:52: edge[e]: unknown key 'x' in an edge
    "#]]
    .assert_eq(&strict);
}

#[test]
fn unknown_kinds_are_errors() {
    check(
        "
graph: g
resources:
  flie: [{name: a}]
  augeas: [{name: a}]
  aws:ec2: [{name: a}]
  docker:container: [{name: a}]
  service: [{name: a}]
  virt: []
  kaboom: []
edges:
- {from: {kind: svc, name: a}, to: {kind: augeas, name: a}}
",
        expect![[r#"
            g:4:3: unknown kind 'flie' (did you mean 'file'? `mgmt explain` lists the kinds)
            g:5:3: the kind 'augeas' is not supported (use `file` or `line`)
            g:6:3: the kind 'aws:ec2' is not supported
            g:7:3: the kind 'docker:container' is not supported (use `docker_container`, or `ansible` with a Docker module)
            g:8:3: unknown kind 'svc' (`mgmt explain` lists the kinds)
            g:9:3: the kind 'virt' is not supported
            g:10:3: unknown kind 'kaboom' (`mgmt explain` lists the kinds)
        "#]],
    );
}

#[test]
fn scalars_keep_their_source_text() {
    check_file(
        "mode: 0741\n    owner: 1\n    content: false",
        expect![[r#"
            graph g
            file[a] at 4:5 "content": Text("false"), "mode": Text("0741"), "owner": Text("1"), "path": Text("/a")
            g:4:5: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
        "#]],
    );
    check_file(
        "content: .inf",
        expect![[r#"
            graph g
            file[a] at 4:5 "content": Text(".inf"), "path": Text("/a")
            g:4:5: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
        "#]],
    );
    check_file(
        "content: |\n      hello",
        expect![[r#"
            graph g
            file[a] at 4:5 "content": Text("hello\n"), "path": Text("/a")
            g:4:5: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
        "#]],
    );
    check_file(
        "content: ''\n    owner:",
        expect![[r#"
            graph g
            file[a] at 4:5 "content": Text(""), "path": Text("/a")
            g:4:5: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
        "#]],
    );
    check_exec(
        "args: one\n    env: {A: 1, B: , C: yes}",
        expect![[r#"
        graph g
        exec[a] at 4:5 "args": Texts(["one"]), "env": Map({"A": "1", "B": "", "C": "yes"})
    "#]],
    );
}

#[test]
fn values_must_have_the_expected_type() {
    for yes in ["y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on", "On", "ON"] {
        let text = format!("graph: g\nresources: {{file: [{{name: /a, recurse: {yes}}}]}}");
        let shown = show(&assemble_text(&text, &options()));
        assert!(shown.contains("\"recurse\": Bool(true)"), "{shown}");
    }
    check_file(
        "recurse: off\n    state: absent\n    fragments: [x, /y/]\n    source: d/",
        expect![[r#"
        graph g
        file[a] at 4:5 "fragments": Texts(["/nowhere/x", "/y/"]), "path": Text("/a"), "recurse": Bool(false), "source": Text("/nowhere/d/"), "state": Text("absent")
    "#]],
    );
    check_file(
        "recurse: maybe\n    state: exist\n    fragments: {a: b}\n    mode: [1]",
        expect![[r#"
        g:6:14: file[a]: recurse: expected yes or no, found 'maybe'
        g:7:12: file[a]: state: expected one of exists, absent, found 'exist' (did you mean 'exists'?)
        g:8:16: file[a]: fragments: expected a list of strings, found a map
        g:9:11: file[a]: mode: expected a string, found a list
    "#]],
    );
    check_file(
        "recurse: 'true'\n    state: ''\n    fragments: [a, [b], ~]",
        expect![[r#"
        g:6:14: file[a]: recurse: expected yes or no, found the string 'true' (remove the quotes)
        g:8:20: file[a]: fragments: expected a string, found a list
    "#]],
    );
    check_exec(
        "timeout: 1.5\n    tries: 1_000\n    state: whatever\n    pollint: 5",
        expect![[r#"
        graph g
        exec[a] at 4:5 "timeout": Seconds(1.5), "tries": Count(1000) poll: Some( 5s,
    "#]],
    );
    check_exec(
        "timeout: .inf\n    tries: -1\n    env: [a]\n    pollint: x",
        expect![[r#"
            g:5:14: exec[a]: timeout: expected a time such as 30s, 5m, 2h or 7d, or a number of seconds, found '.inf'
            g:6:12: exec[a]: tries: expected a whole number, not below 0, found '-1'
            g:7:10: exec[a]: env: expected a map, found a list
            g:8:14: exec[a]: pollint: expected a time such as 30s, 5m, 2h or 7d, or a whole number of seconds, found 'x'
        "#]],
    );
    check_exec(
        "timeout: -2\n    tries: 1.5\n    env: {a: {b: c}}",
        expect![[r#"
            g:5:14: exec[a]: timeout: expected a time such as 30s, 5m, 2h or 7d, or a number of seconds, found '-2'
            g:6:12: exec[a]: tries: expected a whole number, not below 0, found '1.5'
            g:7:14: exec[a]: env: expected a string, found a map
        "#]],
    );
    check_exec(
        "tries: '5'",
        expect![[r#"
        g:5:12: exec[a]: tries: expected a whole number, not below 0, found the string '5' (remove the quotes)
    "#]],
    );
    check_exec(
        "tries: 99999999999999999999",
        expect![[r#"
        g:5:12: exec[a]: tries: expected a whole number, not below 0, found '99999999999999999999'
    "#]],
    );
}

#[test]
fn names_are_mandatory_and_valid() {
    let long = "x".repeat(1025);
    check(
        &format!(
            "graph: g\nresources:\n  noop:\n  - comment: x\n  - name: ''\n  - name:\n  - name: [a]\n  - name: {long}\n  - \
             name: \"a\\nb\"\n  - text\n  - name: 5\n  noop2: text\n  exec: text"
        ),
        expect![[r#"
            g:4:5: noop: the name is missing
            g:5:11: noop: the name is empty
            g:6:9: noop: the name is empty
            g:8:11: noop: the name is longer than 1024 bytes
            g:9:11: noop: the name has control characters
            g:10:5: noop: expected a map, found a string
            g:12:3: unknown kind 'noop2' (did you mean 'noop'? `mgmt explain` lists the kinds)
            g:12:10: noop2: expected a list of resources, found a string (begin each resource with a dash: `- name: …`)
            g:13:9: exec: expected a list of resources, found a string (begin each resource with a dash: `- name: …`)
        "#]],
    );
}

#[test]
fn a_file_is_named_by_its_path() {
    check(
        "graph: g\nresources: {file: [{name: /etc/motd}, {name: relative}]}",
        expect![[r#"
        g:2:39: file[relative]: a path is missing
    "#]],
    );
}

#[test]
fn equal_duplicates_are_merged_and_different_ones_are_errors() {
    check(
        "
graph: g
resources:
  file:
  - {name: a, path: /a, content: x}
  - {name: a, path: /a, content: x}
  - {name: b, path: /b, content: x}
  - {name: c, path: /c}
  - {name: c, path: /c, meta: {retry: 1}}
types:
  file:
  - {name: b, path: /b, content: y}
",
        expect![[r#"
            g:5:5: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:6:5: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:7:5: file[b]: is declared twice with different parameters: content (also at g:12:5)
            g:7:5: file[b]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:9:5: file[c]: is declared twice with different parameters: meta (also at g:8:5)
        "#]],
    );
    check(
        "graph: g\nresources: {file: [{name: a, path: /a, content: x}, {content: x, path: /a, name: a}]}",
        expect![[r#"
            graph g
            file[a] at 2:20 "content": Text("x"), "path": Text("/a")
            g:2:20: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:2:53: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
        "#]],
    );
}

#[test]
fn a_path_has_one_owner() {
    check(
        "graph: g\nresources:\n  file:\n  - {name: a, path: /x/y}\n  - {name: b, path: /x//z/../y/}",
        expect![[r#"
            g:5:5: file[b]: its path /x/y already belongs to file[a] (also at g:4:5)
            g:5:5: file[b]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
        "#]],
    );
}

#[test]
fn control_characters_in_problems_are_escaped() {
    let text = "graph: g\nedges:\n- {from: {kind: noop, name: \"\\e[2J\"}, to: {kind: noop, name: a}}\n\"\\e\": 1";
    let shown = show(&assemble_text(text, &options()));
    assert!(shown.contains("\\u{1b}[2J"), "{shown}");
    assert!(shown.lines().all(|line| !line.contains(char::is_control)), "{shown}");
}

#[test]
fn a_purge_knows_the_paths_of_the_graph() {
    let text = "graph: g\nresources:\n  file:\n  - {name: /d/, purge: yes, recurse: yes}\n  - {name: /d/a/b}\n  - {name: /e}\n  \
                - {name: /d2}";
    let assembled = assemble_text(text, &options());
    let graph = assembled.graph.expect("nothing is wrong");
    let number = graph.number(&Id::new("file", "/d/")).expect("it is there");
    let shown = format!("{:?}", graph.vertices()[number].resource);
    assert!(shown.ends_with(r#"managed: {"/d", "/d/a/b", "/d2", "/e"} }"#), "{shown}");
}

#[test]
fn warnings_of_kinds_have_locations() {
    check_file(
        "content: x\n    path2: y",
        expect![[r#"
            graph g
            file[a] at 4:5
            g:4:5: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:7:5: file[a]: unknown key 'path2': the resource is not applied (did you mean 'path'?)
        "#]],
    );
    check(
        "graph: g\nresources:\n  file:\n  - name: d\n    path: /d/\n    content: x",
        expect![[r#"
            graph g
            file[d] at 4:5 "content": Text("x"), "path": Text("/d/")
            g:4:5: file[d]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:6:14: file[d]: content: a directory has none; ignored
        "#]],
    );
}

#[test]
fn anchors_and_merge_keys_are_resolved() {
    check(
        "graph: g\ncomment: &base {recurse: yes}\nresources:\n  file:\n  - {<<: *base, name: /a}\n  - {<<: *base, name: /b, recurse: no}",
        expect![[r#"
            graph g
            file[/a] at 5:5 "path": Text("/a"), "recurse": Bool(true)
            file[/b] at 6:5 "path": Text("/b"), "recurse": Bool(false)
        "#]],
    );
}

/// A file with ten mistakes gives ten lines.
#[test]
fn all_problems_are_reported_together() {
    check(
        "
graph:
resource: {}
resources:
  file:
  - path: /a
  - name: b
    path: /b
    mode: [0644]
    meta: {retry: often}
  - name: c
    path: /b2
    stat: exists
  - name: c
    path: /c
  svc:
  - name: nginx
  nosuch: []
edges:
- {name: e, from: {kind: file, name: c}, to: {kind: file, name: zzz}}
- {from: {kind: svc, name: nginx}}
",
        expect![[r#"
            g:2:6: the graph's name is empty
            g:3:1: unknown key 'resource' (did you mean 'resources'?) ignored
            g:6:5: file: the name is missing
            g:9:11: file[b]: mode: expected a string, found a list
            g:10:19: file[b]: meta.retry: expected a whole number, not below 0, found 'often' (-1 means "forever")
            g:13:5: file[c]: unknown key 'stat': the resource is not applied (did you mean 'state'?)
            g:14:5: file[c]: is declared twice with different parameters: path (also at g:11:5)
            g:16:3: unknown kind 'svc' (`mgmt explain` lists the kinds)
            g:18:3: unknown kind 'nosuch' (`mgmt explain` lists the kinds)
            g:20:3: edge[e]: to: there is no file[zzz]
            g:21:3: edge: the key 'to' is missing
        "#]],
    );
}
