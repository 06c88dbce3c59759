//! Unit files, jobs and restarts, under a real systemd.

use super::with_agent;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const UNITS: &str = "/etc/systemd/system";

fn unit_file(name: &str, text: &str) -> String {
    format!("{{path: {UNITS}/{name}, parents: true, content: {text:?}}}")
}

#[test]
fn systemd_uses_every_changed_unit_file_without_a_svc() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    // An active timer keeps its service loaded.
    let timer = unit_file("job.timer", "[Timer]\nOnCalendar=yearly\n");
    let service = |word: &str| {
        unit_file("job.service", &format!("[Service]\nType=oneshot\nExecStart=sh -c 'echo {word} $MORE >/run/said'\n"))
    };
    let said = || host.sh("systemctl start job; cat /run/said");
    let apply = |files: &[&str]| {
        let resources = format!("file: [{timer}, {}], svc: [{{name: job.timer, state: running}}]", files.join(", "));
        host.write("/srv/site/graph.yaml", &format!("{{prune: lab, resources: {{{resources}}}}}"));
        host.sh("mgmt apply /srv/site");
    };
    apply(&[&service("old")]);
    assert_eq!(said(), "old\n");
    apply(&[&service("new")]);
    assert_eq!(said(), "new\n");
    apply(&[&service("new"), &unit_file("job.service.d/a.conf", "[Service]\nEnvironment=MORE=too\n")]);
    assert_eq!(said(), "new too\n");
    apply(&[&service("new")]);
    assert_eq!(said(), "new\n", "the pruned drop-in is still loaded");

    // mgmt was killed between the write and the daemon-reload, or 0.3.0 wrote the file.
    host.sh(&format!("sleep 1; sed -i s/new/newer/ {UNITS}/job.service"));
    apply(&[&service("newer")]);
    assert_eq!(said(), "newer\n");

    let reloads = || {
        host.sh("journalctl --sync; journalctl -o cat _PID=1 | grep -c '^Reloading\\.' || true")
            .trim()
            .parse::<u32>()
            .unwrap()
    };
    let before = reloads();
    apply(&[&service("newer")]);
    assert_eq!(reloads(), before, "an unchanged graph caused a daemon-reload");
    apply(&[&service("newest")]);
    assert_eq!(reloads(), before + 1);
}

#[test]
fn enabled_follows_the_install_section() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let resources = |target: &str| {
        let file =
            unit_file("app.service", &format!("[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy={target}\n"));
        format!("file: [{file}], svc: [{{name: app, startup: enabled}}]")
    };
    host.expect_apply(&resources("rescue.target"), 0, &["enabled"]);
    host.sh("systemctl add-wants graphical.target app");
    host.expect_apply(&resources("multi-user.target"), 0, &["enabled as its [Install] section says"]);
    host.expect_apply(&resources("multi-user.target\nAlias=other.service"), 0, &["2 changed"]);
    assert_eq!(host.sh("systemctl show -P Id other"), "app.service\n");
    host.expect_apply(&resources("multi-user.target"), 0, &["2 changed"]);
    assert_eq!(host.sh("systemctl show -P LoadState other"), "not-found\n");
    host.expect_apply(&resources("multi-user.target"), 0, &["2 ok"]);
    assert_eq!(
        host.sh(&format!("cd {UNITS}; dirname */app.service | xargs")),
        "graphical.target.wants multi-user.target.wants\n"
    );
    host.reboot();
    host.wait_for("systemctl show -P SubState app", "running");
}

#[test]
fn an_init_script_whose_daemon_is_dead_is_restarted_or_fails() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let script = "#!/bin/sh\ncase $1 in
        start) [ -e /run/broken ] || { sleep infinity >/dev/null 2>&1 & echo $! >/run/old.pid; } ;;
        status) grep -qs sleep /proc/$(cat /run/old.pid)/cmdline || exit 1 ;;
        esac\n";
    host.write("/etc/init.d/old", script);
    host.write("/etc/init.d/mute", "#!/bin/sh\n[ $1 = start ] || { echo 'Usage: start'; exit 1; }\n");
    host.sh("chmod +x /etc/init.d/old /etc/init.d/mute; systemctl daemon-reload");
    let resources = "svc: [{name: old, state: running}, {name: mute, state: running}]";
    host.expect_apply(resources, 0, &["2 changed"]);
    host.expect_apply(resources, 0, &["2 ok"]);
    host.sh("kill $(cat /run/old.pid)");
    host.expect_apply(resources, 0, &["its init script says that it is not running: restarted"]);
    host.sh("/etc/init.d/old status; touch /run/broken; kill $(cat /run/old.pid)");
    host.expect_apply(resources, 1, &["says that it is not running after its restart"]);
}

#[test]
fn a_failed_job_warns_until_it_succeeds_or_is_confirmed() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let job = "cron: [{name: backup, schedule: yearly, cmd: 'exit $(cat /srv/status)'}]";
    let host = with_agent("echo 0 >/srv/status", job);
    let run = |status: u8| host.sh(&format!("echo {status} >/srv/status; systemctl start mgmt-backup || true"));
    run(3);
    host.wait_for("mgmt status --check", "WARNING");
    host.wait_for("mgmt status --local", "exit status 3; see `journalctl -u mgmt-backup.service`");
    host.reboot();
    host.wait_for("mgmt status --local", "exit status 3");
    run(0);
    host.wait_for("mgmt status --check", "OK");

    run(4);
    host.wait_for("mgmt status --local", "exit status 4");
    host.write("/srv/site/graph.yaml", &format!("resources: {{{job}, file: [{{path: /srv/new, content: a}}]}}"));
    let output = host.sh("mgmt apply --agent /srv/site --yes --rollback 2>&1; test -e /srv/new");
    assert!(output.contains("1 changed, 1 reported only, 0 ok"), "{output}");
    host.wait_for("mgmt status --check", "WARNING");
    host.sh("mgmt confirm 'cron[backup]' --yes");
    host.wait_for("mgmt status --check", "OK");
    run(4);
    host.wait_for("mgmt status --check", "WARNING");
}

#[test]
fn rewriting_the_units_of_a_job_does_not_run_it() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let jobs = |time: &str, accuracy: u32| {
        let job = |name: &str| format!("name: {name}, cmd: 'echo {name} >>/srv/runs'");
        let daily = format!("schedule: '*-*-* {}', accuracy: {accuracy}", time.trim());
        let (plain, persistent, boot) = (job("plain"), job("persistent"), job("boot"));
        format!(
            "cron: [{{{plain}, {daily}}}, {{{persistent}, {daily}, persistent: true}}, {{{boot}, schedule: '@reboot'}}]"
        )
    };
    let apply_without_run = |resources: &str, changed: &str| {
        host.expect_apply(resources, 0, &[changed]);
        // A timer that counts a run as missed elapses within its accuracy.
        assert_eq!(host.sh("sleep 3; cat /srv/runs"), "", "{resources}");
        assert_eq!(
            host.sh("systemctl is-active mgmt-plain.timer; systemctl is-enabled mgmt-plain.timer"),
            "active\nenabled\n"
        );
    };
    // The jobs run first, so that systemd has a last run to count from.
    host.expect_apply(&jobs("*:*:00/2", 1).replace("/srv/runs", "/srv/first-runs"), 0, &[]);
    host.wait_for("sort -u /srv/first-runs | xargs", "persistent plain");
    let passed = host.sh("sleep 1; systemctl stop 'mgmt-p*.timer'; sleep 1; date +%T; sleep 1");
    host.write("/srv/runs", "");
    apply_without_run(&jobs(&passed, 1), "3 changed");

    let passed = host.sh("date +%T; sleep 1");
    apply_without_run(&jobs(&passed, 1), "2 changed");
    apply_without_run(&jobs(&passed, 2), "2 changed");

    // As mgmt 0.3.0 wrote them.
    host.sh(&format!("sed -i '/^EnvironmentFile/d; /^KillMode/d' {UNITS}/mgmt-*.service; systemctl daemon-reload"));
    apply_without_run(&jobs(&passed, 2), "3 changed");
    assert_eq!(host.sh("systemctl show -P KillMode mgmt-plain"), "process\n");
}

#[test]
fn reverted_drift_restarts_only_a_service_that_may_have_read_it() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let units = format!(
        "cd {UNITS}; printf '[Service]\\nExecStart=sh -c \"cp /srv/conf /run/%%N; exec sleep infinity\"\\n' | tee db.service >plain.service
        printf '[Service]\\nExecStart=sleep infinity\\nExecReload=sh -c \"echo >>/run/reloads\"\\n' >web.service
        echo declared >/srv/conf; systemctl start plain"
    );
    let host = with_agent(
        &units,
        "file: [{path: /srv/conf, content: \"declared\\n\", mode: '0644', notify: ['svc[db]', 'svc[plain]', 'svc[web]']}],
        svc: [{name: db, state: running}, {name: plain}, {name: web, state: running}]",
    );
    let runs = || host.sh("systemctl show -P InvocationID db plain");
    let first = runs();
    // mgmt assumes that an event may be a second late.
    host.sh("sleep 1.5");
    for (count, drift) in [(1, "chmod 600 /srv/conf"), (2, "echo edited >/srv/conf")] {
        host.sh(drift);
        host.wait_for("journalctl -u mgmt -o cat | grep -c 'not restarted, because'", &(2 * count).to_string());
        host.wait_for("wc -l </run/reloads", &count.to_string());
    }
    assert_eq!(runs(), first);

    // The agent learns of the edit only after the service has read it.
    host.sh("sleep 1.5");
    host.suspend_agent();
    host.sh("echo edited >/srv/conf; systemctl restart db");
    host.wait_for("cat /run/db", "edited");
    host.continue_agent();
    host.wait_for("cat /run/db", "declared");

    let plain_run = || host.sh("systemctl show -P InvocationID plain");
    for drift in [
        "mgmt pause /srv/conf --for 1h; echo edited >/srv/conf; mgmt resume /srv/conf",
        "sleep 1.5; ln /srv/conf /srv/link; echo edited >/srv/link; touch /srv/conf",
        "systemctl stop mgmt; echo edited >/srv/conf; systemctl start mgmt",
    ] {
        host.wait_until_right();
        let before = plain_run();
        host.sh(drift);
        host.wait_for(&format!("systemctl show -P InvocationID plain | grep -vc {before}"), "1");
    }
}

#[test]
fn stopping_a_wrapper_is_attributed() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let units = format!(
        "cd {UNITS}; printf '[Service]\\nType=oneshot\\nRemainAfterExit=yes\\nExecStart=true\\nExecStop=sleep 1\\n' >db.service
        printf '[Unit]\\nPartOf=db.service\\n[Service]\\nExecStart=sleep infinity\\nExecStop=sleep 1\\n' >db@.service; systemctl start db"
    );
    let host = with_agent(&units, "svc: [{name: db@main, state: running}]");
    host.sh("systemctl stop db");
    host.wait_for("mgmt events --since 1h", "systemctl stop");
}
