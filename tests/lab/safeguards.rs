//! Pauses, the limit on removals and undo, with real units, mounts, packages, terminals and full disks.

use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost};

#[test]
fn an_unmounted_source_removes_nothing_and_a_missing_mount_gets_no_files() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::with_service(
        "mkdir /disk /data /old; printf 'none %s tmpfs defaults\n' /data /old >/etc/fstab; mount -t tmpfs none /disk; cd /disk; touch $(seq 60)",
        "resources: {file: [{name: site, path: /srv/site/, source: /disk/, recurse: true, purge: true},\n  {path: /data/a, content: mounted}, {path: /old/a, content: plain}]}",
    );
    host.wait_for("mgmt status", "waits for the mount of /data");
    host.wait_for("find /srv/site -type f | wc -l", "60");
    assert!(host.shell("mgmt apply /etc/mgmt/graph.d").contains("/data is not mounted"));
    host.sh("test ! -e /data/a; mount /data; sed -i /old/d /etc/fstab");
    host.wait_for("cat /data/a /old/a", "mountedplain");
    host.sh("umount -l /disk");
    host.wait_for("mgmt status", "would remove 60 files: its source /disk is empty (not mounted?)");
    host.sh("systemctl stop mgmt");
    for (answer, result) in [("n", "1 60\n"), ("y", "0 0\n")] {
        let line = format!(
            "echo {answer} | script -qec 'mgmt apply /etc/mgmt/graph.d' /dev/null >/tmp/out; echo $? $(find /srv/site -type f | wc -l)"
        );
        assert_eq!(host.shell(&line), result, "{:?}", host.read("/tmp/out"));
    }
    assert_eq!(host.sh("mgmt undo /srv/site >&2; find /srv/site -type f | wc -l"), "60\n");
}

#[test]
fn a_pause_outlives_a_kill_a_reboot_and_new_names_and_keeps_one_refresh() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::with_service(
        r#"printf '[Service]\nExecStart=/bin/sleep 1000\nExecReload=/bin/sh -c "echo reload >>/srv/reloads"' >/etc/systemd/system/app.service"#,
        "resources:\n  file: [{name: old, path: /srv/a, content: right}, {path: /srv/conf, content: right, notify: ['svc[app]']}]\n  svc: [{name: app, state: running}]\n  exec: [{name: boot, cmd: 'echo boot >>/srv/boots', shell: /bin/sh}]",
    );
    host.wait_until_right();
    host.sh("mgmt pause 'file[old]' 'svc[app]'; echo hand >/srv/a; systemctl stop app");
    for _ in 0..2 {
        host.sh("echo wrong >/srv/conf");
        host.wait_for("cat /srv/conf", "right");
    }
    host.sh("systemctl kill -s KILL mgmt; sed -i s/old/new/ /etc/mgmt/graph.d/a.yaml; echo renamed >/etc/hostname");
    host.wait_for("mgmt status", "2 ok, 2 paused");
    host.reset();
    host.wait_for("mgmt status", "2 ok, 2 paused; in total, 1 change ");
    assert_eq!(
        host.shell("hostname; cat /srv/a /srv/boots; systemctl is-active app"),
        "renamed\nhand\nboot\nboot\ninactive\n"
    );
    assert!(host.shell("echo n | script -qec 'mgmt resume' /dev/null").contains("declined"));
    host.sh("systemctl start app; mgmt resume 'file[new]' 'svc[app]'");
    host.wait_until_right();
    assert_eq!(host.sh("cat /srv/reloads /srv/a"), "reload\nright");
    host.sh("mgmt undo /srv/conf");
    host.wait_for("cat /srv/reloads", "reload\nreload\n");
}

#[test]
fn repairs_continue_on_a_full_disk() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::with_service(
        "mkdir /disk; mount -t tmpfs -o size=1m,mode=755 none /disk; mkdir /disk/state /var/lib/mgmt; mount --bind /disk/state /var/lib/mgmt; seq 60000 >/disk/a",
        "resources: {file: [{for: n in range(20), path: '/srv/{{ n }}', content: right}, {path: /disk/a, content: right}]}",
    );
    host.wait_until_right();
    let fill = "! cat /dev/zero >>/disk/full";
    // Only the undo store has space to give: its version is larger than the floor.
    host.sh(&format!("{fill}; printf wrong 1<>/disk/a"));
    host.wait_for("cat /disk/a", "right");
    // Together, the backups are larger than the reserve.
    for _ in 0..5 {
        host.sh(&format!("{fill}; for file in /srv/[0-9]*; do printf wrong 1<>$file; done"));
        host.wait_for("cat /srv/[0-9]*", &"right".repeat(20));
    }
    host.wait_for("mgmt metrics | grep '^mgmt_history_missed_total [1-9]'", "missed_total");
    host.sh("rm /disk/full");
    host.wait_for("mgmt events --since 1h", "missed: ");
    assert!(host.sh("mgmt audit verify").contains("the history is incomplete"));
    host.run_any(&["mgmt", "status", "--check"]).expect_text("the history has lost");
    host.sh("mgmt doctor | grep '^note  history .* lost to a full or slow disk'");
    for view in ["mgmt status --check", "mgmt doctor"] {
        host.run_any(&["sh", "-c", view]).shows(1, &["WARNING", "at least 512 MiB should be"]);
    }
}

#[test]
fn undo_keeps_attributes_and_follows_no_link_of_a_user() {
    needs!(LIGHT, SYSTEMD_NEEDS, &[Requirement::Program("setfacl", "acl"), Requirement::Program("setfattr", "attr")]);
    let describe = "for f in /srv/d/a /tmp/a; do stat -c '%a %u %g %y' $f; getfattr -dm- $f; cat $f; done";
    // The store is on the file system of one file, and not on that of the other.
    let host = SystemdHost::with_service(
        &format!(
            "mkdir /disk /srv/d; for f in /srv/d/a /tmp/a; do echo old >$f; chown 7:8 $f; chmod 4750 $f; setfacl -m u:9:r $f; setfattr -n trusted.x -v y $f; done; {describe} >/tmp/before"
        ),
        "resources: {file: [{path: /srv/d/a, state: absent}, {path: /tmp/a, state: absent}]}",
    );
    host.wait_until_right();
    host.sh("rmdir /srv/d; ln -s /disk /srv/d; chown -h 7 /srv/d");
    host.run_any(&["mgmt", "undo", "/srv/d/a"]).expect_code(1).expect_text("/srv/d is a symbolic link owned by lp");
    host.sh("test ! -e /disk/a; chown -h 0 /srv/d; mgmt undo /srv/d/a; mgmt undo /tmp/a");
    assert_eq!(host.sh(describe), host.read("/tmp/before").unwrap());
}

#[test]
fn a_removal_of_many_packages_is_held_and_reported_to_the_hook() {
    needs!(LIGHT, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let mut host = SystemdHost::with_service("true", "resources: {}");
    for (name, options) in
        [("bottom", &[][..]), ("lone", &[]), ("top1", &["--depends", "bottom"]), ("top2", &["--depends", "bottom"])]
    {
        host.package(name, "1", options);
    }
    host.attach();
    host.write("/etc/mgmt/agent.yaml", "removals: 1\non_failure: {command: [tee, /tmp/told], user: daemon}");
    host.sh("apt-get install -y top1 top2 lone");
    host.write("/etc/mgmt/graph.d/a.yaml", "resources: {pkg: [{names: [bottom, lone], state: uninstalled}]}");
    host.wait_for("cat /tmp/told", "would remove 2 packages that no resource declares");
    assert_eq!(host.sh("stat -c %U /tmp/told; ls /usr/share/lab"), "daemon\nbottom\ntop1\ntop2\n");
    host.sh("mgmt resume 'pkg[bottom]' --accept");
    host.wait_until_right();
    host.sh("test ! -e /usr/share/lab/top1");
}

#[test]
fn the_watchdog_is_fed_while_a_command_runs_and_a_stop_ends_only_the_command() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::with_service(
        "d=/etc/systemd/system/mgmt.service.d; mkdir $d; printf '[Service]\nWatchdogSec=10\nUMask=077' >$d/a.conf",
        "resources:\n  exec:\n  - {name: daemon, cmd: 'setsid -f sleep 1001 >/dev/null 2>&1; umask >/tmp/mask', shell: /bin/sh}\n  - {name: long, cmd: 'sleep 12; echo awake >/tmp/awake; sleep 1002', shell: /bin/sh}",
    );
    host.wait_for("cat /tmp/mask /tmp/awake", "0022\nawake");
    host.sh("systemctl stop mgmt");
    assert_eq!(
        host.sh("systemctl show -P Result mgmt; mgmt events --since 1h | grep -c started:; ps -o args= -C sleep"),
        "success\n1\nsleep 1001\n"
    );
}

#[test]
fn prometheus_accepts_the_alert_rules_and_the_metrics() {
    needs!(LIGHT, SYSTEMD_NEEDS, &[Requirement::Program("promtool", "prometheus")]);
    let host = SystemdHost::with_service("true", "resources: {file: [{path: /tmp/a, content: a}]}");
    let dashboard: serde_json::Value =
        serde_json::from_str(include_str!("../../examples/monitoring/dashboard.json")).unwrap();
    let rule = |panel: &serde_json::Value| {
        format!("  - {{record: panel{}, expr: {}}}\n", panel["id"], panel["targets"][0]["expr"])
    };
    let queries: String = dashboard["panels"].as_array().unwrap().iter().map(rule).collect();
    host.write(
        "/tmp/rules",
        &(include_str!("../../examples/monitoring/alerts.yml").to_owned() + &queries.replace("$__rate_interval", "5m")),
    );
    host.sh("promtool check rules /tmp/rules; mgmt metrics >/tmp/metrics; promtool check metrics </tmp/metrics");
}
