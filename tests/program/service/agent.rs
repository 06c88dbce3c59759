//! `mgmt agent`: its graph directory, its settings, and its commands across restarts.

use std::time::{Duration, Instant};

use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until};
use rustix::process::Signal;

use super::helpers::NOTIFYING;
use crate::site::{assert_has, site};

#[test]
fn the_agent_stays_and_follows_its_graph_directory() {
    let host = site("");
    let agent = host.agent("agent --config .".split(' '));
    host.wait_for_output("status", "no such file");
    host.shell("mkdir graph.d");
    host.wait_for_output("status --check", "MGMT OK: 0 of 0");
    assert!(host.json("status")["mesh"].is_null());
    host.write("graph.d/a.yaml", "resources: {file: [{path: ../a, contnt: right}]}");
    host.wait_for_output("status", "a.yaml:1:");
    host.shell("chmod 777 graph.d");
    host.edit("graph.d/a.yaml", "contnt", "content");
    host.wait_for_output("status", "1 error: ");
    host.wait_for_output("status", "chmod go-w");
    host.shell("chmod 664 graph.d/a.yaml; chmod 755 graph.d");
    host.wait_for_output("status", "a.yaml is writable by other users. Run: chmod go-w");
    assert!(!host.path("a").exists());
    host.shell("chmod go-w graph.d/a.yaml");
    host.wait_for_file("a", "right");
    for (change, message) in [("rm graph.d/a.yaml", "is now empty"), ("rmdir graph.d", "no such file")] {
        host.shell(change);
        host.wait_for_output("status", message);
        host.shell("rm a");
        host.wait_for_file("a", "right");
    }
    host.write("graph.d/b.yaml", "resources: {}");
    host.wait_for_output("status --check", "MGMT OK: 0 of 0");
    assert_eq!(agent.stop(), 0);
}

#[test]
fn later_settings_win_and_show_their_place() {
    let host = site(&format!(
        "{NOTIFYING}\n== agent.yaml\n\u{feff}removals: 5\r\nlabels: {{a: b, c: d}}\r\nmesh: {{token: hush}}\n== agent.d/1.yaml\n# old line ends\rremovals: .inf\n== agent.d/.swap.yaml\n]"
    ));
    let text = host.ok("agent --config . --print-config --label c=e").replace(host.root.to_str().unwrap(), "");
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_has(
        &text,
        &[
            "removals: .inf # /agent.d/1.yaml:2",
            "labels.a: b # /agent.yaml:2",
            "labels.c: e # command line",
            "mesh.token: (hidden)",
            "noop: false # built-in",
        ],
    );
    for (wrong, message) in [
        ("nop: true", "did you mean 'noop'"),
        ("undo: {size: 5}", "with its unit"),
        ("metrics: true", "expected a map"),
        ("on_drift: {command: a b}", "write a list"),
        ("mesh: {expect: 99999}", "too large"),
        ("on_drift: {user: a}", "'command' is missing"),
    ] {
        host.write("agent.yaml", wrong);
        assert_has(&host.ends(65, "agent --config . --print-config").err, &["agent.yaml:1:", message]);
    }
    host.write(
        "agent.yaml",
        include_str!("../../../.packaging/agent.yaml")
            .replace("# me", "me")
            .replace("# on_", "on_")
            .replace("# y", "y"),
    );
    host.ok("agent --config . --print-config");
}

#[test]
fn wrong_settings_and_noop_stop_changes_in_the_same_process() {
    let host = site(&format!("{NOTIFYING}\n== agent.yaml\nnoop: maybe"));
    let agent = host.service();
    assert_has(&host.ok("status"), &["repairs are disabled", "agent.yaml:1"]);
    host.edit("agent.yaml", "maybe", "true");
    host.wait_for_output("status", "would change");
    assert!(!host.path("a").exists());
    host.edit("agent.yaml", "true", "false");
    host.wait_for_file("a", "right");
    host.write("agent.d/a.yaml", "[");
    host.wait_for_output("status", "repairs are disabled");
    host.replace("a", "by hand");
    host.wait_for_output("status", "file[a]: content differs");
    host.shell("rm agent.d/a.yaml");
    host.wait_for_file("a", "right");
    assert_eq!(host.json("status")["pid"], agent.pid());
}

#[test]
fn a_hup_during_a_restart_does_not_end_the_agent() {
    let host =
        site("resources:\n  exec:\n  - {name: e, cmd: 'grep -q \"^SigBlk:.0*$\" /proc/self/status', ifcmd: 'true'}");
    let agent = host.service();
    for round in 1..=3 {
        host.replace("agent.yaml", format!("labels: {{round: {round}}}"));
        // The signals must be dense to hit the moment of the restart, and `wait_until` polls ever more slowly.
        let start = Instant::now();
        while host.read("state/h/history/current.jsonl").matches("\"started\"").count() <= round {
            assert!(start.elapsed() < WAIT_MAX, "it has not started again:\n{}", agent.log_tail());
            agent.signal(Signal::HUP);
            delay_for(Duration::from_millis(5));
        }
    }
    host.wait_for_output("status --check", "MGMT OK: 1 of 1");
}

#[test]
fn after_a_kill_a_finished_command_stays_done_and_a_running_one_is_ended_first() {
    let host = site(
        "
resources:
  exec:
  - {name: once, cmd: 'printf x >>runs', shell: /bin/sh, cwd: .}
  - {name: long, cmd: 'flock -n -F lock sh long', cwd: ., after: ['exec[once]']}
== long
test -e begun || { printf yes >begun; exec sleep 100; }",
    );
    let agent = host.agent("agent --config . --graph graph.yaml --hostname h".split(' '));
    host.wait_for_file("begun", "yes");
    wait_until("the command is recorded", || host.count("state/h/running") == 1);
    drop(agent);
    let agent = host.service();
    assert_has(&agent.log(), &["terminating process group", "1 change, 0 failures"]);
    host.edit("graph.yaml", "printf x", "printf y");
    host.wait_for_file("runs", "xy");
    agent.stop();
    host.ok("run --converged-timeout 0 graph.yaml --hostname h");
    assert_eq!(host.read("runs"), "xyy");
}

#[test]
fn the_agent_does_not_remove_or_stop_itself() {
    let host = site("resources:\n  pkg: [{name: mgmt, state: uninstalled}]\n  svc: [{name: mgmt, startup: disabled}]");
    let agent = host.agent("agent --config . --graph graph.yaml --noop".split(' '));
    agent.wait_for_log("waiting for a valid graph", 1);
    assert_has(&agent.log(), &["cannot uninstall itself", "cannot stop or disable itself"]);
}

#[test]
fn a_service_without_a_graph_joins_and_stays_a_member() {
    let host = site("== graph.d/.keep");
    let _founder = host.start("empty --hostname a --prefix other");
    host.wait_for_output("status --prefix other", "leader, quorum ok");
    let (token, status) = (host.ok("token create --prefix other"), host.json("status --prefix other"));
    let address = status["mesh"]["address"].as_str().unwrap();
    let agent = host.agent("agent --config .".split(' '));
    agent.wait_for_log("converged after", 1);
    host.write(
        "agent.yaml",
        format!(
            "hostname: b\nmesh: {{seeds: ['{address}'], listen: '127.0.0.1:0', token_file: token, leave_on_exit: true}}"
        ),
    );
    host.wait_for_output("status", "continuing without a mesh");
    host.replace("token", &token);
    host.wait_for_output("status", "following a, quorum ok");
    let member = host.json("status")["mesh"]["raft_id"].take();
    host.replace("agent.yaml", "");
    agent.wait_for_log("converged after", 3);
    host.wait_for_output("status", "following a, quorum ok");
    assert_eq!(host.json("status")["mesh"]["raft_id"], member);
}
