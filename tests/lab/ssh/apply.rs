//! `mgmt plan --ssh` and `mgmt apply --ssh`.

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

use super::{SSH_NEEDS, SshHosts};

const APPLY: &str = "mgmt apply /srv/site --ssh a,b";
/// A command that runs until the test ends it, and a file after it.
const SLOW: &str = "resources:
  exec:
  - {name: slow, cmd: 'touch /run/began; until [ -e /run/go ]; do sleep 0.1; done; pwd >/run/slow', shell: /bin/sh, creates: /run/slow}
  file:
  - {path: /run/after, content: done, after: ['exec[slow]']}
";
const CLOSE_PORT: &str =
    "nft 'add table inet t; add chain inet t c { type filter hook input priority 0; }; add rule inet t c tcp dport 22";

/// Starts an apply, and waits until it is inside of the slow command on `a`. It is not slow on `b`.
fn start_slow_apply(hosts: &SshHosts) {
    hosts["a"].sh("rm -f /run/began /run/go /run/slow /run/after");
    hosts["b"].sh("rm -f /run/began /run/slow /run/after; touch /run/go");
    hosts.start("apply", APPLY);
    hosts.wait_for("ssh a ls /run/began; grep -q 'ended with' apply.log && echo /run/began", "/run/began\n");
    assert!(hosts["a"].read("/run/began").is_some(), "{}", hosts.run("cat apply.log").out);
}

#[test]
fn the_result_of_a_disturbed_apply_is_the_real_one() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &["hello"]);
    hosts.write_site(SLOW);

    start_slow_apply(&hosts);
    hosts.expect("mgmt apply /srv/site --ssh a", 75, &["busy: a: another"]);
    hosts["a"].sh(&format!("{CLOSE_PORT} reject with tcp reset'"));
    hosts.wait_for("cat apply.log", "connection lost; reconnecting");
    hosts["a"].sh("pkill -f 'ssh-worker$' || :; nft flush ruleset; systemctl restart ssh");
    hosts["a"].wait_for("pgrep -cf 'ssh-worker$'", "1");
    hosts["a"].sh("loginctl terminate-user root || :; pkill -9 -f 'ssh-worker$' || :; touch /run/go");
    hosts.finish("apply", 0, &["2 changed"]);
    assert_eq!(hosts["a"].sh("cat /run/slow /run/after"), "/\ndone");

    // On a terminal, ^C ends ssh too.
    start_slow_apply(&hosts);
    hosts.expect("kill -INT $(cat apply.pid); pkill -x ssh", 0, &[]);
    hosts["a"].wait_for("journalctl -u mgmt-apply", "TERM");
    hosts["a"].sh("touch /run/go");
    hosts.finish("apply", 1, &["failed: a:\n  stopped with 1 changed, 1 not finished", "not started: b"]);
    hosts["a"].sh("test -e /run/slow && ! test -e /run/after");
    hosts["b"].sh("! test -e /run/began");

    start_slow_apply(&hosts);
    hosts["a"].sh("systemctl kill -s KILL mgmt-apply");
    hosts.finish("apply", 69, &["unknown: a: the apply left no result", "not started: b"]);

    // The laptop dies while apt installs a package.
    hosts["a"].write(
        "/etc/apt/apt.conf.d/slow",
        "DPkg::Pre-Invoke {\"touch /run/apt; until [ -e /run/go ]; do sleep 0.1; done\";};",
    );
    hosts.write_site("resources: {pkg: [{name: hello}]}");
    hosts.start("apply", "mgmt apply /srv/site --ssh a");
    hosts["a"].wait_for("ls /run/apt", "/run/apt\n");
    hosts.expect("kill -9 $(cat apply.pid); pkill -9 -x ssh; mgmt apply /srv/site --ssh a", 75, &["busy"]);
    hosts["a"].sh("touch /run/go");
    hosts.wait_for("mgmt apply /srv/site --ssh a", "1 unchanged");
    assert_eq!(hosts["a"].sh("dpkg --audit; hello"), "Hello, world!\n");

    // A connection that ssh shares must not hide the lock-out.
    hosts.write_site("resources: {file: [{path: /etc/ssh/sshd_config.d/x.conf, content: 'DenyUsers root', notify: ['svc[ssh]']}], svc: [{name: ssh}]}");
    let shared = r"printf 'ControlMaster auto\nControlPath /run/%%h\nControlPersist 60\n' >.ssh/config";
    hosts.expect(
        &format!("{shared}; {APPLY} >log 2>&1; echo code $?; cat log"),
        0,
        &["code 1", "a new SSH login failed", "not started: b"],
    );
    hosts["b"].sh("! test -e /etc/ssh/sshd_config.d/x.conf");
}

#[test]
fn an_apply_respects_the_host_and_each_refusal_changes_nothing() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &["sudo", "dash"]);
    let (a, b, on_a) = (&hosts["a"], &hosts["b"], "/var/lib/mgmt/.ssh/mgmt");
    a.sh("hostname debian; echo old >/etc/motd");
    hosts.write_site("resources: {file: [{path: /etc/motd, source: motd}]}");
    hosts.laptop.write("/srv/site/motd", "one\n");
    hosts.expect(
        "mgmt plan /srv/site --ssh a,b --full-diff --detailed-exitcode",
        2,
        &["2 hosts (a, b): 1 change each", "-old\n", "+one\n"],
    );
    assert_eq!(a.sh("cat /etc/motd; ls /var/lib/mgmt"), "old\n");
    hosts.expect(&format!("{APPLY},off=10.77.0.99"), 69, &["not reached: off: ", "2 changed, 1 not reached"]);
    assert!(a.sh(&format!("{on_a} who /etc/motd")).contains("root@laptop"));
    assert!(a.sh(&format!("{on_a} undo /etc/motd --yes; cat /etc/motd")).ends_with("old\n"));
    hosts.laptop.write("/srv/site/motd", "two\n");
    hosts.expect(APPLY, 0, &["paused resources were skipped on a", "1 changed, 1 unchanged"]);
    assert_eq!(a.sh("cat /etc/motd") + &b.sh("cat /etc/motd"), "old\ntwo\n");
    hosts.expect(&format!("{APPLY} --on b --json"), 0, &[r#""host":"b""#, r#""result":"unchanged""#]);
    hosts.expect(&format!("{APPLY} --on b,bb"), 0, &["'bb' matches no host"]);
    hosts.expect("mgmt apply /srv/site --ssh a.example.com=a", 69, &["has mgmt state under the name a"]);
    hosts.expect("mgmt apply /srv/site --ssh a,c=10.77.0.1", 69, &["has mgmt state under the name a"]);
    hosts.expect("mgmt apply /srv/site --ssh b,10.77.0.2", 64, &["the same machine id"]);
    hosts.expect(&format!("{APPLY} --on web1"), 64, &["no listed host matches"]);
    hosts.expect(
        "mv .ssh/known_hosts known; mgmt plan /srv/site --ssh a; c=$?; mv known .ssh/known_hosts; exit $c",
        69,
        &["Host key"],
    );

    hosts.write_site("values: {s: }\nlayers: [{file: s.yaml.age}]\nresources: {file: [{path: /etc/s, content: '{{ s }}', mode: '0600'}]}");
    let encrypt = "cd /srv/site; cp ~/.ssh/id_ed25519.pub operators.pub; echo 's: hush' >s.yaml; mgmt secret encrypt s.yaml --ssh b";
    hosts.expect(encrypt, 0, &["encrypted for b, 1 operator"]);
    hosts.expect("mgmt apply /srv/site --ssh a", 1, &["rekey"]);
    assert!(
        !hosts.expect(&format!("mgmt secret rekey /srv/site --ssh a,b && {APPLY} --json"), 0, &[]).contains("hush")
    );
    assert_eq!(a.sh("cat /etc/s"), "hush");
    hosts.expect("mgmt secret rekey /srv/site --ssh a", 1, &["1 key could no longer decrypt it"]);
    hosts.write_site("resources: {file: [{path: /etc/s, content: hush}, {path: /etc/t, content: t}]}");
    let answer = "until grep -qs -e y/N -e code screen; do sleep 0.1; done; ssh -n a rm /etc/s; echo y";
    let typed = format!(
        "{{ {answer}; }} | script -qec 'mgmt apply /srv/site --ssh a; echo code $?' /dev/null >screen; cat screen"
    );
    hosts.expect(
        &typed,
        0,
        &["Apply, starting with a, and roll back", "unplanned change on a: file[/etc/s]", "code 0"],
    );

    for (resources, code, text) in [
        ("kv: [{name: k, value: v}]", 65, "invalid: a, b: the site needs a mesh"),
        ("exec: [{name: e, cmd: 'touch made', creates: made}]", 65, "exec[e]: made is in the copy of the site"),
        ("svc: [{name: e, stat: running, state: on}]", 65, "invalid: a, b:\n  graph.yaml:1:29"),
    ] {
        hosts.write_site(&format!("resources: {{{resources}, file: [{{path: /etc/new, content: new}}]}}"));
        hosts.expect(APPLY, code, &[text]);
    }
    hosts.write_site("resources: {file: [{path: /etc/new, content: new}]}");
    a.sh("mv /run/systemd/system /run/systemd/away");
    hosts.expect("mgmt enroll a", 69, &["systemd is not running on the host"]);
    hosts.expect(
        "mgmt apply /srv/site --ssh a && ssh a 'mv /run/systemd/away /run/systemd/system && rm /etc/new'",
        0,
        &["1 changed"],
    );
    hosts.add_user("b", "dash", "NOPASSWD: /bin/ls");
    hosts.expect("echo x >pw; mgmt apply /srv/site --ssh ops@b --sudo-password-file pw", 69, &["refused: b: "]);
    b.sh("printf 'Defaults requiretty\\nops ALL=(ALL) NOPASSWD: ALL\\n' >/etc/sudoers.d/ops");
    hosts.expect("mgmt apply /srv/site --ssh ops@b", 69, &["must have a tty", "requiretty"]);
    b.sh("printf '#!/bin/sh\\necho aarch64\\n' >/usr/local/bin/uname; chmod +x /usr/local/bin/uname");
    hosts.expect("mgmt apply /srv/site --ssh b", 69, &["architecture is aarch64", "--program"]);
    b.sh("rm /usr/local/bin/uname; chmod o+w /var/lib/mgmt");
    hosts.expect("mgmt apply /srv/site --ssh b", 69, &["users other than root could replace"]);
    b.sh("chmod o-w /var/lib/mgmt");
    b.write("/etc/mgmt/graph.d/own.yaml", "resources: {file: [{path: /etc/own, content: own}]}");
    a.sh("echo mine >/usr/local/bin/mgmt");
    b.sh("systemctl mask mgmt");
    let overwrite = "a: installing the agent would overwrite a different binary at /usr/local/bin/mgmt";
    hosts.expect("mgmt enroll a,b", 69, &[overwrite, "mgmt.service is masked"]);
    assert_eq!(a.sh("cat /usr/local/bin/mgmt; rm /usr/local/bin/mgmt") + &b.sh("systemctl unmask mgmt"), "mine\n");
    hosts.expect("mgmt enroll a,b", 0, &["\nb: keeps applying its local graph (graph.d/own.yaml) until", "2 of 2"]);
    assert!(a.sh("systemctl disable mgmt; mgmt doctor || :").contains("does not start at boot"));
    hosts.expect("mgmt enroll a,b && ssh a systemctl is-enabled mgmt", 0, &["enable\n", "enabled\n"]);
    hosts.expect(APPLY, 69, &["refused: a, b: the host is enrolled in the site prod"]);
    b.sh("mgmt obey --none");
    hosts.expect("mgmt apply /srv/site --ssh b", 69, &["the host's agent applies graph.d/own.yaml"]);
    // Where no admin answers, a stopped member is started only if it obeys no other site.
    let other = format!("test:SHA256:{}", "0".repeat(64));
    b.sh(&format!("systemctl stop mgmt; mgmt obey {other}"));
    a.sh("systemctl stop mgmt");
    hosts.expect("mgmt enroll b", 69, &["nothing was changed"]);
    assert!(b.sh("mgmt obey").contains(&other));
    a.sh("systemctl start mgmt");
    assert_eq!([a, b].map(|host| host.read("/etc/new")), [None, None]);
    assert!(a.sh("mgmt undo /etc/motd --list; mgmt status").contains("paused"));
}

#[test]
fn a_part_of_a_site_is_applied_and_what_leaves_it_is_pruned() {
    needs!(MEDIUM, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &[]);
    hosts.write_site("use: [{module: web.yaml, hosts: [a]}]\nresources: {file: [{path: /etc/base, content: base}]}");
    hosts.laptop.write("/srv/site/web.yaml", "resources: {file: [{path: /etc/web, content: web}]}");
    hosts.expect("cd /srv; mgmt plan site --ssh a --except site/web.yaml", 0, &["file[/etc/base]", "a: 1 change"]);
    hosts.expect(&format!("{APPLY} --only wbe"), 65, &["did you mean 'web'?"]);
    hosts.expect(&format!("{APPLY} --only web"), 0, &["partial on a: 1 of 2", "partial on b: 0 of 1"]);
    hosts.expect(&format!("{APPLY} --only web --json"), 0, &[r#""partial":{"#]);
    hosts["a"].sh("test -e /etc/web && ! test -e /etc/base");
    prune_on_request(&hosts);
    prune_under_one_name(&hosts);
}

/// A site with these files in `/etc`, and then further lines.
fn write_files(hosts: &SshHosts, names: &str, rest: &str) {
    let files: String = names.split(' ').map(|name| format!("  - {{path: /etc/{name}, content: x}}\n")).collect();
    hosts.write_site(&format!("resources:\n  file:\n{files}{rest}"));
}

fn prune_on_request(hosts: &SshHosts) {
    write_files(hosts, "base", "");
    hosts.expect(APPLY, 0, &["note on a: remnant file[/etc/web]", "`mgmt prune --ssh HOSTS`"]);
    hosts.expect("mgmt prune --ssh a,b", 0, &["a:\n  - file[/etc/web]", "b: no remnants", "nothing was changed"]);
    hosts.expect("mgmt prune --ssh a,b --on a --json", 0, &[r#""result":"would-change""#]);
    hosts.expect("mgmt prune --ssh a,off=b:23 --yes", 69, &["not reached: off", "a: pruned: 1 of 1"]);
    hosts["a"].sh("test ! -e /etc/web && grep -r 'confirmed for pruning' /var/lib/mgmt/a/history | grep root@laptop");
}

/// The name of a site goes from `apply --ssh` to the service, and back.
fn prune_under_one_name(hosts: &SshHosts) {
    let (switch, apply) = ("prune: shop\n", "mgmt apply /srv/site --ssh a");
    let keys = hosts.expect("ssh-keygen -qt ed25519 -N '' -C lost -f lost; cat lost.pub .ssh/id_ed25519.pub", 0, &[]);
    let root = format!("  user: [{{name: root, authorized_keys: {:?}}}]\n{switch}", Vec::from_iter(keys.lines()));
    write_files(hosts, "base one two three", &root);
    hosts.expect(apply, 0, &[]);
    write_files(hosts, "base one two", switch);
    let copy = "cp -r /srv/site copy; sed -i s,/etc/,/etc/other-, copy/graph.yaml";
    hosts.expect(&format!("{copy}; mgmt plan copy --ssh a"), 0, &["another path"]);
    hosts.expect(apply, 0, &["- file[/etc/three]", "warning on a: remnant user[root]", "could lock you out"]);
    hosts["a"].sh("test ! -e /etc/three && ! grep lost ~root/.ssh/authorized_keys");

    write_files(hosts, "base one", switch);
    hosts.expect(
        "mgmt enroll a && mgmt deploy /srv/site --soak 1s",
        0,
        &["- file[/etc/two]", "All hosts run version 1."],
    );
    hosts.expect(
        "mgmt prune --ssh a 'user[root]' --keep --yes",
        0,
        &["could lock you out", "a: left in place and no longer tracked: "],
    );
    hosts["a"].sh("test ! -e /etc/two && mgmt setup --remove");
    write_files(hosts, "base", switch);
    hosts.expect(&format!("{apply} && ssh a test ! -e /etc/one"), 0, &["- file[/etc/one]"]);
}

#[test]
fn private_sources_and_the_secrets_of_jobs_stay_private_and_a_held_purge_can_be_confirmed() {
    needs!(MEDIUM, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a"], &[]);
    let apply = "mgmt apply /srv/site --ssh a";
    hosts.write_site(
        r#"resources:
  file:
  - {path: /etc/shop.env, source: shop.env}
  - {path: /srv/purged/, state: exists, recurse: true, purge: true}
  cron:
  - {name: report, schedule: yearly, user: nobody, cmd: 'cat >/tmp/input', stdin: "{{ file('shop.env') }}"}
"#,
    );
    hosts.expect("echo hunter-4711 >/srv/site/shop.env; chmod 600 /srv/site/shop.env", 0, &[]);
    let applied = hosts.run(apply);
    assert!(applied.code == 0 && !applied.out.contains("hunter"), "{}{}", applied.out, applied.err);
    assert_eq!(hosts["a"].sh("stat -c %a /etc/shop.env /etc/systemd/system/mgmt-report.sh"), "600\n600\n");
    assert!(!hosts["a"].sh("systemctl show mgmt-report.service mgmt-report.timer").contains("hunter"));
    assert_eq!(hosts["a"].sh("systemctl start mgmt-report.service; cat /tmp/input"), "hunter-4711\n");

    hosts["a"].sh("cd /srv/purged; touch $(seq 21)");
    hosts.expect(apply, 1, &["would remove 21 files", "sudo /var/lib/mgmt/.ssh/mgmt confirm"]);
    hosts["a"].sh("/var/lib/mgmt/.ssh/mgmt confirm /srv/purged/ --yes");
    hosts.expect(apply, 0, &["1 changed"]);
}
