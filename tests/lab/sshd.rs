//! Settings of a real sshd that another file or a socket unit overrides.

use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost};
use crate::tools::traits::Trait;

const CLOUD_INIT: &str = "/etc/ssh/sshd_config.d/50-cloud-init.conf";
/// The text of an earlier drop-in, and a managed setting.
const PAIRS: [(&str, &str); 16] = [
    ("PasswordAuthentication yes", "PasswordAuthentication no"),
    ("passwordauthentication=\"No\" # why", "PasswordAuthentication no"),
    ("Match User nobody\nPasswordAuthentication yes", "PasswordAuthentication no"),
    ("ChallengeResponseAuthentication yes", "KbdInteractiveAuthentication no"),
    ("PermitRootLogin without-password", "PermitRootLogin prohibit-password"),
    ("PermitRootLogin yes", "PermitRootLogin prohibit-password"),
    ("LoginGraceTime 1m30s", "LoginGraceTime 90"),
    ("LoginGraceTime 2m", "LoginGraceTime 2"),
    ("AllowTcpForwarding all", "AllowTcpForwarding yes"),
    ("Banner /etc/ISSUE", "Banner /etc/issue"),
    ("Ciphers aes128-ctr", "Ciphers aes256-ctr"),
    ("AllowUsers a", "AllowUsers b"),
    ("AcceptEnv A", "AcceptEnv B"),
    ("Port 22", "Port 2222"),
    ("Subsystem a /bin/a", "Subsystem b /bin/b"),
    ("MaxStartups 5", "MaxStartups 7"),
];

#[test]
fn a_setting_warns_exactly_if_sshd_does_not_use_it() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = SystemdHost::boot_with_traits(&[Trait::CloudInitDropIn], &[]);
    for (earlier, managed) in PAIRS {
        host.write(CLOUD_INIT, &format!("{earlier}\n"));
        let resource = format!("file: [{{path: /etc/ssh/sshd_config.d/60-a.conf, content: '{managed}'}}]");
        let output = host.expect_apply(&resource, 0, &[]);
        let both = host.sh("sshd -T");
        let alone = host.sh(&format!("rm {CLOUD_INIT}; sshd -T"));
        let keyword = managed.split(' ').next().unwrap().to_lowercase() + " ";
        let is_lost = |line: &str| line.starts_with(&keyword) && !both.lines().any(|other| other == line);
        assert_eq!(output.contains(CLOUD_INIT), alone.lines().any(is_lost), "{earlier}, then {managed}:\n{output}");
    }

    let setting = "path: /etc/ssh/sshd_config, match: '^#?PasswordAuthentication ', line: PasswordAuthentication no";
    let resources = format!("line: [{{name: p, {setting}, notify: 'svc[ssh]'}}], svc: [{{name: ssh, state: running}}]");
    host.write(CLOUD_INIT, "PasswordAuthentication yes\n");
    host.expect_apply(&resources, 0, &[&format!("PasswordAuthentication is overridden by {CLOUD_INIT}:1"), "reloaded"]);
    host.sh("install -D /srv/site/graph.yaml /etc/mgmt/graph.d/a.yaml; mgmt setup");
    host.wait_for("mgmt status --check", "WARNING");
    host.sh(&format!("rm {CLOUD_INIT}"));
    host.wait_for("mgmt status --check", "OK");
    host.write(CLOUD_INIT, "PasswordAuthentication yes\n");
    host.wait_for("mgmt status --local", CLOUD_INIT);
}

/// Sets the ports, and notifies a unit. Returns the output, and the ports on which sshd then greets.
fn move_ports(host: &SystemdHost, ports: &[u16], unit: &str, more: &str) -> (String, String) {
    let content: String =
        ports.iter().flat_map(|port| ["Port ".to_owned(), port.to_string(), "\\n".to_owned()]).collect();
    let file = format!("path: /etc/ssh/sshd_config.d/00-port.conf, content: \"{content}\", notify: 'svc[{unit}]'");
    let output = host.expect_apply(&format!("file: [{{{file}}}], svc: [{{name: {unit}, {more}}}]"), 0, &[]);
    let greets = "for port in 22 23 24 25; do ! ssh-keyscan -p $port -t ed25519 127.0.0.1 2>/dev/null | grep -q . || echo $port; done";
    (output, host.sh(&format!("{greets} | xargs")).trim().to_owned())
}

#[test]
fn a_new_port_takes_effect_under_a_socket_or_is_reported() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = SystemdHost::boot_with_traits(&[Trait::SshSocket], &[]);
    let stale_ports =
        "printf 'Port 24\\n' >/etc/ssh/sshd_config.d/00-port.conf; echo '#' >>/etc/ssh/sshd_config.d/00-port.conf
        systemctl daemon-reload";
    for (before, ports, unit, more) in [
        ("true", &[23][..], "ssh", ""),
        ("systemctl stop ssh", &[24], "ssh", "state: running"),
        ("true", &[25], "ssh", "state: running"),
        ("true", &[23], "ssh.socket", "state: running"),
        ("systemctl stop ssh.socket", &[24, 25], "ssh.socket", "state: running"),
        // Another program has reloaded systemd already.
        (stale_ports, &[24], "ssh", "state: running"),
        // systemd no longer restarts the service along with the socket.
        ("rm -r /etc/systemd/system/ssh.service.requires", &[23], "ssh.socket", ""),
        ("true", &[25], "ssh", "refresh: restart"),
    ] {
        host.sh(&format!("{before}; systemctl reset-failed"));
        let (output, open) = move_ports(&host, ports, unit, more);
        assert_eq!(open, Vec::from_iter(ports.iter().map(u16::to_string)).join(" "), "{before}:\n{output}");
        assert!(!output.contains("warning"), "{output}");
    }
    // A daemon-reload closes the port of an idle socket whose port has changed, but leaves the socket active.
    host.sh("systemctl stop ssh; echo 'Port 23' >/etc/ssh/sshd_config.d/00-port.conf; systemctl daemon-reload");
    host.expect_apply("svc: [{name: ssh.socket, state: running}]", 0, &["does not listen on port 23: restarted"]);
    host.sh("ssh-keyscan -p 23 -t ed25519 127.0.0.1 | grep -q .");
    assert_eq!(move_ports(&host, &[25], "ssh", "state: running").1, "25");

    let socket_run = || host.sh("systemctl show -p InvocationID ssh.socket");
    let before = socket_run();
    host.sh("echo >>/etc/ssh/sshd_config.d/00-port.conf");
    assert!(move_ports(&host, &[25], "ssh", "refresh: restart").0.contains("restarted"));
    assert_eq!(socket_run(), before, "a socket that keeps its port is not restarted");

    host.sh("systemd-run --unit=other systemd-socket-activate --listen=0.0.0.0:26 cat
        until grep -q ':001A 00000000:0000 0A' /proc/net/tcp; do sleep 0.1; done");
    let to_taken_port =
        "file: [{path: /etc/ssh/sshd_config.d/00-port.conf, content: \"Port 26\\n\", notify: 'svc[ssh]'}],
        svc: [{name: ssh}]";
    for before in ["true", "systemctl stop ssh"] {
        host.sh(before);
        host.expect_apply(to_taken_port, 1, &["another program listens on port 26"]);
        host.sh("ssh-keyscan -p 25 -t ed25519 127.0.0.1 | grep -q .");
    }
    // A restart by hand fails, and takes sshd with it.
    host.sh("systemctl stop ssh; systemctl daemon-reload; ! systemctl restart ssh.socket");
    host.expect_apply(to_taken_port, 1, &["another program listens on port 26"]);
    assert_eq!(move_ports(&host, &[25], "ssh", "").1, "25");
    host.sh("systemctl start ssh");

    let (output, open) = move_ports(&host, &[23], "ssh", "refreshcmd: 'true'");
    assert!(open == "25" && output.contains("port 23 is not in effect: ssh.socket listens on port 25"), "{output}");
    // As on Debian.
    host.sh("rm /usr/lib/systemd/system-generators/sshd-socket-generator");
    let (output, open) = move_ports(&host, &[24], "ssh", "refresh: restart");
    assert!(open == "22" && output.contains("port 24 is not in effect: ssh.socket listens on port 22"), "{output}");
}
