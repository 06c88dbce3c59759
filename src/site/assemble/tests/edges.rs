//! Edges, given and automatic.

use super::*;

#[test]
fn after_notify_hosts_and_sensitive_apply_to_resources() {
    check(
        "
graph: g
resources:
  file:
  - {name: a, path: /a, notify: 'exec[b]', sensitive: true}
  exec:
  - {name: b, after: ['noop[c]', 'File[a]']}
  noop:
  - {name: c, after: ['noop[zzz]'], notify: nonsense}
  - {name: d, hosts: 'web*'}
  - {name: e, hosts: ['db*', 'mail'], after: ['noop[nowhere]']}
edges:
- {from: {kind: noop, name: e}, to: {kind: noop, name: d}}
",
        expect![[r#"
            g:9:45: noop[c]: notify: expected a resource such as file[motd], found 'nonsense'
        "#]],
    );
    check(
        "
graph: g
resources:
  file:
  - {name: a, path: /a, notify: 'exec[b]', sensitive: true}
  exec:
  - {name: b, after: ['noop[c]', 'File[a]']}
  noop:
  - {name: c}
  - {name: d, hosts: 'web*'}
  - {name: e, hosts: ['db*', 'mail'], after: ['noop[nowhere]']}
  - {name: d, hosts: 'db*', comment: other}
edges:
- {from: {kind: noop, name: e}, to: {kind: noop, name: d}}
",
        expect![[r#"
            graph g
            file[a] at 5:5 "path": Text("/a") sensitive: true, shows_faults: true,
            exec[b] at 7:5
            noop[c] at 9:5
            noop[d] at 10:5
            file[a] -> exec[b] notify
            noop[c] -> exec[b]
        "#]],
    );
    check(
        "graph: g\nhosts: [db1]\nresources: {noop: [{name: a}], file: [{name: b}]}",
        expect![[r#"
            g:2:1: nothing is applied: this file is not for this host, web1
            g:3:39: file[b]: a path is missing
        "#]],
    );
    check(
        "graph: g\nhosts: [db1]\nresources: {noop: [{name: a}]}",
        expect![[r#"
            graph g
            g:2:1: nothing is applied: this file is not for this host, web1
        "#]],
    );
}

#[test]
fn invalid_edges_and_cycles_are_reported() {
    let noops = "graph: g\nresources:\n  noop: [{name: a}, {name: b}, {name: c}, {name: other}]\nedges:\n";
    check(
        &format!(
            "{noops}
- {{name: e1, from: {{kind: noop, name: a}}, to: {{kind: noop, name: b}}}}
- {{name: e2, from: {{kind: noop, name: a}}, to: {{kind: noop, name: b}}, notify: true}}"
        ),
        expect![[r#"
            graph g
            noop[a] at 3:10
            noop[b] at 3:21
            noop[c] at 3:32
            noop[other] at 3:43
            noop[a] -> noop[b] notify
        "#]],
    );
    check(
        &format!(
            "{noops}
- {{name: e1, from: {{kind: noop, name: othr}}, to: {{kind: file, name: b}}}}
- {{name: e2, from: {{kind: noop, name: a}}, to: {{kind: noop, name: a}}}}
- {{name: e3, from: {{kind: noop}}, to: text}}
- {{from: {{kind: noop, name: a}}}}
- text"
        ),
        expect![[r#"
            g:6:3: edge[e1]: from: there is no noop[othr] (did you mean noop[other]?)
            g:6:3: edge[e1]: to: there is no file[b]
            g:7:3: edge[e2]: noop[a] would wait for itself
            g:8:20: edge[e3]: from: a kind and a name are needed
            g:8:38: edge[e3]: to: expected a map of kind and name, found a string
            g:9:3: edge: the key 'to' is missing
            g:10:3: edge: expected a map, found a string
        "#]],
    );
    check(
        &format!(
            "{noops}
- {{name: e1, from: {{kind: noop, name: b}}, to: {{kind: noop, name: c}}}}
- {{name: e2, from: {{kind: noop, name: c}}, to: {{kind: noop, name: a}}}}
- {{name: e3, from: {{kind: noop, name: a}}, to: {{kind: noop, name: b}}}}
- {{name: e4, from: {{kind: noop, name: other}}, to: {{kind: noop, name: b}}}}"
        ),
        expect![[r#"
            g:6:3: dependency cycle: noop[a] → noop[b] → noop[c] → noop[a] (each resource has to run before the next: remove one `after` or `notify` on this path)
        "#]],
    );
}

#[test]
fn automatic_edges() {
    check(
        "
graph: g
resources:
  exec:
  - {name: run, cmd: /a/b/script}
  file:
  - {name: script, path: /a/b/script, owner: bob}
  - {name: nearest, path: /a/b/}
  - {name: top, path: /a/}
  - {name: alone, path: /a/x, meta: {autoedge: no}}
  - {name: parts, path: /parts, fragments: [/a/b/script, /a/x]}
  user:
  - {name: bob}
edges:
- {from: {kind: file, name: script}, to: {kind: exec, name: run}, notify: true}
- {from: {kind: file, name: nearest}, to: {kind: file, name: top}}
",
        expect![[r#"
            graph g
            exec[run] at 5:5 "cmd": Text("/a/b/script")
            file[script] at 7:5 "owner": Text("bob"), "path": Text("/a/b/script")
            file[nearest] at 8:5 "path": Text("/a/b/")
            file[top] at 9:5 "path": Text("/a/")
            file[alone] at 10:5 "path": Text("/a/x") autoedge: false,
            file[parts] at 11:5 "fragments": Texts(["/a/b/script", "/a/x"]), "path": Text("/parts")
            user[bob] at 13:5
            file[script] -> exec[run] notify
            file[nearest] -> file[top]
            file[nearest] -> file[script] automatic
            user[bob] -> file[script] automatic
            file[script] -> file[parts] automatic
            g:8:5: file[nearest]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:8:5: file[nearest]: does not wait for file[top]: that would create a dependency cycle
            g:9:5: file[top]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:11:5: file[parts]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
        "#]],
    );
}

#[test]
fn automatic_edges_never_close_a_cycle() {
    check(
        "
graph: g
resources:
  file:
  - {name: a, path: /a, fragments: [/b]}
  - {name: b, path: /b, fragments: [/c]}
  - {name: c, path: /c, fragments: [/a, /a, /c]}
",
        expect![[r#"
            graph g
            file[a] at 5:5 "fragments": Texts(["/b"]), "path": Text("/a")
            file[b] at 6:5 "fragments": Texts(["/c"]), "path": Text("/b")
            file[c] at 7:5 "fragments": Texts(["/a", "/a", "/c"]), "path": Text("/c")
            file[b] -> file[a] automatic
            file[c] -> file[b] automatic
            g:5:5: file[a]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:6:5: file[b]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:7:5: file[c]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:7:5: file[c]: does not wait for file[a]: that would create a dependency cycle
        "#]],
    );
}

#[test]
fn one_declaration_may_have_several_names() {
    check(
        "
graph: g
resources:
  noop:
  - {name: tools, names: [a, b]}
  - {name: [c, d], after: ['noop[tools]']}
  - {names: e, notify: 'noop[tools]'}
",
        expect![[r#"
            graph g
            noop[a] at 5:5
            noop[b] at 5:5
            noop[c] at 6:5
            noop[d] at 6:5
            noop[e] at 7:5
            noop[a] -> noop[c]
            noop[b] -> noop[c]
            noop[a] -> noop[d]
            noop[b] -> noop[d]
            noop[e] -> noop[a] notify
            noop[e] -> noop[b] notify
        "#]],
    );
    check(
        "graph: g\nresources: {noop: [{names: []}, {names: [a, '']}]}",
        expect![[r#"
            g:2:28: noop: the list of names is empty
            g:2:45: noop: the name is empty
        "#]],
    );
}
