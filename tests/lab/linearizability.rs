//! Sixteen clients read, write and compare-and-swap while hosts are killed and networks are cut. Their history must be
//! linearizable.
//!
//! `MGMT_OPS=1000000 MGMT_ROUNDS=60 MGMT_LAB=require cargo test --release --test lab -- linear` is the long form.

use std::time::Duration;

use rustix::process::Signal;

use crate::mesh_support::clients::{self, ClientLoad, LoadProgress};
use crate::mesh_support::delay_for;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::{self, Requirement};
use crate::tools::test_mesh::{TestMesh, check_outcome, format_times};

/// The operations of each of the two tests in CI.
const OPERATIONS: usize = 52_000;
/// The times between a kill and the restart, in turn. In some of them there is a new leader before the restart.
const DEAD_MS: [u64; 4] = [100, 2_500, 700, 1_500];
/// The duration of a partition.
const PARTITION_TIME: Duration = Duration::from_secs(3);
/// Changes must work again within this time after every fault.
const TAKEOVER_TIME_MAX: Duration = Duration::from_secs(20);

/// The number of parts of the work. A fault happens between two parts.
fn rounds(few: usize) -> usize {
    std::env::var("MGMT_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(few)
}

/// Waits for the next part of the work. Returns `false` after the last one.
fn next_round(progress: &LoadProgress, round: usize, rounds: usize) -> bool {
    assert!(progress.wait_for_permille(round * 1_000 / rounds), "the clients make no progress");
    progress.has_more()
}

#[test]
fn three_processes_under_kills() {
    needs!(&[Requirement::Root]);
    let mut field = TestMesh::admins(3);
    let peers = field.recipes();
    let rounds = rounds(12);
    let mut killed = Vec::new();
    let outcome = clients::run(&peers, ClientLoad::with_operations(OPERATIONS), |progress| {
        for round in 1..rounds {
            if !next_round(progress, round, rounds) {
                break;
            }
            let leader = field.leader();
            let other = field.recipes().into_iter().map(|recipe| recipe.host).find(|host| *host != leader).unwrap();
            // Mostly the leader, sometimes another host, sometimes all.
            let victims = match round % 5 {
                0 => peers.iter().map(|peer| peer.host.clone()).collect(),
                3 => vec![other],
                _ => vec![leader],
            };
            let at = progress.elapsed();
            victims.iter().for_each(|host| field.peers.get(host).kill());
            delay_for(Duration::from_millis(DEAD_MS[round % DEAD_MS.len()]));
            // If all were killed, the time counts from their restart.
            killed.push((if victims.len() > 1 { progress.elapsed() } else { at }, victims.len()));
            victims.iter().for_each(|host| field.peers.get(host).restart());
            assert!(
                progress.wait_for_change(TAKEOVER_TIME_MAX).is_some(),
                "no change after kill {round}\n{}",
                field.peers.describe()
            );
        }
    });
    check_outcome("three processes under kills", &outcome);
    let gaps = |many: bool| {
        let of = killed.iter().filter(|(_, victims)| (*victims > 1) == many);
        of.filter_map(|(at, _)| outcome.gap_after(*at)).collect::<Vec<_>>()
    };
    requirements::print_result(&format!("kill -9 to the next acknowledged change: {}", format_times(&gaps(false))));
    requirements::print_result(&format!(
        "start of all after kill -9, to the next acknowledged change: {}",
        format_times(&gaps(true))
    ));
    field.peers.wait_until_formed(3, 0);
}

#[test]
fn five_hosts_under_partitions_kills_and_pauses() {
    needs!(NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network_as("admin", 5, 5);
    let peers = field.recipes();
    let rounds = rounds(10);
    let outcome = clients::run(&peers, ClientLoad::with_operations(OPERATIONS), |progress| {
        for round in 1..rounds {
            if !next_round(progress, round, rounds) {
                break;
            }
            let leader = field.leader();
            let number: usize = leader[1..].parse().unwrap();
            let others = field.network().others(&[number]);
            match round % 5 {
                0 => field.network().partition(&[&[number], &others]),
                1 => field.network().cut(&others, &[number]),
                2 => field.peers.get(&leader).signal(Signal::STOP),
                3 => field.network().partition(&[&[number, others[0]], &others[1..]]),
                _ => field.peers.get(&leader).kill(),
            }
            delay_for(PARTITION_TIME);
            match round % 5 {
                2 => field.peers.get(&leader).signal(Signal::CONT),
                4 => field.peers.get(&leader).restart(),
                _ => field.network().heal(),
            }
            assert!(
                progress.wait_for_change(TAKEOVER_TIME_MAX).is_some(),
                "no change after round {round}\n{}",
                field.peers.describe()
            );
        }
    });
    check_outcome("five hosts under partitions, kills and pauses", &outcome);
    field.peers.wait_until_formed(5, 0);
}
