//! `pause`, `resume` and `edit`.

use mgmt_testkit::process::ProgramOutput;
use mgmt_testkit::wait::wait_until;

use super::helpers::NOTIFYING;
use crate::site::{assert_has, site};

#[test]
fn a_pause_is_in_force_when_the_verb_returns() {
    let host = site(NOTIFYING);
    let agent = host.service();
    for (round, target) in ["file[a]", "file[*]", "a", ".", ""].into_iter().enumerate() {
        assert_has(&host.ok(&format!("pause {target} -m test")), &["paused until", "(in 60 min)", "(test)"]);
        host.replace("a", "by hand");
        agent.wait_for_log("not repaired while paused", round + 1);
        assert_has(&host.ends(1, "status --check").out, &["MGMT WARNING", "paused: ", "file[a]"]);
        assert_has(&host.ok("apply graph.yaml --hostname h"), &["paused"]);
        assert_has(&host.ok("plan graph.yaml --hostname h"), &["not while it is paused"]);
        assert_eq!(host.read("a"), "by hand");
        assert_has(&host.ok(&format!("resume {target}")), &["-by hand", "+right", "resumed"]);
        host.wait_for_file("runs", &"x".repeat(round + 2));
    }
}

#[test]
fn refreshes_during_a_pause_outlive_a_kill_and_happen_once() {
    let host = site(NOTIFYING);
    let agent = host.service();
    host.ok("pause exec[count]");
    for _ in 0..3 {
        host.replace("a", "wrong");
        host.wait_for_file("a", "right");
        host.wait_until_idle();
    }
    drop(agent);
    let _agent = host.service();
    assert_eq!(host.read("runs"), "x");
    host.ok("resume");
    host.wait_until_idle();
    assert_eq!(host.read("runs"), "xx");
}

#[test]
fn a_pause_follows_a_new_name_and_guards_its_path_from_a_purge() {
    let host = site(
        "resources:\n  file:\n  - {path: d/, state: exists, recurse: true, purge: true}\n  - {name: old, path: d/a, content: right}",
    );
    host.service().stop();
    assert_has(&host.ok("pause file[old]"), &["no agent is running"]);
    host.write("d/a", "by hand");
    host.edit("graph.yaml", "old", "new");
    let agent = host.service();
    host.edit("graph.yaml", "  - {name: new", "#");
    agent.wait_for_log("1 no longer in the graph", 1);
    host.write("d/foreign", "");
    wait_until("the purge works", || !host.path("d/foreign").exists());
    assert_eq!(host.read("d/a"), "by hand");
    assert_has(&host.mgmt(["doctor"]).out, &["file[old] matches nothing"]);
    host.ok("resume d/a");
    wait_until("the path is purged", || host.count("d") == 0);
}

#[test]
fn a_pause_ends_by_itself() {
    let host = site(NOTIFYING);
    let agent = host.start("graph.yaml");
    host.ok("pause a");
    host.write("a", "by hand");
    host.ok("pause a --for 2s");
    host.wait_for_file("a", "right");
    agent.wait_for_log("the pause ends in", 1);
    host.wait_for_output("who a", "the pause expired");
    host.ok("undo a");
    assert_eq!(host.read("a"), "by hand");
}

#[test]
fn unreadable_pauses_stop_all_changes() {
    let host = site(&format!("{NOTIFYING}\n== state/h/pauses\n{{\"format_version\": 2}}"));
    for verb in ["agent --config .", "apply graph.yaml", "pause", "resume"] {
        host.ends(76, &format!("{verb} --hostname h"));
    }
    host.edit("state/h/pauses", "2}", "1, \"pau");
    host.ends(1, "apply graph.yaml --hostname h");
    let _agent = host.service();
    assert_has(&host.ends(2, "status --check").out, &["cannot read", "mgmt resume"]);
    assert!(!host.path("a").exists());
    host.ok("resume");
    host.wait_for_file("a", "right");
}

#[test]
fn wrong_requests_are_refused() {
    let host = site(NOTIFYING);
    let _agent = host.service();
    assert_has(&host.ends(1, "pause count").err, &["did you mean 'exec[count]'"]);
    for line in ["pause --for 31d", "pause --for 0", "pause file[@@a]", "edit exec[count]"] {
        host.ends(64, line);
    }
    host.ok("pause");
    assert_has(&host.ends(1, "resume a").err, &["still covered by another pause"]);
}

#[test]
fn pausing_everything_delays_publications() {
    let host = site(
        "resources:\n  file:\n  - {name: '@@e', path: /e, content: one}\n== in/x\n== other.yaml\ncollect:\n- {kind: file, pattern: in/}",
    );
    let (agent, _other) = (host.service(), host.start("other.yaml --hostname other"));
    host.wait_for_file("in/e", "one");
    host.ends(64, "pause file[e] --hostname h");
    host.ok("pause --hostname h");
    host.edit("graph.yaml", "one", "two");
    agent.wait_for_log("converged after", 2);
    // A later write of the same host has arrived.
    host.ok("kv put later 1 --hostname h");
    host.wait_for_output("kv get later --hostname other", "1");
    assert_eq!(host.read("in/e"), "one");
    host.ok("resume --hostname h");
    host.wait_for_file("in/e", "two");
}

#[test]
fn edit_renews_its_pause_checks_the_result_and_names_the_line() {
    let host = site("resources:\n  file:\n  - {path: a, content: right, check: 'grep -q right %s'}");
    let _agent = host.service();
    assert_has(&host.with_editor("true", "edit a").out, &["unchanged; resumed"]);
    host.ok("status --check");
    host.write_script("editor", "#!/bin/sh\ncat new >$1; sleep $(cat time)");
    let edit = |text: &str, time: &str| {
        host.write("new", text);
        host.write("time", time);
        host.with_editor("./editor", "edit a --for 4s")
    };
    edit("wrong", "0").shows(1, &["Your version is not installed", ".mgmt-edit-"]);
    assert_eq!(host.shell("cat a .mgmt-edit-*"), "rightwrong");
    edit("also right", "5").shows(0, &["+also right", "graph.yaml:3"]);
    assert_eq!(host.read("a"), "also right");
}

#[test]
fn edit_refuses_a_file_whose_check_cannot_run_because_the_graph_is_invalid() {
    let host = site("resources: {file: [{path: a, content: right, check: 'grep -q right %s'}]}");
    assert_eq!(host.service().stop(), 0);
    host.write("graph.yaml", "resources: [");
    let _agent = host.service();
    host.with_editor("echo wrong >", "edit a").shows(69, &["has a `check`"]);
    assert_eq!(host.read("a"), "right");
}

#[test]
fn the_pause_of_one_operator_outlasts_that_of_another() {
    let host = site(NOTIFYING);
    let _agent = host.service();
    let by = |operator: &str, line: &str| ProgramOutput::run(host.command(line.split(' ')).env("SUDO_USER", operator));
    by("alice", "pause a --for 3d -m migration").expect_code(0);
    host.write("a", "by hand");
    ProgramOutput::run(host.command(["edit", "a"]).envs([("SUDO_USER", "bob"), ("EDITOR", "true")]))
        .shows(0, &["still paused", "alice"]);
    by("bob", "pause a --for 2s").shows(0, &["this does not end", "alice"]);
    by("bob", "resume a").expect_code(0);
    assert_has(&host.ok("recheck"), &["migration"]);
    assert_eq!(host.read("a"), "by hand");
    by("alice", "pause a --for 1h").shows(0, &["this replaces", "migration"]);
    by("bob", "resume a --yes").shows(0, &["ends another operator's pause"]);
}

#[test]
fn meta_at_the_top_reaches_resources_modules_and_collected_ones() {
    let host = site(
        "
values: {watch: true}
meta: {noop: '{{ watch }}'}
use: [{module: m.yaml}]
collect: [{kind: file, pattern: in/}]
resources:
  file:
  - {path: a, content: x, meta: {retry: 1}}
  - {path: b, content: x, meta: {noop: false}}
  - {name: '@@e', path: /e, content: x}
== in/keep
== m.yaml
resources: {file: [{path: c, content: x}]}",
    );
    host.ok("apply graph.yaml");
    assert_eq!(["a", "b", "c", "in/e"].map(|name| host.read(name)), ["", "x", "", ""]);
    host.ok("apply graph.yaml --set watch=false");
    assert_eq!(["a", "c", "in/e"].map(|name| host.read(name)), ["x"; 3]);
    host.edit("graph.yaml", "{noop: '", "{nop: '");
    assert_has(&host.ends(65, "validate graph.yaml").err, &["did you mean 'noop'"]);
}
