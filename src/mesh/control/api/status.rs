//! The status of the mesh as this host sees it. Other hosts are not asked, so it works without a quorum.

use mgmt_base::control::members::MemberRole;
use mgmt_base::control::status::{
    FeederStatus, HostUsage, MembershipStep, MeshStage, MeshStatus, NodeStatus, StoreUsage,
};
use mgmt_base::time::rfc3339_of_ms;
use mgmt_consensus::log_store::DiskSpace;
use mgmt_store::Keyspace;
use mgmt_store::model::limits::{HOST_BYTES_MAX, STORE_BYTES_MAX};
use mgmt_store::state::keyspace::StoreFill;

use crate::control::api::members::{self, state_age_ms};
use crate::control::api::store_copy::has_copy;
use crate::members::member_health::QUORUM_LOSS_MS;
use crate::node::Node;
use crate::replica::attached_hosts;
use crate::state::{Mesh, MeshState};

/// The mesh part of the output of `mgmt status`.
#[must_use]
pub fn mesh_status(mesh: &Mesh) -> MeshStatus {
    let (stage, why) = match mesh.state() {
        MeshState::Joining(why) => (MeshStage::Joining, Some(why)),
        MeshState::Member => (MeshStage::Member, None),
        MeshState::Left => (MeshStage::Left, None),
        MeshState::Stopped(why) => (MeshStage::Stopped, Some(why)),
        MeshState::Outdated(why) => (MeshStage::Outdated, Some(why)),
    };
    let status = MeshStatus {
        stage,
        why,
        revision: mesh.store().revision().0,
        ideal: mesh.store().read(Keyspace::ideal_size),
        level: mesh.store().read(Keyspace::feature_level),
        ..MeshStatus::default()
    };
    match mesh.node() {
        Some(node) => with_node(status, &node),
        None => status,
    }
}

/// How much of the store is used, and by which hosts.
fn store_usage(keyspace: &Keyspace) -> StoreUsage {
    let hosts = keyspace.shares().into_iter().map(|(host, share)| HostUsage {
        host: host.as_str().to_owned(),
        bytes: share.bytes,
        export_bytes: share.export_bytes,
        waiters: share.waiters as u64,
    });
    StoreUsage {
        bytes: keyspace.bytes(),
        bytes_max: STORE_BYTES_MAX,
        host_bytes_max: HOST_BYTES_MAX,
        hosts: hosts.collect(),
    }
}

fn with_node(status: MeshStatus, node: &Node) -> MeshStatus {
    let (replica_status, feed) = (node.replica.status(), node.replica.feed());
    let age_ms = state_age_ms(node);
    let masters = members::masters(&replica_status);
    let attached = attached_hosts(&node.replica, &node.store);
    let attached = attached
        .iter()
        .filter(|(.., absence)| absence.is_none_or(|absence| !absence.is_planned && !absence.is_away))
        .count();
    let steps = node.member_health.recent_changes().into_iter().map(|step| MembershipStep {
        at: rfc3339_of_ms(step.at_ms),
        step: step.sentence,
        done: step.result.as_ref().map(Result::is_ok),
        error: step.result.and_then(Result::err),
    });
    let node_status = NodeStatus {
        cluster: node.host.cluster.to_string(),
        peer: node.host.peer.to_string(),
        raft_id: replica_status.id,
        may: node.role.name().to_owned(),
        address: node.setup.endpoint.local_address().to_string(),
        feed: feed.map(|feed| FeederStatus {
            from: node.store.read(|keyspace| Some(keyspace.host_of(feed.feeder?)?.0.to_string())),
            moves: feed.moves,
            snapshots: feed.snapshots_fetched,
        }),
        removed: replica_status.removed || node.removal().is_some(),
        disk_full: has_full_disk(node),
        usage: node.store.read(store_usage),
        steps: steps.collect(),
    };
    let hears_quorum = replica_status.leader.is_some()
        && age_ms.is_some_and(|ms| ms <= QUORUM_LOSS_MS)
        && replica_status.fault.is_none();
    // A new member hears the leader long before it has fetched a large store.
    let quorum = hears_quorum && has_copy(node);
    MeshStatus {
        // Looks for this member's own Raft id: an earlier id of this host may still be a voter.
        role: Some(MemberRole::new(node.is_master())),
        leads: node.replica.leading_term().is_some(),
        leader: members::leader(&replica_status),
        term: Some(replica_status.term),
        quorum,
        catching_up: catch_up_progress(node, hears_quorum).filter(|_| !quorum),
        age_ms: feed.map_or(age_ms, |feed| u64::try_from(feed.age?.as_millis()).ok()),
        learners: replica_status.members().count().saturating_sub(masters.len()) + attached,
        masters,
        changing: replica_status.voters().len() > 1,
        why: replica_status.fault.map(|fault| fault.message).or_else(|| node.rejection()).or_else(|| node.removal()),
        node: Some(node_status),
        ..status
    }
}

/// The progress of a host whose copy is not current, if the mesh is sending it the rest.
fn catch_up_progress(node: &Node, hears_quorum: bool) -> Option<String> {
    let feed = node.replica.feed();
    if let Some(download) = feed.and_then(|feed| feed.download) {
        return Some(format!(
            "received {} of {} KiB of the store",
            download.received >> 10,
            download.total.div_ceil(1024)
        ));
    }
    let is_receiving = feed.map_or(hears_quorum, |feed| feed.has_current_feeder);
    is_receiving.then(|| format!("reached revision {} of the store", node.store.revision().0))
}

pub(super) fn failed_snapshot(node: &Node) -> Option<String> {
    let why = node.replica.group()?.snapshot_failure()?;
    let needed_mib = node.store.read(Keyspace::bytes).div_ceil(1 << 20);
    Some(format!(
        "cannot write a snapshot of the store, so the log keeps growing: {why}. mgmt retries automatically, and needs \
         {needed_mib} MiB free in {}",
        node.setup.state_dir.display()
    ))
}

fn has_full_disk(node: &Node) -> bool {
    node.replica.group().is_some_and(|group| group.disk_health().disk_space == Some(DiskSpace::None))
}

/// Such a master still answers, so the mesh seems to have its quorum.
pub(super) fn full_disk(node: &Node) -> Option<String> {
    (node.is_master() && !node.setup.transient && has_full_disk(node)).then(|| {
        "this master cannot accept writes because its disk is full: free some space for its state directory".to_owned()
    })
}

/// What an operator should know of a store or a share that is filling or full, with the remedy.
pub(super) fn describe_fill(StoreFill { is_share, bytes, bytes_max, is_full }: StoreFill) -> String {
    let what = if is_share { "this host's share of the store" } else { "the mesh's store" };
    let state = if is_full { "is full, and refuses writes" } else { "is filling up" };
    format!(
        "{what} {state}: {} of {} MiB are used. Delete keys with `mgmt kv delete --starting-with PREFIX`",
        bytes >> 20,
        bytes_max >> 20
    )
}
