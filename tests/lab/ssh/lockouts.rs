//! Versions that close the operator's way in, and harmless ones behind a limit on the rate of connections.

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::SYSTEMD_NEEDS;
use crate::tools::traits::Trait;

use super::{PASSWORD, SSH_NEEDS, SshHosts};

const DEPLOY: &str = "mgmt deploy /srv/site --soak 0.1s --sudo-password-file /srv/password";
const WRONG_MODE: &str = "file: [{path: /srv/ops/.ssh/authorized_keys, mode: '0666'}]";

/// ssh shares its connections, and sudo remembers the password for all sessions.
fn enrolled(names: &[&'static str]) -> SshHosts {
    let hosts = SshHosts::boot(names, &["sudo", "dash"]);
    for name in names {
        hosts.add_user(name, "dash", "ALL");
        hosts[name].sh("usermod -md /srv/ops ops; echo Defaults timestamp_type=global >/etc/sudoers.d/cache");
    }
    hosts.laptop.write("/srv/password", PASSWORD);
    let config = r"printf 'User ops\nControlMaster auto\nControlPath /run/%%h\nControlPersist 60\n' >.ssh/config";
    hosts.expect(&format!("{config}; mgmt enroll {} --sudo-password-file /srv/password", names.join(",")), 0, &[]);
    hosts
}

#[track_caller]
fn deploy(hosts: &SshHosts, resources: &str, options: &str, code: i32, texts: &[&str]) {
    hosts.write_site(&format!("deploy: {{undo: [nft flush ruleset]}}\nresources: {{{resources}}}"));
    print_result(&hosts.expect(&format!("{DEPLOY} {options}"), code, texts));
}

fn firewall(rules: &str) -> String {
    format!("nft 'add table inet t; add chain inet t c {{ type filter hook input priority 0; {rules}; }}'")
}

fn command(line: &str) -> String {
    format!(r#"exec: [{{name: e, shell: /bin/sh, cmd: "{line}"}}]"#)
}

#[test]
#[ignore = "long: .ci/release lab"]
fn a_lost_login_goes_back_on_the_first_host_of_its_group() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let (hosts, motd) = (enrolled(&["a", "b", "c"]), "file: [{path: /etc/motd, content: one}]");
    let counted = "tcp dport 22 tcp flags syn counter";
    hosts["a"].sh(&firewall(&format!("ip saddr 10.77.0.2 {counted}; ip saddr 10.77.0.4 {counted}")));
    deploy(&hosts, motd, "--plan", 0, &["SSH login will be tested on a:", "3 verification periods"]);
    deploy(&hosts, motd, "--plan --failures 1", 0, &["SSH login will be tested on a, b:"]);
    deploy(&hosts, motd, "", 0, &["SSH login test passed on a\n"]);
    assert_eq!(hosts["a"].sh("nft list ruleset | grep -o 'packets [0-9]*'"), "packets 2\npackets 2\n");

    let later =
        "file: [{path: /etc/motd, content: two}, {path: /srv/ops/.ssh/authorized_keys, mode: '0666', hosts: [b, c]}]";
    let texts = [
        "b  rolled back to version 1",
        "Permission denied",
        "--accept-lockout",
        "waiting for the SSH login test",
        "1 not started",
    ];
    deploy(&hosts, later, "--first a --failures 2", 5, &texts);
    hosts.expect(
        "mgmt deploy continue --sudo-password-file /srv/password",
        5,
        &["cannot continue", "--accept-lockout"],
    );
    hosts.expect("mgmt label c role=db --sudo-password-file /srv/password", 0, &[]);
    let rule = r#"file: [{path: /etc/sudoers.d/z, content: "{{ 'ops' if host == 'c' else 'bin' }} ALL=(ALL) !ALL\n"}]"#;
    deploy(&hosts, rule, "--first a", 5, &["c  rolled back", "--accept-lockout"]);
    // The chosen host fails before its test.
    let unlucky = r#"file: [{path: /etc/sudoers.d/z, content: "ops ALL=(ALL) !ALL\n"}], exec: [{name: e, cmd: test ! -e /run/bad}]"#;
    hosts["a"].sh("touch /run/bad");
    deploy(&hosts, unlucky, "--first a", 5, &["a  rolled back", "exec[e]"]);
    hosts.expect("mgmt deploy continue --sudo-password-file /srv/password", 5, &["c  rolled back", "--accept-lockout"]);
    // The other members still reach the port, and no session is left to tell the host.
    let resets = command(&firewall("ip saddr 10.77.0.4 tcp dport 22 reject with tcp reset"));
    deploy(&hosts, &resets, "--first c", 5, &["--accept-lockout", "c  rolled back"]);
    let usual = command(&firewall("ct state established accept; udp dport 6468 drop"));
    deploy(&hosts, &usual, "", 0, &["blocks the mesh's UDP port 6468 on a, b, c"]);
    let closed = command(&firewall("tcp dport 22 drop"));
    deploy(&hosts, &closed, "--accept-lockout", 0, &["SSH login was not tested on a, b, c"]);
}

#[test]
#[ignore = "long: .ci/release lab"]
fn the_only_host_tells_a_lockout_from_a_rate_limit_and_from_a_killed_command() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = enrolled(&["a"]);
    let first_is_refused =
        command(&firewall("tcp dport 22 tcp flags syn numgen inc mod 99 == 0 reject with tcp reset"));
    deploy(&hosts, &first_is_refused, "", 0, &["Trying once more", "SSH login test passed on a"]);
    deploy(&hosts, WRONG_MODE, "", 5, &["a  rolled back to version 1", "Permission denied"]);
    deploy(
        &hosts,
        &command(&firewall("tcp dport 22 drop")),
        "",
        5,
        &["a  rolled back to version 1", "was disconnected"],
    );
    for signal in ["INT", "KILL"] {
        let waits = format!("touch /run/{signal}; while [ -e /run/{signal} ]; do sleep 0.1; done");
        hosts.write_site(&format!("resources: {{{}}}", command(&waits)));
        hosts.start("deploy", DEPLOY);
        hosts.wait_for("cat deploy.log", "a  waiting for its resources: exec[e]");
        hosts.expect(&format!("kill -{signal} $(cat deploy.pid)"), 0, &[]);
        hosts.wait_for("cat deploy.log", "ended with");
        hosts["a"].sh(&format!("rm /run/{signal}"));
        let follow = "mgmt deploy status --follow --sudo-password-file /srv/password";
        hosts.expect(follow, 0, &["SSH login was not tested on a"]);
    }
    hosts["a"].sh("usermod -aG sudo ops; useradd -G sudo bert; rm /etc/sudoers.d/ops");
    // The shared connection has the groups from before.
    hosts.expect("rm -f /run/a", 0, &[]);
    for revokes in
        ["user: [{name: bert, groups: []}, {name: ops, groups: [adm]}]", "group: [{name: sudo, only_members: []}]"]
    {
        deploy(&hosts, revokes, "--accept-removals", 5, &["a  rolled back", "added ops back to sudo"]);
        assert_eq!(hosts["a"].sh("getent group sudo | cut -d: -f4"), "ops,bert\n");
    }
    deploy(&hosts, &command("echo ops:other | chpasswd"), "", 5, &["still locked out: sudo rejected the password"]);
}

#[test]
#[ignore = "long: .ci/release lab"]
fn a_rollback_moves_the_socket_back_to_its_port() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = enrolled(&["a"]);
    hosts["a"].add_traits(&[Trait::SshSocket]);
    deploy(&hosts, "svc: [{name: ssh}]", "", 0, &[]);
    let port = "file: [{path: /etc/ssh/sshd_config.d/00-port.conf, content: Port 2222, notify: 'svc[ssh]'}]";
    for requirement in ["true", "rm -r /etc/systemd/system/ssh.service.requires; systemctl daemon-reload"] {
        hosts["a"].sh(requirement);
        deploy(&hosts, &format!("{port}, svc: [{{name: ssh}}]"), "", 5, &["rolled back"]);
        hosts.expect("ssh -S none a true", 0, &[]);
        assert_eq!(hosts["a"].sh("systemctl is-active ssh.socket; ss -Htln sport = 2222"), "active\n");
    }
}

#[test]
#[ignore = "long: .ci/release lab"]
fn a_job_with_a_restricted_key_tests_its_own_connection() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b", "c"], &[]);
    hosts.expect("mgmt enroll a,b,c && rm -r .config/mgmt/meshes", 0, &[]);
    hosts["c"].sh(r#"sed -i 's/^/restrict,command="mgmt deploy relay" /' ~root/.ssh/authorized_keys"#);
    let job = "mgmt deploy /srv/site --soak 0.1s --via c";

    // No plan can judge a rule that depends on the client's address.
    let setting = "{path: /etc/ssh/sshd_config.d/a.conf, content: DenyUsers root@10.*, notify: 'svc[ssh]'}";
    hosts.write_site(&format!("resources: {{svc: [{{name: ssh, state: running}}], file: [{setting}]}}"));
    let texts = ["SSH login will be tested on c:", "c  rolled back", "Permission denied", "1 not started"];
    hosts.expect(&format!("{job} --first a"), 5, &texts);
    hosts.expect("ssh b true && mgmt deploy back --yes --via c && ssh a true", 0, &[]);

    // A job that is killed has not been locked out.
    let waits = "touch /run/wait; while [ -e /run/wait ]; do sleep 0.1; done";
    hosts.write_site(&format!(r#"resources: {{exec: [{{name: e, shell: /bin/sh, cmd: "{waits}", hosts: [c]}}]}}"#));
    hosts.start("job", job);
    hosts.wait_for("cat job.log", "c  waiting for its resources: exec[e]");
    hosts.expect("kill -KILL $(cat job.pid)", 0, &[]);
    hosts.wait_for("cat job.log", "ended with");
    hosts["c"].sh("rm /run/wait");
    hosts.expect("mgmt deploy status --follow --via c", 0, &["SSH login was not tested on c"]);

    hosts.write_site("resources: {line: [{name: root, path: /etc/ssh/sshd_config, line: MaxSessions 9}]}");
    let texts =
        ["will not be tested on a, b, c: line[root] changes", "was not tested on a, b, c: line[root]", "notify"];
    assert!(!hosts.expect(job, 0, &texts).contains("test passed"));

    hosts.write_site("resources: {file: [{path: /etc/motd, content: one}]}");
    hosts.expect(job, 0, &["SSH login test passed on c\n"]);
    hosts.write_site("resources: {file: [{path: /etc/motd, content: two}]}");
    hosts.expect("mgmt deploy /srv/site --soak 0.1s --via b --via-command 'env mgmt'", 0, &["test passed on b\n"]);
}

#[test]
fn a_certain_lockout_needs_consent() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = enrolled(&["a"]);
    let port = "file: [{path: /etc/ssh/sshd_config.d/00-port.conf, content: Port 2222}]";
    deploy(&hosts, port, "--yes", 65, &["nothing was changed: on a, after its next restart", "--accept-lockout"]);
    assert_eq!(hosts["a"].read("/etc/ssh/sshd_config.d/00-port.conf"), None);

    deploy(&hosts, &port.replace("}]", ", hosts: [port=new]}]"), "--yes", 0, &[]);
    let label = "mgmt label a port=new --yes --sudo-password-file /srv/password";
    hosts.expect(label, 65, &["nothing was changed: on a, after its next restart"]);
    deploy(&hosts, port, "--yes --accept-lockout", 0, &[]);
}

#[test]
fn enrolling_at_a_terminal_asks_before_a_certain_lockout() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &[]);
    let path = "/etc/ssh/sshd_config.d/00-root.conf";
    let deploy = |motd: &str, options: &str| {
        let files =
            format!("{{path: {path}, content: PermitRootLogin no, hosts: [b]}}, {{path: /etc/motd, content: {motd}}}");
        hosts.write_site(&format!("resources: {{file: [{files}]}}"));
        hosts.expect(&format!("mgmt deploy /srv/site --yes {options}"), 0, &[]);
    };
    hosts.expect("mgmt enroll a", 0, &[]);
    let declines = || {
        hosts.answer("mgmt enroll b", &[("type the host name", "y")], &["type the host name (b)", "code 1"]);
    };
    deploy("running", "--soak 20m --no-wait");
    declines();
    hosts.expect("mgmt deploy abort", 0, &[]);
    deploy("done", "--soak 0.1s");
    declines();
    assert_eq!(hosts["b"].read("/usr/local/bin/mgmt"), None);
    hosts.answer("mgmt enroll b", &[("type the host name", "b")], &["code 0"]);
    hosts["b"].wait_for(&format!("cat {path}"), "PermitRootLogin no");
}
