//! All commands that plan say the same about one host and site.

use super::{SSH_NEEDS, SshHosts};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

const SITE: &str = r#"prune: plans
resources:
  svc: [{name: ssh, state: running}]
  exec: [{name: build, cmd: 'touch /etc/built', creates: /etc/built}, {name: once, cmd: 'true'}]
  file:
  - {path: /etc/notifier, content: "right\n", notify: ['svc[ssh]']}
  - {path: /etc/public, content: "port 80 on {{ facts.labels.role }}\n"}
  - {path: /etc/private, content: "one\n", mode: '0600'}
  - {path: /etc/leaves, content: "one\ntwo\n"}
"#;

/// The lines about resources, with their diffs.
fn entries(plan: &str) -> Vec<&str> {
    let is_entry = |line: &&str| line.starts_with(['~', '-', '+', '?', '!', '@', '(']);
    plan.lines().map(str::trim).filter(is_entry).collect()
}

#[track_caller]
fn assert_same_plans(hosts: &SshHosts, commands: &[&str], texts: &[&str]) {
    hosts["a"].write("/srv/site/graph.yaml", &hosts.laptop.sh("cat /srv/site/graph.yaml"));
    let local = hosts.expect("ssh a mgmt plan /srv/site", 0, texts);
    for command in commands {
        assert_eq!(entries(&hosts.expect(command, 0, &[])), entries(&local), "{command}");
    }
}

#[test]
fn all_plans_agree_on_diffs_pending_restarts_and_removals() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a"], &[]);
    hosts.write_site(SITE);
    hosts.expect("mgmt enroll a && mgmt label a role=web --yes && mgmt deploy /srv/site --soak 1s", 0, &["complete"]);
    hosts["a"].sh("mgmt pause 'svc[ssh]' /etc/public /etc/private
        echo wrong >/etc/notifier; echo 'port 81' >/etc/public; echo two >>/etc/private");
    hosts["a"].wait_for("cat /etc/notifier", "right");
    let of_site = ["mgmt plan /srv/site --ssh a", "mgmt deploy /srv/site --plan"];
    let pending = ["~ svc[ssh]: would be reloaded", "+port 80 on web", "would delete 1 line)"];
    assert_same_plans(&hosts, &[&of_site[..], &["mgmt on a -- plan", "ssh a mgmt plan"]].concat(), &pending);

    let edited = SITE.replace("/etc/built", "/etc/rebuilt");
    hosts.write_site(
        &edited.replace(r#"/etc/leaves, content: "one\ntwo\n""#, "/etc/new, content: new, after: ['exec[build]']"),
    );
    let changes = ["file[/etc/leaves]: would be removed", "(would delete 2 lines)", "exec[build] runs first"];
    assert_same_plans(&hosts, &of_site, &[&pending[..], &changes].concat());
    hosts.expect("mgmt apply /srv/site --ssh a", 69, &["use `mgmt deploy`"]);
}
