//! The ACLs, capabilities and labels that `file` refuses. `laws/kinds/file.yaml` has those that it sets.

use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

#[test]
fn a_plan_names_what_cannot_be_set() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.sh("mkdir /srv/plain; mount -t ramfs none /srv/plain");
    for (fields, reason) in [
        ("acl: 'u:daemon:r'", "its file system does not support that"),
        ("acl: 'u:no-such-user:r'", "no-such-user"),
        ("acl: 'g::r'", "`mode` sets the permissions"),
        ("acl: 'd:u:daemon:r'", "write it in default_acl"),
        ("acl: ['u:daemon:r', 'user:daemon:w']", "two entries"),
        ("default_acl: 'u:daemon:r'", "only a directory"),
        ("capabilities: cap_fly", "is not a capability"),
        ("capabilities: [cap_kill, cap_chown=p]", "for all of a file's capabilities, or for none"),
        ("selinux: 'a b'", "expected a type"),
    ] {
        host.write("/srv/graph.yaml", &format!("resources: {{file: [{{path: /srv/plain/f, content: a, {fields}}}]}}"));
        let plan = host.shell("mgmt plan /srv/graph.yaml");
        assert!(plan.contains(reason), "{fields}: {plan}");
    }
}
