//! Meshes of real processes for one test: on this machine, or in separate network namespaces.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use mgmt_testkit::clients::LoadResult;
use mgmt_testkit::host_process::{HostProcesses, HostRecipe, MemberList};
use mgmt_testkit::linearizability;
use mgmt_testkit::process::ProgramOutput;

use crate::tools::directory::LabDirectory;
use crate::tools::network::LabNetwork;
use crate::tools::requirements;
use crate::tools::slots::raise_priority;
use crate::tools::test_size::{TIMER_DIVISOR, TIMER_DIVISOR_VARIABLE};

/// A host with an empty graph and shortened timers.
pub(crate) fn lab_recipe(prefix: &Path, host: &str) -> HostRecipe {
    HostRecipe::new(prefix, host).with_env(TIMER_DIVISOR_VARIABLE, &TIMER_DIVISOR.to_string())
}

/// The hosts of a test with their network and files.
pub(crate) struct TestMesh {
    // Dropped in this order.
    pub(crate) peers: HostProcesses,
    pub(crate) network: Option<LabNetwork>,
    pub(crate) scratch: LabDirectory,
}

impl TestMesh {
    fn empty(network: Option<LabNetwork>) -> Self {
        raise_priority();
        Self { peers: HostProcesses::default(), network, scratch: LabDirectory::new() }
    }

    /// No hosts yet, on this machine.
    pub(crate) fn machine() -> Self {
        Self::empty(None)
    }

    /// No processes yet, but this many network namespaces on one switch.
    pub(crate) fn hosts(hosts: usize) -> Self {
        Self::empty(Some(LabNetwork::new(hosts)))
    }

    /// A host on this machine. All share a prefix, so that they find each other.
    pub(crate) fn local(&self, host: &str) -> HostRecipe {
        lab_recipe(&self.scratch.prefix(), host)
    }

    /// Starts `p1` to `pN` on this machine at the same time, and waits until they are a mesh.
    pub(crate) fn formed_locally(count: usize, masters: usize) -> Self {
        let mut field = Self::machine();
        for number in 1..=count {
            let recipe = field.local(&format!("p{number}"));
            field.peers.start(recipe);
        }
        let took = field.peers.wait_until_formed(masters, count - masters);
        requirements::print_result(&format!(
            "{count} peers at once: {masters} masters after {:.1} s",
            took.as_secs_f64()
        ));
        field.allow_test_keys();
        field
    }

    /// Starts `p1` to `pN` on this machine as admins.
    pub(crate) fn admins(count: usize) -> Self {
        let mut field = Self::machine();
        let first = field.local("p1");
        field.peers.start(first.clone());
        field.peers.wait_until_formed(1, 0);
        let at = first.status().expect("it is formed")["mesh"]["address"].as_str().expect("it listens").to_owned();
        let token = field.token(&["--role", "admin", "--uses", &count.to_string()]);
        for number in 2..=count {
            let recipe = field.local(&format!("p{number}")).with_args(&["--seeds", &at, "--token", &token]);
            field.peers.start(recipe);
        }
        let took = field.peers.wait_until_formed(count, 0);
        requirements::print_result(&format!("{count} peers: all are masters after {:.1} s", took.as_secs_f64()));
        field.allow_test_keys();
        field
    }

    pub(crate) fn network(&self) -> &LabNetwork {
        self.network.as_ref().expect("it has hosts")
    }

    /// A host in its own network namespace: `pN` in number N.
    pub(crate) fn remote(&self, host: usize) -> HostRecipe {
        let prefix = self.scratch.path(&format!("host{host}"));
        let launcher = self.network().launcher(host);
        let mut recipe = lab_recipe(&prefix, &format!("p{host}"));
        recipe.launcher = launcher;
        recipe
    }

    /// The listen address of a host.
    pub(crate) fn listen(&self, host: usize) -> String {
        format!("{}:6468", self.network().address(host))
    }

    /// A mesh in separate network namespaces. The first host founds it, the others join with its address and a token.
    pub(crate) fn formed_on_network(count: usize, masters: usize) -> Self {
        Self::formed_on_network_as("master", count, masters)
    }

    /// The same, with this role for the joining hosts.
    pub(crate) fn formed_on_network_as(role: &str, count: usize, masters: usize) -> Self {
        let mut field = Self::hosts(count);
        let listen = field.listen(1);
        let first = field.remote(1).with_args(&["--listen", &listen]);
        field.peers.start(first.clone());
        field.peers.wait_until_formed(1, 0);
        let token = field.token(&["--role", role, "--uses", &count.to_string()]);
        for host in 2..=count {
            let recipe = field.remote(host).with_args(&["--seeds", &field.listen(1), "--token", &token]);
            let recipe = recipe.with_args(&["--listen", &field.listen(host)]);
            field.peers.start(recipe);
        }
        let took = field.peers.wait_until_formed(masters, count - masters);
        requirements::print_result(&format!("{count} hosts: {masters} masters after {:.1} s", took.as_secs_f64()));
        field.allow_test_keys();
        field
    }

    /// A running admin, at first the founder.
    #[track_caller]
    pub(crate) fn admin(&mut self) -> HostRecipe {
        let may = |recipe: &HostRecipe| recipe.status().is_some_and(|status| status["mesh"]["may"] == "admin");
        let found = self.peers.running_recipes().into_iter().find(may);
        found.unwrap_or_else(|| panic!("no admin runs\n{}", self.peers.describe()))
    }

    /// Allows every host to write the keys of the tests.
    #[track_caller]
    pub(crate) fn allow_test_keys(&mut self) {
        let admin = self.admin();
        for prefix in ["lab/", "linear/"] {
            expect_success(&admin.run_command(["cluster", "allow", "*", prefix]));
        }
    }

    /// Creates a token for joining hosts.
    #[track_caller]
    pub(crate) fn token(&mut self, options: &[&str]) -> String {
        let ended = self.admin().run_command([&["token", "create"], options].concat());
        expect_success(&ended);
        let token = ended.out.split_whitespace().find(|word| word.starts_with("mgt1_") || word.starts_with("mgmt1_"));
        token.unwrap_or_else(|| panic!("no token in {ended:?}")).to_owned()
    }

    /// The name of the leader.
    #[track_caller]
    pub(crate) fn leader(&mut self) -> String {
        self.peers.members().leader.expect("the members have a leader")
    }

    /// The recipes of all hosts, whether they run or not.
    pub(crate) fn recipes(&self) -> Vec<HostRecipe> {
        self.peers.0.values().map(|peer| peer.recipe.clone()).collect()
    }
}

/// Checks that a command has succeeded.
#[track_caller]
pub(crate) fn expect_success(ended: &ProgramOutput) {
    assert_eq!(ended.code, 0, "{ended:?}");
}

/// Checks a history of clients for linearizability, and prints its size.
#[track_caller]
pub(crate) fn check_outcome(name: &str, outcome: &LoadResult) {
    let judged = linearizability::check_linearizable(&outcome.history).unwrap_or_else(|why| panic!("{name}: {why}"));
    let rate = outcome.history.len() as f64 / outcome.elapsed.as_secs_f64();
    requirements::print_result(&format!(
        "{name}: {} operations on {} keys in {:.0} s ({rate:.0}/s), {} of unknown outcome: linearizable",
        judged.operations,
        judged.keys,
        outcome.elapsed.as_secs_f64(),
        judged.unknown
    ));
}

/// Formats a list of times as median and maximum.
pub(crate) fn format_times(times: &[Duration]) -> String {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    let seconds = |at: usize| sorted.get(at).map_or(0.0, Duration::as_secs_f64);
    format!(
        "p50 {:.2} s, max {:.2} s of {}",
        seconds(sorted.len() / 2),
        seconds(sorted.len().wrapping_sub(1)),
        sorted.len()
    )
}

/// The number of masters in each zone.
pub(crate) fn masters_by_zone(members: &MemberList) -> BTreeMap<String, usize> {
    let mut zones = BTreeMap::new();
    for member in members.members.iter().filter(|member| member.master) {
        *zones.entry(member.zone.clone()).or_insert(0) += 1;
    }
    zones
}
