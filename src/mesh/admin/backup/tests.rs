//! Backups are saved, restored and checked for damage.

use std::assert_matches;
use std::fs;
use std::sync::Arc;

use mgmt_consensus::StateMachine as _;
use mgmt_store::{CommandBody, StoreMachine};

use super::*;
use crate::admin::recovery;
use crate::admin::recovery::tests::{admit, member, put};

/// A store with this number of keys of a thousand bytes, and its state machine.
fn filled(keys: u64) -> (StoreMachine, Arc<StoreHandle>) {
    use mgmt_store::{Command, HostName, Origin, PeerRole, StoreRequest};
    let mut machine = StoreMachine::new();
    let origin = Origin { host: HostName::parse("a").unwrap(), peer: mgmt_consensus::PeerId(7), role: PeerRole::Admin };
    let mut index = 0;
    let mut apply = |body: CommandBody| {
        index += 1;
        let command = Command { origin: origin.clone(), at_ms: 1_000, request: StoreRequest::unnumbered(body) };
        machine.apply(index, &command.encode()).unwrap();
        machine.batch_applied(index);
    };
    apply(admit("a", 7));
    for key in 0..keys {
        apply(put(&format!("k/{key:08}"), &"v".repeat(1_000)));
    }
    let store = machine.shared();
    (machine, store)
}

#[tokio::test]
async fn a_backup_is_restored_and_revisions_continue_above_it() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("mesh.backup");
    let (_machine, store) = filled(1_000);
    let saved = save(&store, "c", "a", 99, &file).unwrap();
    assert_eq!((saved.revision, saved.keys, saved.exports), (1_001, 1_000, 0));
    assert_eq!(inspect(&file).unwrap(), saved);
    let state = tempfile::tempdir().unwrap();
    member(state.path(), Vec::new()).await;
    let restored = restore(state.path(), &file).await.unwrap();
    assert_eq!(restored.header, saved);
    assert!(restored.first_revision > saved.revision && restored.first_revision > 5_000);
    let existing = recovery::read_existing_state(state.path()).await.unwrap();
    assert_eq!(existing.identity.cluster, mgmt_consensus::ClusterId(1), "the cluster must stay the same");
    existing.machine.shared().read(|keyspace| {
        assert_eq!(StateCounts::from_state(keyspace).keys, 1_000);
        assert_eq!(keyspace.revision().0, restored.first_revision);
        assert!(keyspace.peers().next().is_none(), "the host adds itself at the next start");
    });
    // The mesh is not empty any more.
    let result = restore(state.path(), &file).await;
    assert_matches!(result, Err(BackupError::NotEmpty { keys: 1_000, .. }));
}

#[tokio::test]
async fn a_mesh_with_other_members_accepts_no_backup() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("mesh.backup");
    save(&filled(1).1, "c", "a", 99, &file).unwrap();
    let state = tempfile::tempdir().unwrap();
    member(state.path(), vec![admit("b", 8)]).await;
    let result = restore(state.path(), &file).await;
    assert_matches!(&result, Err(BackupError::NotAlone(host)) if host == "b");
}

#[test]
fn every_damaged_byte_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("mesh.backup");
    save(&filled(1).1, "c", "a", 99, &file).unwrap();
    let backup = fs::read(&file).unwrap();
    let newer = String::from_utf8_lossy(&backup).replacen("\"version\":1", "\"version\":2", 1).into_bytes();
    fs::write(&file, newer).unwrap();
    assert_matches!(inspect(&file), Err(BackupError::Newer { version: 2, .. }));
    let is_rejected = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        matches!(inspect(&file), Err(BackupError::Damaged { .. } | BackupError::Newer { .. }))
    };
    for at in (0..backup.len()).filter(|at| *at < 300 || at % 9 == 0) {
        let mut flipped = backup.clone();
        flipped[at] ^= 1;
        assert!(is_rejected(&flipped), "byte {at}");
    }
    for length in (0..backup.len()).step_by(7) {
        assert!(is_rejected(&backup[..length]), "cut at {length}");
    }
    assert!(is_rejected(&[backup.as_slice(), b"x"].concat()));
    assert!(!is_rejected(&backup));
}
