//! A client of the store. It repeats an operation with the same sequence number while the outcome is unknown, and
//! records every answer.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use mgmt_consensus::PeerId;
use mgmt_consensus::replica::ProposeError;
use mgmt_consensus::testing::SimRuntime;
use mgmt_store::command::{
    Command, CommandBody, Compare, ExportChange, IdempotencyKey, Origin, Relation, StoreRequest, Test, Txn, TxnOp,
};
use mgmt_store::model::limits::LEVEL_SCALE;
use mgmt_store::{HostName, Key, LeaseId, PeerRole, Revision};
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;

use crate::checks::Violation;
use crate::checks::history::{OperationId, SimKeyValue, SimOperation, SimOperationCall, SimOperationEnd, SimReply};
use crate::plan::OperationWeights;
use crate::run::{RunningHost, SimulationRun};
use crate::translate;

/// The time limit of one attempt.
const ATTEMPT_TIME_MAX: Duration = Duration::from_millis(1_500);
/// The most attempts for one operation.
const ATTEMPTS_MAX: usize = 6;
/// The time at the start of a run, in milliseconds since 1970.
pub(crate) const EPOCH_MS: u64 = 1_700_000_000_000;

/// The prefix of the names of exports.
const EXPORT: &str = "e";

/// A client that reads and writes keys.
pub(crate) struct SimClient {
    number: usize,
    stage: SimulationRun,
    random: Random,
    /// The host that receives its requests until one fails.
    host: usize,
    /// The session and its last sequence number.
    session: Option<(u64, u64)>,
    /// The lease that it holds.
    lease: Option<u64>,
    /// The generation of its last published exports.
    generation: u64,
    /// The keys as it last read them.
    known: BTreeMap<String, SimKeyValue>,
    /// Whether it knows that the feature level allows transactions on ranges.
    has_ranges: bool,
}

/// The result of one attempt.
enum AttemptResult {
    /// The command was applied at this index.
    Done { index: u64, reply: SimReply },
    /// The command was certainly not applied.
    NotDone,
    /// The command may have been applied.
    Unknown,
}

impl SimClient {
    pub(crate) fn new(number: usize, stage: SimulationRun, random: Random) -> Self {
        let host = number % stage.hosts();
        Self {
            number,
            stage,
            random,
            host,
            session: None,
            lease: None,
            generation: 0,
            known: BTreeMap::new(),
            has_ranges: false,
        }
    }

    /// Runs random operations until the workload ends.
    pub(crate) async fn run(mut self) {
        self.stage.client(true);
        let (mut done, mut pause_max) = (0, self.stage.plan().pause_max);
        while !self.stage.is_over() {
            let mix = self.stage.plan().mix.clone();
            self.run_operation(&mix).await;
            done += 1;
            if done == self.stage.plan().fast_operations {
                pause_max = pause_max.max(Duration::from_millis(500));
            }
            let pause = self.random.millis(1, pause_max.as_millis() as u64);
            SimRuntime::sleep(pause).await;
        }
        self.stage.client(false);
    }

    /// Runs one random operation.
    async fn run_operation(&mut self, mix: &OperationWeights) {
        let OperationWeights { put, swap, delete, transaction, lease, lock, read, read_local, publish } = *mix;
        let weights = [put, swap, delete, transaction, lease, lock, read, read_local, publish];
        let mut drawn: usize = self.random.below(weights.iter().sum());
        let kind = weights.iter().position(|weight| {
            let here = drawn < *weight;
            drawn = drawn.wrapping_sub(*weight);
            here
        });
        let key = self.key();
        match kind {
            Some(0) => drop(self.put(&key, None).await),
            Some(1) => self.swap(&key).await,
            Some(2) => drop(self.write(CommandBody::Delete { key: key_of(&key) }).await),
            Some(3) => self.transaction().await,
            Some(4) => self.lease().await,
            Some(5) => self.lock().await,
            Some(6) => self.read(&key, true).await,
            Some(8) => self.publish().await,
            _ => {
                let prefix = self.random.pick(&["k/", "k/t", "k/l"]);
                self.read(prefix, false).await;
            }
        }
    }

    /// A write and a read, which must succeed after the last fault.
    pub(crate) async fn write_and_read(&mut self) -> bool {
        let key = self.key();
        self.put(&key, None).await == Some(SimReply::Done) && self.read_one(&key, true).await
    }

    /// A key that is used only in operations on a single key, so that its history can be checked alone.
    fn key(&mut self) -> String {
        format!("k/p{}", self.random.below(self.stage.plan().keys))
    }

    fn value(&mut self) -> std::sync::Arc<[u8]> {
        let (session, sequence) = self.session.unwrap_or_default();
        let most = self.stage.plan().value_bytes_max as u64;
        let length = usize::try_from(self.random.range(1..most + 1)).expect("short");
        format!("{}.{session}.{} {}", self.number, sequence + 1, "v".repeat(length)).into_bytes().into()
    }

    async fn put(&mut self, key: &str, lease: Option<LeaseId>) -> Option<SimReply> {
        let value = self.value();
        self.write(CommandBody::Put { key: key_of(key), value, lease }).await
    }

    async fn swap(&mut self, key: &str) {
        let test = match self.known.get(key) {
            Some(found) => Test::Value(true, found.value.clone().into_bytes().into()),
            None => Test::Present(false),
        };
        let then = vec![TxnOp::Put { key: key_of(key), value: self.value(), lease: None }];
        let compare = vec![Compare::Key(key_of(key), test)];
        self.write_txn(Txn { compare, then, otherwise: Vec::new() }).await;
    }

    async fn transaction(&mut self) {
        let some: Vec<String> = (0..1 + self.random.below(3)).map(|_| format!("k/t{}", self.random.below(5))).collect();
        let compare = some.iter().map(|key| {
            let test = match self.known.get(key) {
                Some(found) if self.random.chance(50) => Test::Modify(Relation::Equal, Revision(found.modified)),
                Some(found) => Test::Value(true, found.value.clone().into_bytes().into()),
                None => Test::Present(false),
            };
            Compare::Key(key_of(key), test)
        });
        let compare = compare.collect();
        let ops = |client: &mut Self| -> Vec<TxnOp> {
            let first = client.random.below(5);
            let keys = (0..client.random.below(4)).map(|n| key_of(&format!("k/t{}", (first + n) % 5)));
            let op = |key: Key| match client.random.chance(70) {
                true => TxnOp::Put { key, value: client.value(), lease: None },
                false => TxnOp::Delete { key },
            };
            keys.collect::<Vec<_>>().into_iter().map(op).collect()
        };
        let (then, otherwise) = (ops(self), ops(self));
        self.write_txn(Txn { compare, then, otherwise }).await;
        self.read("k/t", true).await;
    }

    async fn write_txn(&mut self, txn: Txn) {
        if self.stage.plan().has_ranges() && !self.has_ranges {
            let end = self.attempts(None, CommandBody::FeatureLevel { level: LEVEL_SCALE }).await;
            self.has_ranges = matches!(end, SimOperationEnd::Known { reply: SimReply::Done, .. });
        }
        let body =
            if self.has_ranges { CommandBody::RangeTxn(translate::on_ranges(txn)) } else { CommandBody::Txn(txn) };
        if let Some(SimReply::Refused(evidence)) = self.write(body).await.filter(|_| self.has_ranges) {
            self.stage.book().report_violation(Violation { rule: "commands succeed", evidence });
        }
    }

    async fn lease(&mut self) {
        let Some(lease) = self.lease else {
            if let Some(SimReply::Leased(lease)) = self.write(CommandBody::LeaseGrant { ttl_s: 10 }).await {
                self.lease = Some(lease);
            }
            return;
        };
        match self.random.below(4) {
            0 => {
                self.lease = None;
                drop(self.write(CommandBody::LeaseRevoke { lease: LeaseId(lease) }).await);
            }
            1 => {
                self.lease = None;
                drop(self.write(CommandBody::LeaseExpire { leases: vec![LeaseId(lease)] }).await);
            }
            _ => {
                let key = format!("k/l{}", self.random.below(6));
                drop(self.put(&key, Some(LeaseId(lease))).await);
            }
        }
    }

    async fn lock(&mut self) {
        let Some(lease) = self.lease else { return self.lease().await };
        let lock = Key::lock(self.random.pick(&["a", "b"])).expect("it is a name");
        let lease = LeaseId(lease);
        let body = match self.random.chance(60) {
            true => CommandBody::Acquire { lock, lease, count: 1, wait: self.random.chance(70) },
            false => CommandBody::Release { lock, lease },
        };
        drop(self.write(body).await);
    }

    /// Replaces all its exports, whose values contain their number. Then checks that the exports of some client are
    /// complete.
    async fn publish(&mut self) {
        let prefix = format!("x/{}", name_of(self.number));
        let barrier = |asked: RunningHost| async move {
            asked.replica.read_barrier(ATTEMPT_TIME_MAX).await.is_ok().then_some(asked.shared)
        };
        let HostAnswer::Answer(Some(shared)) = self.on_host(barrier).await else { return };
        let (_, before) = translate::read(&shared, &prefix);
        let base = Revision(before.get(&prefix).map_or(0, |manifest| manifest.modified));
        self.generation += 1;
        let (generation, count) = (self.generation, 1 + self.random.below(4));
        let value = format!("generation {generation} of {count}").into_bytes();
        let name = |n: usize| format!("{EXPORT}{n}");
        let gone = (0..5).filter(|n| *n >= count && before.contains_key(&format!("{prefix}/file/{}", name(*n))));
        let change = |n: usize, value: Option<&Vec<u8>>| ExportChange {
            kind: "file".into(),
            name: name(n).into(),
            value: value.map(|value| value.clone().into()),
        };
        let changes = (0..count).map(|n| change(n, Some(&value))).chain(gone.map(|n| change(n, None))).collect();
        drop(self.write(CommandBody::ExportPublish { generation, base, staged: 0, changes }).await);
        let (host, whose) = (self.random.below(self.stage.hosts()), self.random.below(self.stage.plan().clients));
        let Some(asked) = self.stage.running_host(host) else { return };
        let prefix = format!("x/{}/", name_of(whose));
        let (revision, found) = translate::read(&asked.shared, &prefix);
        let Some(any) = found.values().next() else { return };
        let whole = found.values().all(|one| one.value == any.value && one.modified == any.modified)
            && any.value.ends_with(&format!("of {}", found.len()));
        if !whole {
            let what = format!("h{host} at {revision}: {found:?}");
            self.stage.book().report_violation(Violation { rule: "exports are replaced as a whole", evidence: what });
        }
    }

    /// Proposes a command and records the result.
    async fn write(&mut self, body: CommandBody) -> Option<SimReply> {
        if self.session.is_none() {
            self.open().await;
        }
        let (session, sequence) = self.session.as_mut()?;
        *sequence += 1;
        let id = (*session, *sequence);
        let invoked = self.stage.now();
        let call = translate::call(&body);
        let end = self.attempts(Some(id), body).await;
        let reply = match &end {
            SimOperationEnd::Known { reply, .. } => Some(reply.clone()),
            _ => None,
        };
        self.record(Some(id), invoked, call, end);
        reply
    }

    fn record(&mut self, id: Option<OperationId>, invoked: u64, call: SimOperationCall, end: SimOperationEnd) {
        let operation = SimOperation { client: self.number, id, invoked, call, end };
        self.stage.book().trace().line(None, format_args!("c{} {id:?} {}", self.number, describe_end(&operation.end)));
        self.stage.book().operation(operation);
    }

    /// Opens a session. This is not recorded, because a session without a known id has no effect.
    async fn open(&mut self) {
        if let SimOperationEnd::Known { reply: SimReply::Opened(session), .. } =
            self.attempts(None, CommandBody::SessionOpen).await
        {
            self.session = Some((session, 0));
        }
    }

    /// Tries several hosts until one knows the outcome.
    async fn attempts(&mut self, id: Option<OperationId>, body: CommandBody) -> SimOperationEnd {
        let ticket = id.map(|(session, sequence)| IdempotencyKey { session, sequence });
        let request = StoreRequest { idempotency_key: ticket, body };
        let mut perhaps = false;
        for _ in 0..ATTEMPTS_MAX {
            let at_ms = EPOCH_MS + self.stage.now() / 1_000_000;
            let command = Command { origin: origin(self.number), at_ms, request: request.clone() }.encode();
            let host = self.host;
            let proposed =
                self.on_host(move |asked| async move { asked.replica.propose(command, ATTEMPT_TIME_MAX).await }).await;
            if let HostAnswer::Answer(Err(error)) = &proposed {
                let line = format!("c{} {id:?} by h{host}: {error}", self.number);
                self.stage.book().trace().line(None, line);
            }
            match Self::classify(proposed) {
                AttemptResult::Done { index, reply } => {
                    return SimOperationEnd::Known { returned: self.stage.now(), index, reply };
                }
                AttemptResult::NotDone => {}
                AttemptResult::Unknown => perhaps = true,
            }
            // An operation without a sequence number must not be repeated.
            if self.stage.is_broken() || (perhaps && id.is_none()) {
                break;
            }
            let pause = self.random.millis(5, 200);
            SimRuntime::sleep(pause).await;
        }
        if perhaps { SimOperationEnd::Unknown } else { SimOperationEnd::NotDone }
    }

    fn classify(proposed: HostAnswer<Result<mgmt_consensus::replica::ProposalResult, ProposeError>>) -> AttemptResult {
        match proposed {
            HostAnswer::NotSent => AttemptResult::NotDone,
            HostAnswer::NoAnswer | HostAnswer::Answer(Err(ProposeError::Unknown(_))) => AttemptResult::Unknown,
            HostAnswer::Answer(Err(_)) => AttemptResult::NotDone,
            HostAnswer::Answer(Ok(proposed)) => match translate::reply(&proposed.outcome) {
                Some(reply) => AttemptResult::Done { index: proposed.index, reply },
                None => AttemptResult::Unknown,
            },
        }
    }

    async fn read(&mut self, prefix: &str, linearizable: bool) {
        let _what_it_says_is_written_down = self.read_one(prefix, linearizable).await;
    }

    async fn read_one(&mut self, prefix: &str, linearizable: bool) -> bool {
        let invoked = self.stage.now();
        let barrier = move |asked: RunningHost| async move {
            // The state must belong to the replica that passed the barrier. The host may have another replica soon.
            let passed = !linearizable || asked.replica.read_barrier(ATTEMPT_TIME_MAX).await.is_ok();
            passed.then_some(asked.shared)
        };
        let HostAnswer::Answer(Some(shared)) = self.on_host(barrier).await else { return false };
        let (revision, found) = translate::read(&shared, prefix);
        self.known.retain(|key, _| !key.starts_with(prefix));
        self.known.extend(found.clone());
        let end = SimOperationEnd::Known { returned: self.stage.now(), index: revision, reply: SimReply::Read(found) };
        self.record(None, invoked, SimOperationCall::Read { prefix: prefix.to_owned(), linearizable }, end);
        true
    }

    /// Sends a request to the current host. Chooses another host if it does not answer.
    async fn on_host<F, T>(&mut self, ask: impl FnOnce(RunningHost) -> F) -> HostAnswer<T>
    where
        F: Future<Output = T> + Send + 'static,
        T: Send + 'static,
    {
        let Some(asked) = self.stage.running_host(self.host).filter(|_| !self.random.chance(5)) else {
            self.change_host();
            return HostAnswer::NotSent;
        };
        let life = asked.life.clone();
        match SimRuntime::timeout(ATTEMPT_TIME_MAX * 2, life.run(ask(asked))).await {
            Ok(Some(answer)) => HostAnswer::Answer(answer),
            Ok(None) | Err(_) => {
                self.change_host();
                HostAnswer::NoAnswer
            }
        }
    }

    fn change_host(&mut self) {
        self.host = self.random.below(self.stage.hosts());
    }
}

/// The result of a request to a host.
enum HostAnswer<T> {
    /// The host does not run or has no replica. No request was sent.
    NotSent,
    /// A request was sent but not answered.
    NoAnswer,
    /// The host answered.
    Answer(T),
}

fn describe_end(end: &SimOperationEnd) -> String {
    match end {
        SimOperationEnd::Known { index, reply: SimReply::Read(found), .. } => {
            format!("read {} keys at {index}", found.len())
        }
        SimOperationEnd::Known { index, reply, .. } => format!("{reply:?} at {index}"),
        SimOperationEnd::NotDone => "not done".to_owned(),
        SimOperationEnd::Unknown => "unknown".to_owned(),
    }
}

fn key_of(text: &str) -> Key {
    Key::parse(text).expect("it is a key")
}

/// Clients are admins here. Other tests check permissions.
pub(crate) fn origin(number: usize) -> Origin {
    let host = HostName::parse(&name_of(number)).expect("it is a name");
    Origin { host, peer: PeerId(number as u128 + 1), role: PeerRole::Admin }
}

pub(crate) fn name_of(number: usize) -> String {
    format!("client{number}")
}
