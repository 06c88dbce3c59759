//! The store against a simple model. The input selects a sequence of commands of all kinds, and the results are
//! compared with a plain map, with a second replica, and with the reported events.

use std::collections::BTreeMap;
use std::sync::Arc;

use mgmt_consensus::{PeerId, StateMachine};
use mgmt_store::command::{Compare, ExportChange, Prefix, Relation, Test, Txn, TxnOp};
use mgmt_store::model::limits::{TXN_OPS_MAX, VALUE_BYTES_MAX};
use mgmt_store::model::record::{FeatureLevels, PeerRecord, TokenRecord};
use mgmt_store::{
    Command, CommandBody, CommandEffect, CommandOutcome, HostName, IdempotencyKey, Key, KeyChange, KeyEntry, KeyEvent,
    Keyspace, LeaseId, Origin, PeerRole, Revision, StoreMachine, StoreRequest, ValueBytes,
};

use super::store::{restore_chunks, snapshot_chunks};

/// The most commands of one input: enough to reach interesting states, few enough to be fast.
const COMMANDS_MAX: u64 = 256;

const HOSTS: &[&str] = &["boss", "web1", "web2", "db"];
const KEYS: &[&str] = &[
    "k/a",
    "k/b",
    "k/a/b",
    "k/app/x",
    "m/n/web1",
    "m/n/web2",
    "l/x",
    "l/y",
    "x/web1",
    "x/web1/file/a",
    "_/ideal",
    "_/peers/boss",
    "_/tokens/t1",
    "_/allow/web*/app/",
];
const PREFIXES: &[&str] = &["k/", "k/a", "k/app/", "m/", "m/n/", "x/", "l/", "_/"];
const NAMES: &[&str] = &["a", "b", "t1", "t2", "", "web*", "*", "app/", "a/b", "file", "\u{7}"];
const NUMBERS: &[u64] = &[0, 1, 2, 3, 5, 7, 60, 100, 1 << 20, u32::MAX as u64, u64::MAX - 1, u64::MAX];

/// Makes choices from the bytes of the input. After the last byte it always takes the first option.
struct InputChoices<'a>(&'a [u8]);

impl InputChoices<'_> {
    fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[usize::from(self.byte()) % all.len()].clone()
    }

    fn flag(&mut self) -> bool {
        self.byte() % 2 == 1
    }

    fn list<T>(&mut self, most: u8, one: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.byte() % (most + 1)).map(|_| one(self)).collect()
    }

    /// A recent revision, which may be the id of a lease or session, or one of [`NUMBERS`].
    fn number(&mut self, now: u64) -> u64 {
        match self.byte() {
            back @ 0..=199 => now.saturating_sub(u64::from(back % 40)),
            _ => self.pick(NUMBERS),
        }
    }

    fn small(&mut self) -> u32 {
        u32::try_from(self.pick(NUMBERS)).unwrap_or(u32::MAX)
    }

    fn text(&mut self) -> Arc<str> {
        self.pick(NAMES).into()
    }

    fn key(&mut self) -> Key {
        Key::parse(self.pick(KEYS)).expect("the keys here are keys")
    }

    fn prefix(&mut self) -> Prefix {
        Prefix::parse(self.pick(PREFIXES)).expect("the prefixes here are prefixes")
    }

    fn host(&mut self) -> HostName {
        HostName::parse(self.pick(HOSTS)).expect("the hosts here are hosts")
    }

    fn value(&mut self) -> ValueBytes {
        let length = match self.byte() {
            255 => VALUE_BYTES_MAX + usize::from(self.flag()),
            byte => usize::from(byte % 8),
        };
        vec![self.byte(); length].into()
    }

    fn lease(&mut self, now: u64) -> Option<LeaseId> {
        (self.byte() > 150).then(|| LeaseId(self.number(now).max(1)))
    }

    fn op(&mut self, now: u64) -> TxnOp {
        match self.byte() % 4 {
            0 | 1 => TxnOp::Put { key: self.key(), value: self.value(), lease: self.lease(now) },
            2 => TxnOp::Delete { key: self.key() },
            _ => TxnOp::DeletePrefix { prefix: self.prefix() },
        }
    }

    fn compare(&mut self, now: u64) -> Compare {
        let (key, by) = (self.key(), self.pick(Relation::ALL));
        let test = match self.byte() % 7 {
            0 => Test::Value(self.flag(), self.value()),
            1 => Test::Version(by, self.pick(NUMBERS)),
            2 => Test::Modify(by, Revision(self.number(now))),
            3 => Test::Create(by, Revision(self.number(now))),
            4 => Test::Lease(by, self.number(now)),
            5 => Test::Present(self.flag()),
            _ => return Compare::Empty(self.prefix()),
        };
        Compare::Key(key, test)
    }

    fn txn(&mut self, now: u64) -> Txn {
        let mut then = self.list(5, |choice| choice.op(now));
        if self.byte() == 255 {
            then = vec![TxnOp::Delete { key: self.key() }; TXN_OPS_MAX + usize::from(self.flag())];
        }
        Txn { compare: self.list(3, |choice| choice.compare(now)), then, otherwise: self.list(3, |c| c.op(now)) }
    }

    fn exports(&mut self) -> Vec<ExportChange> {
        self.list(4, |choice| {
            let (kind, name) = (choice.text(), choice.text());
            ExportChange { kind, name, value: choice.flag().then(|| choice.value()) }
        })
    }

    fn versions(&mut self) -> FeatureLevels {
        FeatureLevels { min: self.small(), max: self.small() }
    }

    fn body(&mut self, now: u64) -> CommandBody {
        match self.byte() % 32 {
            0 | 24 | 25 => CommandBody::Put { key: self.key(), value: self.value(), lease: self.lease(now) },
            1 => CommandBody::Delete { key: self.key() },
            2 => CommandBody::DeletePrefix { prefix: self.prefix() },
            3 | 26 | 27 => CommandBody::Txn(self.txn(now)),
            4 | 28 => CommandBody::LeaseGrant { ttl_s: self.small() },
            5 => CommandBody::LeaseRevoke { lease: LeaseId(self.number(now)) },
            6 => CommandBody::LeaseExpire { leases: self.list(4, |choice| LeaseId(choice.number(now))) },
            7 | 29 => {
                let (lock, lease) = (self.key(), LeaseId(self.number(now)));
                CommandBody::Acquire { lock, lease, count: self.small(), wait: self.flag() }
            }
            8 => CommandBody::Release { lock: self.key(), lease: LeaseId(self.number(now)) },
            9 | 30 => CommandBody::ExportStage { generation: self.pick(NUMBERS), changes: self.exports() },
            10 | 31 => {
                let (generation, base) = (self.pick(NUMBERS), Revision(self.number(now)));
                CommandBody::ExportPublish { generation, base, staged: self.small(), changes: self.exports() }
            }
            other => self.rare_body(other, now),
        }
    }

    fn rare_body(&mut self, which: u8, now: u64) -> CommandBody {
        match which {
            11 => CommandBody::ExportForget { host: self.host() },
            12 => {
                let peer = PeerRecord {
                    peer: PeerId(self.byte().into()),
                    role: self.pick(PeerRole::ALL),
                    addresses: self.list(17, |choice| choice.text()),
                    zone: self.list(9, |choice| choice.text()),
                    versions: self.versions(),
                    key_hash: [self.byte(); 32],
                    admitted: Revision(self.number(now)),
                };
                CommandBody::PeerAdmit { host: self.host(), peer, replace: self.flag() }
            }
            13 => CommandBody::PeerUpdate {
                host: self.host(),
                addresses: self.list(17, |choice| choice.text()),
                zone: self.list(9, |choice| choice.text()),
                versions: self.versions(),
                key_hash: [self.byte(); 32],
            },
            14 => CommandBody::PeerRemove { host: self.host() },
            15 => {
                let token = TokenRecord {
                    public_key: [self.byte(); 32],
                    role: self.pick(PeerRole::ALL),
                    host: self.flag().then(|| self.host()),
                    replace: self.flag(),
                    expires_ms: self.pick(NUMBERS),
                    uses: self.flag().then(|| self.small()),
                    used: self.small(),
                };
                CommandBody::TokenCreate { id: self.text(), token }
            }
            16 => CommandBody::TokenConsume { id: self.text(), host: self.host(), used: self.small() },
            17 => CommandBody::TokenRevoke { id: self.text() },
            18 => CommandBody::IdealSize { masters: self.byte() % 9 },
            19 => CommandBody::Allow { hosts: self.text(), prefix: self.text() },
            20 => CommandBody::Disallow { hosts: self.text(), prefix: self.text() },
            21 => CommandBody::FeatureLevel { level: self.small() },
            22 => CommandBody::SessionOpen,
            _ => CommandBody::SessionClose { session: self.number(now) },
        }
    }

    fn command(&mut self, now: u64, at_ms: u64) -> Command {
        let role = if self.byte() < 200 { PeerRole::Admin } else { self.pick(PeerRole::ALL) };
        let origin = Origin { host: self.host(), peer: PeerId((self.byte() % 4).into()), role };
        let ticket =
            (self.byte() > 200).then(|| IdempotencyKey { session: self.number(now), sequence: self.pick(NUMBERS) });
        Command { origin, at_ms, request: StoreRequest { idempotency_key: ticket, body: self.body(now) } }
    }
}

type Map = BTreeMap<Key, KeyEntry>;

/// Applies the events of one command to a map.
fn apply_events(map: &mut Map, index: u64, events: &[KeyEvent]) {
    for KeyEvent { revision, key, change, .. } in events {
        assert_eq!(revision.0, index, "an event has the revision of its command");
        match change {
            KeyChange::Put(entry) => {
                let before = map.insert(key.clone(), entry.clone());
                let (create, version) =
                    before.map_or((*revision, 1), |before| (before.create_revision, before.version + 1));
                assert_eq!(
                    (entry.create_revision, entry.mod_revision, entry.version),
                    (create, *revision, version),
                    "{key}"
                );
            }
            KeyChange::Delete => assert!(map.remove(key).is_some(), "an event deletes {key}, which does not exist"),
        }
    }
}

/// Applies operations to a map, and returns how many keys they delete.
fn apply_operations(map: &mut Map, revision: Revision, ops: &[TxnOp]) -> u32 {
    let mut deleted = 0;
    for op in ops {
        match op {
            TxnOp::Put { key, value, lease } => {
                let before = map.get(key).map_or((revision, 0), |before| (before.create_revision, before.version));
                let (create, version) = (before.0, before.1 + 1);
                let entry = KeyEntry {
                    value: value.clone(),
                    create_revision: create,
                    mod_revision: revision,
                    version,
                    lease: *lease,
                };
                map.insert(key.clone(), entry);
            }
            TxnOp::Delete { key } => deleted += u32::from(map.remove(key).is_some()),
            TxnOp::DeletePrefix { prefix } => {
                let there = map.len();
                map.retain(|key, _| !key.as_str().starts_with(prefix.as_str()));
                deleted += u32::try_from(there - map.len()).expect("there are few keys");
            }
        }
    }
    deleted
}

fn comparison_holds(map: &Map, compare: &Compare) -> bool {
    let (key, test) = match compare {
        Compare::Key(key, test) => (key, test),
        Compare::Empty(prefix) => return !map.keys().any(|key| key.as_str().starts_with(prefix.as_str())),
    };
    let entry = map.get(key);
    let (relation, there, given) = match test {
        Test::Value(is, value) => return (entry.map(|entry| &entry.value) == Some(value)) == *is,
        Test::Present(is) => return entry.is_some() == *is,
        Test::Version(relation, given) => (relation, entry.map(|entry| entry.version), *given),
        Test::Modify(relation, given) => (relation, entry.map(|entry| entry.mod_revision.0), given.0),
        Test::Create(relation, given) => (relation, entry.map(|entry| entry.create_revision.0), given.0),
        Test::Lease(relation, given) => (relation, entry.and_then(|e| e.lease.map(|lease| lease.0)), *given),
    };
    let order = there.unwrap_or(0).cmp(&given);
    match relation {
        Relation::Equal => order.is_eq(),
        Relation::NotEqual => order.is_ne(),
        Relation::Less => order.is_lt(),
        Relation::Greater => order.is_gt(),
    }
}

/// The result that a successful command must have, or `None` if the command does not write by key.
fn expected_result(map: &mut Map, revision: Revision, body: &CommandBody) -> Option<CommandEffect> {
    let op = match body.clone() {
        CommandBody::Put { key, value, lease } => TxnOp::Put { key, value, lease },
        CommandBody::Delete { key } => TxnOp::Delete { key },
        CommandBody::DeletePrefix { prefix } => TxnOp::DeletePrefix { prefix },
        CommandBody::Txn(txn) => {
            let held = txn.compare.iter().all(|compare| comparison_holds(map, compare));
            let deleted = apply_operations(map, revision, if held { &txn.then } else { &txn.otherwise });
            return Some(CommandEffect::Txn { held, deleted });
        }
        _ => return None,
    };
    let count = apply_operations(map, revision, std::slice::from_ref(&op));
    Some(match op {
        TxnOp::Put { key, .. } => CommandEffect::Put { version: map[&key].version },
        TxnOp::Delete { .. } | TxnOp::DeletePrefix { .. } => CommandEffect::Deleted { count },
    })
}

/// The store, a replica of it, and the map that follows from the events.
struct StoreAndModel {
    machine: StoreMachine,
    second_replica: Keyspace,
    from_events: Map,
}

impl StoreAndModel {
    fn apply(&mut self, index: u64, command: &Command) {
        let (bytes, mut events) = (command.encode(), Vec::new());
        let attested = Command::attest(&command.request.encode(), &command.origin, command.at_ms);
        assert_eq!(Command::decode(&bytes).is_ok(), attested.is_ok());
        if attested.is_err() {
            // No leader writes it into the log.
            return;
        }
        let outcome = self.machine.apply(index, &bytes).expect("this program knows its own commands");
        let same =
            self.second_replica.apply_bytes(index, &bytes, &mut events).expect("this program knows its own commands");
        assert_eq!(outcome, same, "replicas agree");
        let outcome = CommandOutcome::decode(&outcome).expect("it was made by this program");
        let before = self.from_events.clone();
        apply_events(&mut self.from_events, index, &events);
        let Ok(done) = outcome.result else {
            assert!(events.is_empty(), "a rejected command changes nothing");
            return;
        };
        // A repeated command only returns its stored outcome, because it has been applied before.
        if command.request.idempotency_key.is_none() {
            let mut map = before;
            if let Some(expected) = expected_result(&mut map, Revision(index), &command.request.body) {
                assert_eq!(done, expected, "{:?}", command.request.body);
                assert!(map == self.from_events, "{:?}", command.request.body);
            }
        }
    }

    fn check_agreement(&self) {
        self.machine.shared().read(|keyspace| {
            assert!(keyspace.prefix("").eq(&self.from_events), "the events describe every change");
            assert_eq!(keyspace.digest(), self.second_replica.digest());
            for (key, entry) in &self.from_events {
                assert_eq!(keyspace.get(key.as_str()), Some(entry));
            }
            for prefix in PREFIXES {
                let naive = self.from_events.iter().filter(|(key, _)| key.as_str().starts_with(prefix));
                assert!(keyspace.prefix(prefix).eq(naive), "{prefix}");
            }
        });
    }
}

/// Replicas agree, events describe every change, commands that write by key match a plain map, and a snapshot in
/// between changes nothing.
pub fn keyspace(bytes: &[u8]) {
    let mut choice = InputChoices(bytes);
    let mut world =
        StoreAndModel { machine: StoreMachine::new(), second_replica: Keyspace::default(), from_events: Map::new() };
    let (mut index, mut at_ms) = (0, 0_u64);
    while !choice.0.is_empty() && index < COMMANDS_MAX {
        index += 1;
        at_ms = match choice.byte() {
            255 => choice.pick(NUMBERS),
            250..255 => at_ms.saturating_add(100_000_000),
            byte => at_ms.saturating_add(u64::from(byte) * 20),
        };
        let command = choice.command(index, at_ms);
        world.apply(index, &command);
        if choice.byte() > 250 {
            world.check_agreement();
            let chunks = snapshot_chunks(&world.machine);
            world.machine = restore_chunks(&chunks).expect("a state can be restored from its own snapshot");
            assert_eq!(snapshot_chunks(&world.machine), chunks);
        }
    }
    world.check_agreement();
    let again =
        restore_chunks(&snapshot_chunks(&world.machine)).expect("a state can be restored from its own snapshot");
    let bytes = |machine: &StoreMachine| machine.shared().read(Keyspace::bytes);
    assert_eq!(bytes(&again), bytes(&world.machine), "a restore rebuilds the derived data");
}

/// Does nothing: this target generates its commands and decodes no input.
pub fn read_keyspace(_: &[u8]) -> Box<dyn FnOnce()> {
    Box::new(|| ())
}
