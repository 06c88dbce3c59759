//! The status of the mesh as this host sees it. Other hosts are not asked, so it works without a quorum.

use serde_json::{Value, json};

use mgmt_base::time::rfc3339_of_ms;
use mgmt_store::Keyspace;
use mgmt_store::model::limits::{HOST_BYTES_MAX, STORE_BYTES_MAX};

use crate::control::api::members::{self, state_age_ms};
use crate::members::member_health::QUORUM_LOSS_MS;
use crate::node::Node;
use crate::replica::attached_hosts;
use crate::state::{Mesh, MeshState};

/// The mesh part of the output of `mgmt status`.
#[must_use]
pub fn mesh_status(mesh: &Mesh) -> Value {
    let (state, why) = match mesh.state() {
        MeshState::Joining(why) => ("coming", Some(why)),
        MeshState::Member => ("member", None),
        MeshState::Left => ("left", None),
        MeshState::Stopped(why) => ("stopped", Some(why)),
        MeshState::Outdated(why) => ("outdated", Some(why)),
    };
    let (revision, ideal) = (mesh.store().revision().0, mesh.store().read(Keyspace::ideal_size));
    let mut status = json!({
        "stage": state,
        "why": why,
        "revision": revision,
        "ideal": ideal,
        "level": mesh.store().read(Keyspace::feature_level),
        "role": null,
        "leads": false,
        "leader": null,
        "term": null,
        "quorum": false,
        "age_ms": null,
        "masters": [],
        "changing": false,
        "learners": 0,
    });
    if let Some(node) = mesh.node() {
        add_node_status(&mut status, &node);
    }
    status
}

/// How much of the store is used, and by which hosts.
fn store_usage(keyspace: &Keyspace) -> Value {
    let hosts = keyspace.shares().into_iter().map(|(host, share)| {
        json!({"host": host.as_str(), "bytes": share.bytes, "export_bytes": share.export_bytes, "waiters": share.waiters})
    });
    let hosts: Vec<_> = hosts.collect();
    json!({"bytes": keyspace.bytes(), "bytes_max": STORE_BYTES_MAX, "host_bytes_max": HOST_BYTES_MAX, "hosts": hosts})
}

fn add_node_status(status: &mut Value, node: &Node) {
    let replica_status = node.replica.status();
    let age_ms = state_age_ms(node);
    let masters = members::masters(&replica_status);
    let has_quorum = replica_status.leader.is_some()
        && age_ms.is_some_and(|ms| ms <= QUORUM_LOSS_MS)
        && replica_status.fault.is_none();
    status["cluster"] = node.host.cluster.to_string().into();
    status["peer"] = node.host.peer.to_string().into();
    status["raft_id"] = replica_status.id.into();
    status["may"] = node.role.name().into();
    status["address"] = node.setup.endpoint.local_address().to_string().into();
    // Looks for this member's own Raft id: an earlier id of this host may still be a voter.
    status["role"] = if node.is_master() { "master" } else { "learner" }.into();
    status["leads"] = node.replica.leading_term().is_some().into();
    status["leader"] = members::leader(&replica_status).into();
    status["term"] = replica_status.term.into();
    status["quorum"] = has_quorum.into();
    let feed = node.replica.feed();
    status["age_ms"] = feed
        .map_or(age_ms.map(u128::from), |feed| feed.age.map(|age| age.as_millis()))
        .map_or(Value::Null, |ms| json!(ms));
    status["feed"] = feed.map_or(Value::Null, |feed| {
        let feeder = node.store.read(|keyspace| Some(keyspace.host_of(feed.feeder?)?.0.to_string()));
        json!({"from": feeder, "moves": feed.moves, "snapshots": feed.snapshots_fetched})
    });
    let attached = attached_hosts(&node.replica, &node.store);
    let attached = attached
        .iter()
        .filter(|(.., absence)| absence.is_none_or(|absence| !absence.is_planned && !absence.is_away))
        .count();
    status["learners"] = (replica_status.members().count().saturating_sub(masters.len()) + attached).into();
    status["masters"] = masters.into();
    // During a change of masters, both the old and the new set must agree to every write.
    status["changing"] = (replica_status.voters().len() > 1).into();
    status["removed"] = (replica_status.removed
        || (node.rejection().is_some() && feed.is_none_or(|feed| feed.refusal.is_none())))
    .into();
    status["why"] = replica_status.fault.or_else(|| node.rejection()).into();
    status["usage"] = node.store.read(store_usage);
    // The membership changes of the autopilot while this host led, the latest last.
    let steps = node.member_health.recent_changes().into_iter().map(|step| {
        let (done, error) = match step.result {
            None => (None, None),
            Some(Ok(())) => (Some(true), None),
            Some(Err(why)) => (Some(false), Some(why)),
        };
        json!({"at": rfc3339_of_ms(step.at_ms), "step": step.sentence, "done": done, "error": error})
    });
    status["steps"] = steps.collect::<Vec<_>>().into();
}
