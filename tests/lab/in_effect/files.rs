//! Files that are bind-mounted or contain a secret, and values that another change resets.

use super::with_agent;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

#[test]
fn a_bind_mount_sees_repairs_undo_and_rollbacks_of_a_file_that_is_written_in_place() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let file = |text: &str| format!("file: [{{path: /srv/conf, content: {text}, unsafe_writes: true}}]");
    let host = with_agent(
        "echo a long original >/srv/conf; touch /srv/inside; mount --bind /srv/conf /srv/inside",
        &file("one"),
    );
    let inside = || host.sh("cat /srv/inside");
    assert_eq!(inside(), "one");
    host.sh("mgmt undo /srv/conf --yes");
    assert_eq!(inside(), "a long original\n");
    host.sh("mgmt resume /srv/conf");
    host.wait_for("cat /srv/inside", "one");

    host.write(
        "/srv/site/graph.yaml",
        &format!("resources: {{{}, exec: [{{name: fails, cmd: 'false', after: 'file[/srv/conf]'}}]}}", file("two")),
    );
    let output = host.shell("mgmt apply --agent /srv/site --yes --rollback");
    assert!(output.contains("Rolled back"), "{output}");
    assert_eq!(inside(), "one");

    host.sh("systemctl stop mgmt");
    let line = |more: &str| format!("line: [{{name: a, path: /srv/inside, line: more, {more}}}]");
    host.expect_apply(&line(""), 1, &["Set `unsafe_writes: true`"]);
    host.expect_apply(&line("unsafe_writes: true"), 0, &[]);
    assert_eq!(host.sh("xargs </srv/conf"), "one more\n");
}

#[test]
fn a_reverted_edit_of_a_file_with_a_secret_is_kept_but_never_shown() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let host = with_agent(
        "echo hunter2-hunter2 >/srv/password; chmod 600 /srv/password",
        "file: [{path: /srv/app.conf, mode: '0600', content: \"password={{ file('/srv/password') }}\"},
        {path: /srv/key, content: declared, sensitive: true}]",
    );
    host.sh("for file in app.conf key; do echo by-hand-$file >>/srv/$file; done");
    host.wait_for("cat /srv/app.conf /srv/key | grep -c by-hand", "0");
    host.wait_until_right();
    assert_eq!(host.sh("grep -rl by-hand-key /var/lib/mgmt || true"), "");
    assert_eq!(host.sh("stat -c %a /var/lib/mgmt/*/undo-secret"), "700\n");
    let output = host
        .sh("mgmt undo --list /srv/app.conf 2>&1; mgmt undo /srv/app.conf --yes 2>&1; mgmt events --since 1h; journalctl -u mgmt");
    assert!(!output.contains("hunter2") && !output.contains("by-hand"), "{output}");
    assert!(host.sh("cat /srv/app.conf").contains("by-hand"));
}

#[test]
fn an_apply_rechecks_a_value_that_a_later_change_resets() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let value = "/proc/sys/net/ipv4/ip_default_ttl";
    let resources = format!(
        "sysctl: [{{name: net.ipv4.ip_default_ttl, value: '70'}}],
        exec: [{{name: resets, shell: /bin/sh, cmd: 'echo 64 >{value}', after: 'sysctl[net.ipv4.ip_default_ttl]'}}]"
    );
    host.expect_apply(&resources, 0, &[]);
    assert_eq!(host.sh(&format!("cat {value}")), "70\n");
}

#[test]
fn new_lines_of_one_file_land_in_the_order_of_the_graph() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    for count in [6, 60] {
        let lines: Vec<_> =
            (1..=count).rev().map(|number| format!("{{name: l{number}, path: /srv/list, line: '{number}'}}")).collect();
        for _ in 0..5 {
            host.sh("echo 3 >/srv/list");
            host.expect_apply(&format!("line: [{}]", lines.join(", ")), 0, &[]);
            assert_eq!(host.sh("cat /srv/list"), host.sh(&format!("echo 3; seq {count} -1 1 | grep -vx 3")));
        }
    }
}
