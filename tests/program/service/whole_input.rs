//! A graph or the settings are used only when they are complete.

use std::fs::{self, File};
use std::io::Write as _;

use mgmt_testkit::process::TestProcess;

use crate::site::{SiteDirectory, assert_has, site};

/// A purge, and in other files what it has to spare: by a graph file, a module, and a value.
const PURGING: &str = "
== graph.d/a.yaml
layers: [{file: values/all.yaml}]
values: {names: []}
use: [{module: m}]
resources:
  file:
  - {path: ../data/, state: exists, recurse: true, purge: true}
  - {for: name in names, path: '../data/{{ name }}', content: first, replace: false}
  - {path: ../page, template: page.j2}
== graph.d/b.yaml
resources: {file: [{path: ../data/graph, content: first, replace: false}]}
== graph.d/modules/m/graph.yaml
resources: {file: [{path: ROOT/data/module, content: first, replace: false}]}
== graph.d/values/all.yaml
names: [value]
== graph.d/page.j2
a whole page";
const INPUTS: [&str; 4] = ["b.yaml", "modules/m/graph.yaml", "values/all.yaml", "page.j2"];
const DATA: [&str; 3] = ["data/graph", "data/module", "data/value"];

fn host_with_data() -> (SiteDirectory, TestProcess) {
    let host = site(&format!("# unused{PURGING}"));
    host.edit("graph.d/modules/m/graph.yaml", "ROOT", host.path("").to_str().unwrap());
    let agent = host.agent("agent --config . --hostname h".split(' '));
    agent.wait_for_log("converged after", 1);
    DATA.iter().for_each(|file| host.write(file, "of the users"));
    (host, agent)
}

#[track_caller]
fn assert_nothing_is_lost(host: &SiteDirectory) {
    host.ok("recheck");
    assert_eq!(DATA.map(|file| host.read(file)), ["of the users"; 3]);
    assert_eq!(host.read("page"), "a whole page\n");
}

#[test]
fn an_open_file_of_the_graph_waits_for_its_writer_who_is_named() {
    let (host, _agent) = host_with_data();
    for name in INPUTS.map(|name| format!("graph.d/{name}")) {
        let text = host.read(&name);
        // If the test opened the file itself, the child of another test could inherit it for a moment, and be named.
        let shell = ["sh", "-c", r#"exec cat >"$0""#];
        let mut writer = host.command_of(&shell, [&name]).stdin(std::process::Stdio::piped()).spawn().unwrap();
        host.wait_for_output("status", &name);
        let process = format!("(process {})", writer.id());
        assert_has(&host.ends(1, "status --check").out, &[&process, "when the file is closed"]);
        assert_nothing_is_lost(&host);
        writer.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        assert!(writer.wait().unwrap().success());
        host.wait_for_output("status --check", "MGMT OK");
        assert_nothing_is_lost(&host);
    }
}

#[test]
fn a_file_that_is_away_for_a_moment_changes_nothing_and_one_that_stays_away_counts() {
    let (host, _agent) = host_with_data();
    for name in INPUTS.map(|name| host.path(&format!("graph.d/{name}"))) {
        fs::rename(&name, host.path("away")).unwrap();
        host.shell("sleep 0.2");
        fs::rename(host.path("away"), &name).unwrap();
        assert_nothing_is_lost(&host);
    }
    fs::remove_file(host.path("graph.d/b.yaml")).unwrap();
    host.wait_for_file("data/graph", "");
}

#[test]
fn neither_a_restart_nor_a_wrong_ending_lets_a_purge_take_the_data_of_a_missing_file() {
    let (host, agent) = host_with_data();
    assert_eq!(agent.stop(), 0);
    host.shell("mv graph.d/b.yaml graph.d/b.yml");
    let agent = host.agent("agent --config . --hostname h".split(' '));
    host.wait_for_output("status", "b.yml is no longer read");
    host.shell("mv graph.d/b.yml graph.d/b.yaml");
    host.wait_for_output("status --check", "MGMT OK: 5 of 5");
    assert_eq!(agent.stop(), 0);
    host.shell("mv graph.d/b.yaml away");
    let agent = host.agent("agent --config . --hostname h".split(' '));
    agent.wait_for_log("converged after", 1);
    host.shell("mv away graph.d/b.yaml");
    host.wait_for_output("status --check", "MGMT OK: 5 of 5");
    assert_nothing_is_lost(&host);
}

#[test]
fn noop_does_not_end_while_the_settings_are_written() {
    let host = site("resources: {file: [{path: a, content: right}]}\n== agent.yaml\nnoop: true\n== a\nby hand");
    let _agent = host.service();
    let mut writer = File::create(host.path("agent.yaml")).unwrap();
    host.wait_for_output("status", "changes to the settings take effect when");
    writer.write_all(b"noop: true\n").unwrap();
    drop(writer);
    host.shell("mv agent.yaml away; sleep 0.2; mv away agent.yaml");
    assert_has(&host.ok("recheck"), &["`noop` is on"]);
    assert_eq!(host.read("a"), "by hand\n");
}

#[test]
fn a_single_run_waits_for_the_writer_of_its_graph() {
    let host = site("== data/kept\nof the users");
    let mut writer = File::create(host.path("graph.yaml")).unwrap();
    writer.write_all(b"resources:\n  file:\n  - {path: data/, recurse: true, purge: true}\n").unwrap();
    writer.set_modified(std::time::UNIX_EPOCH).unwrap();
    // A program's own ancestors do not count as writers.
    let mut holder =
        host.command_of(&["cat"], [""; 0]).stdin(std::process::Stdio::piped()).stdout(writer).spawn().unwrap();
    for verb in ["plan", "validate"] {
        assert_has(&host.ends(0, &format!("{verb} graph.yaml")).err, &["the graph may be incomplete"]);
    }
    let mut run = host.agent(["apply", "graph.yaml"]);
    run.wait_for_log("waiting for it to finish", 1);
    holder.stdin.take().unwrap().write_all(b"  - {path: data/kept}\n").unwrap();
    assert!(holder.wait().unwrap().success());
    assert_eq!((run.wait_for_exit(), host.read("data/kept")), (0, "of the users\n".to_owned()));
}

#[test]
fn an_edit_names_a_slow_writer_and_keeps_its_output() {
    let host = site("resources: {line: [{name: l, path: edited, line: ours}]}");
    let output = File::create(host.path("edited")).unwrap();
    let mut holder =
        host.command_of(&["cat"], [""; 0]).stdin(std::process::Stdio::piped()).stdout(output).spawn().unwrap();
    // A descriptor of the caller does not make the run wait for its graph.
    let _graph = File::options().append(true).open(host.path("graph.yaml")).unwrap();
    let mut run = host.agent(["apply", "graph.yaml"]);
    run.wait_for_log(&format!("cat (process {}); the edit waits", holder.id()), 1);
    holder.stdin.take().unwrap().write_all(b"theirs\n").unwrap();
    assert!(holder.wait().unwrap().success());
    assert_eq!((run.wait_for_exit(), host.read("edited")), (0, "theirs\nours\n".to_owned()));
}
