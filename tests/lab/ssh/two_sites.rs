//! Fleets that are not uniform: one that a stopped deploy has split, and two sites that share a secret.

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

use super::{SSH_NEEDS, SshHosts};

const CHECK: &str = "mgmt status --check --fleet";
const DEPLOY: &str = "mgmt deploy /srv/site --soak 1s";

#[test]
fn a_split_fleet_is_a_warning_until_it_is_whole_again() {
    needs!(MEDIUM, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &[]);
    hosts.write_site("resources: {file: [{path: /etc/motd, content: one}]}");
    hosts.expect(&format!("mgmt enroll a,b --admins a && {DEPLOY}"), 0, &[]);
    hosts.expect(CHECK, 0, &["MGMT OK: 2 of 2 hosts ok | hosts=2 ok=2 warning=0"]);

    hosts.write_site("resources: {exec: [{name: e, cmd: test ! -e /run/broken}]}");
    hosts["b"].sh("touch /run/broken");
    let canary_failed = hosts.expect(&format!("{DEPLOY} --first b"), 5, &["Fix the error and deploy again."]);
    assert!(!canary_failed.contains("deploy continue"), "{canary_failed}");
    hosts.expect(CHECK, 0, &[]);

    hosts.expect(&format!("{DEPLOY} --first a"), 5, &["To roll back a, run `mgmt deploy abort`"]);
    hosts.expect(CHECK, 1, &["a WARNING: this host runs version 3, but the last completed deploy is version 1"]);
    let versions = hosts.expect("mgmt -q status | awk '/^(HOST|a|b)  / {print $1, $(NF-1), $NF}'", 0, &[]);
    assert_eq!(versions, "HOST VERSION HEALTH\na 3 WARNING\nb 1 OK\n");
    hosts.expect("mgmt deploy abort", 0, &[]);
    hosts.wait_for(CHECK, "MGMT OK");

    hosts["b"].sh("systemctl stop mgmt");
    hosts.expect(&format!("{CHECK} --via a"), 2, &["b CRITICAL: no answer"]);
    hosts["a"].sh("systemctl stop mgmt");
    hosts.expect(CHECK, 3, &["MGMT UNKNOWN"]);
}

#[test]
fn a_secret_keeps_the_hosts_of_another_site() {
    needs!(MEDIUM, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &[]);
    hosts.write_site(
        "values: {s: }\nlayers: [{file: s.yaml.age}]\nresources: {file: [{path: /etc/s, content: '{{ s }}'}]}",
    );
    let set_up = "mgmt enroll a && mgmt enroll b --site staging && ssh-keygen -qt ed25519 -N '' -f bert && cd /srv/site &&
        cat ~/.ssh/id_ed25519.pub ~/bert.pub >operators.pub && echo 's: hush' >s.yaml && mgmt secret encrypt s.yaml --site prod";
    hosts.expect(set_up, 0, &["encrypted for a, 2 operators"]);
    let in_site = |line: &str, code, text| hosts.expect(&format!("cd /srv/site; {line}"), code, &[text]);
    let show = "ssh a 'cat >/tmp/s.age; mgmt secret show -i /etc/ssh/ssh_host_ed25519_key /tmp/s.age' <s.yaml.age";
    let rekey = "mgmt secret rekey --site staging";

    in_site(rekey, 0, "encrypted for b, 2 operators, 1 host of the site prod\n");
    in_site("EDITOR='sed -i s/hush/quiet/' mgmt secret edit s.yaml.age --site staging", 0, "of the site prod\n");
    in_site(&format!("sed -i 2d operators.pub; {rekey}"), 0, "1 host of the site prod; dropped 1 key\n");
    hosts["a"].sh("systemctl stop mgmt");
    in_site(rekey, 75, "cannot reach the site prod");
    in_site(show, 0, "quiet");
    in_site(&format!("{rekey} --force"), 0, "encrypted for b, 1 operator; dropped 1 key\n");
    in_site(show, 77, "");
}
