//! Green means checked: what is not in force shows in the status, and `recheck` checks everything.

use std::fs;

use super::helpers::NOTIFYING;
use crate::site::{assert_has, site};

#[test]
fn an_ignored_file_and_a_hook_that_cannot_run_are_warnings_everywhere() {
    let host = site("== graph.d/a.yaml\nresources: {noop: [{name: a}]}");
    let agent = host.agent("agent --config . --hostname h".split(' '));
    agent.wait_for_log("converged after", 1);
    for (file, text, warning) in [
        ("graph.d/b.yml", "resources: {}", "b.yml"),
        ("graph.d/C.YAML", "resources: {}", "C.YAML"),
        ("agent.d/a.yaml", "on_failure: {command: [/no/such/program]}", "the hook on_failure cannot run"),
        ("agent.d/b.yaml", "on_drift: {command: ['true'], user: no-such-user}", "the hook on_drift cannot run"),
    ] {
        host.wait_for_output("status --check", "MGMT OK");
        host.write(file, text);
        host.wait_for_output("status", warning);
        assert_has(&host.ends(1, "status --check").out, &["MGMT WARNING", warning]);
        assert_has(&host.mgmt(["doctor", "--hostname", "h"]).out, &[warning]);
        fs::remove_file(host.path(file)).unwrap();
    }
}

#[test]
fn a_warning_of_the_graph_is_a_note_that_leaves_the_check_alone() {
    let host = site(
        "resources:
  timer: [{name: t, interval: 1000, notify: ['exec[job]']}]
  exec: [{name: job, cmd: 'true', refreshonly: true}]
  file: [{path: meant-as-directory, state: exists, mode: '0755'}]",
    );
    assert_has(&host.ends(0, "validate graph.yaml").err, &["never runs exec[job]", "end it with a slash"]);
    let _agent = host.service();
    assert_has(&host.ok("status --check"), &["MGMT OK", "note: ", "graph.yaml:2", "never runs"]);
    assert_has(&host.json("status")["notes"].to_string(), &["never runs"]);
    assert_has(&host.ends(3, "status --check --nonsense").out, &["MGMT UNKNOWN"]);
}

#[test]
fn a_master_names_the_paused_hosts_of_its_mesh() {
    let host = site(NOTIFYING);
    let _one = host.start("empty --hostname one --new-cluster --listen 127.0.0.1:0");
    let _two = host.start("graph.yaml --hostname two --listen 127.0.0.1:0");
    host.ok("pause --hostname two --for 20d");
    host.wait_for_output("status --hostname one", "two: 2 of 2 resources paused");
    host.wait_for_output("status --check --hostname one", "MGMT OK: 0 of 0 ok; note: two: 2 of 2 resources paused");
}

#[test]
fn recheck_looks_at_what_is_polled_or_has_failed_and_repeats_no_command() {
    let host = site(
        "resources:
  file: [{path: polled, content: right, meta: {poll: 3600}}]
  exec:
  - {name: once, cmd: 'printf x >>once', shell: /bin/sh, cwd: .}
  - {name: failing, cmd: test -e mended, cwd: .}",
    );
    let _agent = host.service();
    host.write("polled", "wrong");
    assert_has(&host.ends(1, "recheck").out, &["exec[failing]"]);
    assert_eq!(host.read("polled"), "right");
    host.write("mended", "");
    host.ok("recheck");
    assert_eq!(host.read("once"), "x");
}

#[test]
fn recheck_compares_the_members_of_a_tree_that_had_no_event() {
    let host = site("resources: {file: [{path: to/, source: from/, recurse: true}]}");
    ["from/a", "to/a"].into_iter().for_each(|name| host.write(name, "right"));
    let _agent = host.service();
    fs::hard_link(host.path("to/a"), host.path("link")).unwrap();
    fs::write(host.path("link"), "wrong").unwrap();
    host.ok("recheck");
    assert_eq!(host.read("to/a"), "right");
}

#[test]
fn the_check_is_not_ok_while_a_failed_resource_is_tried_again() {
    let host = site(
        "resources: {exec: [{name: a, cmd: 'test -e slow && touch begun && sleep 100', shell: /bin/sh, cwd: ., watchfiles: [slow]}]}",
    );
    let _agent = host.service();
    host.ends(2, "status --check");
    host.write("slow", "");
    mgmt_testkit::wait::wait_until("it runs again", || host.path("begun").exists());
    assert_has(&host.ends(1, "status --check").out, &["1 retrying: exec[a]"]);
}

#[test]
fn a_guard_that_changes_its_mind_is_reported_and_its_command_does_not_run() {
    let host = site(
        "resources:
  exec:
  - {name: content, cmd: touch ran, nifcmd: test -e a, cwd: .}
  - {name: made, cmd: touch made, nifcmd: test -e made, cwd: .}
  - {name: eager, cmd: 'true', ifcmd: 'true'}
== a",
    );
    let _agent = host.service();
    // Both commands have run, so their guards are asked again. That of `made` comes first.
    host.wait_for_output("status", "note: exec[eager]: its guard still says");
    host.ok("status --check");
    host.shell("rm a made");
    assert_has(&host.ok("recheck"), &["warning: exec[content]: its guard now", "warning: exec[made]", "meta.poll"]);
    host.ends(1, "status --check");
    host.shell("touch a made");
    host.ok("recheck");
    host.ok("status --check");
    assert!(!host.path("ran").exists());
}

#[test]
fn creates_is_made_again_unless_it_is_back_in_time_paused_or_only_for_refreshes() {
    let host = site(
        "resources:
  exec:
  - {for: 'n in [\"gone\", \"back\", \"paused\"]', name: '{{ n }}', cmd: 'printf x >>{{ n }}.runs; touch {{ n }}', shell: /bin/sh, cwd: ., creates: '{{ n }}'}
  - {name: refreshed, cmd: touch refreshed, cwd: ., creates: refreshed, refreshonly: true}
== refreshed",
    );
    let _agent = host.service();
    host.ok("pause exec[paused]");
    host.shell("rm back paused refreshed; touch back; sleep 0.3; rm gone");
    host.wait_for_file("gone.runs", "xx");
    host.wait_until_idle();
    assert_eq!([host.read("back.runs"), host.read("paused.runs")], ["x", "x"]);
    assert!(!host.path("refreshed").exists());
    host.ok("resume exec[paused] --yes");
    host.wait_for_file("paused.runs", "xx");
}

#[test]
fn a_guard_that_stops_a_refresh_says_so_and_a_failure_shows_its_cause() {
    let host = site(
        "resources:
  file: [{path: a, content: a, notify: ['exec[guarded]']}]
  exec:
  - {name: guarded, cmd: 'true', ifcmd: no-such-program, ifshell: /bin/sh, refreshonly: true}
  - {name: clone, cmd: 'echo fatal: the cause >&2; seq 9 >&2; exit 128', shell: /bin/sh}",
    );
    let ended = host.ends(1, "apply graph.yaml");
    assert_has(
        &(ended.out + &ended.err),
        &["notified, but not run: its guard `ifcmd`", "`ifcmd` exited with 127", "fatal: the cause"],
    );
}
