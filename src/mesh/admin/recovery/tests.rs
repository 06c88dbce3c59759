//! The files of a member are replaced completely, at any point of interruption.

use std::assert_matches;
use std::collections::BTreeMap;

use mgmt_consensus::PeerId;
use mgmt_consensus::identity::{IdentityFile, load};
use mgmt_store::{Command, CommandBody, HostName, Key, Keyspace, Origin, PeerRole, StoreRequest};

use super::*;

/// Creates the state directory of a member. Its state is the result of these commands, at log index 5,000.
pub(crate) async fn member(state_dir: &Path, commands: Vec<CommandBody>) {
    let mut keyspace = Keyspace::default();
    let origin = Origin { host: HostName::parse("a").unwrap(), peer: PeerId(7), role: PeerRole::Admin };
    let mut events = Vec::new();
    let mut revision = 10;
    let mut apply = |body: CommandBody| {
        revision += 1;
        let command = Command { origin: origin.clone(), at_ms: 1_000, request: StoreRequest::unnumbered(body) };
        keyspace.apply(Revision(revision), command, &mut events).result.unwrap()
    };
    apply(admit("a", 7));
    for body in commands {
        apply(body);
    }
    let mesh_dir = MeshStateDir::open(state_dir).unwrap();
    MemberCredentials::create_for_bootstrap_host(&mesh_dir, ClusterId(1), PeerId(7), "a").unwrap();
    mesh_dir.save(StateFile::ListenAddress, "127.0.0.1:4711").unwrap();
    let identity = PeerIdentity {
        cluster: ClusterId(1),
        peer: PeerId(7),
        incarnation: Incarnation(3),
        raft: Some(5_000),
        host: "a".to_owned(),
    };
    let frozen = FrozenStore::new(&keyspace);
    let disk = FsDisk::open(state_dir).unwrap();
    recover::create_group::<NativePlatform>(disk, offline_log_options(state_dir), &identity, 4, 5_000, frozen)
        .await
        .unwrap();
}

pub(crate) fn admit(host: &str, peer: u128) -> CommandBody {
    let peer = mgmt_store::model::record::PeerRecord {
        peer: PeerId(peer),
        role: PeerRole::Admin,
        addresses: Vec::new(),
        zone: Vec::new(),
        versions: crate::members::versions::SUPPORTED_LEVELS,
        key_hash: [0; 32],
        admitted: Revision(0),
    };
    CommandBody::PeerAdmit { host: HostName::parse(host).unwrap(), peer, replace: false }
}

pub(crate) fn put(key: &str, value: &str) -> CommandBody {
    CommandBody::Put { key: Key::parse(key).unwrap(), value: value.as_bytes().into(), lease: None }
}

fn token() -> CommandBody {
    let token = mgmt_store::model::record::TokenRecord {
        public_key: [1; 32],
        role: PeerRole::Master,
        host: None,
        replace: false,
        expires_ms: 2_000_000,
        uses: None,
        used: 0,
    };
    CommandBody::TokenCreate { id: "t".into(), token }
}

fn identity(state_dir: &Path) -> PeerIdentity {
    match load(&FsDisk::open(state_dir).unwrap()).unwrap() {
        IdentityFile::Valid(identity) => identity,
        other => panic!("{other:?}"),
    }
}

async fn value(state_dir: &Path, key: &str) -> Option<String> {
    let existing = read_existing_state(state_dir).await.unwrap();
    let value = existing.machine.shared().read(|keyspace| keyspace.get(key).map(|entry| entry.value.to_vec()));
    value.map(|value| String::from_utf8(value).unwrap())
}

#[tokio::test]
async fn a_recovered_host_keeps_the_data_in_a_new_cluster() {
    let state_dir = tempfile::tempdir().unwrap();
    let state_dir = state_dir.path();
    member(state_dir, vec![put("k/x", "1"), admit("b", 8), token(), CommandBody::IdealSize { masters: 3 }]).await;
    let before = identity(state_dir);
    let recovered = recover(state_dir).await.unwrap();
    let after = identity(state_dir);
    assert_eq!(recovered.old_cluster, before.cluster);
    assert_eq!((recovered.new_cluster, recovered.first_revision), (after.cluster, after.raft.unwrap()));
    assert!(
        recovered.first_revision > 5_000 && recovered.last_index == 5_000 && after.incarnation != before.incarnation
    );
    assert_eq!((after.peer, recovered.hosts.as_slice()), (before.peer, ["b".to_owned()].as_slice()));
    let existing = read_existing_state(state_dir).await.unwrap();
    existing.machine.shared().read(|keyspace| {
        assert_eq!(keyspace.get("k/x").map(|entry| entry.mod_revision), Some(Revision(12)), "entries must not change");
        assert_eq!((keyspace.revision(), keyspace.ideal_size()), (Revision(recovered.first_revision), 3));
        assert!(keyspace.peers().next().is_none() && keyspace.tokens().next().is_none());
    });
    let mesh_dir = MeshStateDir::open(state_dir).unwrap();
    let credentials = MemberCredentials::load(&mesh_dir).unwrap().unwrap();
    assert_eq!(credentials.claims().unwrap().cluster, after.cluster);
    assert_eq!(mesh_dir.load(StateFile::ListenAddress).unwrap().as_deref(), Some("127.0.0.1:4711"));
    let old_credentials = MemberCredentials::load(&MeshStateDir::open(&recovered.old_files).unwrap()).unwrap().unwrap();
    assert_eq!(old_credentials.claims().unwrap().cluster, before.cluster, "the old files must remain");
    let text = recovered.to_string();
    assert!(text.contains("rejoin these hosts with a new token: b"), "{text}");
    // A second recovery uses another directory for the old files.
    let second = recover(state_dir).await.unwrap();
    assert!(second.first_revision > recovered.first_revision && second.old_files != recovered.old_files);
    assert_eq!(value(state_dir, "k/x").await.as_deref(), Some("1"));
}

/// All files below a directory, by name.
fn tree(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(current) = pending.pop() {
        for entry in fs::read_dir(&current).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                pending.push(path);
            } else {
                let name = path.strip_prefix(directory).unwrap().to_str().unwrap().to_owned();
                files.insert(name, fs::read(&path).unwrap());
            }
        }
    }
    files
}

fn copy(from: &Path, to: &Path) {
    for (name, bytes) in tree(from) {
        let path = to.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

/// Does the first steps of `finish_recovery`.
fn interrupted_after(state_dir: &Path, steps: usize) {
    let prepared = state_dir.join(PREPARED_DIR);
    let mut done = 0;
    let mut step = |action: &dyn Fn() -> io::Result<()>| {
        if done < steps {
            action().unwrap();
            done += 1;
        }
    };
    let old_files = state_dir.join("before-recovery-1");
    step(&|| fs::write(prepared.join(".aside.new"), "before-recovery-1"));
    step(&|| fs::rename(prepared.join(".aside.new"), prepared.join("aside")));
    step(&|| fs::create_dir(&old_files));
    for name in MEMBER_FILES.into_iter().filter(|name| *name != ATTACHED_FOLDER) {
        step(&|| fs::rename(state_dir.join(name), old_files.join(name)));
        step(&|| fs::rename(prepared.join(name), state_dir.join(name)));
    }
}

#[tokio::test]
async fn an_interrupted_recovery_changes_nothing_or_is_completed() {
    let original = tempfile::tempdir().unwrap();
    member(original.path(), vec![put("k/x", "1")]).await;
    let before = identity(original.path());
    // The state after a recovery of the same directory; its files are then put back into the prepared directory.
    let recovered = tempfile::tempdir().unwrap();
    copy(original.path(), recovered.path());
    recover(recovered.path()).await.unwrap();
    for steps in 0..=11 {
        let state_dir = tempfile::tempdir().unwrap();
        let state_dir = state_dir.path();
        copy(original.path(), state_dir);
        fs::create_dir(state_dir.join(PREPARED_DIR)).unwrap();
        for name in MEMBER_FILES.into_iter().filter(|name| *name != ATTACHED_FOLDER) {
            let (from, to) = (recovered.path().join(name), state_dir.join(PREPARED_DIR).join(name));
            if from.is_dir() { copy(&from, &to) } else { fs::copy(&from, &to).map(drop).unwrap() }
        }
        interrupted_after(state_dir, steps);
        let old_files = finish_recovery(state_dir).unwrap().unwrap();
        assert_eq!(identity(state_dir), identity(recovered.path()), "after {steps} steps");
        assert_eq!(identity(&old_files), before);
        assert!(!state_dir.join(PREPARED_DIR).exists() && finish_recovery(state_dir).unwrap().is_none());
        assert_eq!(value(state_dir, "k/x").await.as_deref(), Some("1"));
    }
    // Files that were not renamed yet are ignored.
    let state_dir = tempfile::tempdir().unwrap();
    copy(original.path(), state_dir.path());
    copy(recovered.path(), &state_dir.path().join(PREPARING_DIR));
    assert!(finish_recovery(state_dir.path()).unwrap().is_none());
    assert_eq!(identity(state_dir.path()), before);
    recover(state_dir.path()).await.unwrap();
}

#[tokio::test]
async fn an_archived_log_is_reopened_only_if_it_is_intact() {
    let scratch = tempfile::tempdir().unwrap();
    let state_dir = scratch.path();
    member(state_dir, vec![put("k/x", "1")]).await;
    let before = identity(state_dir);
    assert_eq!(reopen_archived_log(state_dir).await.unwrap(), None);
    let disk = FsDisk::open(state_dir).unwrap();
    mgmt_consensus::replica::archive::archive_old_state::<NativePlatform>(&disk, true).await.unwrap();
    let archive = state_dir.join("damaged-1");
    let mut files = fs::read_dir(&archive).unwrap().map(|entry| entry.unwrap().path());
    let snapshot = files.find(|path| path.extension().is_some()).unwrap();
    let intact = fs::read(&snapshot).unwrap();

    fs::write(&snapshot, &intact[..intact.len() - 1]).unwrap();
    assert_matches!(reopen_archived_log(state_dir).await, Err(RecoveryError::UnusableArchives(_)));

    fs::write(&snapshot, intact).unwrap();
    assert_eq!(reopen_archived_log(state_dir).await.unwrap(), Some(archive));
    assert_eq!((identity(state_dir), value(state_dir, "k/x").await.as_deref()), (before, Some("1")));
    assert_eq!(reopen_archived_log(state_dir).await.unwrap(), None);
}
