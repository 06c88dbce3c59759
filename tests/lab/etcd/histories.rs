//! Under kills, pauses and partitions, calls are linearizable, watches have each write once, and no host's term falls.
//!
//! `MGMT_ROUNDS=70 MGMT_SLOW=1 cargo test --release --test lab -- etcd::histories` runs for longer.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use mgmt_testkit::wait::delay_for;
use rustix::process::Signal;

use super::endpoint::when_available;
use super::load::{CLIENTS, Load};
use super::watcher::Watcher;
use super::{ATTACHED, HOSTS, leader_and_follower, mesh_with_endpoints, name};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::slots::MEDIUM;
use crate::tools::test_mesh::{TestMesh, check_outcome};
use crate::tools::test_size::{number_from, short_or_full};

/// This many rounds have each fault once.
const FAULTS: usize = 7;
/// Longer than the time limit of a call, so that clients are refused.
const PARTITION_TIME: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Pause,
    Partition,
    /// The hosts send, but receive nothing.
    OneWayCut,
}

/// Holds a fault until the other hosts have moved on, and waits until all serve again.
fn inject(field: &mut TestMesh, load: &Load<'_>, round: usize) {
    let (network, (leader, follower)) = (load.network, leader_and_follower(field));
    let all = network.others(&[]);
    let (fault, hosts) = match round % FAULTS {
        0 => (Fault::Kill, vec![leader]),
        1 => (Fault::Partition, vec![leader, ATTACHED]),
        2 => (Fault::Kill, vec![follower, ATTACHED]),
        3 => (Fault::Pause, vec![leader]),
        4 => (Fault::Partition, vec![ATTACHED]),
        5 => (Fault::OneWayCut, vec![leader]),
        _ => (Fault::Kill, all.clone()),
    };
    let expect_writes = |field: &mut TestMesh, on: &[usize]| {
        let is_served = load.wait_for_writes(on, short_or_full(3, 100));
        assert!(is_served, "round {round}, {fault:?} of {hosts:?}: no writes on {on:?}\n{}", field.peers.describe());
    };
    let (others, names) = (network.others(&hosts), hosts.iter().copied().map(name));
    match fault {
        Fault::Kill => names.clone().for_each(|host| field.peers.get(&host).kill()),
        Fault::Pause => names.clone().for_each(|host| field.peers.get(&host).signal(Signal::STOP)),
        Fault::OneWayCut => network.cut(&others, &hosts),
        Fault::Partition => {
            network.partition(&[&hosts, &others]);
            delay_for(PARTITION_TIME);
        }
    }
    expect_writes(field, &others);
    match fault {
        Fault::Kill => names.for_each(|host| field.peers.get(&host).restart()),
        Fault::Pause => names.for_each(|host| field.peers.get(&host).signal(Signal::CONT)),
        Fault::Partition | Fault::OneWayCut => network.heal(),
    }
    expect_writes(field, &all);
}

#[test]
fn calls_are_linearizable_and_watches_complete_under_faults() {
    needs!(MEDIUM.long(), NETWORK_NEEDS);
    let mut field = mesh_with_endpoints();
    let network = &field.network.take().unwrap();
    let first = when_available(network, 1, |api| api.get("lab/ready")).header.unwrap();
    let load = &Load::new(network);
    let mut watchers: Vec<_> = (1..=HOSTS).map(|host| Watcher::new(host, first.revision + 1)).collect();
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            scope.spawn(move || load.run_client(number));
        }
        for watcher in &mut watchers {
            scope.spawn(move || {
                while !load.stopped.load(SeqCst) {
                    watcher.visit_next_host(network);
                }
            });
        }
        let faults = catch_unwind(AssertUnwindSafe(|| {
            assert!(load.wait_for_writes(&network.others(&[]), 1), "{}", field.peers.describe());
            let rounds = number_from("MGMT_ROUNDS").unwrap_or(short_or_full(FAULTS, 3 * FAULTS));
            (0..rounds).for_each(|round| inject(&mut field, load, round));
        }));
        load.stopped.store(true, SeqCst);
        faults.unwrap_or_else(|panic| resume_unwind(panic));
    });
    check_outcome("the etcd API under kills, pauses and partitions", &load.finish());
    for watcher in watchers {
        watcher.expect_writes(network, &load.writes.lock().unwrap());
    }
    assert!(load.terms.iter().all(|term| term.load(SeqCst) > first.raft_term), "{:?} after {first:?}", load.terms);
}
