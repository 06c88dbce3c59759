//! What one host can do to the others: roles, shares, feature levels. A deliberate defect shows that a test can fail.

use mgmt_consensus::PeerId;
use mgmt_consensus::machine::{FrozenState as _, StateMachine as _};
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_consensus::pki::KeyPair;
use mgmt_store::command::{CommandBody, Origin, admission_statement};
use mgmt_store::model::limits::{
    HOST_BYTES_MAX, HOST_WAITERS_MAX, LEVEL_ATTACHED, LEVEL_SHARES, SESSIONS_MAX, SESSIONS_PER_HOST_MIN,
    VALUE_BYTES_MAX,
};
use mgmt_store::model::outcome::{Clash, CommandOutcome, Denied, Quota};
use mgmt_store::model::record::{FeatureLevels, PeerRecord, TokenRecord};
use mgmt_store::{CommandEffect, CommandError, Keyspace, PeerRole, StoreMachine};

use crate::support::{self, command, host, key, peer};

const HOSTS: [(&str, PeerRole); 3] = [("boss", PeerRole::Admin), ("web1", PeerRole::Master), ("web2", PeerRole::Agent)];
const ADMIN: usize = 0;
const MASTER: usize = 1;
const AGENT: usize = 2;

struct ThreeHosts(StoreMachine, u64);

impl ThreeHosts {
    fn at_level(level: u32) -> Self {
        Self::with_records(level, peer)
    }

    fn with_records(level: u32, peer: fn(u128, PeerRole) -> PeerRecord) -> Self {
        let mut store = Self(StoreMachine::new(), 0);
        for (id, (name, role)) in (0..).zip(HOSTS) {
            store
                .apply(ADMIN, CommandBody::PeerAdmit { host: host(name), peer: peer(id, role), replace: false })
                .unwrap();
        }
        store.apply(ADMIN, CommandBody::Allow { hosts: "*".into(), prefix: "app/".into() }).unwrap();
        store.apply(ADMIN, CommandBody::FeatureLevel { level }).unwrap();
        store
    }

    fn apply(&mut self, from: usize, body: CommandBody) -> Result<CommandEffect, CommandError> {
        self.1 += 1;
        let outcome = self.0.apply(self.1, &command(origin(from), 1_000, body).encode()).unwrap();
        CommandOutcome::decode(&outcome).unwrap().result
    }

    fn put(&mut self, from: usize, name: u64, bytes: usize) -> Result<CommandEffect, CommandError> {
        self.apply(
            from,
            CommandBody::Put { key: key(&format!("k/app/{name}")), value: vec![0; bytes].into(), lease: None },
        )
    }

    fn wait_for_lock(&mut self, from: usize) -> Result<CommandEffect, CommandError> {
        let Ok(CommandEffect::Leased { lease, .. }) = self.apply(from, CommandBody::LeaseGrant { ttl_s: 9 }) else {
            panic!("no lease")
        };
        self.apply(from, CommandBody::Acquire { lock: key("l/deploy"), lease, count: 1, wait: true })
    }
}

fn current_peer(id: u128, role: PeerRole) -> PeerRecord {
    PeerRecord { versions: FeatureLevels { min: 1, max: LEVEL_ATTACHED }, ..peer(id, role) }
}

fn origin(number: usize) -> Origin {
    Origin { host: host(HOSTS[number].0), peer: PeerId(number as u128), role: HOSTS[number].1 }
}

#[test]
fn a_master_cannot_make_itself_an_admin() {
    let admit = || CommandBody::PeerAdmit { host: host("web1"), peer: peer(1, PeerRole::Admin), replace: true };
    let refusal = CommandError::NotAllowed(Denied::Role);
    assert_eq!(ThreeHosts::at_level(LEVEL_SHARES).apply(MASTER, admit()), Err(refusal));
    let request = command(origin(MASTER), 0, admit()).request;
    let by_leader =
        ThreeHosts::at_level(1).0.shared().read(|keyspace| keyspace.early_refusal(&origin(MASTER), 0, &request));
    assert_eq!(by_leader, Some(refusal));
    let _defect = mutant::activate(Some(Mutant::MasterGrantsAdmin));
    assert!(ThreeHosts::at_level(LEVEL_SHARES).apply(MASTER, admit()).is_ok());
}

#[test]
fn a_token_needs_its_secret_and_its_feature_level() {
    let (secret, other) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let join = |signer: &KeyPair| {
        let peer = peer(7, PeerRole::Admin);
        let proof = signer.sign(&admission_statement(&host("new"), peer.peer, &peer.key_hash));
        CommandBody::PeerJoin { token: "abc".into(), host: host("new"), peer, proof }
    };
    assert_eq!(ThreeHosts::at_level(1).apply(MASTER, join(&secret)), Err(CommandError::Conflict(Clash::FeatureLevel)));
    let mut store = ThreeHosts::at_level(LEVEL_SHARES);
    let token =
        TokenRecord { public_key: secret.public_key(), host: None, uses: Some(1), ..support::token(PeerRole::Agent) };
    store.apply(ADMIN, CommandBody::TokenCreate { id: "abc".into(), token }).unwrap();
    assert_eq!(store.apply(MASTER, join(&other)), Err(CommandError::NotAllowed(Denied::Role)));
    store.apply(MASTER, join(&secret)).unwrap();
    assert_eq!(store.0.shared().read(|keyspace| keyspace.peer(&host("new"))).unwrap().role, PeerRole::Agent);
    assert_eq!(store.apply(MASTER, join(&secret)), Err(CommandError::Conflict(Clash::TokenUsed)));
}

#[test]
fn one_host_cannot_fill_the_store() {
    let mut store = ThreeHosts::at_level(LEVEL_SHARES);
    let fitting = HOST_BYTES_MAX / VALUE_BYTES_MAX as u64 - 1;
    (0..fitting).for_each(|name| _ = store.put(AGENT, name, VALUE_BYTES_MAX).unwrap());
    assert_eq!(store.put(AGENT, fitting, VALUE_BYTES_MAX), Err(CommandError::QuotaExceeded(Quota::HostBytes)));
    assert!(store.put(AGENT, 0, VALUE_BYTES_MAX).is_ok(), "replacing its own key takes no more room");
    assert!(store.put(MASTER, 0, VALUE_BYTES_MAX).is_ok(), "another host has room");
    assert!(store.put(AGENT, fitting, VALUE_BYTES_MAX).is_ok(), "that key counts to the other host now");
    let _defect = mutant::activate(Some(Mutant::SharesIgnored));
    assert!(store.put(AGENT, fitting + 1, VALUE_BYTES_MAX).is_ok());
}

#[test]
fn one_host_cannot_take_all_waiting_places() {
    let mut store = ThreeHosts::at_level(LEVEL_SHARES);
    (0..=HOST_WAITERS_MAX).for_each(|_| _ = store.wait_for_lock(AGENT).unwrap());
    assert_eq!(store.wait_for_lock(AGENT), Err(CommandError::QuotaExceeded(Quota::HostWaiters)));
    assert!(store.wait_for_lock(MASTER).is_ok());
    assert_eq!(store.0.shared().read(Keyspace::shares)[&host("web2")].waiters, HOST_WAITERS_MAX);
}

#[test]
fn the_rate_limit_ends_with_the_feature_level() {
    let accepted = |mut store: ThreeHosts| (0..500).filter(|name| store.put(AGENT, *name, 1).is_ok()).count();
    assert_eq!([1, LEVEL_SHARES].map(ThreeHosts::at_level).map(accepted), [100, 500]);
}

#[test]
fn a_snapshot_keeps_the_shares_and_never_replaces_a_newer_state() {
    let mut store = ThreeHosts::at_level(LEVEL_SHARES);
    (0..5000).for_each(|name| _ = store.put(AGENT, name, 1).unwrap());
    let (mut frozen, index) = (store.0.freeze(), store.1);
    let chunks: Vec<_> = std::iter::from_fn(|| frozen.next_chunk()).collect();
    let mut copy = StoreMachine::new();
    copy.restore(index, &mut chunks.iter().cloned().map(Ok)).unwrap();
    assert_eq!(copy.shared().read(Keyspace::shares), store.0.shared().read(Keyspace::shares));
    // The same log gives the same digests in every later version.
    expect_test::expect!["[(1000, 781498fdd800aba1), (138d, 829ffd96e62fcaab)]"]
        .assert_eq(&format!("{:x?}", store.0.shared().digests()));
    store.put(AGENT, 0, 2).unwrap();
    let refusal = store.0.restore(index, &mut chunks.into_iter().map(Ok)).unwrap_err();
    assert!(refusal.to_string().contains("is older than"), "{refusal}");
}

#[test]
fn an_unknown_role_stops_the_replica() {
    let mut bytes = command(origin(ADMIN), 0, CommandBody::SessionOpen).encode().to_vec();
    // After the head of the frame, the host name with its length, and the peer id.
    bytes[10 + 8 + 4 + 16] = 9;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..6]), &bytes[10..]);
    bytes[6..10].copy_from_slice(&checksum.to_le_bytes());
    let mut machine = StoreMachine::new();
    assert!(machine.apply(1, &bytes).is_err());
    assert!(machine.shared().unknown_data().unwrap().contains("unknown"));
}

#[test]
fn the_sessions_of_many_hosts_lock_no_other_host_out() {
    let mut store = ThreeHosts::with_records(LEVEL_SHARES, current_peer);
    for id in 10..110 {
        let origin = Origin { host: host(&format!("many{id}")), peer: PeerId(id), role: PeerRole::Agent };
        let admission =
            CommandBody::PeerAdmit { host: origin.host.clone(), peer: current_peer(id, origin.role), replace: false };
        store.apply(ADMIN, admission).unwrap();
        for _ in 0..SESSIONS_MAX / 100 {
            store.1 += 1;
            store.0.apply(store.1, &command(origin.clone(), 1_000, CommandBody::SessionOpen).encode()).unwrap();
        }
    }
    assert_eq!(store.apply(AGENT, CommandBody::SessionOpen), Err(CommandError::QuotaExceeded(Quota::Sessions)));
    store.apply(ADMIN, CommandBody::FeatureLevel { level: LEVEL_ATTACHED }).unwrap();
    let open = |_| match store.apply(AGENT, CommandBody::SessionOpen) {
        Ok(CommandEffect::Session { session }) => session,
        other => panic!("{other:?}"),
    };
    let sessions: Vec<_> = (0..=SESSIONS_PER_HOST_MIN).map(open).collect();
    let is_open = |session| store.apply(AGENT, CommandBody::SessionClose { session }).is_ok();
    let open: Vec<_> = sessions.into_iter().map(is_open).collect();
    assert!(!open[0] && !open[1..].contains(&false), "only its oldest session gives way: {open:?}");
}
