//! A graph that follows values and edits step by step equals one that is assembled from nothing, and only the readers of
//! a change are built again.

use mgmt_store::Key;
use proptest::prelude::*;

use super::follower::Follower;
use super::steps::any_change;

/// In all these texts, `<a~b>` is a place that an edit switches between its alternatives.
const HEAD: &str = r#"values:
  word: <one~two~'3'~3>
  first: <one~two>
  port: <1~2~2~3>
  from_file: 0
  layered: base
  derived: '{{ word }}-{{ a }}'
  list: [{n: x, v: <1~2>}, {n: <y~y~y~z>, v: <1~2>}]
  named: '{{ keys|map(attribute="host")|list }}'
collect:
- {map: keys}
- {map: keys, as: two, min: 2}
- {hosts: ['h*'], as: all}
- {key: a, default: a0}
- {key: b}
- {kind: line, hosts: ['*']}
- {kind: file, pattern: /p/}
layers:
- {file: values.yaml}
- {when: a == 'a2', values: {layered: <chosen~other>}}
- {values: {far/text: '{{ a }}<~!>'}}
use:
- {module: ./module.yaml, name: near, with: {id: near, text: '{{ derived }}'}}
- {module: ./module.yaml, name: far, with: {id: far}, after: [<near~near~near~>]}
- {module: ./module.yaml, name: late, when: b != 'b3', with: {id: late, text: '{{ word }}'}}
sections:
"#;

const OTHER_FILES: [(&str, &str); 5] = [
    ("values.yaml", "from_file: <1~2>"),
    ("known.j2", "<A~B> {% for k in keys %}{{ k.host }} {{ k.value }}\n{% endfor %}{% include 'part.j2' %}"),
    ("part.j2", "<C~D~{{ word }}>"),
    ("unused.j2", "<E~F~F~F~{{ mistake }}>"),
    (
        "module.yaml",
        "values: {id: , text: none}
collect: [{key: c, default: c0}]
meta: {retry: <1~1~1~2>}
resources:
  file:
  - {path: '/m/{{ id }}/fixed', content: <one~two>}
  - {path: '/m/{{ id }}/text', content: '{{ text }}'}
  - {path: '/m/{{ id }}/key', content: '{{ c }}'}",
    ),
];

const DECLARATIONS: [&str; 27] = [
    "file: [{path: /q/known, template: known.j2}]",
    "file: [{path: /q/plain, content: <one~two>, owner: <root~root~daemon>}]",
    "file: [{path: /q/derived, content: '{{ derived }} {{ from_file }}'}]",
    "file: [{path: /q/layered, content: '{{ layered }}'}]",
    "file: [{for: e in list, path: '/q/list/{{ e.n }}', content: '{{ e.v }}'}]",
    "file: [{path: /q/host, content: \"{{ file('host') }}\"}]",
    "file: [{path: /q/either, content: \"{{ first if a == 'a1' else b }}\"}]",
    "file: [{path: /q/two, content: '{{ two|map(attribute=\"value\")|join }}'}]",
    "file: [{path: /q/all, content: '{{ all|map(attribute=\"address\")|join }} {{ named|join }}'}]",
    "file: [{when: a == '1', path: /q/unused, template: unused.j2}]",
    "file: [{when: a == '1', path: /q/never, content: '{{ <word~word~first~mistake> }}'}]",
    "file: [{when: a != 'a3', path: /q/perhaps, content: x}]",
    "file: [{path: /q/, recurse: true, purge: true, state: exists, owner: <root~daemon>}]",
    "file: [{path: /q/twice, content: '{{ a }}'}, {name: other, path: /q/twice, mode: '0600'}]",
    "file: [{path: /q/rival, content: <a1~a2>}, {name: rival, path: /q/rival, content: '{{ a }}'}]",
    "file: [{path: /etc/cron.d/q, content: \"x<~\\n>\"}]",
    "file: [{name: '@@shared', path: /shared, content: '{{ word }}'}]",
    "file: [{path: /q/timed, content: '{{ a }}', meta: {period: <1h~1h~2h>, poll: 5}}]",
    "file: [{path: /q/source, source: /q/<plain~known>}]",
    "file: [{path: /q/whole, content: \"<a1~a2>\\n\"}], line: [{name: in, path: /q/whole, starts: a, line: '{{ a }}'}]",
    "line: [{for: k in keys, name: '{{ k.host }}', path: /q/lines, starts: '{{ k.host }} ', line: '{{ k.host }} {{ k.value }}'}]",
    "line: [{name: own, path: /p/keys, starts: 'o ', line: 'o {{ port }}', after: 'module[near]'}]",
    "line: [{name: no, path: /p/keys, line: o 3, state: absent}]",
    "line: [{name: block, path: /p/keys, block: '{{ a[0] }} {{ port }}', sensitive: <false~false~true>}]",
    "ini: [{name: ini, path: /q/ini, key: k, value: '{{ b }}'}]",
    "exec: [{name: run, cmd: <true~false>, env: {A: '{{ a }}'}, after: ['file[/m/<near~near~far>/key]']}]",
    "file: [{path: /etc/systemd/system/q.service, content: \"[Service]\\nEnvironmentFile=/q/<env~none>\\n\"}, \
     {path: /q/env, content: x, notify: 'svc[q]'}], svc: [{name: q, state: running, refresh: reload}]",
];

/// The files with these declarations. Each of the `choices` picks an alternative, and the first one is the default.
fn site(declarations: &[&str], choices: &[usize]) -> Vec<(&'static str, String)> {
    let graph = declarations.iter().fold(HEAD.to_owned(), |text, it| format!("{text}- resources: {{{it}}}\n"));
    let mut choices = choices.iter().copied();
    let mut choose = |(index, piece): (usize, &str)| {
        let choice = if index % 2 == 1 { choices.next().unwrap_or(0) } else { 0 };
        piece.split('~').cycle().nth(choice).unwrap().to_owned()
    };
    let files = OTHER_FILES.into_iter().chain([("graph.yaml", &*graph)]);
    files.map(|(name, text)| (name, text.split(['<', '>']).enumerate().map(&mut choose).collect())).collect()
}

fn key(name: &str, value: &str) -> (String, String) {
    (format!("k/{name}"), value.to_owned())
}

fn peer(host: &str, address: &str) -> (String, String) {
    (format!("{}{host}", Key::PEERS), address.to_owned())
}

fn announced(host: &str, value: &str) -> (String, String) {
    (format!("m/keys/{host}"), value.to_owned())
}

fn start(declarations: &[&str]) -> Follower {
    let hosts = ["h0", "h1"].into_iter().flat_map(|host| [peer(host, "10.0.0.1:1"), announced(host, "1")]);
    let files = [site(declarations, &[]), vec![("host", "0".to_owned())]].concat();
    Follower::with_files(&files, hosts.chain([key("a", "a1"), key("b", "b1")]))
}

#[test]
fn only_the_readers_of_a_change_are_built_again() {
    let mut follower = start(&DECLARATIONS[..6]);
    assert_eq!(follower.step([peer("h2", "10.0.0.2:1")]), Some(0));
    assert_eq!(follower.step([announced("h2", "1")]), Some(1));
    assert_eq!(follower.step([key("b", "b2")]), Some(0));
    assert_eq!(follower.step([key("c", "c1")]), Some(3), "once in each module");
    assert_eq!(follower.step([key("a", "a2")]), Some(4), "through a value, a layer, `with`, and a value for a module");
    assert_eq!(follower.change_host("host", "1"), Some(1));
    let mut files = site(&DECLARATIONS[..6], &[]);
    let edits = [
        ("plain, content: one", "plain, content: two", Some(1)),
        ("x, v: 1", "x, v: 5", Some(1)),
        ("from_file: 1", "from_file: 2", Some(1)),
        ("C", "included", Some(1)),
        ("word: one", "word: two", Some(3)),
        ("/q/plain", "/q/other", None),
    ];
    for (old, new, built) in edits {
        files.iter_mut().for_each(|(_, text)| *text = text.replace(old, new));
        assert_eq!(follower.edit(&files), built, "{new}");
    }
}

#[test]
fn a_key_takes_the_place_of_its_default_without_an_assembly() {
    let text = "collect: [{key: a, default: x}]\nresources: {file: [{path: /q/a, content: '{{ a }}'}]}";
    assert_eq!(Follower::new(text, []).step([key("a", "y")]), Some(1));
}

#[test]
fn a_mistake_in_an_unused_branch_is_not_blamed_on_other_hosts() {
    let text = "collect: [{key: a}]\nresources: {file: [{when: a == '1', path: /q/a, content: '{{ a }}'}]}";
    let mut follower = Follower::new(text, [key("a", "x")]);
    follower.edit(&[("graph.yaml", text.replace("{{ a }}", "{{ mistake }}"))]);
    assert_eq!(follower.assembled.problems.errors(), 1, "{}", follower.assembled.problems);
}

#[test]
fn a_link_that_has_moved_leads_to_an_assembly() {
    let directory = tempfile::tempdir().unwrap();
    let (top, link) = (directory.path().display(), directory.path().join("current"));
    let graph = |text: &str| {
        let files =
            format!("[{{path: {top}/one/f, content: {text}}}, {{path: {top}/current/f, content: '{{{{ a }}}}'}}]");
        format!("collect: [{{key: a}}]\nresources: {{file: {files}}}")
    };
    let mut follower = Follower::new(&graph("x"), [key("a", "x")]);
    std::os::unix::fs::symlink("two", &link).unwrap();
    assert_eq!(follower.edit(&[("graph.yaml", graph("y"))]), None);
    assert_eq!(follower.step([key("a", "y")]), Some(1));
    std::fs::remove_file(&link).and_then(|()| std::os::unix::fs::symlink("one", &link)).unwrap();
    assert_eq!(follower.step([key("a", "z")]), None);
    assert_eq!(follower.assembled.exchange.waiting.len(), 1);
}

#[derive(Debug, Clone)]
enum Step {
    Mesh(Vec<(String, String)>),
    Host(u8),
    /// A place, and its alternative.
    Edit(prop::sample::Index, usize),
}

fn any_step() -> impl Strategy<Value = Step> {
    let pick = |words: &'static [&'static str]| prop::sample::select(words);
    let hosts = || pick(&["h0", "h1", "h2", "x"]);
    let entry = prop_oneof![
        2 => pick(&["a1", "a2", "a1", "a2", "a3", "b", ""]).prop_map(|value| key("a", value)),
        1 => pick(&["b1", "b2", "b1", "b2", "b3", ""]).prop_map(|value| key("b", value)),
        1 => pick(&["c1", "c2", ""]).prop_map(|value| key("c", value)),
        1 => (hosts(), pick(&["10.0.0.1:1", "10.0.0.2:1", ""])).prop_map(|(host, address)| peer(host, address)),
        2 => (hosts(), pick(&["1", "2", "3", "[1]", "two\nlines", ""])).prop_map(|(host, it)| announced(host, it)),
        1 => any_change(),
    ];
    prop_oneof![
        8 => prop::collection::vec(entry, 1..3).prop_map(Step::Mesh),
        1 => (0..3u8).prop_map(Step::Host),
        8 => (any::<prop::sample::Index>(), 0..60usize).prop_map(|(place, choice)| Step::Edit(place, choice)),
    ]
}

/// Random steps seldom meet a given place twice.
#[test]
fn each_edit_and_its_reversal_give_the_graph_of_a_new_assembly() {
    let first = places(&[]);
    for declaration in DECLARATIONS.iter().filter(|it| it.contains('<')).map(std::slice::from_ref) {
        let mut follower = start(declaration);
        for (place, choice) in (first..places(declaration)).flat_map(|place| [1, 2, 3, 0].map(|it| (place, it))) {
            follower.edit(&site(declaration, &[vec![0; place], vec![choice]].concat()));
        }
    }
}

fn places(declarations: &[&str]) -> usize {
    let texts = OTHER_FILES.iter().map(|(_, text)| text).chain([&HEAD]).chain(declarations);
    texts.map(|text| text.matches('<').count()).sum()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn each_step_gives_the_graph_of_a_new_assembly(
        declarations in prop::sample::subsequence(&DECLARATIONS[..], 3..8),
        steps in prop::collection::vec(any_step(), 25),
    ) {
        let (mut follower, mut choices) = (start(&declarations), vec![0; places(&declarations)]);
        for step in steps {
            match step {
                Step::Mesh(changes) => follower.step(changes),
                Step::Host(number) => follower.change_host("host", &number.to_string()),
                Step::Edit(place, choice) => {
                    *place.get_mut(&mut choices) = choice;
                    follower.edit(&site(&declarations, &choices))
                }
            };
        }
    }
}

#[test]
fn a_note_does_not_prevent_an_update() {
    let graph = "resources:\n  file:\n  - path: /p/a\n    meta: {timeout: 30}\n    content: one\n";
    let mut follower = Follower::new(graph, []);
    assert!(!follower.assembled.problems.is_empty());
    assert_eq!(follower.edit(&[("graph.yaml", graph.replace("one", "two"))]), Some(1));
}
