//! Repairs that fail halfway, across runs and declarations.

use mgmt_testkit::wait::wait_until;

use crate::site::{assert_has, site};

/// The command makes its marker, and fails unless `mended` exists.
const MIGRATION: &str = "
resources:
  exec:
  - name: migrate
    cmd: printf x >>tries; touch marker; test -e mended
    shell: /bin/sh
    cwd: .
    creates: marker
    notify: ['exec[count]']
  - {name: count, cmd: 'printf x >>runs', shell: /bin/sh, cwd: ., refreshonly: true}";

#[test]
fn a_marker_of_a_failed_command_is_no_success_until_an_operator_accepts_it() {
    let host = site(MIGRATION);
    host.write("runs", "");
    for _ in 0..2 {
        assert_has(&host.ends(1, "apply graph.yaml").out, &["unfinished", "mgmt confirm 'exec[migrate]'"]);
    }
    assert_eq!(host.json("plan graph.yaml")["resources"][0]["reason"], "unfinished");
    host.ends(1, "resume --accept");
    host.ok("resume exec[migrate] --accept");
    host.ok("apply graph.yaml --noop");
    assert_eq!(host.json("plan graph.yaml")["resources"][1]["answer"], "would change");
    for _ in 0..2 {
        host.ok("apply graph.yaml");
        assert_eq!([host.read("tries"), host.read("runs")], ["x", "x"]);
    }
}

#[test]
fn an_agent_stays_critical_across_restarts_until_the_command_is_repeated_or_accepted() {
    let host = site(MIGRATION);
    host.write("runs", "");
    host.service().stop();
    let _agent = host.service();
    host.ends(1, "recheck");
    host.ends(2, "status --check");
    assert_eq!([host.read("tries"), host.read("runs")], ["x", ""]);
    host.ok("resume exec[migrate] --accept");
    wait_until("the notification is sent", || host.read("runs") == "x");
    host.shell("rm marker");
    host.wait_for_output("status", "unfinished");
    host.shell("touch mended; rm marker");
    host.ok("recheck");
    assert_eq!([host.read("tries"), host.read("runs")], ["xxx", "xx"]);
}

#[test]
fn another_declaration_ends_the_failure_with_a_warning_and_the_old_one_brings_it_back() {
    let host = site(MIGRATION);
    host.write("runs", "");
    host.ends(1, "apply graph.yaml");
    host.edit("graph.yaml", "test -e", "test -f");
    assert_has(&host.ok("plan graph.yaml"), &["an earlier declaration failed partway"]);
    assert_has(&host.ends(0, "apply graph.yaml").err, &["failed partway"]);
    assert_has(&host.ok("plan graph.yaml"), &["plan: 2 ok"]);
    host.edit("graph.yaml", "test -f", "test -e");
    host.ends(1, "apply graph.yaml");
    assert_eq!([host.read("tries"), host.read("runs")], ["x", "x"]);
}

#[test]
fn damage_that_the_check_sees_can_be_mended_by_hand_and_still_notifies() {
    let host = site(&MIGRATION.replace("touch marker; ", ""));
    host.write("runs", "");
    host.ends(1, "apply graph.yaml");
    host.write("marker", "");
    host.ok("apply graph.yaml");
    assert_eq!([host.read("tries"), host.read("runs")], ["x", "x"]);
}

#[test]
fn a_command_that_is_cancelled_after_its_marker_is_unfinished() {
    let host = site(&MIGRATION.replace("test -e mended", "kill -TERM $PPID; sleep 1; kill -TERM $PPID; sleep 600"));
    drop(mgmt_testkit::process::run_to_end(host.command(["apply", "graph.yaml"])));
    assert_has(&host.ends(1, "apply graph.yaml").out, &["unfinished"]);
}

#[test]
fn a_damaged_record_is_never_taken_for_no_failure() {
    let host = site(MIGRATION);
    host.service().stop();
    host.shell("truncate -s 9 $(find . -name unfinished)");
    assert_has(&host.ends(74, "apply graph.yaml --hostname h").err, &["failed partway"]);
    let _agent = host.service();
    assert_has(&host.ends(1, "status --check").out, &["failed partway"]);
}

/// A window on a day that is not today in any time zone.
fn closed_window() -> String {
    let day = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"]
        [(mgmt_base::time::local_second_of_week() as usize / 86_400 + 3) % 7];
    format!("meta: {{window: '{day} 12:00-13:00'}}")
}

#[test]
fn a_closed_window_hides_a_failure_only_when_it_is_accepted() {
    let host = site(&MIGRATION.replace("touch marker; ", ""));
    host.service().stop();
    host.edit("graph.yaml", "creates: marker", &format!("creates: marker\n    {}", closed_window()));
    let _agent = host.service();
    host.ends(2, "status --check");
    host.ok("resume exec[migrate] --accept");
    host.wait_until_idle();
    host.ok("status --check");
    assert!(!host.path("runs").exists());
}

#[test]
fn a_closed_window_hides_no_missing_value() {
    let host = site("resources: {file: [{path: copy, content: \"{{ file('VALUE') }}\", WINDOW}]}");
    host.write("value", "x");
    host.edit("graph.yaml", "VALUE", &host.path("value").to_string_lossy());
    host.edit("graph.yaml", "WINDOW", &closed_window());
    let _agent = host.service();
    host.ok("status --check");
    host.shell("rm value");
    wait_until("it waits", || host.json("status")["resources"][0]["reason"] == "host-file");
    assert!(!host.path("copy").exists());
}

#[test]
fn neither_a_pause_nor_a_window_lets_anything_build_on_half_the_work() {
    let host = site(&MIGRATION.replace(", refreshonly: true", ""));
    host.ends(1, "apply graph.yaml");
    host.ok("pause exec[migrate]");
    assert_has(&host.ends(1, "apply graph.yaml").out, &["unfinished", "1 blocked"]);
    host.ok("resume --yes");
    host.edit("graph.yaml", "creates: marker", &format!("creates: marker\n    {}", closed_window()));
    assert_has(&host.ends(1, "apply graph.yaml").out, &["unfinished", "1 blocked"]);
    host.edit("graph.yaml", "name: migrate", "name: renamed");
    assert_has(&host.ends(0, "apply graph.yaml").err, &["exec[migrate], failed partway"]);
}
