//! A host with a copy of one example, and the checks that the tests of all setups share.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_within};
use serde::Deserialize;

use super::case::{Damage, Probe, SetupCase, Trigger};
use crate::tools::systemd_host::{SystemdHost, script};

pub(super) const EXAMPLE: &str = "/srv/site";

/// All setups share one root for each release, because it takes minutes to make.
const PACKAGES: &str = "curl iproute2 --offer ca-certificates git python3-venv mariadb-server postgresql nginx openssl \
                        nftables ufw firewalld iptables locales tzdata kmod busybox-static nano vim-tiny \
                        openssh-client docker.io";
/// The podman of Debian 12 has no quadlets, and its docker.io includes the client.
const CONTAINER_PACKAGES: [&str; 3] = ["podman", "crun", "docker-cli"];

/// Probes start clients of databases and firewalls, which would otherwise keep a core busy.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than the default poll of a kind.
const POLL_WAIT_MAX: Duration = Duration::from_secs(420);

#[derive(Deserialize)]
struct RunRecord {
    resources: Vec<ResourceRecord>,
}

/// One resource in the JSON of `plan` or `apply`.
#[derive(Deserialize)]
pub(super) struct ResourceRecord {
    pub(super) resource: String,
    #[serde(alias = "standing")]
    answer: String,
    /// Why a plan does not know the answer.
    pub(super) because: Option<String>,
}

impl ResourceRecord {
    pub(super) fn is_unknown(&self) -> bool {
        self.answer == "unknown"
    }
}

pub(super) struct SetupHost {
    pub(super) system: SystemdHost,
}

impl SetupHost {
    pub(super) fn boot(suite: &str, example: &str, case: &SetupCase) -> Self {
        let mut root: Vec<_> = [suite].into_iter().chain(PACKAGES.split(' ')).collect();
        if suite != "bookworm" {
            root.extend(CONTAINER_PACKAGES);
        }
        Self::boot_on(&root, example, case)
    }

    /// `root` has the arguments of the script `make-root`.
    pub(super) fn boot_on(root: &[&str], example: &str, case: &SetupCase) -> Self {
        let system = SystemdHost::boot_release(root);
        let copy = |from: &Path, to| {
            assert!(Command::new("cp").arg("-rL").arg(from).arg(system.path(to)).status().unwrap().success());
        };
        let project = Path::new(env!("CARGO_MANIFEST_DIR"));
        copy(&project.join("examples").join(example), EXAMPLE);
        copy(&project.join("tests/lab/setups/reachable"), "/usr/local/bin");
        if let Some(maker) = &case.files_from {
            let files = tempfile::tempdir().unwrap();
            script(maker, &[files.path().to_str().unwrap()]);
            copy(files.path(), "/srv/made");
        }
        system.sh(&format!("apt-get update -qq\n{}", case.preparation));
        Self { system }
    }

    fn run_json(&self, verb: &str, graph: &str) -> Vec<ResourceRecord> {
        let output = self.system.sh(&format!("mgmt {verb} --json {graph}"));
        serde_json::from_str::<RunRecord>(&output).unwrap().resources
    }

    pub(super) fn plan(&self, graph: &str) -> Vec<ResourceRecord> {
        self.run_json("plan", graph)
    }

    /// Applies a graph, and returns the resources that changed. The plan must come true, and a second run change nothing.
    pub(super) fn apply_as_planned(&self, graph: &str, plan: &[ResourceRecord]) -> BTreeSet<String> {
        let apply = || -> BTreeSet<_> {
            let records = self.run_json("apply", graph).into_iter();
            records.filter(|record| record.answer == "changed").map(|record| record.resource).collect()
        };
        let changed = apply();
        for ResourceRecord { resource, answer, .. } in plan.iter().filter(|record| !record.is_unknown()) {
            let truth = if changed.contains(resource) { "would change" } else { "ok" };
            assert_eq!(answer, truth, "the plan of {resource} was false");
        }
        assert_eq!(apply(), BTreeSet::new(), "the second run changed something");
        changed
    }

    /// Describes the first probe that does not hold.
    pub(super) fn failing_probe(&self, probes: &[Probe]) -> Option<String> {
        probes.iter().find_map(|Probe { run, prints }| {
            let output = self.system.shell(&format!("export no_proxy='*'; {run}"));
            (output.trim() != prints.trim()).then(|| format!("`{run}` does not print {prints:?}, but {output:?}"))
        })
    }

    pub(super) fn wait_for_probes(&self, probes: &[Probe], most: Duration, after: &str) {
        let mut failure = None;
        wait_within(most, || {
            if failure.is_some() {
                delay_for(PROBE_INTERVAL);
            }
            failure = self.failing_probe(probes);
            failure.is_none()
        });
        assert_eq!(failure, None, "after {after}");
    }

    /// Checks that `action` leaves the output of these commands as it is.
    pub(super) fn expect_kept(&self, commands: &[String], action: impl FnOnce()) {
        let before: Vec<_> = commands.iter().map(|command| self.system.sh(command)).collect();
        action();
        for (command, before) in commands.iter().zip(before) {
            assert_ne!(before.trim(), "", "`{command}` prints nothing to compare");
            assert_eq!(self.system.sh(command), before, "{command}");
        }
    }

    pub(super) fn start_service(&self) {
        self.system.write("/etc/mgmt/agent.d/lab.yaml", &format!("graph: {EXAMPLE}\n"));
        self.system.sh("mgmt setup");
        self.system.wait_until_right();
    }

    pub(super) fn expect_repair(&self, damage: &Damage, probes: &[Probe]) {
        let polled_repairs = || self.system.sh("mgmt events --local --json --last 1000").matches("\"poll\"").count();
        let signal = |name| self.system.sh(&format!("kill -{name} $(systemctl show --value -p MainPID mgmt)"));
        let polled_before = polled_repairs();
        // The agent is suspended until the probes have seen the damage. Its events wait in the kernel.
        signal("STOP");
        // systemd refuses a sixth start within ten seconds.
        self.system.sh(&format!("systemctl reset-failed\n{}", damage.run));
        assert!(self.failing_probe(probes).is_some(), "no probe notices `{}`", damage.run);
        signal("CONT");
        if damage.noticed_by == Trigger::Recheck {
            self.system.sh("mgmt recheck");
        }
        let most = if damage.noticed_by == Trigger::Poll { POLL_WAIT_MAX } else { WAIT_MAX };
        self.wait_for_probes(probes, most, &damage.run);
        self.system.wait_until_right();
        if damage.noticed_by == Trigger::Event {
            assert_eq!(polled_repairs(), polled_before, "only a poll noticed `{}`", damage.run);
        }
    }
}
