//! Settings, rules and keys, as the real sshd and sudo see them.

use super::with_agent;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost};
use crate::tools::traits::Trait;

const SSHD_CONFIG: &str = "/etc/ssh/sshd_config";
const DROP_INS: &str = "/etc/ssh/sshd_config.d";

fn boot(traits: &[Trait]) -> SystemdHost {
    let host = SystemdHost::boot_with_traits(traits, &["openssh-server", "sudo"]);
    host.sh(
        "useradd -m -s /bin/sh anna; for key in old new; do ssh-keygen -qt ed25519 -N '' -C $key -f /srv/$key; done",
    );
    host
}

fn admits(host: &SystemdHost, user: &str, key: &str) -> bool {
    let options = "-F /dev/null -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";
    host.shell(&format!("ssh -qn {options} -i /srv/{key} {user}@127.0.0.1 echo admitted")).contains("admitted")
}

fn public_key(host: &SystemdHost, name: &str) -> String {
    host.sh(&format!("cat /srv/{name}.pub")).trim().to_owned()
}

#[test]
fn a_setting_that_ordinary_connections_do_not_get_is_a_warning() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = boot(&[]);
    host.sh(&format!("cp {SSHD_CONFIG} /srv/original"));
    let file = |name: &str| format!("file: [{{path: {DROP_INS}/{name}, content: 'PasswordAuthentication no'}}]");
    let line =
        |more: &str| format!("line: [{{name: p, path: {SSHD_CONFIG}, line: PasswordAuthentication no, {more}}}]");
    for (appended, resources, warning) in [
        ("Match User nobody", line(""), Some("is inside a `Match` block")),
        ("Match User nobody", line("above: 'Match '"), None),
        ("Match all", line(""), None),
        ("Match all\nPasswordAuthentication yes", file("a.conf"), Some("is overridden by")),
        ("Match Address *\nPasswordAuthentication yes", file("a.conf"), Some("is overridden by")),
        ("Match User nobody\nPasswordAuthentication yes", file("a.conf"), None),
        ("", file("00-hardening"), Some("sshd does not read")),
    ] {
        host.sh(&format!("rm -f {DROP_INS}/*; (cat /srv/original; echo '{appended}') >{SSHD_CONFIG}"));
        let output = host.expect_apply(&resources, 0, warning.as_slice());
        let is_in_effect = host.sh("sshd -T -C user=anna,host=a,addr=192.0.2.1").contains("passwordauthentication no");
        assert_eq!(
            (is_in_effect, output.contains("reported only")),
            (warning.is_none(), warning.is_some()),
            "{output}"
        );
    }
}

#[test]
fn a_sudo_rule_without_effect_is_a_warning() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = boot(&[]);
    for (name, other_rule, warning) in [
        ("anna", "", None),
        ("anna.berg", "", Some("sudo does not read")),
        ("anna", "anna ALL=(ALL) ALL", Some("is overridden by a rule in /etc/sudoers.d/zz")),
    ] {
        host.sh(&format!("rm -f /etc/sudoers.d/*; echo '{other_rule}' >/etc/sudoers.d/zz"));
        let rule = format!(
            "file: [{{path: /etc/sudoers.d/{name}, mode: '0440', content: \"anna ALL=(ALL) NOPASSWD: ALL\\n\"}}]"
        );
        let output = host.expect_apply(&rule, 0, warning.as_slice());
        let is_in_effect = host.shell("runuser -u anna -- sudo -n id -un").lines().any(|line| line == "root");
        assert_eq!(
            (is_in_effect, output.contains("reported only")),
            (warning.is_none(), warning.is_some()),
            "{output}"
        );
    }
}

#[test]
fn a_change_that_breaks_sshd_or_sudo_is_refused_without_a_check() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = boot(&[]);
    let sudoers =
        |name: &str, text: &str| format!("{{path: /etc/sudoers.d/{name}, mode: '0440', content: \"{text}\\n\"}}");
    for (resources, test) in [
        (format!("file: [{{path: {DROP_INS}/a.conf, content: 'PasswordAuthentcation no'}}]"), "sshd -t"),
        (format!("line: [{{name: a, path: {SSHD_CONFIG}, line: 'Ciphers none-such'}}]"), "sshd -t"),
        (format!("file: [{}]", sudoers("a", "anna ALL=(ALL ALL")), "visudo -c"),
        (format!("file: [{{path: {DROP_INS}/a.conf, content: HostKey /etc/ssh/mistyped_key}}]"), "sshd -t"),
        (format!("file: [{{path: {DROP_INS}/a.conf, symlink: true, source: /etc/passwd}}]"), "sshd -t"),
    ] {
        host.expect_apply(&resources, 1, &[&format!("`{test}` would fail")]);
        assert!(host.shell("mgmt plan /srv/site").contains(&format!("`{test}` would fail")));
        host.sh(test);
    }

    host.sh(&format!("touch /etc/ssh/linked.conf; ln -s ../linked.conf {DROP_INS}"));
    host.expect_apply("file: [{path: /etc/ssh/linked.conf, content: Wrong}]", 1, &["`sshd -t` would fail"]);
    host.expect_apply("file: [{path: /etc/sudoers, mode: '0666'}]", 1, &["sudo ignores it"]);
    for mode in ["0644", "0640"] {
        let key = format!("file: [{{path: /etc/ssh/ssh_host_ed25519_key, mode: '{mode}'}}]");
        host.expect_apply(&key, 1, &["sshd ignores a host key"]);
    }
    let new_key = "exec: [{name: key, shell: /bin/sh, cmd: 'sleep 1; ssh-keygen -qt ed25519 -N \"\" -f /etc/ssh/own_key', creates: /etc/ssh/own_key}]";
    host.expect_apply(
        &format!("file: [{{path: {DROP_INS}/k.conf, content: HostKey /etc/ssh/own_key}}], {new_key}"),
        0,
        &[],
    );
    host.sh("sshd -t; systemctl stop ssh");
    host.expect_apply(&format!("file: [{{path: {DROP_INS}/a.conf, content: Wrong}}]"), 1, &["`sshd -t` would fail"]);

    // Moving an alias is valid only as a whole.
    let alias = "User_Alias OPS = anna";
    host.expect_apply(&format!("file: [{}]", sudoers("b", alias)), 0, &[]);
    host.expect_apply(
        &format!("file: [{}, {}]", sudoers("a", alias), sudoers("b", "OPS ALL=(ALL) ALL")),
        0,
        &["2 changed"],
    );
    // A mistake in one file delays no revocation in another.
    host.expect_apply(
        &format!("file: [{}, {{path: /etc/sudoers.d/b, state: absent}}]", sudoers("c", "wrong")),
        1,
        &["1 changed"],
    );
    // A configuration that is broken already refuses nothing.
    host.sh(&format!("echo Wrong >>{SSHD_CONFIG}"));
    host.expect_apply(&format!("file: [{{path: {DROP_INS}/a.conf, content: 'UseDNS no'}}]"), 0, &["1 changed"]);
}

#[test]
fn a_repair_that_breaks_sshd_is_refused_but_a_rollback_is_not() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = boot(&[]);
    let apply = |text: &str| {
        host.write(
            "/srv/site/graph.yaml",
            &format!("resources: {{file: [{{path: {DROP_INS}/a.conf, content: {text}}}]}}"),
        );
        host.sh("mgmt apply --agent /srv/site --yes --soak 0");
    };
    host.sh("mgmt setup");
    apply("Subsystem own /bin/true");
    let conflict = format!("echo Subsystem own /bin/false >{DROP_INS}/b.conf");
    host.sh(&format!("mgmt pause {DROP_INS}/a.conf; : >{DROP_INS}/a.conf; {conflict}"));
    host.shell("mgmt resume --yes");
    host.wait_for("mgmt status --local", "`sshd -t` would fail");
    host.sh("sshd -t");

    apply("UseDNS no");
    host.shell("mgmt rollback --yes --soak 0");
    assert_eq!(host.sh(&format!("cat {DROP_INS}/a.conf")), "Subsystem own /bin/true");
}

#[test]
fn exact_keys_warns_of_keys_in_the_other_files_of_sshd() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = boot(&[]);
    let user = format!("user: [{{name: anna, exact_keys: true, authorized_keys: ['{}']}}]", public_key(&host, "new"));
    host.expect_apply(&user, 0, &["1 changed"]);
    host.sh("install -D /srv/site/graph.yaml /etc/mgmt/graph.d/a.yaml; mgmt setup");
    host.wait_for("mgmt status --check", "OK");
    host.sh("install -o anna /srv/old.pub ~anna/.ssh/authorized_keys2");
    assert!(admits(&host, "anna", "old"));
    host.wait_for("mgmt status --local", "authorized_keys2, which has 1 key");

    let read_only = |file: &str| host.sh(&format!("echo 'AuthorizedKeysFile {file}' >{DROP_INS}/a.conf"));
    read_only(".ssh/authorized_keys");
    host.wait_for("mgmt status --check", "OK");
    read_only("/etc/ssh/keys/%u");
    host.wait_for("mgmt status --local", "authorized_keys, so the keys are not in effect");
}

#[test]
fn a_restricted_or_expired_key_does_not_replace_the_last_administrator() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = boot(&[]);
    host.sh("useradd -m -s /bin/sh bert; echo 'anna, bert ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/all");
    let (old, new) = (public_key(&host, "old"), public_key(&host, "new"));
    for (options, is_certain) in
        [("from=\"192.0.2.1\" ", false), ("expiry-time=\"20200101\" ", false), ("no-pty ", true)]
    {
        for keys in [format!("'{old}'"), String::new()] {
            let users = format!(
                "{{name: anna, authorized_keys: [{keys}]}}, {{name: bert, authorized_keys: ['{options}{new}']}}"
            );
            host.write("/srv/site/graph.yaml", &format!("{{prune: lab, resources: {{user: [{users}]}}}}"));
            host.shell("mgmt apply /srv/site");
        }
        assert_eq!(
            (admits(&host, "anna", "old"), admits(&host, "bert", "new")),
            (!is_certain, is_certain),
            "{options}"
        );
    }
}

#[test]
fn limiting_the_last_administrator_to_some_addresses_is_a_warning() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = boot(&[]);
    host.sh("echo 'anna ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/anna");
    let key = public_key(&host, "old");
    let user = |options: &str| format!("user: [{{name: anna, authorized_keys: ['{options}{key}']}}]");
    host.expect_apply(&user(""), 0, &[]);
    host.write("/srv/site/graph.yaml", &format!("resources: {{{}}}", user("from=\"192.0.2.1\" ")));
    let plan = host.shell("mgmt plan /srv/site");
    assert!(plan.contains("would be limited by `from=`"), "{plan}");
}

#[test]
fn a_directory_user_gets_and_loses_keys() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = boot(&[Trait::Ldap]);
    host.sh("install -d -o dora ~dora");
    let keys = |name: &str| format!("authorized_keys: ['{}']", public_key(&host, name));
    // Removing the graph's last key would need confirmation.
    let anna = format!("{{name: anna, {}}}", keys("old"));
    let apply = |parameters: &str| {
        host.write(
            "/srv/site/graph.yaml",
            &format!("{{prune: lab, resources: {{user: [{anna}, {{name: dora, {parameters}}}]}}}}"),
        );
        host.sh("mgmt apply /srv/site");
        host.sh("cut -d' ' -f3 ~dora/.ssh/authorized_keys | xargs")
    };
    assert_eq!(apply(&keys("old")), "old\n");
    assert_eq!(host.sh("stat -c %U:%a ~dora/.ssh/authorized_keys"), "dora:600\n");
    assert_eq!(apply(&keys("new")), "new\n");
    assert_eq!(apply("state: absent"), "\n");
    assert_eq!(host.sh("grep -c ^dora: /etc/passwd || true"), "0\n");
}

#[test]
fn a_user_may_change_an_initial_password() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let hash = "$5$labsalt$PiT.ZLL.ABXEa9b12Tes42gIHr0N7kvn/8te0XwqnAB";
    let host = with_agent(
        "true",
        &format!("user: [{{name: anna, shell: /bin/sh, password: '{hash}', update_password: on_create}}]"),
    );
    let present = || host.sh("getent shadow anna | cut -d: -f2").trim().to_owned();
    assert_eq!(present(), hash);
    host.sh("echo anna:own | chpasswd; usermod -s /bin/false anna");
    host.wait_for("getent passwd anna", "/bin/sh");
    host.wait_until_right();
    assert_ne!(present(), hash);
}

#[test]
fn an_initial_password_that_could_not_be_set_is_set_by_the_next_apply() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let (host, hash) = (boot(&[]), "$5$labsalt$PiT.ZLL.ABXEa9b12Tes42gIHr0N7kvn/8te0XwqnAB");
    let keys = format!("authorized_keys: ['{}']", public_key(&host, "new"));
    let user = format!("user: [{{name: bert, password: '{hash}', update_password: on_create, {keys}}}]");
    host.sh("mount --bind /bin/false /usr/sbin/chpasswd");
    host.expect_apply(&user, 1, &["chpasswd"]);
    host.sh("umount /usr/sbin/chpasswd");
    host.expect_apply(&user, 0, &[]);
    assert_eq!(host.sh("getent shadow bert | cut -d: -f2").trim(), hash);
}

#[test]
fn a_user_whose_home_could_not_be_created_fails_until_it_exists() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = boot(&[]);
    let user = "user: [{name: bert, homedir: /srv/homes/bert}]";
    host.sh("touch /srv/homes");
    host.expect_apply(user, 1, &["useradd"]);
    host.sh("rm /srv/homes");
    host.expect_apply(user, 1, &["/srv/homes/bert was not created", "`mkhomedir_helper bert`"]);
    host.sh("mkhomedir_helper bert");
    host.expect_apply(user, 0, &[]);
}
