//! Users, groups, host names, lines, kernel parameters and mounts on a host with a real systemd. They are created,
//! checked, and repaired after changes from outside.

use std::fmt::Write as _;
use std::time::Instant;

use mgmt_testkit::wait::wait_until;

use crate::tools::requirements::print_result;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const GRAPH: &str = "\
graph: parts
resources:
  user:
  - {name: bob, uid: 4001, group: web, groups: [logs], homedir: /srv/bob, shell: /bin/sh, password: '!',
     authorized_keys: ssh-ed25519 AAAAbob bob, expires: 2037-01-31}
  - {name: carol}
  group:
  - {name: web, gid: 4100}
  - {name: logs}
  file:
  - {name: f, path: /srv/f, content: hi, owner: bob, group: web, state: exists}
  - {name: data, path: /srv/data/, state: exists}
  hostname:
  - {name: names, hostname: web1.example.com, pretty_hostname: 'Web \"1\"'}
  line:
  - {name: root, path: /etc/conf, starts: 'Root ', line: Root no}
  - {name: hosts, path: /etc/hosts, block: \"192.0.2.1 one\\n192.0.2.2 two\\n\"}
  sysctl:
  - {name: net.ipv4.ip_forward, value: 1}
  mount:
  - {name: /srv/data, device: tmpfs, fstype: tmpfs, options: ['size=1m', nosuid]}
";

fn applied(host: &SystemdHost, graph: &str) -> String {
    host.write("/etc/mgmt/apply.yaml", graph);
    let ended = host.run_any(&["mgmt", "apply", "/etc/mgmt/apply.yaml"]);
    ended.out + &ended.err
}

/// Runs a command that breaks something, and prints the time until it is repaired.
fn repaired(host: &SystemdHost, what: &str, line: &str, right: impl Fn() -> bool) {
    let output = host.shell(line);
    let start = Instant::now();
    wait_until(what, right);
    print_result(&format!("repaired {:?} after: {line} {output}", start.elapsed()));
}

#[test]
fn accounts_mounts_and_settings_are_created_and_repaired() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.write("/etc/conf", "# kept\nRoot yes\nOther x\n");
    let plan = |graph: &str| {
        host.write("/etc/mgmt/apply.yaml", graph);
        host.run_any(&["mgmt", "plan", "/etc/mgmt/apply.yaml"]).out
    };
    let planned = plan(GRAPH);
    assert!(planned.contains("group[web]: would change: missing"), "{planned}");
    assert!(!planned.contains("would fail"), "{planned}");
    assert_eq!(host.shell("getent passwd bob"), "", "a plan changes nothing");

    let agent = host.agent(GRAPH);
    let shell = |line: &str| host.shell(line);
    let mounted = || {
        let line = shell("grep ' /srv/data ' /proc/self/mountinfo");
        line.contains("size=1024k") && line.contains("nosuid")
    };
    wait_until("the file and the mount exist", || host.read("/srv/f").is_some() && mounted());
    wait_until("names are set", || shell("hostname") == "web1.example.com\n");
    assert_eq!(shell("id -nG bob"), "web logs\n");
    assert_eq!(shell("stat -c %U:%G /srv/f /srv/bob"), "bob:web\nbob:web\n");
    let keys = || shell("cd /srv/bob/.ssh && stat -c %U:%a . authorized_keys && cat authorized_keys");
    wait_until("bob has a key", || keys() == "bob:700\nbob:600\nssh-ed25519 AAAAbob bob\n");
    assert_eq!(shell("getent shadow bob | cut -d: -f2,8"), "!:24502\n");
    wait_until("the line is changed", || host.read("/etc/conf").as_deref() == Some("# kept\nRoot no\nOther x\n"));
    let hosts = "# BEGIN mgmt hosts\n192.0.2.1 one\n192.0.2.2 two\n# END mgmt hosts\n";
    wait_until("the block exists", || host.read("/etc/hosts").is_some_and(|text| text.ends_with(hosts)));
    assert!(host.read("/etc/machine-info").unwrap().contains("Web"));
    assert_eq!(shell("cat /proc/sys/net/ipv4/ip_forward"), "1\n");
    let persisted = host.read("/etc/sysctl.d/60-mgmt-net.ipv4.ip_forward.conf").unwrap();
    assert!(persisted.ends_with("net.ipv4.ip_forward = 1\n"), "{persisted}");
    assert!(host.read("/etc/fstab").unwrap().ends_with("tmpfs /srv/data tmpfs size=1m,nosuid 0 0\n"));

    repaired(&host, "a shell is back", "usermod -s /bin/false -G '' bob", || {
        shell("getent passwd bob").ends_with(":/bin/sh\n") && shell("id -nG bob") == "web logs\n"
    });
    repaired(&host, "a key is back", "rm /srv/bob/.ssh/authorized_keys", || keys().contains("AAAAbob"));
    repaired(&host, "a locked password is back", "usermod -p x -e '' bob", || {
        shell("getent shadow bob | cut -d: -f2,8") == "!:24502\n"
    });
    repaired(&host, "a group is back", "gpasswd -d bob logs; groupdel logs", || shell("id -nG bob") == "web logs\n");
    repaired(&host, "a number is back", "groupmod -g 4200 web", || shell("id -g bob") == "4100\n");
    repaired(&host, "a user is back", "userdel carol", || shell("id -nu carol") == "carol\n");
    repaired(&host, "a name is back", "hostnamectl set-hostname other", || {
        shell("cat /etc/hostname; hostname") == "web1.example.com\nweb1.example.com\n"
    });
    repaired(&host, "the kernel's name is back", "hostname other", || shell("hostname") == "web1.example.com\n");
    repaired(&host, "a line is back", "sed -i -e '$a Root maybe' -e '/^Root no/d' /etc/conf", || {
        host.read("/etc/conf").as_deref() == Some("# kept\nOther x\nRoot no\n")
    });
    repaired(&host, "a block is back", "sed -i '/192.0.2.1/d' /etc/hosts", || {
        host.read("/etc/hosts").unwrap().ends_with(hosts)
    });
    repaired(&host, "a mount is back", "umount /srv/data", mounted);
    repaired(&host, "its options are back", "mount -o remount,size=2m,suid /srv/data", mounted);
    repaired(&host, "a line of fstab is back", "sed -i '/srv.data/d' /etc/fstab", || {
        host.read("/etc/fstab").unwrap().contains("/srv/data")
    });
    repaired(&host, "a file of sysctl is back", "rm /etc/sysctl.d/60-mgmt-*", || {
        host.read("/etc/sysctl.d/60-mgmt-net.ipv4.ip_forward.conf").is_some()
    });
    assert_eq!(agent.stop(), Some(0));
    let again = applied(&host, GRAPH);
    assert!(again.contains(" ok") && !again.contains("changed"), "{again}");
}

#[test]
fn a_logged_in_user_is_removed_after_the_logout() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let gone = "graph: gone\nresources:\n  group:\n  - {name: web, state: absent}\n  user:\n  - {name: bob, group: web, state: absent}\n";
    host.run(&["sh", "-c", "groupadd web && useradd -m -d /srv/bob -g web bob"]);
    host.run(&["sh", "-c", "setsid su bob -c 'exec sleep 1000' >/dev/null 2>&1 </dev/null & echo"]);
    wait_until("bob runs something", || !host.shell("pgrep -u bob sleep").is_empty());
    let output = applied(&host, gone);
    assert!(output.contains("user bob is currently used by process"), "{output}");
    assert!(output.contains("End its processes"), "{output}");
    assert_eq!(host.shell("id -ng bob"), "web\n", "a failed removal must change nothing");
    host.shell("pkill -u bob");
    wait_until("bob runs nothing", || host.shell("pgrep -u bob").is_empty());
    let output = applied(&host, gone);
    assert!(output.contains("2 changed"), "{output}");
    assert_eq!(host.shell("getent passwd bob; getent group web"), "");
    assert_eq!(host.shell("test -d /srv/bob && echo there"), "there\n", "the home directory must stay");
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
fn a_mount_is_recognised_through_a_link_and_by_its_source() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.shell("mkdir -p /srv/deep/m /srv/one /srv/two /srv/t; ln -s deep /srv/short; mount --bind /srv/one /srv/t");
    let apply = |mount: &str| applied(&host, &format!("graph: g\nresources:\n  mount:\n  - {{{mount}}}\n"));
    let mounted = || host.shell("grep ' /srv/deep/m ' /proc/self/mountinfo");
    let output = apply("name: /srv/short/m, device: tmpfs, fstype: tmpfs, options: [noexec, nodev]");
    assert!(output.contains("1 changed"), "{output}");
    assert!(mounted().lines().count() == 1 && mounted().contains("nodev,noexec"), "{}", mounted());
    assert_eq!(host.shell("systemctl show -P SourcePath srv-deep-m.mount"), "/etc/fstab\n", "systemd has read it");
    let output = apply("name: /srv/short/m, device: tmpfs, fstype: tmpfs, options: [nodev]");
    assert!(output.contains("1 changed"), "{output}");
    assert!(mounted().contains("nodev,relatime"), "an option that left the graph leaves the mount: {}", mounted());
    let output = apply("name: /srv/t, device: /srv/two, fstype: none, options: [bind]");
    assert!(output.contains("/srv/one is mounted there already"), "{output}");
    assert!(apply("name: /srv/t, device: /srv/one, fstype: none, options: [bind], persist: false").contains(" ok"));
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
