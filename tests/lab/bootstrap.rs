//! Empty hosts found one mesh together while the network fails and hosts are killed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::random::Random;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_within};

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements;
use crate::tools::slots::MEDIUM;
use crate::tools::test_mesh::{TestMesh, format_times, lab_recipe};
use crate::tools::test_size::short_or_full;

const HOSTS: usize = 5;

fn any_host(chance: &mut Random) -> usize {
    1 + chance.below(HOSTS)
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
fn inject_fault(field: &TestMesh, peers: &mut HostProcesses, chance: &mut Random) {
    let network = field.network();
    network.heal();
    let host = any_host(chance);
    match chance.below(6_u32) {
        0 => network.partition(&[&[host], &network.others(&[host])]),
        1 => {
            let pair = BTreeSet::from([host, any_host(chance)]).into_iter().collect::<Vec<_>>();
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
    needs!(MEDIUM.long(), NETWORK_NEEDS);
    let field = TestMesh::hosts(HOSTS);
    let rounds = short_or_full(4, 50);
    let secret = field.scratch.path("secret");
    std::fs::write(&secret, "a secret that all five founders share\n").unwrap();
    let seeds: Vec<_> = (1..=HOSTS).map(|host| field.listen(host)).collect();
    let mut took = Vec::new();
    for round in 0..rounds {
        let mut chance = Random::new(round);
        let recipe = |host: usize| {
            let mut recipe = lab_recipe(&field.scratch.path(&format!("r{round}h{host}")), &format!("p{host}"));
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
        for _ in 0..2 + chance.below(5_u32) {
            inject_fault(&field, &mut peers, &mut chance);
            let found: BTreeSet<_> = clusters(&recipes).into_iter().flatten().collect();
            assert!(found.len() < 2, "round {round}: {found:?}\n{}", peers.describe());
        }
        field.network().heal();
        let all = |found: &[Option<String>]| found.iter().all(Option::is_some);
        let healed = wait_within(WAIT_MAX, || all(&clusters(&recipes)));
        let healed = healed.unwrap_or_else(|| panic!("round {round}: not all are members\n{}", peers.describe()));
        let found: BTreeSet<_> = clusters(&recipes).into_iter().flatten().collect();
        assert_eq!(found.len(), 1, "round {round}: {found:?}\n{}", peers.describe());
        peers.wait_for_members(WAIT_MAX, "five members", |members| {
            members.leader.is_some() && members.hosts().len() == HOSTS
        });
        took.push(healed);
    }
    requirements::print_result(&format!(
        "five empty hosts, {rounds} rounds: always one mesh, with all hosts after {}",
        format_times(&took)
    ));
}
