//! The API on a host that founds, joins, loses or changes its mesh.

use mgmt_etcd::messages::{PutResponse, WatchResponse};
use mgmt_testkit::grpc::{GrpcCall, GrpcClient, GrpcError};
use mgmt_testkit::wait::wait_until;

use super::access::{address_of, logged_address, outcome, put, range, watch, watch_request};
use crate::site::{SiteDirectory, assert_has, site};

const ALONE: &str = "this host is the only member of a mesh that it created";

pub(super) fn token(admin: &SiteDirectory) -> String {
    admin.json("token create")["token"].as_str().unwrap().to_owned()
}

/// A new leader asks for patience until it has checked its members.
fn remove_b(admin: &SiteDirectory) {
    wait_until("b is removed", || admin.mgmt(["cluster", "remove", "b"]).code == 0);
}

/// The port is open before the agent knows its mesh.
fn put_at(address: &str) -> String {
    let mut answer = String::new();
    wait_until("the agent has started", || {
        answer = outcome(&mut GrpcClient::connect(address).unwrap(), "KV/Put", &put("k"));
        !answer.ends_with(": starting")
    });
    answer
}

fn watch_from(address: &str, start_revision: i64) -> GrpcCall {
    let mut call = GrpcClient::connect(address).unwrap().open("/etcdserverpb.Watch/Watch").unwrap();
    let mut request = watch_request("k");
    request.create_request.as_mut().unwrap().start_revision = start_revision;
    call.send(&request).unwrap();
    assert!(call.receive::<WatchResponse>().unwrap().created);
    call
}

pub(super) fn next_revision(address: &str) -> i64 {
    let answer: PutResponse = GrpcClient::connect(address).unwrap().call("/etcdserverpb.KV/Put", &put("k")).unwrap();
    answer.header.unwrap().revision + 1
}

#[test]
fn the_listener_founds_a_mesh_only_for_a_single_host() {
    let host = site("resources: {}\n== agent.yaml\netcd: {listen: 0}");
    let agent = host.service();
    let address = logged_address(&agent);
    assert_has(&put_at(&address), &["not in a mesh;", "etcd.single_host"]);
    agent.wait_for_log("refused: this host is not in a mesh;", 1);
    assert_has(
        &host.json("status")["warnings"].to_string(),
        &["the etcd API refuses all calls: this host is not in a mesh;"],
    );
    host.replace("agent.yaml", "etcd: {listen: 0, single_host: true}");
    assert_eq!(put_at(&address_of(&agent)), "ok");
    assert!(!host.ok("status").contains("refuses"));
}

#[test]
fn a_founder_serves_once_another_host_has_joined_and_not_after_it_has_lost_its_state() {
    let (admin, other, rebuilt) = (site(""), site(""), site(""));
    let seed = "127.0.23.81:23800";
    let line = format!("empty --hostname a --new-cluster --listen {seed} --etcd-listen 0");
    let founder = admin.start(&line);
    let address = logged_address(&founder);
    assert_has(&put_at(&address), &[ALONE, "mgmt join", "etcd.single_host"]);
    assert_has(&admin.json("status")["warnings"].to_string(), &[ALONE]);
    let batch = admin.start("empty --hostname batch --max-runtime 600");
    admin.wait_for_output("members --hostname batch", "batch");
    assert_has(&put_at(&address), &[ALONE]);
    assert_eq!(batch.stop(), 0);
    let _other = other.start(&format!("empty --hostname b --seeds {seed} --token {}", token(&admin)));
    assert_eq!(put_at(&address_of(&founder)), "ok");

    remove_b(&admin);
    assert_eq!(founder.stop(), 0);
    let founder = admin.start(&line);
    assert_eq!(put_at(&address_of(&founder)), "ok", "its mesh has only become smaller");
    assert!(!admin.ok("status").contains("refuses"));
    assert_eq!(founder.stop(), 0);

    let founder = rebuilt.start(&line);
    assert_has(&put_at(&logged_address(&founder)), &[ALONE]);
}

#[test]
fn a_host_that_is_still_joining_says_so() {
    let host = site("\n== secret\nlong-enough-to-be-a-secret");
    let mesh = "--listen 127.0.23.84:23800 --seeds 127.0.23.84:23800,127.0.23.84:23801 --expect 2 --token-file secret";
    let agent = host.start(&format!("empty --hostname a {mesh} --etcd-listen 0"));
    assert_has(&put_at(&logged_address(&agent)), &["not in a mesh yet", "1 of 2"]);
    assert_has(&host.ok("status"), &["the etcd API refuses all calls: this host is not in a mesh yet"]);
}

#[test]
fn a_recovered_mesh_is_served_by_its_only_host() {
    let host = site("");
    let agent = host.start("empty --hostname a");
    host.wait_for_output("status", "master, leader");
    host.ok("kv put k kept");
    assert_eq!(agent.stop(), 0);
    host.ok("cluster recover --yes --hostname a");
    let agent = host.start("empty --hostname a --etcd-listen 0");
    assert_eq!(put_at(&address_of(&agent)), "ok");
}

#[test]
fn a_removed_host_ends_its_streams_and_refuses_its_old_copy() {
    let (admin, host) = (site(""), site(""));
    let seed = "127.0.23.82:23800";
    let founder = admin.start(&format!("empty --hostname a --listen {seed} --etcd-listen 0 --etcd-single-host"));
    address_of(&founder);
    let agent = host.start(&format!("empty --hostname b --etcd-listen 0 --seeds {seed} --token {}", token(&admin)));
    let mut client = GrpcClient::connect(&address_of(&agent)).unwrap();
    let (mut call, _) = watch(&mut client, "k");
    admin.wait_for_output("status", "etcd.single_host is set, but the mesh has other hosts");
    remove_b(&admin);
    let Err(GrpcError::Status(14, why)) = call.receive::<WatchResponse>() else { panic!("the watch has not ended") };
    assert_has(&why, &["removed", "join again"]);
    let mut read = range("k", "");
    read.serializable = true;
    assert_eq!(outcome(&mut client, "KV/Range", &read), why);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_watch_of_the_former_mesh_is_compacted_after_a_join_with_the_agent_stopped() {
    let (admin, host) = (site(""), site(""));
    let seed = "127.0.23.83:23800";
    let founder = admin.start(&format!("empty --hostname a --listen {seed} --etcd-listen 0 --etcd-single-host"));
    let at_founder = address_of(&founder);
    let agent = host.start("empty --hostname b --etcd-listen 0 --etcd-single-host");
    let address = address_of(&agent);
    let former: Vec<_> = (0..100).map(|_| next_revision(&address)).collect();
    assert_eq!(agent.stop(), 0);
    host.ok(&format!("join --hostname b --seeds {seed} {}", token(&admin)));
    while next_revision(&at_founder) <= former[0] + 1 {}

    // The record of the change outlasts a restart, and a damaged one counts as a change.
    for is_damaged in [false, false, true] {
        if is_damaged {
            host.shell("echo damaged >$(find . -path '*/b/mesh/etcd.json' | grep .)");
        }
        let agent = host.start("empty --hostname b --etcd-listen 0");
        let address = address_of(&agent);
        for start in [former[0], former[99]] {
            let end: WatchResponse = watch_from(&address, start).receive().unwrap();
            assert!(end.canceled && end.compact_revision > 0, "{start}: {end:?}");
        }
        let mut call = watch_from(&address, next_revision(&at_founder) - 1);
        assert_eq!(call.receive::<WatchResponse>().unwrap().events.len(), 1, "a revision of this mesh counts");
        assert_eq!(agent.stop(), 0);
    }
}

#[test]
fn a_watch_ends_at_a_join_and_resumes_after_the_restart_of_an_attached_host() {
    let (admin, host) = (site(""), site(""));
    let seed = "127.0.23.80:23800";
    let founder = admin.start(&format!("empty --hostname a --listen {seed} --etcd-listen 0 --etcd-single-host"));
    address_of(&founder);
    let agent = host.start("empty --hostname b --etcd-listen 0 --etcd-single-host");
    let (mut call, _) = watch(&mut GrpcClient::connect(&address_of(&agent)).unwrap(), "k");
    let token = token(&admin);
    let unnamed = host.ends(64, &format!("join --seeds {seed} {token}")).err;
    assert_has(&unnamed, &["an agent runs as b", "add --hostname b"]);
    let join = || host.ends(0, &format!("join --hostname b --seeds {seed} {token}")).err;
    assert_has(
        &join(),
        &["keys and leases are not carried over", "b/before-join-1", "Restart this host's etcd clients"],
    );
    assert_eq!(join(), "");
    let compacted = "etcdserver: mvcc: required revision has been compacted".to_owned();
    assert_eq!(call.receive::<WatchResponse>(), Err(GrpcError::Status(11, compacted)));

    for line in ["k 1", "kk other", "k 2"] {
        admin.ok(&format!("kv put {line}"));
    }
    host.ok("kv get k");
    assert_eq!(agent.stop(), 0);
    let agent = host.start("empty --hostname b --etcd-listen 0");
    let mut call = watch_from(&address_of(&agent), 1);
    admin.ok("kv put k 3");
    let answers =
        std::iter::repeat_with(|| call.receive::<WatchResponse>().unwrap()).take_while(|answer| !answer.canceled);
    let values: Vec<_> =
        answers.flat_map(|answer| answer.events).take(3).map(|event| event.kv.unwrap().value).collect();
    assert_eq!(values, ["1", "2", "3"]);
}
