//! Garbage, slow readers and floods: each meets a limit, while the agent repairs and the mesh writes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use bytes::Bytes;
use mgmt_etcd::messages::{PutRequest, RequestOp, TxnRequest, WatchResponse};
use mgmt_testkit::grpc::{GrpcCall, GrpcClient};
use mgmt_testkit::process::TestProcess;

use super::access::{connect_as, exchange, outcome, put, range, start, watch, watch_request};
use crate::site::{SiteDirectory, assert_has};

const VALUE_BYTES: usize = 256 << 10;
const TOO_MANY: &str = "etcdserver: too many requests";

fn assert_agent_works(host: &SiteDirectory) {
    host.replace("a", "wrong");
    host.wait_for_file("a", "right");
    host.ok("kv put still works");
}

pub(super) fn large_put(key: &str, bytes: usize) -> PutRequest {
    PutRequest { value: vec![b'v'; bytes].into(), ..put(key) }
}

#[test]
fn garbage_and_large_requests_are_refused() {
    let (host, _agent, address) = start();
    let mut client = GrpcClient::connect(&address).unwrap();
    for (bytes, expected) in [
        (&b"\0\xff\xff\xff\xff"[..], "request is too large"),
        (b"\x01\0\0\0\0", "compression"),
        (b"\0\0\0\0\x09\x0a", "truncated"),
        (b"\0\0\0\0\x02\xff\xff", "cannot decode"),
    ] {
        let mut call = client.open("/etcdserverpb.KV/Txn").unwrap();
        call.send_bytes(Bytes::from_static(bytes), true).unwrap();
        assert_has(&format!("{:?}", call.receive::<()>()), &[expected]);
    }
    let of_ops = |success| TxnRequest { success, ..TxnRequest::default() };
    let nested = |depth| {
        (1..depth).fold(of_ops(Vec::new()), |inner, _| {
            of_ops(vec![RequestOp { request_txn: Some(inner), ..RequestOp::default() }])
        })
    };
    assert_eq!(outcome(&mut client, "KV/Txn", &nested(4)), "ok");
    for txn in [nested(5), of_ops(vec![RequestOp::default(); 50_000])] {
        assert_eq!(outcome(&mut client, "KV/Txn", &txn), "etcdserver: too many operations in txn request");
    }
    assert_eq!(outcome(&mut client, "KV/Put", &large_put(&"k".repeat(4094), 1_568_000)), "ok");
    for request in [large_put("k", 3 << 19), put(&"k".repeat(4095))] {
        assert_eq!(outcome(&mut client, "KV/Put", &request), "etcdserver: request is too large");
    }
    for body in ["{", "[]", r#"{"key": "not base 64"}"#, &["[", "]"].map(|bracket| bracket.repeat(5_000)).concat()] {
        assert_has(&exchange(&address, "POST /v3/kv/put", "", body), &["400 Bad Request", "cannot decode"]);
    }
    for (path, expected) in [("kv/put", "request is too large"), ("auth/authenticate", "not enabled")] {
        assert_has(&exchange(&address, &format!("POST /v3/{path}"), "", &" ".repeat(16 << 20)), &[expected]);
    }
    let (mut socket, mut answer) = (TcpStream::connect(&address).unwrap(), String::new());
    socket.write_all(b"\x16\x03\x01 no HTTP\r\n\r\n").unwrap();
    socket.read_to_string(&mut answer).unwrap();
    assert_has(&answer, &["400 Bad Request"]);
    assert_agent_works(&host);
}

/// Asks for 500 answers of 1 MiB, and reads none of them.
fn leave_answers_unread(agent: &TestProcess, client: &mut GrpcClient) -> Vec<GrpcCall> {
    for number in 0..4 {
        assert_eq!(outcome(client, "KV/Put", &large_put(&format!("app/{number}"), VALUE_BYTES)), "ok");
    }
    let mut calls: Vec<_> = (0..500).map(|_| client.open("/etcdserverpb.KV/Range").unwrap()).collect();
    calls.iter_mut().for_each(|call| call.send_last(&range("app/", "app0")).unwrap());
    // A call that is refused frees its own memory, so it may take one more answer to reach the limit again.
    agent.wait_until("the user has no memory left", || {
        calls.push_mut(client.open("/etcdserverpb.KV/Range").unwrap()).send_last(&range("app/", "app0")).unwrap();
        outcome(client, "Maintenance/Status", &()) == TOO_MANY
    });
    calls
}

#[test]
fn unread_answers_take_bounded_memory() {
    let (host, agent, address) = start();
    let (before, mut client) = (agent.proc_folder().memory_peak_kib(), GrpcClient::connect(&address).unwrap());
    let calls = leave_answers_unread(&agent, &mut client);
    assert_agent_works(&host);
    let growth = agent.proc_folder().memory_peak_kib() - before;
    assert!(growth < 200 << 10, "{growth} KiB");
    drop((calls, client));
    let mut client = GrpcClient::connect(&address).unwrap();
    agent.wait_until("the memory is free again", || outcome(&mut client, "KV/Range", &range("app/", "app0")) == "ok");
}

#[test]
#[ignore = "needs root: .ci/run"]
fn one_user_cannot_use_up_the_allowance_of_another() {
    let (_host, agent, address) = start();
    let _calls = leave_answers_unread(&agent, &mut connect_as(1, &address));
    let _strangers: Vec<_> = (0..20).map(|_| connect_as(3, &address)).collect();
    assert_eq!(outcome(&mut connect_as(2, &address), "KV/Range", &range("app/", "app0")), "ok");
}

#[test]
#[ignore = "slow: .ci/run"]
fn connections_and_watches_are_counted() {
    let (host, agent, address) = start();
    let mut client = GrpcClient::connect(&address).unwrap();
    let (mut call, _) = watch(&mut client, "still");
    for number in 2..=4097 {
        call.send(&watch_request("still")).unwrap();
        assert_eq!(call.receive::<WatchResponse>().unwrap().canceled, number > 4096);
    }
    let _idle: Vec<_> = (0..256).map(|_| TcpStream::connect(&address).unwrap()).collect();
    agent.wait_for_log("already has 256 connections", 1);
    assert_agent_works(&host);
    assert_eq!(outcome(&mut client, "KV/Put", &put("k")), "ok");
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_watch_that_is_not_read_ends_as_compacted_without_a_gap() {
    let (_host, _agent, address) = start();
    let mut client = GrpcClient::connect(&address).unwrap();
    let (mut call, _) = watch(&mut client, "k");
    // With their previous values, these are more than the history holds.
    for _ in 0..140 {
        assert_eq!(outcome(&mut client, "KV/Put", &large_put("k", VALUE_BYTES)), "ok");
    }
    let answers = std::iter::repeat_with(|| call.receive::<WatchResponse>().unwrap());
    let events = answers.take_while(|answer| answer.compact_revision == 0).flat_map(|answer| answer.events);
    let versions: Vec<_> = events.map(|event| event.kv.unwrap().version).collect();
    assert!(!versions.is_empty() && versions.iter().zip(1..).all(|(version, next)| *version == next), "{versions:?}");
}
