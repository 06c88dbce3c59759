//! The service beside apt, a shutdown, generators of units, and disks that are nearly full.

use crate::tools::requirements::Requirement;
use crate::tools::slots::{LIGHT, MEDIUM};
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost};

/// Adds a version of `dbd`, whose service notes in /run/dbd.runs which version it is. It is stopped for an upgrade,
/// which stands still while /run/hold exists.
pub(crate) fn add_daemon(host: &mut SystemdHost, version: usize) {
    let unit = "/lib/systemd/system/dbd.service=[Service]
ExecStart=/bin/sh -c 'cp /usr/share/dbd/version /run/dbd.runs; exec sleep infinity'";
    let stop = "prerm=systemctl stop dbd; touch /run/stopped; while [ -e /run/hold ]; do sleep 0.1; done; sleep 0.5";
    let start = "postinst=sleep 0.5; systemctl daemon-reload; systemctl reset-failed; systemctl start dbd";
    let file = format!("/usr/share/dbd/version={version}");
    host.package("dbd", &version.to_string(), &["--file", &file, "--file", unit, "--script", stop, "--script", start]);
}

#[test]
fn repairs_wait_for_an_upgrade_which_is_no_drift() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let mut host = SystemdHost::boot();
    (1..=2).for_each(|version| add_daemon(&mut host, version));
    host.attach();
    host.write(
        "/etc/mgmt/graph.d/a.yaml",
        "resources: {pkg: [{name: dbd}], svc: [{name: dbd, state: running}], file: [{path: /srv/a, content: right}]}",
    );
    host.sh("rm -rf /var/lib/mgmt /var/lib/man-db/auto-update; apt-get -y install dbd=1; mgmt setup");
    host.wait_until_right();
    host.sh("touch /run/hold; systemd-run -u upgrade apt-get -y install dbd=2");
    host.wait_for("mgmt status | grep 'svc.dbd'", "which is changing packages");
    host.sh("echo wrong >/srv/a");
    host.wait_for("cat /srv/a", "right");
    host.sh("! systemctl is-active dbd && rm /run/hold");
    host.wait_for("systemctl is-active upgrade", "inactive");
    host.wait_until_right();
    assert_eq!(host.sh("cat /run/dbd.runs"), "2\n");
    let events = host.sh("mgmt events");
    assert!(!events.contains("dbd]"), "{events}");
}

#[test]
fn a_new_source_is_read_first_and_newest_follows_a_pin() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let mut host = SystemdHost::boot();
    host.package("webd", "1.0", &[]);
    host.attach();
    host.sh("cp -r /srv/lab-repo /srv/old");
    host.package("webd", "2.0", &[]);
    host.attach();
    host.sh("rm -f /var/lib/man-db/auto-update; sed -i s/lab-repo/old/ $(grep -rl lab-repo /etc/apt); apt-get update");
    let apply = |graph: &str| {
        host.write("/srv/g.yaml", graph);
        host.shell("mgmt apply /srv/g.yaml; dpkg-query -W webd")
    };
    let output = apply(
        "resources:
  file: [{name: source, path: /etc/apt/sources.list.d/new.list, content: 'deb [trusted=yes] file:/srv/lab-repo ./'}]
  pkg: [{name: webd, after: ['file[source]']}]",
    );
    assert!(output.ends_with("webd\t2.0\n"), "{output}");
    host.write("/etc/apt/preferences.d/webd", "Package: webd\nPin: version 1.*\nPin-Priority: 1001\n");
    let output = apply("resources: {pkg: [{name: webd, state: newest}]}");
    assert!(output.contains("converged") && output.ends_with("webd\t1.0\n"), "{output}");
}

#[test]
fn the_proxy_of_the_environment_reaches_apt() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS, &[Requirement::Program("python3", "python3")]);
    let mut host = SystemdHost::boot();
    host.package("tool", "1", &[]);
    host.attach();
    // A proxy is asked for the whole address, which this server takes for a path.
    host.sh(
        "mkdir -p /srv/proxy/http:; cp -r /srv/lab-repo /srv/proxy/http:/127.0.0.1:9; rm -f /var/lib/man-db/auto-update
        systemd-run python3 -m http.server -d /srv/proxy -b 127.0.0.1 3128; rm -f $(grep -rli proxy /etc/apt/apt.conf.d)
        echo 'deb [trusted=yes] http://127.0.0.1:9/ ./' >/etc/apt/sources.list",
    );
    host.wait_for("ss -Hltn", ":3128");
    host.write("/srv/g.yaml", "resources: {pkg: [{name: tool}]}");
    host.run(&["env", "-i", "http_proxy=http://127.0.0.1:3128", "/usr/local/bin/mgmt", "apply", "/srv/g.yaml"]);
    host.sh("dpkg -s tool");
}

#[test]
fn a_shutdown_is_no_drift_and_a_generated_unit_starts_in_the_first_run() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::with_service(
        r#"mkdir -p /srv/d /etc/systemd/system-generators; cd /etc/systemd
        printf '#!/bin/sh\n[ ! -e /etc/box ] || printf "[Unit]\\nSourcePath=/etc/box\\n[Service]\\nExecStart=%%s" "$(cat /etc/box)" >$1/box.service' >system-generators/box
        printf '[Unit]\nAfter=mgmt.service\n[Service]\nRemainAfterExit=yes\nExecStart=/bin/true\nExecStop=/bin/sleep 3' >system/slow.service
        chmod +x system-generators/box"#,
        "resources:
  file: [{path: /etc/box, content: /bin/sleep infinity, notify: ['svc[box]']}]
  svc: [{name: box, state: running}]
  mount: [{path: /srv/d, device: tmpfs, fstype: tmpfs, options: [nofail]}]",
    );
    host.wait_until_right();
    host.sh("systemctl start slow; systemctl disable mgmt");
    host.reboot();
    let events = host.sh("mgmt events --since 1h");
    assert!(events.contains("svc[box]") && !events.contains("failed") && !events.contains("(drift)"), "{events}");
}

#[test]
fn undo_and_pauses_work_on_a_disk_that_is_nearly_or_wholly_full() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::with_service(
        "mkdir /disk /var/lib/mgmt; mount -t tmpfs -o size=50m,mode=755 none /disk; mkdir /disk/state; mount --bind /disk/state /var/lib/mgmt",
        "resources: {file: [{path: /disk/a, content: right}, {path: /srv/b, content: right}]}",
    );
    host.wait_until_right();
    host.sh("fallocate -l 48m /disk/other; mgmt pause /disk/a; echo hours of work >/disk/a; mgmt resume --yes");
    host.wait_for("cat /disk/a", "right");
    host.write("/srv/big.yaml", "resources: {file: [{path: /disk/big, source: /srv/big}]}");
    host.sh("head -c 12M /dev/urandom >/srv/big; ! mgmt apply /srv/big.yaml");
    assert_eq!(host.sh("mgmt undo /disk/a --yes >&2; cat /disk/a"), "hours of work\n");
    host.sh(
        "! cat /dev/zero >>/disk/other; mgmt resume --yes; ! cat /dev/zero >>/disk/other; mgmt pause /disk/a -m full",
    );
    host.wait_for("mgmt status", "(full)");
    host.sh("! cat /dev/zero >>/disk/other; echo on a full disk >/srv/b");
    host.wait_for("cat /srv/b", "right");
    host.wait_for("mgmt undo /srv/b --list", "15 bytes");
}

#[test]
fn an_edit_that_is_reverted_while_it_is_being_saved_comes_back() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::with_service(
        "mkdir /disk; mount -t tmpfs -o mode=755 none /disk",
        "resources: {file: [{path: /disk/conf, content: right}, {path: /srv/conf, content: right}]}",
    );
    for path in ["/srv/conf", "/disk/conf"] {
        // The agent waits only a second for the editor, which a busy machine may delay for longer.
        mgmt_testkit::wait::wait_until("the editor has been quick enough", || {
            host.wait_until_right();
            let save = format!(
                "start=$(date +%s%3N); exec 3>{path}.new; mv {path}.new {path}
                until grep -q right {path}; do sleep 0.01; done; sleep 0.1; echo edited >&3
                echo $(($(date +%s%3N) - start < 1000))"
            );
            host.sh(&save) == "1\n"
        });
        host.wait_until_right();
        assert_eq!(host.sh(&format!("mgmt undo {path} --yes >&2; cat {path}; mgmt resume --yes >&2")), "edited\n");
    }
}

#[test]
fn the_keys_of_a_user_can_be_paused_and_come_back() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::with_service(
        "",
        "resources: {user: [{name: bk, homedir: /srv/bk, exact_keys: true, \
         authorized_keys: ['ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ9Hm0cTEXAMPLEonlyNotARealKeyAtAll000000000']}]}",
    );
    host.wait_until_right();
    let keys = "/srv/bk/.ssh/authorized_keys";
    assert!(host.sh(&format!("mgmt who {keys}")).starts_with("user[bk]"));
    host.sh(&format!("mgmt pause {keys}; echo ssh-ed25519 AAAAguest >>{keys}; mgmt recheck; grep guest {keys}"));
    host.sh(&format!("mgmt resume --yes; mgmt recheck; ! grep guest {keys}"));
    host.sh(&format!("mgmt undo {keys} --yes; grep guest {keys}"));
    assert_eq!(host.sh(&format!("stat -c '%U %a' {keys}")), "bk 600\n");
    let check = host.shell("runuser -u bk mgmt status -- --check; echo $?");
    assert!(check.contains("NOPASSWD") && check.ends_with("3\n"), "{check}");
}
