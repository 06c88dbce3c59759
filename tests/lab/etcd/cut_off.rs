//! What the holder of a lease or a watch is told when its host loses the mesh.

use std::assert_matches;

use mgmt_etcd::messages::{StatusResponse, WatchResponse};
use mgmt_testkit::grpc::GrpcError;
use mgmt_testkit::wait::wait_until;

use super::endpoint::{Endpoint, UNAVAILABLE, no_leader, when_available};
use super::{ATTACHED, leader_and_follower, mesh_with_endpoints, name};
use crate::tools::network::{LabNetwork, NETWORK_NEEDS};
use crate::tools::slots::LIGHT;

/// Longer than any test.
const LONG_TTL: i64 = 3600;

fn cut_off_and_heal(network: &LabNetwork, host: usize) {
    let others = network.others(&[host]);
    let known = when_available(network, host, |api| api.grant(LONG_TTL));
    let mut patient = when_available(network, host, |api| api.watch(&format!("lab/{known}"), 0));
    let mut strict = when_available(network, host, |api| {
        api.0.metadata.push(("hasleader", "true"));
        api.watch("lab/quiet", 0)
    });
    network.partition(&[&[host], &others]);
    let expect_unavailable = |lease| {
        let answer = Endpoint::connect(network, host).unwrap().keep_alive(lease);
        assert_matches!(answer, Err(GrpcError::Status(UNAVAILABLE, _)), "host {host}: {answer:?}");
    };
    let unknown = std::thread::scope(|scope| {
        // At once, while a leader may still believe that it leads.
        scope.spawn(|| expect_unavailable(known));
        let unknown = when_available(network, others[0], |api| api.grant(LONG_TTL));
        expect_unavailable(unknown);
        unknown
    });
    assert_eq!(strict.receive::<WatchResponse>(), Err(no_leader()), "host {host}");
    when_available(network, others[0], |api| api.put(&format!("lab/{known}/key"), "missed", 0));
    let errors = || {
        let status = |api: &mut Endpoint| api.0.call::<StatusResponse>("/etcdserverpb.Maintenance/Status", &());
        when_available(network, host, status).errors
    };
    wait_until("the status has an error", || errors() == ["etcdserver: no leader"]);
    network.heal();
    wait_until("the status has no error", || errors().is_empty());
    for lease in [known, unknown] {
        assert_eq!(when_available(network, host, |api| api.keep_alive(lease)), LONG_TTL, "host {host}");
    }
    // Without `hasleader`, a watch outlasts the partition.
    let answer: WatchResponse = patient.receive().unwrap();
    let entry = answer.events.first().and_then(|event| event.kv.as_ref());
    assert!(entry.is_some_and(|entry| entry.value == "missed"), "host {host}: {answer:?}");
}

#[test]
fn a_host_without_a_majority_has_no_leader_and_ends_no_lease() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = mesh_with_endpoints();
    cut_off_and_heal(field.network(), ATTACHED);
    let (_, follower) = leader_and_follower(&mut field);
    cut_off_and_heal(field.network(), follower);
    let (leader, _) = leader_and_follower(&mut field);
    cut_off_and_heal(field.network(), leader);
}

#[test]
fn another_host_renews_the_lease_of_a_killed_one() {
    const TTL: i64 = 15;
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = mesh_with_endpoints();
    let (leader, _) = leader_and_follower(&mut field);
    // The end of the longer lease shows that the shorter one would have ended too.
    let [renewed, neglected] = [("lab/renewed", TTL), ("lab/neglected", TTL + 3)].map(|(key, ttl)| {
        let lease = when_available(field.network(), leader, |api| api.grant(ttl));
        when_available(field.network(), leader, |api| api.put(key, "held", lease));
        lease
    });
    field.peers.get(&name(leader)).kill();
    let keep_alive = |lease| when_available(field.network(), ATTACHED, |api| api.keep_alive(lease));
    let exists = |key| when_available(field.network(), ATTACHED, |api| api.get(key)).count == 1;
    wait_until("the neglected lease ends", || {
        assert_eq!(keep_alive(renewed), TTL);
        !exists("lab/neglected")
    });
    assert!(exists("lab/renewed"));
    assert_eq!(keep_alive(neglected), 0);
}
