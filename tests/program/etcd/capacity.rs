//! The sizes and keys that etcd accepts, a full store, and what much data costs the hosts.

use bytes::Bytes;
use mgmt_etcd::messages::{
    AlarmResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, PutRequest, RangeResponse, RequestOp,
    TxnRequest,
};
use mgmt_testkit::grpc::GrpcClient;
use mgmt_testkit::health_views::HealthViews;
use mgmt_testkit::process::{ProgramOutput, TestProcess};

use super::access::{address_of, connect_as, exchange, outcome, put, range, start};
use super::limits::large_put;
use super::memberships::token;
use crate::site::{SiteDirectory, assert_has, site};

/// Nearly the largest request.
pub(super) const LARGE_BYTES: usize = 1_570_000;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// The master `a` and the attached host `b`, each with the address of its API.
pub(super) fn two_hosts(seed: &str) -> [(SiteDirectory, TestProcess, String); 2] {
    let start = |arguments: String| {
        let host = site("");
        let agent = host.start(&format!("empty --etcd-listen 0 {arguments}"));
        let address = address_of(&agent);
        (host, agent, address)
    };
    let admin = start(format!("--hostname a --listen {seed} --etcd-single-host"));
    let other = start(format!("--hostname b --seeds {seed} --token {}", token(&admin.0)));
    [admin, other]
}

fn delete_all(client: &mut GrpcClient, prev_kv: bool) -> DeleteRangeResponse {
    let request = DeleteRangeRequest { key: "app/".into(), range_end: "app0".into(), prev_kv };
    client.call("/etcdserverpb.KV/DeleteRange", &request).unwrap()
}

fn read_all(client: &mut GrpcClient) -> RangeResponse {
    client.call("/etcdserverpb.KV/Range", &range("app/", "app0")).unwrap()
}

#[test]
fn binary_keys_are_shown_as_text_and_come_back_from_a_backup() {
    let (host, _agent, address) = start();
    let (mut client, key) = (GrpcClient::connect(&address).unwrap(), Bytes::from_static(b"app/\x1b[2J\n\xff"));
    let request = PutRequest { key: key.clone(), ..large_put("", LARGE_BYTES) };
    assert_eq!(outcome(&mut client, "KV/Put", &request), "ok");
    let shown = r"app/\x1b[2J\x0a\xff";
    let listed = &host.json("kv list")["keys"][0];
    assert!(listed["key"] == shown && listed["binary"] == true);
    assert!(host.ok("kv list").starts_with(shown));
    assert_eq!(host.ok(&format!("kv get {shown}")).trim_end().len(), LARGE_BYTES);
    assert_has(&host.ends(64, r"kv list app/\x1b").err, &["end it before"]);
    assert_has(&host.ends(64, r"kv delete --starting-with app/\x1b --yes").err, &["end it before"]);
    assert_has(&host.ends(64, r"kv watch app/\x1b").err, &["end it before"]);
    host.write("requests", format!("1 CAS {shown} - new\n2 LIST {shown}\n3 WATCH {shown}\n"));
    let mut pipe = host.command(["kv", "pipe"]);
    let answer = ProgramOutput::run(pipe.stdin(std::fs::File::open(host.path("requests")).unwrap())).out;
    assert_has(&answer, &["1 ERR other"]);
    assert_eq!(answer.matches("end it before").count(), 2, "{answer}");
    host.ok("snapshot save backup");
    host.ok(&format!("kv delete {shown}"));
    assert_eq!(read_all(&mut client).count, 0);
    host.ok("kv restore backup --starting-with app/ --yes");
    let restored = read_all(&mut client).kvs.remove(0);
    assert!(restored.key == key && restored.value == request.value);
}

#[test]
fn a_prefix_of_many_keys_is_deleted() {
    let (host, _agent, address) = start();
    let mut client = GrpcClient::connect(&address).unwrap();
    let fill = |client: &mut GrpcClient| {
        for txn in 0..130 {
            let op = |at| RequestOp { request_put: Some(put(&format!("app/{txn}/{at}"))), ..RequestOp::default() };
            let request = TxnRequest { success: (0..128).map(op).collect(), ..TxnRequest::default() };
            assert_eq!(outcome(client, "KV/Txn", &request), "ok");
        }
    };
    host.ok("kv put app0 stays");
    fill(&mut client);
    assert_eq!(delete_all(&mut client, false).deleted, 130 * 128);
    fill(&mut client);
    assert_has(&host.ends(0, "kv delete --starting-with app/ --yes").err, &["16640"]);
    assert_eq!(host.json("kv list")["keys"].as_array().unwrap().len(), 1);
}

#[test]
fn a_prefix_of_many_bytes_is_read_and_deleted_with_its_values() {
    let (_host, _agent, address) = start();
    let mut client = GrpcClient::connect(&address).unwrap();
    for number in 0..25 {
        assert_eq!(outcome(&mut client, "KV/Put", &large_put(&format!("app/{number}"), LARGE_BYTES)), "ok");
    }
    let read = read_all(&mut client).kvs;
    assert!(read.len() == 25 && delete_all(&mut client, true).prev_kvs == read);
    assert_eq!(read_all(&mut client).count, 0);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_full_store_is_reported_and_keeps_room_for_small_users() {
    let (host, _agent, address) = start();
    let (mut client, mut keys) = (GrpcClient::connect(&address).unwrap(), (0..).map(|number| format!("app/{number}")));
    let mut add = |client: &mut GrpcClient, bytes| outcome(client, "KV/Put", &large_put(&keys.next().unwrap(), bytes));
    let alarms = |client: &mut GrpcClient| {
        client.call::<AlarmResponse>("/etcdserverpb.Maintenance/Alarm", &()).unwrap().alarms.len()
    };
    (0..140).for_each(|_| assert_eq!(add(&mut client, LARGE_BYTES), "ok"));
    assert_has(&host.ends(1, "status --check").out, &["WARNING", "is filling up: 209 of 248 MiB"]);
    assert_eq!(alarms(&mut client), 0);

    for bytes in [LARGE_BYTES, 10_000, 0] {
        assert_eq!(std::iter::repeat_with(|| add(&mut client, bytes)).find(|end| end != "ok").unwrap(), NO_SPACE);
    }
    assert_has(&host.ends(2, "status --check").out, &["CRITICAL", "is full"]);
    assert_eq!(HealthViews::on_host(|line| host.mgmt(line.split(' '))).common_grade(), Some("CRITICAL"));
    assert_has(&host.mgmt(["status"]).out, &["critical: the mesh's store is full"]);
    assert_has(
        &host.ok("metrics"),
        &["mgmt_store_bytes{scope=\"mesh\"} 26004", "limit_bytes{scope=\"mesh\"} 260046848"],
    );
    assert_has(&exchange(&address, "GET /health", "", ""), &["503", "NOSPACE"]);
    assert_eq!(alarms(&mut client), 1);
    assert_eq!(outcome(&mut client, "KV/Put", &put("/service/db/leader")), "ok");

    delete_all(&mut client, false);
    assert_eq!((alarms(&mut client), add(&mut client, LARGE_BYTES).as_str()), (0, "ok"));
    host.ok("status --check");
}

#[test]
#[ignore = "needs root: .ci/run"]
fn one_user_cannot_take_the_last_leases() {
    let (_host, _agent, address) = start();
    let [mut greedy, mut other] = [1, 0].map(|uid| connect_as(uid, &address));
    let grant = |client: &mut GrpcClient| outcome(client, "Lease/LeaseGrant", &LeaseGrantRequest { ttl: 900, id: 0 });
    assert_eq!(std::iter::repeat_with(|| grant(&mut greedy)).take_while(|end| end == "ok").count(), 8_100);
    assert_eq!(grant(&mut other), "ok");
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_busy_key_does_not_swell_a_master_and_an_attached_host_writes_in_proportion() {
    let [(_admin, founder, address), (host, agent, _)] = two_hosts("127.0.23.86:23800");
    let (mut client, bytes) = (GrpcClient::connect(&address).unwrap(), 250_000);
    for _ in 0..2_000 {
        assert_eq!(outcome(&mut client, "KV/Put", &large_put("busy", bytes)), "ok");
    }
    let peak = founder.proc_folder().private_peak_kib();
    assert!(peak < 150 << 10, "{peak} KiB");

    let (before, keys) = (agent.proc_folder().written_bytes(), 600);
    for number in 0..keys {
        assert_eq!(outcome(&mut client, "KV/Put", &large_put(&format!("app/{number}"), bytes)), "ok");
    }
    host.ok("kv get busy");
    let written = agent.proc_folder().written_bytes() - before;
    assert!((1..=4).contains(&written.div_ceil(keys * bytes as u64)), "{written} bytes");
}

#[test]
fn a_new_host_fetches_the_state_and_not_the_history() {
    let seed = "127.0.23.87:23800";
    let [(admin, _founder, address), _other] = two_hosts(seed);
    let (mut client, host) = (GrpcClient::connect(&address).unwrap(), site(""));
    for _ in 0..50 {
        assert_eq!(outcome(&mut client, "KV/Put", &large_put("busy", 10_000)), "ok");
    }
    // On a busy machine the snapshot may be too late for one host, and then serves the next.
    let fetches_snapshot = |name: char| {
        let _agent = host.start(&format!("empty --hostname {name} --seeds {seed} --token {}", token(&admin)));
        host.wait_for_output(&format!("kv get --latest busy --hostname {name}"), "v");
        host.json(&format!("status --hostname {name}"))["mesh"]["feed"]["snapshots"] == 1
    };
    assert!(('c'..='g').any(fetches_snapshot));
}
