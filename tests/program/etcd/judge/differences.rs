//! The requests that the two servers answer differently. docs/reference/etcd.md lists them.

use mgmt_etcd::codec::Codec;
use mgmt_testkit::needs;
use serde_json::{Value, json};

use super::Judge;
use super::requests::encoded;

/// Requests that etcd accepts, with a part of mgmt's refusal.
fn refused() -> [(&'static str, Value, &'static str); 6] {
    let key = encoded("a");
    let nested = (0..4).fold(json!({}), |inner, _| json!({"success": [{"request_txn": inner}]}));
    let past = json!({"success": [{"request_range": {"key": key, "revision": 1}}, {"request_put": {"key": key}}]});
    [
        ("kv/put", json!({"key": encoded("a".repeat(4095))}), "request is too large"),
        ("kv/range", json!({"key": key, "sort_order": 7}), "invalid sort option"),
        ("kv/txn", json!({"compare": [{"key": key, "result": 7}]}), "unknown result or target"),
        ("kv/txn", nested, "too many operations"),
        ("kv/txn", past, "cannot read a past revision"),
        ("lease/grant", json!({"TTL": 600, "ID": 9}), "choosing a lease ID is not supported"),
    ]
}

#[needs("etcd")]
#[test]
fn known_differences_are_as_documented() {
    let mut judge = Judge::start("127.0.23.2");
    for (key, value) in [("a", "3"), ("b", "2"), ("c", "1")] {
        judge.call(Codec::Json, "kv/put", &json!({"key": encoded(key), "value": encoded(value)}));
    }
    let mut field = |path, request: Value, pointer| {
        judge.answers(Codec::Json, path, &request).map(|answer| answer.pointer(pointer).cloned().unwrap_or_default())
    };
    // Without an order, etcd sorts only the first keys: one more than the limit.
    let lowest = json!({"key": encoded("a"), "range_end": encoded("z"), "sort_target": "VALUE", "limit": 1});
    assert_eq!(field("kv/range", lowest, "/kvs/0/value"), ["2", "1"].map(encoded));
    assert_eq!(field("lease/grant", json!({"TTL": 1}), "/TTL"), ["2", "5"]);
    assert_eq!(field("kv/compaction", json!({"revision": 4}), "/http"), [200, 200]);
    assert_eq!(field("kv/compaction", json!({"revision": 4}), "/http"), [400, 200]);
    assert_eq!(field("kv/range", json!({"key": encoded("a"), "revision": 2}), "/http"), [400, 200]);

    // etcd means to refuse a key that is put and deleted, but overlooks a range without an upper bound.
    let watch = json!({"create_request": {"key": encoded("c"), "prev_kv": true}});
    let put = json!({"request_put": {"key": encoded("c"), "value": encoded("new")}});
    let twice = json!({"success": [put, {"request_delete_range": {"key": encoded("c"), "range_end": encoded([0])}}]});
    for (server, previous) in [(&mut judge.etcd, "1"), (&mut judge.mgmt, "new")] {
        let mut call = server.watch(Codec::Json, &watch);
        assert_eq!(call.receive()["created"], true);
        server.call(Codec::Json, "kv/txn", &twice);
        assert_eq!(call.receive()["events"][1]["prev_kv"]["value"], encoded(previous));
    }

    // Malformed JSON has the same code and status, with another text.
    for body in
        ["{", "[]", r#"{"key": "YQ"}"#, r#"{"key": "YQ==", "limit": 1.5}"#, r#"{"key": "YQ==", "sort_order": "up"}"#]
    {
        for answer in [judge.etcd.post("kv/range", body), judge.mgmt.post("kv/range", body)] {
            assert!(answer["code"] == 3 && answer["http"] == 400, "{body}: {answer}");
        }
    }
}

#[needs("etcd")]
#[test]
fn requests_that_only_etcd_accepts_are_refused_with_a_reason() {
    let mut judge = Judge::start("127.0.23.3");
    for (path, request, refusal) in refused() {
        let [theirs, ours] = judge.answers(Codec::Json, path, &request);
        assert_eq!(theirs["http"], 200, "{refusal}: {theirs}");
        assert!(ours["message"].as_str().is_some_and(|text| text.contains(refusal)), "{refusal}: {ours}");
    }
}
