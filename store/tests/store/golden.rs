//! Golden files: the bytes of everything that is stored or sent, as they were when they were first released.
//!
//! A changed line breaks every host that is not upgraded yet, and every disk. So lines are never changed, only added:
//!
//! - **A new command, outcome, record or section** is a new variant at the end of its enumeration, with a sample here.
//!   Older programs stop at it with `Unknown`, because skipping it would make them differ. So it is proposed only when
//!   the feature level shows that every member supports it.
//! - **A new field** needs another type: `PeerV2` beside `PeerV1`, in a file `record_v2.rs`, with version 2 in the
//!   frame. Readers support both versions and turn them into the same domain type. Writers use version 2 once the
//!   feature level allows it. The samples of version 1 stay. They are read but no longer written, so their test moves
//!   to `reads`.
//! - **A limit** is part of the meaning of a command. Changing it needs a new feature level too.
//!
//! With `UPDATE_EXPECT=1` the files are rewritten. The difference must contain only added lines.

use std::fmt::Write as _;

use mgmt_consensus::PeerId;
use mgmt_consensus::machine::FrozenState;
use mgmt_store::command::range_txn::{PutLease, RangeOp, RangePut, RangeRead, RangeTxn};
use mgmt_store::command::{Command, StoreRequest};
use mgmt_store::model::limits::{LEVEL_RANGES, LEVEL_SCALE};
use mgmt_store::model::outcome::{Clash, Denied, Large, Missing, Quota};
use mgmt_store::model::range::{OpAnswer, TxnAnswer};
use mgmt_store::state::snapshot::FrozenStore;
use mgmt_store::{
    CommandBody, CommandEffect, CommandError, CommandOutcome, IdempotencyKey, KeyEntry, Keyspace, LeaseId, Origin,
    PeerRole, Revision,
};

use crate::support::{self, admin, bodies, command, host, key};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn check(file: &str, lines: &[(String, Vec<u8>)]) {
    let mut text = String::new();
    for (name, bytes) in lines {
        writeln!(text, "{name}: {}", hex(bytes)).unwrap();
    }
    let path = format!("{}/testdata/golden/{file}", env!("CARGO_MANIFEST_DIR"));
    expect_test::expect_file![path].assert_eq(&text);
}

#[test]
fn commands_keep_their_bytes() {
    let mut lines = Vec::new();
    for (at, (name, body)) in bodies().into_iter().enumerate() {
        let idempotency_key = (at % 2 == 1).then_some(IdempotencyKey { session: 4, sequence: 5 });
        let request = StoreRequest { idempotency_key, body };
        let bytes = request.encode();
        assert_eq!(StoreRequest::decode(&bytes).unwrap(), request);
        lines.push((name.to_owned(), bytes.to_vec()));
    }
    let origin = Origin { host: host("web1"), peer: PeerId(0x0102), role: PeerRole::Agent };
    let attested = command(origin, 1_700_000_000_123, CommandBody::SessionOpen);
    let bytes = attested.encode();
    assert_eq!(Command::decode(&bytes).unwrap(), attested);
    lines.push(("a command in the log".into(), bytes.to_vec()));
    check("commands.txt", &lines);
}

/// An answer to each kind of operation.
fn range_answer() -> TxnAnswer {
    let (value, lease) = (support::value("1"), Some(LeaseId(5)));
    let entry = KeyEntry { value, create_revision: Revision(2), mod_revision: Revision(3), version: 4, lease };
    let entry = (key("k/a"), entry);
    let answers = vec![
        OpAnswer::Read { entries: vec![entry.clone()], count: 6, has_more: true },
        OpAnswer::Txn(TxnAnswer { held: false, answers: vec![OpAnswer::Put(None)] }),
        OpAnswer::Put(Some(entry.clone())),
        OpAnswer::Deleted { previous: vec![entry], count: 7 },
    ];
    TxnAnswer { held: true, answers }
}

#[test]
fn outcomes_keep_their_bytes() {
    let effects = [
        CommandEffect::Applied,
        CommandEffect::Unchanged,
        CommandEffect::Put { version: 2 },
        CommandEffect::Deleted { count: 3 },
        CommandEffect::Txn { held: true, deleted: 4 },
        CommandEffect::Leased { lease: LeaseId(5), ttl_s: 6 },
        CommandEffect::Expired { through: 7 },
        CommandEffect::Held { fence: Revision(8) },
        CommandEffect::Waiting { before: 9 },
        CommandEffect::Staged { count: 10 },
        CommandEffect::TokenUsed { role: PeerRole::Master, replace: true },
        CommandEffect::Session { session: 11 },
        CommandEffect::RangeTxn(range_answer().into()),
    ];
    let mut results: Vec<Result<CommandEffect, CommandError>> = effects.into_iter().map(Ok).collect();
    results.extend([CommandError::Malformed, CommandError::Busy { wait_ms: 12 }, CommandError::NoSpace].map(Err));
    results.extend(Denied::ALL.iter().map(|denied| Err(CommandError::NotAllowed(*denied))));
    results.extend(Large::ALL.iter().map(|large| Err(CommandError::TooLarge(*large))));
    results.extend(Quota::ALL.iter().map(|quota| Err(CommandError::QuotaExceeded(*quota))));
    results.extend(Missing::ALL.iter().map(|missing| Err(CommandError::NotFound(*missing))));
    results.extend(Clash::ALL.iter().map(|clash| Err(CommandError::Conflict(*clash))));
    let lines = results.into_iter().map(|result| {
        let outcome = CommandOutcome { revision: Revision(0x0123_4567_89ab), result };
        let bytes = outcome.encode();
        assert_eq!(CommandOutcome::decode(&bytes).unwrap(), outcome);
        (format!("{:?}", outcome.result), bytes.to_vec())
    });
    check("outcomes.txt", &lines.collect::<Vec<_>>());
}

/// A state with data in every table, and with every kind of record.
fn state() -> Keyspace {
    let mut keyspace = Keyspace::default();
    let (mut index, mut events) = (0, Vec::new());
    let mut apply = |origin: Origin, idempotency_key, body| {
        index += u64::from(!matches!(body, CommandBody::Delete { .. }));
        let request = StoreRequest { idempotency_key, body };
        let outcome = keyspace.apply(Revision(index), Command { origin, at_ms: 1_000, request }, &mut events);
        assert!(outcome.result.is_ok(), "{outcome:?}");
    };
    let web1 = || Origin { host: host("web1"), peer: PeerId(2), role: PeerRole::Agent };
    apply(
        admin(),
        None,
        CommandBody::PeerAdmit { host: host("boss"), peer: support::peer(1, PeerRole::Admin), replace: false },
    );
    apply(
        admin(),
        None,
        CommandBody::PeerAdmit { host: host("web1"), peer: support::peer(2, PeerRole::Agent), replace: false },
    );
    apply(web1(), None, CommandBody::SessionOpen);
    apply(web1(), None, CommandBody::LeaseGrant { ttl_s: 10 });
    let idempotency_key = Some(IdempotencyKey { session: 3, sequence: 1 });
    let mine = key("m/ns/web1");
    apply(web1(), idempotency_key, CommandBody::Put { key: mine, value: support::value("1"), lease: Some(LeaseId(4)) });
    apply(web1(), None, CommandBody::Acquire { lock: key("l/deploy"), lease: LeaseId(4), count: 1, wait: true });
    apply(admin(), None, CommandBody::LeaseGrant { ttl_s: 20 });
    apply(admin(), None, CommandBody::Acquire { lock: key("l/deploy"), lease: LeaseId(7), count: 1, wait: true });
    apply(admin(), None, CommandBody::TokenCreate { id: "abc".into(), token: support::token(PeerRole::Master) });
    apply(admin(), None, CommandBody::IdealSize { masters: 3 });
    apply(admin(), None, CommandBody::Allow { hosts: "web*".into(), prefix: "app/".into() });
    // The sample has a rate limit after six commands. These two change nothing else, and get no revision.
    for _ in 0..2 {
        apply(web1(), None, CommandBody::Delete { key: key("m/none/web1") });
    }
    apply(admin(), None, CommandBody::FeatureLevel { level: 2 });
    let stage = bodies().into_iter().find_map(|(name, body)| (name == "export stage").then_some(body)).unwrap();
    let CommandBody::ExportStage { changes, .. } = stage.clone() else { panic!("the sample of its name") };
    apply(web1(), None, CommandBody::ExportPublish { generation: 1, base: Revision::ZERO, staged: 0, changes });
    apply(web1(), None, stage);
    keyspace
}

#[test]
fn records_keep_their_bytes() {
    let keyspace = state();
    let lines = keyspace.prefix("").map(|(key, entry)| (key.to_string(), entry.value.to_vec()));
    check("records.txt", &lines.collect::<Vec<_>>());
}

/// The sections of a snapshot, which must restore the state.
fn sections(keyspace: &Keyspace) -> Vec<(String, Vec<u8>)> {
    let mut frozen = FrozenStore::new(keyspace);
    let bytes: Vec<u8> = std::iter::from_fn(|| frozen.next_chunk()).flatten().collect();
    let mut rest = &bytes[..];
    let mut lines = Vec::new();
    while !rest.is_empty() {
        let length = 10 + u32::from_le_bytes(rest[2..6].try_into().unwrap()) as usize;
        lines.push((format!("section {}", rest[10]), rest[..length].to_vec()));
        rest = &rest[length..];
    }
    let restored = mgmt_store::state::snapshot::restore(&mut [Ok(bytes.into())].into_iter()).unwrap();
    assert_eq!(restored.digest(), keyspace.digest());
    lines
}

#[test]
fn snapshots_keep_their_bytes() {
    let lines = sections(&state());
    assert_eq!(lines.len(), 8, "one section of each kind");
    check("snapshot.txt", &lines);
}

#[test]
fn snapshots_with_shared_leases_and_answers_keep_their_bytes() {
    let (value, lease) = (Some(support::value("1")), PutLease::Shared(LeaseId(4)));
    let put = RangeOp::Put(RangePut { key: key("k/a"), value, lease, wants_previous: true });
    let then = vec![put, RangeOp::Read(RangeRead::all_of(support::range("a", "b")))];
    let bodies = [
        CommandBody::FeatureLevel { level: LEVEL_RANGES },
        CommandBody::Allow { hosts: "web*".into(), prefix: "a".into() },
        CommandBody::SessionOpen,
        CommandBody::SharedLeaseGrant { ttl_s: 10 },
        CommandBody::LeaseGrant { ttl_s: 20 },
        CommandBody::RangeTxn(RangeTxn { then, ..RangeTxn::default() }),
    ];
    let mut keyspace = Keyspace::default();
    for (index, body) in (1..).zip(bodies) {
        let origin =
            if index < 3 { admin() } else { Origin { host: host("web1"), peer: PeerId(2), role: PeerRole::Agent } };
        let idempotency_key = (index > 3).then_some(IdempotencyKey { session: 3, sequence: index });
        let command = Command { origin, at_ms: 1_000, request: StoreRequest { idempotency_key, body } };
        keyspace.apply(Revision(index), command, &mut Vec::new()).result.unwrap();
    }
    check("snapshot-ranges.txt", &sections(&keyspace));
}

#[test]
fn snapshots_with_binary_keys_and_deletions_keep_their_bytes() {
    let put = |name| CommandBody::Put { key: key(name), value: support::value("1"), lease: None };
    let deletion = CommandBody::Delete { key: key("k/a") };
    let bodies = [CommandBody::FeatureLevel { level: LEVEL_SCALE }, put(r"k/\x00\xff"), put("k/a"), deletion];
    let mut keyspace = Keyspace::default();
    for (index, body) in (1..).zip(bodies) {
        keyspace.apply(Revision(index), command(admin(), 1_000, body), &mut Vec::new()).result.unwrap();
    }
    check("snapshot-scale.txt", &sections(&keyspace));
}
