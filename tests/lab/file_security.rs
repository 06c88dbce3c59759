//! ACLs, capabilities, labels and parents of `file`. getfacl, getcap and getfattr are the judges.
//!
//! Without SELinux, the kernel stores any label. `debian_releases/selinux.rs` has a real policy.

use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const JUDGES: &[Requirement] = &[
    Requirement::Program("getfacl", "acl"),
    Requirement::Program("getfattr", "attr"),
    Requirement::Program("getcap", "libcap2-bin"),
    Requirement::Program("ssh-keygen", "openssh-client"),
];

/// What the host has at first.
const BEFORE: &str = "mkdir -m 750 shared real; ln -s real linked; echo data >shared/member; mkdir -m 700 old
    for name in config private cleared program setuid capable; do echo a >$name; done
    setfacl -m u:games:r config; setfacl -m u:games:rwx cleared; setfacl -m g::r,u:games:r,m::-,o::- private
    setfacl -dm u:games:r,g::- real; chmod 4755 setuid; setcap cap_kill=p capable
    setfattr -n security.selinux -v system_u:object_r:etc_t:s0:c1 config";

const GRAPH: &str = "resources:
  file:
  - {path: /srv/own/config, mode: '0640', acl: ['user:daemon:rw', 'g:4000:rX'], selinux: bin_t}
  - {path: /srv/own/private, acl: 'u:daemon:r'}
  - {path: /srv/own/cleared, acl: []}
  - {path: /srv/own/shared/, state: exists, mode: '2750', acl: 'g:adm:rwX', default_acl: ['g:adm:rwX', 'o::r']}
  - {path: /srv/own/linked/, state: exists, default_acl: 'u:daemon:rx'}
  - {path: /srv/own/program, content: b, owner: root, mode: '0750', acl: 'u:daemon:rX', capabilities: [cap_net_raw, cap_bpf+eip]}
  - {path: /srv/own/setuid, owner: root, mode: '4755', capabilities: cap_kill=p}
  - {path: /srv/own/capable, capabilities: []}
  - {path: /srv/own/old/a/b/file, content: c, owner: daemon, mode: '0600', acl: 'g:adm:r', parents: true}
  - {path: /srv/own/old/a/c/, state: exists, mode: '0700', default_acl: 'g:adm:r', parents: true}
  - {path: /srv/own/old/d/link, source: nowhere, symlink: true, parents: true}
";

/// The same by hand.
const BY_HAND: &str = "setfacl -b config private cleared; chmod 640 config; setfacl -m u:daemon:rw,g:4000:rX config
    setfattr -n security.selinux -v system_u:object_r:bin_t:s0:c1 config; setfacl -m u:daemon:r private
    chmod 2750 shared; setfacl -m g:adm:rwX,d:g:adm:rwX,d:o::r shared; setfacl -x d:u:games -m d:u:daemon:rx real
    printf b >program; chmod 750 program; setfacl -m u:daemon:rX program; setcap 'cap_net_raw=ep cap_bpf=eip' program
    setcap cap_kill=p setuid; setcap -r capable; mkdir -p old/a/b old/d; ln -s nowhere old/d/link; cd old/a
    printf c >b/file; chown daemon b/file; chmod 600 b/file; setfacl -m g:adm:r b/file; mkdir -m 700 c; setfacl -dm g:adm:r c";

const DAMAGES: [&str; 12] = [
    "setfacl -b config",
    "chmod 600 config",
    "setfacl -m u:games:rwx config",
    "setfattr -n security.selinux -v system_u:object_r:tmp_t:s0:c1 config",
    "setfacl -m u:games:rwx cleared",
    "setfacl -k shared",
    "setfacl -x d:u:daemon real",
    "setcap -r program",
    "echo other >program",
    "chown daemon program setuid",
    "setcap cap_chown=ep capable",
    "mv old/a /srv/moved",
];

/// A command that prints everything about a tree.
fn listing(name: &str) -> String {
    format!(
        "(cd /srv/{name}; all=$(find . | sort); stat -c '%N %a' $all; getfacl -P $all; getcap $all; grep -r . | sort
        getfattr --only-values -n security.selinux config | tr -d '\\0'; echo .)"
    )
}

/// A host, with the listings of its tree before and after the graph.
fn prepared_host() -> (SystemdHost, String, String) {
    let host = SystemdHost::boot();
    host.sh(&format!("umask 022; for top in own judge; do mkdir /srv/$top; cd /srv/$top; {BEFORE}; done; {BY_HAND}"));
    let [before, after] = ["own", "judge"].map(|name| host.sh(&listing(name)));
    (host, before, after)
}

#[test]
fn acls_capabilities_labels_and_parents_are_planned_applied_and_repaired() {
    needs!(LIGHT, SYSTEMD_NEEDS, JUDGES);
    let (host, before, after) = prepared_host();
    host.write("/srv/graph.yaml", GRAPH);
    let words = ["11 would change", "capabilities are cap_kill=p, wanted none", "default ACL is none, wanted u::rwx,"];
    host.run_any(&["mgmt", "plan", "/srv/graph.yaml"]).shows(0, &words);
    assert_eq!(host.sh(&listing("own")), before);
    host.sh("umask 077; mgmt apply /srv/graph.yaml");
    assert_eq!(host.sh(&listing("own")), after);
    host.write("/srv/judge.yaml", &GRAPH.replace("/own/", "/judge/"));
    host.sh("mgmt plan --detailed-exitcode /srv/graph.yaml; mgmt plan --detailed-exitcode /srv/judge.yaml");

    let _agent = host.agent(GRAPH);
    host.wait_until_right();
    for damage in DAMAGES {
        host.sh(&format!("cd /srv/own; {damage}"));
        host.wait_for(&listing("own"), &after);
    }

    host.sh("mkdir /srv/plain; mount -t ramfs none /srv/plain");
    for (fields, reason) in [
        ("acl: 'u:daemon:r'", "its file system does not support that"),
        ("acl: 'u:no-such-user:r'", "no-such-user"),
        ("acl: 'g::r'", "`mode` sets the rights"),
        ("acl: 'd:u:daemon:r'", "write it in default_acl"),
        ("acl: ['u:daemon:r', 'user:daemon:w']", "two entries"),
        ("default_acl: 'u:daemon:r'", "only a directory"),
        ("capabilities: cap_fly", "is not a capability"),
        ("capabilities: [cap_kill, cap_chown=p]", "for all of them or for none"),
        ("selinux: 'a b'", "expected a type"),
    ] {
        host.write("/srv/graph.yaml", &format!("resources: {{file: [{{path: /srv/plain/f, content: a, {fields}}}]}}"));
        let plan = host.shell("mgmt plan /srv/graph.yaml");
        assert!(plan.contains(reason), "{fields}: {plan}");
    }
}

#[test]
fn a_deploy_that_goes_back_restores_acls_capabilities_and_labels() {
    needs!(LIGHT, SYSTEMD_NEEDS, JUDGES);
    let (host, before, after) = prepared_host();
    host.sh("rm -rf /var/lib/mgmt /etc/mgmt");
    host.write("/etc/mgmt/agent.yaml", "mesh: {new_cluster: true, listen: 192.0.2.1}\n");
    host.sh("mgmt setup; ssh-keygen -qt ed25519 -N '' -f /srv/key");
    host.wait_for("mgmt members && echo formed", "formed");
    host.sh("mgmt obey $(HOME=/srv/anna mgmt deploy keys init prod --key /srv/key.pub)");
    let paths = GRAPH.lines().filter_map(|line| line.strip_prefix("  - {path: ")?.split(',').next());
    let files: Vec<_> = paths.map(|path| format!("file[{path}]")).collect();
    host.write("/srv/fail.sh", &format!("{} >/srv/during; exit 1", listing("own")));
    let failing = format!("  exec: [{{name: fail, cmd: sh /srv/fail.sh, after: {files:?}}}]\n");
    host.write("/srv/site/graph.yaml", &format!("deploy: {{site: prod, soak: 1}}\n{GRAPH}{failing}"));
    let output = host.shell("HOME=/srv/anna mgmt deploy /srv/site");
    assert_eq!(host.read("/srv/during"), Some(after), "{output}");
    host.wait_for(&listing("own"), &before);
}

#[test]
fn capabilities_that_a_new_group_clears_are_named() {
    needs!(LIGHT, SYSTEMD_NEEDS, JUDGES);
    let host = SystemdHost::boot();
    host.sh("echo a >/srv/program; setcap cap_net_raw=ep /srv/program");
    host.write("/srv/graph.yaml", "resources: {file: [{path: /srv/program, group: adm}]}");
    host.run_any(&["mgmt", "apply", "/srv/graph.yaml"]).shows(0, &["loses cap_net_raw=ep"]);
}
