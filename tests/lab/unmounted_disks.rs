//! The real kinds on a disk that /etc/fstab lists, and that is not mounted.

use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const TOOL_NEEDS: &[Requirement] = &[Requirement::Program("git", "git"), Requirement::Program("openssl", "openssl")];
const DISK: &str = "rm -rf /var/lib/mgmt; mkdir /disk /data; echo '/disk /data none bind 0 0' >/etc/fstab";
const SOURCES: &str = "git init -qb main /srv/repo; cd /srv/repo; echo a >a; git add a; tar cf /srv/a.tar a
    git -c user.name=a -c user.email=a@b commit -qm a; touch /disk/old /disk/conf";
/// Eight resources on the disk, and two after them.
const GRAPH: &str = "resources:
  password: [{path: /data/password, notify: ['exec[use]']}]
  certificate: [{path: /data/a.crt, key: /data/a.key, domains: [a.test]}]
  user: [{name: shop, homedir: /data/shop}]
  git: [{path: /data/clone, url: /srv/repo, ref: main}]
  archive: [{path: /data/unpacked, source: /srv/a.tar}]
  line: [{name: a, path: /data/conf, line: a}]
  exec:
  - {name: init, cmd: mkdir /data/db, creates: /data/db}
  - {name: use, cmd: echo used >>/srv/uses, shell: sh, refreshonly: true}
  file:
  - {path: /data/old, state: absent}
  - {path: /srv/after, content: x, after: ['file[/data/old]']}
";
const WAITING: &str = r#"mgmt status --local --json | grep -c '"reason": "mount"'"#;

#[test]
fn no_kind_writes_beneath_it() {
    needs!(LIGHT, SYSTEMD_NEEDS, TOOL_NEEDS);
    let host = SystemdHost::boot();
    host.sh(&format!("{DISK}; {SOURCES}"));
    host.write("/srv/graph.yaml", GRAPH);
    let apply = || host.run_any(&["mgmt", "apply", "/srv/graph.yaml"]);
    apply().shows(1, &["8 failed", "/data is not mounted"]);
    let agent = host.agent(GRAPH);
    host.wait_for(WAITING, "8");
    host.run_any(&["mgmt", "status", "--check"]).shows(1, &["WARNING"]);
    assert_eq!((host.sh("ls -A /data"), host.read("/srv/after")), (String::new(), None));

    host.sh("mount /data");
    host.wait_until_right();
    let secrets = host.sh("cat /data/password /data/a.key; umount -l /data");
    host.wait_for("mgmt status | grep -F 'password['", "the mount of /data");
    host.wait_for("mgmt status | grep -F 'exec[init'", "the mount of /data");
    assert_eq!(host.sh("ls -A /data; mount /data"), "");
    host.wait_until_right();
    assert_eq!(host.sh("cat /data/password /data/a.key /srv/uses"), secrets + "used\n");
    agent.stop();
    apply().expect_code(0);
    host.sh("umount -l /data");
    apply().shows(1, &["8 failed"]);
    assert_eq!(host.sh("ls -A /data"), "");

    let _agent = host.agent("resources: {password: [{path: /data/password}]}");
    host.wait_for(WAITING, "1");
    host.sh("sed -i s/bind/bind,noauto/ /etc/fstab");
    host.wait_for("ls /data", "password");
}

#[test]
fn what_brings_the_disk_does_not_wait_for_it() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.sh("rm -rf /var/lib/mgmt; echo 'tmpfs /data tmpfs defaults 0 0' >/etc/fstab");
    let apply = |resources: &str| {
        host.write("/srv/graph.yaml", &format!("resources:\n{resources}"));
        host.run_any(&["mgmt", "apply", "/srv/graph.yaml"]).expect_code(0)
    };
    let above_and_beneath = || host.sh("ls /data; echo -; umount /data; ls /data; rm -rf /data/*");
    apply(
        "  exec: [{name: mark, cmd: touch /data/unmounted, creates: /data/unmounted}]
  file: [{path: /data/, state: exists, notify: ['exec[mark]']}]
  mount: [{name: /data, device: tmpfs, fstype: tmpfs, after: ['exec[mark]']}]",
    );
    assert_eq!(above_and_beneath(), "-\nunmounted\n");

    apply(
        "  exec: [{name: init, cmd: mkdir /data/db, creates: /data/db}]
  password: [{path: /data/password}]
  user: [{name: shop, homedir: /data/shop}]
  mount: [{name: /data, device: tmpfs, fstype: tmpfs}]",
    );
    assert_eq!(above_and_beneath(), "db\npassword\nshop\n-\n", "they need no edge to the mount");

    apply("  exec: [{name: a, cmd: mount /data && mkdir /data/db, shell: sh, creates: /data/db}]")
        .expect_text("because it may mount the file system");
    assert_eq!(above_and_beneath(), "db\n-\n");
}
