//! Empty hosts found one mesh together while the network fails and hosts are killed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use crate::mesh_support::host_process::{HostProcesses, HostRecipe};
use crate::mesh_support::{delay_for, wait_within};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements;
use crate::tools::test_mesh::{TestMesh, format_times};

const HOSTS: usize = 5;
/// `MGMT_SLOW=1` runs 50 rounds.
const ROUNDS: u64 = 6;
/// All hosts must be members within this time after the last fault.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);

/// Pseudorandom numbers (SplitMix64), so that the faults of a round are always the same.
struct FoundingRandom(u64);

impl FoundingRandom {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }

    fn host(&mut self) -> usize {
        1 + usize::try_from(self.below(HOSTS as u64)).unwrap()
    }
}

/// The cluster of each host, if it has one.
fn clusters(recipes: &[HostRecipe]) -> Vec<Option<String>> {
    let cluster = |file: PathBuf| {
        let text = std::fs::read_to_string(file).ok()?;
        text.lines().find(|line| line.starts_with("cluster = ")).map(str::to_owned)
    };
    recipes.iter().map(|recipe| cluster(recipe.state_dir().join("peer.toml"))).collect()
}

/// Injects one random fault for a moment.
fn inject_fault(field: &TestMesh, peers: &mut HostProcesses, chance: &mut FoundingRandom) {
    let network = field.network();
    network.heal();
    let host = chance.host();
    match chance.below(6) {
        0 => network.partition(&[&[host], &network.others(&[host])]),
        1 => {
            let pair = BTreeSet::from([host, chance.host()]).into_iter().collect::<Vec<_>>();
            network.partition(&[&pair, &network.others(&pair)]);
        }
        2 => network.cut(&[host], &network.others(&[host])),
        3 => network.drop_permille(200),
        4 => {
            let peer = peers.get(&format!("p{host}"));
            peer.kill();
            peer.restart();
        }
        _ => {}
    }
    delay_for(Duration::from_millis(50 + chance.below(700)));
}

#[test]
fn five_empty_hosts_found_one_mesh_whatever_the_network_does() {
    needs!(NETWORK_NEEDS);
    let field = TestMesh::hosts(HOSTS);
    let rounds = if std::env::var_os("MGMT_SLOW").is_some() { 50 } else { ROUNDS };
    let secret = field.scratch.path("secret");
    std::fs::write(&secret, "a secret that all five founders share\n").unwrap();
    let seeds: Vec<_> = (1..=HOSTS).map(|host| field.listen(host)).collect();
    let mut took = Vec::new();
    for round in 0..rounds {
        let mut chance = FoundingRandom(round);
        let recipe = |host: usize| {
            let mut recipe = HostRecipe::new(&field.scratch.path(&format!("r{round}h{host}")), &format!("p{host}"));
            recipe.launcher = field.network().launcher(host);
            let expect = HOSTS.to_string();
            recipe
                .with_args(&["--seeds", &seeds.join(","), "--listen", &field.listen(host), "--expect", &expect])
                .with_args(&["--token-file", secret.to_str().unwrap()])
        };
        let recipes: Vec<_> = (1..=HOSTS).map(recipe).collect();
        let mut peers = HostProcesses::default();
        for recipe in &recipes {
            peers.start(recipe.clone());
        }
        for _ in 0..2 + chance.below(5) {
            inject_fault(&field, &mut peers, &mut chance);
            let found: BTreeSet<_> = clusters(&recipes).into_iter().flatten().collect();
            assert!(found.len() < 2, "round {round}: {found:?}\n{}", peers.describe());
        }
        field.network().heal();
        let all = |found: &[Option<String>]| found.iter().all(Option::is_some);
        let healed = wait_within(RECOVERY_TIME_MAX, || all(&clusters(&recipes)));
        let healed = healed.unwrap_or_else(|| panic!("round {round}: not all are members\n{}", peers.describe()));
        let found: BTreeSet<_> = clusters(&recipes).into_iter().flatten().collect();
        assert_eq!(found.len(), 1, "round {round}: {found:?}\n{}", peers.describe());
        peers.wait_for_members(RECOVERY_TIME_MAX, "five members", |members| {
            members.leader.is_some() && members.hosts().len() == HOSTS
        });
        took.push(healed);
    }
    requirements::print_result(&format!(
        "five empty hosts, {rounds} rounds: always one mesh, with all hosts after {}",
        format_times(&took)
    ));
}
