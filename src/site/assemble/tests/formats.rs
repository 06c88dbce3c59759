//! Tests of the two formats, of keys that must not be ignored, and of words of other tools, with the real kinds.

use mgmt_resources::KINDS;

use crate::assemble::options::AssembleOptions;
use crate::assemble::tests::fake::host;
use crate::assemble::{AssembledGraph, parse_and_assemble};
use crate::known_exports::KnownExports;

fn assemble(text: &str, strict: bool) -> AssembledGraph {
    let options = AssembleOptions {
        file: "sites/shop.yaml".into(),
        directory: "/nowhere".into(),
        hostname: "web1".into(),
        strict,
        ..AssembleOptions::default()
    };
    parse_and_assemble(text.as_bytes(), &options, &KnownExports::default(), KINDS, &host())
}

/// The names of all vertices; rejected ones are marked with `!`.
fn vertices(assembled: &AssembledGraph) -> String {
    let graph = assembled.graph.as_ref().unwrap_or_else(|| panic!("refused: {}", assembled.problems));
    let mark = |resource: &str| if resource.starts_with("RejectedResource") { "!" } else { "" };
    let name = |vertex: &mgmt_engine::Vertex| format!("{}{}", mark(&format!("{:?}", vertex.resource)), vertex.id);
    graph.vertices().iter().map(name).collect::<Vec<_>>().join(" ")
}

/// Checks that a file of the first format loads with the marked resources, and that `validate` refuses it.
fn check_rejected(text: &str, expected: &str, hint: &str) {
    let text = format!("graph: g\n{text}");
    let assembled = assemble(&text, false);
    assert_eq!(vertices(&assembled), expected, "{text}\n{}", assembled.problems);
    assert_eq!(assembled.rejected, expected.matches('!').count(), "{text}");
    let strict = assemble(&text, true);
    assert!(strict.graph.is_none(), "{text}");
    for problems in [assembled.problems, strict.problems] {
        assert!(problems.to_string().contains(hint), "{text}\n{problems}");
    }
}

fn check_refused(text: &str, expected: &str) {
    let assembled = assemble(text, false);
    assert!(assembled.graph.is_none(), "{text}");
    let problems = assembled.problems.to_string();
    assert!(problems.contains(expected), "{text}\n{problems}");
}

#[test]
fn a_resource_with_a_key_that_decides_something_is_not_applied() {
    for (kind, item, hint) in [
        ("file", "{name: /s, state: exists, mod: '0600'}", "did you mean 'mode'?"),
        ("file", "{name: /s, state: exists, permissions: '0600'}", "write 'mode'"),
        ("file", "{name: /s, state: exists, sensitiv: yes}", "did you mean 'sensitive'?"),
        ("file", "{name: /s, ensure: absent}", "write 'state'"),
        ("file", "{name: /s, source: /x, exclude: [a]}", "write 'ignore'"),
        ("file", "{name: /s, state: exists, host: web2}", "write 'hosts'"),
        ("file", "{name: /s, state: exists, hosts: all}", "write '*'"),
        ("file", "{name: /s, state: exists, hosts: 'web1,web2'}", "as a list"),
        ("file", "{name: /s, state: exists, noop: true}", "meta"),
        ("file", "{name: /s, state: exists, meta: {nop: true}}", "did you mean 'noop'?"),
        ("exec", "{name: /s, cmd: a, onlyif: b}", "write 'ifcmd'"),
        ("exec", "{name: /s, command: a}", "write 'cmd'"),
        ("exec", "{name: /s, cmd: a, unless: b}", "write 'nifcmd'"),
        ("exec", "{name: /s, cmd: a, only_if: b}", "write 'ifcmd'"),
        ("exec", "{name: /s, cmd: a, require: 'noop[x]'}", "write 'after'"),
        ("line", "{name: /s, path: /f, line: a, regexp: b}", "write '"),
        ("pkg", "{name: /s, version: 1.2}", "write 'state'"),
        ("pkg", "{name: /s, state: latest}", "write 'newest'"),
        ("pkg", "{name: /s, state: removed}", "write 'uninstalled'"),
    ] {
        let text = format!("resources:\n  {kind}:\n  - {item}\n  noop:\n  - {{name: other}}\n");
        check_rejected(&text, &format!("!{kind}[/s] noop[other]"), hint);
    }
}

#[test]
fn other_unknown_keys_are_ignored_with_a_warning() {
    for key in ["comment: a", "description: a", "tags: [a]", "x-mode: a", "colour: blue", "retry: 3"] {
        let text = format!("graph: g\nresources:\n  file:\n  - {{name: /a, state: exists, {key}}}\n");
        let assembled = assemble(&text, false);
        assert_eq!(vertices(&assembled), "file[/a]", "{key}");
        assert!(assembled.problems.to_string().ends_with("ignored\n"), "{}", assembled.problems);
    }
}

#[test]
fn rejected_exports_edges_and_items_do_nothing() {
    let file = "resources:\n  file:\n  - {name: '@@a', path: /a, state: exists, mod: '0600'}\n  - {name: /b}\n";
    check_rejected(file, "file[/b] !file[@@a]", "mode");
    assert!(assemble(&format!("graph: g\n{file}"), false).exchange.exports.is_empty());
    let item = "collect:\n- {kind: file, pattern: /c/, host: web2}\nresources: {noop: [{name: a}]}\n";
    check_rejected(item, "noop[a] !collect[file at 3:3]", "hosts");
    let edges = "resources: {noop: [{name: a}, {name: b}]}\nedges:\n- {from: {kind: noop, name: a}, to: {kind: noop, \
                 name: b}, notfy: true}\n";
    check_rejected(edges, "noop[a] !noop[b]", "notify");
}

#[test]
fn a_purge_spares_the_path_of_a_rejected_resource() {
    let text = "graph: g\nresources:\n  file:\n  - {name: /d/, state: exists, recurse: yes, purge: yes}\n  - {name: \
                /d/key, state: exists, mod: '0600'}\n";
    let assembled = assemble(text, false);
    assert_eq!(vertices(&assembled), "file[/d/] !file[/d/key]");
    let graph = assembled.graph.expect("it loads");
    let directory = format!("{:?}", graph.vertices()[0].resource);
    assert!(directory.contains("owned: {\"/d\", \"/d/key\"}"), "{directory}");
}

#[test]
fn top_level_mistakes_refuse_the_file() {
    let item = "[{name: a, path: /a}]";
    for (text, expected) in [
        (format!("graph: g\nresources:\nfile: {item}"), "'file' must be nested under `resources`"),
        (format!("graph: g\nservice: {item}"), "under `resources`"),
        (format!("graph: g\npackage: {item}"), "under `resources`"),
        (format!("graph: g\nressources: {{file: {item}}}"), "did you mean 'resources'?"),
        ("graph: g\ntasks: []".to_owned(), "under `resources`"),
        ("graph: g\nhosts: all".to_owned(), "write '*'"),
        ("graph: g\nhosts: web1 web2".to_owned(), "as a list"),
        ("graph: g\nhost: web2".to_owned(), "'hosts'"),
        (format!("graph: g\nresources: {{package: {item}}}"), "write 'pkg'"),
        (format!("graph: g\nresources: {{copy: {item}}}"), "write 'file'"),
        (format!("graph: g\nresources: {{lineinfile: {item}}}"), "write 'line'"),
        ("graph: g\nresources: {svc: [{name: a, state: started}]}".to_owned(), "write 'running'"),
        ("graph: g\nresources: {file: [{name: /a, state: touch}]}".to_owned(), "write 'exists'"),
        ("- hosts: all\n  tasks: []".to_owned(), "under `resources`"),
        ("Graph: g\nresources: {}".to_owned(), "did you mean 'graph'?"),
        (format!("resources: {{file: {{a: {item}}}}}"), "begin each resource with a dash"),
        (format!("resources: [{{file: {item}}}]"), "without a dash"),
    ] {
        check_refused(&text, expected);
    }
}

#[test]
fn parts_that_aliases_use_may_stand_anywhere() {
    let text = "graph: g\nfile: &files [{name: /a}]\nresources: {file: *files}";
    assert_eq!(vertices(&assemble(text, false)), "file[/a]");
}

#[test]
fn contents_create_a_file_in_the_second_format() {
    let creates = |header: &str, item: &str| {
        let text = format!("{header}resources:\n  file:\n  - {{name: a, path: /a, {item}}}\n");
        let assembled = assemble(&text, false);
        let warned = assembled.problems.to_string().contains("`state: exists`");
        let graph = assembled.graph.unwrap_or_else(|| panic!("{}", assembled.problems));
        let resource = format!("{:?}", graph.vertices()[0].resource);
        assert!(resource.contains("create: "), "{resource}");
        (resource.contains("create: true"), warned)
    };
    for item in ["content: x", "source: /x", "fragments: [/x]", "source: x, symlink: true"] {
        assert_eq!(creates("", item), (true, false), "{item}");
        assert_eq!(creates("graph: g\n", item), (false, true), "{item}");
    }
    assert_eq!(creates("", "content: x, create: false"), (false, false));
    assert_eq!(creates("graph: g\n", "content: x, create: false"), (false, false));
    assert_eq!(creates("graph: g\n", "content: x, create: true"), (true, false));
    assert_eq!(creates("", "mode: '0600'"), (false, false));
    check_refused("resources: {file: [{name: /a, state: exists, create: false}]}", "contradicts");
}

#[test]
fn the_second_format_is_strict() {
    let item = "{name: /a, content: x, comment: y}";
    check_refused(&format!("resources: {{file: [{item}]}}"), "unknown key 'comment'");
    check_refused("resources: {}\ntypes: {}", "unknown key 'types'");
    check_refused("comment: nothing else", "the key 'resources' is missing");
    check_refused("resources: {file: [{name: /a, content: '{{ port }}'}]}", "'port' is undefined");
    check_refused("resources: {file: [{name: /a, content: '{{ host\u{a0}| upper }}'}]}", "no-break space");
    check_rejected("resources: {exec: [{name: a, cmd: a, when: b}]}", "!exec[a]", "needs a file without `graph:`");
    let braces = "graph: g\nresources: {file: [{name: /a, state: exists, content: '{{ port }}'}]}";
    assert_eq!(vertices(&assemble(braces, true)), "file[/a]");
}

#[test]
fn the_second_format_takes_its_name_from_the_file() {
    let name = |file: &str| {
        let options =
            AssembleOptions { file: file.into(), directory: "/srv/shop".into(), ..AssembleOptions::default() };
        let known = KnownExports::default();
        let graph = parse_and_assemble(b"resources: {}", &options, &known, KINDS, &host()).graph;
        graph.expect("it is valid").name().to_owned()
    };
    assert_eq!([name("a/web.yaml"), name("graph.yaml"), name("<stdin>")], ["web", "shop", "stdin"]);
}

#[test]
fn equal_resources_may_have_two_names_in_the_second_format() {
    let text = "resources:\n  file:\n  - {name: a, path: /x, content: y, after: ['noop[n]']}\n  - {name: b, path: /x, \
                content: y, notify: ['noop[m]']}\n  noop:\n  - {name: n}\n  - {name: m, after: ['file[b]']}\n";
    let assembled = assemble(text, false);
    assert_eq!(vertices(&assembled), "file[a] noop[n] noop[m]");
    let graph = assembled.graph.expect("it is valid");
    assert_eq!(super::edges(&graph), "noop[n] -> file[a]\nfile[a] -> noop[m] notify\n");
    check_refused(&format!("graph: g\n{text}"), "already belongs to file[a]");
    check_refused(&text.replacen("content: y", "content: z", 1), "already belongs to file[a]");
    check_refused(&text.replacen("notify: ['noop[m]']", "after: ['file[a]']", 1), "would wait for itself");
}

#[test]
fn edges_of_resources_for_other_hosts_are_checked() {
    let text = "graph: g\nresources:\n  noop:\n  - {name: a, hosts: [db1], after: ['noop[nowhere]']}\n";
    assert!(assemble(text, false).graph.is_some());
    for text in [text.to_owned(), text.replace("graph: g", "graph: g\nhosts: [db1]")] {
        let problems = assemble(&text, true).problems.to_string();
        assert!(problems.contains("there is no noop[nowhere]"), "{problems}");
    }
}

#[test]
fn a_file_for_other_hosts_is_reported_unless_it_is_validated() {
    let text = "graph: g\nhosts: webserver\nresources: {noop: [{name: a}]}";
    assert!(assemble(text, false).problems.to_string().contains("not for this host, web1"));
    assert!(assemble(text, true).problems.is_empty());
}

#[test]
fn hidden_resources_are_only_exported() {
    let text = "graph: g\nresources:\n  file:\n  - {name: /a, state: exists, meta: {hidden: true}}\n  - {name: '@@b', \
                path: /b, state: exists, meta: {hidden: true}}\n  - {name: /c, after: ['file[/a]']}\n";
    let assembled = assemble(text, true);
    assert_eq!(vertices(&assembled), "file[/c]");
    assert_eq!(assembled.exchange.exports.len(), 1);
}

#[test]
fn resources_of_the_original_are_translated() {
    let text = "graph: g
resources:
  line:
  - {name: x, file: /f, content: hello, state: exists}
  cron:
  - {name: x, trigger: OnCalendar, time: '*:0', unit: x.service, state: exists}
  mount:
  - {name: /mnt/, device: tmpfs, type: tmpfs, options: {ro: ''}, state: exists}
  sysctl:
  - {name: net.ipv4.ip_forward, value: '0', runtime: false, persist: true}
";
    let assembled = assemble(text, true);
    assert!(assembled.problems.is_empty(), "{}", assembled.problems);
    assert_eq!(vertices(&assembled), "line[x] cron[x] mount[/mnt/] sysctl[net.ipv4.ip_forward]");
    check_rejected(
        "resources:\n  cron:\n  - {name: x, trigger: OnBootSec, time: 5min}\n",
        "!cron[x]",
        "only the trigger OnCalendar",
    );
}
