//! What leaves a graph of files and lines is pruned or named. Units, jobs and accounts are in the lab.

use mgmt_testkit::process::MGMT;
use mgmt_testkit::wait::wait_until;

use crate::site::{SiteDirectory, assert_has, site};

/// Each paragraph is a story on a new host. `= FILES; KINDS` writes and applies a site with a name, `~` one without,
/// and `:` only writes one. A word in `FILES` is a file. `$` is a command that succeeds, in which `m` is mgmt.
/// `>` is in the last output, and `!>` is not.
const STORIES: &str = r#"
# a made file is planned, pruned once, and can be brought back
= a
:
$ m plan graph.yaml; test -e a
> - file[
=
!> remnant
$ test ! -e a; m undo $PWD/a --yes; m resume --yes
!> will be reverted
=
$ test -e a

# without a name it is only named, also when the name comes later
~ a, b
~ b
> note: remnant
= b
=
$ test -e a; test ! -e b; m prune; test -e a
> add --yes
$ m prune --yes; test ! -e a; m prune
> no remnants

# another name, spelling or kind for one path
$ mkdir real; ln -s real link
= {name: one, path: a, content: x}, link/b, c
= {name: two, path: a, content: x}, real/b; line: [{name: l, path: c, line: x}]
> 4 ok
$ test -e a; test -e real/b; test -e c

# found, changed and sensitive files go only by their names
$ echo old >a
= a, b, {path: c, content: hunter2, sensitive: true}
$ echo more >>b
=
> it existed before mgmt managed it
> it has changed
> it is sensitive
$ m prune '*' --yes; test -e a; test -e b; test -e c
$ m prune $PWD/a $PWD/b --yes; test ! -e a; test ! -e b; m prune --keep --yes; test -e c
=
!> remnant

# a removal by name that is refused fails
= {path: d/, state: exists}
$ touch d/data
=
$ m prune $PWD/d --yes && exit 9; m prune $PWD/d/ --yes && exit 9; test -e d/data
> was not removed

# a found file among new ones stays
$ mkdir new old; printf x >old/b
= new/a, new/b, old/a, {path: old/b, content: x}, old/c
=
$ test "$(find new old -type f)" = old/b

# a file that a command of the same run has brought is found
= {path: a, content: x, after: ['exec[e]']}; exec: [{name: e, cmd: touch HERE/a}]
=
> it existed before mgmt managed it

# a file that a person has made after a failure is found
: {path: d/a, content: x}
$ ! m apply graph.yaml
$ mkdir d; printf x >d/a
= {path: d/a, content: x}
=
> it existed before mgmt managed it

# a crash does not turn made into found
$ echo s >source
: {name: a, path: a, content: x}, {name: b, path: b, source: source}; exec: [{name: e, cmd: 'kill -9 $(cat $(find HERE -path "*/apply/lock"))', shell: /bin/sh, after: ['file[a]', 'file[b]']}]
$ m apply graph.yaml || test $? = 137; test -e b
= {name: b, path: b, source: source}
=
$ test ! -e a; test ! -e b

# after a lost or damaged ledger all is found
= a
$ truncate -s -9 $(find . -name ledger)
= a
> it is truncated
=
> it existed before mgmt managed it

# an unwritable ledger stops no repair
= a
$ lock=$(find . -name ledger.lock); rm $lock; mkdir $lock
= b
> nothing is pruned
$ test -e a; test -e b

# made directories go if they are empty
= {path: d/, state: exists}, d/a, {path: e/, state: exists}, e/a, {path: f/g/a, content: x, parents: true}
$ echo data >e/data
=
> it is not empty
$ test ! -e d; test ! -e f; test "$(ls e)" = data

# added lines and blocks go, also after a change of their value
$ printf 'Port 1\nfound\n' >f; printf '[s]\n' >i
= ; line: [{name: a, path: f, line: added}, {name: b, path: f, line: found}, {name: c, path: f, line: Port 2, starts: Port}, {name: d, path: f, block: b}, {name: e, path: f, line: V 1, starts: V}, {name: n, path: new, line: x, create: true}], ini: [{name: i, path: i, section: s, key: k, value: v}]
= ; line: [{name: e, path: f, line: V 2, starts: V}]
=
> line[b]
> line[c]
$ test "$(xargs <f)" = 'Port 2 found'; test ! -e new; test "$(cat i)" = '[s]'

# a line that the graph still wants stays
$ touch f g
= ; line: [{name: a, path: f, line: x}, {name: b, path: g, line: x}]
= f; line: [{name: b, path: g, line: x, starts: x}]
!> remnant
$ grep x f; grep x g

# the ledger has no secret
$ touch f
= ; line: [{name: a, path: f, line: hunter2, sensitive: true}]
= ; line: [{name: a, path: f, line: hunter3, sensitive: true}]
> an earlier sensitive line
$ ! grep hunter $(find . -name ledger)
$ sed -i /hunter2/d f; m apply graph.yaml
!> remnant

# a block that shrinks to one of its lines
$ touch f
= ; line: [{name: a, path: f, block: "x\ny"}]
= ; line: [{name: a, path: f, line: y}]
$ test "$(cat f)" = y

# a file that a managed text names is still used
= a, b, {path: c, content: "include HERE/a;\n# HERE/b"}
= {path: c, content: "include HERE/a;\n# HERE/b"}
> uses it
$ test -e a; test ! -e b

# a found file keeps what it names, and no more
$ touch c
= a, b, {path: www/index, content: x, parents: true}, {path: c, content: "include HERE/a;root HERE/www;"}
=
> and may need it
$ test ! -e b; m prune --keep $PWD/c --yes
=
$ test -e a; test -e www/index

# a file that has left the source of a tree is named
$ mkdir s; touch s/a s/b
= {path: d/, source: s/, recurse: true}
$ rm s/a; m apply graph.yaml
> d/a is kept
=
> it is not empty
!> d/b

# a link that serves as a directory is named
$ mkdir d
= {path: l, source: d, symlink: true}
= {path: l/, state: exists}
> keeps its symlink

# a used file stays until its use ends
= a
= {path: copy, source: a}
> uses it
=
$ test ! -e a; test ! -e copy

# a refused successor keeps the old file
= a
: {path: b, content: x, check: 'false %'}
$ ! m apply graph.yaml && ! m apply graph.yaml && test -e a
> blocked by a new resource
= b
$ test ! -e a

# the old notify counts
= {path: a, content: x, notify: ['exec[e]', 'exec[gone]']}; exec: [{name: e, cmd: touch HERE/told, refreshonly: true}, {name: gone, cmd: 'true'}]
$ rm told
= ; exec: [{name: e, cmd: touch HERE/told, refreshonly: true}]
> exec[gone] is not notified
$ test -e told

# pauses, noop and partial runs prune nothing
= {name: a, path: a, content: x}, b
= {name: a, path: a, content: x}, {path: b, content: x, meta: {noop: true}}
:
$ m pause 'file[a]'; m apply graph.yaml; m resume --yes; m apply graph.yaml --noop; m apply graph.yaml --only 'file[base]'; test -e a
=
$ test ! -e a; test -e b

# a graph that waits prunes later
= a
: {path: b, content: "{{ file('HERE/value') }}"}
$ m apply graph.yaml || true; test -e a
> the graph is incomplete
$ touch value; m apply graph.yaml; test ! -e a

# a forgotten label is a warning until the next right run
: {path: a, content: x, hosts: [role=web]}
$ m apply graph.yaml --label role=web
= {path: a, content: x, hosts: [role=web]}, b
= {path: a, content: x, hosts: [role=web]}, c
> warning: remnant
$ test -e a; test ! -e b; m apply graph.yaml --label role=web
!> remnant

# a flapping value is no edit
$ echo 1 >value
= {path: a, content: x, when: "'1' in file('HERE/value')"}
$ : >value; m apply graph.yaml; test -e a
> not by an edit

# too many, and all
= {for: 'n in range(21)', path: 'f{{ n }}', content: x}
=
> `removals` limit allows
$ printf 'prune: site\nresources: {}' >graph.yaml; m apply graph.yaml; test -e base; test -e f1; m prune --yes; test ! -e f1

# a moved checkout prunes, and a copy does not
= a, b
: a
$ mv graph.yaml moved.yaml; m apply moved.yaml; test ! -e b
$ printf 'prune: site\nresources: {file: [{path: z, content: z}]}' >copy.yaml; m apply copy.yaml; test -e a
> at another path

# two graphs keep each other's work
= a, b
: a
$ sed s/site/other/ graph.yaml >other.yaml; m apply other.yaml; test -e b
=
> the graph other also declares it

# a dropped parameter is named until it is back
= {path: a, content: x, mode: '0600'}
= a
> keeps its mode
= {path: a, content: x, mode: '0644'}
= a
!> remnant

# a written absence ends the entry
= a
= {path: a, state: absent}
$ echo x >a
=
!> remnant
$ test -e a
"#;

fn write_graph(site: &SiteDirectory, switch: &str, resources: &str) {
    let (files, kinds) = resources.split_once("; ").unwrap_or((resources, ""));
    let file = |item: &str| {
        if item.contains([':', ']']) { item.to_owned() } else { format!("{{path: {item}, content: \"x\\n\"}}") }
    };
    let files: Vec<_> = files.split(", ").map(str::trim).filter(|item| !item.is_empty()).map(file).collect();
    let graph = format!(
        "{switch}\nresources: {{file: [{{name: base, path: base, content: x}}, {}], {kinds}}}",
        files.join(", ")
    );
    site.replace("graph.yaml", graph.replace("HERE/", "HERE").replace("HERE", &site.path("").display().to_string()));
}

#[test]
fn what_leaves_the_graph_is_pruned_or_named() {
    for story in STORIES.trim().split("\n\n") {
        let (site, mut output) = (site(""), String::new());
        let shell = |line: &str| site.shell(&format!("m() {{ {:?} \"$@\" --prefix state 2>&1; }}; {line}", *MGMT));
        for line in story.lines() {
            println!("{line}");
            match line.split_once(' ').unwrap_or((line, "")) {
                ("#", _) => {}
                (":", resources) => write_graph(&site, "prune: site", resources),
                (sign @ ("=" | "~"), resources) => {
                    write_graph(&site, if sign == "=" { "prune: site" } else { "" }, resources);
                    output = shell("m apply graph.yaml");
                }
                ("$", command) => output = shell(command),
                (">", text) => assert_has(&output, &[text]),
                ("!>", text) => assert!(!output.contains(text), "{output}"),
                _ => panic!("unknown step"),
            }
        }
    }
}

#[test]
fn an_agent_prunes_a_rename_at_once_and_a_mere_removal_on_request() {
    let site = site("");
    write_graph(&site, "prune: site", "a, b");
    let _agent = site.start("graph.yaml");
    write_graph(&site, "prune: site", "a, c");
    wait_until("b is pruned", || !site.path("b").exists());
    site.wait_for_output("status", "3 resources");
    write_graph(&site, "", "a");
    site.wait_for_output("status", "c is kept until you confirm");
    site.ok("status --check");
    assert_has(&site.ok("prune --yes"), &["pruned: 1 of 1"]);
    assert!(!site.path("c").exists() && !site.ok("status").contains("remnant"));
}

#[test]
fn an_edit_of_contents_alone_reaches_the_ledger() {
    let site = site("");
    let write = |files: &str| {
        let optional = "{path: c, content: x, when: \"'1' in file('HERE/value')\"}";
        write_graph(&site, "prune: site", &format!("{optional}, {files}"));
    };
    site.replace("value", "1");
    write("{path: a, content: one}");
    let _agent = site.start("graph.yaml");
    write("{path: a, content: two}");
    site.wait_for_file("a", "two");
    // That edit is no reason for what leaves later.
    site.replace("value", "0");
    site.wait_for_output("status", "not by an edit");
    write("{path: a, content: three}");
    site.wait_for_file("a", "three");
    write("b");
    wait_until("a is pruned", || !site.path("a").exists());
    write("{path: b, content: include HERE/c}");
    site.wait_for_output("status", "uses it");
}

#[test]
fn an_edit_of_contents_prunes_a_remnant_that_nothing_keeps_any_longer() {
    let site = site("");
    let write = |files: &str| write_graph(&site, "prune: site", files);
    write("{path: d/, state: exists}, {path: a, content: one}");
    let _agent = site.start("graph.yaml");
    site.replace("d/foreign", "");
    write("{path: a, content: two}");
    site.wait_for_file("a", "two");
    std::fs::remove_file(site.path("d/foreign")).unwrap();
    write("{path: a, content: three}");
    wait_until("d is pruned", || !site.path("d").exists());
}

#[test]
fn the_switch_takes_one_name() {
    for (files, message) in [
        ("prune: true\nresources: {}", "has to be a name"),
        ("prune:\nresources: {}", "has to be a name"),
        ("prune: '{{ host }}'\nresources: {}", "has to be a name"),
        ("use: [{module: m.yaml}]\n== m.yaml\nprune: m\nresources: {}", "a module cannot"),
    ] {
        assert_has(&site(files).ends(65, "validate graph.yaml").err, &[message]);
    }
}
