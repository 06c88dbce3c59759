//! The number of messages of an idle and of a busy group, and that saving them delays nothing for long.

use mgmt_consensus::transport::Lane;

use super::*;

const MILLISECOND: Duration = Duration::from_millis(1);

fn now() -> <SimRuntime as AsyncRuntime>::Instant {
    <SimRuntime as AsyncRuntime>::Instant::now()
}

/// The rounds of heartbeats in the next ten seconds. A round is two requests and two answers.
async fn heartbeats_in_ten_seconds(world: &World) -> u64 {
    let before = world.network.counts(Lane::Control).sent;
    SimRuntime::sleep(Duration::from_secs(10)).await;
    (world.network.counts(Lane::Control).sent - before) / 4
}

#[test]
fn an_idle_leader_sends_four_heartbeats_a_second_and_keeps_its_term() {
    run(async {
        let world = three().await;
        let leader = world.replica(world.leader());
        let term = leader.leading_term();
        SimRuntime::sleep(Duration::from_secs(3)).await;
        for _ in 0..6 {
            let heartbeats = heartbeats_in_ten_seconds(&world).await;
            assert!((39..=41).contains(&heartbeats), "{heartbeats}");
        }
        assert_eq!(leader.leading_term(), term);
        let start = now();
        world.put(world.leader(), "x").await.unwrap();
        assert!(now() - start < 20 * MILLISECOND, "the lease of the leader is valid, so there is no retry");
    });
}

#[test]
fn an_idle_leader_is_replaced_within_the_election_timeout() {
    for seed in 0..if mgmt_testkit::is_slow_run() { 20 } else { 5 } {
        SimRuntime::with_seed(seed).block_on(async {
            let mut world = three().await;
            SimRuntime::sleep(Duration::from_millis(5_000 + 13 * seed)).await;
            let dead = world.leader();
            world.crash(dead).await;
            let start = now();
            let terms = |world: &World| [1, 2].map(|next| world.replica((dead + next) % 3).status().term);
            let before = terms(&world);
            world.until("an election", |world| terms(world) != before).await;
            let took = now() - start;
            assert!((550 * MILLISECOND..1_050 * MILLISECOND).contains(&took), "seed {seed}: {took:?}");
            world.put((dead + 1) % 3, "x").await.unwrap();
        });
    }
}

#[test]
fn writes_in_a_row_carry_the_commit_notices_and_the_last_one_follows_soon() {
    run(async {
        let world = three().await;
        let leader = world.leader();
        let before = world.network.counts(Lane::Control).sent;
        for _ in 0..200 {
            world.put(leader, "x").await.unwrap();
            // Without this delay, the next entry would be there before the notice is due.
            SimRuntime::sleep(MILLISECOND / 2).await;
        }
        let messages = world.network.counts(Lane::Control).sent - before;
        assert!(messages < 200, "{messages} messages, and 800 with a notice for each write");
        SimRuntime::sleep(5 * MILLISECOND).await;
        assert!(world.hosts.iter().all(|host| host.journal.0.lock().unwrap().len() == 200));
    });
}

#[test]
fn the_commit_notice_of_a_single_write_is_not_held() {
    run(async {
        let world = three().await;
        for count in 1..=50 {
            world.put(world.leader(), "x").await.unwrap();
            SimRuntime::sleep(MILLISECOND / 2).await;
            assert!(world.hosts.iter().all(|host| host.journal.0.lock().unwrap().len() == count));
            SimRuntime::sleep(5 * MILLISECOND).await;
        }
    });
}
