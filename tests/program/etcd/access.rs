//! Who may use the API, and its settings.

use std::assert_matches;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use mgmt_etcd::messages::{
    Compare, DeleteRangeRequest, Lease, LeaseGrantRequest, LeaseLeasesResponse, LeaseResponse, LeaseTimeToLiveRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use mgmt_testkit::grpc::{GrpcCall, GrpcClient, GrpcError};
use mgmt_testkit::process::TestProcess;
use prost::Message;

use crate::site::{SiteDirectory, assert_has, site};

const GRAPH: &str = "resources: {file: [{name: a, path: a, content: right}]}";
/// `daemon` has the number 1.
const SETTINGS: &str = "
== agent.yaml
etcd: {listen: '127.0.0.1:0', single_host: true, users: {daemon: {write: [app/], read: [shared/]}}}
== agent.d/reader.yaml
etcd: {users: {2: {read: app/}}}";

/// A service with the API, and its address.
pub(super) fn start() -> (SiteDirectory, TestProcess, String) {
    let host = site(&format!("{GRAPH}{SETTINGS}"));
    let agent = host.service();
    let address = address_of(&agent);
    (host, agent, address)
}

pub(super) fn logged_address(agent: &TestProcess) -> String {
    agent.wait_for_log("etcd API: http://", 1);
    agent.log().split_once("etcd API: http://").unwrap().1.lines().next().unwrap().to_owned()
}

pub(super) fn address_of(agent: &TestProcess) -> String {
    let address = logged_address(agent);
    agent.wait_until("the API is healthy", || exchange(&address, "GET /health", "", "").contains("200 OK"));
    address
}

pub(super) fn connect_as(uid: u32, address: &str) -> GrpcClient {
    let address = address.to_owned();
    let socket = std::thread::spawn(move || {
        rustix::thread::set_thread_uid(rustix::thread::Uid::from_raw(uid)).unwrap();
        TcpStream::connect(address).unwrap()
    });
    GrpcClient::over(socket.join().unwrap()).unwrap()
}

/// Sends one request in HTTP/1, and returns the whole answer.
pub(super) fn exchange(address: &str, line: &str, headers: &str, body: &str) -> String {
    let (mut socket, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
    let request =
        format!("{line} HTTP/1.1\r\nConnection: close\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).unwrap();
    socket.read_to_string(&mut answer).unwrap();
    answer
}

/// The text of the error, or `ok`.
pub(super) fn outcome(client: &mut GrpcClient, method: &str, request: &impl Message) -> String {
    match client.call::<()>(&format!("/etcdserverpb.{method}"), request) {
        Ok(()) => "ok".to_owned(),
        Err(GrpcError::Status(_, text)) => text,
        Err(other) => format!("{other:?}"),
    }
}

pub(super) fn put(key: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: "v".into(), ..PutRequest::default() }
}

pub(super) fn range(key: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() }
}

pub(super) fn watch_request(key: &'static str) -> WatchRequest {
    let create_request = Some(WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() });
    WatchRequest { create_request, ..WatchRequest::default() }
}

pub(super) fn watch(client: &mut GrpcClient, key: &'static str) -> (GrpcCall, WatchResponse) {
    let mut call = client.open("/etcdserverpb.Watch/Watch").unwrap();
    call.send(&watch_request(key)).unwrap();
    let created = call.receive().unwrap();
    (call, created)
}

const DENIED: &str = "etcdserver: permission denied";

#[test]
#[ignore = "needs root: .ci/run"]
fn a_user_has_only_its_prefixes() {
    let (host, agent, address) = start();
    let [mut writer, mut reader, mut stranger] = [1, 2, 3].map(|uid| connect_as(uid, &address));
    assert_eq!(outcome(&mut stranger, "Maintenance/Status", &()), DENIED);
    assert_eq!(outcome(&mut writer, "KV/Put", &put("app/a")), "ok");
    assert_eq!(outcome(&mut writer, "KV/Range", &range("shared/", "shared0")), "ok");
    assert_eq!(outcome(&mut reader, "KV/Range", &range("app/", "app0")), "ok");
    let compare = vec![Compare { key: "other".into(), ..Compare::default() }];
    let inner = TxnRequest {
        failure: vec![RequestOp { request_put: Some(put("other")), ..RequestOp::default() }],
        ..TxnRequest::default()
    };
    let failure = vec![RequestOp { request_txn: Some(inner), ..RequestOp::default() }];
    let refused = [
        outcome(&mut reader, "KV/Put", &put("app/b")),
        outcome(&mut reader, "Lease/LeaseGrant", &()),
        outcome(&mut writer, "KV/Put", &put("shared/a")),
        outcome(&mut writer, "KV/Range", &range("app/", "app1")),
        outcome(
            &mut writer,
            "KV/DeleteRange",
            &DeleteRangeRequest { key: "app/".into(), range_end: "\0".into(), prev_kv: false },
        ),
        outcome(&mut writer, "KV/Txn", &TxnRequest { compare, ..TxnRequest::default() }),
        outcome(&mut writer, "KV/Txn", &TxnRequest { failure, ..TxnRequest::default() }),
    ];
    assert_eq!(refused, [DENIED; 7]);
    assert!(watch(&mut writer, "other").1.cancel_reason.ends_with(DENIED));
    agent.wait_for_log(r#"etcd: {users: {daemon: {write: ["shared/a"]}}}"#, 1);

    let [(mut kept, _), (mut lost, _)] = [&mut writer, &mut reader].map(|client| watch(client, "app/a"));
    host.replace("agent.d/reader.yaml", "etcd: {users: {2: {read: shared/}}}");
    assert_matches!(lost.receive::<WatchResponse>(), Err(GrpcError::Transport(_)));
    host.ok("kv put app/a new");
    assert_eq!(kept.receive::<WatchResponse>().unwrap().events.len(), 1);
    assert_eq!(outcome(&mut connect_as(2, &address), "KV/Range", &range("app/a", "")), DENIED);
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_lease_with_foreign_keys_is_out_of_reach() {
    let (host, _agent, address) = start();
    let _holder = host.agent(["lock", "own", "--", "sh", "-c", "printf held >held; exec sleep 100"]);
    host.wait_for_file("held", "held");
    let [mut root, mut user] = [0, 1].map(|uid| connect_as(uid, &address));
    let LeaseResponse { id, .. } =
        root.call("/etcdserverpb.Lease/LeaseGrant", &LeaseGrantRequest { ttl: 600, id: 0 }).unwrap();
    assert_eq!(outcome(&mut root, "KV/Put", &PutRequest { lease: id, ..put("other") }), "ok");
    let refused = [
        outcome(&mut user, "Lease/LeaseRevoke", &Lease { id }),
        outcome(&mut user, "Lease/LeaseKeepAlive", &Lease { id }),
        outcome(&mut user, "Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id, keys: true }),
        outcome(&mut user, "KV/Put", &PutRequest { lease: id, ..put("app/a") }),
    ];
    assert_eq!(refused, [DENIED; 4]);
    assert_eq!(
        root.call::<LeaseLeasesResponse>("/etcdserverpb.Lease/LeaseLeases", &()).unwrap().leases,
        [Lease { id }]
    );
    // One of these is the lease of the lock.
    for id in id - 50..id {
        assert_eq!(outcome(&mut root, "Lease/LeaseRevoke", &Lease { id }), "etcdserver: requested lease not found");
    }
}

#[test]
fn a_web_page_writes_nothing() {
    let (host, _agent, address) = start();
    let send = |line, headers| exchange(&address, line, headers, r#"{"key": "cGFnZQ==", "value": "dg=="}"#);
    for headers in [
        "Host: localhost\r\nOrigin: http://example.com\r\nContent-Type: text/plain\r\n",
        "Host: localhost\r\nOrigin: null\r\nContent-Type: application/grpc\r\n",
        "Host: localhost.example.com:2379\r\n",
    ] {
        assert_has(&send("POST /v3/kv/put", headers), &["403 Forbidden", "web pages"]);
    }
    assert_has(&send("GET /v3/kv/put", "Host: localhost\r\n"), &["must use the POST method"]);
    assert!(!host.ok("kv list").contains("page"));
    assert_has(&send("POST /v3/kv/put", "Host: [::1]:2379\r\n"), &["200 OK"]);
    assert_has(&host.ok("kv list"), &["page"]);
}

#[test]
fn the_port_and_its_thread_exist_only_while_the_setting_does() {
    let host = site(&format!("{GRAPH}\n== agent.yaml\n== agent.d/etcd.yaml\netcd: {{single_host: true}}"));
    let agent = host.service();
    let has_thread = || {
        let name = |thread: std::path::PathBuf| std::fs::read_to_string(thread.join("comm")).ok();
        agent.proc_folder().threads().into_iter().filter_map(name).any(|name| name.trim() == "etcd")
    };
    assert!(!has_thread());
    // Other tests do not use this address, so none of them gets the port in between.
    let other_program = TcpListener::bind("127.0.23.79:0").unwrap();
    host.replace("agent.yaml", format!("etcd: {{listen: '{}'}}", other_program.local_addr().unwrap()));
    agent.wait_for_log("no etcd API until a reload: cannot listen on", 1);
    drop(other_program);
    agent.signal(rustix::process::Signal::HUP);
    let address = address_of(&agent);
    assert!(has_thread());
    let (mut call, _) = watch(&mut GrpcClient::connect(&address).unwrap(), "a");
    host.replace("agent.yaml", "noop: false");
    assert_matches!(call.receive::<WatchResponse>(), Err(GrpcError::Status(14, _) | GrpcError::Transport(_)));
    agent.wait_until("the thread and the port are gone", || !has_thread() && TcpStream::connect(&address).is_err());
    host.ok("kv put mesh stays");
    agent.wait_until("the status does not name it", || !host.ok("status").contains("etcd"));
}

#[test]
fn a_run_without_settings_tries_a_busy_port_again_at_a_reload() {
    let (host, other_program) = (site(GRAPH), TcpListener::bind("127.0.23.80:0").unwrap());
    let address = other_program.local_addr().unwrap().to_string();
    let agent = host.start(&format!("empty --etcd-single-host --etcd-listen {address}"));
    agent.wait_for_log("no etcd API until a reload: cannot listen on", 1);
    drop(other_program);
    // A child that another test is starting may hold a copy of the socket.
    agent.wait_until("the port is free", || TcpStream::connect(&address).is_err());
    agent.signal(rustix::process::Signal::HUP);
    assert_eq!(address_of(&agent), address);
}

#[test]
fn the_status_names_the_address_and_users_that_do_not_exist() {
    let (host, _agent, address) = start();
    assert_eq!(host.json("status")["etcd_api"], format!("http://{address}"));
    assert_has(&host.ok("status"), &[&format!("etcd API: http://{address}")]);
    assert_eq!(host.json("status")["notes"], serde_json::json!([]));
    host.replace("agent.d/reader.yaml", "etcd: {users: {postgers: {read: app/}}}");
    host.wait_for_output("status --json", "etcd.users: user postgers does not exist");
}

#[test]
fn wrong_settings_are_refused_with_their_place() {
    let host = site(&format!("{GRAPH}{SETTINGS}"));
    let print = "agent --config agent.yaml --print-config";
    assert_has(&host.ok(print), &["etcd.users.daemon", "etcd.users.2", "reader.yaml:1"]);
    for (settings, message) in [
        ("listen: '0.0.0.0:2379'", "loopback only"),
        ("users: [postgres]", "expected a map of users"),
        ("users: {postgres: {writes: [a]}}", "expected read or write"),
        ("users: {postgres: {write: ['a/*']}}", "cannot contain wildcards"),
        ("users: {postgres: {write: 'a/, b/'}}", "need a list"),
    ] {
        host.write("agent.yaml", format!("etcd: {{{settings}}}"));
        assert_has(&host.mgmt(print.split(' ')).err, &["agent.yaml:1:", message]);
    }
    assert_has(&host.ends(64, "run graph.yaml --converged-timeout 1 --etcd-listen 0").err, &["--converged-timeout"]);
}
