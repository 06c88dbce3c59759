//! Hosts and operators in situations that random faults seldom give. Each script must pass as it is, and must break one of
//! its own rules with each of its deliberate defects.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use mgmt_consensus::log_store::restart::FaultCause;
use mgmt_consensus::mutant::Mutant;
use mgmt_consensus::participant::FeedRefusal;
use mgmt_consensus::testing::SimRuntime;
use mgmt_consensus::wire::feed::PeerMessage;
use mgmt_store::client::watch::Filter;
use mgmt_store::{CommandBody, Keyspace};
use openraft::AsyncRuntime as _;

use crate::checks::{RuleResult, violated};
use crate::host_runtime::last_panic;
use crate::scripts::commands::{a_mesh_shrinks_to_one_host, no_command_costs_the_majority};
use crate::scripts::etcd::{
    an_etcd_lease_has_ended_only_if_the_leader_says_so, an_etcd_lease_is_renewed_at_once_and_by_other_hosts,
    an_etcd_watch_resumes_on_any_host, an_etcd_watch_starts_after_the_writes_of_its_host,
    an_etcd_write_names_its_own_revision, the_etcd_api_shows_no_old_state_after_a_crash,
};
use crate::scripts::links::{distant_masters_keep_their_leader, hosts_behind_slow_links_catch_up};
use crate::scripts::mesh::{AGENT, PATIENCE, ScriptHost, ScriptMesh, name, pause, peer, within};
use crate::scripts::watches::{
    a_new_watch_shows_no_old_change_after_a_crash, a_watch_resumes_after_a_restart_of_its_host,
    a_watch_says_when_it_is_cut_off,
};

mod commands;
mod etcd;
mod links;
mod mesh;
mod watches;

/// The time in which a host must follow another feeder.
const RESUME: Duration = Duration::from_secs(3);

/// A situation, and the defects that it must reveal.
#[derive(Debug)]
pub(crate) struct Script {
    pub(crate) name: &'static str,
    pub(crate) defects: &'static [Mutant],
    start: fn(u64) -> Pin<Box<dyn Future<Output = RuleResult>>>,
}

impl Script {
    pub(crate) fn run(&self, seed: u64) -> RuleResult {
        let seed = mgmt_testkit::random::scramble(seed);
        let result = std::panic::catch_unwind(|| SimRuntime::with_seed(seed).block_on((self.start)(seed)));
        result.unwrap_or_else(|_| violated("nothing panics", last_panic()))
    }
}

macro_rules! scripts {
    ($($script:ident: [$($defect:ident),*],)*) => {
        &[$(Script {
            name: stringify!($script),
            defects: &[$(Mutant::$defect),*],
            start: |seed| Box::pin($script(seed)),
        }),*]
    };
}

pub(crate) const SCRIPTS: &[Script] = scripts! {
    a_host_that_is_ahead_of_all_feeders_waits: [OlderSnapshotTaken, HuntsWhenAhead],
    a_feeder_that_is_cut_off_with_the_old_leader_is_left: [LeaderHeardIsFresh],
    masters_from_old_images_are_noticed: [PlaceByIndexOnly],
    a_member_that_is_ahead_of_restored_masters_rejoins: [LostEntriesIgnored],
    a_read_ends_after_an_election: [BlankNotFed],
    a_short_lock_outlives_its_feeder: [RenewedTooEarly, RelayAsFeeder],
    a_holder_has_time_to_stop_before_the_next_begins: [LockStopsLate],
    an_entry_lives_as_long_as_its_host_is_heard: [LeasesEndWithoutQuorum],
    a_watch_resumes_after_a_restart_of_its_host: [OlderChangesSkipped],
    a_new_watch_shows_no_old_change_after_a_crash: [WatchStartsUnconfirmed],
    a_watch_says_when_it_is_cut_off: [CutOffIsSilent],
    a_host_finds_masters_that_it_has_never_seen: [AbsentIsBanned],
    a_host_becomes_a_master_and_goes_back: [LockLostOnPromotion, ReplicaFromFedState],
    only_a_removal_is_a_removal: [BehindMeansRemoved],
    a_large_snapshot_is_fetched_once_while_the_log_moves_on: [],
    hosts_spread_over_the_feeders_and_all_answer: [],
    an_etcd_write_names_its_own_revision: [WriteHeaderIsLater],
    an_etcd_watch_starts_after_the_writes_of_its_host: [WriteAnsweredBeforeApply],
    an_etcd_watch_resumes_on_any_host: [RevisionSplit, StartRevisionSkipped],
    an_etcd_lease_has_ended_only_if_the_leader_says_so: [SilenceEndsLease],
    an_etcd_lease_is_renewed_at_once_and_by_other_hosts: [],
    the_etcd_api_shows_no_old_state_after_a_crash: [],
    no_command_costs_the_majority: [
        RemovedWhileVoting, LeftWhileVoting, StoppedWhileVoting, ReplacedWhileVoting, RebootIgnoresVotes, UnheardVoterCounted
    ],
    a_mesh_shrinks_to_one_host: [],
    a_shrinking_mesh_keeps_the_masters_that_are_up: [QuorumCheckSkipped],
    distant_masters_keep_their_leader: [HeartbeatDeadlineShort],
    hosts_behind_slow_links_catch_up: [TransferTimesOut],
};

fn require<T: PartialEq + std::fmt::Debug>(rule: &'static str, is: T, wanted: T) -> RuleResult {
    if is == wanted { Ok(()) } else { violated(rule, format!("{is:?} instead of {wanted:?}")) }
}

fn others(masters: usize, than: &[usize]) -> Vec<usize> {
    (0..masters).filter(|host| !than.contains(host)).collect()
}

/// Takes a lock with the shortest lease. The result ends when the host no longer counts on it.
async fn hold_lock(host: &ScriptHost) -> RuleResult<impl Future<Output = String> + use<>> {
    let mut lock = host
        .client
        .lock("a", 1, 5, Duration::ZERO)
        .await
        .or_else(|error| violated("a free lock is granted", error.to_string()))?;
    Ok(host
        .life
        .run(async move { lock.run_while_held(std::future::pending::<()>()).await })
        .map(|end| format!("{end:?}")))
}

async fn a_host_that_is_ahead_of_all_feeders_waits(seed: u64) -> RuleResult {
    let mesh = ScriptMesh::formed(seed, 5, 1).await?;
    let (host, leader) = (&mesh[AGENT], mesh.leader());
    let lagging = &others(5, &[leader, host.feeder()])[..2];
    for feeder in lagging {
        mesh[*feeder].replica.group().expect("a master").snapshot().await.expect("it runs");
    }
    mesh.cut(lagging, &others(5, lagging));
    mesh[leader].put("k/a", "new").await?;
    pause(3).await;
    let moves = host.feed().moves;
    mesh.cut(&[AGENT], &others(5, lagging));
    pause(30).await;
    require("a host never goes back", (host.value("k/a").as_deref(), host.replica.fault()), (Some("new"), None))?;
    require("a host that is ahead stays", (host.feed().moves - moves, host.feed().is_current), (1, false))?;
    mesh.heal();
    within(PATIENCE, "a host resumes", || host.feed().is_current).await
}

async fn a_feeder_that_is_cut_off_with_the_old_leader_is_left(seed: u64) -> RuleResult {
    let mesh = ScriptMesh::formed(seed, 5, 1).await?;
    let minority = [mesh.leader(), mesh[AGENT].feeder()];
    mesh.cut(&minority, &others(5, &minority));
    mesh[others(5, &minority)[0]].put("k/a", "new").await?;
    within(RESUME, "a host leaves a feeder without a quorum", || mesh[AGENT].value("k/a").is_some()).await
}

async fn masters_from_old_images_are_noticed(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 3, 2).await?;
    let images = [0, 1, 2].map(|master| mesh.disks[&master].image());
    for _ in 0..10 {
        mesh[0].put("k/a", "lost").await?;
    }
    pause(1).await;
    // The first agent finds a shorter log, the second one a longer one.
    mesh.cut(&[AGENT + 1], &[0, 1, 2]);
    (0..3).for_each(|master| mesh.kill(master));
    for (master, image) in images.iter().enumerate() {
        mesh.disks[&master].restore(image);
        mesh.start(master).await;
    }
    let has_noticed = |host: usize| mesh[host].replica.fault().is_some_and(|fault| fault.cause == FaultCause::Diverged);
    within(PATIENCE, "a shorter log is noticed", || has_noticed(AGENT)).await?;
    for _ in 0..20 {
        mesh[0].put("k/b", "new").await?;
    }
    mesh.heal();
    within(PATIENCE, "another log is noticed", || has_noticed(AGENT + 1)).await
}

async fn a_member_that_is_ahead_of_restored_masters_rejoins(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 3, 0).await?;
    let restored = [0, 1].map(|master| (master, mesh.disks[&master].image()));
    for _ in 0..10 {
        mesh[0].put("k/a", "lost").await?;
    }
    pause(1).await;
    mesh.cut(&[2], &[0, 1]);
    (0..2).for_each(|master| mesh.kill(master));
    for (master, image) in &restored {
        mesh.disks[master].restore(image);
        mesh.start(*master).await;
    }
    // The new log is shorter than the survivor's for some seeds, and longer for others.
    for _ in 0..1 + seed % 2 * 20 {
        mesh[0].put("k/a", "new").await?;
    }
    mesh.heal();
    let read = mesh[2].replica.read_barrier(RESUME).await;
    require("a read shows no lost entry", read.is_ok(), false)?;
    let has_noticed = || mesh[2].replica.fault().is_some_and(|fault| fault.cause == FaultCause::Diverged);
    within(PATIENCE, "lost entries are noticed", has_noticed).await
}

async fn a_read_ends_after_an_election(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 3, 1).await?;
    mesh.kill(mesh.leader());
    require("a read ends", mesh[AGENT].replica.read_barrier(2 * RESUME).await.map(drop), Ok(()))
}

async fn a_short_lock_outlives_its_feeder(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 3, 2).await?;
    let lost = hold_lock(&mesh[AGENT]).await?;
    let owners: Vec<_> =
        mesh[mesh.leader()].store.read(|keyspace| keyspace.leases().map(|(_, lease)| lease.host.clone()).collect());
    require("the origin of an entry is its sender", owners, vec![name(AGENT)])?;
    for round in 0..3 {
        SimRuntime::sleep(Duration::from_millis(seed.wrapping_mul(131) % 1_700)).await;
        let (feeder, key) = (mesh[AGENT].feeder(), format!("k/{round}"));
        mesh.kill(feeder);
        mesh[mesh.leader()].put(&key, "new").await?;
        within(RESUME, "a host resumes", || mesh[AGENT].value(&key).is_some()).await?;
        mesh.start(feeder).await;
        require("a lock has one holder", mesh[AGENT + 1].client.lock("a", 1, 5, 5 * RESUME).await.is_ok(), false)?;
    }
    let mut lost = std::pin::pin!(lost);
    require("no lock is lost", lost.as_mut().now_or_never(), None)?;
    // A holder that reaches only a feeder without a quorum gives up before another one gets the lock.
    let minority = [AGENT, mesh[AGENT].feeder()];
    mesh.cut(&minority, &others(3, &minority));
    let next = mesh[mesh.leader()].client.lock("a", 1, 5, PATIENCE).await;
    require("a lock has one holder", (next.is_ok(), lost.now_or_never().is_some()), (true, true))
}

async fn a_holder_has_time_to_stop_before_the_next_begins(seed: u64) -> RuleResult {
    // A lease of 40 s leaves 10 s to stop.
    const CLEAN_UP: Duration = Duration::from_secs(9);
    let mesh = ScriptMesh::formed(seed, 3, 1).await?;
    let (holder, leader) = (&mesh[AGENT], &mesh[mesh.leader()]);
    for is_cut_off in [false, true] {
        let lock = holder.client.lock("a", 1, 40, PATIENCE).await;
        let mut lock = lock.or_else(|error| violated("a free lock is granted", error.to_string()))?;
        let (ended, end) = tokio::sync::oneshot::channel();
        let work = holder.life.run(async move {
            let (sender, mut state) = tokio::sync::watch::channel(lock.state());
            let work = async {
                drop(state.wait_for(|state| state.lost.is_some()).await);
                SimRuntime::sleep(CLEAN_UP).await;
            };
            lock.hold_during(work, |state| _ = sender.send_replace(state)).await;
            ended.send(()).ok();
            lock.release().await
        });
        pause(3).await;
        if is_cut_off {
            mesh.cut(&[AGENT], &others(3, &[]));
        } else {
            let record = leader.store.read(|keyspace| keyspace.lock(&mgmt_store::Key::lock("a").ok()?));
            let claim = &record.expect("the lock is held").holders[0];
            require("a holder is asked to stop", holder.client.ask_to_release(claim, PATIENCE).await.is_ok(), true)?;
        }
        let next = async {
            let next = leader.client.lock("a", 1, 5, 2 * PATIENCE.max(5 * CLEAN_UP)).await;
            require("a lock has one holder at work", (next.is_ok(), end.now_or_never()), (true, Some(Ok(()))))
        };
        futures_util::future::join(work, next).await.1?;
    }
    Ok(())
}

/// The lease and its renewals are those of a `kv` with `while_healthy`.
async fn an_entry_lives_as_long_as_its_host_is_heard(seed: u64) -> RuleResult {
    const ROUND: Duration = Duration::from_millis(1500);
    let mut mesh = ScriptMesh::formed(seed, 3, 1).await?;
    let client = mesh[AGENT].client.clone();
    let (lease, _) =
        client.grant(12, PATIENCE).await.or_else(|error| violated("commands succeed", error.to_string()))?;
    let key = client.map_entry("up").expect("it is a name");
    mesh[AGENT].call(CommandBody::Put { key: key.clone(), value: b"80"[..].into(), lease: Some(lease) }).await?;
    drop(mesh[AGENT].life.run(async move {
        loop {
            let _the_next_round_tries_again =
                futures_util::future::join(client.renew(lease, ROUND), client.sleep(ROUND)).await;
        }
    }));
    for fault in 0..4 {
        SimRuntime::sleep(Duration::from_millis(seed.wrapping_mul(131) % 1_500)).await;
        let leader = mesh.leader();
        let killed = [vec![leader], others(3, &[leader]), others(3, &[]), Vec::new()][fault].clone();
        killed.iter().for_each(|master| mesh.kill(*master));
        if killed.is_empty() {
            (0..3).for_each(|master| mesh.cut(&[master], &others(3, &[master])));
        }
        pause(40).await;
        mesh.heal();
        for master in killed {
            mesh.start(master).await;
        }
        pause(30).await;
        let is_there = mesh[mesh.leader()].value(key.as_str()).is_some();
        require("only its own host withdraws an entry", (fault, is_there), (fault, true))?;
    }
    mesh.kill(AGENT);
    within(Duration::from_secs(13), "the entry of a dead host ends", || mesh[0].value(key.as_str()).is_none()).await
}

async fn a_host_finds_masters_that_it_has_never_seen(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 1, 1).await?;
    mesh.kill(AGENT);
    mesh[0].call(CommandBody::IdealSize { masters: 3 }).await?;
    mesh.add(1).await?;
    mesh.add(2).await?;
    mesh.wait_for_masters(3).await?;
    mesh.kill(0);
    mesh.start(AGENT).await;
    within(PATIENCE, "a host finds new masters", || mesh[AGENT].feed().is_current).await?;
    mesh.feeders.lock().expect("held for a moment only").clear();
    mesh[1].put("k/a", "new").await?;
    pause(10).await;
    require("only hosts that may lead feed", mesh[AGENT].value("k/a"), None)
}

async fn a_host_becomes_a_master_and_goes_back(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 1, 0).await?;
    for host in 1..5 {
        mesh.add(host).await?;
    }
    let (honest, deceived) = (&mesh[3], &mesh[4]);
    let lost = hold_lock(honest).await?;
    let mut watch =
        honest.client.watch(Filter::Prefix("k/b".to_owned()), honest.store.revision()).expect("there are few");
    deceived.is_lied_to.store(true, Ordering::Relaxed);
    mesh[0].put("k/a", "true").await?;
    within(RESUME, "the lie arrives", || deceived.value("k/a").as_deref() == Some("lies")).await?;
    let mut writes = 0;
    for masters in [5, 1] {
        mesh[mesh.leader()].call(CommandBody::IdealSize { masters }).await?;
        for _ in 0..30 {
            mesh[mesh.leader()].put("k/b", &writes.to_string()).await?;
            writes += 1;
            pause(1).await;
        }
        mesh.wait_for_masters(masters.into()).await?;
        require("only spares are in the group", honest.replica.feed().is_some(), masters == 1)?;
        require("a master has the state of the leader", deceived.value("k/a").as_deref(), Some("true"))?;
    }
    require("no lock is lost", lost.now_or_never(), None)?;
    require("a watch gets each change once", watch.next().await.map(|batch| batch.events.len()), Ok(writes))
}

async fn a_shrinking_mesh_keeps_the_masters_that_are_up(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 5, 0).await?;
    let leader = mesh.leader();
    // The leader prefers the oldest members.
    others(5, &[leader])[..2].iter().for_each(|host| mesh.kill(*host));
    pause(2).await;
    mesh[leader].call(CommandBody::IdealSize { masters: 3 }).await?;
    mesh.wait_for_masters(3).await?;
    mesh[leader].put("k/a", "new").await
}

async fn only_a_removal_is_a_removal(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 3, 0).await?;
    let leader = mesh.leader();
    let lagging = others(3, &[leader])[0];
    mesh.cut(&[lagging, AGENT], &others(3, &[lagging]));
    mesh.add(AGENT).await?;
    pause(20).await;
    let host = &mesh[AGENT];
    require("an unknown host is not a removed one", host.feed().refusal, None)?;
    mesh.heal();
    within(PATIENCE, "a host resumes", || host.feed().is_current).await?;
    let revision = host.store.revision();
    mesh[leader].call(CommandBody::PeerRemove { host: name(AGENT) }).await?;
    mesh[leader].put("k/a", "secret").await?;
    within(RESUME, "a removed host knows it", || host.feed().refusal == Some(FeedRefusal::Removed)).await?;
    pause(10).await;
    require("a removed host is not fed", host.store.revision(), revision)
}

async fn a_large_snapshot_is_fetched_once_while_the_log_moves_on(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 1, 0).await?;
    for key in 0..600 {
        mesh[0].put(&format!("k/{key}"), &"v".repeat(6_000)).await?;
    }
    let slow =
        mgmt_consensus::transport::memory::PathProperties { delay: Duration::from_millis(100), ..Default::default() };
    mesh.network.set_paths(slow);
    mesh.add(AGENT).await?;
    // While the pieces are on their way, the feeder purges its log up to where the host has followed it.
    for _ in 0..8 {
        let (group, revision) = (mesh[0].replica.group().expect("a master"), mesh[0].store.revision());
        group.snapshot().await.expect("it runs");
        mesh[0].put("k/a", "v").await?;
        pause(1).await;
        group.purge(revision.0).await.expect("it runs");
    }
    within(PATIENCE, "states are equal", || {
        mesh[AGENT].store.read(Keyspace::digest) == mesh[0].store.read(Keyspace::digest)
    })
    .await?;
    require("one snapshot is enough", mesh[AGENT].feed().snapshots_fetched, 1)
}

async fn hosts_spread_over_the_feeders_and_all_answer(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 1, 24).await?;
    mesh[0].call(CommandBody::IdealSize { masters: 3 }).await?;
    for host in 1..4 {
        mesh.add(host).await?;
    }
    let agents = || (AGENT..AGENT + 24).map(|host| &mesh[host]);
    let followers = |feeder| agents().filter(|host| host.feeder() == feeder).count();
    within(PATIENCE, "hosts spread", || followers(0) == 0 && (1..4).all(|feeder| followers(feeder) <= 11)).await?;
    // A host that has just moved misses a question that reaches its new feeder before its first poll does.
    let moves = || agents().map(|host| host.feed().moves).sum::<u64>();
    let settled = async {
        let mut before = None;
        while before != Some(moves()) {
            before = Some(moves());
            SimRuntime::sleep(RESUME).await;
        }
    };
    require("hosts stop moving", SimRuntime::timeout(PATIENCE, settled).await.is_ok(), true)?;
    // The answers of one feeder's hosts do not fit into one message.
    let questions = (AGENT..AGENT + 24).map(|host| PeerMessage(peer(host), vec![0; 4_000].into())).collect();
    require("all hosts answer", mesh[AGENT].replica.gather(questions, false, RESUME).await.len(), 24)?;
    mesh.drain(1);
    within(PATIENCE, "hosts leave a feeder that drains", || followers(1) == 0).await
}
