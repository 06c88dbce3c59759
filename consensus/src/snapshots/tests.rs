//! Snapshots that are truncated, changed, incomplete, or received in pieces.

use std::future::Future;

use openraft::AsyncRuntime;
use openraft::vote::RaftLeaderId as _;

use super::*;
use crate::disk::simulated::SimulatedDisk;
use crate::identity::{Incarnation, PeerId};
use crate::testing::SimRuntime;
use crate::testing::SimulatedPlatform;
use crate::types::{CommittedLeaderId, Membership, RaftMember, StoredMembership};

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(3, 1), index)
}

fn meta(index: u64) -> SnapshotMeta {
    let member = RaftMember { peer: PeerId(7), incarnation: Incarnation(8), host: "a".to_owned() };
    let membership = Membership::new(vec![[1].into()], std::collections::BTreeMap::from([(1, member)])).unwrap();
    SnapshotMeta {
        last_log_id: Some(log_id(index)),
        last_membership: StoredMembership::new(Some(log_id(1)), membership),
    }
}

struct Pieces(Vec<Bytes>);

impl FrozenState for Pieces {
    fn next_chunk(&mut self) -> Option<Bytes> {
        if self.0.is_empty() { None } else { Some(self.0.remove(0)) }
    }
}

fn pieces() -> Vec<Bytes> {
    vec![Bytes::from_static(b"one"), Bytes::from(vec![2; 700]), Bytes::from_static(b"three")]
}

fn run<T>(test: impl Future<Output = T>) -> T {
    SimRuntime::with_seed(1).block_on(test)
}

fn disk() -> SimulatedDisk<SimRuntime> {
    SimulatedDisk::new(1, 1 << 24)
}

async fn written(disk: &SimulatedDisk<SimRuntime>, index: u64) -> SnapshotFile<SimulatedDisk<SimRuntime>> {
    SnapshotStore::<SimulatedPlatform>::new(disk.clone()).write(meta(index), Pieces(pieces())).await.unwrap()
}

fn newest(disk: &SimulatedDisk<SimRuntime>, purged: Option<u64>) -> Result<Option<u64>, String> {
    let purged = purged.map(log_id);
    let newest = SnapshotStore::<SimulatedPlatform>::new(disk.clone())
        .newest(purged.as_ref())
        .map_err(|error| error.to_string())?;
    Ok(newest.map(|snapshot| {
        let read: Vec<_> = snapshot.chunks().collect::<Result<_, _>>().unwrap();
        assert_eq!(read, pieces());
        snapshot.meta().last_log_id.unwrap().index
    }))
}

fn snapshot_path(name: &str) -> String {
    format!("{FOLDER}/{name}")
}

#[test]
fn a_written_snapshot_survives_a_crash() {
    run(async {
        let disk = disk();
        written(&disk, 10).await;
        disk.crash();
        assert_eq!(newest(&disk.reopen(), Some(10)), Ok(Some(10)));
    });
}

#[test]
fn two_snapshots_are_kept() {
    run(async {
        let disk = disk();
        for index in [9, 10, 100, 1000] {
            written(&disk, index).await;
        }
        let names = disk.list(FOLDER).unwrap();
        assert_eq!(names.len(), SNAPSHOTS_KEPT, "{names:?}");
        assert_eq!(newest(&disk, Some(100)), Ok(Some(1000)));
    });
}

#[test]
fn unfinished_snapshots_are_removed() {
    run(async {
        let disk = disk();
        disk.create(&snapshot_path("new.part"), 100).unwrap();
        disk.create(&snapshot_path("incoming.part"), 100).unwrap();
        assert_eq!(newest(&disk, None), Ok(None));
        assert_eq!(disk.list(FOLDER).unwrap(), Vec::<String>::new());
    });
}

#[test]
fn any_changed_byte_is_detected() {
    run(async {
        let disk = disk();
        let snapshot = written(&disk, 10).await;
        let file = snapshot_path(&snapshot.name);
        for offset in 0..snapshot.bytes() {
            for bit in 0..8 {
                assert!(disk.flip_bit(&file, offset, bit));
                assert!(newest(&disk, Some(10)).is_err(), "bit {bit} of byte {offset} is wrong");
                assert!(disk.flip_bit(&file, offset, bit));
            }
        }
        assert_eq!(newest(&disk, Some(10)), Ok(Some(10)));
        for bytes in (0..snapshot.bytes()).rev() {
            assert!(disk.resize(&file, bytes));
            assert!(newest(&disk, Some(10)).is_err(), "cut to {bytes} bytes");
        }
    });
}

#[test]
fn a_damaged_snapshot_is_skipped_if_the_log_reaches_back() {
    run(async {
        let disk = disk();
        written(&disk, 10).await;
        let newer = written(&disk, 20).await;
        disk.flip_bit(&snapshot_path(&newer.name), 100, 3);
        assert_eq!(newest(&disk, Some(5)), Ok(Some(10)));
        let error = newest(&disk, Some(15)).unwrap_err();
        assert!(error.contains("no usable snapshot reaches log index 15"), "{error}");
        assert!(error.contains("is older") && error.contains("damaged"), "{error}");
    });
}

/// Receives the rest of `sent` in pieces of this size. Before each piece, one with a wrong offset is sent.
fn receive(
    incoming: &mut IncomingSnapshot<SimulatedPlatform>,
    sent: &SnapshotFile<SimulatedDisk<SimRuntime>>,
    size: usize,
) {
    while incoming.received() < sent.bytes() {
        let offset = incoming.received();
        let piece = sent.read_piece(offset, size).unwrap();
        incoming.write_piece(offset + 1, &piece).unwrap();
        assert_eq!(incoming.received(), offset, "a piece after a gap is ignored");
        incoming.write_piece(offset, &piece).unwrap();
    }
}

#[test]
fn a_received_snapshot_is_complete_and_survives_a_crash() {
    run(async {
        let (from, to) = (disk(), disk());
        let sent = written(&from, 10).await;
        for size in [1, 7, 300, 1 << 20] {
            let snapshots = SnapshotStore::<SimulatedPlatform>::new(to.clone());
            let mut incoming = IncomingSnapshot::begin(&snapshots, meta(10), sent.bytes(), sent.bytes()).unwrap();
            assert!(
                incoming.matches_offer(&meta(10), sent.bytes()) && !incoming.matches_offer(&meta(11), sent.bytes())
            );
            receive(&mut incoming, &sent, size);
            let came = incoming.finish().await.unwrap();
            assert_eq!(came.meta(), sent.meta());
        }
        to.crash();
        assert_eq!(newest(&to.reopen(), Some(10)), Ok(Some(10)));
    });
}

#[test]
fn a_wrong_snapshot_is_refused_and_leaves_nothing() {
    run(async {
        let (from, to) = (disk(), disk());
        let sent = written(&from, 10).await;
        let snapshots = SnapshotStore::<SimulatedPlatform>::new(to.clone());
        let mut incoming = IncomingSnapshot::begin(&snapshots, meta(11), sent.bytes(), 1 << 20).unwrap();
        receive(&mut incoming, &sent, 64);
        let error = incoming.finish().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert_eq!(to.list(FOLDER).unwrap(), Vec::<String>::new());
        let too_large = IncomingSnapshot::begin(&snapshots, meta(11), 1001, 1000).err().unwrap();
        assert_eq!(too_large.kind(), io::ErrorKind::FileTooLarge);
    });
}

/// These bytes are on the disks of users. They must stay readable.
#[test]
fn format_1_has_its_golden_bytes() {
    SimRuntime::with_seed(1).block_on(async {
        let store = SnapshotStore::<SimulatedPlatform>::new(SimulatedDisk::new(1, 1 << 20));
        let file = store.write(meta(5), Pieces(vec!["one".into(), "two".into()])).await.unwrap();
        let hex = file.read_piece(0, 4096).unwrap().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>();
        expect_test::expect_file!["../../testdata/snapshot-v1.hex"].assert_eq(&(hex.concat() + "\n"));
    });
}
