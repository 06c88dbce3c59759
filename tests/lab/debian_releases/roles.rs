//! `examples/roles` on real hosts, with the packages of their release. The role `docker` is left out, because it needs
//! the repository of Docker's makers.

use std::path::Path;
use std::process::Command;

use super::{MESH_SETTINGS, RELEASE_NEEDS, SERVE_SCRIPT};
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

/// What the roles install, and the program for the archive of the node exporter.
const OFFERED: &str = "chrony tzdata cron openssh-server openssh-client haproxy nginx postgresql libpq-dev locales \
                       fail2ban python3-systemd unattended-upgrades sudo prometheus-node-exporter";

/// Not the default, so that a server which has not read its configuration is noticed.
const SSH_PORT: &str = "2222";

/// A test host may not set the clock. With `-x`, chronyd does not try to.
const CHRONY_DROP_IN: &str = "[Unit]\nConditionCapability=\n[Service]\nExecStart=\nExecStart=!/usr/sbin/chronyd -x\n";

/// Serves Debian's node exporter in an archive like that of its makers, and prints the checksum.
const SERVE_EXPORTER: &str = "cd /srv; dpkg-deb --extract offered/prometheus-node-exporter_*.deb exporter
    mkdir release; mv exporter/usr/bin/prometheus-node-exporter release/node_exporter
    tar -cf release.tar release; sh -e serve.sh /srv/release.tar; sha256sum <release.tar | cut -c 1-64";

/// Boots a host with this name, runs `preparation`, and lets the service apply the host's roles.
fn host_with_roles(suite: &str, name: &str, preparation: &str) -> SystemdHost {
    let root: Vec<_> = [suite, "curl", "iproute2", "--offer"].into_iter().chain(OFFERED.split(' ')).collect();
    let host = SystemdHost::boot_release(&root);
    let roles = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/roles");
    assert!(Command::new("cp").arg("-r").arg(roles).arg(host.path("/srv/")).status().unwrap().success());
    host.write("/srv/serve.sh", SERVE_SCRIPT);
    let sha256 = host.sh(SERVE_EXPORTER);

    let mut graph = host.read("/srv/roles/graph.yaml").unwrap();
    let exporter =
        format!("module: node-exporter\n  with: {{mirror: 'http://127.0.0.1:8000', sha256: '{}'}}", sha256.trim());
    for (old, new) in [
        ("module: node-exporter", exporter),
        ("module: ssh-hardening", format!("module: ssh-hardening\n  with: {{port: {SSH_PORT}}}")),
        ("module: security\n  with:", format!("module: security\n  with:\n    port: {SSH_PORT}")),
        ("['db*']\n  module: docker", "[none]\n  module: docker".to_owned()),
    ] {
        assert!(graph.contains(old), "the example has no {old}");
        graph = graph.replace(old, &new);
    }
    host.write("/srv/roles/graph.yaml", &graph);
    host.write("/etc/mgmt/agent.d/lab.yaml", &format!("{MESH_SETTINGS}graph: /srv/roles\n"));
    host.write("/etc/systemd/system/chrony.service.d/lab.conf", CHRONY_DROP_IN);
    host.sh(&format!("hostnamectl set-hostname {name}; apt-get update -qq; {preparation}"));
    host.sh("mgmt setup");
    host.wait_until_right();
    host
}

/// Checks the roles that all hosts have, and that a new start of the agent changes nothing.
fn check_common_roles(host: &SystemdHost, name: &str) {
    host.wait_for("chronyc tracking", "Leap status");
    host.wait_for("curl -s 127.0.0.1:9100/metrics | grep ^node_exporter_build", "node_exporter_build_info");
    assert_eq!(host.sh("ss -Htln sport = 22"), "", "the former port of sshd");
    // The host's key is known, so the login gets as far as the user's key.
    let login = host.shell(&format!("ssh -o BatchMode=yes -o HostKeyAlias={name} -p {SSH_PORT} nobody@192.0.2.1"));
    assert!(login.contains("Permission denied (publickey)"), "{login}");

    host.expect_empty_plan();
    host.sh("systemctl restart mgmt");
    host.wait_until_right();
    let status = host.sh("mgmt status --local");
    assert!(status.contains("; in total, 0 changes and 0 failures since"), "{status}");
    assert_eq!(host.sh("systemctl --failed --no-legend"), "");
}

fn check_web_server(suite: &str) {
    // As on Ubuntu, a socket unit holds the port of sshd.
    let socket = "apt-get install -qqy openssh-server; systemctl disable --now ssh; systemctl enable --now ssh.socket
        ssh-keyscan 127.0.0.1";
    let host = host_with_roles(suite, "web1", socket);
    // Through haproxy, which has learnt of nginx from the store.
    host.wait_for("curl -si -H 'Host: www.shop.example.com' 127.0.0.1/a", "http://shop.example.com/a");
    check_common_roles(&host, "web1");
}

fn check_database_server(suite: &str) {
    let host = host_with_roles(suite, "db1", "useradd deploy");
    let query = "PGPASSWORD='correct horse' psql -h 127.0.0.1 -U shop -Atc 'CREATE EXTENSION citext' shop";
    assert_eq!(host.sh(query), "CREATE EXTENSION\n");
    host.wait_for("fail2ban-client status sshd", "Currently banned");
    assert_eq!(host.sh("runuser -u deploy -- sudo -n id -un"), "root\n");
    check_common_roles(&host, "db1");
}

#[test]
#[ignore = "long: .ci/release roles"]
fn the_roles_make_a_web_server_on_debian_12() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_web_server("bookworm");
}

#[test]
#[ignore = "long: .ci/release roles"]
fn the_roles_make_a_web_server_on_debian_13() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_web_server("trixie");
}

#[test]
#[ignore = "long: .ci/release roles"]
fn the_roles_make_a_database_server_on_debian_12() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_database_server("bookworm");
}

#[test]
#[ignore = "long: .ci/release roles"]
fn the_roles_make_a_database_server_on_debian_13() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_database_server("trixie");
}
