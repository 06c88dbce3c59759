//! A real etcd and mgmt get the same random requests, by gRPC and by JSON, and must give the same answers.

mod differences;
mod numbers;
mod requests;
mod servers;
mod watches;

use std::collections::{BTreeMap, BTreeSet};

use mgmt_etcd::codec::Codec;
use mgmt_testkit::random::first_seed;
use mgmt_testkit::{is_slow_run, needs};
use serde_json::{Value, json};

use numbers::{Numbers, level, number, visit_fields};
use requests::{KEYS, Requests, encoded};
use servers::Server;
use watches::StreamPair;

const CODECS: [Codec; 2] = [Codec::Grpc, Codec::Json];
/// Requests after which all watches end and all keys are deleted.
const ROUND_REQUESTS: usize = 200;

/// The fields and errors that must have occurred in the answers of each encoding.
const EXPECTED: [(&str, &[&str]); 12] = [
    ("kv/range", &["kvs", "more", "count", "lease", "key is not provided"]),
    ("kv/put", &["prev_kv", "key not found", "requested lease not found", "value is provided", "lease is provided"]),
    ("kv/deleterange", &["deleted", "prev_kvs"]),
    (
        "kv/txn",
        &[
            "succeeded",
            "response_txn",
            "kvs",
            "prev_kv",
            "prev_kvs",
            "key not found",
            "duplicate key given in txn request",
            "too many operations in txn request",
        ],
    ),
    ("kv/compaction", &["required revision is a future revision"]),
    ("lease/grant", &["ID", "too large lease TTL"]),
    ("lease/revoke", &["header", "requested lease not found"]),
    ("lease/keepalive", &["TTL"]),
    ("lease/timetolive", &["grantedTTL", "keys"]),
    ("lease/leases", &["leases"]),
    ("watch", &["created", "watcher range is empty"]),
    ("event", &["type", "value", "prev_kv", "lease"]),
];

struct Judge {
    etcd: Server,
    mgmt: Server,
    numbers: Numbers,
    /// How often each field and error has occurred, by encoding and path.
    seen: BTreeMap<String, usize>,
    /// The keys that were changed twice in one revision, with it.
    changed_twice: BTreeSet<(i64, String)>,
    requests: usize,
    events: usize,
}

impl Judge {
    fn start(etcd_ip: &str) -> Self {
        let (etcd, mgmt) = (Server::etcd(etcd_ip), Server::mgmt());
        let mut judge = Self {
            etcd,
            mgmt,
            numbers: Numbers::default(),
            seen: BTreeMap::new(),
            changed_twice: BTreeSet::new(),
            requests: 0,
            events: 0,
        };
        judge.call(Codec::Grpc, "kv/range", &json!({"key": encoded("a")}));
        judge
    }

    /// The answers of etcd and of mgmt, in the numbers of etcd.
    fn answers(&mut self, codec: Codec, path: &str, request: &Value) -> [Value; 2] {
        let theirs = self.etcd.call(codec, path, request);
        let mut ours = self.mgmt.call(codec, path, &self.numbers.our_request(request));
        self.numbers.learn(path, &theirs, &ours);
        self.numbers.translate(&mut ours);
        [theirs, ours]
    }

    /// Returns the common answer.
    fn call(&mut self, codec: Codec, path: &str, request: &Value) -> Value {
        let answers = self.answers(codec, path, request);
        self.compare(codec, path, request, answers)
    }

    fn compare(&mut self, codec: Codec, path: &str, request: &Value, mut answers: [Value; 2]) -> Value {
        answers.iter_mut().for_each(level);
        let [mut theirs, ours] = answers;
        let (seed, at) = (first_seed(), self.requests);
        let is_equal = theirs == ours;
        assert!(is_equal, "MGMT_SEED={seed}, request {at}: {codec:?} {path} {request}\netcd: {theirs}\nmgmt: {ours}");
        *if path == "event" { &mut self.events } else { &mut self.requests } += 1;
        visit_fields(&mut theirs, &mut |name, field| {
            let is_error = matches!(name, "message" | "cancel_reason");
            let kind = if is_error { field.as_str().unwrap().rsplit(": ").next().unwrap() } else { name };
            *self.seen.entry(format!("{codec:?} {path} {kind}")).or_default() += 1;
        });
        theirs
    }

    /// The answers that are too rare to occur with each seed.
    fn rare_cases(&mut self, codec: Codec) {
        for (path, request) in Requests::invalid() {
            assert!(self.call(codec, path, &request)["code"].is_number(), "{request}");
        }
        let key = encoded("a");
        self.call(codec, "kv/txn", &json!({"failure": [{"request_range": {"key": key, "revision": numbers::FUTURE}}]}));
        self.call(Codec::Json, "auth/authenticate", &json!({"name": "a"}));
        assert_eq!(self.call(codec, "kv/range", &json!({"key": key, "revision": numbers::FUTURE}))["code"], 11);
        self.call(codec, "kv/put", &json!({"key": key, "lease": 7}));
        self.call(codec, "kv/put", &json!({"key": key, "ignore_value": true}));
        assert_eq!(self.call(codec, "lease/timetolive", &json!({"ID": 7}))["TTL"], "-1");
        assert_eq!(self.call(codec, "lease/keepalive", &json!({"ID": 7}))["result"].get("TTL"), None);
        let mut pair = StreamPair::open(self, codec, json!({"key": key, "range_end": key}));
        if codec == Codec::Grpc {
            pair.add(self, json!({"key": key, "watch_id": 5}));
            pair.add(self, json!({"key": key, "watch_id": 5}));
            assert_eq!(self.seen["Grpc watch duplicate watch ID provided on the WatchStream"], 1);
        }
    }

    fn round(&mut self, requests: &mut Requests) {
        let all = json!({"key": encoded([0]), "range_end": encoded([0]), "filters": []});
        // It is compared first, and so finds the keys that have changed twice.
        let mut streams = vec![StreamPair::open(self, Codec::Grpc, all)];
        for _ in 0..ROUND_REQUESTS {
            requests.revision = self.numbers.revision();
            let codec = requests.random.pick(&CODECS);
            if requests.random.chance(4) {
                match streams.iter_mut().find(|pair| codec == Codec::Grpc && pair.codec == codec) {
                    Some(pair) => pair.add(self, requests.watch()),
                    None => streams.push(StreamPair::open(self, codec, requests.watch())),
                }
                continue;
            }
            let (path, request) = requests.any();
            let answer = self.call(codec, path, &request);
            match path {
                "lease/grant" => requests.leases.extend(answer.get("ID").map(number)),
                "lease/revoke" if answer["code"].is_null() => {
                    requests.ended_lease = number(&request["ID"]);
                    requests.leases.retain(|lease| *lease != requests.ended_lease);
                }
                _ => {}
            }
        }
        let puts = KEYS.map(|key| json!({"request_put": {"key": encoded(key), "prev_kv": true}}));
        self.call(Codec::Grpc, "kv/txn", &json!({"success": puts}));
        self.call(Codec::Json, "kv/deleterange", &json!({"key": encoded([0]), "range_end": encoded([0])}));
        for pair in streams {
            pair.finish(self);
        }
    }

    fn missing_kinds(&self) -> Vec<String> {
        let kinds = EXPECTED.iter().flat_map(|(path, kinds)| kinds.iter().map(move |kind| format!("{path} {kind}")));
        let all = kinds.flat_map(|kind| CODECS.map(|codec| format!("{codec:?} {kind}")));
        all.filter(|kind| !self.seen.contains_key(kind)).collect()
    }
}

#[needs("etcd")]
#[test]
fn random_requests_get_the_answers_of_etcd() {
    let count = if is_slow_run() { 100_000 } else { 4_000 };
    let (mut judge, mut requests) = (Judge::start("127.0.23.1"), Requests::new(first_seed()));
    for codec in CODECS {
        judge.rare_cases(codec);
    }
    while judge.requests < count || !judge.missing_kinds().is_empty() {
        assert!(judge.requests < 2 * count, "these answers have not occurred: {:#?}", judge.missing_kinds());
        judge.round(&mut requests);
    }
    eprintln!(
        "{} requests, {} revisions and {} events are equal",
        judge.requests,
        judge.numbers.revision(),
        judge.events
    );
}
