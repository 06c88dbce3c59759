//! Runs the scripts in `testdata/keyspace` on the state of the store.
//!
//! A script is a list of blocks. Each block has commands, a line `----`, the outcome and the events of each command,
//! and an empty line. Every command is encoded and decoded. A second replica applies it too, and must reach the same
//! state. Words:
//!
//! - `as HOST [agent|master|admin] [peer=N]`: the sender from now on. `at MS`, `wait MS`: the leader's time.
//! - `4/1 COMMAND`: sends it as number 1 of session 4. `again`: repeats the last command, byte for byte.
//! - `put KEY VALUE [lease=N]` (a value `*100` is 100 bytes), `delete KEY`, `delete-prefix PREFIX`,
//!   `txn if k/a version = 0, k/b absent then put k/a 1, delete k/b else put k/c 2`
//! - `grant SECONDS`, `revoke LEASE`, `expire LEASE…`; `lock NAME LEASE [count=N] [try]`, `unlock NAME LEASE`
//! - `stage GENERATION KIND:NAME=VALUE… KIND:NAME…` stages export changes. Without a value the export is withdrawn, and
//!   a NAME may be `1..9`. `publish GENERATION base=N staged=N …` publishes them. `forget HOST`
//! - `admit HOST peer=N ROLE [replace] [levels=1-2] [zone=a/b] [address=A]`, `update HOST …`, `remove HOST`
//! - `token ID ROLE [host=H] [uses=N] [replace] expires=MS`, `consume ID HOST USED`, `revoke-token ID`
//! - `ideal N`, `allow PATTERN PREFIX`, `disallow …`, `feature N`, `open`, `close SESSION`
//! - `quiet N COMMAND`: sends it N times, and prints only the last outcome; `%` is the number.
//! - `show PREFIX`: prints the entries. `events AFTER`: prints the history. `snapshot`: continues from a snapshot.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::sync::Arc;

use mgmt_consensus::machine::FrozenState;
use mgmt_consensus::{PeerId, StateMachine};
use mgmt_store::command::{Compare, ExportChange, Prefix, Relation, Test, Txn, TxnOp};
use mgmt_store::model::record::{FeatureLevels, LockClaim, PeerRecord, TokenRecord};
use mgmt_store::{
    Command, CommandBody, CommandEffect, CommandOutcome, HostName, IdempotencyKey, Key, KeyChange, KeyEntry, KeyEvent,
    Keyspace, LeaseId, Origin, PeerRole, Revision, StoreHandle, StoreMachine, StoreRequest, ValueBytes,
};

struct ScriptRun {
    machine: StoreMachine,
    replica: Keyspace,
    origin: Origin,
    at_ms: u64,
    index: u64,
    last: bytes::Bytes,
    out: String,
}

fn text(value: &[u8]) -> String {
    if value.len() > 40 && value.iter().all(|byte| *byte == value[0]) {
        return format!("*{}", value.len());
    }
    String::from_utf8_lossy(value).into_owned()
}

fn value(word: &str) -> ValueBytes {
    match word.strip_prefix('*') {
        Some(length) => vec![b'x'; length.parse().unwrap()].into(),
        None => word.as_bytes().into(),
    }
}

/// The readable form of a record, for keys whose values are records.
fn content(keyspace: &Keyspace, key: &Key, entry: &KeyEntry) -> String {
    let claims = |claims: &[LockClaim]| {
        let one = |claim: &LockClaim| format!("{}@{} fence {}", claim.lease.0, claim.host, claim.fence);
        claims.iter().map(one).collect::<Vec<_>>().join(", ")
    };
    if let Some(lock) = keyspace.lock(key) {
        return format!(
            "{} of {}: [{}] waiting [{}]",
            lock.holders.len(),
            lock.count,
            claims(&lock.holders),
            claims(&lock.waiters)
        );
    }
    if let Some(host) = key.as_str().strip_prefix("x/").filter(|host| !host.contains('/')) {
        let (_, manifest) = keyspace.manifest(&host.parse().unwrap()).unwrap();
        return format!("generation {}, {} exports, {} bytes", manifest.generation, manifest.count, manifest.bytes);
    }
    if let Some(host) = key.as_str().strip_prefix(Key::PEERS) {
        let peer = keyspace.peer(&host.parse().unwrap()).unwrap();
        let (zone, addresses) = (peer.zone.join("/"), peer.addresses.join(","));
        let FeatureLevels { min, max } = peer.versions;
        return format!(
            "peer {} {} admitted {} levels {min}-{max} [{zone}] [{addresses}]",
            peer.peer.0, peer.role, peer.admitted
        );
    }
    if let Some(id) = key.as_str().strip_prefix(Key::TOKENS) {
        let (_, token) = keyspace.tokens().find(|(known, _)| *known == id).unwrap();
        return format!("{} used {} of {:?} until {}", token.role, token.used, token.uses, token.expires_ms);
    }
    match key.as_str() {
        "_/ideal" => keyspace.ideal_size().to_string(),
        "_/feature" => keyspace.feature_level().to_string(),
        _ => text(&entry.value),
    }
}

fn outcome_text(outcome: &CommandOutcome) -> String {
    let what = match &outcome.result {
        Ok(CommandEffect::Applied) => "done".into(),
        Ok(CommandEffect::Unchanged) => "unchanged".into(),
        Ok(CommandEffect::Put { version }) => format!("version {version}"),
        Ok(CommandEffect::Deleted { count }) => format!("deleted {count}"),
        Ok(CommandEffect::Txn { held, deleted }) => format!("held {held}, deleted {deleted}"),
        Ok(CommandEffect::Leased { lease, ttl_s }) => format!("lease {} for {ttl_s} s", lease.0),
        Ok(CommandEffect::Expired { through }) => format!("through {through}"),
        Ok(CommandEffect::Held { fence }) => format!("held, fence {fence}"),
        Ok(CommandEffect::Waiting { before }) => format!("waiting, {before} before"),
        Ok(CommandEffect::Staged { count }) => format!("staged {count}"),
        Ok(CommandEffect::TokenUsed { role, replace }) => format!("makes {role}, replace {replace}"),
        Ok(CommandEffect::Session { session }) => format!("session {session}"),
        Ok(CommandEffect::RangeTxn(answer)) => format!("{answer:?}"),
        Err(refusal) => format!("refused: {refusal}"),
    };
    format!("{}: {what}", outcome.revision)
}

impl ScriptRun {
    fn new() -> Self {
        Self {
            machine: StoreMachine::with_history(16, 1 << 20),
            replica: Keyspace::default(),
            origin: Origin { host: "boss".parse().unwrap(), peer: PeerId(1), role: PeerRole::Admin },
            at_ms: 0,
            index: 0,
            last: bytes::Bytes::new(),
            out: String::new(),
        }
    }

    fn shared(&self) -> Arc<StoreHandle> {
        self.machine.shared()
    }

    fn apply(&mut self, bytes: bytes::Bytes, print: bool) {
        self.index += 1;
        if matches!(Command::decode(&bytes), Err(mgmt_store::command::DecodeError::Unknown(_))) {
            assert!(StoreMachine::new().apply(self.index, &bytes).is_err());
            return writeln!(self.out, "never in the log of this version: a replica would stop").unwrap();
        }
        let early_refusal = Command::decode(&bytes)
            .ok()
            .and_then(|command| self.replica.early_refusal(&command.origin, command.at_ms, &command.request));
        self.last = bytes.clone();
        let outcome = self.machine.apply(self.index, &bytes).unwrap();
        let mut events = Vec::new();
        assert_eq!(self.replica.apply_bytes(self.index, &bytes, &mut events).unwrap(), outcome, "replicas agree");
        if let Some(refusal) = early_refusal {
            assert_eq!(CommandOutcome::decode(&outcome).unwrap().result, Err(refusal), "the early refusal differs");
        }
        self.machine.batch_applied(self.index);
        let (shared, out) = (self.shared(), &mut self.out);
        if print {
            writeln!(out, "{}", outcome_text(&CommandOutcome::decode(&outcome).unwrap())).unwrap();
            shared.read(|keyspace| events.iter().take(8).for_each(|event| print_event(out, keyspace, event)));
            if events.len() > 8 {
                writeln!(out, "  and {} more", events.len() - 8).unwrap();
            }
        }
        assert_eq!(shared.read(Keyspace::digest), self.replica.digest());
    }

    fn apply_line(&mut self, line: &str) {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let mut words: VecDeque<&str> = rest.split(' ').filter(|word| !word.is_empty()).collect();
        match word {
            "as" => {
                let host: HostName = words.pop_front().unwrap().parse().unwrap();
                let role = words.iter().find_map(|word| role(word)).unwrap_or(PeerRole::Agent);
                let peer = option(&words, "peer").map(|peer| peer.parse().unwrap());
                let known = self.replica.peer(&host).map(|peer| peer.peer);
                self.origin = Origin { host, peer: peer.map(PeerId).or(known).unwrap_or(PeerId(0)), role };
            }
            "at" => self.at_ms = rest.parse().unwrap(),
            "wait" => self.at_ms += rest.parse::<u64>().unwrap(),
            "again" => self.apply(self.last.clone(), true),
            "show" => {
                let (shared, out) = (self.shared(), &mut self.out);
                shared.read(|keyspace| {
                    for (key, entry) in keyspace.prefix(rest) {
                        let lease = entry.lease.map_or(String::new(), |lease| format!(", lease {}", lease.0));
                        let KeyEntry { create_revision: create, mod_revision: modify, version, .. } = entry;
                        let content = content(keyspace, key, entry);
                        writeln!(out, "{key} = {content} ({create}, {modify}, {version}{lease})").unwrap();
                    }
                });
            }
            "events" => match self.shared().events(Revision(rest.parse().unwrap()), usize::MAX) {
                Ok(events) => {
                    let keys: Vec<_> = events.items.iter().map(|e| format!("{} {}", e.revision, e.key)).collect();
                    writeln!(self.out, "through {}: {}", events.through, keys.join(", ")).unwrap();
                }
                Err(compacted) => writeln!(self.out, "{compacted}").unwrap(),
            },
            "snapshot" => self.snapshot(),
            "quiet" => {
                let times: u64 = words.pop_front().unwrap().parse().unwrap();
                let line = Vec::from(words).join(" ");
                for time in 1..=times {
                    self.command(&line.replace('%', &time.to_string()), time == times);
                }
            }
            _ => self.command(line, true),
        }
    }

    fn command(&mut self, line: &str, print: bool) {
        let (idempotency_key, line) = match line.split_once(' ') {
            Some((idempotency_key, line)) if idempotency_key.starts_with(|c: char| c.is_ascii_digit()) => {
                (Some(idempotency_key), line)
            }
            _ => (None, line),
        };
        let idempotency_key = idempotency_key.map(|idempotency_key| {
            let (session, sequence) = idempotency_key.split_once('/').unwrap();
            IdempotencyKey { session: session.parse().unwrap(), sequence: sequence.parse().unwrap() }
        });
        let request = StoreRequest { idempotency_key, body: body(line) };
        let command = Command { origin: self.origin.clone(), at_ms: self.at_ms, request };
        let bytes = command.encode();
        match Command::attest(&command.request.encode(), &self.origin, self.at_ms) {
            Ok(attested) => {
                assert_eq!(attested, bytes, "the leader creates the same bytes");
                assert_eq!(Command::decode(&bytes).unwrap(), command, "{line}");
            }
            Err(_) => self.out.push_str("(not proposed) "),
        }
        self.apply(bytes, print);
    }

    fn snapshot(&mut self) {
        let (second, bytes) = (snapshot(&self.machine), snapshot(&self.machine));
        assert_eq!(second, bytes, "equal states have equal bytes");
        let before = self.shared().read(Keyspace::digest);
        let mut restored = StoreMachine::with_history(16, 1 << 20);
        restored.restore(self.index, &mut bytes.iter().cloned().map(Ok)).unwrap();
        assert_eq!(snapshot(&restored), bytes);
        assert_eq!(restored.shared().read(Keyspace::bytes), self.replica.bytes());
        assert_eq!(restored.shared().read(Keyspace::digest), before);
        self.machine = restored;
    }
}

fn snapshot(machine: &StoreMachine) -> Vec<bytes::Bytes> {
    let mut frozen = machine.freeze();
    std::iter::from_fn(|| frozen.next_chunk()).collect()
}

fn print_event(out: &mut String, keyspace: &Keyspace, event: &KeyEvent) {
    let key = &event.key;
    match &event.change {
        KeyChange::Put(entry) => writeln!(out, "  {key} = {}", content(keyspace, key, entry)).unwrap(),
        KeyChange::Delete => writeln!(out, "  {key} deleted").unwrap(),
    }
}

fn option<'a>(words: &VecDeque<&'a str>, name: &str) -> Option<&'a str> {
    words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

fn role(word: &str) -> Option<PeerRole> {
    PeerRole::ALL.iter().copied().find(|role| role.to_string() == word)
}

fn versions(words: &VecDeque<&str>) -> FeatureLevels {
    let (min, max) = option(words, "levels").unwrap_or("1-1").split_once('-').unwrap();
    FeatureLevels { min: min.parse().unwrap(), max: max.parse().unwrap() }
}

fn parts(words: &VecDeque<&str>, name: &str) -> Vec<Arc<str>> {
    option(words, name).map(|list| list.split('/').map(Arc::from).collect()).unwrap_or_default()
}

fn changes(words: &VecDeque<&str>) -> Vec<ExportChange> {
    let changes = words.iter().filter_map(|word| {
        let (kind, rest) = word.split_once(':')?;
        let (name, content) = rest.split_once('=').map_or((rest, None), |(name, content)| (name, Some(content)));
        let names = match name.split_once("..") {
            Some((from, to)) => (from.parse().unwrap()..=to.parse::<u32>().unwrap()).map(|n| n.to_string()).collect(),
            None => vec![name.to_owned()],
        };
        let change = |name: String| ExportChange { kind: kind.into(), name: name.into(), value: content.map(value) };
        Some(names.into_iter().map(change).collect::<Vec<_>>())
    });
    changes.flatten().collect()
}

fn op(text: &str) -> TxnOp {
    let words: Vec<&str> = text.split_whitespace().collect();
    match words[0] {
        "put" => {
            let lease = words.get(3).and_then(|word| word.strip_prefix("lease="));
            let lease = lease.map(|lease| LeaseId(lease.parse().unwrap()));
            TxnOp::Put { key: words[1].parse().unwrap(), value: value(words.get(2).unwrap_or(&"")), lease }
        }
        "delete" => TxnOp::Delete { key: words[1].parse().unwrap() },
        "delete-prefix" => TxnOp::DeletePrefix { prefix: Prefix::parse(words[1]).unwrap() },
        other => panic!("unknown operation {other}"),
    }
}

fn compare(text: &str) -> Compare {
    let words: Vec<&str> = text.split_whitespace().collect();
    let relation = || *Relation::ALL.iter().find(|relation| relation.to_string() == words[2]).unwrap();
    let number = || words[3].parse().unwrap();
    let test = match words[1] {
        "value" => Test::Value(words[2] == "=", value(words[3])),
        "version" => Test::Version(relation(), number()),
        "modify" => Test::Modify(relation(), Revision(number())),
        "create" => Test::Create(relation(), Revision(number())),
        "lease" => Test::Lease(relation(), number()),
        "present" => Test::Present(true),
        "absent" => Test::Present(false),
        "empty" => return Compare::Empty(Prefix::parse(words[0]).unwrap()),
        other => panic!("unknown comparison {other}"),
    };
    Compare::Key(words[0].parse().unwrap(), test)
}

fn txn(text: &str) -> Txn {
    let (rest, otherwise) = text.split_once("else ").unwrap_or((text, ""));
    let (rest, then) = rest.split_once("then ").unwrap_or((rest, ""));
    let list = |text: &str| {
        let items = text.split(',').map(|item| item.trim().to_owned()).filter(|item| !item.is_empty());
        items.collect::<Vec<_>>()
    };
    Txn {
        compare: list(rest.trim_start_matches("if ")).iter().map(|text| compare(text)).collect(),
        then: list(then).iter().map(|text| op(text)).collect(),
        otherwise: list(otherwise).iter().map(|text| op(text)).collect(),
    }
}

fn body(line: &str) -> CommandBody {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    let words: VecDeque<&str> = rest.split(' ').filter(|word| !word.is_empty()).collect();
    let first = words.front().copied().unwrap_or_default();
    let host = || first.parse().unwrap();
    let number = |at: usize| words[at].parse().unwrap();
    let count = |name| option(&words, name).map_or(0, |count| count.parse().unwrap());
    match word {
        "put" | "delete" | "delete-prefix" => match op(line) {
            TxnOp::Put { key, value, lease } => CommandBody::Put { key, value, lease },
            TxnOp::Delete { key } => CommandBody::Delete { key },
            TxnOp::DeletePrefix { prefix } => CommandBody::DeletePrefix { prefix },
        },
        "txn" => CommandBody::Txn(txn(rest)),
        "grant" => CommandBody::LeaseGrant { ttl_s: rest.parse().unwrap() },
        "revoke" => CommandBody::LeaseRevoke { lease: LeaseId(number(0)) },
        "expire" => CommandBody::LeaseExpire { leases: (0..words.len()).map(|at| LeaseId(number(at))).collect() },
        "lock" => {
            let (lock, lease) = (Key::lock(first).unwrap(), LeaseId(number(1)));
            let count = option(&words, "count").map_or(1, |count| count.parse().unwrap());
            CommandBody::Acquire { lock, lease, count, wait: !words.contains(&"try") }
        }
        "unlock" => CommandBody::Release { lock: Key::lock(first).unwrap(), lease: LeaseId(number(1)) },
        "stage" => CommandBody::ExportStage { generation: number(0), changes: changes(&words) },
        "publish" => {
            let (base, staged) = (Revision(count("base")), u32::try_from(count("staged")).unwrap());
            CommandBody::ExportPublish { generation: number(0), base, staged, changes: changes(&words) }
        }
        "forget" => CommandBody::ExportForget { host: host() },
        "admit" => {
            let peer = PeerRecord {
                peer: PeerId(option(&words, "peer").unwrap().parse().unwrap()),
                role: words.iter().find_map(|word| role(word)).unwrap(),
                addresses: parts(&words, "address"),
                zone: parts(&words, "zone"),
                versions: versions(&words),
                key_hash: [7; 32],
                admitted: Revision::ZERO,
            };
            CommandBody::PeerAdmit { host: host(), peer, replace: words.contains(&"replace") }
        }
        "update" => CommandBody::PeerUpdate {
            host: host(),
            addresses: parts(&words, "address"),
            zone: parts(&words, "zone"),
            versions: versions(&words),
            key_hash: [7; 32],
        },
        "remove" => CommandBody::PeerRemove { host: host() },
        "token" => {
            let token = TokenRecord {
                public_key: [9; 32],
                role: words.iter().find_map(|word| role(word)).unwrap(),
                host: option(&words, "host").map(|host| host.parse().unwrap()),
                replace: words.contains(&"replace"),
                expires_ms: count("expires"),
                uses: option(&words, "uses").map(|uses| uses.parse().unwrap()),
                used: 0,
            };
            CommandBody::TokenCreate { id: first.into(), token }
        }
        "consume" => CommandBody::TokenConsume {
            id: first.into(),
            host: words[1].parse().unwrap(),
            used: words[2].parse().unwrap(),
        },
        "revoke-token" => CommandBody::TokenRevoke { id: first.into() },
        "ideal" => CommandBody::IdealSize { masters: rest.parse().unwrap() },
        "allow" => CommandBody::Allow { hosts: first.into(), prefix: words.get(1).copied().unwrap_or_default().into() },
        "disallow" => {
            CommandBody::Disallow { hosts: first.into(), prefix: words.get(1).copied().unwrap_or_default().into() }
        }
        "feature" => CommandBody::FeatureLevel { level: rest.parse().unwrap() },
        "open" => CommandBody::SessionOpen,
        "close" => CommandBody::SessionClose { session: number(0) },
        other => panic!("unknown word {other}"),
    }
}

fn run(script: &str) -> String {
    let (mut run, mut out) = (ScriptRun::new(), String::new());
    for block in script.split("\n\n").map(str::trim_end).filter(|block| !block.trim().is_empty()) {
        let (before, _) = block.split_once("\n----").unwrap_or((block, ""));
        for line in before.lines().filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#')) {
            run.apply_line(line.split(" #").next().unwrap_or(line).trim());
        }
        writeln!(out, "{before}\n----\n{}", std::mem::take(&mut run.out)).unwrap();
    }
    // Whatever has happened, a snapshot can be taken, and the state continues from it unchanged.
    run.snapshot();
    out
}

/// With `UPDATE_EXPECT=1` the scripts are rewritten. Read the difference before you commit it.
#[test]
fn scripts_lead_to_their_traces() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/keyspace");
    let mut count = 0;
    for entry in std::fs::read_dir(folder).expect("the scripts are part of the project") {
        let path = entry.expect("a readable folder").path();
        let script = std::fs::read_to_string(&path).expect("a readable script");
        expect_test::expect_file![&path].assert_eq(&run(&script));
        count += 1;
    }
    assert!(count >= 11, "only {count} scripts were found");
}
