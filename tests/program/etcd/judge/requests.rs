//! Random requests on few keys, so that they meet. They avoid the cases of `differences`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mgmt_testkit::random::Random;
use serde_json::{Value, json};

use super::numbers::{FUTURE, visit_fields};

/// etcd's sort keeps the order of equal entries only up to 12 of them.
pub(super) const KEYS: [&[u8]; 12] = [
    b"/",
    b"/a",
    b"/a/",
    b"/a//b",
    b"/a/\xff\0",
    b"a",
    b"a\n\x1b b",
    b"a/../b",
    b"ab",
    b"k/a",
    "é".as_bytes(),
    b"\xf0\x9f\x94",
];
/// Bounds that are no keys, and not all text.
const BOUNDS: [&[u8]; 7] = [b"\0", b"/a0", b"a\0", b"b", b"\xc3", b"\xf0\x9f", b"\xff"];
const VALUES: [&[u8]; 7] = [b"", b"1", b"10", b"2", b"\0", b"\xff\xfe\xfb", b"{\"two\":\n\"lines\"}"];

pub(super) fn encoded(bytes: impl AsRef<[u8]>) -> Value {
    STANDARD.encode(bytes).into()
}

/// Whether the range of a request has one of the keys.
pub(super) fn covers_a_key(request: &Value) -> bool {
    let [start, end] = ["key", "range_end"].map(|name| STANDARD.decode(request[name].as_str().unwrap_or("")).unwrap());
    KEYS.into_iter().any(|key| match &end[..] {
        [] => key == start,
        end => key >= &start[..] && (end == [0] || key < end),
    })
}

pub(super) struct Requests {
    pub(super) random: Random,
    /// The present revision of etcd.
    pub(super) revision: i64,
    /// The leases that exist.
    pub(super) leases: Vec<i64>,
    pub(super) ended_lease: i64,
    /// The key that has a large value. There is at most one, since the answer to a write has a limit.
    large_key: Option<Value>,
}

impl Requests {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed), revision: 1, leases: Vec::new(), ended_lease: 7, large_key: None }
    }

    /// A path with its request.
    pub(super) fn any(&mut self) -> (&'static str, Value) {
        if let Some(key) = self.large_key.take_if(|_| self.random.chance(25)) {
            return ("kv/deleterange", json!({"key": key, "prev_kv": true}));
        }
        if self.large_key.is_none() && self.random.below(400) == 0 {
            let (key, bytes) = (encoded(self.random.pick(&KEYS)), 200_000 + self.random.below(1_370_000_usize));
            return ("kv/put", json!({"key": self.large_key.insert(key), "value": encoded(vec![0xfe; bytes])}));
        }
        match self.random.below(if self.large_key.is_some() { 55 } else { 100 }) {
            0..25 => ("kv/range", self.read(true)),
            25..50 => ("kv/put", self.put()),
            50..55 => ("kv/deleterange", self.delete()),
            55..75 => ("kv/txn", self.writing_txn()),
            75..81 => ("kv/txn", self.txn(1, false)),
            81..88 if self.leases.len() < 3 => {
                ("lease/grant", json!({"TTL": self.random.range(40_000..4_000_000_000)}))
            }
            81..88 => ("lease/revoke", json!({"ID": self.lease()})),
            88..91 => ("lease/keepalive", json!({"ID": self.lease()})),
            91..96 => ("lease/timetolive", json!({"ID": self.lease(), "keys": self.random.chance(80)})),
            96 => ("lease/leases", json!({})),
            _ => self.random.pick(&Self::invalid()),
        }
    }

    pub(super) fn invalid() -> [(&'static str, Value); 9] {
        let key = encoded("a");
        let reads = |count| vec![json!({"request_range": {"key": key}}); count];
        [
            ("kv/range", json!({})),
            ("kv/put", json!({"key": key, "value": key, "ignore_value": true})),
            ("kv/put", json!({"key": key, "lease": 7, "ignore_lease": true})),
            ("kv/txn", json!({"failure": reads(129)})),
            ("kv/txn", json!({"success": [{"request_txn": {"success": reads(128)}}]})),
            ("kv/txn", json!({"success": [{}]})),
            ("kv/compaction", json!({"revision": FUTURE})),
            ("lease/grant", json!({"TTL": 9_000_000_001_i64})),
            ("lease/revoke", json!({})),
        ]
    }

    pub(super) fn watch(&mut self) -> Value {
        let mut request = self.range(70);
        self.flags(&mut request, 50, &["prev_kv"]);
        if self.random.chance(50) {
            request["start_revision"] = self.notation(self.revision + 1);
            if self.random.chance(80) {
                request["start_revision"] = self.past().into();
            }
        }
        if self.random.chance(25) {
            request["watch_id"] = self.random.range(1..3).into();
        }
        request["filters"] = ["NOPUT", "NODELETE"].into_iter().filter(|_| self.random.chance(20)).collect();
        request
    }

    /// Clients write numbers with or without quotes.
    fn notation(&mut self, number: i64) -> Value {
        if self.random.chance(50) { number.into() } else { number.to_string().into() }
    }

    /// One value of an enumeration, by name or number.
    fn one_of(&mut self, names: &[&str]) -> (usize, Value) {
        let at = self.random.below(names.len());
        (at, if self.random.chance(70) { names[at].into() } else { at.into() })
    }

    fn flags(&mut self, request: &mut Value, percent: usize, names: &[&str]) {
        for name in names.iter().filter(|_| self.random.chance(percent)) {
            request[name] = true.into();
        }
    }

    fn past(&mut self) -> i64 {
        let reach: i64 = self.random.pick(&[4, 15, 100]);
        (self.revision - self.random.below(reach)).max(1)
    }

    fn any_revision(&mut self) -> Value {
        let revision = if self.random.chance(80) { self.past() } else { self.random.pick(&[0, 0, -1, FUTURE]) };
        self.notation(revision)
    }

    fn lease(&mut self) -> Value {
        let exists = !self.leases.is_empty() && self.random.chance(75);
        let others = [self.ended_lease, self.ended_lease, 0, 7, -7, i64::MAX];
        let lease = self.random.pick(if exists { &self.leases[..] } else { &others });
        self.notation(lease)
    }

    fn key(&mut self) -> &'static [u8] {
        if self.random.below(200) == 0 { b"" } else { self.random.pick(&KEYS) }
    }

    fn bound(&mut self) -> &'static [u8] {
        if self.random.chance(25) { self.random.pick(&BOUNDS) } else { self.key() }
    }

    /// A key, and with this probability an end.
    fn range(&mut self, percent: usize) -> Value {
        let (a, b) = (self.bound(), self.bound());
        let (start, end): (&[u8], Vec<u8>) = match (self.random.below(10), a) {
            _ if !self.random.chance(percent) => return json!({"key": encoded(a)}),
            (0..2, _) => (b"\0", vec![0]),
            (2, _) => (a, vec![0]),
            (3..5, [prefix @ .., last]) => (a, [prefix, &[last.wrapping_add(1)]].concat()),
            (5, _) => (a.max(b), a.min(b).to_vec()),
            _ => (a.min(b), a.max(b).to_vec()),
        };
        json!({"key": encoded(start), "range_end": encoded(end)})
    }

    fn read(&mut self, may_be_past: bool) -> Value {
        let mut request = self.range(80);
        self.flags(&mut request, 12, &["serializable", "keys_only", "count_only"]);
        for name in ["min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"] {
            if self.random.chance(10) {
                request[name] = self.any_revision();
            }
        }
        if may_be_past && self.random.chance(30) {
            request["revision"] = self.any_revision();
        }
        let (mut order, mut target) = (0, 0);
        if self.random.chance(50) {
            (order, request["sort_order"]) = self.one_of(&["NONE", "ASCEND", "DESCEND"]);
            (target, request["sort_target"]) = self.one_of(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"]);
        }
        if self.random.chance(40) && (order != 0 || target == 0) {
            request["limit"] = self.random.pick(&[-1, 1, 1, 2, 3, 5, 100]).into();
        }
        request
    }

    fn put(&mut self) -> Value {
        let mut request = json!({"key": encoded(self.key())});
        self.flags(&mut request, 40, &["prev_kv"]);
        self.flags(&mut request, 8, &["ignore_value", "ignore_lease"]);
        if request["ignore_value"] != true || self.random.chance(5) {
            request["value"] = encoded(self.random.pick(&VALUES));
        }
        if self.random.chance(if request["ignore_lease"] == true { 5 } else { 35 }) {
            request["lease"] = self.lease();
        }
        request
    }

    fn delete(&mut self) -> Value {
        let mut request = self.range(30);
        self.flags(&mut request, 60, &["prev_kv"]);
        request
    }

    fn compare(&mut self) -> Value {
        let mut request = self.range(25);
        request["result"] = self.one_of(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]).1;
        let (target, name) = self.one_of(&["VERSION", "CREATE", "MOD", "VALUE", "LEASE"]);
        request["target"] = name;
        // Sometimes the operand is missing, or that of another target.
        match if self.random.chance(90) { target } else { self.random.below(6) } {
            0 => request["version"] = self.random.range(0..4).into(),
            1 => request["create_revision"] = self.any_revision(),
            2 => request["mod_revision"] = self.any_revision(),
            3 => request["value"] = encoded(self.random.pick(&VALUES)),
            4 => request["lease"] = self.lease(),
            _ => {}
        }
        request
    }

    fn txn(&mut self, depth: usize, writes: bool) -> Value {
        let compare: Value = (0..self.random.below(3)).map(|_| self.compare()).collect();
        let mut list = || (0..self.random.below(4)).map(|_| self.op(depth, writes)).collect::<Value>();
        Value::from_iter([("compare", compare), ("success", list()), ("failure", list())])
    }

    fn op(&mut self, depth: usize, writes: bool) -> Value {
        Value::from_iter([match self.random.below(100) {
            0..15 if depth < 4 => ("request_txn", self.txn(depth + 1, writes)),
            15..50 if writes => ("request_put", self.put()),
            50..65 if writes => ("request_delete_range", self.delete()),
            _ => ("request_range", self.read(!writes)),
        }])
    }

    /// etcd crashes if a put keeps a part of a key that a deletion without an upper bound has just removed.
    fn writing_txn(&mut self) -> Value {
        let (mut request, mut keeps, mut is_unbounded) = (self.txn(1, true), false, false);
        visit_fields(&mut request, &mut |name, field| {
            keeps |= name.starts_with("ignore_");
            is_unbounded |= name == "request_delete_range" && field["range_end"] == encoded([0]);
        });
        if keeps && is_unbounded { self.writing_txn() } else { request }
    }
}
