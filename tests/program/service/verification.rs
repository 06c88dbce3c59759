//! `mgmt apply --agent` verifies a change, and keeps it or rolls it back. The lab has the cases with services and logins.

use mgmt_testkit::process::TestProcess;
use mgmt_testkit::wait::wait_until;
use serde_json::json;

use super::handover::{at_terminal, host_with, start_agent};
use crate::site::{SiteDirectory, assert_has};

const SITE: &str = "
== work/graph.yaml
prune: web
deploy:
  checks: ['grep -q good OUT/app']
resources:
  file:
  - {path: OUT/app, source: app.conf}
== work/app.conf
good";

/// Version 1 is active, and the working copy has a mistake that only the health check finds.
fn host_with_mistake() -> (SiteDirectory, TestProcess) {
    let (host, agent) = host_with(SITE);
    assert_has(&host.ok("apply work --agent"), &["Version 1 is verified."]);
    host.write("work/app.conf", "bad\n");
    (host, agent)
}

fn append(host: &SiteDirectory, lines: &str) {
    let lines = lines.replace("OUT", &host.path("out").to_string_lossy());
    host.write("work/graph.yaml", host.read("work/graph.yaml") + &lines + "\n");
}

/// Starts an apply that waits in a command until `out/waiting` is removed.
fn start_slow_apply(host: &SiteDirectory, option: &str) -> TestProcess {
    let wait = "touch OUT/done OUT/waiting; while test -e OUT/waiting; do sleep 0.05; done";
    append(host, &format!("  exec:\n  - {{name: slow, shell: /bin/sh, cmd: '{wait}', creates: OUT/done}}"));
    let command = host.agent(["apply", "work", "--agent", option]);
    wait_until("the new site is being applied", || {
        host.path("out/waiting").exists() && host.read("out/app") == "bad\n"
    });
    command
}

#[test]
fn an_unattended_apply_is_verified_but_only_rolls_back_on_request() {
    let (host, _agent) = host_with_mistake();
    append(&host, "  - {path: OUT/new, content: x}\n  exec:\n  - {name: mark, cmd: touch OUT/mark, creates: OUT/mark}");
    let out = host.ends(1, "apply work --agent --rollback").out;
    assert_has(&out, &["a rollback cannot undo exec[mark]", "Verification failed: the check `grep -q good"]);
    assert!(out.ends_with("Rolled back to version 1. Not undone: exec[mark].\n"), "{out}");
    assert_eq!(host.shell("cat out/app etc/site/app.conf; ls out"), "good\ngood\napp\nmark\n");
    host.wait_for_output("status --check", "OK");
    // The previous site is enforced again.
    host.shell("rm out/app");
    host.wait_for_file("out/app", "good\n");

    let ended = host.ends(6, "apply work --agent --detailed-exitcode --json");
    let record: serde_json::Value = serde_json::from_str(&ended.out).unwrap();
    let verification = &record["verification"];
    assert_eq!(
        json!([record["converged"], verification["result"], verification["version"]]),
        json!([false, "failed", 3])
    );
    assert_eq!(host.read("out/app"), "bad\n");
    assert_has(&host.ok("status"), &["site: version 3 (failed), from "]);
    assert_has(&host.ends(1, "status --check").out, &["version 3 of the site failed the health check"]);
    host.ok("rollback");
    host.ok("status --check");
}

#[test]
fn a_failed_resource_rolls_back_unless_it_was_already_failing() {
    let (host, _agent) = host_with(SITE);
    host.ok("apply work --agent");
    append(&host, "  - {path: OUT/missing, source: nowhere}");
    let out = host.ends(1, "apply work --agent --rollback").out;
    assert_has(&out, &["work/nowhere", "Rolled back to version 1."]);
    assert!(!out.contains("etc/site"), "{out}");

    host.ends(1, "apply work --agent");
    host.write("work/app.conf", "good again\n");
    assert_has(&host.ends(1, "apply work --agent --rollback").out, &["Version 4 is active.", "(was already failing)"]);
    assert_eq!(host.read("out/app"), "good again\n");
}

#[test]
fn a_check_that_failed_beforehand_fails_the_apply_without_a_rollback() {
    let (host, _agent) = host_with_mistake();
    assert_has(&host.ok("apply work --agent --no-checks"), &["Not verified: the health checks (skipped)."]);
    host.write("work/app.conf", "still bad\n");
    assert_has(&host.ends(1, "apply work --agent --rollback").out, &["already failed before", "Version 3 failed"]);
    assert_eq!(host.read("out/app"), "still bad\n");

    host.write("work/app.conf", "worse\n");
    host.shell(r"sed -i -E 's/checks: \[(.*)\]/checks: [{cmd: \1, before: false}]/' work/graph.yaml");
    assert_has(&host.ends(1, "apply work --agent --rollback").out, &["Rolled back to version 3."]);
}

#[test]
fn a_check_that_replaces_a_passing_one_is_not_excused() {
    let (host, _agent) = host_with_mistake();
    host.edit("work/graph.yaml", "grep -q good", "grep -q better");
    assert_has(&host.ends(1, "apply work --agent --rollback").out, &["Rolled back to version 1."]);
}

#[test]
fn the_first_apply_rolls_back_to_no_site() {
    let (host, agent) = host_with(&SITE.replace("['grep -q good OUT/app']", "[{cmd: 'false', before: false}]"));
    assert_has(&host.ends(1, "apply work --agent --rollback").out, &["Rolled back to the state before."]);
    assert_eq!(host.shell("find out etc -mindepth 1 | LC_ALL=C sort | xargs"), "etc/agent.d etc/graph.d\n");
    host.wait_for_output("status --check", "OK");
    assert_has(&host.ends(1, "rollback").err, &["there is no earlier version"]);
    host.ok("apply work --agent --no-checks");
    assert_eq!(agent.log_count("restarting the agent"), 0);
}

#[mgmt_testkit::needs("script")]
#[test]
fn the_prompt_turns_rollback_on_and_the_operator_may_keep_a_failed_change() {
    let (host, _agent) = host_with_mistake();
    let fail = || {
        let mut terminal = at_terminal(&host, "apply work --agent");
        terminal.wait_for("and roll back if verification fails? [y/N] ").type_line("y").wait_for("Roll back? [Y/n]");
        terminal
    };
    fail().type_line("").finish().shows(1, &["Rolled back to version 1."]);
    // The agent owns the deadline.
    drop(fail());
    host.wait_for_output("status", "site: version 1 (verified)");
    host.wait_for_output("rollback --list --json", r#""version": 3"#);
    assert_eq!(host.read("out/app"), "good\n");

    let mut terminal = at_terminal(&host, "apply work --agent --no-rollback");
    terminal.wait_for("Apply these changes? [y/N] ").type_line("n").finish().shows(1, &["declined"]);
    fail().type_line("n").finish().shows(1, &["Version 4 failed, but stays active."]);
    assert_eq!(host.read("out/app"), "bad\n");
}

#[mgmt_testkit::needs("script")]
#[test]
fn an_open_prompt_blocks_nobody_and_its_late_answer_is_refused() {
    let (host, _agent) = host_with_mistake();
    let mut terminal = at_terminal(&host, "apply work --agent");
    terminal.wait_for("[y/N] ");
    host.shell("cp -r work other; echo 'good too' >other/app.conf");
    assert_has(&host.ok("apply other --agent"), &["Version 2 is verified."]);
    terminal.type_line("y").finish().shows(75, &["changed the site after this plan was made"]);
    assert_eq!(host.read("out/app"), "good too\n");
    assert_eq!(host.json("status")["site"]["version"], 2);
}

#[test]
fn an_open_change_locks_the_host_and_can_be_rolled_back_early() {
    let (host, _agent) = host_with_mistake();
    let mut command = start_slow_apply(&host, "--rollback");
    for line in ["apply work --agent", "apply work --hostname h", "confirm"] {
        assert_has(&host.ends(75, line).err, &["version 2 of the site, applied by", "is being applied"]);
    }
    assert_has(&host.ok("status"), &["site: version 2 (applying)"]);
    assert_has(&host.ok("rollback --yes"), &["Rolled back to version 1."]);
    assert_eq!(command.wait_for_exit(), 1);
    assert_eq!(host.read("out/app"), "good\n");
}

#[test]
fn rollback_also_ends_an_apply_without_a_restore_point() {
    let (host, _agent) = host_with_mistake();
    let _command = start_slow_apply(&host, "--no-rollback");
    assert_has(&host.ok("rollback --yes"), &["Returned to version 1"]);
    assert_eq!(host.read("out/app"), "good\n");
}

#[test]
fn a_drop_in_directory_has_health_checks_too() {
    let (host, _agent) = host_with(
        "== web.d/checks.yaml
deploy: {checks: [{cmd: 'false', before: false}]}
resources: {}
== web.d/files.yaml
resources: {file: [{path: OUT/app, content: x}]}",
    );
    assert_has(&host.ends(1, "apply web.d --agent --rollback").out, &["the check `false` failed", "Rolled back"]);
}

#[test]
fn a_killed_agent_resumes_verification_and_still_rolls_back() {
    let (host, agent) = host_with_mistake();
    let mut command = start_slow_apply(&host, "--rollback");
    agent.kill();
    host.shell("rm out/waiting");
    let _agent = start_agent(&host);
    assert_eq!(command.wait_for_exit(), 1);
    assert_eq!(host.shell("cat out/app etc/site/app.conf"), "good\ngood\n");
    assert_has(&host.ok("status"), &["site: version 1 (verified)"]);
}

#[test]
fn a_reboot_rolls_back_a_change_that_nobody_verified() {
    let (host, agent) = host_with_mistake();
    start_slow_apply(&host, "--rollback").kill();
    agent.kill();
    host.shell(r#"rm out/waiting; sed -i 's/"boot":"[^"]*"/"boot":"earlier"/' state/h/deploy/apply"#);
    let agent = start_agent(&host);
    agent.wait_for_log("was rolled back; the host rebooted before the change was verified", 1);
    assert_eq!(host.shell("cat out/app etc/site/app.conf"), "good\ngood\n");
    assert_eq!(agent.log_count("exec[slow]"), 0);
    for line in ["status", "confirm"] {
        assert_has(&host.ok(line), &["of version 2, was rolled back: the host rebooted"]);
    }
}

#[mgmt_testkit::needs("script")]
#[test]
fn only_a_confirmed_correction_ends_an_edit_pause_and_a_rollback_restores_it() {
    let (host, _agent) = host_with(SITE);
    append(&host, "  - {path: OUT/other, content: x}");
    host.ok("apply work --agent");
    for file in ["app", "other"] {
        host.with_editor("sed -i s/^/good-hotfix-/", &format!("edit out/{file}")).expect_code(0);
    }
    assert_has(&host.ok("apply work --agent"), &["2 paused"]);

    host.write("work/app.conf", "bad\n");
    let mut terminal = at_terminal(&host, "apply work --agent");
    terminal.wait_for("ends the `undo` or `edit` pause of file[").wait_for("[y/N] ").type_line("y");
    terminal.wait_for("Roll back? [Y/n]").type_line("y").finish().expect_code(1);
    assert_eq!(host.read("out/app"), "good-hotfix-good\n");
    assert_eq!(host.json("status")["pauses"].as_array().unwrap().len(), 2);

    host.write("work/app.conf", "good, corrected\n");
    for _ in 0..2 {
        assert_has(&host.ends(1, "apply work --agent").out, &["out/app] is not in effect"]);
    }
    at_terminal(&host, "apply work --agent").wait_for("[y/N] ").type_line("y").finish().expect_code(0);
    assert_eq!(host.shell("cat out/app out/other"), "good, corrected\ngood-hotfix-x");
}

#[test]
fn a_plain_apply_refuses_to_fight_with_the_agent() {
    let (host, _agent) = host_with_mistake();
    append(&host, "  - {path: OUT/new, content: x}");
    assert_has(&host.ends(1, "apply work --hostname h").err, &["out/app] differently", "`mgmt apply work --agent`"]);
    // The name of the resource does not matter.
    host.edit("work/graph.yaml", "source: app.conf", "source: app.conf, name: renamed");
    assert_has(&host.ends(1, "apply work --hostname h").err, &["file[renamed] differently"]);
    assert_eq!(host.shell("cat out/*"), "good\n");

    host.ok("apply work --hostname h --noop");
    host.write("work/app.conf", "good\n");
    host.ok("apply work --hostname h");
    assert_eq!(host.read("out/new"), "x");
}

#[test]
fn a_change_that_follows_from_a_new_graph_is_no_drift() {
    let (host, _agent) = host_with(
        "== work/graph.yaml
resources:
  exec:
  - {name: install, shell: /bin/sh, cmd: 'echo shipped >OUT/app; touch OUT/one', creates: OUT/one}
  file:
  - {path: OUT/app, content: ours, after: ['exec[install]']}
  - {path: OUT/copy, source: source}
== work/source
one",
    );
    host.ok("apply work --agent");
    host.shell("sed -i 's|out/one|out/two|g' work/graph.yaml; echo two >work/source");
    let events = host.json("apply work --agent")["events"].clone();
    let causes: Vec<_> = events.as_array().unwrap().iter().map(|event| &event["cause"]).collect();
    assert_eq!(causes, ["reload"; 3], "{events}");
    host.shell("rm out/copy");
    host.wait_for_output("events --last 1", "(drift");
    // A write through another link raises no event, so only the recheck finds it.
    host.shell("ln out/app link");
    host.ok("recheck");
    host.shell("echo hidden >>link");
    host.ok("recheck");
    let event = host.json("events --last 1");
    assert!(event["resource"].as_str().unwrap().ends_with("out/app]") && event["cause"] != "reload", "{event}");
}
