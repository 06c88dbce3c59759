//! A log whose disk fails, is full, is damaged, or belongs to another incarnation. Also checks that deliberate defects
//! are caught.

use std::assert_matches;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use mgmt_consensus::Incarnation;
use mgmt_consensus::disk::{Disk as _, DiskFile as _};
use mgmt_consensus::log_store::index::unreliable::UnreliableIndexOpener;
use mgmt_consensus::log_store::{DiskSpace, LogOpenError, LogStoreOptions, quarantine};
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_consensus::testing::SimRuntime;
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};

use crate::log_support::{
    self, Disk, Log, ME, append, begin, commands, create, disk, entry, idle, last, log_id, open, options, read, run,
    small, vote,
};

/// Whether a test passes with this defect, which must make it fail.
fn passes(mutant: Option<Mutant>, test: impl FnOnce() + std::panic::UnwindSafe) -> bool {
    let _chosen = mutant::activate(mutant);
    std::panic::catch_unwind(test).is_ok()
}

fn catches(mutant: Mutant, test: impl Fn() + std::panic::RefUnwindSafe) {
    assert!(passes(None, &test), "without the defect");
    assert!(!passes(Some(mutant), &test), "{mutant:?} is not caught");
}

/// The `k`-th sync fails. Nothing may be acknowledged afterwards, and everything acknowledged before must exist after a
/// restart.
async fn failed_sync(k: u64) {
    let disk = disk(k);
    let log = create(&disk).await;
    disk.fail_sync(k);
    let (mut promised, mut voted, mut broken) = (0, 0, None::<u64>);
    // A failed sync of a spare segment is noticed only when the segment is needed.
    for index in 0..k + 400 {
        if broken.is_some_and(|broken| index > broken + 3) {
            break;
        }
        let length = usize::try_from(index * 97 % 700).unwrap();
        let result = append(&log, vec![entry(1, index, vec![b'x'; length])]).await;
        match result {
            Ok(()) => {
                assert_eq!(broken, None, "sync {k}: entry {index} is acknowledged after the fault");
                promised = index + 1;
            }
            Err(error) => {
                broken.get_or_insert(index);
                assert!(error.to_string().contains(" journal/"), "sync {k}: {error}");
            }
        }
        match log.clone().save_vote(&vote(index)).await {
            Ok(()) => {
                assert_eq!(broken, None, "sync {k}: vote {index} is acknowledged after the fault");
                voted = index;
            }
            Err(_) => _ = broken.get_or_insert(index),
        }
    }
    assert!(broken.is_some(), "sync {k} did not fail");
    let fault = log.wait_for_fault().await;
    assert!(["sync", "create"].contains(&fault.operation), "{fault}");
    assert_eq!((fault.file.starts_with("journal/"), fault.source.raw_os_error()), (true, Some(5)), "{fault}");
    // This also waits for a spare segment that is being created.
    assert!(log.stop().await.is_err());
    let syncs = disk.syncs();
    assert!(log.clone().purge(log_id(1, 0)).await.is_err() && log.clone().save_vote(&vote(1000)).await.is_err());
    assert_eq!(disk.syncs(), syncs, "the log no longer uses the disk");
    disk.crash();
    let log = open(&disk.reopen()).await.unwrap();
    let there = commands(&log).await;
    assert!(there.len() as u64 >= promised, "sync {k}: {} of {promised} entries are left", there.len());
    assert!(log.clone().read_vote().await.unwrap().map_or(0, |vote| vote.leader_id.term) >= voted);
}

#[test]
fn after_a_failed_sync_nothing_is_acknowledged() {
    for k in 0..200 {
        run(k, failed_sync(k));
    }
}

/// A sync fails, and the log is reopened without a reboot. What it shows and acknowledges then must survive a power loss.
fn reopened_log_is_durable() {
    for k in 0..100 {
        run(k, async {
            let disk = disk(k);
            let log = create(&disk).await;
            disk.fail_sync(k);
            let mut promised = 0;
            while append(&log, vec![entry(1, promised, vec![b'x'; 300])]).await.is_ok() {
                promised += 1;
            }
            assert!(log.stop().await.is_err());

            let log = open(&disk).await.unwrap();
            let visible = commands(&log).await.len() as u64;
            assert!(visible >= promised, "sync {k}: {visible} of {promised} entries are left");
            for index in visible..visible + k % 3 {
                append(&log, vec![entry(2, index, "later")]).await.unwrap();
            }
            let expected = commands(&log).await;
            disk.crash();
            assert_eq!(commands(&open(&disk.reopen()).await.unwrap()).await, expected, "sync {k}");
        });
    }
}

#[test]
fn a_log_that_is_reopened_after_a_failed_sync_survives_a_power_loss() {
    catches(Mutant::PageCacheTrusted, reopened_log_is_durable);
}

#[test]
fn after_a_failed_write_nothing_is_acknowledged() {
    for k in 0..50 {
        run(k, async {
            let disk = disk(k);
            let log = create(&disk).await;
            disk.fail_write(k);
            let mut promised = 0;
            while append(&log, vec![entry(1, promised, vec![b'x'; 300])]).await.is_ok() {
                promised += 1;
            }
            // A failed write of a mark stops the log too, after the callers were notified.
            assert_eq!(log.wait_for_fault().await.operation, "write");
            disk.crash();
            assert!(commands(&open(&disk.reopen()).await.unwrap()).await.len() as u64 >= promised);
        });
    }
}

/// Every acknowledged entry exists after a crash, whatever happened to the others.
fn acknowledged_survives() {
    for seed in 0..40 {
        run(seed, async {
            let disk = disk(seed);
            disk.set_sync_latency(Duration::from_millis(1), Duration::from_millis(3));
            let log = create(&disk).await;
            let mut random = Random::new(seed).fork();
            for index in 0..random.below(20) {
                append(&log, vec![entry(1, index, format!("{index}"))]).await.unwrap();
            }
            let promised = last(&log).await.map_or(0, |last| last.index + 1);
            disk.crash();
            assert!(commands(&open(&disk.reopen()).await.unwrap()).await.len() as u64 >= promised, "seed {seed}");
        });
    }
}

#[test]
fn an_acknowledgement_before_the_sync_is_detected() {
    catches(Mutant::AcknowledgeBeforeSync, acknowledged_survives);
}

fn votes_survive() {
    for seed in 0..40 {
        run(seed, async {
            let disk = disk(seed);
            let mut log = create(&disk).await;
            log.save_vote(&vote(seed + 1)).await.unwrap();
            disk.crash();
            let mut log = open(&disk.reopen()).await.unwrap();
            assert_eq!(log.read_vote().await.unwrap(), Some(vote(seed + 1)), "seed {seed}");
        });
    }
}

#[test]
fn an_unsynced_vote_is_detected() {
    catches(Mutant::VoteNotSynced, votes_survive);
}

/// After a crash each entry is either complete or missing.
fn torn_is_cut() {
    for seed in 0..60 {
        run(seed, async {
            let disk = disk(seed);
            let log = create(&disk).await;
            append(&log, vec![entry(1, 0, "first")]).await.unwrap();
            disk.set_sync_latency(Duration::from_secs(1), Duration::from_secs(1));
            let long = vec![b'x'; 3000];
            let second = begin(&log, vec![entry(1, 1, long.clone())]).await.unwrap();
            // The writer has written the frame and waits for the sync.
            SimRuntime::sleep(Duration::from_millis(1)).await;
            disk.crash();
            assert!(second.await.is_err());
            for entry in read(&open(&disk.reopen()).await.unwrap(), 1..2).await {
                assert_eq!(entry, log_support::entry(1, 1, long.clone()), "seed {seed}");
            }
        });
    }
}

#[test]
fn an_accepted_torn_end_is_detected() {
    catches(Mutant::TornTailAccepted, torn_is_cut);
}

/// Damage to an acknowledged entry is reported with its location.
fn damage_is_refused() {
    run(1, async {
        let disk = disk(1);
        let log = create(&disk).await;
        for index in 0..10 {
            append(&log, vec![entry(1, index, vec![b'x'; 1000])]).await.unwrap();
        }
        disk.crash();
        let disk = disk.reopen();
        assert!(disk.flip_bit("journal/0000", 5000, 3));
        let LogOpenError::Damaged(damage) = open(&disk).await.unwrap_err() else { panic!("it must be damaged") };
        assert_eq!(damage.file, "journal/0000");
        assert!((4096..5000).contains(&damage.offset), "{damage}");
        assert!(damage.reason.contains("was written later"), "{damage}");
    });
}

#[test]
fn damage_treated_as_a_torn_end_is_detected() {
    catches(Mutant::DamageCutLikeTail, damage_is_refused);
}

/// The log returns what is in the journal, whatever happens to the index.
fn index_is_checked() {
    for seed in 0..20 {
        run(seed, async {
            let mut disk = disk(seed);
            let lying = Arc::new(UnreliableIndexOpener::new(seed));
            let options = || small(Arc::clone(&lying) as _);
            let mut log = Log::create(disk.clone(), ME, options()).await.unwrap();
            let mut expected = Vec::new();
            for life in 0..4_u64 {
                for _ in 0..10 {
                    let index = expected.len() as u64;
                    append(&log, vec![entry(1, index, format!("{life}-{index}"))]).await.unwrap();
                    expected.push((index, format!("{life}-{index}")));
                }
                idle().await;
                disk.crash();
                disk = disk.reopen();
                log = Log::open(disk.clone(), ME, options()).await.unwrap();
                idle().await;
                assert_eq!(commands(&log).await, expected, "seed {seed}, life {life}");
            }
        });
    }
}

#[test]
fn trust_in_the_index_is_detected() {
    catches(Mutant::SledTrusted, index_is_checked);
}

#[test]
fn foreign_files_are_refused_and_not_overwritten() {
    run(1, async {
        let disk = disk(1);
        assert_matches!(open(&disk).await, Err(LogOpenError::Missing));
        let log = create(&disk).await;
        append(&log, vec![entry(1, 0, "kept")]).await.unwrap();
        log.stop().await.unwrap();
        let taken = Log::create(disk.clone(), ME, options()).await.unwrap_err();
        assert_eq!(taken.kind(), io::ErrorKind::AlreadyExists);
        let other = Log::open(disk.clone(), Incarnation(8), options()).await.unwrap_err();
        assert_matches!(other, LogOpenError::OtherIncarnation(ME));
        assert_eq!(commands(&open(&disk).await.unwrap()).await, [(0, "kept".to_owned())]);
    });
}

#[test]
fn a_damaged_journal_is_set_aside_and_never_deleted() {
    run(1, async {
        let disk = disk(1);
        create(&disk).await.stop().await.unwrap();
        disk.resize("journal/0000", 100);
        let damaged = open(&disk).await.unwrap_err();
        assert_matches!(damaged, LogOpenError::Damaged(_));
        assert_eq!(quarantine(&disk).await.unwrap(), "damaged-1");
        assert_eq!(disk.list("damaged-1").unwrap(), ["0000"]);
        assert_matches!(open(&disk).await, Err(LogOpenError::Missing));
        create(&disk).await.stop().await.unwrap();
        assert_eq!(quarantine(&disk).await.unwrap(), "damaged-2");
    });
}

#[test]
fn a_crash_while_a_journal_is_set_aside_leaves_none_that_opens() {
    for seed in 0..100 {
        run(seed, async {
            let mut disk = disk(seed);
            let log = create(&disk).await;
            for index in 0..200 {
                append(&log, vec![entry(1, index, vec![b'x'; 500])]).await.unwrap();
            }
            disk.set_sync_latency(Duration::from_secs(1), Duration::from_secs(1));
            let a_while = Duration::from_millis(500 + 1000 * (seed % 7));
            let began = SimRuntime::timeout(a_while, quarantine(&disk)).await;
            disk.crash();
            disk = disk.reopen();
            let opened = open(&disk).await;
            match opened {
                Ok(_) => assert!(began.is_err() && seed % 7 < 2, "seed {seed}: a partly moved journal was opened"),
                Err(LogOpenError::Damaged(_) | LogOpenError::Missing) => {}
                Err(error) => panic!("seed {seed}: {error}"),
            }
        });
    }
}

#[test]
fn the_reserve_is_used_when_the_disk_is_full() {
    run(1, async {
        let disk = Disk::new(1, 128 << 10);
        let options = || LogStoreOptions { reserved_bytes: 40 << 10, low_space_bytes: 64 << 10, ..options() };
        let log = Log::create(disk.clone(), ME, options()).await.unwrap();
        assert_eq!(log.disk_space().unwrap(), DiskSpace::Low);
        let mut index = 0;
        let fault = loop {
            if let Err(error) = append(&log, vec![entry(1, index, vec![b'x'; 1000])]).await {
                break error;
            }
            index += 1;
        };
        assert_eq!(log.disk_space().unwrap(), DiskSpace::None);
        assert_eq!(fault.kind(), io::ErrorKind::StorageFull, "{fault}");
        assert_eq!(disk.list("").unwrap(), Vec::<String>::new(), "the reserve must be deleted");
        assert!(index > 110, "{index} entries: four segments, one of them in the space of the reserve");
        disk.crash();
        disk.set_capacity(1 << 20);
        let log = open(&disk.reopen()).await.unwrap();
        assert_eq!(last(&log).await.unwrap().index + 1, index);
        append(&log, vec![entry(1, index, "goes on")]).await.unwrap();
        assert_eq!(disk.reopen().list("").unwrap(), ["reserve"], "the reserve must exist again");
    });
}

#[test]
fn entries_above_the_limits_are_refused_before_any_write() {
    run(1, async {
        let log = create(&disk(1)).await;
        append(&log, vec![entry(1, 0, "")]).await.unwrap();
        let refused = |result: io::Result<()>| assert_eq!(result.unwrap_err().kind(), io::ErrorKind::InvalidInput);
        refused(append(&log, vec![entry(1, 2, "")]).await);
        refused(append(&log, vec![entry(1, 1, ""), entry(1, 3, "")]).await);
        refused(append(&log, vec![entry(1, 1, vec![0; 32 << 10])]).await);
        assert!(log.clone().truncate_after(Some(log_id(1, 0))).await.is_ok());
        append(&log, vec![entry(1, 1, "")]).await.unwrap();
        assert_eq!(log.fault().map(|fault| fault.to_string()), None);
    });
}

#[test]
fn entries_can_be_read_before_they_are_durable() {
    run(1, async {
        let disk = disk(1);
        let log = create(&disk).await;
        disk.set_sync_latency(Duration::from_secs(1), Duration::from_secs(1));
        let durable = begin(&log, vec![entry(1, 0, "early")]).await.unwrap();
        assert_eq!(commands(&log).await, [(0, "early".to_owned())]);
        durable.await.unwrap();
    });
}

#[test]
fn a_stopped_log_accepts_no_writes() {
    run(1, async {
        let disk = disk(1);
        let mut log = create(&disk).await;
        append(&log, vec![entry(1, 0, "")]).await.unwrap();
        log.save_committed(Some(log_id(1, 0))).await.unwrap();
        log.stop().await.unwrap();
        assert!(append(&log, vec![entry(1, 1, "")]).await.is_err() && log.stop().await.is_err());
        let file = disk.open("journal/0000").unwrap();
        assert_eq!(file.size().unwrap(), 32 << 10);
        disk.crash();
        let mut log = open(&disk.reopen()).await.unwrap();
        assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 0)), "stopping writes the committed log id");
    });
}

/// A command that contains frame headers with high numbers, at each alignment. An attacker that knows the format and
/// the incarnation could write it, but does not know the salt of the segment.
fn forged(salt: u64) -> Vec<u8> {
    let mut head = Vec::new();
    head.extend([0; 8]);
    head.extend((1_u64 << 40).to_le_bytes());
    head.extend([b'B', 0, 0, 0]);
    head.extend(salt.to_le_bytes());
    let seed = mgmt_consensus::wire::envelope::checksum(&ME.0.to_le_bytes());
    head.extend(mgmt_consensus::wire::envelope::continue_checksum(seed, &head).to_le_bytes());
    let mut command = Vec::new();
    for shift in 0..8 {
        while command.len() % 8 != shift {
            command.push(0);
        }
        command.extend(&head);
    }
    command
}

#[test]
fn old_frames_are_not_mistaken_for_new_ones() {
    run(1, async {
        for count in 30..90 {
            let disk = disk(count);
            let mut log = create(&disk).await;
            for index in 0..count {
                // Segments are reused, so old commands lie after the end of the log.
                let command = if index % 2 == 0 { forged(index) } else { vec![7; 3000] };
                append(&log, vec![entry(1, index, command)]).await.unwrap();
                if index > 3 {
                    log.purge(log_id(1, index - 3)).await.unwrap();
                }
            }
            log.stop().await.unwrap();
            drop(log);
            let log = open(&disk).await.unwrap();
            assert_eq!(last(&log).await, Some(log_id(1, count - 1)));
            log.stop().await.unwrap();
        }
    });
}
