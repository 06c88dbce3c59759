//! Transactions on ranges and shared leases: their limits, their permissions, and the answers that sessions keep.

use mgmt_consensus::PeerId;
use mgmt_consensus::machine::FrozenState;
use mgmt_store::command::Relation;
use mgmt_store::command::range_txn::{
    EntryNumber, Operand, PutLease, RangeCompare, RangeOp, RangePut, RangeRead, RangeTxn, ReadDetail, SortBy,
};
use mgmt_store::model::limits::{
    CHANGES_MAX, COMPARED_BYTES_PER_READ, ENTRY_BYTES, HOST_BYTES_MAX, LEASE_KEYS_MAX, LEASES_MAX, LEASES_PER_HOST_MAX,
    LEVEL_RANGES, LEVEL_SCALE, LevelLimits, RESERVED_BYTES, RESERVED_LEASES, SECTION_ITEMS_MAX, SESSION_AGE_MS_MAX,
    SESSIONS_PER_HOST_MAX, SMALL_USER_BYTES_MAX, STORE_BYTES_MAX, TXN_ANSWER_BYTES_MAX, TXN_DEPTH_MAX, TXN_OPS_MAX,
    TXN_READS_MAX, VALUE_BYTES_MAX,
};
use mgmt_store::model::outcome::{Clash, Denied, Large, Missing, Quota};
use mgmt_store::model::range::{KeyRange, OpAnswer};
use mgmt_store::state::snapshot::{FrozenStore, restore};
use mgmt_store::{
    Command, CommandBody, CommandEffect, CommandError, IdempotencyKey, Keyspace, LeaseId, Origin, PeerRole, Revision,
    StoreRequest, ValueBytes,
};

use crate::support::{admin, host, key, range, value};

type Applied = Result<CommandEffect, CommandError>;

/// A state with an empty registry. The hosts `web*` may write below `a`, and `db` below `b`.
struct Store {
    keyspace: Keyspace,
    sender: Origin,
    at_ms: u64,
}

impl Store {
    fn at_level(level: u32) -> Self {
        let mut store = Self { keyspace: Keyspace::default(), sender: admin(), at_ms: 0 };
        store.apply(CommandBody::FeatureLevel { level }).unwrap();
        for (hosts, prefix) in [("web*", "a"), ("db", "b")] {
            store.apply(CommandBody::Allow { hosts: hosts.into(), prefix: prefix.into() }).unwrap();
        }
        store
    }

    fn new() -> Self {
        Self::at_level(LEVEL_RANGES)
    }

    /// Changes the sender. All but `boss` are agents.
    fn by(&mut self, name: &str) -> &mut Self {
        let role = if name == "boss" { PeerRole::Admin } else { PeerRole::Agent };
        self.sender = Origin { host: host(name), peer: PeerId(1), role };
        self
    }

    fn send(&mut self, request: StoreRequest) -> Applied {
        let (revision, bytes) = (Revision(self.keyspace.revision().0 + 1), self.keyspace.bytes());
        let (command, mut events) = (Command { origin: self.sender.clone(), at_ms: self.at_ms, request }, Vec::new());
        let result = self.keyspace.apply(revision, command, &mut events).result;
        assert!(result.is_ok() || (events.is_empty() && self.keyspace.bytes() <= bytes), "a refusal changes nothing");
        result
    }

    fn apply(&mut self, body: CommandBody) -> Applied {
        self.send(StoreRequest::unnumbered(body))
    }

    fn run(&mut self, ops: impl IntoIterator<Item = RangeOp>) -> Result<(), CommandError> {
        self.apply(txn(ops)).map(drop)
    }

    fn in_session(&mut self, session: u64, sequence: u64, body: CommandBody) -> Applied {
        self.send(StoreRequest { idempotency_key: Some(IdempotencyKey { session, sequence }), body })
    }

    /// Returns the id of a new session or lease.
    fn open(&mut self, body: CommandBody) -> u64 {
        self.apply(body).unwrap();
        self.keyspace.revision().0
    }

    fn shared_lease(&mut self) -> LeaseId {
        LeaseId(self.open(CommandBody::SharedLeaseGrant { ttl_s: 9 }))
    }

    /// Writes keys from `a00000` on, each of which counts this many bytes.
    fn fill(&mut self, count: u64, entry_bytes: u64) {
        let value: ValueBytes = vec![7; (entry_bytes - ENTRY_BYTES) as usize - "k/a00000".len()].into();
        for at in 0..count {
            self.apply(CommandBody::Put { key: key(&format!("k/a{at:05}")), value: value.clone(), lease: None })
                .unwrap();
        }
    }

    fn share(&self) -> u64 {
        self.keyspace.shares().get(&self.sender.host).map_or(0, |share| share.bytes)
    }

    fn continue_from_snapshot(&mut self) {
        let mut frozen = FrozenStore::new(&self.keyspace);
        let restored = restore(&mut std::iter::from_fn(|| frozen.next_chunk().map(Ok))).unwrap();
        assert!(self.keyspace.is_consistent());
        assert_eq!((restored.digest(), restored.bytes()), (self.keyspace.digest(), self.keyspace.bytes()));
        self.keyspace = restored;
    }
}

/// Four entries of this size are the largest answer.
const QUARTER: u64 = TXN_ANSWER_BYTES_MAX / 4;

fn txn(ops: impl IntoIterator<Item = RangeOp>) -> CommandBody {
    CommandBody::RangeTxn(RangeTxn { then: ops.into_iter().collect(), ..RangeTxn::default() })
}

fn plain_put(name: &str) -> RangePut {
    RangePut { key: key(&format!("k/{name}")), value: Some(value("")), lease: PutLease::Without, wants_previous: false }
}

fn put(name: &str) -> RangeOp {
    RangeOp::Put(plain_put(name))
}

fn put_bytes(name: &str, length: usize) -> RangeOp {
    RangeOp::Put(RangePut { value: Some(vec![1; length].into()), ..plain_put(name) })
}

fn put_on(name: &str, lease: LeaseId) -> RangeOp {
    RangeOp::Put(RangePut { lease: PutLease::Shared(lease), ..plain_put(name) })
}

fn read(start: &str, end: &str, detail: ReadDetail) -> RangeOp {
    RangeOp::Read(RangeRead { detail, ..RangeRead::all_of(range(start, end)) })
}

fn read_all() -> RangeOp {
    read("a", "b", ReadDetail::Values)
}

fn delete(start: &str, end: &str) -> RangeOp {
    RangeOp::Delete { range: range(start, end), wants_previous: false }
}

fn if_absent(range: KeyRange, op: RangeOp) -> RangeOp {
    let compare = RangeCompare { range, relation: Relation::Equal, operand: Operand::Number(EntryNumber::Version, 0) };
    RangeOp::Txn(RangeTxn { compare: vec![compare], ..op.into() })
}

#[test]
fn both_commands_wait_for_their_feature_level() {
    let (mut store, refusal) = (Store::at_level(LEVEL_RANGES - 1), CommandError::Conflict(Clash::FeatureLevel));
    for body in [txn([put("a")]), CommandBody::SharedLeaseGrant { ttl_s: 9 }] {
        let early = store.keyspace.early_refusal(&admin(), 0, &StoreRequest::unnumbered(body.clone()));
        assert_eq!(early, Some(refusal), "in the log, it would stop older programs");
        assert_eq!(store.apply(body.clone()), Err(refusal));
        Store::new().apply(body).unwrap();
    }
}

#[test]
fn operations_see_earlier_writes_and_comparisons_do_not() {
    let body = txn([put("a1"), if_absent(range("a", "b"), put("a2")), delete("a1", "a2"), read_all()]);
    let mut store = Store::new();
    let Ok(CommandEffect::RangeTxn(answer)) = store.apply(body) else { panic!("it is refused") };
    let entries = vec![(key("k/a2"), store.keyspace.get("k/a2").unwrap().clone())];
    assert_eq!(answer.answers[3], OpAnswer::Read { entries, count: 1, has_more: false });
}

#[test]
fn a_failing_operation_prevents_the_earlier_ones() {
    let past = RangeRead { at: Some(Revision(1)), ..RangeRead::all_of(range("a", "b")) };
    for (op, refusal) in [
        (RangeOp::Put(RangePut { value: None, ..plain_put("b") }), CommandError::NotFound(Missing::Key)),
        (RangeOp::Put(RangePut { lease: PutLease::Kept, ..plain_put("b") }), CommandError::NotFound(Missing::Key)),
        (put_on("b", LeaseId(99)), CommandError::NotFound(Missing::Lease)),
        (RangeOp::Read(past), CommandError::Malformed),
    ] {
        assert_eq!(Store::new().run([put("a"), op]), Err(refusal));
    }
}

#[test]
fn the_size_and_the_depth_of_a_transaction_are_limited() {
    let nested = |depth| vec![(1..depth).fold(put("a"), |op, _| RangeOp::Txn(op.into()))];
    let four = |length| vec![put_bytes("a", length); 4];
    for (largest, larger, what) in [
        (nested(TXN_DEPTH_MAX), nested(TXN_DEPTH_MAX + 1), Large::Ops),
        (vec![put("a"); TXN_OPS_MAX], vec![put("a"); TXN_OPS_MAX + 1], Large::Ops),
        (vec![put_bytes("a", VALUE_BYTES_MAX)], vec![put_bytes("a", VALUE_BYTES_MAX + 1)], Large::Value),
        (four(VALUE_BYTES_MAX - "k/a".len()), four(VALUE_BYTES_MAX - 2), Large::Bytes),
    ] {
        let attest =
            |ops: &[RangeOp]| Command::attest(&StoreRequest::unnumbered(txn(ops.to_vec())).encode(), &admin(), 0);
        assert!(attest(&largest).is_ok() && (what != Large::Ops || attest(&larger).is_err()), "{what}");
        let mut store = Store::new();
        assert_eq!(store.run(larger), Err(CommandError::TooLarge(what)));
        let session = store.open(CommandBody::SessionOpen);
        store.in_session(session, 1, txn(largest)).unwrap();
        store.continue_from_snapshot();
    }
}

#[test]
fn the_answer_is_limited() {
    let (mut store, refusal) = (Store::new(), Err(CommandError::TooLarge(Large::Answer)));
    store.fill(4, QUARTER);
    assert_eq!(store.run([put("b"), read_all()]), Ok(()));
    assert_eq!(store.run([put("a"), read_all()]), refusal);
    assert_eq!(store.run([read_all(), RangeOp::Put(RangePut { wants_previous: true, ..plain_put("b") })]), refusal);
    assert_eq!(store.run([RangeOp::Delete { range: range("a", "c"), wants_previous: true }]), refusal);
    assert_eq!(store.run([read("a", "c", ReadDetail::Keys), delete("a", "c")]), Ok(()));
}

#[test]
fn reads_and_changes_are_limited() {
    let (mut store, refusal) = (Store::new(), Err(CommandError::TooLarge(Large::Changes)));
    store.fill(CHANGES_MAX as u64, 140);
    let after_all_reads =
        |op| [vec![read("a", "b", ReadDetail::Count); TXN_READS_MAX / CHANGES_MAX], vec![op]].concat();
    assert_eq!(store.run(after_all_reads(put("b"))), Ok(()));
    for op in [read("b", "c", ReadDetail::Count), if_absent(range("b", "c"), put("c")), delete("b", "c")] {
        assert_eq!(store.run(after_all_reads(op)), refusal);
    }
    assert_eq!(store.run([delete("a", "c")]), refusal);
    assert_eq!(store.run([delete("a", "b"), put("c")]), refusal);
    assert_eq!(store.run([delete("a", "b")]), Ok(()));
    assert_eq!(store.keyspace.prefix("k/").count(), 1);
}

#[test]
fn compared_and_sorted_bytes_count_as_reads() {
    let (mut store, refusal) = (Store::new(), Err(CommandError::TooLarge(Large::Changes)));
    store.fill((TXN_READS_MAX * COMPARED_BYTES_PER_READ) as u64 / QUARTER / 2, QUARTER);
    let sort = |sort_by| RangeOp::Read(RangeRead { sort_by, limit: 1, ..RangeRead::all_of(range("a", "b")) });
    let compare = |length| {
        let operand = Operand::Value(vec![7; length].into());
        let compare = vec![RangeCompare { range: range("a", "b"), relation: Relation::NotEqual, operand }];
        RangeOp::Txn(RangeTxn { compare, ..RangeTxn::default() })
    };
    for (cheap, costly) in [(sort(SortBy::Create), sort(SortBy::Value)), (compare(9), compare(VALUE_BYTES_MAX))] {
        assert_eq!(store.run(vec![cheap; 3]), Ok(()));
        assert_eq!(store.run(vec![costly.clone(); 2]), Ok(()));
        assert_eq!(store.run(vec![costly; 3]), refusal);
    }
}

#[test]
fn kept_values_count_to_the_size_of_a_transaction() {
    let mut store = Store::new();
    store.fill(5, QUARTER);
    let keep = |at| {
        RangeOp::Put(RangePut {
            key: key(&format!("k/a{at:05}")),
            value: None,
            lease: PutLease::Without,
            wants_previous: false,
        })
    };
    assert_eq!(store.run((0..4).map(keep)), Ok(()));
    assert_eq!(store.run((0..5).map(keep)), Err(CommandError::TooLarge(Large::Bytes)));
}

#[test]
fn the_keys_of_a_lease_are_limited() {
    let (mut store, refusal) = (Store::new(), Err(CommandError::QuotaExceeded(Quota::LeaseKeys)));
    let lease = store.shared_lease();
    (1..LEASE_KEYS_MAX).for_each(|at| store.run([put_on(&format!("a{at}"), lease)]).unwrap());
    assert_eq!(store.run([put_on("b", lease), put_on("c", lease)]), refusal);
    assert_eq!(store.run([put_on("b", lease)]), Ok(()));
    assert_eq!(store.run([put_on("c", lease)]), refusal);
    assert_eq!(store.run([put_on("b", lease)]), Ok(()), "it is on the lease already");
    store.apply(CommandBody::LeaseRevoke { lease }).unwrap();
    assert_eq!(store.keyspace.prefix("k/").count(), 0);
}

#[test]
fn shared_leases_leave_a_reserve_for_each_host_and_for_the_mesh() {
    let (mut store, shared) = (Store::new(), CommandBody::SharedLeaseGrant { ttl_s: 9 });
    for number in 0..12 {
        store.by(&format!("web{number}"));
        let granted = (0..LEASES_PER_HOST_MAX).take_while(|_| store.apply(shared.clone()).is_ok()).count();
        assert!(number >= 10 || granted == (LEASES_PER_HOST_MAX - RESERVED_LEASES) as usize, "{granted}");
    }
    assert_eq!(store.keyspace.leases().count(), LEASES_MAX - RESERVED_LEASES as usize);
    assert_eq!(store.apply(shared), Err(CommandError::QuotaExceeded(Quota::Leases)));
    store.by("web0").apply(CommandBody::LeaseGrant { ttl_s: 9 }).unwrap();
}

#[test]
fn writes_leave_a_reserve_of_the_share_and_of_the_store() {
    for (sender, bytes_max, refusal) in [
        ("web1", HOST_BYTES_MAX, CommandError::QuotaExceeded(Quota::HostBytes)),
        ("boss", STORE_BYTES_MAX, CommandError::NoSpace),
    ] {
        let mut store = Store::new();
        store.by(sender).fill((bytes_max - RESERVED_BYTES) / QUARTER - 1, QUARTER);
        store.run([put("ab")]).unwrap();
        let used = if sender == "boss" { store.keyspace.bytes() } else { store.share() };
        let left = (bytes_max - RESERVED_BYTES - used) as usize;
        assert_eq!(store.run([put_bytes("ab", left + 1)]), Err(refusal));
        assert_eq!(store.run([put_bytes("ab", left)]), Ok(()));
        // Kept answers may take half of the reserve, and other commands the rest.
        let sessions = [(); 3].map(|()| store.open(CommandBody::SessionOpen));
        let largest = txn([read("a", "a00004", ReadDetail::Values)]);
        assert_eq!(sessions.map(|id| store.in_session(id, 1, largest.clone()).err()), [None, None, Some(refusal)]);
        store.apply(CommandBody::Put { key: key("k/ac"), value: value("1"), lease: None }).unwrap();
        assert_eq!(store.run([put_bytes("ab", left), delete("a", "a00001")]), Ok(()), "nothing grows");
    }
}

#[test]
fn large_values_binary_keys_and_long_leases_wait_for_their_feature_level() {
    let largest = LevelLimits::LATEST.value_bytes;
    for level in [LEVEL_RANGES, LEVEL_SCALE] {
        let mut store = Store::at_level(level);
        let results = [store.run([put_bytes("a", largest)]), store.run([put(r"a\xff")])];
        assert_eq!(results.map(|result| result.is_ok()), [level == LEVEL_SCALE; 2]);
        assert!(store.run([put_bytes("a", largest + 1)]).is_err());
        let lease = store.apply(CommandBody::SharedLeaseGrant { ttl_s: u32::MAX });
        assert_eq!(matches!(lease, Ok(CommandEffect::Leased { ttl_s: u32::MAX, .. })), level == LEVEL_SCALE);
        store.continue_from_snapshot();
    }
}

#[test]
fn the_last_room_is_for_users_with_little_data() {
    let (mut store, refusal) = (Store::at_level(LEVEL_SCALE), Err(CommandError::QuotaExceeded(Quota::HostBytes)));
    let room = HOST_BYTES_MAX - RESERVED_BYTES - LevelLimits::LATEST.small_users_bytes;
    store.by("web1").fill(room / QUARTER, QUARTER);
    assert_eq!(store.run([put("ab/")]), refusal);
    let mut write = |prefix: &str, op: RangeOp| {
        store.apply(CommandBody::SmallUserTxn { prefixes: vec![prefix.into()], txn: op.into() }).map(drop)
    };
    let most = (SMALL_USER_BYTES_MAX - ENTRY_BYTES) as usize - "k/ab/".len();
    assert_eq!(write("a0", put("a0x")), refusal);
    assert_eq!(write("ab/", put_bytes("ab/", most + 1)), refusal);
    assert_eq!(write("ab/", put_bytes("ab/", most)), Ok(()));
    assert_eq!(write("ab/", put("ab/more")), refusal);
    assert_eq!(write("ac/", put("ac/other")), Ok(()));

    let mut plain = |name, length| {
        store.apply(CommandBody::Put { key: key(name), value: vec![0; length].into(), lease: None }).map(drop)
    };
    assert_eq!([plain("k/a0x", 0), plain("k/ab/more", 0), plain("k/ad/", most + 1)], [refusal; 3]);
    for name in ["k/ad/", "k/ae/", "k/af/", "k/ag/"] {
        assert_eq!(plain(name, most), Ok(()));
    }
    assert_eq!(store.run([RangeOp::Delete { range: range("a", "a00001"), wants_previous: true }]), Ok(()));
}

#[test]
fn a_kept_answer_counts_until_it_is_replaced_or_its_session_ends() {
    let ends: [fn(&mut Store, u64); 5] = [
        |store, session| assert!(store.in_session(session, 2, txn([])).is_ok()),
        |store, session| assert!(store.in_session(session, 2, txn([put("foreign")])).is_err()),
        |store, session| assert!(store.apply(CommandBody::SessionClose { session }).is_ok()),
        |store, _| (0..SESSIONS_PER_HOST_MAX).for_each(|_| _ = store.open(CommandBody::SessionOpen)),
        |store, _| {
            store.at_ms += 2 * SESSION_AGE_MS_MAX;
            store.run([]).unwrap();
        },
    ];
    for end in ends {
        let mut store = Store::new();
        store.fill(3, 1_000);
        let (before, session) = (store.keyspace.bytes(), store.by("web1").open(CommandBody::SessionOpen));
        for _attempt in 0..2 {
            store.in_session(session, 1, txn([read_all()])).unwrap();
            assert_eq!((store.share(), store.keyspace.bytes()), (3_000, before + 3_000));
        }
        end(&mut store, session);
        assert_eq!((store.share(), store.keyspace.bytes()), (0, before));
        assert!(store.keyspace.is_consistent());
    }
}

#[test]
fn a_snapshot_has_the_largest_answers_and_all_shared_leases() {
    for entry_bytes in [QUARTER, ENTRY_BYTES + 8] {
        let mut store = Store::new();
        store.fill(TXN_ANSWER_BYTES_MAX / entry_bytes, entry_bytes);
        let own = LeaseId(store.open(CommandBody::LeaseGrant { ttl_s: 9 }));
        let shared: Vec<_> = (0..=SECTION_ITEMS_MAX).map(|_| store.shared_lease()).collect();
        // The first answers almost fill a section.
        let small = vec![delete("c", "d"); TXN_OPS_MAX - 1];
        let large = txn([small.clone(), vec![read_all()]].concat());
        let mut kept = Vec::new();
        for body in [vec![txn(small); 6], vec![large; 3]].concat() {
            let session = store.open(CommandBody::SessionOpen);
            kept.push((session, store.in_session(session, 1, body.clone()).unwrap(), body));
        }
        store.run([delete("a", "b")]).unwrap();
        store.continue_from_snapshot();
        assert!(kept.into_iter().all(|(session, first, body)| store.in_session(session, 1, body) == Ok(first)));
        let is_shared = |lease| store.keyspace.lease(lease).unwrap().is_shared;
        assert!(shared.into_iter().all(is_shared) && !is_shared(own));
    }
}

#[test]
fn a_host_changes_only_ranges_within_its_rules() {
    let (mut store, refusal) = (Store::new(), Err(CommandError::NotAllowed(Denied::Prefix)));
    let from = |start| RangeOp::Delete { range: KeyRange { end: None, ..range(start, "") }, wants_previous: false };
    assert_eq!(store.by("web1").run([put("a1"), delete("a", "b"), read("", "z", ReadDetail::Values)]), Ok(()));
    for op in [put("b"), delete("a", "b\0"), delete("", "b"), from("a")] {
        assert_eq!(store.run([put("a"), op.clone()]), refusal, "{op:?}");
        assert_eq!(store.run([RangeOp::Txn(RangeTxn { otherwise: vec![op], ..RangeTxn::default() })]), refusal);
    }
    assert_eq!(store.by("guest").run([read_all()]), refusal);
    for other in ["_/ideal", "m/ns/boss", "l/a", "x/boss"] {
        assert_eq!(store.by("boss").run([RangeOp::Put(RangePut { key: key(other), ..plain_put("a") })]), refusal);
    }
    store.apply(CommandBody::Put { key: key("m/ns/boss"), value: value("1"), lease: None }).unwrap();
    let before = store.keyspace.len();
    store.run([put("a"), from("")]).unwrap();
    assert_eq!(store.keyspace.len(), before, "no range reaches beyond k/");
}

#[test]
fn a_lease_is_shared_by_the_hosts_that_may_write_all_its_keys() {
    let (mut store, refusal) = (Store::new(), CommandError::NotAllowed(Denied::Owner));
    let lease = store.by("web1").shared_lease();
    let renewers = |store: &Store| {
        let hosts = ["web1", "web2", "db", "guest"].into_iter();
        hosts.filter(|host| store.keyspace.may_renew(host, PeerRole::Agent, lease)).collect::<Vec<_>>()
    };
    assert_eq!(renewers(&store), ["web1", "web2", "db"]);
    store.by("web2").run([put_on("a", lease)]).unwrap();
    assert_eq!(renewers(&store), ["web1", "web2"]);
    assert_eq!(store.by("db").run([put_on("b", lease)]), Err(refusal));
    assert_eq!(store.by("db").apply(CommandBody::LeaseRevoke { lease }), Err(refusal));
    store.by("boss").run([put_on("b", lease)]).unwrap();
    assert_eq!(renewers(&store), ["web1"]);
    assert!(store.keyspace.may_renew("boss", PeerRole::Admin, lease));
    store.run([put("b")]).unwrap();
    store.by("web2").apply(CommandBody::LeaseRevoke { lease }).unwrap();
    assert!(renewers(&store).is_empty() && store.keyspace.get("k/a").is_none() && store.keyspace.get("k/b").is_some());
}

#[test]
fn the_two_kinds_of_leases_do_not_mix() {
    let (mut store, refusal) = (Store::new(), CommandError::NotFound(Missing::Lease));
    let (lease, own) = (store.by("web1").shared_lease(), LeaseId(store.open(CommandBody::LeaseGrant { ttl_s: 9 })));
    assert_eq!(store.run([put_on("a", own)]), Err(refusal));
    assert_eq!(
        store.apply(CommandBody::Put { key: key("m/a/web1"), value: value(""), lease: Some(lease) }),
        Err(refusal)
    );
    assert_eq!(store.apply(CommandBody::Acquire { lock: key("l/a"), lease, count: 1, wait: false }), Err(refusal));
    assert!(!store.keyspace.may_renew("web2", PeerRole::Admin, own));
    let revoked = store.by("web2").apply(CommandBody::LeaseRevoke { lease: own });
    assert_eq!(revoked, Err(CommandError::NotAllowed(Denied::Owner)));
}
