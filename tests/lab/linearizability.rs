//! Sixteen clients read, write and compare-and-swap while hosts are killed and networks are cut. Their history must be
//! linearizable.
//!
//! `MGMT_OPS=1000000 MGMT_ROUNDS=60 MGMT_SLOW=1 cargo test --release --test lab -- linear` runs for longer.

use std::time::Duration;

use mgmt_testkit::clients::{self, ClientLoad, LoadProgress, LoadResult};
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until};
use rustix::process::Signal;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements;
use crate::tools::slots::HEAVY;
use crate::tools::test_mesh::{TestMesh, check_outcome, format_times};
use crate::tools::test_size::{number_from, short_or_full};

/// The times between a kill and the restart, in turn. In some of them there is a new leader before the restart.
const DEAD_MS: [u64; 4] = [100, 2_500, 700, 600];
/// The duration of a partition.
const PARTITION_TIME: Duration = Duration::from_secs(3);

/// Runs sixteen clients, and calls `inject` with the number of each round. Operations come before and after each one.
fn run_with_faults(peers: &[HostRecipe], mut inject: impl FnMut(usize, &LoadProgress)) -> LoadResult {
    // Five rounds have each fault once.
    let rounds: usize = number_from("MGMT_ROUNDS").unwrap_or(short_or_full(5, 11));
    let operations: usize = number_from("MGMT_OPS").unwrap_or(short_or_full(600, 52_000));
    let pause = short_or_full(Duration::from_millis(200), Duration::ZERO);
    clients::run(peers, ClientLoad { clients: 16, pause, ..ClientLoad::light() }, |progress| {
        let wait_for_operations = || {
            let wanted = progress.started() + operations / (rounds + 1);
            wait_until("the clients have made progress", || progress.started() >= wanted);
        };
        for round in 1..=rounds {
            wait_for_operations();
            inject(round, progress);
        }
        wait_for_operations();
        progress.stop();
    })
}

#[test]
fn three_processes_under_kills() {
    needs!(HEAVY);
    let mut field = TestMesh::admins(3);
    let peers = field.recipes();
    let mut killed = Vec::new();
    let outcome = run_with_faults(&peers, |round, progress| {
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
            progress.wait_for_change(WAIT_MAX).is_some(),
            "no change after kill {round}\n{}",
            field.peers.describe()
        );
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
    needs!(HEAVY, NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network_as("admin", 5, 5);
    let peers = field.recipes();
    let outcome = run_with_faults(&peers, |round, progress| {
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
            progress.wait_for_change(WAIT_MAX).is_some(),
            "no change after round {round}\n{}",
            field.peers.describe()
        );
    });
    check_outcome("five hosts under partitions, kills and pauses", &outcome);
    field.peers.wait_until_formed(5, 0);
}
