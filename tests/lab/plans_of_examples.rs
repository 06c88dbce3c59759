//! On the larger examples, `apply` changes and restarts nothing that the plan before it has left out. `MGMT_SEED` selects
//! the drift.

use std::collections::BTreeSet;

use mgmt_testkit::random::{Random, first_seed};
use serde_json::Value;

use crate::sites::provide_node_exporter;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::site_hosts::{SITE_NEEDS, SiteHosts};
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const ROUNDS: usize = 4;
const DAMAGES_PER_ROUND: usize = 3;

/// The modules of `examples/roles` that need no mesh, clock or database, in order. All follow a command, whose effects a
/// plan cannot know.
const GRAPH: &str = "use:
- {module: node-exporter, after: ['exec[prepare]']}
- module: nginx
  after: ['module[node-exporter]']
  with:
    upstreams: {shop: ['127.0.0.1:9001']}
    sites: [{name: docs.example.com, port: 8081}, {name: shop.example.com, port: 8081, upstream: shop}]
- {module: security, after: ['module[nginx]'], with: {admins: [deploy]}}
resources:
  exec: [{name: prepare, cmd: 'touch /run/prepared', creates: /run/prepared}]
";

fn json(host: &SystemdHost, line: &str) -> Value {
    serde_json::from_str(&host.sh(line)).unwrap()
}

/// Commands that each undo something of the graph.
fn damages(host: &SystemdHost) -> Vec<String> {
    let expanded = json(host, "mgmt expand /srv/site --json");
    let declared = |kind: &str| {
        let documents = expanded["documents"].as_array().unwrap().iter();
        documents.filter_map(|it| it["resources"][kind].as_array()).flatten().collect::<Vec<_>>()
    };
    let files = declared("file").into_iter().filter(|file| file["content"].is_string());
    let files = files.filter_map(|file| file["path"].as_str());
    let of_files = files.flat_map(|path| [format!("echo '# drift' >>{path}"), format!("rm -f {path}")]);
    let units = declared("svc").into_iter().filter(|unit| unit["state"] == "running");
    let units = units.filter_map(|unit| unit["name"].as_str());
    of_files.chain(units.map(|unit| format!("systemctl stop {unit}"))).collect()
}

/// Returns the number of changed resources.
#[track_caller]
fn assert_plan_shows_all(host: &SystemdHost, drift: &str) -> usize {
    let plan = host.sh("mgmt plan /srv/site");
    let is_announced = |resource: &&str| {
        let texts = plan.lines().filter_map(|line| line.get(2..)?.strip_prefix(*resource)?.strip_prefix(": "));
        texts.into_iter().any(|text| !text.starts_with("currently ok"))
    };
    let applied = json(host, "mgmt apply /srv/site --json");
    let changes = applied["events"].as_array().unwrap().iter();
    let changes = changes.filter(|it| it["event"] == "changed" || it["event"] == "refreshed");
    let changed: BTreeSet<_> = changes.map(|it| it["resource"].as_str().unwrap()).collect();
    let omitted: Vec<_> = changed.iter().copied().filter(|resource| !is_announced(resource)).collect();
    assert!(omitted.is_empty(), "after `{drift}`, the plan omits {omitted:?}:\n{plan}");
    changed.len()
}

#[test]
fn apply_changes_nothing_that_the_plan_has_omitted() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let packages = "openssh-server nginx prometheus-node-exporter fail2ban python3-systemd unattended-upgrades sudo";
    let site = SiteHosts::boot("roles", &["web1"], packages);
    let host = &site["web1"];
    provide_node_exporter(&[host]);
    host.write("/srv/site/graph.yaml", GRAPH);
    host.write("/etc/ssh/sshd_config.d/50-cloud-init.conf", "PasswordAuthentication yes\n");
    assert!(assert_plan_shows_all(host, "a fresh host") >= 10);
    // The module `security` wins over cloud-init, and keeps the distribution's sources of updates.
    host.sh("sshd -T | grep -x 'passwordauthentication no'
        cmp /usr/share/unattended-upgrades/50unattended-upgrades /etc/apt/apt.conf.d/50unattended-upgrades");
    let damages = damages(host);
    assert!(damages.len() >= 12, "{damages:?}");
    print_result(&format!("the drift before the plans has MGMT_SEED={}", first_seed()));
    let mut random = Random::new(first_seed());
    for round in 0..ROUNDS {
        let mut drift: Vec<_> = (0..DAMAGES_PER_ROUND).map(|_| random.pick(&damages)).collect();
        // In every other round, all resources are behind the unknown command.
        drift.extend((round % 2 == 1).then(|| "rm /run/prepared".to_owned()));
        let drift = drift.join("; ");
        host.sh(&format!("{drift}; systemctl reset-failed"));
        assert!(assert_plan_shows_all(host, &drift) > 0, "`{drift}` changed nothing");
    }
}
