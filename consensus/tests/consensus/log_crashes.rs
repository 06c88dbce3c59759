//! Many runs of a log that each end with a crash, compared with a model of what was acknowledged.
//!
//! `MGMT_SEED` is the first seed, and `MGMT_SLOW=1` tries more of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mgmt_consensus::log_store::LogStoreOptions;
use mgmt_consensus::log_store::index::unreliable::UnreliableIndexOpener;
use mgmt_consensus::testing::SimRuntime;
use mgmt_consensus::types::{LogEntry, Vote};
use mgmt_testkit::random::{Random, first_seed};
use openraft::AsyncRuntime as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};

use crate::log_support::{Disk, Log, ME, append, begin, entry, log_id, run, small, vote};

const SEEDS: u64 = 150;
const SEEDS_SLOW: u64 = 5_000;
const LIVES: u64 = 4;

/// What was acknowledged, and what may exist besides.
#[derive(Debug, Default)]
struct Model {
    term: u64,
    vote: Option<Vote>,
    purged: Option<u64>,
    committed: u64,
    entries: BTreeMap<u64, LogEntry>,
    /// Entries that were appended, but not acknowledged.
    flying: BTreeMap<u64, LogEntry>,
}

impl Model {
    fn next(&self) -> u64 {
        self.entries.keys().next_back().map_or_else(|| self.purged.map_or(0, |purged| purged + 1), |last| last + 1)
    }

    fn some(&self, random: &mut Random) -> Vec<LogEntry> {
        let first = self.next();
        let one = |(index, random): (u64, &mut Random)| {
            let most = if random.below(10) == 0 { 4000 } else { 200 };
            let length = random.below(most);
            entry(self.term, index, vec![b'a' + random.below(26_u8); length])
        };
        (first..=first + random.below(5)).map(|index| one((index, random))).collect()
    }

    fn keep(&mut self, entries: Vec<LogEntry>) {
        self.entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
    }
}

/// One run: some operations, then some whose results are not waited for.
async fn live(log: &mut Log, model: &mut Model, random: &mut Random, disk: &Disk) {
    for _ in 0..random.below(40) {
        let end = model.next();
        let done = match random.below(12) {
            0 => {
                model.term += 1;
                let mine = vote(model.term);
                let saved = log.save_vote(&mine).await;
                // A vote that failed may have reached the disk all the same.
                model.vote = if saved.is_ok() { Some(mine) } else { None };
                saved
            }
            1 if end > model.committed + 1 => {
                model.committed += random.below(end - model.committed);
                log.save_committed(Some(log_id(0, model.committed))).await
            }
            2 if !model.entries.is_empty() => {
                let first = *model.entries.keys().next().unwrap();
                let keep = first + random.below(end - first);
                let last = model.entries[&keep].log_id;
                let gone = model.entries.split_off(&(keep + 1));
                let cut = log.truncate_after(Some(last)).await;
                if cut.is_err() {
                    model.flying = gone;
                }
                cut
            }
            3 | 4 if model.entries.len() > 10 => {
                let first = *model.entries.keys().next().unwrap();
                let through = first + random.below(model.entries.len() as u64);
                let last = model.entries[&through].log_id;
                let purged = log.purge(last).await;
                if purged.is_ok() {
                    model.entries = model.entries.split_off(&(through + 1));
                    model.purged = Some(through);
                }
                purged
            }
            5 if random.below(10) == 0 => {
                // As after a snapshot from another member, far ahead.
                let purged = log.purge(log_id(model.term, end + 100)).await;
                if purged.is_ok() {
                    model.entries.clear();
                    model.purged = Some(end + 100);
                }
                purged
            }
            6 if random.below(30) == 0 => {
                disk.fail_sync(random.below(4));
                Ok(())
            }
            _ => {
                let entries = model.some(random);
                let done = append(log, entries.clone()).await;
                match done {
                    Ok(()) => model.keep(entries),
                    Err(_) => model.flying.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry))),
                }
                done
            }
        };
        if done.is_err() {
            assert!(log.fault().is_some(), "{done:?}");
            return;
        }
    }
    let mut next = model.next();
    for _ in 0..random.below(5) {
        let entries: Vec<_> =
            (next..next + 3).map(|index| entry(model.term, index, format!("flying {index}"))).collect();
        next += 3;
        let Ok(_not_waited_for) = begin(log, entries.clone()).await else { return };
        model.flying.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
    }
    SimRuntime::sleep(Duration::from_micros(random.below(8000))).await;
}

/// Checks that every acknowledged entry exists, and no entry that was never appended.
async fn judge(log: &mut Log, model: &mut Model, at: &str) {
    let state = log.get_log_state().await.unwrap();
    let purged = state.last_purged_log_id.map(|log_id| log_id.index);
    assert!(purged <= model.purged, "{at}: more entries are purged than requested");
    let entries = log.try_get_log_entries(..).await.unwrap();
    let there: BTreeMap<_, _> = entries.into_iter().map(|entry| (entry.log_id.index, entry)).collect();
    let first = model.purged.map_or(0, |purged| purged + 1);
    // Purged entries may still exist. If the snapshot was far ahead, the log may end before it.
    for (index, promised) in &model.entries {
        assert_eq!(there.get(index), Some(promised), "{at}: entry {index}");
    }
    for (index, found) in there.range(first.max(model.next())..) {
        assert_eq!(model.flying.get(index), Some(found), "{at}: entry {index} was never appended");
    }
    let mut indices = there.keys();
    if let Some(first) = indices.next() {
        assert!(indices.zip(first + 1..).all(|(a, b)| *a == b), "{at}: there is a gap");
    }
    let found = log.read_vote().await.unwrap();
    if let Some(vote) = model.vote {
        assert_eq!(found, Some(vote), "{at}");
    }
    assert!(log.read_committed().await.unwrap().is_none_or(|committed| committed.index <= model.committed), "{at}");
    model.vote = found;
    model.term = model.term.max(found.map_or(0, |vote| vote.leader_id.term));
    model.purged = purged;
    model.entries = there;
    model.flying.clear();
}

async fn lives(seed: u64) -> u64 {
    let mut random = Random::new(seed).fork();
    let mut disk = Disk::new(seed, 4 << 20);
    let lying = Arc::new(UnreliableIndexOpener::new(seed));
    let options = || LogStoreOptions { segment_bytes: 8 << 10, ..small(Arc::clone(&lying) as _) };
    let mut log = Log::create(disk.clone(), ME, options()).await.unwrap();
    let mut model = Model { term: 1, ..Model::default() };
    for life in 0..LIVES {
        disk.set_sync_latency(Duration::from_micros(100), Duration::from_millis(3));
        live(&mut log, &mut model, &mut random, &disk).await;
        if random.below(4) == 0 && log.stop().await.is_ok() {
            let flown = std::mem::take(&mut model.flying);
            model.entries.extend(flown);
        }
        disk.crash();
        disk = disk.reopen();
        let at = format!("MGMT_SEED={seed}, life {life}");
        log = Log::open(disk.clone(), ME, options()).await.unwrap_or_else(|error| panic!("{at}: {error}"));
        // The index may be open by then or not.
        SimRuntime::sleep(Duration::from_millis(random.below(2))).await;
        judge(&mut log, &mut model, &at).await;
    }
    model.entries.len() as u64
}

#[test]
fn a_log_keeps_its_promises_over_many_restarts() {
    let count = if mgmt_testkit::is_slow_run() { SEEDS_SLOW } else { SEEDS };
    let seeds = (0..count).map(|number| first_seed().wrapping_add(number));
    let entries: u64 = seeds.map(|seed| run(seed, lives(seed))).sum();
    assert!(entries > 0, "no entry outlived its run");
}

#[test]
fn a_seed_repeats_its_run() {
    let entries = || (0..10).map(|seed| run(seed, lives(seed))).collect::<Vec<_>>();
    assert_eq!(entries(), entries());
}
