//! First inputs for the fuzz targets: output of the program itself, and wrong lengths. They are generated for each
//! replay, so that they follow the program. The files of a corpus stay as they were found.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use mgmt_consensus::disk::{Disk, DiskFile};
use mgmt_consensus::identity::{ClusterId, PeerIdentity, render};
use mgmt_consensus::log_store::LogStore;
use mgmt_consensus::machine::FrozenState;
use mgmt_consensus::snapshots::SnapshotStore;
use mgmt_consensus::testing::SimulatedPlatform;
use mgmt_consensus::types::{
    CommittedLeaderId, LeaderId, LogEntry, LogId, Membership, OpaqueBytes, Payload, RaftMember, SnapshotMeta,
    StoredMembership, Vote,
};
use mgmt_consensus::{Incarnation, PeerId, Platform, StateMachine};
use mgmt_etcd::codec::{Codec, Message};
use mgmt_etcd::messages;
use mgmt_store::command::Relation;
use mgmt_store::command::range_txn::{
    EntryNumber, Operand, PutLease, RangeCompare, RangeOp, RangePut, RangeRead, RangeTxn,
};
use mgmt_store::model::limits::LEVEL_SCALE;
use mgmt_store::model::outcome::{CommandEffect, CommandError};
use mgmt_store::model::range::KeyRange;
use mgmt_store::{
    Command, CommandBody, CommandOutcome, IdempotencyKey, Key, LeaseId, Origin, PeerRole, Revision, StoreMachine,
    StoreRequest,
};
use openraft::AsyncRuntime;
use openraft::async_runtime::Oneshot;
use openraft::storage::{IOFlushed, RaftLogStorage};

use super::targets::log_files::{JOURNAL_INCARNATION, disk, options, run};
use super::targets::store::snapshot_chunks;

/// The name of the target, the name of the seed, and its bytes.
pub(crate) type Seed = (&'static str, String, Vec<u8>);

const SEGMENT_BYTES: u64 = 2048;

/// The seeds of all targets.
pub(crate) fn seeds() -> Vec<Seed> {
    let mut seeds = Vec::new();
    seeds.extend(golden_files());
    seeds.extend(identities());
    seeds.extend(journals());
    seeds.extend(store());
    seeds.extend(snapshot_files());
    seeds.extend(names());
    seeds.extend(exports());
    seeds.extend(collected());
    seeds.extend(wrong_lengths());
    seeds.extend(etcd_requests());
    seeds
}

/// The golden files of the wire format, each for the decoder that reads it.
fn golden_files() -> Vec<Seed> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/consensus/testdata/golden");
    let entries = std::fs::read_dir(folder).expect("they are part of the project");
    let files = entries.map(|entry| entry.expect("it can be listed").path());
    let seed = |path: std::path::PathBuf| {
        let name = path.file_stem()?.to_str()?.to_owned();
        let target = match name.as_str() {
            "stored-meta" => "wire_meta",
            "stored-membership" => "wire_membership",
            name if name.starts_with("request-") => "wire_request",
            name if name.starts_with("answer-") => "wire_answer",
            _ => return None,
        };
        let text: String = std::fs::read_to_string(path).ok()?.split_whitespace().collect();
        let digits = text.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).expect("hex digits"));
        Some((target, name, digits.map(|pair| u8::from_str_radix(pair, 16).expect("hex digits")).collect()))
    };
    files.filter_map(seed).collect()
}

fn identities() -> Vec<Seed> {
    let identity = |raft, host: &str| PeerIdentity {
        cluster: ClusterId(1),
        peer: PeerId(u128::MAX),
        incarnation: Incarnation(3),
        raft,
        host: host.to_owned(),
    };
    let sound = render(&identity(Some(7), "web1.example"));
    vec![
        ("identity", "sound".to_owned(), sound.clone().into()),
        ("identity", "no-id".to_owned(), render(&identity(None, "a")).into()),
        ("identity", "highest-id".to_owned(), render(&identity(Some(u64::MAX), &"a".repeat(253))).into()),
        ("identity", "newer".to_owned(), sound.replace("format = \"1\"", "format = \"2\"").into()),
        ("identity", "signed-number".to_owned(), sound.replace("\"7\"", "\"+7\"").into()),
        ("identity", "zeros".to_owned(), vec![0; 300]),
        ("identity", "long".to_owned(), vec![b'a'; 5000]),
    ]
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: CommittedLeaderId { term, node_id: 1 }, index }
}

fn membership() -> Membership {
    let member =
        |n: u64| RaftMember { peer: PeerId(n.into()), incarnation: JOURNAL_INCARNATION, host: format!("web{n}") };
    let members = BTreeMap::from([1, 2, 3].map(|n| (n, member(n))));
    Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], members).expect("the voters are members")
}

async fn append(log: &mut LogStore<SimulatedPlatform>, index: u64, payload: Payload) {
    let (done, told) = <<SimulatedPlatform as Platform>::Runtime as AsyncRuntime>::Oneshot::channel();
    let entry = LogEntry { log_id: log_id(2, index), payload };
    log.append([entry], IOFlushed::signal(done)).await.expect("the disk is large");
    told.await.expect("the writer runs").expect("the disk is large");
}

/// A log after this many steps of a typical sequence.
async fn journal(steps: usize) -> (u8, Vec<u8>) {
    let disk = disk();
    let created =
        LogStore::<SimulatedPlatform>::create(disk.clone(), JOURNAL_INCARNATION, options(SEGMENT_BYTES)).await;
    let mut log = created.expect("the disk is large");
    let vote = Vote { leader_id: LeaderId { term: 2, node_id: 1 }, committed: true };
    for step in 0..steps as u64 {
        match step {
            0 => log.save_vote(&vote).await.expect("the disk is large"),
            1 => append(&mut log, 0, Payload::Membership(membership())).await,
            2 => append(&mut log, 1, Payload::Blank).await,
            20 => log.save_committed(Some(log_id(2, 9))).await.expect("the disk is large"),
            21 => log.truncate_after(Some(log_id(2, 15))).await.expect("it is there"),
            22 => log.purge(log_id(2, 12)).await.expect("it is there"),
            step if step < 20 => append(&mut log, step - 1, Payload::Normal(OpaqueBytes(vec![7; 150].into()))).await,
            step => append(&mut log, step - 7, Payload::Normal(OpaqueBytes("later".into()))).await,
        }
    }
    log.stop().await.expect("the disk is large");
    let mut all = Vec::new();
    let names = disk.list("journal").expect("it can be read");
    for name in &names {
        let file = disk.open(&format!("journal/{name}")).expect("it is there");
        let mut bytes = vec![0; SEGMENT_BYTES as usize];
        file.read_at(&mut bytes, 0).expect("it can be read");
        all.extend(bytes);
    }
    (u8::try_from(names.len() - 1).expect("there are few"), all)
}

fn journals() -> Vec<Seed> {
    let mut seeds = Vec::new();
    for steps in [0, 1, 2, 8, 22, 24, 26] {
        let (count, bytes) = run(journal(steps));
        seeds.push(("journal", format!("steps-{steps}"), [vec![count], bytes.clone()].concat()));
        // The first record follows two headers.
        seeds.push(("record", format!("standing-{steps}"), bytes[512 + 24..].to_vec()));
        if let Some(at) = bytes.windows(150).position(|window| window == [7; 150]) {
            seeds.push(("record", format!("command-{steps}"), bytes[at - 30..at + 150].to_vec()));
        }
    }
    let sixes = |record: &[u8]| [record, &[0xff; 80]].concat();
    for kind in 1..=7 {
        seeds.push(("record", format!("extreme-{kind}"), sixes(&[kind, 1])));
    }
    seeds
}

fn range_txn(lease: PutLease) -> CommandBody {
    let range = || KeyRange::single(b"a");
    let compare = |operand| RangeCompare { range: range(), relation: Relation::NotEqual, operand };
    let (key, value) = (Key::parse("k/a").expect("a key"), Some(b"two".as_slice().into()));
    CommandBody::RangeTxn(RangeTxn {
        compare: vec![
            compare(Operand::Number(EntryNumber::Create, 7)),
            compare(Operand::Value(b"x".as_slice().into())),
        ],
        then: vec![
            RangeOp::Put(RangePut { key, value, lease, wants_previous: true }),
            RangeOp::Txn(RangeOp::Read(RangeRead::all_of(range())).into()),
        ],
        otherwise: vec![RangeOp::Delete { range: range(), wants_previous: true }],
    })
}

fn commands() -> Vec<Command> {
    let origin = Origin { host: "boss".parse().expect("a name"), peer: PeerId(1), role: PeerRole::Admin };
    let key = |text: &str| Key::parse(text).expect("a key");
    let bodies = [
        CommandBody::Put { key: key("k/a"), value: b"one".as_slice().into(), lease: None },
        CommandBody::LeaseGrant { ttl_s: 60 },
        CommandBody::Put { key: key("m/n/boss"), value: vec![3; 40].into(), lease: Some(LeaseId(2)) },
        CommandBody::Acquire { lock: key("l/x"), lease: LeaseId(2), count: 1, wait: true },
        CommandBody::SessionOpen,
        CommandBody::ExportStage { generation: 1, changes: Vec::new() },
        CommandBody::Allow { hosts: "web*".into(), prefix: "app/".into() },
        CommandBody::IdealSize { masters: 3 },
        CommandBody::LeaseExpire { leases: vec![LeaseId(9), LeaseId(10)] },
        CommandBody::Delete { key: key("k/b") },
        CommandBody::FeatureLevel { level: LEVEL_SCALE },
        CommandBody::SharedLeaseGrant { ttl_s: 60 },
        range_txn(PutLease::Kept),
        range_txn(PutLease::Shared(LeaseId(12))),
    ];
    let command = |(nth, body): (usize, CommandBody)| {
        let ticket = (nth > 5).then_some(IdempotencyKey { session: 5, sequence: nth as u64 });
        Command {
            origin: origin.clone(),
            at_ms: 1_000 * nth as u64,
            request: StoreRequest { idempotency_key: ticket, body },
        }
    };
    bodies.into_iter().enumerate().map(command).collect()
}

fn machine(count: usize) -> StoreMachine {
    let mut machine = StoreMachine::new();
    for (index, command) in (1..).zip(commands().iter().take(count)) {
        machine.apply(index, &command.encode()).expect("this program knows its own commands");
    }
    machine
}

fn store() -> Vec<Seed> {
    let mut seeds = Vec::new();
    for (nth, command) in commands().iter().enumerate() {
        seeds.push(("store_command", format!("command-{nth}"), command.encode().to_vec()));
        seeds.push(("store_request", format!("request-{nth}"), command.request.encode().to_vec()));
    }
    let results = [
        Ok(CommandEffect::Applied),
        Ok(CommandEffect::Put { version: 3 }),
        Ok(CommandEffect::TokenUsed { role: PeerRole::Admin, replace: true }),
        Err(CommandError::NoSpace),
        Err(CommandError::Busy { wait_ms: 7 }),
    ];
    for (nth, result) in results.into_iter().enumerate() {
        let outcome = CommandOutcome { revision: Revision(7), result };
        seeds.push(("store_outcome", format!("outcome-{nth}"), outcome.encode().to_vec()));
    }
    let answer = machine(13).apply(14, &commands()[13].encode()).expect("this program knows its own commands");
    seeds.push(("store_outcome", "range-answer".to_owned(), answer.to_vec()));
    for count in [0, 1, 4, 10, 14] {
        seeds.push(("store_snapshot", format!("after-{count}"), snapshot_chunks(&machine(count)).concat()));
    }
    for (name, step) in [("counting", 1), ("sevens", 7), ("strides", 67), ("falling", 251)] {
        let bytes = (0..1500_u32).map(|n| (n * step + n / 256) as u8).collect();
        seeds.push(("store_keyspace", name.to_owned(), bytes));
    }
    seeds
}

struct SeedSnapshotPieces(VecDeque<Bytes>);

impl FrozenState for SeedSnapshotPieces {
    fn next_chunk(&mut self) -> Option<Bytes> {
        self.0.pop_front()
    }
}

fn snapshot_files() -> Vec<Seed> {
    let last = log_id(2, 9);
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(log_id(1, 3)), membership()),
    };
    let pieces = [
        vec![],
        vec![Bytes::from_static(b"one")],
        snapshot_chunks(&machine(10)),
        vec![vec![1; 500].into(), vec![2].into()],
    ];
    let seed = |(nth, pieces): (usize, Vec<Bytes>)| {
        let snapshots = SnapshotStore::<SimulatedPlatform>::new(disk());
        let written = run(snapshots.write(meta.clone(), SeedSnapshotPieces(pieces.into()))).expect("the disk is large");
        let bytes =
            written.read_piece(0, usize::try_from(written.bytes()).expect("it is short")).expect("it can be read");
        ("snapshot_file", format!("file-{nth}"), bytes.to_vec())
    };
    pieces.into_iter().enumerate().map(seed).collect()
}

fn names() -> Vec<Seed> {
    let keys = [
        "k/a",
        "m/ns/web1",
        "x/web1/file//etc/motd",
        "l/upgrade",
        "_/peers/web1",
        "_/tokens/abc",
        "_/allow/web*/app/",
        "k/\u{85}",
    ];
    let hosts =
        ["web1.example.org", "WEB1", "*\nweb1", "a*b*c\naXbYbZc", "w**\nw", "ä\nä", "*a*a*a*b\naaaaaaaaaaaaaaaa"];
    let keys = keys.iter().enumerate().map(|(nth, key)| ("key", format!("key-{nth}"), key.as_bytes().to_vec()));
    let hosts =
        hosts.iter().enumerate().map(|(nth, host)| ("host_name", format!("host-{nth}"), host.as_bytes().to_vec()));
    keys.chain(hosts).collect()
}

/// Exports as other hosts may write them.
fn exports() -> Vec<Seed> {
    let records = [
        r#"{"v":1,"params":{"content":"a\n","force":true,"mode":"0640","path":"/tmp/a","state":"exists"},"sensitive":true}"#,
        r#"{"v":1,"params":{"basename":"a","content":{"base64":"AP8H"},"dirname":"/x/","mode":"u=rwxs,g=u","owner":"root"}}"#,
        r#"{"v":1,"params":{"path":"/x/..","source":"/etc/shadow","symlink":true}}"#,
        r#"{"v":1,"params":{"fragments":["/a","/b"],"path":"/x/sub/","purge":true,"recurse":true}}"#,
        r#"{"v":1,"params":{"body":"hello","fields":{"A":"b"},"journal":false,"priority":"info","syslog":true}}"#,
        r#"{"v":1,"params":{"args":["-c"],"cmd":"/p/own","env":{"A":"b"},"timeout":1e300,"watchfiles":["/p"]}}"#,
        r#"{"v":1,"params":{"interval":0.000000001}}"#,
        r#"{"v":2,"all":"new"}"#,
    ];
    let seed = |(nth, text): (usize, &&str)| ("export", format!("export-{nth}"), text.as_bytes().to_vec());
    let expression = |(nth, text): (usize, &str)| ("expression", format!("expression-{nth}"), text.into());
    records.iter().enumerate().map(seed).chain(EXPRESSIONS.into_iter().enumerate().map(expression)).collect()
}

/// Cache files of collected exports. The target corrects their checksums before it reads them.
fn collected() -> Vec<Seed> {
    let head = r#"{"v":1,"cluster":"0000-0000-0000-0007","revision":7,"at_ms":1700000000000,"asked":ASKED}"#;
    let entry = r#"{"key":"x/a/file/one","value":"e30="}"#;
    let inherited = r#"{"key":"x/b/file/two \u00fc","value":"/wA=","inherited":true}"#;
    let sum = r#"{"sum":"00"}"#;
    let files = [
        [head.replace("ASKED", r#"[{"kind":"file","hosts":["a*"]},{"kind":"msg","name":"n"}]"#), entry.to_owned()],
        [head.replace("ASKED", "[]"), inherited.to_owned()],
        [head.replace("ASKED", "[]").replace("1700000000000", "18446744073709551615"), entry.to_owned()],
    ];
    let seed = |(nth, [head, entry]): (usize, &[String; 2])| {
        ("collected", format!("collected-{nth}"), format!("{head}\n{entry}\n{sum}\n").into_bytes())
    };
    files.iter().enumerate().map(seed).collect()
}

/// One request in both encodings.
fn etcd_request<T: Message>(name: &str, json: &str) -> [Seed; 2] {
    let request: T = Codec::Json.decode(&Bytes::from(json.to_owned())).expect("it is a request");
    [("etcd_grpc", name.to_owned(), Codec::Grpc.encode(&request)), ("etcd_json", name.to_owned(), json.into())]
}

fn etcd_requests() -> Vec<Seed> {
    let range = r#"{"key":"YQ==","rangeEnd":"AA==","limit":"2","revision":-1,"sort_order":"DESCEND","sort_target":9}"#;
    let put = r#"{"key":"YQ==","value":"-_8=","lease":"9223372036854775807","prev_kv":true,"ignore_value":null}"#;
    let delete = r#"{"key":"YQ==","range_end":"Yg==","prev_kv":true}"#;
    let compare = r#"{"result":"LESS","target":"MOD","key":"YQ==","mod_revision":7,"range_end":"Yg=="}"#;
    let ops = format!(r#"{{"request_range":{range}}},{{"request_put":{put}}},{{"request_delete_range":{delete}}}"#);
    let txn = format!(r#"{{"compare":[{compare}],"success":[{ops}],"failure":[{{}}]}}"#);
    let nested =
        |depth: usize| (1..depth).fold(txn.clone(), |inner, _| format!(r#"{{"failure":[{{"request_txn":{inner}}}]}}"#));
    let watch = r#"{"create_request":{"key":"YQ==","start_revision":3,"filters":["NOPUT",1],"progress_notify":true}}"#;
    let renewals = etcd_request::<messages::Lease>("renewals", r#"{"ID":"7"}"#);
    [
        etcd_request::<messages::RangeRequest>("range", range),
        etcd_request::<messages::PutRequest>("put", put),
        etcd_request::<messages::DeleteRangeRequest>("delete", delete),
        etcd_request::<messages::TxnRequest>("txn", &txn),
        etcd_request::<messages::TxnRequest>("deepest", &nested(4)),
        etcd_request::<messages::TxnRequest>("too-deep", &nested(5)),
        etcd_request::<messages::CompactionRequest>("compact", r#"{"revision":"5","physical":true}"#),
        etcd_request::<messages::WatchRequest>("watch", watch),
        etcd_request::<messages::WatchRequest>("cancel", r#"{"cancel_request":{"watch_id":1},"progress_request":{}}"#),
        etcd_request::<messages::LeaseGrantRequest>("grant", r#"{"TTL":30,"ID":0}"#),
        etcd_request::<messages::LeaseTimeToLiveRequest>("time-left", r#"{"ID":7,"keys":true}"#),
        etcd_request::<messages::AlarmRequest>("alarm", r#"{"action":"DEACTIVATE"}"#),
        etcd_request::<messages::Empty>("empty", " {}\n"),
        renewals.map(|(target, name, bytes)| (target, name, bytes.repeat(3))),
    ]
    .concat()
}

/// A frame of the store with a correct header: kind, version, payload.
fn frame(kind: u8, version: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = [&[kind, version, 0, 0, 0, 0, 0, 0, 0, 0], payload].concat();
    super::targets::store::correct_checksum(&mut frame);
    frame
}

/// A consensus message with correct checksums.
fn message(kind: u8, payload: &[u8]) -> Vec<u8> {
    let frame = [&[b'm', b'g', 1, kind], [0; 56].as_slice(), payload, &[0; 4]].concat();
    super::targets::messages::with_frame_checksums(&frame).expect("it is long enough")
}

/// Inputs that announce more elements than they have. Each must be rejected without a large allocation.
pub(crate) fn wrong_lengths() -> Vec<Seed> {
    let mut seeds = Vec::new();
    for count in [1 << 20, 1 << 31, (1 << 32) - 1, 1 << 40, 1 << 63, u64::MAX] {
        let count64 = count.to_le_bytes();
        let count32 = u32::try_from(count).unwrap_or(u32::MAX).to_le_bytes();
        let mut add = |target, name: &str, bytes: Vec<u8>| seeds.push((target, format!("{name}-{count:x}"), bytes));
        // An append with a vote, no previous log id, and `count` entries.
        let append = [&[0; 4], [0; 17].as_slice(), &[0], &count64, &[1; 64]].concat();
        add("wire_request", "entries", message(1, &append));
        for variant in 0..16_u32 {
            let body = [variant.to_le_bytes().as_slice(), &count64, &count64, &count64, &count64, &count64].concat();
            add("wire_request", &format!("counts-{variant}"), message(1, &body));
            add("wire_answer", &format!("counts-{variant}"), message(2, &body));
        }
        for (target, variant) in [("wire_meta", 0_u32), ("wire_membership", 1)] {
            // No log id, then `count` sets of voters; or one set with `count` voters.
            add(target, "sets", [&variant.to_le_bytes(), [0, 0].as_slice(), &count64, &[0; 64]].concat());
            add(
                target,
                "voters",
                [&variant.to_le_bytes(), [0].as_slice(), &1_u64.to_le_bytes(), &count64, &[0; 64]].concat(),
            );
        }
        let entry = |tag, carried: &[u8]| {
            let length = u32::try_from(carried.len()).expect("it is short").to_le_bytes();
            [[2].as_slice(), &[0; 24], &[tag], &length, carried].concat()
        };
        add("record", "command", [[2].as_slice(), &[0; 24], &[1], &count32, &[1; 64]].concat());
        add("record", "sets", entry(2, &[count32.as_slice(), &[0; 64]].concat()));
        add("record", "voters", entry(2, &[&1_u32.to_le_bytes(), count32.as_slice(), &[0; 64]].concat()));
        add("record", "members", entry(2, &[&0_u32.to_le_bytes(), count32.as_slice(), &[0; 64]].concat()));
        for variant in [0_u32, 3, 6, 9, 10, 12, 13, 27] {
            let body = [variant.to_le_bytes().as_slice(), &count64, &count64, &count64, &count64, &[0; 64]].concat();
            let bare = [[0].as_slice(), &(body.len() as u64).to_le_bytes(), &body].concat();
            add("store_request", &format!("body-{variant}"), frame(2, 1, &bare));
        }
        add("store_request", "bytes", frame(2, 1, &[[0].as_slice(), &count64, &[0; 64]].concat()));
        add("store_command", "host", frame(1, 1, &[count64.as_slice(), &[b'a'; 64]].concat()));
        add("store_outcome", "variant", frame(3, 1, &[count64, count64].concat()));
        add("store_outcome", "answers", frame(3, 1, &[[0; 8].as_slice(), &[13, 0, 0, 0], &count64, &[0; 64]].concat()));
        add("etcd_grpc", "message", [[0].as_slice(), &count32, &[0x12, 0xff, 0xff, 0xff, 0x7f]].concat());
        let head = frame(32, 1, &[[0; 4].as_slice(), &[0; 24]].concat());
        for variant in 1..7_u32 {
            let section = frame(32, 1, &[variant.to_le_bytes().as_slice(), &count64, &[0; 64]].concat());
            add("store_snapshot", &format!("section-{variant}"), [head.clone(), section].concat());
        }
        add("store_snapshot", "frame", [[32, 1].as_slice(), &count32, &[0; 64]].concat());
        let snapshot = |meta: &[u8], piece: &[u8]| {
            [b"mgmtsnap".as_slice(), &1_u32.to_le_bytes(), meta, &[0; 4], &[0; 30], piece, &[0; 64]].concat()
        };
        add("snapshot_file", "meta", snapshot(&count32, &[]));
        add("snapshot_file", "piece", snapshot(&30_u32.to_le_bytes(), &count32));
    }
    seeds
}

/// Inputs with as many of the smallest elements as possible. Decoding them needs the most memory for their length.
pub(crate) fn dense_inputs() -> Vec<Seed> {
    let many = |count: usize, one: &[u8]| [&(count as u64).to_le_bytes(), one.repeat(count).as_slice()].concat();
    let append = [&[0; 4], [0; 17].as_slice(), &[0], &many(2000, &[0; 28]), &[0]].concat();
    let stored = |variant: u32, log_ids: &[u8], rest: &[u8]| [&variant.to_le_bytes(), log_ids, rest].concat();
    let (sets, voters) = (many(8000, &[0; 8]), (0..8000_u64).flat_map(u64::to_le_bytes).collect::<Vec<_>>());
    let voters = [&1_u64.to_le_bytes(), &8000_u64.to_le_bytes(), voters.as_slice()].concat();
    let members: Vec<u8> = (0..1000_u64).flat_map(|id| [&id.to_le_bytes(), [0; 40].as_slice()].concat()).collect();
    let members = [&0_u64.to_le_bytes(), &1000_u64.to_le_bytes(), members.as_slice()].concat();
    let request = |body: &[u8]| frame(2, 1, &[[0].as_slice(), &(body.len() as u64).to_le_bytes(), body].concat());
    let exports = [&9_u32.to_le_bytes(), [0; 8].as_slice(), &many(2000, &[0; 17])].concat();
    let expired = [&6_u32.to_le_bytes(), many(1000, &[0; 8]).as_slice()].concat();
    // Deletions of the shortest key.
    let deletions = many(512, &[&1_u32.to_le_bytes(), 3_u64.to_le_bytes().as_slice(), b"k/a"].concat());
    let txn = [&3_u32.to_le_bytes(), [0; 8].as_slice(), &deletions, &deletions].concat();
    let leases =
        (1..1500_u64).flat_map(|id| [&id.to_le_bytes(), 1_u64.to_le_bytes().as_slice(), b"a", &[9, 0, 0, 0]].concat());
    let leases = [&2_u32.to_le_bytes(), 1499_u64.to_le_bytes().as_slice(), &leases.collect::<Vec<_>>()].concat();
    let snapshot = [frame(32, 1, &[0; 28]), frame(32, 1, &leases)].concat();
    let record = |carried: &[u8]| {
        let length = u32::try_from(carried.len()).expect("it is short").to_le_bytes();
        [[2].as_slice(), &[0; 24], &[2], &length, carried].concat()
    };
    let ids: Vec<u8> = (0..1024_u64).flat_map(u64::to_le_bytes).collect();
    let configs =
        [&8_u32.to_le_bytes(), [&1024_u32.to_le_bytes(), ids.as_slice()].concat().repeat(8).as_slice(), &[0; 4]]
            .concat();
    let seed = |target, name: &str, bytes| (target, name.to_owned(), bytes);
    vec![
        seed("wire_request", "entries", message(1, &append)),
        seed("wire_meta", "sets", stored(0, &[0, 0], &sets)),
        seed("wire_membership", "sets", stored(1, &[0], &sets)),
        seed("wire_membership", "voters", stored(1, &[0], &voters)),
        seed("wire_membership", "members", stored(1, &[0], &members)),
        seed("record", "configs", record(&configs)),
        seed("store_request", "exports", request(&exports)),
        seed("store_request", "expired", request(&expired)),
        seed("store_request", "txn", request(&txn)),
        seed("store_snapshot", "leases", snapshot),
    ]
}

/// Texts to start from.
const EXPRESSIONS: [&str; 5] = [
    "a {{ 1 < n <= 3 and 'c' not in l }} ä {{ {'a': {'b': '}}'}}.a.b }}",
    "{{ l|select('==', 'a')|join(\"\\n\") if m.k is not none else error('x') }}",
    "{{ file('/none/' ~ l[0]) == t }}",
    "{{ [n, m]|json }}{{ t is version('1.9', '>') }}",
    r"{{ t|regex_replace('(?i)(?P<a>[^a-c\\d]+?){1,2}(?<!b)\\1|\\b$', '\\g<a>') }}",
];
