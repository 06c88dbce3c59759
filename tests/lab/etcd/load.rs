//! Clients that read, write and compare-and-swap through the API, and record what they are told.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use mgmt_etcd::messages::ResponseHeader;
use mgmt_testkit::clients::LoadResult;
use mgmt_testkit::grpc::GrpcError;
use mgmt_testkit::linearizability::{KeyOperation, Nanos, RegisterAction, Value};
use mgmt_testkit::random::Random;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until, wait_within};

use super::HOSTS;
use super::endpoint::{Endpoint, expect_temporary, no_leader};
use crate::tools::network::LabNetwork;
use crate::tools::test_size::short_or_full;

/// The keys are below this one.
pub(super) const FOLDER: &str = "linear";
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Each host has one client with each time limit. The first keeps asking a host that is cut off, and the last waits for
/// its refusal.
const TIMEOUTS: [Duration; 3] = [Duration::from_millis(500), Duration::from_secs(2), WAIT_MAX];
pub(super) const CLIENTS: usize = HOSTS * TIMEOUTS.len();
const KEYS_AT_ONCE: u32 = 4;
/// The checker needs more time for longer histories of a key.
const OPERATIONS_PER_KEY: u32 = 150;

/// What all clients share.
pub(super) struct Load<'a> {
    pub(super) network: &'a LabNetwork,
    pub(super) stopped: AtomicBool,
    /// The values of the acknowledged writes, by the revision in their header.
    pub(super) writes: Mutex<BTreeMap<i64, Value>>,
    /// The highest term that each host has reported.
    pub(super) terms: [AtomicU64; HOSTS],
    writes_by_host: [AtomicU32; HOSTS],
    started: AtomicU32,
    history: Mutex<Vec<KeyOperation>>,
    start: Instant,
}

pub(super) fn value_of(bytes: &[u8]) -> Value {
    std::str::from_utf8(bytes).unwrap().parse().unwrap()
}

impl<'a> Load<'a> {
    pub(super) fn new(network: &'a LabNetwork) -> Self {
        let (stopped, writes, terms, writes_by_host, started, history) = Default::default();
        Self { network, stopped, writes, terms, writes_by_host, started, history, start: Instant::now() }
    }

    /// Runs one client until the load stops. It stays with its host, as the clients of a loopback port do.
    pub(super) fn run_client(&self, number: usize) {
        let (mut client, mut random) = (Client::new(self, number), Random::new(number as u64).fork());
        while !self.stopped.load(SeqCst) {
            let operation = self.started.fetch_add(1, SeqCst);
            let key = first_key(operation) + random.below(KEYS_AT_ONCE);
            let action = match random.below(10_u8) {
                0..5 => RegisterAction::Read(None),
                5..8 => RegisterAction::Swap { was: client.seen.get(&key).copied(), new: operation.into(), held: None },
                _ => RegisterAction::Write(operation.into()),
            };
            let is_answered = client.record(key, action);
            delay_for(if is_answered { random.millis(0, short_or_full(300, 10)) } else { RETRY_DELAY });
        }
    }

    /// Whether each of these hosts acknowledges this many further writes.
    pub(super) fn wait_for_writes(&self, hosts: &[usize], count: u32) -> bool {
        let writes = |host: usize| self.writes_by_host[host - 1].load(SeqCst);
        let wanted: Vec<_> = hosts.iter().map(|host| (*host, writes(*host) + count)).collect();
        wait_within(WAIT_MAX, || wanted.iter().all(|(host, wanted)| writes(*host) >= *wanted)).is_some()
    }

    /// Reads each key once more on each host.
    pub(super) fn finish(&self) -> LoadResult {
        for mut client in (CLIENTS - HOSTS..CLIENTS).map(|number| Client::new(self, number)) {
            for key in 0..first_key(self.started.load(SeqCst)) + KEYS_AT_ONCE {
                wait_until("a key is read after the last fault", || client.record(key, RegisterAction::Read(None)));
            }
        }
        LoadResult { history: std::mem::take(&mut self.history.lock().unwrap()), elapsed: self.start.elapsed() }
    }

    fn now(&self) -> Nanos {
        self.start.elapsed().as_nanos().try_into().unwrap()
    }
}

/// The lowest key that the operation with this number may use.
fn first_key(operation: u32) -> u32 {
    operation / (OPERATIONS_PER_KEY * KEYS_AT_ONCE) * KEYS_AT_ONCE
}

struct Client<'a> {
    load: &'a Load<'a>,
    number: usize,
    api: Option<Endpoint>,
    seen: BTreeMap<u32, Value>,
}

impl<'a> Client<'a> {
    fn new(load: &'a Load<'a>, number: usize) -> Self {
        Self { load, number, api: None, seen: BTreeMap::new() }
    }

    /// Runs one operation. Returns whether it was answered.
    fn record(&mut self, key: u32, mut act: RegisterAction) -> bool {
        let (load, host) = (self.load, self.number % HOSTS + 1);
        let Some(mut api) = self.api.take().or_else(|| Endpoint::connect(load.network, host).ok()) else {
            return false;
        };
        api.0.timeout = TIMEOUTS[self.number / HOSTS];
        let (term, invoked) = (load.terms[host - 1].load(SeqCst), load.now());
        let answer = call(&mut api, &format!("{FOLDER}/{key}"), &mut act).inspect_err(expect_temporary);
        let returned = answer.is_ok().then(|| load.now());
        // "No leader" promises that nothing was done. If the value is read anyway, the checker finds no write of it.
        if answer.is_ok() || !(answer == Err(no_leader()) || matches!(act, RegisterAction::Read(_))) {
            let client = self.number.try_into().unwrap();
            load.history.lock().unwrap().push(KeyOperation { client, key, invoked, returned, act });
        }
        let Ok(header) = answer else { return false };
        assert!(header.raft_term >= term, "the term of host {host} fell from {term}: {header:?}");
        load.terms[host - 1].fetch_max(header.raft_term, SeqCst);
        if let RegisterAction::Write(new) | RegisterAction::Swap { new, held: Some(true), .. } = act {
            let other = load.writes.lock().unwrap().insert(header.revision, new);
            assert_eq!(other, None, "two writes have one revision: {header:?}");
            load.writes_by_host[host - 1].fetch_add(1, SeqCst);
            self.seen.insert(key, new);
        } else if let RegisterAction::Read(Some(value)) = act {
            self.seen.insert(key, value);
        }
        self.api = Some(api);
        true
    }
}

/// Sends an action, and fills in its result.
fn call(api: &mut Endpoint, key: &str, action: &mut RegisterAction) -> Result<ResponseHeader, GrpcError> {
    let header = match action {
        RegisterAction::Read(value) => {
            let answer = api.get(key)?;
            *value = answer.kvs.first().map(|entry| value_of(&entry.value));
            answer.header
        }
        RegisterAction::Write(new) => api.put(key, &new.to_string(), 0)?.header,
        RegisterAction::Swap { was, new, held } => {
            let answer = api.swap(key, was.map(|was| was.to_string()).as_deref(), &new.to_string())?;
            *held = Some(answer.succeeded);
            answer.header
        }
        RegisterAction::Delete { .. } => unreachable!("no client deletes"),
    };
    Ok(header.unwrap())
}
