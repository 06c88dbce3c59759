//! Helpers for several tests: one sample of each command, and random commands.

#![allow(clippy::unwrap_used, dead_code, reason = "for tests, and not each of them needs all of it")]

use std::sync::Arc;

use mgmt_consensus::PeerId;
use mgmt_store::command::deploy_batch::{DeployBatch, ValueEdit};
use mgmt_store::command::range_txn::{
    EntryNumber, Operand, PutLease, RangeCompare, RangeOp, RangePut, RangeRead, RangeTxn, ReadDetail, SortBy,
};
use mgmt_store::command::{Compare, ExportChange, Prefix, Relation, Test, Txn, TxnOp};
use mgmt_store::model::limits::{LEVEL_SCALE, TXN_DEPTH_MAX};
use mgmt_store::model::range::KeyRange;
use mgmt_store::model::record::{FeatureLevels, PeerAbsence, PeerRecord, TokenRecord};
use mgmt_store::{
    Command, CommandBody, CommandEffect, CommandOutcome, HostName, IdempotencyKey, Key, LeaseId, Origin, PeerRole,
    Revision, StoreRequest, ValueBytes,
};

pub(crate) fn host(name: &str) -> HostName {
    name.parse().unwrap()
}

/// Takes a binary key as it is shown.
pub(crate) fn key(key: &str) -> Key {
    Key::binary_shown_as(key).unwrap_or_else(|| key.parse().unwrap())
}

pub(crate) fn prefix(prefix: &str) -> Prefix {
    Prefix::parse(prefix).unwrap()
}

pub(crate) fn range(start: &str, end: &str) -> KeyRange {
    KeyRange { start: start.as_bytes().into(), end: Some(end.as_bytes().into()) }
}

pub(crate) fn value(value: &str) -> ValueBytes {
    value.as_bytes().into()
}

pub(crate) fn peer(id: u128, role: PeerRole) -> PeerRecord {
    PeerRecord {
        peer: PeerId(id),
        role,
        addresses: vec!["10.0.0.1:7".into(), "[::1]:7".into()],
        zone: vec!["a".into(), "b".into()],
        versions: FeatureLevels { min: 1, max: 2 },
        key_hash: [7; 32],
        admitted: Revision::ZERO,
    }
}

pub(crate) fn token(role: PeerRole) -> TokenRecord {
    let host = Some(host("web1"));
    TokenRecord { public_key: [9; 32], role, host, replace: true, expires_ms: 5_000, uses: Some(3), used: 0 }
}

pub(crate) fn admin() -> Origin {
    Origin { host: host("boss"), peer: PeerId(1), role: PeerRole::Admin }
}

pub(crate) fn command(origin: Origin, at_ms: u64, body: CommandBody) -> Command {
    Command { origin, at_ms, request: StoreRequest::unnumbered(body) }
}

fn change(kind: &str, name: &str, content: Option<&str>) -> ExportChange {
    ExportChange { kind: kind.into(), name: name.into(), value: content.map(value) }
}

fn sample_deploy_batch() -> DeployBatch {
    let edit = |at, name| vec![(ValueEdit { at, removed: 2, inserted: value("new") }, vec![host(name), host("db")])];
    let (reports, permits) = (edit(3, "web1"), edit(4, "web2"));
    DeployBatch { site: "site".into(), read_at: Revision(5), rollout: Some(value("turn")), reports, permits }
}

/// A transaction with each kind of comparison, order and operation.
fn sample_range_txn() -> RangeTxn {
    let numbers = EntryNumber::ALL.iter().map(|which| Operand::Number(*which, -2));
    let operands = numbers.chain([Operand::Value(value("1"))]).zip(Relation::ALL.iter().copied().cycle());
    let reads = SortBy::ALL.iter().zip(ReadDetail::ALL.iter().cycle()).map(|(&sort_by, &detail)| {
        let (range, descends) = (range("a", "b"), sort_by == SortBy::Create);
        let at = (sort_by == SortBy::Key).then_some(Revision(3));
        RangeOp::Read(RangeRead { range, at, created: 4..=5, modified: 6..=7, sort_by, descends, limit: 8, detail })
    });
    let put = |value, lease, wants_previous| RangeOp::Put(RangePut { key: key("k/a"), value, lease, wants_previous });
    let delete = RangeOp::Delete { range: KeyRange { start: [0, 255].into(), end: None }, wants_previous: true };
    RangeTxn {
        compare: operands
            .map(|(operand, relation)| RangeCompare { range: range("c", "d"), relation, operand })
            .collect(),
        then: reads.chain([RangeOp::Txn(delete.into())]).collect(),
        otherwise: vec![
            put(Some(value("2")), PutLease::Without, true),
            put(None, PutLease::Kept, false),
            put(Some(value("")), PutLease::Shared(LeaseId(9)), false),
        ],
    }
}

fn sample_txn() -> Txn {
    let relation = |relation, number| Test::Version(relation, number);
    Txn {
        compare: vec![
            Compare::Key(key("k/a"), Test::Value(true, value("1"))),
            Compare::Key(key("k/b"), Test::Value(false, value("2"))),
            Compare::Key(key("k/c"), relation(Relation::Equal, 3)),
            Compare::Key(key("k/c"), relation(Relation::NotEqual, 4)),
            Compare::Key(key("k/d"), Test::Modify(Relation::Less, Revision(5))),
            Compare::Key(key("k/e"), Test::Create(Relation::Greater, Revision(6))),
            Compare::Key(key("k/f"), Test::Lease(Relation::Equal, 7)),
            Compare::Key(key("k/g"), Test::Present(false)),
            Compare::Empty(prefix("k/h/")),
        ],
        then: vec![TxnOp::Put { key: key("k/a"), value: value("3"), lease: Some(LeaseId(8)) }],
        otherwise: vec![TxnOp::Delete { key: key("k/a") }, TxnOp::DeletePrefix { prefix: prefix("k/b") }],
    }
}

/// One sample of each command, with a name.
pub(crate) fn bodies() -> Vec<(&'static str, CommandBody)> {
    let (addresses, zone): (Vec<Arc<str>>, Vec<Arc<str>>) = (vec!["10.0.0.2:7".into()], vec!["c".into()]);
    let versions = FeatureLevels { min: 1, max: 3 };
    let changes = vec![change("file", "/etc/motd", Some("hello")), change("exec", "run", None)];
    vec![
        ("put", CommandBody::Put { key: key("k/a"), value: value("1"), lease: Some(LeaseId(2)) }),
        ("put without a lease", CommandBody::Put { key: key("m/ns/web1"), value: value(""), lease: None }),
        ("delete", CommandBody::Delete { key: key("k/a") }),
        ("delete prefix", CommandBody::DeletePrefix { prefix: prefix("k/a/") }),
        ("txn", CommandBody::Txn(sample_txn())),
        ("lease grant", CommandBody::LeaseGrant { ttl_s: 10 }),
        ("lease revoke", CommandBody::LeaseRevoke { lease: LeaseId(3) }),
        ("lease expire", CommandBody::LeaseExpire { leases: vec![LeaseId(4), LeaseId(5)] }),
        ("acquire", CommandBody::Acquire { lock: key("l/deploy"), lease: LeaseId(6), count: 2, wait: true }),
        ("release", CommandBody::Release { lock: key("l/deploy"), lease: LeaseId(6) }),
        ("export stage", CommandBody::ExportStage { generation: 7, changes: changes.clone() }),
        ("export flip", CommandBody::ExportPublish { generation: 7, base: Revision(8), staged: 2, changes }),
        ("export forget", CommandBody::ExportForget { host: host("web1") }),
        ("peer admit", CommandBody::PeerAdmit { host: host("web1"), peer: peer(2, PeerRole::Agent), replace: true }),
        ("peer update", CommandBody::PeerUpdate { host: host("web1"), addresses, zone, versions, key_hash: [8; 32] }),
        ("peer remove", CommandBody::PeerRemove { host: host("web1") }),
        ("token create", CommandBody::TokenCreate { id: "abc".into(), token: token(PeerRole::Master) }),
        ("token consume", CommandBody::TokenConsume { id: "abc".into(), host: host("web1"), used: 1 }),
        ("token revoke", CommandBody::TokenRevoke { id: "abc".into() }),
        ("ideal size", CommandBody::IdealSize { masters: 3 }),
        ("allow", CommandBody::Allow { hosts: "web*".into(), prefix: "app/".into() }),
        ("disallow", CommandBody::Disallow { hosts: "web*".into(), prefix: "app/".into() }),
        ("feature level", CommandBody::FeatureLevel { level: 2 }),
        ("session open", CommandBody::SessionOpen),
        ("session close", CommandBody::SessionClose { session: 9 }),
        (
            "peer join",
            CommandBody::PeerJoin {
                token: "abc".into(),
                host: host("web1"),
                peer: peer(2, PeerRole::Agent),
                proof: [6; 64],
            },
        ),
        ("token grant", CommandBody::TokenGrant { id: "abc".into(), token: token(PeerRole::Admin) }),
        (
            "peer absent",
            CommandBody::PeerAbsent {
                host: host("web1"),
                absence: Some(PeerAbsence { since_ms: 7, is_planned: false, is_away: true }),
            },
        ),
        ("range txn", CommandBody::RangeTxn(sample_range_txn())),
        ("shared lease grant", CommandBody::SharedLeaseGrant { ttl_s: 10 }),
        ("small user txn", CommandBody::SmallUserTxn { prefixes: vec!["a".into()], txn: sample_range_txn() }),
        ("delete of a binary key", CommandBody::Delete { key: key(r"k/\x00\xff") }),
        ("deploy batch", CommandBody::DeployBatch(sample_deploy_batch())),
    ]
}

/// Three hosts, each with a lease and a session.
pub(crate) fn first_commands() -> Vec<(Origin, CommandBody)> {
    let origin = |name| Origin { host: host(name), peer: PeerId(peer_of(name)), role: PeerRole::Admin };
    let admit = |name, role| {
        let peer = PeerRecord { versions: FeatureLevels { min: 1, max: LEVEL_SCALE }, ..peer(peer_of(name), role) };
        (origin("boss"), CommandBody::PeerAdmit { host: host(name), peer, replace: false })
    };
    let mut found =
        vec![admit("boss", PeerRole::Admin), admit("web1", PeerRole::Admin), admit("web2", PeerRole::Agent)];
    for name in ["boss", "web1", "web2"] {
        found.extend([(origin(name), CommandBody::SessionOpen), (origin(name), CommandBody::LeaseGrant { ttl_s: 9 })]);
    }
    found
}

/// The same at the latest feature level, with a rule and shared leases.
pub(crate) fn first_commands_with_ranges() -> Vec<(Origin, CommandBody)> {
    let mut commands = first_commands();
    let (boss, grant) = (commands[0].0.clone(), CommandBody::SharedLeaseGrant { ttl_s: 9 });
    let allow = CommandBody::Allow { hosts: "web*".into(), prefix: "".into() };
    let bodies = [CommandBody::FeatureLevel { level: LEVEL_SCALE }, allow, grant.clone(), grant];
    commands.extend(bodies.map(|body| (boss.clone(), body)));
    commands
}

/// The peer that is usually registered for a host.
fn peer_of(host: &str) -> u128 {
    host.as_bytes()[3].into()
}

/// Random numbers that decide what happens. After the last one, all numbers are zero, so that cases shrink.
pub(crate) struct Dice {
    numbers: std::vec::IntoIter<u16>,
    /// Granted leases, which most commands use.
    pub(crate) leases: Vec<u64>,
    /// Sessions that were opened.
    pub(crate) sessions: Vec<u64>,
    /// Revision and generation of the sender's manifest.
    pub(crate) manifest: (u64, u64),
}

impl Dice {
    pub(crate) fn new(numbers: Vec<u16>) -> Self {
        Self { numbers: numbers.into_iter(), leases: Vec::new(), sessions: Vec::new(), manifest: (0, 0) }
    }

    pub(crate) fn left(&self) -> bool {
        self.numbers.len() > 0
    }

    /// A number below `sides`.
    pub(crate) fn roll(&mut self, sides: u16) -> u16 {
        self.numbers.next().unwrap_or(0) % sides
    }

    pub(crate) fn one<T: Clone>(&mut self, of: &[T]) -> T {
        of[usize::from(self.roll(u16::try_from(of.len()).unwrap()))].clone()
    }

    fn key(&mut self) -> Key {
        key(self.one(&["k/a", "k/a/1", "k/b", "k/b/c", "k/c", "m/ns/web1", "m/ns/web2", "l/lock", "_/ideal", "x/web1"]))
    }

    fn prefix(&mut self) -> Prefix {
        prefix(self.one(&["k/", "k/a", "k/b/", "m/", "m/ns/", "l/", "x/", "_/"]))
    }

    /// Records the new leases and sessions of an outcome.
    pub(crate) fn record(&mut self, outcome: &CommandOutcome) {
        match outcome.result {
            Ok(CommandEffect::Leased { lease, .. }) => self.leases.push(lease.0),
            Ok(CommandEffect::Session { session }) => self.sessions.push(session),
            _ => {}
        }
    }

    /// One of the last few ids, or any number.
    fn id(&mut self, of: fn(&Self) -> &Vec<u64>) -> u64 {
        let (back, any) = (usize::from(self.roll(5)), self.roll(24));
        let known = of(self).iter().rev().nth(back).copied();
        known.filter(|_| any > 0).unwrap_or_else(|| any.into())
    }

    fn lease(&mut self) -> LeaseId {
        LeaseId(self.id(|dice| &dice.leases))
    }

    fn op(&mut self) -> TxnOp {
        match self.roll(5) {
            0..3 => {
                let lease = (self.roll(3) == 0).then(|| self.lease());
                TxnOp::Put { key: self.key(), value: vec![b'v'; self.roll(9).into()].into(), lease }
            }
            3 => TxnOp::Delete { key: self.key() },
            _ => TxnOp::DeletePrefix { prefix: self.prefix() },
        }
    }

    fn ops(&mut self) -> Vec<TxnOp> {
        (0..self.roll(4)).map(|_| self.op()).collect()
    }

    fn compare(&mut self) -> Compare {
        let (relation, number) = (self.one(Relation::ALL), u64::from(self.roll(9)));
        let test = match self.roll(7) {
            0 => Test::Value(self.roll(2) == 0, vec![b'v'; self.roll(9).into()].into()),
            1 => Test::Version(relation, number),
            2 => Test::Modify(relation, Revision(number)),
            3 => Test::Create(relation, Revision(number)),
            4 => Test::Lease(relation, number),
            5 => Test::Present(self.roll(2) == 0),
            _ => return Compare::Empty(self.prefix()),
        };
        Compare::Key(self.key(), test)
    }

    fn range(&mut self) -> KeyRange {
        let end = self.one(&[None, Some("a\0"), Some("b"), Some("b0")]).map(|end| end.as_bytes().into());
        KeyRange { start: self.one(&["", "a", "a/", "b/"]).as_bytes().into(), end }
    }

    fn range_op(&mut self, depth: usize) -> RangeOp {
        let wants_previous = self.roll(2) == 0;
        match self.roll(8) {
            0..4 => {
                let key = key(self.one(&["k/a", "k/a/1", "k/b", "k/b/c", "k/c", r"k/a\xff"]));
                let value = (self.roll(8) > 0).then(|| vec![b'v'; self.roll(9).into()].into());
                let lease = match self.roll(8) {
                    0 => PutLease::Kept,
                    1 | 2 => PutLease::Shared(self.lease()),
                    _ => PutLease::Without,
                };
                RangeOp::Put(RangePut { key, value, lease, wants_previous })
            }
            4 => RangeOp::Delete { range: self.range(), wants_previous },
            5 if depth < TXN_DEPTH_MAX => RangeOp::Txn(self.range_txn(depth + 1)),
            _ => {
                let (sort_by, detail, limit) = (self.one(SortBy::ALL), self.one(ReadDetail::ALL), self.roll(5).into());
                RangeOp::Read(RangeRead { sort_by, detail, limit, ..RangeRead::all_of(self.range()) })
            }
        }
    }

    fn range_txn(&mut self, depth: usize) -> RangeTxn {
        let [then, otherwise] = [5, 3].map(|sides| (0..self.roll(sides)).map(|_| self.range_op(depth)).collect());
        let compare = (0..self.roll(2)).map(|_| {
            let operand = match self.roll(4) {
                0 => Operand::Value(value("vvv")),
                _ => Operand::Number(self.one(EntryNumber::ALL), self.roll(3).into()),
            };
            RangeCompare { range: self.range(), relation: self.one(Relation::ALL), operand }
        });
        RangeTxn { compare: compare.collect(), then, otherwise }
    }

    fn changes(&mut self) -> Vec<ExportChange> {
        let one = |dice: &mut Self| {
            let content = (dice.roll(3) > 0).then(|| dice.one(&["1", "2", "3"]));
            change(dice.one(&["file", "exec"]), dice.one(&["a", "b", "/c", "d", "e", "f", "g", ""]), content)
        };
        (0..self.roll(4)).map(|_| one(self)).collect()
    }

    fn host(&mut self) -> HostName {
        host(self.one(&["boss", "web1", "web2"]))
    }

    /// Usually the same peer for the same host.
    fn peer_of(&mut self, host: &HostName) -> u128 {
        if self.roll(16) > 0 { peer_of(host.as_str()) } else { self.roll(3).into() }
    }

    /// A command for keys, leases or locks, as clients send them.
    pub(crate) fn client_command(&mut self) -> CommandBody {
        match self.roll(12) {
            0..4 => match self.op() {
                TxnOp::Put { key, value, lease } => CommandBody::Put { key, value, lease },
                TxnOp::Delete { key } => CommandBody::Delete { key },
                TxnOp::DeletePrefix { prefix } => CommandBody::DeletePrefix { prefix },
            },
            4..6 => {
                let compare = (0..self.roll(3)).map(|_| self.compare()).collect();
                CommandBody::Txn(Txn { compare, then: self.ops(), otherwise: self.ops() })
            }
            6 => CommandBody::LeaseGrant { ttl_s: self.roll(100).into() },
            7 => CommandBody::LeaseRevoke { lease: self.lease() },
            8 => CommandBody::LeaseExpire { leases: (0..self.roll(4)).map(|_| self.lease()).collect() },
            9 | 10 => {
                let (lease, count, wait) = (self.lease(), self.roll(3).into(), self.roll(3) > 0);
                CommandBody::Acquire { lock: key(self.one(&["l/lock", "l/sema", "k/a"])), lease, count, wait }
            }
            _ => CommandBody::Release { lock: key(self.one(&["l/lock", "l/sema", "k/a"])), lease: self.lease() },
        }
    }

    /// Any command.
    pub(crate) fn body(&mut self) -> CommandBody {
        let id: Arc<str> = self.one(&["one", "two", "NO"]).into();
        let versions = FeatureLevels { min: self.roll(3).into(), max: self.roll(4).into() };
        let role = self.one(PeerRole::ALL);
        match self.roll(35) {
            0..10 => self.client_command(),
            10 | 11 => {
                let generation = (self.manifest.1 + u64::from(self.roll(4))).saturating_sub(1);
                CommandBody::ExportStage { generation, changes: self.changes() }
            }
            12..15 => {
                let generation = (self.manifest.1 + u64::from(self.roll(4))).saturating_sub(1);
                let staged = self.one(&[0, 0, 0, 1, 1, 2, 3]);
                let base = Revision(if self.roll(8) > 0 { self.manifest.0 } else { self.roll(60).into() });
                CommandBody::ExportPublish { generation, base, staged, changes: self.changes() }
            }
            15 => CommandBody::ExportForget { host: self.host() },
            16 | 17 => {
                let host = self.host();
                let versions = if self.roll(3) > 0 { FeatureLevels { min: 1, max: LEVEL_SCALE } } else { versions };
                let peer = PeerRecord { versions, ..peer(self.peer_of(&host), role) };
                CommandBody::PeerAdmit { host, peer, replace: self.roll(2) == 0 }
            }
            18 => {
                let addresses = vec![self.one(&["a", "a", ""]).into(); self.roll(3).into()];
                CommandBody::PeerUpdate { host: self.host(), addresses, zone: Vec::new(), versions, key_hash: [1; 32] }
            }
            19 => CommandBody::PeerRemove { host: self.host() },
            20 => {
                let expires_ms = u64::from(self.roll(9999)) * u64::from(self.roll(9999));
                CommandBody::TokenCreate { id, token: TokenRecord { expires_ms, ..token(role) } }
            }
            21 => CommandBody::TokenConsume { id, host: self.host(), used: self.roll(3).into() },
            22 => CommandBody::TokenRevoke { id },
            23 => CommandBody::IdealSize { masters: u8::try_from(self.roll(9)).unwrap() },
            24 => {
                let (hosts, prefix) = (self.one(&["web*", "*", "/"]).into(), self.one(&["a", "", "b/"]).into());
                if self.roll(3) > 0 {
                    CommandBody::Allow { hosts, prefix }
                } else {
                    CommandBody::Disallow { hosts, prefix }
                }
            }
            25 => CommandBody::FeatureLevel { level: self.roll(4).into() },
            26 => CommandBody::SessionOpen,
            27 => CommandBody::SharedLeaseGrant { ttl_s: self.roll(100).into() },
            28..33 => CommandBody::RangeTxn(self.range_txn(1)),
            33 => CommandBody::SmallUserTxn { prefixes: vec!["a".into()], txn: self.range_txn(1) },
            _ => CommandBody::SessionClose { session: self.id(|dice| &dice.sessions) },
        }
    }

    pub(crate) fn idempotency_key(&mut self) -> Option<IdempotencyKey> {
        let (session, sequence) =
            (self.id(|dice| &dice.sessions), u64::from(self.roll(6)) + self.numbers.len() as u64 / 99);
        (self.roll(4) == 0).then_some(IdempotencyKey { session, sequence })
    }

    /// Any sender.
    pub(crate) fn origin(&mut self) -> Origin {
        let host = self.host();
        let peer = PeerId(self.peer_of(&host));
        let role = if self.roll(2) == 0 { PeerRole::Admin } else { self.one(PeerRole::ALL) };
        Origin { host, peer, role }
    }
}
