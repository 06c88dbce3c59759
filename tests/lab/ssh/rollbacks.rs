//! `mgmt apply --ssh` verifies a change, and the host rolls it back without the operator.

use mgmt_agent::handover::open_apply::LOGIN_TIME;
use mgmt_testkit::wait::wait_until_within;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

use super::{SSH_NEEDS, SshHosts};

const APPLY: &str = "mgmt apply /srv/site --ssh a";
const ACCESS: &str =
    "echo $(id -nG bela) expires=$(getent shadow bela | cut -d: -f8) keys=$(wc -l <~bela/.ssh/authorized_keys)";
const COUNT_TIMERS: &str = "ls /etc/systemd/system | grep -c rescue";

/// A site whose service sleeps this long, and then fails.
fn write_service(hosts: &SshHosts, seconds: &str) {
    hosts.write_site(&format!(
        r#"resources:
  svc: [{{name: app, state: running}}]
  exec: [{{name: migrate, cmd: touch /run/migrated, refreshonly: true, after: ['svc[app]']}}]
  file:
  - path: /etc/systemd/system/app.service
    content: "[Service]\nExecStart=/bin/sh -c 'sleep {seconds}; exit 1'\n"
    notify: ['svc[app]', 'exec[migrate]']
"#
    ));
}

fn assert_first_version(hosts: &SshHosts) {
    hosts["a"].wait_for("systemctl is-active app && pgrep -af '^sleep'", "sleep infinity");
    hosts["a"].wait_for(COUNT_TIMERS, "0\n");
    write_service(hosts, "infinity");
    hosts.expect("mgmt plan /srv/site --ssh a --detailed-exitcode", 0, &["no changes"]);
}

#[test]
fn a_failed_change_is_rolled_back_on_request_and_after_an_interruption() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a"], &[]);
    let a = &hosts["a"];
    write_service(&hosts, "infinity");
    hosts.expect(&format!("{APPLY} --rollback --json"), 0, &[r#""result":"verified""#, r#""login":"tested""#]);
    a.sh("systemctl add-wants multi-user.target app");

    write_service(&hosts, "3");
    hosts.expect(&format!("{APPLY} --rollback"), 1, &["svc[app]", "Not undone: exec[migrate]", "rolled back on a"]);
    assert_first_version(&hosts);

    // A command that the failed change had notified, but not run, does not run later.
    a.sh("rm /run/migrated");
    write_service(&hosts, "0");
    hosts.answer(APPLY, &[("y/N", "y"), ("Y/n", "y")], &["Roll back a?", "rolled back on a", "code 1"]);
    assert_first_version(&hosts);
    a.sh("test ! -e /run/migrated");

    let start_long_soak = || {
        write_service(&hosts, "9999");
        hosts.start("apply", &format!("{APPLY} --rollback --soak 1000s"));
        a.wait_for("pgrep -af '^sleep'", "sleep 9999");
    };
    start_long_soak();
    hosts.expect(APPLY, 75, &["busy: a"]);
    a.sh("systemctl kill -s KILL mgmt-apply");
    hosts.finish("apply", 1, &["the apply was killed", "rolled back on a"]);
    assert_first_version(&hosts);

    start_long_soak();
    hosts.expect("kill -INT $(cat apply.pid)", 0, &[]);
    hosts.finish("apply", 1, &["the apply was interrupted", "rolled back on a"]);
    assert_first_version(&hosts);

    start_long_soak();
    // ssh may already have ended with its parent.
    hosts.expect("kill -KILL $(cat apply.pid) && { pkill -x ssh || true; }", 0, &[]);
    a.reset();
    a.wait_for("journalctl -u mgmt-apply-rescue", "rolled back: the host rebooted");
    assert_first_version(&hosts);

    write_service(&hosts, "3");
    hosts.answer(APPLY, &[("y/N", "y"), ("Y/n", "n")], &["1 failed", "code 1"]);
    a.sh("grep -q 'sleep 3' /etc/systemd/system/app.service");
    write_service(&hosts, "infinity");
    hosts.expect(APPLY, 0, &["1 changed"]);
    write_service(&hosts, "3");
    hosts.expect(APPLY, 1, &["failed: a: svc[app]"]);
    a.sh("grep -q 'sleep 3' /etc/systemd/system/app.service");

    // A worker that exits cleanly passes, although systemd keeps restarting it.
    let drop_in = "/etc/systemd/system/app.service.d/restart.conf";
    a.write(drop_in, "[Service]\nRestart=always\nRestartSec=1\n");
    write_service(&hosts, "3; exit 0");
    hosts.expect("sed -i 's/state: running/&, worker: true/' /srv/site/graph.yaml", 0, &[]);
    hosts.expect(&format!("{APPLY} --soak 8s --json"), 0, &[r#""result":"verified""#]);

    // A crash ends the verification, long before systemd restarts the service.
    a.write(drop_in, "[Service]\nRestart=on-failure\nRestartSec=1h\n");
    write_service(&hosts, "4");
    hosts.expect(&format!("{APPLY} --soak 30s"), 1, &["svc[app]: app.service", "journalctl -u app", "1 failed"]);
}

#[test]
fn a_crashed_service_causes_a_rollback_only_if_its_fix_fails() {
    needs!(MEDIUM, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a"], &[]);
    let a = &hosts["a"];
    let drop_in = "/etc/systemd/system/app.service.d/restart.conf";
    a.write(drop_in, "[Service]\nRestart=on-failure\nRestartSec=1h\n");
    let apply = format!("{APPLY} --rollback");
    write_service(&hosts, "infinity");
    hosts.expect(&apply, 0, &[]);
    a.sh("systemctl kill -s KILL app");
    a.wait_for("systemctl show -P SubState app", "auto-restart");
    let expect_unrelated_change = |path: &str, fault: &str| {
        hosts.expect(&format!("echo '  - {{path: {path}, content: new}}' >>/srv/site/graph.yaml"), 0, &[]);
        hosts.expect(&apply, 1, &[fault, "svc[app] (was already failing)"]);
        assert_eq!(a.read(path).as_deref(), Some("new"));
    };
    expect_unrelated_change("/srv/one", "app.service has crashed");

    write_service(&hosts, "0");
    hosts.expect(&apply, 1, &["svc[app]", "rolled back on a"]);
    a.sh("grep -q 'sleep infinity' /etc/systemd/system/app.service");

    a.sh("systemctl kill -s KILL app");
    a.wait_for("systemctl show -P SubState app", "auto-restart");
    write_service(&hosts, "9999");
    hosts.expect(&format!("{apply} --json"), 0, &[r#""result":"verified""#]);
    a.sh("pgrep -f '^sleep 9999'");

    // This loop spends nearly all of its time running.
    let crashing = "ExecStart=\nExecStart=/bin/sh -c 'sleep 3; exit 1'\nRestart=on-failure\nRestartSec=500ms";
    a.write(drop_in, &format!("[Unit]\nStartLimitIntervalSec=0\n[Service]\n{crashing}\n"));
    a.sh("systemctl daemon-reload && systemctl restart app");
    a.wait_for("test $(systemctl show -P NRestarts app) -gt 0 && echo restarted", "restarted");
    expect_unrelated_change("/srv/two", "app.service keeps failing");
}

#[test]
fn a_command_that_cuts_the_connection_is_undone_on_any_host() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &[]);
    let rules = "add table inet t; add chain inet t c { type filter hook input priority 0; tcp dport 22 drop; }";
    hosts.write_site(&format!(
        r#"deploy: {{undo: [nft flush ruleset]}}
resources:
  file: [{{path: /etc/motd, content: new}}]
  exec: [{{name: firewall, shell: /bin/sh, cmd: "test $(hostname) = a || nft '{rules}'", after: ['file[/etc/motd]']}}]
"#
    ));
    hosts.start("apply", "mgmt apply /srv/site --ssh a,b --rollback");
    hosts.wait_for("cat apply.log", "b: connection lost; reconnecting. If that fails, the host rolls back");
    wait_until_within(2 * LOGIN_TIME, "b rolls back", || hosts["b"].read("/etc/motd").as_deref() != Some("new"));
    hosts.finish("apply", 1, &["the SSH connection was lost", "1 changed, 1 failed; rolled back on b"]);
    assert_eq!(hosts["a"].read("/etc/motd").unwrap(), "new");
}

#[test]
fn a_revocation_stays_unless_other_changes_fail() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a"], &[]);
    let key = hosts.expect("ssh-keygen -qt ed25519 -N '' -f bela; cat bela.pub", 0, &[]);
    let bela = format!("  user: [{{name: bela, groups: [adm], authorized_keys: ['{}']}}]\n", key.trim());
    let write = |motd: &str, users: &str| {
        let check = "deploy: {checks: [{cmd: test ! -e /run/down, before: false}]}";
        hosts.write_site(&format!(
            "prune: shop\n{check}\nresources:\n  file: [{{path: /etc/motd, content: {motd}}}]\n{users}"
        ));
    };
    let apply = format!("{APPLY} --rollback --soak 0");
    write("one", &bela);
    hosts.expect(&apply, 0, &[]);
    hosts["a"].sh("touch /run/down");

    write("two", "");
    hosts.expect(&apply, 1, &["rolled back on a", "revoked access is back: bela (login, SSH key, group adm)"]);
    hosts.expect("ssh -i bela -o IdentitiesOnly=yes bela@a id -nG", 0, &["bela adm"]);

    write("one", "");
    hosts.expect(&apply, 1, &["a rollback restored revoked access: bela", "only revokes access"]);
    assert_eq!(hosts["a"].sh(ACCESS), "bela expires=2 keys=0\n");
    assert!(!hosts.expect("mgmt plan /srv/site --ssh a", 0, &[]).contains("revoked"));

    // The rollback of a new key restores the whole file, with a key that was removed by hand in the meantime.
    hosts["a"].sh(&format!("useradd -m carl; mkdir ~carl/.ssh; echo '{}' >~carl/.ssh/authorized_keys", key.trim()));
    let other = hosts.expect("ssh-keygen -qt ed25519 -N '' -f carl; cat carl.pub", 0, &[]);
    hosts["a"].sh("chown -R carl: ~carl");
    hosts.write_site(&format!(
        "deploy: {{checks: [{{cmd: 'sed -i 1d ~carl/.ssh/authorized_keys; false', before: false}}]}}\n\
         resources: {{user: [{{name: carl, authorized_keys: ['{}']}}]}}",
        other.trim()
    ));
    let output = hosts.expect(&apply, 1, &["rolled back on a", "revoked access is back: carl ("]);
    assert!(!output.contains("user[carl]."), "{output}");
}

#[test]
fn an_apply_over_ssh_takes_earlier_and_later_applies_into_account() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a"], &[]);
    let a = &hosts["a"];
    let apply = format!("{APPLY} --rollback --soak 0");
    let write = |motd: &str, command: &str| {
        hosts.write_site(&format!(
            "resources: {{file: [{{path: /etc/motd, content: {motd}}}], exec: [{{name: e, cmd: '{command}'}}]}}"
        ));
    };

    // An earlier failure is excused only while its declaration stays the same.
    write("one", "false");
    hosts.expect(APPLY, 1, &["exec[e]"]);
    write("two", "false");
    hosts.expect(&apply, 1, &["exec[e]"]);
    write("three", "false again");
    hosts.expect(&apply, 1, &["rolled back on a"]);
    assert_eq!(a.read("/etc/motd").unwrap(), "two");

    // An outdated checkout and a mistyped selector are warnings.
    let commit = "git -C /srv/site add .; git -C /srv/site -c user.name=a -c user.email=a@b commit -qm edit";
    write("one", "true");
    hosts.expect(&format!("git init -q /srv/site; {commit}; git clone -q /srv/site /srv/old"), 0, &[]);
    hosts.write_site(
        "deploy: {checks: [{cmd: 'true', hosts: role=wbe}]}\nresources: {file: [{path: /etc/motd, content: two}]}",
    );
    hosts.expect(&format!("{commit}; {apply}"), 0, &["the check `true`", "'role=wbe' matches no host"]);
    hosts.expect("mgmt plan /srv/old --ssh a", 0, &["your checkout lacks commit"]);

    // A killed apply is not rolled back over a later local one.
    let check = "deploy: {checks: [{cmd: 'touch /run/checking; sleep 50', before: false}]}";
    hosts.write_site(&format!("{check}\nresources: {{file: [{{path: /etc/motd, content: killed}}]}}"));
    hosts.start("apply", &apply);
    a.wait_for("ls /run/checking", "/run/checking\n");
    // ssh may already have ended with its parent.
    hosts.expect("kill -KILL $(cat apply.pid) && { pkill -x ssh || true; }", 0, &[]);
    // The session's worker would roll back the killed apply itself.
    a.wait_for("pgrep -f 'ssh-worker$' || echo ended", "ended");
    a.sh("systemctl kill -s KILL mgmt-apply");
    a.write("/srv/local.yaml", "resources: {file: [{path: /etc/motd, content: local}]}");
    a.wait_for("/var/lib/mgmt/.ssh/mgmt apply /srv/local.yaml 2>&1", "will no longer be rolled back");
    hosts.write_site("resources: {file: [{path: /etc/issue, content: other}]}");
    hosts.expect(&apply, 0, &["1 changed"]);
    assert_eq!(a.read("/etc/motd").unwrap(), "local");
}
