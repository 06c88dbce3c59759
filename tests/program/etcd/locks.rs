//! The Lock service, over gRPC and JSON.

use std::assert_matches;
use std::io::Write as _;
use std::net::TcpStream;

use mgmt_etcd::messages::{
    KeyValue, Lease, LeaseGrantRequest, LeaseResponse, LeaseTimeToLiveResponse, LockRequest, LockResponse,
    RangeResponse, UnlockRequest,
};
use mgmt_testkit::grpc::{GrpcCall, GrpcClient, GrpcError};
use mgmt_testkit::needs;
use mgmt_testkit::process::{TestProcess, clean_command};
use mgmt_testkit::wait::wait_until;

use super::access::{connect_as, exchange, outcome, range, start};
use super::capacity::two_hosts;
use crate::site::assert_has;

/// `app/job` in base64.
const JSON_NAME: &str = "YXBwL2pvYg==";

/// A client of the lock `app/job`.
struct LockClient(GrpcClient);

impl LockClient {
    fn connect(address: &str) -> Self {
        Self(GrpcClient::connect(address).unwrap())
    }

    fn grant(&mut self, ttl: i64) -> i64 {
        self.0.call::<LeaseResponse>("/etcdserverpb.Lease/LeaseGrant", &LeaseGrantRequest { ttl, id: 0 }).unwrap().id
    }

    fn request(&mut self, lease: i64) -> GrpcCall {
        let mut call = self.0.open("/v3lockpb.Lock/Lock").unwrap();
        call.send_last(&LockRequest { name: "app/job".into(), lease }).unwrap();
        call
    }

    /// Returns once the call's key is in the queue.
    fn enqueue(&mut self, lease: i64) -> GrpcCall {
        let call = self.request(lease);
        wait_until("the call is queued", || self.queue().iter().any(|entry| entry.lease == lease));
        call
    }

    fn lock(&mut self) -> LockResponse {
        let lease = self.grant(900);
        self.request(lease).receive_last().unwrap()
    }

    fn unlock(&mut self, held: &LockResponse) -> Result<(), GrpcError> {
        self.0.call("/v3lockpb.Lock/Unlock", &UnlockRequest { key: held.key.clone() })
    }

    fn queue(&mut self) -> Vec<KeyValue> {
        self.0.call::<RangeResponse>("/etcdserverpb.KV/Range", &range("app/job/", "app/job0")).unwrap().kvs
    }

    fn wait_for_length(&mut self, length: usize) {
        wait_until(&format!("the queue has {length} keys"), || self.queue().len() == length);
    }
}

fn request_in_json(address: &str, lease: i64) -> TcpStream {
    let mut socket = TcpStream::connect(address).unwrap();
    let body = format!(r#"{{"name": "{JSON_NAME}", "lease": "{lease}"}}"#);
    write!(socket, "POST /v3/lock/lock HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    socket
}

fn error_of(mut call: GrpcCall) -> String {
    format!("{:?}", call.receive_last::<LockResponse>().unwrap_err())
}

#[test]
fn waiters_on_another_host_get_the_lock_in_order_of_arrival() {
    let [(admin, _a, at_a), (_host, _b, at_b)] = two_hosts("127.0.23.97:23800");
    let [mut a, mut b] = [at_a, at_b].map(|address| LockClient::connect(&address));
    let mut held = a.lock();
    let [second, first] = [(); 2].map(|()| a.grant(900));
    assert_has(&error_of(b.request(first)), &["permission denied"]);
    admin.ok("cluster allow b app/");
    for (lease, mut call) in [first, second].map(|lease| (lease, b.enqueue(lease))) {
        let before: RangeResponse = a.0.call("/etcdserverpb.KV/Range", &range("app/", "")).unwrap();
        a.unlock(&held).unwrap();
        held = call.receive_last().unwrap();
        assert_eq!(held.key, format!("app/job/{lease:x}"));
        assert!(held.header.as_ref().unwrap().revision > before.header.unwrap().revision, "granted before the unlock");
    }
}

#[test]
fn a_lock_without_a_lease_lasts_a_minute_and_its_lease_can_lock_again() {
    let (_host, _agent, address) = start();
    let mut client = LockClient::connect(&address);
    assert_has(&error_of(client.request(7)), &["requested lease not found"]);
    let held: LockResponse = client.request(0).receive_last().unwrap();
    let id = client.queue()[0].lease;
    let lease: LeaseTimeToLiveResponse = client.0.call("/etcdserverpb.Lease/LeaseTimeToLive", &Lease { id }).unwrap();
    assert_eq!(lease.granted_ttl, 60);
    assert_eq!(client.request(id).receive_last::<LockResponse>().unwrap().key, held.key);
    assert_eq!(client.unlock(&held), Ok(()));
    assert!(client.queue().is_empty());
    assert_eq!(client.unlock(&held), Ok(()));
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_wait_outlasts_the_call_timeouts_but_not_its_lease() {
    let (_host, _agent, address) = start();
    let mut client = LockClient::connect(&address);
    client.lock();
    let id = client.queue()[0].lease;
    let [expiring, mut patient] = [client.grant(12), client.grant(900)].map(|lease| client.enqueue(lease));
    assert_has(&error_of(expiring), &["mutex: session is expired"]);
    let before: RangeResponse = client.0.call("/etcdserverpb.KV/Range", &range("app/", "")).unwrap();
    assert_eq!(outcome(&mut client.0, "Lease/LeaseRevoke", &Lease { id }), "ok");
    assert!(patient.receive_last::<LockResponse>().unwrap().header.unwrap().revision > before.header.unwrap().revision);
}

#[test]
fn a_cancelled_call_removes_its_key_but_not_the_key_of_its_retry() {
    let (_host, _agent, address) = start();
    let mut client = LockClient::connect(&address);
    let (held, lease) = (client.lock(), client.grant(900));
    drop(client.enqueue(lease));
    client.wait_for_length(1);
    let socket = request_in_json(&address, lease);
    client.wait_for_length(2);
    drop(socket);
    client.wait_for_length(1);

    let call_twice = |client: &mut LockClient| {
        let calls = (client.enqueue(lease), client.request(lease));
        wait_until("both calls wait", || client.queue().iter().any(|entry| entry.version == 2));
        calls
    };
    drop(call_twice(&mut client));
    client.wait_for_length(1);
    let (cancelled, mut retry) = call_twice(&mut client);
    drop(cancelled);
    client.wait_for_length(2);
    client.unlock(&held).unwrap();
    assert_eq!(retry.receive_last::<LockResponse>().unwrap().key, client.queue()[0].key);
}

#[test]
#[ignore = "slow: .ci/run"]
fn waiters_leave_room_for_unlock() {
    let (_host, _agent, address) = start();
    let mut client = LockClient::connect(&address);
    let lock = |lease| {
        exchange(&address, "POST /v3/lock/lock", "", &format!(r#"{{"name": "{JSON_NAME}", "lease": {lease}}}"#))
    };
    let held = lock(client.grant(900));
    let sockets: Vec<_> = (0..300).map(|_| request_in_json(&address, client.grant(900))).collect();
    let leases: Vec<_> = (0..200).map(|_| client.grant(900)).collect();
    let calls: Vec<_> = leases.into_iter().map(|lease| client.request(lease)).collect();
    client.wait_for_length(501);
    assert_has(&lock(0), &["too many requests"]);
    assert_has(&exchange(&address, "POST /v3/lock/unlock", "", held.split_once("\r\n\r\n").unwrap().1), &["200 OK"]);
    assert_eq!(client.queue().len(), 500);
    drop((sockets, calls));
    wait_until("only holders are left", || client.queue().len() <= 1);
}

#[test]
#[ignore = "needs root: .ci/run"]
fn locking_and_unlocking_need_write_permission() {
    let (_host, _agent, address) = start();
    let [mut writer, mut reader] = [1, 2].map(|uid| LockClient(connect_as(uid, &address)));
    let held = writer.lock();
    assert_has(&error_of(reader.request(writer.grant(900))), &["permission denied"]);
    assert_matches!(reader.unlock(&held), Err(GrpcError::Status(7, _)));
    assert_eq!(writer.unlock(&held), Ok(()));
}

#[needs("etcdctl")]
#[test]
fn etcdctl_shares_the_queue() {
    let (host, _agent, address) = start();
    let mut client = LockClient::connect(&address);
    let (held, lease) = (client.lock(), client.grant(900));
    let mut command = clean_command(["etcdctl", "--dial-timeout=60s", "lock", "--ttl=600", "app/job", "--endpoints"]);
    let etcdctl = TestProcess::spawn_logged_to(command.arg(&address), &host.path("etcdctl.log"));
    client.wait_for_length(2);
    let mut last = client.enqueue(lease);
    assert_eq!(etcdctl.log(), "");
    client.unlock(&held).unwrap();
    etcdctl.wait_for_log("app/job/", 1);
    assert_eq!(etcdctl.stop(), 0);
    last.receive_last::<LockResponse>().unwrap();
}
