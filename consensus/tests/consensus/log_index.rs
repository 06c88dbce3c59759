//! The index behind the journal. The log returns what is in the journal, whatever happens to the index, and the index
//! is rebuilt.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::Platform;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::limits::INDEX_ENTRIES_MAX;
use mgmt_consensus::log_store::LogStore;
use mgmt_consensus::log_store::index::memory::{MemoryIndex, MemoryIndexOpener};
use mgmt_consensus::log_store::index::sled_index::SledIndexOpener;
use mgmt_consensus::log_store::index::{EntryIndex, EntryIndexOpener};
use mgmt_consensus::testing::SimRuntime;
use openraft::AsyncRuntime;
use openraft::storage::RaftLogStorage as _;
use openraft_rt_tokio::TokioRuntime;

use crate::log_support::{
    ME, RealDiskPlatform, SimulatedPlatform, append, commands, disk, entry, idle, log_id, run, small,
};

const ENTRIES: u64 = 300;

type Expected = Vec<(u64, String)>;

async fn fill<G: Platform>(log: &LogStore<G>, first: u64) -> Expected {
    let command = |index| (index, format!("{index} ").repeat(200));
    for start in (first..first + ENTRIES).step_by(50) {
        let one = |index| entry(1, index, command(index).1);
        append(log, (start..start + 50).map(one).collect()).await.unwrap();
    }
    (first..first + ENTRIES).map(command).collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (path, to) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() {
            copy(&path, &to);
        } else {
            fs::copy(path, to).unwrap();
        }
    }
}

/// Opens a log with sled as its index, after `happens` has changed sled's directory, and reads the whole log.
fn survives(happens: impl FnOnce(&Path)) {
    let scratch = tempfile::tempdir().unwrap();
    let tree = scratch.path().join("log.sled");
    let options = || small(Arc::new(SledIndexOpener::new(tree.clone())));
    let files = FsDisk::open(scratch.path()).unwrap();
    let mut runtime = TokioRuntime::new(2);
    let expected = runtime.block_on(async {
        let log = LogStore::<RealDiskPlatform>::create(files.clone(), ME, options()).await.unwrap();
        let expected = fill(&log, 0).await;
        log.stop().await.unwrap();
        expected
    });
    // This ends the threads, so that sled releases its directory.
    drop(runtime);
    happens(&tree);
    TokioRuntime::new(2).block_on(async {
        let log = LogStore::<RealDiskPlatform>::open(files, ME, options()).await.unwrap();
        for _ in 0..20 {
            assert_eq!(commands(&log).await, expected);
            TokioRuntime::sleep(Duration::from_millis(5)).await;
        }
        append(&log, vec![entry(1, ENTRIES, "more")]).await.unwrap();
        log.stop().await.unwrap();
    });
}

#[test]
fn a_missing_index_is_rebuilt() {
    survives(|tree| {
        if tree.exists() {
            fs::remove_dir_all(tree).unwrap();
        }
    });
}

#[test]
fn an_index_of_garbage_is_rebuilt() {
    survives(|tree| {
        fs::create_dir_all(tree).unwrap();
        fs::write(tree.join("db"), vec![0xa5; 100_000]).unwrap();
        fs::write(tree.join("conf"), "nonsense").unwrap();
    });
}

#[test]
fn a_file_in_place_of_the_index_is_replaced() {
    survives(|tree| {
        if tree.exists() {
            fs::remove_dir_all(tree).unwrap();
        }
        fs::write(tree, "a file").unwrap();
    });
}

#[test]
fn leftovers_of_an_index_snapshot_are_harmless() {
    survives(|tree| {
        fs::create_dir_all(tree).unwrap();
        fs::write(tree.join("snap.0000000000000001.generating"), "").unwrap();
        fs::write(tree.join("snap.0000000000000002"), "cut").unwrap();
    });
}

#[test]
fn a_damaged_index_is_rebuilt() {
    survives(|tree| {
        let db = tree.join("db");
        if let Ok(mut bytes) = fs::read(&db) {
            let middle = bytes.len() / 3;
            let end = (middle + 4096).min(bytes.len());
            bytes[middle..end].fill(0x5a);
            fs::write(db, bytes).unwrap();
        }
    });
}

#[test]
fn an_outdated_index_is_corrected() {
    survives(|tree| {
        let other = tree.with_extension("other");
        if tree.exists() {
            copy(tree, &other);
            fs::remove_dir_all(tree).unwrap();
        }
        // Entries with the same indices, but other contents.
        let index = SledIndexOpener::new(tree.to_owned()).open(false).unwrap();
        let entries: Vec<_> = (0..ENTRIES + 50).map(|n| (n, Bytes::from(format!("not entry {n}")))).collect();
        index.put(&entries).unwrap();
    });
}

#[test]
fn the_index_returns_what_was_stored() {
    let scratch = tempfile::tempdir().unwrap();
    let tree = SledIndexOpener::new(scratch.path().join("log.sled"));
    let bytes = |n: u64| Bytes::from(vec![u8::try_from(n % 251).unwrap(); usize::try_from(n * 7).unwrap() + 1]);
    let seen = |index: &dyn EntryIndex| {
        let mut seen = Vec::new();
        index
            .for_each(&mut |number, found| {
                assert_eq!(found, bytes(number));
                seen.push(number);
                ControlFlow::Continue(())
            })
            .unwrap();
        seen
    };
    let index = tree.open(false).unwrap();
    index.put(&(0..100).map(|n| (n, bytes(n))).collect::<Vec<_>>()).unwrap();
    index.retain_range(10, 90).unwrap();
    assert_eq!(seen(&*index), (10..90).collect::<Vec<_>>());
    assert_eq!((index.get(50).unwrap(), index.get(5).unwrap()), (Some(bytes(50)), None));
    drop(index);
    // The threads of sled, or a child that another test is starting, keep the file open for a moment.
    let is_unlocked = || {
        fs::File::open(scratch.path().join("log.sled/db")).is_ok_and(|db| db.try_lock().is_ok() && db.unlock().is_ok())
    };
    mgmt_testkit::wait::wait_until("sled has released its lock", is_unlocked);
    assert_eq!(seen(&*tree.open(false).unwrap()), (10..90).collect::<Vec<_>>());
    assert_eq!(seen(&*tree.open(true).unwrap()), Vec::<u64>::new());
}

/// How an index fails, and how often it was opened.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Bad {
    OpenFails,
    OpenPanics,
    OpenHangs,
    PutFails,
    PutPanics,
    GetPanics,
    GetIsWrong,
}

#[derive(Debug)]
struct Trouble(Bad, AtomicU32);

#[derive(Debug)]
struct Troubled(MemoryIndex, Option<Bad>);

impl EntryIndexOpener for Trouble {
    fn open(&self, _: bool) -> io::Result<Arc<dyn EntryIndex>> {
        // Only the first index fails.
        let bad = (self.1.fetch_add(1, Ordering::Relaxed) == 0).then_some(self.0);
        match bad {
            Some(Bad::OpenFails) => Err(io::Error::other("cannot open the index")),
            Some(Bad::OpenPanics) => panic!("planted"),
            Some(Bad::OpenHangs) => loop {
                std::thread::park();
            },
            bad => Ok(Arc::new(Troubled(MemoryIndex::default(), bad))),
        }
    }
}

impl EntryIndex for Troubled {
    fn get(&self, index: u64) -> io::Result<Option<Bytes>> {
        match self.1 {
            Some(Bad::GetPanics) => panic!("planted"),
            Some(Bad::GetIsWrong) => Ok(Some(Bytes::from_static(b"wrong"))),
            _ => self.0.get(index),
        }
    }
    fn put(&self, entries: &[(u64, Bytes)]) -> io::Result<()> {
        match self.1 {
            Some(Bad::PutFails) if !entries.is_empty() => Err(io::Error::other("cannot write the index")),
            Some(Bad::PutPanics) if !entries.is_empty() => panic!("planted"),
            _ => self.0.put(entries),
        }
    }
    fn retain_range(&self, first: u64, end: u64) -> io::Result<()> {
        self.0.retain_range(first, end)
    }
    fn for_each(&self, see: &mut dyn FnMut(u64, Bytes) -> ControlFlow<()>) -> io::Result<()> {
        self.0.for_each(see)
    }
}

#[test]
fn an_index_that_fails_panics_or_lies_is_rebuilt() {
    for bad in [Bad::OpenFails, Bad::OpenPanics, Bad::PutFails, Bad::PutPanics, Bad::GetPanics, Bad::GetIsWrong] {
        run(1, async {
            let disk = disk(1);
            let log = LogStore::<SimulatedPlatform>::create(disk.clone(), ME, small(Arc::new(MemoryIndexOpener)))
                .await
                .unwrap();
            let expected = fill(&log, 0).await;
            log.stop().await.unwrap();
            let trouble = Arc::new(Trouble(bad, AtomicU32::new(0)));
            let log = LogStore::<SimulatedPlatform>::open(disk, ME, small(Arc::clone(&trouble) as _)).await.unwrap();
            for _ in 0..4 {
                assert_eq!(commands(&log).await, expected, "{bad:?}");
                idle().await;
            }
            // The index task must run once to notice that the index was wrong.
            append(&log, vec![entry(1, ENTRIES, "")]).await.unwrap();
            idle().await;
            assert_eq!(trouble.1.load(Ordering::Relaxed), 2, "{bad:?}: the index is rebuilt once");
        });
    }
}

/// Opens the same index each time, which the test can read too.
#[derive(Debug)]
struct VisibleIndex(Arc<MemoryIndex>);

impl EntryIndexOpener for VisibleIndex {
    fn open(&self, _: bool) -> io::Result<Arc<dyn EntryIndex>> {
        Ok(self.0.clone())
    }
}

#[test]
fn the_index_waits_for_the_end_of_a_burst() {
    run(1, async {
        let index = Arc::new(MemoryIndex::default());
        let options = small(Arc::new(VisibleIndex(index.clone())));
        let log = LogStore::<SimulatedPlatform>::create(disk(1), ME, options).await.unwrap();
        let write = async |first: u64| append(&log, (first..first + 512).map(|n| entry(1, n, "x")).collect()).await;
        idle().await;
        for round in 0..4 {
            write(round * 512).await.unwrap();
            SimRuntime::sleep(Duration::from_millis(100)).await;
        }
        assert!(index.get(511).unwrap().is_some() && index.get(512).unwrap().is_none());
        assert_eq!(commands(&log).await.len(), 2048);
        idle().await;
        write(2048).await.unwrap();
        idle().await;
        assert!((0..2560).all(|number| index.get(number).unwrap().is_some()));
    });
}

#[test]
fn the_index_has_only_the_newest_small_entries() {
    run(1, async {
        let index = Arc::new(MemoryIndex::default());
        let options = small(Arc::new(VisibleIndex(index.clone())));
        let log = LogStore::<SimulatedPlatform>::create(disk(1), ME, options).await.unwrap();
        let (end, is_large) = (INDEX_ENTRIES_MAX + 1024, |number| number % 100 == 7);
        for first in (0..end).step_by(512) {
            idle().await;
            let one = |number| entry(1, number, vec![b'x'; if is_large(number) { 2_000 } else { 1 }]);
            append(&log, (first..first + 512).map(one).collect()).await.unwrap();
        }
        idle().await;
        assert!((0..end).all(|number| index.get(number).unwrap().is_some() == (number >= 1024 && !is_large(number))));
        assert_eq!(commands(&log).await.len() as u64, end);
    });
}

#[test]
fn a_hanging_index_delays_no_write() {
    let scratch = tempfile::tempdir().unwrap();
    TokioRuntime::new(2).block_on(async {
        let hanging = Arc::new(Trouble(Bad::OpenHangs, AtomicU32::new(0)));
        let disk = FsDisk::open(scratch.path()).unwrap();
        let log = LogStore::<RealDiskPlatform>::create(disk, ME, small(hanging)).await.unwrap();
        let expected = fill(&log, 0).await;
        assert_eq!(commands(&log).await, expected);
        log.stop().await.unwrap();
    });
}

#[test]
fn disk_use_is_bounded_under_endless_overwriting() {
    run(1, async {
        let disk = disk(1);
        let mut log =
            LogStore::<SimulatedPlatform>::create(disk.clone(), ME, small(Arc::new(MemoryIndexOpener))).await.unwrap();
        let mut most = 0;
        for index in 0..20_000 {
            append(&log, vec![entry(1, index, vec![b'x'; 300])]).await.unwrap();
            if index % 100 == 99 {
                log.purge(log_id(1, index - 50)).await.unwrap();
            }
            most = most.max(mgmt_consensus::disk::Disk::list(&disk, "journal").unwrap().len());
        }
        // 150 entries of 330 bytes need two or three segments; the rest are spare ones.
        assert!(most <= 6, "{most} segments of 32 KiB for 6 MB written");
    });
}
