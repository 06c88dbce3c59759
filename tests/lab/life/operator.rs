//! The operator: what they type on the laptop, and which versions they have deployed.

use std::collections::BTreeMap;

use mgmt_base::control::members::MemberList;
use mgmt_testkit::process::ProgramOutput;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::tools::releases::last_release;
use crate::tools::requirements::print_result;

use super::client::KEY_PREFIX;
use super::machines::FleetMachines;
use super::site::{SiteMistake, SiteVersion};

const GRAPH: &str = include_str!("site/graph.yaml");
/// The exit codes of a deploy.
const STOPPED: i32 = 5;
const REFUSED: i32 = 65;

/// The part of `deploy status --json` that the operator reads.
#[derive(Deserialize)]
struct NewestDeploy {
    number: u64,
}

pub(super) struct FleetOperator<'a> {
    machines: &'a FleetMachines,
    /// The program on the laptop.
    program: &'static str,
    /// By number, also those that have failed.
    pub(super) versions: BTreeMap<u64, SiteVersion>,
    /// The version that all hosts should run.
    pub(super) done: u64,
}

impl<'a> FleetOperator<'a> {
    pub(super) fn found_with_last_release(machines: &'a FleetMachines) -> Self {
        let mut operator = Self { machines, program: "/opt/mgmt", versions: BTreeMap::new(), done: 0 };
        machines.laptop.control("put", &[&last_release(), operator.program]);
        machines.laptop.write("/srv/site/graph.yaml", GRAPH);
        machines.laptop.write("/srv/site/haproxy.cfg.j2", include_str!("site/haproxy.cfg.j2"));
        operator.enroll_all("");
        operator.run(&format!("cluster allow '*' {KEY_PREFIX}"));
        operator.deploy(SiteVersion::first());
        operator
    }

    /// Brings the program under test to all hosts. Later versions prune.
    pub(super) fn upgrade(&mut self) {
        self.program = "mgmt";
        self.enroll_all("--upgrade");
        let hash = self.machines.laptop.sh("sha256sum </usr/local/bin/mgmt");
        for machine in self.machines.all() {
            assert_eq!(machine.sh("sha256sum </proc/$(systemctl show -P MainPID mgmt)/exe"), hash);
        }
        self.machines.laptop.write("/srv/site/graph.yaml", &format!("prune: life\n{GRAPH}"));
        self.deploy(self.present_version());
    }

    pub(super) fn enroll_all(&self, options: &str) {
        let names = Vec::from_iter(self.machines.all().iter().map(|machine| machine.name));
        self.run(&format!("enroll {} {options}", names.join(",")));
    }

    fn attempt(&self, arguments: &str) -> ProgramOutput {
        self.machines.on_laptop(&format!("{} {arguments}", self.program))
    }

    #[track_caller]
    pub(super) fn run(&self, arguments: &str) -> String {
        self.attempt(arguments).expect_code(0).out
    }

    fn json<T: DeserializeOwned>(&self, arguments: &str) -> T {
        let output = self.attempt(&format!("{arguments} --json"));
        serde_json::from_str(&output.out).unwrap_or_else(|error| panic!("{arguments}: {error}: {output:?}"))
    }

    pub(super) fn members(&self) -> MemberList {
        self.json("members")
    }

    pub(super) fn present_version(&self) -> SiteVersion {
        self.versions[&self.done].clone()
    }

    /// Edits the site, and returns the number that its version will get.
    pub(super) fn prepare(&mut self, version: SiteVersion) -> u64 {
        let number = self.json::<NewestDeploy>("deploy status").number + 1;
        print_result(&format!("  version {number}: {version:?}"));
        self.machines.laptop.write("/srv/site/version.yaml", &version.values(|name| self.machines.key_of(name)));
        self.versions.insert(number, version);
        number
    }

    pub(super) fn try_deploy(&mut self, number: u64) -> ProgramOutput {
        let output = self.attempt("deploy /srv/site --soak 1s --instead");
        if output.code == 0 {
            self.done = number;
        }
        output
    }

    /// Follows the advice in the `check` output of a host, but only for people whom the failed version removed.
    pub(super) fn accept_restored_access(&self, host: &str, check: &str) {
        let Some(newest) = self.versions.values().last() else { return };
        for name in self.present_version().people.difference(&newest.people) {
            let confirm = format!("confirm 'user[{name}]'");
            if check.contains(&confirm) {
                self.run(&format!("on {host} -- {confirm} --yes"));
            }
        }
    }

    /// A version without a mistake must get done, and one with a mistake must not.
    pub(super) fn deploy(&mut self, version: SiteVersion) {
        let code = version.mistake.map_or(0, |mistake| if mistake == SiteMistake::Graph { REFUSED } else { STOPPED });
        let number = self.prepare(version);
        self.try_deploy(number).expect_code(code);
        if code == STOPPED {
            self.run("deploy abort");
        }
    }
}
