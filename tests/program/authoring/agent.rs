//! A running agent follows the files of its site, waits for values, and checks new versions.

use std::fs;

use mgmt_testkit::wait::wait_until;

use crate::site::site;

#[test]
fn an_edit_of_any_part_renders_only_what_names_it() {
    let site = site(
        r#"
values: {a: 1, b: 1}
layers: [{file: later/on/values.yaml, optional: true}]
use: [{module: m, with: {a: "{{ a }}", b: "{{ b }}"}}]
== modules/m/graph.yaml
values: {a: , b: }
resources:
  file:
  - {path: ../../a, template: a.j2}
  - {for: n in range(20), path: "../../b{{ n }}", template: b.j2}
== modules/m/a.j2
{% include 'part.j2' %}
== modules/m/part.j2
a={{ a }}
== modules/m/b.j2
b={{ b }} {{ facts.cpus }}"#,
    );
    let agent = site.start(".");
    site.write("later/on/values.yaml", "a: 2");
    site.wait_for_file("a", "a=2\n");
    site.edit("modules/m/part.j2", "a=", "A=");
    site.wait_for_file("a", "A=2\n");
    agent.wait_for_log("20 kept, 1 changed", 2);
    let log = agent.log();
    assert_eq!(
        log.lines().filter_map(|line| Some(line.split_once("rendered ")?.1)).collect::<Vec<_>>(),
        ["21 templates", "1 template", "1 template"]
    );

    site.edit("modules/m/graph.yaml", "a.j2", "new.j2");
    agent.wait_for_log("the previous graph keeps running", 1);
    site.write("modules/m/new.j2", "new");
    site.wait_for_file("a", "new");
    site.shell("cp -r modules v2; printf v2 >v2/m/new.j2; mv modules v1; ln -s v2 modules");
    site.wait_for_file("a", "v2");
    site.write("v2/m/new.j2", "behind the link");
    site.wait_for_file("a", "behind the link");
}

#[test]
fn a_directory_is_followed() {
    let site = site("#\n== site.d/README");
    let agent = site.start("site.d");
    site.write("site.d/a.yaml", "resources: {file: [{path: ../a, content: a}]}");
    site.wait_for_file("a", "a");
    fs::remove_file(site.path("site.d/a.yaml")).unwrap();
    agent.wait_for_log("1 no longer in the graph", 1);
}

const WAITING: &str = r#"
resources:
  file:
  - {path: copy, content: "{{ file('input') }}"}
  - {path: later, content: x, after: ["file[copy]"]}
  - {path: made/, state: exists, recurse: true, purge: true}
  - {path: other/, state: exists, recurse: true, purge: true}
  - {for: "word in file('input').split()", path: "made/{{ word }}", content: x}
== made/old
== other/stray"#;

#[test]
fn a_value_that_is_not_there_holds_back_only_its_users() {
    let site = site(WAITING);

    assert!(site.ok("plan .").contains("file[copy]: unknown, because it waits for the file"));
    assert!(site.ends(1, "apply .").err.contains("file[copy]: not applied: it waits for the file"));
    assert_eq!(
        ["copy", "later", "made/old", "other/stray"].map(|path| site.path(path).exists()),
        [false, false, true, false]
    );

    let _agent = site.start(".");
    site.shell("echo one two >new; chmod 644 new; mv new input");
    site.wait_for_file("later", "x");
    wait_until("the purge", || !site.path("made/old").exists() && site.path("made/two").exists());
    fs::remove_file(site.path("input")).unwrap();
    site.wait_for_output("status", "file[copy], waits for the file");
    site.shell("rm copy made/one");
    site.wait_for_file("copy", "one two");
    site.wait_for_file("made/one", "x");
    assert!(site.path("made/two").exists());
}

#[test]
fn one_run_uses_a_private_file_that_it_has_made() {
    let site = site(
        "resources:\n  exec: [{name: key, cmd: 'umask 077; echo $((6 * 7007)) >key', shell: sh, cwd: ., creates: key}]\n  file: [{path: out, content: \"{{ file('key') }}\"}]",
    );
    site.ok("apply .");
    assert_eq!(site.read("out"), "42042");
    site.write("out", "");
    assert!(!(site.ok("plan .") + &site.ok("expand .")).contains("42042"));
}

#[test]
fn a_failed_check_keeps_the_old_file_and_refreshes_nothing() {
    let site = site(
        r#"
values: {text: if}
resources:
  file: [{path: etc/whole, content: "{{ text }}\n", check: sh -n %, notify: ["exec[reload]"]}]
  line: [{name: part, path: etc/part, line: "{{ text }}", check: sh -n %, notify: ["exec[reload]"]}]
  exec: [{name: reload, cmd: touch etc/reloaded, cwd: ., refreshonly: true}]
== etc/whole
old
== etc/part
old"#,
    );
    assert_eq!(site.ends(1, "apply .").out.to_lowercase().matches("syntax error").count(), 2);
    assert_eq!(site.shell("ls -A etc; cat etc/*"), "part\nwhole\nold\nold\n");
    site.ok("apply . --set text=new");
    assert_eq!(site.shell("ls -A etc; cat etc/*"), "part\nreloaded\nwhole\nold\nnew\nnew\n");
}
