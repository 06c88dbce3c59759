//! Keeps the entries of `kv` with `while_healthy` alive, and withdraws them when their service fails or the host reboots.
//!
//! Each entry has a lease of its own, which the resource opens and this task renews. The task finds the lease in the
//! store, so a restarted agent takes over at once, before the resource has had its first check.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use mgmt_engine::Id;
use mgmt_engine::runner::Engine;
use mgmt_host::HostServices;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::node::Node;
use mgmt_store::model::event::LeaseId;

use crate::drain::{Drainer, other_entry};
use crate::exchange::ExchangeReport;
use crate::kinds::kv::{Withdrawal, WithheldEntries};

/// The time between two renewals, and the limit of each. A failure counts when two rounds in a row see it.
const ROUND: Duration = Duration::from_millis(1500);
/// Longer than the lease of an entry, which is no longer renewed.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs until it is dropped. `graph_changed` ends the sleep of a graph without such entries.
pub(super) async fn keep_alive(
    host: Arc<HostServices>,
    engine: Arc<Engine>,
    report: Arc<ExchangeReport>,
    graph_changed: Arc<tokio::sync::Notify>,
) {
    let (mesh_handle, withheld) = (MeshHandle::from_host_extensions(&host), WithheldEntries::of(&host));
    let mut unwell_before = BTreeMap::new();
    loop {
        let entries = report.graph_exchange().health_entries.clone();
        if entries.is_empty() {
            graph_changed.notified().await;
            continue;
        }
        let node = mesh_handle.wait_for_any_member(None).await;
        let next_round = tokio::time::sleep(ROUND);
        let mut unwell = BTreeMap::new();
        for (id, map) in &entries {
            if other_entry(&node, map).is_some() {
                withheld.record_peer(map);
            }
            match problem_before(&engine, id) {
                Some(Withdrawal::UnmetCondition) if withheld.is_restarting_undrained(map) => {}
                problem => unwell.extend(problem.map(|problem| (id.clone(), problem))),
            }
        }
        let reboot = withheld.is_rebooting().then_some(Withdrawal::Reboot);
        let withdrawal = |id| reboot.or(unwell.get(id).copied().filter(|_| unwell_before.contains_key(id)));
        let before =
            withheld.replace(entries.iter().filter_map(|(id, map)| Some((map.clone(), withdrawal(id)?))).collect());
        for (id, _) in entries.iter().filter(|(id, map)| before.get(map).is_some_and(|it| Some(*it) != withdrawal(id)))
        {
            engine.recheck(|other, _| other == id);
        }
        join_all(entries.iter().map(|(id, map)| renew_or_withdraw(&node, id, map, withdrawal(id)))).await;
        unwell_before = unwell;
        next_round.await;
    }
}

fn problem_before(engine: &Engine, id: &Id) -> Option<Withdrawal> {
    let failure = engine.is_behind_failure(id).then_some(Withdrawal::Failure);
    failure.or_else(|| engine.is_behind_unmet_condition(id).then_some(Withdrawal::UnmetCondition))
}

/// Has all entries withdrawn, and returns when that has taken effect.
pub(in crate::run) async fn withdraw_for_reboot(
    host: &HostServices,
    report: &ExchangeReport,
    drainer: &Drainer,
    node: &Node,
) {
    WithheldEntries::of(host).set_rebooting(true);
    let exchange = report.graph_exchange();
    if exchange.health_entries.is_empty() {
        return;
    }
    let withdrawn = async {
        let mut revision = node.store.revision();
        while exchange.health_entries.iter().any(|(_, map)| lease_of(node, map).is_some()) {
            revision = node.store.changed_since(revision).await;
        }
    };
    if tokio::time::timeout(WITHDRAWAL_TIMEOUT, withdrawn).await.is_err() {
        return tracing::warn!(
            "reboot: the mesh has not confirmed that the entries of this host are withdrawn; they will expire"
        );
    }
    drainer.wait_for_effect(node, node.store.revision()).await;
}

fn lease_of(node: &Node, map: &str) -> Option<LeaseId> {
    let key = node.client.map_entry(map).ok()?;
    node.store.read(|keyspace| keyspace.get(key.as_str())?.lease)
}

async fn renew_or_withdraw(node: &Node, id: &Id, map: &str, withdrawal: Option<Withdrawal>) {
    let Some(lease) = lease_of(node, map) else { return };
    let Some(withdrawal) = withdrawal else {
        if let Err(error) = node.client.renew(lease, ROUND).await {
            tracing::debug!("{id}: cannot renew its entry: {error}");
        }
        return;
    };
    match node.client.revoke(lease, ROUND).await {
        Ok(_) => tracing::warn!(
            "{id}: withdrawn, because {}; the entry returns automatically on recovery",
            withdrawal.reason()
        ),
        Err(error) => tracing::debug!("{id}: cannot withdraw its entry, which will expire: {error}"),
    }
}
