//! `mgmt enroll` on a machine that has the disk of an enrolled host, and another machine id.

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

use super::{SSH_NEEDS, SshHosts};

const MISMATCH: &str = "web1 was enrolled under a different machine id";

#[test]
fn a_clone_is_enrolled_only_under_a_new_name() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &[]);
    hosts.expect("mgmt enroll a,web1=b --admins a --yes", 0, &[]);
    // A transient id, as systemd mounts it on a read-only root.
    hosts["b"].sh("systemd-id128 new >/run/id; mount --bind /run/id /etc/machine-id; systemctl restart mgmt");
    hosts["b"].wait_for("mgmt members --hostname web1", "web1");

    hosts["b"].sh("umount /etc/machine-id; cat /run/id >/etc/machine-id; systemctl restart mgmt");
    hosts["b"].wait_for("mgmt status --check || true", MISMATCH);
    hosts.expect("! mgmt enroll a,web1=b --admins a --yes", 0, &[MISMATCH]);
    hosts.expect("mgmt enroll a,web2=b --admins a --yes", 0, &[]);
    hosts["b"].wait_for("mgmt status --check --hostname web2", "MGMT OK");
    hosts["b"].sh("test -e /var/lib/mgmt/web1/peer.toml");
    hosts.expect("mgmt members", 0, &["web1", "web2"]);
}
