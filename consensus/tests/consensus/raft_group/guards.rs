//! Rules that keep one member from harming the group. Each scenario also runs with a deliberate defect, and must fail then.

use std::sync::atomic::{AtomicBool, Ordering};

use mgmt_consensus::mutant::{self, Mutant};
use mgmt_consensus::snapshots::SnapshotStore;
use mgmt_consensus::transport::{Lane, ReplyHandle as _, Transport as _};
use mgmt_consensus::types::Vote;
use mgmt_consensus::wire::envelope::Envelope;
use mgmt_consensus::wire::{self, AppendMessage, AppendReply, WireAnswer, WireRequest};

use super::forged_votes::envelope;
use super::*;

#[track_caller]
fn holds_only_without(defect: Mutant, scenario: impl AsyncFn() -> bool) {
    assert!(run(scenario()), "the rule is broken");
    let _active = mutant::activate(Some(defect));
    assert!(!run(scenario()), "{defect:?} is not noticed");
}

/// Whether the condition comes true within this virtual time.
async fn comes_true(seconds: u64, condition: impl Fn() -> bool + Sync) -> bool {
    let watch = async {
        while !condition() {
            SimRuntime::sleep(Duration::from_millis(20)).await;
        }
    };
    SimRuntime::timeout(Duration::from_secs(seconds), watch).await.is_ok()
}

async fn fill(world: &World, number: usize, commands: usize) {
    for _ in 0..commands {
        world.put(number, "filler").await.unwrap();
    }
}

async fn enter_again(world: &mut World, number: usize) {
    world.crash(number).await;
    world.hosts[number].disk.wipe("journal");
    world.up(number).await;
}

#[test]
fn a_host_that_enters_again_and_again_has_one_place() {
    holds_only_without(Mutant::FormerPlaceKept, async || {
        let mut world = three_and_a_learner().await;
        for _ in 0..10 {
            enter_again(&mut world, 3).await;
        }
        world.replica(0).status().members().count() == 4
    });
}

#[test]
#[ignore = "slow: .ci/run"]
fn learners_that_come_and_go_do_not_delay_a_replacement() {
    holds_only_without(Mutant::LearnersDelayVoters, async || {
        let mut world = World::new(&["a", "b", "c", "d", "e"]);
        for number in 0..5 {
            world.up(number).await;
            world.until("three masters", |world| number < 2 || world.voters(0) == 3).await;
        }
        let dead = world.replica(2).id();
        world.crash(2).await;
        for _ in 0..30 {
            enter_again(&mut world, 4).await;
            SimRuntime::sleep(Duration::from_millis(1_800)).await;
        }
        !world.replica(0).status().voters()[0].contains(&dead)
    });
}

#[test]
fn a_removed_host_cannot_lead_under_an_invented_id() {
    holds_only_without(Mutant::UnknownLeaderAccepted, async || {
        let world = three_and_a_learner().await;
        let (victim, invented) = (world.replica(3), 1 << 40);
        let from = Envelope { cluster: CLUSTER, from: invented, incarnation: Incarnation(9), to: victim.id() };
        let term = victim.status().term;
        let append = AppendMessage {
            vote: Vote::new_committed(term + 1, invented),
            prev: None,
            entries: Vec::new(),
            commit: None,
        };
        let message = wire::encode_request(&from, &WireRequest::Append(append)).unwrap();
        world.network.join(PeerId(99)).call(world.hosts[3].peer, Lane::Client, message, LONG).await.unwrap();
        SimRuntime::sleep(Duration::from_millis(100)).await;
        victim.status().term == term
    });
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_learner_that_stores_nothing_does_not_stop_the_purge() {
    holds_only_without(Mutant::SlowMemberHoldsLog, async || {
        let mut world = three_and_a_learner().await;
        fill(&world, 0, 5).await;
        let me = envelope(world.replica(3).identity());
        world.crash(3).await;
        let transport = world.network.join(world.hosts[3].peer);
        let got_entries = Arc::new(AtomicBool::new(false));
        let learner_got_entries = Arc::clone(&got_entries);
        drop(SimRuntime::spawn(async move {
            while let Some(incoming) = transport.accept().await {
                let Ok((from, WireRequest::Append(append))) = wire::decode_request(&incoming.message) else { continue };
                let reply = if append.entries.is_empty() {
                    AppendReply::AllStored
                } else {
                    learner_got_entries.store(true, Ordering::Relaxed);
                    AppendReply::StoredUntil(append.prev)
                };
                SimRuntime::sleep(Duration::from_millis(10)).await;
                incoming
                    .reply
                    .send(wire::encode_answer(&Envelope { to: from.from, ..me }, &WireAnswer::Append(reply)).unwrap());
            }
        }));
        // A leader that is still reconnecting after the crash has nothing in flight, and purges in any case.
        fill(&world, 0, 1).await;
        assert!(comes_true(30, || got_entries.load(Ordering::Relaxed)).await);
        fill(&world, 0, 400).await;
        comes_true(5, || world.replica(0).status().purged > Some(200)).await
    });
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_snapshot_whose_installation_outlasts_the_wait_is_sent_once() {
    holds_only_without(Mutant::SnapshotSentAgain, async || {
        let mut world = three_and_a_learner().await;
        world.crash(3).await;
        fill(&world, 0, 300).await;
        world.network.unplug(world.hosts[3].peer);
        world.up(3).await;
        world.hosts[3].disk.set_sync_latency(Duration::from_secs(6), Duration::from_secs(6));
        world.network.replug(world.hosts[3].peer);
        let progress = || world.replica(0).leader_observation().expect("it leads").progress[&world.replica(3).id()];
        comes_true(90, || progress().matched > Some(250)).await
    });
}

#[test]
fn a_received_snapshot_that_was_not_installed_replaces_a_conflicting_tail() {
    holds_only_without(Mutant::ConflictingTailKept, async || {
        let mut world = three().await;
        world.put(0, "common").await.unwrap();
        world.network.unplug(world.hosts[0].peer);
        let lost = (0..150).map(|_| world.replica(0).propose("lost".into(), Duration::from_millis(300)));
        futures_util::future::join_all(lost).await;
        world.crash(0).await;
        world
            .until("another leader", |world| (1..3).any(|number| world.replica(number).leading_term().is_some()))
            .await;
        fill(&world, 1, 60).await;
        world.until("a snapshot", |world| world.replica(1).status().snapshot.is_some()).await;
        let store = |disk| SnapshotStore::<SimulatedPlatform>::new(disk);
        let snapshot = store(world.hosts[1].disk.clone()).newest(None).unwrap().unwrap();
        world.hosts[0].disk = world.hosts[0].disk.reopen();
        let chunks = Copy(snapshot.chunks().map(Result::unwrap).collect());
        store(world.hosts[0].disk.clone()).write(snapshot.meta().clone(), chunks).await.unwrap();
        world.network.replug(world.hosts[0].peer);
        world.come(0, CLUSTER, false).await.is_ok() && world.put(0, "after").await == Ok("62".to_owned())
    });
}
