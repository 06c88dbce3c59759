//! A deploy that skips a paused host.

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

use super::{SSH_NEEDS, SshHosts};

#[test]
fn a_deploy_warns_until_a_revocation_has_reached_every_host() {
    needs!(HEAVY, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &[]);
    let key = hosts.expect("cat .ssh/id_ed25519.pub", 0, &[]);
    let write_site = |motd: &str, keys: &str| {
        hosts.write_site(&format!(
            "resources:\n  file: [{{path: /etc/motd, content: {motd}}}]\n  \
             user: [{{name: cleo, exact_keys: true, authorized_keys: [{keys}]}}]\n"
        ));
    };
    let deploy = "mgmt deploy /srv/site --yes --soak 1s --first a";
    write_site("old", key.trim());
    hosts.expect(&format!("mgmt enroll a,b --yes && {deploy}"), 0, &["All hosts run version 1."]);

    hosts["b"].sh("mgmt pause /etc/motd");
    write_site("new", "");
    let warning = "access that version 2 revokes may still be open on b, until the version is applied there: cleo (";
    hosts.expect(deploy, 0, &[warning]);
    hosts.expect("mgmt deploy status", 0, &[warning]);
    hosts.expect("ssh cleo@b true && ! ssh cleo@a true", 0, &[]);

    hosts["b"].sh("mgmt resume");
    hosts.wait_for("mgmt deploy status", "version 2 is deployed: 2 of 2 hosts");
    let status = hosts.expect("mgmt deploy status && ! ssh cleo@b true", 0, &[]);
    assert!(!status.contains("may still be open"), "{status}");
}
