//! Accounts and mounts that another process uses at the same time.

use std::fmt::Write as _;

use mgmt_testkit::wait::wait_until;

use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

fn applied(host: &SystemdHost, graph: &str) -> String {
    host.write("/etc/mgmt/apply.yaml", graph);
    let ended = host.run_any(&["mgmt", "apply", "/etc/mgmt/apply.yaml"]);
    ended.out + &ended.err
}

#[test]
fn a_logged_in_user_is_removed_after_the_logout() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let gone = "graph: gone\nresources:\n  group:\n  - {name: web, state: absent}\n  user:\n  - {name: bob, group: web, state: absent}\n";
    host.run(&["sh", "-c", "groupadd web && useradd -m -d /srv/bob -g web -e 40000 bob"]);
    host.run(&["sh", "-c", "setsid su bob -c 'exec sleep 1000' >/dev/null 2>&1 </dev/null & echo"]);
    wait_until("bob runs something", || !host.shell("pgrep -u bob sleep").is_empty());
    let output = applied(&host, gone);
    assert!(output.contains("user bob is currently used by process"), "{output}");
    assert!(output.contains("Stop the user's processes"), "{output}");
    assert_eq!(host.shell("id -ng bob"), "web\n", "the account stays");
    applied(&host, "graph: back\nresources:\n  user:\n  - {name: bob}\n");
    assert_eq!(host.shell("getent shadow bob | cut -d: -f8"), "40000\n", "its own expiry date is back");
    host.shell("pkill -u bob");
    wait_until("bob runs nothing", || host.shell("pgrep -u bob").is_empty());
    let output = applied(&host, gone);
    assert!(output.contains("2 changed"), "{output}");
    assert_eq!(host.shell("getent passwd bob; getent group web"), "");
    assert_eq!(host.shell("test -d /srv/bob && echo there"), "there\n", "the home directory must stay");
}

#[test]
fn the_uid_of_a_kept_home_directory_is_reserved_for_its_user() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let uid = host.sh("useradd -m emil; id -u emil");
    applied(&host, "resources: {user: [{name: emil, state: absent}]}");
    applied(&host, "resources: {user: [{name: intern}]}");
    assert_ne!(host.sh("id -u intern"), uid);
    applied(&host, "resources: {user: [{name: emil}]}");
    assert_eq!(host.sh("id -u emil"), uid, "a returning user gets the home directory back");
}

#[test]
fn a_damaged_key_fails_the_repair_itself_if_no_event_causes_another_check() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIEcSXqSCtPUhd0Ss2w9sGBWYX9SVBJLTX+dh";
    let graph = format!("resources:\n  user:\n  - {{name: bob, authorized_keys: {key}, meta: {{poll: 600}}}}\n");
    let output = applied(&host, &graph);
    assert!(output.contains("1 failed"), "{output}");
    assert_eq!(host.shell("id -nu bob"), "bob\n");
}

#[test]
fn a_held_account_lock_is_waited_for() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.write("/etc/mgmt/apply.yaml", "graph: g\nresources:\n  user:\n  - {name: bob}\n");
    // A lock like that of `vipw`, which is removed after two seconds.
    let line = "sleep 2 & p=$!; echo $p >/etc/passwd.lock; mgmt apply /etc/mgmt/apply.yaml & wait $p; rm -f /etc/passwd.lock; wait";
    let output = host.shell(line);
    assert!(output.contains("1 changed"), "{output}");
    assert_eq!(host.shell("id -nu bob"), "bob\n");
}

#[test]
fn a_mount_in_use_is_reported_and_removed_later() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.run(&["sh", "-c", "mkdir /srv/m && mount -t tmpfs tmpfs /srv/m"]);
    host.run(&["sh", "-c", "cd /srv/m && setsid sleep 1000 >/dev/null 2>&1 </dev/null & echo"]);
    wait_until("a process uses the mount", || !host.shell("fuser -m /srv/m 2>/dev/null").is_empty());
    let gone = "graph: g\nresources:\n  mount:\n  - {name: /srv/m, state: unmounted}\n";
    let output = applied(&host, gone);
    assert!(output.contains("/srv/m is busy (process ") && output.contains(" sleep)"), "{output}");
    host.shell("pkill sleep");
    wait_until("no process uses the mount", || host.shell("pgrep sleep").is_empty());
    assert!(applied(&host, gone).contains("1 changed"));
    let mut other = String::from("graph: g\nresources:\n  mount:\n");
    writeln!(other, "  - {{name: /srv/m, device: /dev/none, fstype: ext4, persist: false}}").unwrap();
    host.run(&["mount", "-t", "tmpfs", "tmpfs", "/srv/m"]);
    let output = applied(&host, &other);
    assert!(output.contains("tmpfs (tmpfs) is mounted there already"), "{output}");
    host.shell("umount /srv/m");
}
