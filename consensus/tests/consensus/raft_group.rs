//! A whole group in one thread: hosts create it, join, lose connections, restart, and lose their disks.

mod forged_votes;
mod guards;
mod pacing;

use std::assert_matches;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::autopilot::{MasterProfile, MastersPolicy};
use mgmt_consensus::disk::simulated::SimulatedDisk;
use mgmt_consensus::identity::{self, ClusterId, IdentityFile, Incarnation, PeerId, PeerIdentity};
use mgmt_consensus::log_store::LogStoreOptions;
use mgmt_consensus::log_store::index::memory::MemoryIndexOpener;
use mgmt_consensus::machine::{ApplyError, FrozenState, StateMachine};
use mgmt_consensus::replica::ProposeError;
use mgmt_consensus::replica::autopilot::{AutopilotHooks, run_autopilot};
use mgmt_consensus::replica::recover;
use mgmt_consensus::replica::startup::{NewMemberMode, ReplicaStartup, StartupError};
use mgmt_consensus::testing::SimRuntime;
use mgmt_consensus::testing::SimulatedPlatform;
use mgmt_consensus::transport::memory::MemoryNetwork;
use mgmt_consensus::{RaftId, RaftMember, RaftSettings, Replica};
use openraft::{AsyncRuntime, Instant as _};

const CLUSTER: ClusterId = ClusterId(7);
const LONG: Duration = Duration::from_secs(60);

/// A state machine that stores every command. The outcome of a command is the number of commands so far.
#[derive(Clone, Default)]
struct Journal(Arc<Mutex<Vec<Bytes>>>);

struct Copy(Vec<Bytes>);

impl FrozenState for Copy {
    fn next_chunk(&mut self) -> Option<Bytes> {
        if self.0.is_empty() { None } else { Some(self.0.remove(0)) }
    }
}

impl StateMachine for Journal {
    type Frozen = Copy;

    fn apply(&mut self, _: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        let mut commands = self.0.lock().unwrap();
        commands.push(Bytes::copy_from_slice(command));
        Ok(commands.len().to_string().into())
    }

    fn batch_applied(&mut self, _: u64) {}

    fn freeze(&self) -> Copy {
        Copy(self.0.lock().unwrap().clone())
    }

    fn restore(&mut self, _: u64, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        *self.0.lock().unwrap() = chunks.collect::<io::Result<_>>()?;
        Ok(())
    }
}

/// Allows every member to be a master, with three masters in total.
struct AllEligible;

impl AutopilotHooks for AllEligible {
    fn profiles(&self, members: &BTreeMap<RaftId, RaftMember>) -> BTreeMap<RaftId, MasterProfile> {
        members.keys().map(|id| (*id, MasterProfile { eligible: Some(true), ..MasterProfile::default() })).collect()
    }

    fn target_masters(&self) -> usize {
        3
    }
}

struct Host {
    name: &'static str,
    peer: PeerId,
    disk: SimulatedDisk<SimRuntime>,
    journal: Journal,
    replica: Option<Replica<SimulatedPlatform, Journal>>,
}

struct World {
    network: MemoryNetwork<SimRuntime>,
    hosts: Vec<Host>,
}

impl World {
    fn new(names: &[&'static str]) -> Self {
        let host = |(number, name): (usize, &&'static str)| Host {
            name,
            peer: PeerId(number as u128 + 1),
            disk: SimulatedDisk::new(number as u64, 1 << 28),
            journal: Journal::default(),
            replica: None,
        };
        Self { network: MemoryNetwork::new(1), hosts: names.iter().enumerate().map(host).collect() }
    }

    async fn up(&mut self, number: usize) {
        self.come(number, CLUSTER, number == 0).await.unwrap();
    }

    async fn come(&mut self, number: usize, cluster: ClusterId, founds: bool) -> Result<(), StartupError> {
        let seeds: Vec<_> = self.hosts.iter().map(|host| host.peer).collect();
        let host = &mut self.hosts[number];
        host.disk = host.disk.reopen();
        host.journal = Journal::default();
        let options = options();
        let peer = ReplicaStartup::<SimulatedPlatform> {
            settings: RaftSettings { snapshot_entries: 50, entries_kept: 10, ..RaftSettings::LAN },
            log_options: options,
            disk: host.disk.clone(),
            transport: self.network.join(host.peer),
            host: host.name.to_owned(),
            request_handler: Arc::new(()),
        };
        let otherwise = match founds {
            true => NewMemberMode::Bootstrap(cluster),
            false => NewMemberMode::Join { cluster, seeds, timeout: LONG },
        };
        let journal = host.journal.clone();
        let replica = peer.start(otherwise, move || journal.clone()).await?;
        drop(SimRuntime::spawn(run_autopilot(replica.clone(), Arc::new(AllEligible), MastersPolicy::LAN)));
        host.replica = Some(replica);
        Ok(())
    }

    async fn crash(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        self.network.crash(host.peer);
        host.disk.crash();
        host.replica.take().unwrap().stop().await;
    }

    fn replica(&self, number: usize) -> &Replica<SimulatedPlatform, Journal> {
        self.hosts[number].replica.as_ref().unwrap()
    }

    async fn put(&self, number: usize, command: &'static str) -> Result<String, String> {
        loop {
            match self.replica(number).propose(command.into(), LONG).await {
                Ok(done) => return Ok(String::from_utf8(done.outcome.to_vec()).unwrap()),
                // A crashed host receives nothing in this simulation, so the command was certainly not done.
                Err(ProposeError::Unknown(why)) if why.contains("cannot be reached") => {
                    SimRuntime::sleep(Duration::from_millis(50)).await;
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..6000 {
            if condition(self) {
                return;
            }
            SimRuntime::sleep(Duration::from_millis(20)).await;
        }
        let standings: Vec<_> = self.hosts.iter().map(|host| host.replica.as_ref().map(Replica::status)).collect();
        panic!("not within two minutes: {what}: {standings:#?}");
    }

    /// The host that leads in the highest term.
    fn leader(&self) -> usize {
        let terms = (0..self.hosts.len()).filter_map(|number| Some((self.replica(number).leading_term()?, number)));
        terms.max().expect("one of the hosts leads").1
    }

    fn voters(&self, number: usize) -> usize {
        let voters = self.replica(number).status().voters();
        if voters.len() == 1 { voters[0].len() } else { 0 }
    }
}

fn options() -> LogStoreOptions {
    let mut options = LogStoreOptions::new(Arc::new(MemoryIndexOpener));
    options.segment_bytes = 64 << 10;
    options.reserved_bytes = 0;
    options.low_space_bytes = 0;
    options
}

fn run<T>(test: impl Future<Output = T>) -> T {
    SimRuntime::with_seed(3).block_on(test)
}

async fn three() -> World {
    let mut world = World::new(&["a", "b", "c"]);
    for number in 0..3 {
        world.up(number).await;
    }
    world.until("three masters", |world| (0..3).all(|number| world.voters(number) == 3)).await;
    world
}

/// Three masters and a learner, which is the last host.
async fn three_and_a_learner() -> World {
    let mut world = World::new(&["a", "b", "c", "d"]);
    for number in 0..4 {
        world.up(number).await;
        let members = number + 1;
        world.until("it is in", |world| world.replica(0).status().members().count() == members).await;
    }
    world.until("three masters", |world| world.voters(0) == 3 && world.voters(3) == 3).await;
    let learner = world.replica(3).id();
    assert!(world.replica(0).status().voters().iter().all(|set| !set.contains(&learner)));
    world
}

#[test]
fn three_hosts_become_three_masters_and_one_log() {
    run(async {
        let world = three().await;
        assert_eq!(world.put(0, "x").await, Ok("1".to_owned()));
        assert_eq!(world.put(1, "y").await, Ok("2".to_owned()));
        assert_eq!(world.put(2, "z").await, Ok("3".to_owned()));
        for number in 0..3 {
            world.replica(number).read_barrier(LONG).await.unwrap();
            assert_eq!(*world.hosts[number].journal.0.lock().unwrap(), ["x", "y", "z"].map(Bytes::from));
        }
        let ids: Vec<_> = (0..3).map(|number| world.replica(number).id()).collect();
        assert!(ids[0] == 1 && ids[0] < ids[1] && ids[1] < ids[2], "{ids:?}");
    });
}

#[test]
fn a_killed_leader_returns() {
    run(async {
        let mut world = three().await;
        world.put(0, "before").await.unwrap();
        let leader = world.replica(0).status().leader.unwrap();
        let dead = (0..3).find(|number| world.replica(*number).id() == leader).unwrap();
        let other = (dead + 1) % 3;
        world.crash(dead).await;
        assert_eq!(world.put(other, "meanwhile").await, Ok("2".to_owned()));
        world.up(dead).await;
        assert_eq!(world.replica(dead).id(), leader, "its disk is intact, so it keeps its id");
        assert_eq!(world.put(dead, "after").await, Ok("3".to_owned()));
        world.replica(dead).read_barrier(LONG).await.unwrap();
        assert_eq!(world.hosts[dead].journal.0.lock().unwrap().len(), 3);
    });
}

#[test]
fn a_leader_removed_during_a_lost_transfer_notices_it() {
    run(async {
        let world = three_and_a_learner().await;
        let lost = world.leader();
        let old = world.replica(lost).id();
        let other = (lost + 1) % 3;
        world.network.unplug(world.hosts[lost].peer);
        // The request to lead gets lost. The old leader waits for its successor, and sends no more heartbeats.
        world.replica(lost).transfer_leadership(world.replica(other).id()).await.unwrap();
        let replaced = |world: &World| {
            let status = world.replica(other).status();
            world.voters(other) == 3 && !status.voters()[0].contains(&old)
        };
        world.until("the learner votes in its place", replaced).await;
        let leader = world.replica(world.leader());
        let decided_on = leader.leader_observation().expect("it leads").membership_index;
        leader.remove_learners([old].into(), decided_on).await.unwrap();
        world.network.replug(world.hosts[lost].peer);
        world.until("it notices that it was removed", |world| world.replica(lost).status().removed).await;
    });
}

#[test]
fn a_host_that_lost_its_disk_gets_a_new_id_and_a_snapshot() {
    run(async {
        let mut world = three().await;
        for _ in 0..200 {
            world.put(0, "filler").await.unwrap();
        }
        let old = world.replica(2).id();
        world.crash(2).await;
        world.hosts[2].disk.wipe("journal");
        world.hosts[2].disk.wipe("snapshots");
        world.up(2).await;
        let new = world.replica(2).id();
        assert!(new > old);
        world.put(2, "here").await.unwrap();
        world.replica(2).read_barrier(LONG).await.unwrap();
        assert_eq!(world.hosts[2].journal.0.lock().unwrap().len(), 201);
        assert!(world.replica(2).status().snapshot.is_some());
        world
            .until("it votes in place of its former member", |world| {
                let standing = world.replica(0).status();
                let ids: Vec<_> = standing.members().map(|(id, _)| id).collect();
                world.voters(0) == 3 && standing.voters()[0].contains(&new) && !ids.contains(&old)
            })
            .await;
    });
}

#[test]
fn a_crash_of_all_hosts_loses_nothing() {
    run(async {
        let mut world = three().await;
        for _ in 0..70 {
            world.put(1, "x").await.unwrap();
        }
        for number in 0..3 {
            world.crash(number).await;
        }
        for number in 0..3 {
            world.up(number).await;
        }
        assert_eq!(world.put(1, "y").await, Ok("71".to_owned()));
    });
}

/// The time until a write succeeds after all hosts were killed. It is virtual time, without disks and process starts.
async fn back(world: &mut World, numbers: &[usize]) -> Duration {
    for number in numbers {
        world.crash(*number).await;
    }
    let begin = <SimRuntime as AsyncRuntime>::Instant::now();
    for number in numbers {
        world.up(*number).await;
    }
    world.put(0, "again").await.unwrap();
    <SimRuntime as AsyncRuntime>::Instant::now() - begin
}

#[test]
fn after_a_restart_of_all_a_leader_is_elected_without_a_timeout() {
    for seed in 0..3 {
        SimRuntime::with_seed(seed).block_on(async {
            let mut world = three().await;
            world.put(1, "x").await.unwrap();
            let took = back(&mut world, &[0, 1, 2]).await;
            assert!(took < Duration::from_millis(400), "{took:?} with seed {seed}");
            // Two of three are a quorum; the third stays down.
            world.crash(2).await;
            let took = back(&mut world, &[0, 1]).await;
            assert!(took < Duration::from_millis(700), "two of three: {took:?} with seed {seed}");
        });
    }
}

#[test]
fn a_single_voter_leads_at_once() {
    run(async {
        let mut world = World::new(&["a"]);
        world.up(0).await;
        world.put(0, "x").await.unwrap();
        let took = back(&mut world, &[0]).await;
        assert!(took < Duration::from_millis(100), "{took:?}");
    });
}

#[test]
fn a_founder_that_crashes_at_any_moment_needs_no_other_member() {
    let sync_time = Duration::from_millis(2);
    for syncs in 0..100 {
        let completed = run(async {
            let mut world = World::new(&["a"]);
            world.hosts[0].disk.set_sync_latency(sync_time, sync_time);
            let time = sync_time * syncs + sync_time / 2;
            let completed = SimRuntime::timeout(time, world.come(0, CLUSTER, true)).await.is_ok();
            world.network.crash(world.hosts[0].peer);
            world.hosts[0].disk.crash();
            if let IdentityFile::Valid(_) = identity::load(&world.hosts[0].disk.reopen()).unwrap() {
                world.come(0, CLUSTER, false).await.unwrap();
                assert_eq!(world.replica(0).id(), 1, "after {syncs} syncs");
            }
            completed
        });
        if completed {
            assert!(syncs > 3, "only {syncs} crashes came before the end");
            return;
        }
    }
    panic!("the founding takes at most 100 syncs");
}

/// Creates a group of one from the disk of this host, and returns its first log index.
async fn recovered(world: &mut World, survivor: usize, cluster: ClusterId) -> u64 {
    let disk = world.hosts[survivor].disk.reopen();
    let salvage = recover::salvage_state::<SimulatedPlatform, _>(disk, options(), Journal::default()).await.unwrap();
    let at = recover::new_group_index(&salvage, 0);
    assert!(salvage.committed <= salvage.last && salvage.last.unwrap().index < at);
    let incarnation = Incarnation(0x4e_0000 + u128::from(at));
    let identity = PeerIdentity { cluster, incarnation, raft: Some(at), ..salvage.identity.clone() };
    let fresh = SimulatedDisk::new(at, 1 << 28);
    let frozen = salvage.machine.freeze();
    recover::create_group::<SimulatedPlatform>(fresh.clone(), options(), &identity, salvage.term + 1, at, frozen)
        .await
        .unwrap();
    fresh.crash();
    world.hosts[survivor].disk = fresh;
    at
}

#[test]
fn one_of_three_hosts_can_recover_the_cluster() {
    const NEW: ClusterId = ClusterId(8);
    for (seed, writes) in [(1, 5), (2, 60), (3, 130)] {
        SimRuntime::with_seed(seed).block_on(async {
            let mut world = three().await;
            for _ in 0..writes {
                world.put(0, "x").await.unwrap();
            }
            // The state is complete only if the survivor has applied every entry.
            world.replica(2).read_barrier(LONG).await.unwrap();
            let ids: Vec<RaftId> = (0..3).map(|number| world.replica(number).id()).collect();
            for number in 0..3 {
                world.crash(number).await;
            }
            let at = recovered(&mut world, 2, NEW).await;
            assert!(ids.iter().all(|id| *id < at), "{ids:?} {at}");
            world.come(2, NEW, true).await.unwrap();
            assert_eq!(world.put(2, "after").await, Ok((writes + 1).to_string()));
            assert!(world.replica(2).status().applied.unwrap() > at);
            // The same again, from a group that was created like that and has written little.
            world.crash(2).await;
            let again = recovered(&mut world, 2, NEW).await;
            assert!(again > at);
            world.come(2, NEW, true).await.unwrap();
            // A member of the old group does not belong to the new one. It must report that and not join by accident.
            let old = world.come(0, NEW, false).await;
            assert_matches!(old, Err(StartupError::OtherCluster(CLUSTER)));
            // With an empty directory it can join.
            for folder in ["journal", "snapshots", ""] {
                world.hosts[0].disk.wipe(folder);
            }
            world.come(0, NEW, false).await.unwrap();
            assert!(world.replica(0).id() > again);
            world.replica(0).read_barrier(LONG).await.unwrap();
            assert_eq!(world.hosts[0].journal.0.lock().unwrap().len(), writes + 1);
        });
    }
}

#[test]
fn a_foreign_disk_is_refused() {
    run(async {
        let empty = SimulatedDisk::new(1, 1 << 28);
        let salvage = recover::salvage_state::<SimulatedPlatform, _>(empty, options(), Journal::default()).await;
        assert_matches!(salvage.err(), Some(recover::SalvageError::NoIdentity(_)));
    });
}

#[test]
fn an_old_disk_image_gets_a_new_id() {
    for seed in 1..3 {
        SimRuntime::with_seed(seed).block_on(async {
            let mut world = three().await;
            world.put(0, "x").await.unwrap();
            let leader = world.replica(0).status().leader.unwrap();
            let victim = (0..3).find(|number| world.replica(*number).id() != leader).unwrap();
            let (old, image) = (world.replica(victim).id(), world.hosts[victim].disk.image());
            for _ in 0..30 {
                world.put(0, "y").await.unwrap();
            }
            world.replica(victim).read_barrier(LONG).await.unwrap();
            world.crash(victim).await;
            world.hosts[victim].disk.restore(&image);
            world.up(victim).await;
            assert_eq!(world.replica(victim).id(), old, "the id comes from the old disk");
            world.until("it learns that it was removed", |world| world.replica(victim).status().removed).await;
            // The program does the same in this case.
            world.crash(victim).await;
            for folder in ["journal", "snapshots", ""] {
                world.hosts[victim].disk.wipe(folder);
            }
            world.come(victim, CLUSTER, false).await.unwrap();
            assert!(world.replica(victim).id() > old);
            let swapped = |world: &World| {
                let mut members = world.replica(0).status();
                members.fault.take().is_none() && members.members().all(|(id, _)| id != old) && world.voters(0) == 3
            };
            world.until("three masters again, without the former member", swapped).await;
            for number in 0..3 {
                assert_eq!(world.replica(number).fault(), None);
                world.replica(number).read_barrier(LONG).await.unwrap();
                assert_eq!(world.hosts[number].journal.0.lock().unwrap().len(), 31, "nothing is lost");
            }
        });
    }
}
