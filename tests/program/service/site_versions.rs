//! The versions of the site that `mgmt apply --agent` keeps, and `mgmt rollback`.

use mgmt_testkit::process::run_to_end;
use serde_json::json;

use super::handover::{host_with, start_agent};
use crate::site::{SiteDirectory, assert_has};

const SITE: &str = "
== work/graph.yaml
prune: web
resources:
  file:
  - {path: OUT/app, source: app.conf, check: 'grep -vq bad %'}
== work/app.conf
one";

const COMMIT: &str = "git -C work -c user.name=a -c user.email=a@example.com commit -qam edit";

fn apply(host: &SiteDirectory, contents: &str, code: i32) {
    host.write("work/app.conf", format!("{contents}\n"));
    host.ends(code, "apply work --agent");
}

#[test]
fn rollback_returns_to_the_newest_version_that_did_not_fail() {
    let (host, agent) = host_with(SITE);
    assert_has(&host.ends(1, "rollback").err, &["no earlier version", "mgmt deploy rollback"]);
    apply(&host, "one", 0);
    apply(&host, "two", 0);
    apply(&host, "bad", 1);
    host.write(
        "work/graph.yaml",
        format!("{}  - {{path: {}, content: x}}\n", host.read("work/graph.yaml"), host.path("out/new").display()),
    );
    apply(&host, "four", 0);
    agent.stop();
    let _agent = start_agent(&host);

    assert_has(&host.ok("rollback"), &["-four\n    +two", "- file[", "Returned to version 2, which is verified."]);
    assert_eq!(host.shell("cat out/*"), "two\n");
    host.ok("rollback");
    assert_eq!(host.read("out/app"), "one\n");
    assert_has(&host.ends(1, "rollback").err, &["no earlier version that did not fail", "Kept versions: 2, 3"]);
    assert_has(&host.ends(1, "rollback 1").err, &["already active"]);
    assert_has(&host.ends(1, "rollback 9").err, &["not kept"]);
    host.ok("rollback 4");
    assert_eq!(host.shell("cat out/*"), "four\nx");

    let versions = host.json("rollback --list")["versions"].clone();
    let rows: Vec<_> = versions.as_array().unwrap().iter().map(|it| json!([it["result"], it["active"]])).collect();
    assert_eq!(
        json!(rows),
        json!([["verified", false], ["rolled-back", false], ["failed", false], ["verified", true]])
    );
}

#[test]
fn versions_outlast_a_restore_from_backup_but_not_an_edit() {
    let (host, agent) = host_with(SITE);
    for contents in ["one", "two", "three"] {
        apply(&host, contents, 0);
    }
    agent.stop();
    host.shell("cp -a etc restored; mv etc lost; mv restored etc");
    let _agent = start_agent(&host);
    assert_has(&host.ok("rollback"), &["Returned to version 2, which is verified."]);
    assert_eq!(host.read("out/app"), "two\n");

    host.shell("echo edited >etc/.sites/1/app.conf");
    assert_has(&host.ends(1, "rollback 1").err, &["version 1"]);
    assert_eq!(host.read("out/app"), "two\n");
}

#[test]
fn three_private_sites_are_kept_and_an_unchanged_site_keeps_its_number() {
    let (host, _agent) = host_with(SITE);
    for contents in ["one", "two", "two", "three", "four", "five"] {
        apply(&host, contents, 0);
    }
    assert_eq!(host.json("status")["site"]["version"], 5);
    assert_eq!(host.shell("cd etc/.sites; stat -c '%n %a' . * | xargs"), ". 700 2 700 3 700 4 700\n");
    host.shell("rm -r etc/.sites/4");
    host.ok("rollback");
    assert_eq!(host.read("out/app"), "three\n");
}

#[test]
fn status_shows_the_commit_and_an_outdated_checkout_is_a_warning() {
    let (host, _agent) = host_with(SITE);
    host.shell(&format!(
        "git init -q work; git -C work add .; {COMMIT}; git clone -q work old; echo two >work/app.conf; {COMMIT}"
    ));
    let mut command = host.command("apply work --agent".split(' '));
    command.env("SUDO_USER", "anna");
    run_to_end(command).expect_code(0);
    let commit = host.shell("git -C work rev-parse --short=12 HEAD");
    let source = host.path("work").display().to_string();
    assert_has(
        &host.ok("status"),
        &[&format!("site: version 1 (verified), commit {} from {source}, by anna", commit.trim())],
    );
    assert_has(&host.ok("who out/app"), &[&format!("{source}/graph.yaml:")]);

    host.write("work/app.conf", "three\n");
    assert!(!host.ok("apply work --agent").contains("warning"));
    assert_eq!(host.json("status")["site"]["dirty"], true);
    assert_has(&host.ok("apply old --agent"), &[&format!("warning: your checkout lacks commit {}", commit.trim())]);
}

#[test]
fn a_plan_right_after_an_apply_knows_what_the_apply_created() {
    let (host, _agent) = host_with(SITE);
    let tree = host.path("out/tree/").display().to_string();
    host.write(
        "work/graph.yaml",
        format!("prune: site\nresources: {{file: [{{path: {tree}, source: tree/, recurse: true}}]}}"),
    );
    host.shell("mkdir work/tree; touch work/tree/a work/tree/b");
    host.ok("apply work --agent");
    std::fs::remove_file(host.path("work/tree/a")).unwrap();
    assert_has(&host.ok("apply work --agent"), &["tree/a]: would be removed"]);
}

#[test]
fn a_hotfix_in_the_active_site_is_reported_and_can_be_recovered() {
    let (host, _agent) = host_with(SITE);
    apply(&host, "one", 0);
    host.replace("etc/site/app.conf", "hotfix\n");
    host.wait_for_file("out/app", "hotfix\n");
    assert_has(&host.ok("status"), &["then edited in the agent's copy"]);

    let ended = host.ends(0, "apply work --agent");
    assert_has(&ended.out, &["warning: somebody edited app.conf in the agent's copy", "Version 2 is verified."]);
    assert_has(&ended.err, &["etc/site.before-1"]);
    host.ok("rollback");
    assert_eq!(host.read("out/app"), "hotfix\n");

    // An edit that reached the working copy too is not lost.
    host.replace("etc/site/app.conf", "second\n");
    host.write("work/app.conf", "second\n");
    assert!(!host.ok("apply work --agent").contains("warning"));
}

#[test]
fn a_history_that_is_too_new_is_refused_and_a_damaged_one_is_dropped() {
    let (host, agent) = host_with(SITE);
    apply(&host, "one", 0);
    agent.stop();
    let newer = host.read("state/h/deploy/apply").replacen('1', "99", 1);
    host.write("state/h/deploy/apply", &newer);
    host.ends(76, "agent --config etc --hostname h");
    assert_eq!(host.read("state/h/deploy/apply"), newer);

    host.write("state/h/deploy/apply", "damaged");
    let _agent = start_agent(&host);
    apply(&host, "two", 0);
    host.ok("rollback");
    assert_eq!(host.read("out/app"), "one\n");
}
