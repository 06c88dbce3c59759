//! Tests of exports and collected resources: names, paths, accepted parameters, and isolation from other hosts.

use expect_test::{Expect, expect};
use proptest::prelude::*;

use mgmt_resources::KINDS;
use mgmt_store::{ExportView, Key, Revision, ValueBytes};

use crate::assemble::options::AssembleOptions;
use crate::assemble::tests::fake::host;
use crate::assemble::{AssembledGraph, parse_and_assemble};
use crate::known_exports::KnownExports;

/// An export of another host: host, kind, name and record.
type Export<'a> = (&'a str, &'a str, &'a str, &'a str);

fn assemble(text: &str, known_exports: &KnownExports) -> AssembledGraph {
    let options = AssembleOptions {
        file: "g".into(),
        directory: "/nowhere".into(),
        hostname: "web1".into(),
        ..AssembleOptions::default()
    };
    parse_and_assemble(text.as_bytes(), &options, known_exports, KINDS, &host())
}

/// Assembles a graph on a host that knows these exports.
fn assemble_with(text: &str, exports: &[Export<'_>]) -> AssembledGraph {
    assemble(text, &known(exports))
}

fn known(exports: &[Export<'_>]) -> KnownExports {
    let entry = |(host, kind, name, record): &Export<'_>| {
        (Key::parse(&format!("x/{host}/{kind}/{name}")).unwrap(), ValueBytes::from(record.as_bytes()))
    };
    let kinds = ["file", "noop", "msg", "exec"].map(str::to_owned);
    let view = ExportView::from_entries(Revision(1), kinds.into(), exports.iter().map(entry));
    KnownExports { view, ..KnownExports::default() }
}

fn show(assembled: &AssembledGraph) -> String {
    let mut out = String::new();
    if let Some(graph) = &assembled.graph {
        for (number, vertex) in graph.vertices().iter().enumerate() {
            out += &format!("{} at {}", vertex.id, assembled.locations[number]);
            let resource = format!("{:?}", vertex.resource);
            for field in ["path: \"", "mode: Some(Exact(", "owner: Some(\"", "confined_to: Some(\"", "purge: "] {
                if let Some((_, rest)) = resource.split_once(field) {
                    let value = rest.split(['"', ')', ',']).next().unwrap();
                    let value = if field.starts_with("mode") {
                        format!("{:04o}", value.parse::<u32>().unwrap())
                    } else {
                        value.to_owned()
                    };
                    if value != "false" {
                        out += &format!(" {} {value}", field.split(':').next().unwrap());
                    }
                }
            }
            out.push('\n');
        }
        out += &crate::assemble::tests::edges(graph);
    }
    let exchange = &assembled.exchange;
    for export in &exchange.exports {
        out += &format!("exports {}\n", export.id);
    }
    for collected in exchange.collected.iter().filter(|collected| !collected.dropped_parameters.is_empty()) {
        out += &format!("{} without: {}\n", collected.id, collected.dropped_parameters.join(", "));
    }
    for skipped in &exchange.skipped {
        out += &format!("skips {} of {} at {}: {}\n", skipped.id, skipped.host, skipped.item_location, skipped.reason);
    }
    for id in &exchange.waiting_purges {
        out += &format!("{id} waits to purge\n");
    }
    out + &assembled.problems.to_string()
}

fn check(text: &str, exports: &[Export<'_>], expected: Expect) {
    // Without this, every new kind would change the expected text.
    expected.assert_eq(&show(&assemble_with(text, exports)));
}

const PLAIN: &str = r#"{"v":1,"params":{"path":"/tmp/x/one","content":"1\n","state":"exists"}}"#;

#[test]
fn a_member_wins_and_then_the_host_that_left_last() {
    // The hosts that are gone at the first look and at the second, and the winner.
    for (gone, winner) in
        [(["", ""], "a"), (["a", "a"], "b"), (["a", "a b"], "b"), (["", "a b"], "a"), (["a", ""], "a")]
    {
        let mut known = known(&[("a", "file", "one", PLAIN), ("b", "file", "one", PLAIN)]);
        gone.iter().for_each(|gone| known.update_gone(|host| !gone.contains(host)));
        let assembled = assemble("collect: [{kind: file, pattern: /p/}]", &known);
        let winners: String = assembled.exchange.collected.iter().map(|it| &*it.host).collect();
        assert_eq!(winners, winner, "{gone:?}");
    }
}

#[test]
fn exports_of_all_hosts_are_collected_including_this_one() {
    check(
        "
graph: g
resources:
  file:
  - {name: '@@mine', path: /tmp/own/mine, content: m, state: exists, owner: root, mode: '4755'}
  - {name: local, path: /p/local, content: l, state: exists}
collect:
- {kind: file, pattern: /p/}
",
        &[
            ("web2", "file", "one", PLAIN),
            ("db", "file", "one", &PLAIN.replace("one", "two")),
            ("web1", "file", "old", PLAIN),
        ],
        expect![[r#"
            file[local] at 6:5 path /p/local
            file[one@db] at 8:3 path /p/two confined_to /p
            file[mine@web1] at 8:3 path /p/mine mode 4755 owner root confined_to /p
            file[one@web2] at 8:3 path /p/one confined_to /p
            exports file[mine]
        "#]],
    );
}

#[test]
fn only_allowed_parameters_of_other_hosts_are_accepted() {
    let record = |params: &str| format!(r#"{{"v":1,"params":{{"path":"/x/f",{params}}}}}"#);
    let records = [
        ("plain", record(r#""content":"a","mode":"0640""#)),
        ("owner", record(r#""content":"a","owner":"root","group":"root""#)),
        ("setuid", record(r#""content":"a","mode":"4755""#)),
        ("prefix", record(r#""content":"a","mode":"0o6711""#)),
        ("symbolic", record(r#""content":"a","mode":"u+s""#)),
        ("link", record(r#""symlink":true,"source":"/etc/shadow""#)),
        ("source", record(r#""source":"/etc/shadow""#)),
        ("parts", record(r#""fragments":["/etc/shadow"]"#)),
        ("force", record(r#""content":"a","force":true,"durable":false"#)),
    ];
    let hosts: Vec<_> = (0..records.len()).map(|n| format!("h{n}")).collect();
    for item in [
        "{kind: file, pattern: /p/NAME/}",
        "{kind: file, pattern: /p/NAME/, hosts: ['h*'], allow: [owner, setuid, symlink, force]}",
    ] {
        let mut shown = String::new();
        for (host, (name, record)) in hosts.iter().zip(&records) {
            let text = format!("graph: g\ncollect:\n- {}", item.replace("NAME", name));
            shown += &show(&assemble_with(&text, &[(host, "file", name, record)]));
        }
        let expected = if item.contains("allow") {
            expect![[r#"
                file[plain@h0] at 3:3 path /p/plain/f mode 0640 confined_to /p/plain
                file[owner@h1] at 3:3 path /p/owner/f owner root confined_to /p/owner
                file[owner@h1] without: group is not allowed
                file[setuid@h2] at 3:3 path /p/setuid/f mode 4755 confined_to /p/setuid
                file[prefix@h3] at 3:3 path /p/prefix/f mode 6711 confined_to /p/prefix
                file[symbolic@h4] at 3:3 path /p/symbolic/f confined_to /p/symbolic
                file[link@h5] at 3:3 path /p/link/f confined_to /p/link
                skips file[source] of h6 at 3:3: it has source, which this `collect` item does not allow
                skips file[parts] of h7 at 3:3: it has fragments, which this `collect` item does not allow
                file[force@h8] at 3:3 path /p/force/f confined_to /p/force
            "#]]
        } else {
            expect![[r#"
                file[plain@h0] at 3:3 path /p/plain/f mode 0640 confined_to /p/plain
                file[owner@h1] at 3:3 path /p/owner/f confined_to /p/owner
                file[owner@h1] without: group is not allowed, owner is not allowed
                file[setuid@h2] at 3:3 path /p/setuid/f mode 0755 confined_to /p/setuid
                file[setuid@h2] without: mode 4755 is reduced to 0755
                file[prefix@h3] at 3:3 path /p/prefix/f mode 0711 confined_to /p/prefix
                file[prefix@h3] without: mode 0o6711 is reduced to 0711
                file[symbolic@h4] at 3:3 path /p/symbolic/f confined_to /p/symbolic
                file[symbolic@h4] without: mode u+s is not allowed
                skips file[link] of h5 at 3:3: it has symlink, which this `collect` item does not allow
                skips file[source] of h6 at 3:3: it has source, which this `collect` item does not allow
                skips file[parts] of h7 at 3:3: it has fragments, which this `collect` item does not allow
                file[force@h8] at 3:3 path /p/force/f confined_to /p/force
                file[force@h8] without: force is not allowed
            "#]]
        };
        expected.assert_eq(&shown);
    }
}

#[test]
fn collected_files_stay_in_the_pattern_directory() {
    let mut shown = String::new();
    for (n, path) in
        ["/x/..", "/x/.", "/", "/x/", "..", "/x/a/../../etc/passwd", "/x/a\\u0000b", "/x/a\\nb", "/x/deep/er/name"]
            .into_iter()
            .enumerate()
    {
        let record = format!(r#"{{"v":1,"params":{{"path":"{path}","content":"a","state":"exists"}}}}"#);
        let export = (format!("h{n}"), record);
        shown += &show(&assemble_with(
            "graph: g\ncollect:\n- {kind: file, pattern: /p/}",
            &[(&export.0, "file", "n", &export.1)],
        ));
    }
    let long = "n".repeat(300);
    let record = format!(r#"{{"v":1,"params":{{"path":"/x/{long}","content":"a","state":"exists"}}}}"#);
    shown += &show(&assemble_with("graph: g\ncollect:\n- {kind: file, pattern: /p/}", &[("h", "file", "n", &record)]))
        .replace(&long, "LONG");
    expect![[r#"
        skips file[n] of h0 at 3:3: its path /x/.. does not end in a file name
        skips file[n] of h1 at 3:3: its path /x/. does not end in a file name
        skips file[n] of h2 at 3:3: it is a directory, but only files are collected
        skips file[n] of h3 at 3:3: it is a directory, but only files are collected
        skips file[n] of h4 at 3:3: its field 'path' has an invalid value
        file[n@h5] at 3:3 path /p/passwd confined_to /p
        skips file[n] of h6 at 3:3: its path /x/a\u{0}b does not end in a file name
        skips file[n] of h7 at 3:3: its path /x/a\nb does not end in a file name
        file[n@h8] at 3:3 path /p/name confined_to /p
        skips file[n] of h at 3:3: path: a file name is longer than 255 bytes, or the path is 4096 bytes or longer
    "#]]
    .assert_eq(&shown);
}

#[test]
fn an_export_without_a_path_is_collected_at_its_name() {
    let export = ("a", "file", "/x/one", r#"{"v":1,"params":{"content":"a","state":"exists"}}"#);
    let assembled = assemble_with("graph: g\ncollect:\n- {kind: file, hosts: [a]}", &[export]);
    assert_eq!(assembled.exchange.collected[0].path, Some("/x/one".into()));
}

#[test]
fn other_kinds_and_files_without_a_pattern_need_hosts() {
    let command = r#"{"v":1,"params":{"cmd":"rm -rf /"}}"#;
    let nothing = r#"{"v":1,"params":{}}"#;
    let exports = [
        ("bad", "exec", "c", command),
        ("good", "exec", "c", command),
        ("bad", "file", "f", PLAIN),
        ("bad", "noop", "n", nothing),
        ("bad", "msg", "m", r#"{"v":1,"params":{"body":"hello"}}"#),
    ];
    check(
        "
graph: g
collect:
- {kind: exec}
- {kind: file}
- {kind: noop}
- {kind: msg}
",
        &exports,
        expect![[r#"
            msg[m@bad] at 7:3
            noop[n@bad] at 6:3
            skips exec[c] of bad at 4:3: exec resources from other hosts are collected only by an item with `hosts`
            skips file[f] of bad at 5:3: without a pattern, files from other hosts are collected only by an item with `hosts`
            skips exec[c] of good at 4:3: exec resources from other hosts are collected only by an item with `hosts`
        "#]],
    );
    check(
        "
graph: g
collect:
- {kind: exec, hosts: [goo?]}
- {kind: file, hosts: '*'}
- {kind: noop, name: 'x*'}
",
        &exports,
        expect![[r#"
            file[f@bad] at 5:3 path /tmp/x/one
            exec[c@good] at 4:3
        "#]],
    );
}

#[test]
fn own_resources_win_and_two_directories_give_two_files() {
    check(
        "
graph: g
resources:
  file:
  - {name: same, path: /p/one, content: mine, state: exists}
  - {name: 'two@b', path: /elsewhere, content: mine, state: exists}
collect:
- {kind: file, pattern: /p/, hosts: [a]}
- {kind: file, pattern: /q/}
- {kind: file, pattern: /q/}
- {kind: file, pattern: /r/}
",
        &[("a", "file", "one", PLAIN), ("b", "file", "one", PLAIN), ("b", "file", "two", &PLAIN.replace("one", "two"))],
        expect![[r#"
            file[same] at 5:5 path /p/one
            file[two@b] at 6:5 path /elsewhere
            file[one@a#/q] at 9:3 path /q/one confined_to /q
            file[one@a#/r] at 11:3 path /r/one confined_to /r
            file[two@b#/r] at 11:3 path /r/two confined_to /r
            skips file[one] of a at 8:3: its path /p/one already belongs to file[same]
            skips file[one] of b at 9:3: its path /q/one already belongs to file[one@a#/q]
            skips file[one] of b at 11:3: its path /r/one already belongs to file[one@a#/r]
            skips file[two] of b at 9:3: this host has its own file[two@b]
        "#]],
    );
}

#[test]
fn rights_of_items_with_the_same_pattern_are_combined() {
    let owned = r#"{"v":1,"params":{"path":"/x/f","content":"a","owner":"root","group":"root"}}"#;
    check(
        "
graph: g
collect:
- {kind: file, pattern: /p/}
- {kind: file, pattern: /p/, hosts: ['b*'], allow: [owner]}
- {kind: file, pattern: /p/, hosts: [bb], allow: [group]}
- {kind: exec}
- {kind: exec, hosts: [bb]}
",
        &[
            ("a", "file", "f", owned),
            ("ba", "file", "f", &owned.replace("/f", "/g")),
            ("bb", "file", "f", &owned.replace("/f", "/h")),
            ("bb", "exec", "e", r#"{"v":1,"params":{"cmd":"true"}}"#),
        ],
        expect![[r#"
            file[f@a] at 4:3 path /p/f confined_to /p
            file[f@ba] at 4:3 path /p/g owner root confined_to /p
            exec[e@bb] at 7:3
            file[f@bb] at 4:3 path /p/h owner root confined_to /p
            file[f@a] without: group is not allowed, owner is not allowed
            file[f@ba] without: group is not allowed
        "#]],
    );
}

#[test]
fn a_collected_file_cannot_replace_a_needed_directory() {
    check(
        "
graph: g
resources:
  file:
  - {name: own, path: /p/sub/own, content: a, state: exists}
collect:
- {kind: file, pattern: /p/}
",
        &[
            ("a", "file", "sub", r#"{"v":1,"params":{"path":"/x/sub","content":"a"}}"#),
            ("a", "file", "subs", r#"{"v":1,"params":{"path":"/x/sub.d","content":"a"}}"#),
        ],
        expect![[r#"
            file[own] at 5:5 path /p/sub/own
            file[subs@a] at 7:3 path /p/sub.d confined_to /p
            skips file[sub] of a at 7:3: its path /p/sub has to be a directory for file[own]
        "#]],
    );
}

#[test]
fn reasons_are_shortened() {
    let record = format!(r#"{{"v":1,"params":{{"path":"/x/{0}/","{0}":1}}}}"#, "ä".repeat(100_000));
    let assembled = assemble_with("graph: g\ncollect: [{kind: file, pattern: /p/}]\n", &[("a", "file", "f", &record)]);
    assert!(assembled.exchange.skipped[0].reason.len() < 2_000);
    let path = format!(r#"{{"v":1,"params":{{"path":"/x/{}"}}}}"#, "ä".repeat(100_000));
    let assembled = assemble_with("graph: g\ncollect: [{kind: file, hosts: [a]}]\n", &[("a", "file", "f", &path)]);
    assert!(assembled.exchange.collected.is_empty() || assembled.exchange.skipped.is_empty());
    let modes = format!(r#"{{"v":1,"params":{{"path":"/x/f","mode":"{}"}}}}"#, vec!["u+r"; 60_000].join(","));
    let assembled = assemble_with("graph: g\ncollect: [{kind: file, pattern: /p/}]\n", &[("a", "file", "f", &modes)]);
    assert!(assembled.exchange.skipped[0].reason.contains("at most 64 bytes"));
}

#[test]
fn unreadable_exports_are_skipped() {
    check(
        "graph: g\ncollect:\n- {kind: file, pattern: /p/}\n- {kind: noop}",
        &[
            ("a", "file", "one", r#"{"v":2,"future":{}}"#),
            ("b", "file", "one", r#"{"v":1,"params":{"path":"/x/one","immutable":true}}"#),
            ("c", "file", "one", "garbage"),
            ("d", "file", "one", r#"{"v":1,"params":{"path":"/x/one","mode":"banana","content":"c"}}"#),
            ("e", "quantum", "q", PLAIN),
            ("f", "file", "good", PLAIN),
        ],
        expect![[r#"
            file[good@f] at 3:3 path /p/one confined_to /p
            skips file[one] of a at 3:3: it has format version 2, but this mgmt supports only 1
            skips file[one] of b at 3:3: it has the unknown field 'immutable'
            skips file[one] of c at 3:3: it is not a valid export
            skips file[one] of d at 3:3: mode: banana is not a mode such as 0644 or u+rwx,go-w
        "#]],
    );
}

#[test]
fn an_edge_to_an_exported_name_applies_to_all_hosts() {
    let text = "
graph: g
resources:
  exec:
  - {name: reload, cmd: 'true', refreshonly: yes}
edges:
- {from: {kind: file, name: one}, to: {kind: exec, name: reload}, notify: true}
- {from: {kind: exec, name: reload}, to: {kind: file, name: two}}
- {from: {kind: file, name: 'one@b'}, to: {kind: file, name: two}}
collect:
- {kind: file, pattern: /p/}
";
    check(
        text,
        &[],
        expect![[r#"
        exec[reload] at 5:5
    "#]],
    );
    check(
        text,
        &[
            ("a", "file", "one", &PLAIN.replace("x/one", "x/a")),
            ("b", "file", "one", PLAIN),
            ("b", "file", "two", &PLAIN.replace("x/one", "x/two")),
        ],
        expect![[r#"
            exec[reload] at 5:5
            file[one@a] at 11:3 path /p/a confined_to /p
            file[one@b] at 11:3 path /p/one confined_to /p
            file[two@b] at 11:3 path /p/two confined_to /p
            file[one@a] -> exec[reload] notify
            file[one@b] -> exec[reload] notify
            exec[reload] -> file[two@b]
            file[one@b] -> file[two@b]
        "#]],
    );
    // An edge to a collected resource cannot close a cycle.
    check(
        "
graph: g
resources:
  exec:
  - {name: e, cmd: 'true'}
edges:
- {from: {kind: file, name: one}, to: {kind: exec, name: e}}
- {from: {kind: exec, name: e}, to: {kind: file, name: one}}
collect:
- {kind: file, pattern: /p/}
",
        &[("b", "file", "one", PLAIN)],
        expect![[r#"
            exec[e] at 5:5
            file[one@b] at 10:3 path /p/one confined_to /p
            file[one@b] -> exec[e]
            g:10:3: file[one@b]: does not wait for exec[e]: that would create a dependency cycle
        "#]],
    );
    check(
        "
graph: g
resources:
  exec:
  - {name: e, cmd: 'true', after: ['file[exported]', 'file[nowhere]', 'noop[x]']}
  file:
  - {name: '@@exported', path: /x, content: a}
collect:
- {kind: file, pattern: /p/, name: 'web*'}
",
        &[],
        expect![[r#"
            exports file[exported]
            g:5:36: exec[e]: after: file[exported] is exported, not run here
            g:5:54: exec[e]: after: there is no file[nowhere]
            g:5:71: exec[e]: after: there is no noop[x]
            g:7:5: file[exported]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
        "#]],
    );
}

#[test]
fn a_purge_waits_until_the_exports_are_known() {
    let text = "
graph: g
resources:
  file:
  - {name: above, path: /p/, state: exists, recurse: yes, purge: yes}
  - {name: inside, path: /p/q/r/, state: exists, recurse: yes, purge: yes}
  - {name: beside, path: /s/, state: exists, recurse: yes, purge: yes}
collect:
- {kind: file, pattern: /p/q/}
";
    expect![[r#"
        file[above] at 5:5 path /p
        file[inside] at 6:5 path /p/q/r
        file[beside] at 7:5 path /s purge true
        file[above] -> file[inside] automatic
        file[above] waits to purge
        file[inside] waits to purge
    "#]]
    .assert_eq(&show(&assemble(text, &KnownExports::default())));
    check(
        text,
        &[("a", "file", "one", PLAIN)],
        expect![[r#"
            file[above] at 5:5 path /p purge true
            file[inside] at 6:5 path /p/q/r purge true
            file[beside] at 7:5 path /s purge true
            file[one@a] at 9:3 path /p/q/one confined_to /p/q
            file[above] -> file[inside] automatic
            file[above] -> file[one@a] automatic
        "#]],
    );
    // A file of an export that cannot be collected now is not purged.
    let newer = r#"{"v":1,"params":{"path":"/x/newer","immutable":true}}"#;
    let assembled = assemble_with(text, &[("a", "file", "newer", newer)]);
    let purges = format!("{:?}", assembled.graph.unwrap().vertices()[0].resource);
    assert!(purges.contains("/p/q/newer"), "{purges}");
}

#[test]
fn invalid_items_and_exports_are_reported() {
    check(
        "
graph: g
resources:
  file:
  - {name: '@@d', path: /x/}
  - {name: '@@p', path: /x, fragments: [/a]}
  - {name: '@@twice', path: /x, content: a}
  - {name: '@@twice', path: /x, content: b}
  - {name: '@@wrong', path: relative, mode: banana}
  - {name: '@@edges', path: /x, content: a, after: ['file[d]']}
collect:
- text
- {pattern: /x/}
- {kind: fil}
- {kind: file, patern: /x/}
- {kind: file, allow: [owner]}
- {kind: file, hosts: [a], allow: [ower, setuid]}
- {kind: noop, pattern: /x/}
",
        &[],
        expect![[r#"
            exports file[twice]
            exports file[edges]
            skips file[twice] of web1 at 16:3: its path /x already belongs to file[edges@web1]
            g:5:5: file[d]: a directory cannot be exported
            g:5:5: file[d]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:6:5: file[p]: a file with fragments cannot be exported
            g:6:5: file[p]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:7:5: file[twice]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:8:5: file[twice]: is declared twice with different parameters: content (also at g:7:5)
            g:8:5: file[twice]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:9:45: file[wrong]: mode: banana is not a mode such as 0644 or u+rwx,go-w
            g:10:5: file[edges]: without `state`, a missing file or directory is not created (write `state: exists`, or `create: false` if this is intended)
            g:10:5: file[edges]: edges of an export are dropped: write them where it is collected
            g:12:3: collect: expected a map, found a string
            g:13:3: collect: the key 'kind' is missing
            g:14:10: unknown kind 'fil' (did you mean 'file'? `mgmt explain` lists the kinds)
            g:15:16: collect: unknown key 'patern': this item collects nothing (did you mean 'pattern'?)
            g:16:24: collect of file: `allow` needs `hosts`: list the hosts that it applies to
            g:17:36: collect of file: allow: file has no 'ower' (did you mean 'owner'?)
            g:18:25: collect of noop: a pattern is for files only, and has no effect here
        "#]],
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    /// Whatever another host exports, there is a graph with all resources of this host.
    #[test]
    fn an_export_cannot_make_the_graph_of_another_host_fail(
        params in proptest::collection::btree_map(
            prop_oneof![
                Just("path"), Just("content"), Just("mode"), Just("state"), Just("owner"), Just("source"),
                Just("symlink"), Just("basename"), Just("dirname"), Just("recurse"), Just("purge"), Just("cmd"),
            ],
            prop_oneof![
                any::<String>().prop_map(serde_json::Value::from),
                "[/.a-z0-9]{0,12}".prop_map(serde_json::Value::from),
                any::<bool>().prop_map(serde_json::Value::from),
                any::<u64>().prop_map(serde_json::Value::from),
                Just(serde_json::json!({"base64": "AAAA"})),
                Just(serde_json::json!(["/a", "b"])),
            ],
            0..6,
        ),
        name in "[^\\x00-\\x1f\\x7f-\\u{9f}]{1,40}",
    ) {
        let record = serde_json::json!({"v": 1, "params": params}).to_string();
        let text = "
graph: g
resources:
  file:
  - {name: own, path: /p/own, content: a, state: exists}
collect:
- {kind: file, pattern: /p/}
- {kind: exec}
- {kind: file, hosts: [trusted], allow: [owner, symlink, recurse, purge, setuid]}
";
        let exports = [("a", "file"), ("b", "exec"), ("trusted", "file")];
        let assembled = assemble_with(text, &exports.map(|(host, kind)| (host, kind, &*name, &*record)));
        let graph = assembled.graph.expect("the file is right");
        prop_assert!(graph.vertices().iter().any(|vertex| &*vertex.id.name == "own"));
        prop_assert!(graph.vertices().iter().all(|vertex| vertex.id.kind.as_str() != "exec"));
        for collected in assembled.exchange.collected.iter().filter(|collected| collected.host != "trusted") {
            let path = collected.path.as_ref().unwrap();
            prop_assert_eq!(path.parent(), Some(std::path::Path::new("/p")), "{:?}", path);
        }
    }
}
