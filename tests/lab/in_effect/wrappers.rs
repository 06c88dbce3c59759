//! A wrapper, such as Debian's `postgresql.service`, stands for its parts.

use mgmt_testkit::process::ProgramOutput;

use super::with_agent;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

/// `other@1` is only wanted, and `db@spare` only a part. A part starts only while its file in /run is missing.
const UNITS: &str = r"cd /etc/systemd/system
    printf '[Unit]\nWants=db@a.service db@b.service other@1.service\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=true\n' >db.service
    printf '[Unit]\nPartOf=db.service\nBefore=db.service\n[Service]\nExecStartPre=test ! -e /run/broken-%%i\nExecStart=sh /srv/db.sh\n' >db@.service
    printf '[Service]\nExecStart=false\n' >other@.service
    systemctl daemon-reload; touch /run/broken-spare; ! systemctl start db@spare";
const WORKING: &str = "exec sleep infinity";

fn resources(script: &str) -> String {
    format!(
        "file: [{{path: /srv/db.sh, content: '{script}', notify: ['svc[db]']}}], svc: [{{name: db, state: running}}]"
    )
}

fn apply(host: &SystemdHost, script: &str) -> ProgramOutput {
    apply_resources(host, &resources(script))
}

fn apply_resources(host: &SystemdHost, resources: &str) -> ProgramOutput {
    host.write("/srv/site/graph.yaml", &format!("resources: {{{resources}}}"));
    host.run_any(&["sh", "-c", "mgmt apply --agent /srv/site --yes --rollback --soak 3s 2>&1"])
}

fn states(host: &SystemdHost) -> String {
    host.sh("systemctl is-active db@a db@b | xargs")
}

#[test]
fn a_change_fails_with_the_parts_and_the_agent_repairs_them() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = with_agent(UNITS, &resources(WORKING));
    for script in ["exit 1", "sleep 2; exit 1"] {
        apply(&host, script).shows(1, &["svc[db]", "db@", "Rolled back to version 1"]);
        assert_eq!(states(&host), "active active\n");
    }
    host.sh("systemctl kill -s KILL db@a");
    host.wait_for("mgmt events", "its part db@a.service has failed");
    host.wait_for("mgmt events", "svc[db]: crashed: db@a.service, Result=signal");
    host.wait_for("mgmt status --check || true", "MGMT OK");
    assert_eq!(states(&host), "active active\n");
}

#[test]
fn a_stopped_part_is_a_warning_and_stays_stopped() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = with_agent(UNITS, &resources(WORKING));
    host.sh("systemctl stop db@b");
    host.wait_for("mgmt status --check || true", "MGMT WARNING");
    host.wait_for("mgmt status", "its part db@b.service is stopped");
    apply(&host, "exec sleep 1d").shows(0, &["refreshed: restarted"]);
    apply(&host, "exit 1").shows(1, &["Rolled back to version 2"]);
    assert_eq!(states(&host), "active inactive\n");
    host.sh("pgrep -f '^sleep 1d'; systemctl start db@b");
    host.wait_for("mgmt status --check || true", "MGMT OK");
}

#[test]
fn a_refresh_does_not_start_a_part_that_is_declared_stopped() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = with_agent(UNITS, &resources(WORKING));
    let fenced = |script| resources(script).replace("running}", "running}, {name: db@b, state: stopped}");
    apply_resources(&host, &fenced(WORKING)).expect_code(0);
    let starts = || host.sh("journalctl --sync; journalctl -u db@b -o cat | grep -c ^Starting");
    let before = starts();
    apply_resources(&host, &fenced("exec sleep 1d")).shows(0, &["refreshed: restarted", "is verified"]);
    assert_eq!((starts(), &*states(&host)), (before, "active inactive\n"));
    host.sh("pgrep -f '^sleep 1d'");
}

#[test]
fn the_rollback_of_a_start_stops_the_parts() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = with_agent(UNITS, "noop: [{name: a}]");
    apply(&host, "mkdir /run/first && exec sleep infinity; sleep 2; exit 1").shows(1, &["Rolled back to version 1"]);
    assert_eq!(host.sh("systemctl is-active db db@a db@b | xargs"), "inactive inactive inactive\n");
}

#[test]
fn a_part_that_never_ran_does_not_fail_a_correct_change() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.sh(&format!("rm -rf /var/lib/mgmt /etc/mgmt; touch /run/broken-b; mgmt setup; {UNITS}"));
    apply(&host, WORKING).shows(0, &["its part db@b.service has failed"]);
    apply(&host, "exec sleep 1d").shows(0, &["refreshed: restarted"]);
    assert_eq!(states(&host), "active failed\n");
    host.wait_for("mgmt status --check || true", "MGMT WARNING");
}
