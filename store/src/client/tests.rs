//! Clients of a group that loses, delays and duplicates messages, as a seed decides.

mod exports;
mod fake;

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use mgmt_consensus::mutant::{self, Mutant};

use super::*;
use crate::client::host_exports::{HostExports, PublishOutcome};

use fake::{FakeGroup, Faults};

const MINUTE: Duration = Duration::from_secs(60);

fn key(text: &str) -> Key {
    Key::parse(text).unwrap()
}

fn number(entry: Option<&KeyEntry>) -> u64 {
    entry.map_or(0, |entry| u64::from_le_bytes((*entry.value).try_into().unwrap()))
}

/// Many tasks write marks of their own. An acknowledged mark exists once. A mark with an unknown outcome exists at most
/// once, and a mark that was reported as not written does not exist.
async fn marks(seed: u64, tasks: u64, rounds: u64) {
    let fake = FakeGroup::new(seed, Faults::HEAVY);
    let client = fake.client("web1", Duration::from_secs(30));
    let mut running = tokio::task::JoinSet::new();
    for task in 0..tasks {
        let client = client.clone();
        running.spawn(async move {
            let mut results = Vec::new();
            for round in 0..rounds {
                // The version of the key counts how often the write was applied.
                let mark = key(&format!("k/{task}/{round}"));
                let limit = Duration::from_millis(200 + 4000 * ((seed + task + round) % 3));
                results.push((mark.clone(), client.put(mark, *b"x", None, limit).await));
            }
            results
        });
    }
    let mut outcomes = Vec::new();
    while let Some(results) = running.join_next().await {
        outcomes.extend(results.unwrap());
    }
    fake.end_faults().await;
    let mut counts = BTreeMap::new();
    for (mark, outcome) in outcomes {
        let version = client
            .get(&mark, ReadConsistency::Linearizable(MINUTE))
            .await
            .unwrap()
            .value
            .map_or(0, |entry| entry.version);
        let (is_consistent, report) = match outcome {
            Ok(_) => (version == 1, "done"),
            Err(StoreCallError::Unknown) => (version <= 1, "unknown"),
            Err(StoreCallError::Unavailable) => (version == 0, "not done"),
            Err(error) => panic!("seed {seed}: {mark}: {error}"),
        };
        assert!(is_consistent, "seed {seed}: {mark} was reported as {report}, but it was written {version} times");
        *counts.entry(report).or_insert(0) += 1;
    }
    assert!(counts["done"] > tasks * rounds / 3, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn commands_are_applied_once_despite_faults() {
    for seed in 0..30 {
        marks(seed, 12, 6).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_that_is_applied_twice_is_noticed() {
    let outcome = tokio::spawn(async {
        let _chosen = mutant::activate(Some(Mutant::RetryAppliedTwice));
        for seed in 0..30 {
            marks(seed, 12, 6).await;
        }
    });
    let why = outcome.await.unwrap_err().into_panic().downcast::<String>().unwrap();
    assert!(why.starts_with("seed 0:") && why.contains("it was written "), "{why}");
}

/// Exports that are too large for one command are changed repeatedly. The processes that publish them come and go.
#[tokio::test(start_paused = true)]
async fn large_exports_are_replaced_in_one_step() {
    for seed in 0..4 {
        let fake = FakeGroup::new(seed, Faults::SOME);
        let mut last_change = None;
        for process in 0..4u64 {
            let client = fake.client("a", 10 * MINUTE);
            for round in 0..2 {
                let mut exports = HostExports::new("a".parse().unwrap());
                for item in 0..700 {
                    let value = vec![u8::try_from((item + round + process) % 5).unwrap(); 3_000];
                    exports.add("file", &format!("/{}", item + 50 * process), &value).unwrap();
                }
                let published = client.publish(&exports).await.unwrap();
                assert!(
                    matches!(published, PublishOutcome::Changed(revision) if Some(revision) > last_change),
                    "{published:?}"
                );
                if let PublishOutcome::Changed(revision) = published {
                    last_change = Some(revision);
                }
                assert_eq!(client.publish(&exports).await.unwrap(), PublishOutcome::Unchanged);
                let stored: BTreeMap<_, _> = fake.state(|keyspace| {
                    keyspace.prefix("x/a/").map(|(key, entry)| (key.clone(), entry.value.clone())).collect()
                });
                assert_eq!(stored, *exports.items(), "seed {seed}");
                if (seed + process) % 2 == 0 {
                    // The next process starts in the middle of this publication.
                    let old_client = client.clone();
                    let publication = async move { old_client.publish(&HostExports::new("a".parse().unwrap())).await };
                    let _interrupted = tokio::time::timeout(Duration::from_millis(3), publication).await;
                    last_change = last_change.max(Some(fake.revision()));
                    break;
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn locks_have_one_holder_and_rising_fences() {
    for seed in 0..if mgmt_testkit::is_slow_run() { 10 } else { 2 } {
        let fake = FakeGroup::new(seed, Faults::SOME);
        let holders = Arc::new(AtomicU64::new(0));
        let mut running = tokio::task::JoinSet::new();
        for task in 0..6 {
            let (client, holders) = (fake.client("web1", 10 * MINUTE), Arc::clone(&holders));
            running.spawn(async move {
                let mut fences = Vec::new();
                for round in 0..3 {
                    let mut held = client.lock("upgrade", 1, 10, 60 * MINUTE).await.unwrap();
                    let work = async {
                        assert_eq!(holders.fetch_add(1, Ordering::Relaxed), 0, "two clients hold the lock");
                        tokio::time::sleep(Duration::from_secs(20)).await;
                        holders.fetch_sub(1, Ordering::Relaxed);
                    };
                    // The work takes longer than the lease lives, so the lease is renewed. Some holders do not release
                    // the lock.
                    held.run_while_held(work).await.unwrap();
                    fences.push(held.fence());
                    if (task + round) % 3 > 0 {
                        held.release().await.unwrap();
                    }
                }
                fences
            });
        }
        let mut fences = BTreeSet::new();
        while let Some(task_fences) = running.join_next().await {
            let task_fences = task_fences.unwrap();
            assert!(task_fences.is_sorted());
            fences.extend(task_fences);
        }
        assert_eq!(fences.len(), 18, "every holder has its own fencing token");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_does_not_renew_its_lease_loses_its_lock_and_keys() {
    let fake = FakeGroup::new(7, Faults::NONE);
    let (one, two) = (fake.client("web1", MINUTE), fake.client("web1", MINUTE));
    let mut held = one.lock("l", 1, 5, Duration::ZERO).await.unwrap();
    one.put(key("k/mine"), *b"x", Some(held.lease()), MINUTE).await.unwrap();
    assert_eq!(two.lock("l", 1, 5, Duration::ZERO).await.unwrap_err(), LockError::Held);
    assert_eq!(two.lock("l", 1, 5, Duration::from_secs(2)).await.unwrap_err(), LockError::Held);
    let next = tokio::spawn(async move { two.lock("l", 1, 5, MINUTE).await.map(|held| held.fence()) });
    // It does nothing for longer than its lease lives, like a process that was suspended.
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(next.await.unwrap().unwrap() > held.fence());
    let working = held.run_while_held(tokio::time::sleep(MINUTE)).await;
    assert_matches!(working, Err(LockLost::LeaseEnded | LockLost::NotRenewed));
    assert_eq!(one.get(&key("k/mine"), ReadConsistency::Linearizable(MINUTE)).await.unwrap().value, None);
}

#[tokio::test(start_paused = true)]
async fn a_semaphore_limits_its_holders() {
    let fake = FakeGroup::new(3, Faults::SOME);
    let client = fake.client("web1", 10 * MINUTE);
    let one = client.lock("s", 2, 60, MINUTE).await.unwrap();
    let _two = client.lock("s", 2, 60, MINUTE).await.unwrap();
    assert_eq!(client.lock("s", 2, 60, Duration::ZERO).await.unwrap_err(), LockError::Held);
    one.release().await.unwrap();
    client.lock("s", 2, 60, MINUTE).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn several_locks_are_acquired_together_or_not_at_all() {
    let fake = FakeGroup::new(5, Faults::NONE);
    let (one, two) = (fake.client("web1", MINUTE), fake.client("web2", MINUTE));
    let both = [("a", 1), ("b", 2)];
    let never = std::future::pending;
    let mut held = one.lock_all(&both, 5, MINUTE, never()).await.unwrap();
    let is_free = async |name: &str, count| match two.lock(name, count, 5, Duration::ZERO).await {
        Ok(held) => held.release().await.map(|()| true).unwrap(),
        Err(error) => error != LockError::Held,
    };
    assert!(!is_free("a", 1).await && is_free("b", 2).await);
    // A client that gives up while it waits for one lock leaves neither a lock nor a request.
    let given_up = tokio::time::sleep(Duration::from_secs(30));
    let result = two.lock_all(&[("0", 1), ("a", 1)], 5, MINUTE, given_up);
    let check = async {
        tokio::time::sleep(Duration::from_secs(20)).await;
        let other = one.lock("0", 1, 5, Duration::ZERO).await;
        assert_eq!(other.unwrap_err(), LockError::Held, "its lease lives while it waits");
    };
    let (result, ()) = Box::pin(held.run_while_held(async { tokio::join!(result, check) })).await.unwrap();
    assert_eq!(result.unwrap_err(), LockError::Withdrawn);
    assert!(is_free("0", 1).await);
    let fence = held.fence();
    held.release().await.unwrap();
    assert!(is_free("a", 1).await && is_free("b", 2).await);
    assert!(two.lock_all(&both, 5, MINUTE, never()).await.unwrap().fence() > fence);
    let cancelled = two.lock_all(&both, 5, MINUTE, std::future::ready(())).await;
    assert_eq!(cancelled.unwrap_err(), LockError::Withdrawn);
}

#[tokio::test(start_paused = true)]
async fn linearizable_reads_include_the_latest_write() {
    let fake = FakeGroup::new(11, Faults::SOME);
    let (one, two) = (fake.client("web1", 10 * MINUTE), fake.client("web1", 10 * MINUTE));
    for round in 1..40u64 {
        let written = one.put(key("k/a"), round.to_le_bytes(), None, 10 * MINUTE).await.unwrap();
        let read = two.get(&key("k/a"), ReadConsistency::Linearizable(10 * MINUTE)).await.unwrap();
        assert!(read.revision >= written);
        assert_eq!(number(read.value.as_ref()), round);
        let local = two.get(&key("k/a"), ReadConsistency::Local).await.unwrap();
        assert_eq!(number(local.value.as_ref()), round, "this replica includes the write");
    }
    let all = two.range("k/", "", 10, ReadConsistency::Local).await.unwrap().value;
    assert_eq!(all.len(), 1);
    assert!(one.delete(key("k/a"), 10 * MINUTE).await.unwrap().1);
    assert!(!one.delete(key("k/a"), 10 * MINUTE).await.unwrap().1);
}

#[tokio::test(start_paused = true)]
async fn a_thousand_watches_get_every_event() {
    let fake = FakeGroup::new(5, Faults::SOME);
    let client = fake.client("web1", 10 * MINUTE);
    let mut running = tokio::task::JoinSet::new();
    for number in 0..1000u64 {
        let client = client.clone();
        running.spawn(async move {
            let filter = Filter::Prefix(format!("k/{}/", number % 10));
            let mut watch = client.watch(filter.clone(), Revision::ZERO).unwrap();
            let mut received = Vec::new();
            while received.len() < 10 {
                let batch = watch.next().await.unwrap();
                received.extend(batch.events.iter().map(|event| event.key.to_string()));
                if number % 3 == 0 {
                    watch = client.resume(filter.clone(), watch.position()).unwrap();
                }
            }
            let expected: Vec<_> = (0..10).map(|round| format!("k/{}/{round}", number % 10)).collect();
            assert_eq!(received, expected);
        });
    }
    for round in 0..10 {
        for prefix in 0..10 {
            client.put(key(&format!("k/{prefix}/{round}")), *b"x", None, 10 * MINUTE).await.unwrap();
        }
    }
    while let Some(result) = running.join_next().await {
        result.unwrap();
    }
    assert_eq!(client.inner.watches.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_the_error_reports_that_nothing_was_done() {
    let fake = FakeGroup::new(5, Faults::NO_LEADER);
    let client = fake.client("web1", Duration::from_secs(3));
    let limit = Duration::from_secs(3);
    assert_eq!(client.put(key("k/a"), *b"x", None, limit).await, Err(StoreCallError::Unavailable));
    assert_eq!(client.get(&key("k/a"), ReadConsistency::Linearizable(limit)).await, Err(StoreCallError::Unavailable));
    assert_eq!(
        client.get(&key("k/a"), ReadConsistency::Local).await.unwrap().value,
        None,
        "a local read needs no quorum"
    );
    let exports = HostExports::new("web1".parse().unwrap());
    assert_eq!(client.publish(&exports).await, Err(StoreCallError::Unavailable), "its replica may not be up to date");
}
