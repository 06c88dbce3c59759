//! Keeps the entries of `kv` with `while_healthy` alive, and withdraws them when a resource before them fails.
//!
//! Each entry has a lease of its own, which the resource opens and this task renews. The task finds the lease in the
//! store, so a restarted agent takes over at once, before the resource has had its first check.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use mgmt_engine::Id;
use mgmt_engine::runner::Engine;
use mgmt_host::HostServices;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::node::Node;

use crate::exchange::ExchangeReport;
use crate::kinds::kv::WithheldEntries;

/// The time between two renewals, and the limit of each. A failure counts when two rounds in a row see it.
const ROUND: Duration = Duration::from_millis(1500);

/// Runs until it is dropped. `graph_changed` ends the sleep of a graph without such entries.
pub(super) async fn keep_alive(
    host: Arc<HostServices>,
    engine: Arc<Engine>,
    report: Arc<ExchangeReport>,
    graph_changed: Arc<tokio::sync::Notify>,
) {
    let (mesh_handle, withheld) = (MeshHandle::from_host_extensions(&host), WithheldEntries::of(&host));
    let mut failing_before = BTreeSet::new();
    loop {
        let entries = report.graph_exchange().health_entries.clone();
        if entries.is_empty() {
            graph_changed.notified().await;
            continue;
        }
        let node = mesh_handle.wait_for_any_member(None).await;
        let next_round = tokio::time::sleep(ROUND);
        let failing: BTreeSet<Id> =
            entries.iter().map(|(id, _)| id).filter(|id| engine.is_behind_failure(id)).cloned().collect();
        let is_healthy = |id| !(failing.contains(id) && failing_before.contains(id));
        let was_withheld =
            withheld.replace(entries.iter().filter(|(id, _)| !is_healthy(id)).map(|(_, map)| map.clone()).collect());
        for (id, _) in entries.iter().filter(|(id, map)| is_healthy(id) && was_withheld.contains(map)) {
            engine.recheck(|other, _| other == id);
        }
        join_all(entries.iter().map(|(id, map)| renew_or_withdraw(&node, id, map, is_healthy(id)))).await;
        failing_before = failing;
        next_round.await;
    }
}

async fn renew_or_withdraw(node: &Node, id: &Id, map: &str, is_healthy: bool) {
    let key = node.client.map_entry(map).ok();
    let Some(lease) = key.and_then(|key| node.store.read(|keyspace| keyspace.get(key.as_str())?.lease)) else { return };
    if is_healthy {
        if let Err(error) = node.client.renew(lease, ROUND).await {
            tracing::debug!("{id}: cannot renew its entry: {error}");
        }
        return;
    }
    match node.client.revoke(lease, ROUND).await {
        Ok(_) => tracing::warn!("{id}: withdrawn, because a resource before it fails; it returns when that is right"),
        Err(error) => tracing::debug!("{id}: cannot withdraw its entry, which will expire: {error}"),
    }
}
