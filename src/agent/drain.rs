//! Takes this host out of its load balancers before a service stops, by withdrawing the `while_healthy` entries that
//! depend on the service. Every wait has a limit, so a drain can delay a change but never block it.

mod dependents;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_base::plural::some_of;
use mgmt_engine::resource::{BoxedFuture, CheckEffect};
use mgmt_engine::runner::Engine;
use mgmt_engine::{Graph, Id};
use mgmt_host::HostServices;
use mgmt_host::safety::restarts::{DrainGuard, ServiceDrain};
use mgmt_mesh::control::convergence::wait_for_collectors;
use mgmt_mesh::control::handle::MeshHandle;
use mgmt_mesh::node::Node;
use mgmt_store::command::{Compare, Test, Txn, TxnOp};
use mgmt_store::{Key, Revision, Space, StoreCallError};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::kinds::kv::WithheldEntries;
use crate::service::index::HostIndex;

use dependents::{AnnouncedService, DependentEntry, announced_services};

/// The time limit for withdrawing the entries of a service: a change of leaders, and some more.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long collectors may take to apply a withdrawal.
const COLLECTOR_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the last serving host waits for a peer that was drained at the same time.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for a load balancer to finish its reload, and for open requests to end.
const GRACE_TIME: Duration = Duration::from_secs(5);
/// The first and the longest delay between two tests of whether a restarted service is healthy.
const RECOVERY_DELAY_MIN: Duration = Duration::from_millis(20);
const RECOVERY_DELAY_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
struct Services {
    /// Those of the running graph, by their exclusive names.
    announced: BTreeMap<String, AnnouncedService>,
    /// The maps that a service lost with the last loaded graph. That graph may stop the service while collectors still
    /// list it.
    former_maps: BTreeMap<String, BTreeSet<Box<str>>>,
    /// The resources that are waiting for a drain, once for each drain.
    waiting: Vec<Id>,
}

pub(crate) struct Drainer {
    engine: Weak<Engine>,
    mesh: MeshHandle,
    withheld: WithheldEntries,
    services: Mutex<Services>,
    /// Held during a drain, so that a second service does not stop while the first one's drain is taking effect.
    turn: tokio::sync::Mutex<()>,
}

impl std::fmt::Debug for Drainer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Drainer").field("services", &self.services).finish_non_exhaustive()
    }
}

/// Withholds entries. After it is dropped, each one returns when its service is healthy.
struct Drain {
    drainer: Arc<Drainer>,
    service: Option<Id>,
    entries: Vec<DependentEntry>,
}

impl Drop for Drain {
    fn drop(&mut self) {
        let waiting = &mut self.drainer.services.lock().waiting;
        if let Some(position) = waiting.iter().position(|id| Some(id) == self.service.as_ref()) {
            waiting.swap_remove(position);
        }
        // Without a runtime, the agent is exiting.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            for entry in self.entries.drain(..) {
                runtime.spawn(Arc::clone(&self.drainer).restore_when_healthy(entry));
            }
        }
    }
}

/// The result of withdrawing one entry.
enum Withdrawn {
    At(Revision),
    WasAbsent,
    IsLast,
}

impl Drainer {
    pub(crate) fn install(host: &HostServices, engine: &Arc<Engine>) -> Arc<Self> {
        let drainer = Arc::new(Self {
            engine: Arc::downgrade(engine),
            mesh: MeshHandle::from_host_extensions(host),
            withheld: WithheldEntries::of(host),
            services: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        });
        host.safety.restarts.drain.get_or_init(|| Arc::clone(&drainer) as _);
        drainer
    }

    /// Call it before the engine gets the graph. `is_loaded` is false if only the graph's inputs have changed.
    pub(crate) fn follow_graph(&self, graph: &Graph, index: &HostIndex, entries: &[(Id, Box<str>)], is_loaded: bool) {
        let announced = announced_services(graph, index, entries);
        let mut services = self.services.lock();
        let before = std::mem::replace(&mut services.announced, announced);
        if is_loaded {
            services.former_maps.clear();
            for (name, service) in before {
                let lost = service.entries.into_iter().filter(|old| entries.iter().all(|(_, map)| *map != old.map));
                for entry in lost {
                    services.former_maps.entry(name.clone()).or_default().insert(entry.map);
                }
            }
        }
    }

    /// The maps in which the running graph announces a service.
    pub(crate) fn maps_of(&self, service: &str) -> Vec<String> {
        let services = self.services.lock();
        let entries = services.announced.get(service).into_iter().flat_map(|service| &service.entries);
        entries.map(|entry| entry.map.to_string()).collect()
    }

    /// Whether resources are still applying collected values, apart from those that are waiting for the answer.
    pub(crate) fn is_following_mesh(&self) -> bool {
        let waiting = self.services.lock().waiting.iter().cloned().collect();
        self.engine.upgrade().is_some_and(|engine| engine.is_following_update(&waiting))
    }

    /// Returns when collectors have applied the store's state at `revision`, and open requests have had time to end.
    pub(crate) async fn wait_for_effect(&self, node: &Node, revision: Revision) {
        let Some(mesh) = self.mesh.mesh() else { return };
        let mut lagging = BTreeSet::new();
        if timeout(COLLECTOR_TIMEOUT, wait_for_collectors(&mesh, node, revision.0, &mut lagging)).await.is_err() {
            let hosts = some_of(&lagging);
            tracing::warn!("drain: continuing without confirmation from {}; requests may fail", Escaped(&hosts));
        }
        sleep(GRACE_TIME).await;
    }

    async fn take_out_of_service(&self, service: &str, maps: Vec<Box<str>>, former_maps: BTreeSet<Box<str>>) {
        let _turn = self.turn.lock().await;
        let Some(node) = self.mesh.node() else { return };
        let mut withdrawn_at = None;
        for map in maps.iter().chain(&former_maps) {
            match self.withdraw_in_turn(&node, map).await {
                Ok(Withdrawn::At(revision)) => {
                    tracing::info!("drain: withdrew this host from {}, before stopping {service}", Escaped(map));
                    withdrawn_at = Some(revision);
                }
                Ok(Withdrawn::WasAbsent) if former_maps.contains(map) => {
                    withdrawn_at = withdrawn_at.max(Some(node.store.revision()))
                }
                Ok(Withdrawn::WasAbsent) => {}
                Ok(Withdrawn::IsLast) => {
                    tracing::info!("drain: this host stays in {}, because no other host is serving", Escaped(map));
                }
                Err(error) => {
                    return tracing::warn!(
                        "drain: cannot withdraw this host from {}: {error}; requests may fail",
                        Escaped(map)
                    );
                }
            }
        }
        if let Some(revision) = withdrawn_at {
            self.wait_for_effect(&node, revision).await;
        }
    }

    /// When all hosts drain at once, as after `deploy abort`, the last one waits until another is serving again.
    async fn withdraw_in_turn(&self, node: &Node, map: &str) -> Result<Withdrawn, StoreCallError> {
        let attempt = || async {
            timeout(WITHDRAWAL_TIMEOUT, withdraw(node, map)).await.unwrap_or(Err(StoreCallError::Unavailable))
        };
        let result = attempt().await;
        if !matches!(result, Ok(Withdrawn::IsLast)) || !self.withheld.had_peer_recently(map) {
            return result;
        }
        tracing::info!("drain: waiting for another host to return to {}", Escaped(map));
        let has_peer = async {
            let mut revision = node.store.revision();
            while other_entry(node, map).is_none() {
                revision = node.store.changed_since(revision).await;
            }
        };
        if timeout(PEER_TIMEOUT, has_peer).await.is_ok() { attempt().await } else { result }
    }

    /// Tests the restarted service again, because the last results describe its previous process.
    async fn restore_when_healthy(self: Arc<Self>, entry: DependentEntry) {
        if let Some(engine) = self.engine.upgrade() {
            let graph = engine.graph();
            let observes =
                |number: usize| graph.vertices()[number].resource.traits().check_effect == CheckEffect::Observes;
            engine.recheck(|id, _| entry.path.contains(id) && graph.number(id).is_some_and(observes));
        }
        let mut delay = RECOVERY_DELAY_MIN;
        while self.engine.upgrade().is_some_and(|engine| engine.is_any_pending(&entry.path)) {
            sleep(delay).await;
            delay = (delay * 2).min(RECOVERY_DELAY_MAX);
        }
        self.withheld.end_drain(&entry.map);
        if let Some(engine) = self.engine.upgrade() {
            engine.recheck(|id, _| *id == entry.id);
        }
    }
}

impl ServiceDrain for Drainer {
    fn is_announced(&self, service: &str) -> bool {
        let services = self.services.lock();
        services.announced.contains_key(service) || services.former_maps.contains_key(service)
    }

    fn skip_drain(&self, service: &str) {
        self.maps_of(service).iter().for_each(|map| self.withheld.record_undrained_restart(map));
    }

    fn drain(self: Arc<Self>, service: String, limit: Duration) -> BoxedFuture<DrainGuard> {
        let mut services = self.services.lock();
        let former_maps = services.former_maps.remove(&service).unwrap_or_default();
        let (id, entries) = services.announced.get(&service).cloned().map(|it| (it.id, it.entries)).unzip();
        services.waiting.extend(id.clone());
        drop(services);
        let drain = Drain { drainer: Arc::clone(&self), service: id, entries: entries.unwrap_or_default() };
        drain.entries.iter().for_each(|entry| self.withheld.begin_drain(&entry.map));
        let maps = drain.entries.iter().map(|entry| entry.map.clone()).collect();
        Box::pin(async move {
            if timeout(limit, self.take_out_of_service(&service, maps, former_maps)).await.is_err() {
                tracing::warn!("drain: the `timeout` of {service} is too short for a full drain; requests may fail");
            }
            Box::new(drain) as DrainGuard
        })
    }
}

/// The entry of some other host in a map.
pub(crate) fn other_entry(node: &Node, map: &str) -> Option<Key> {
    let own = node.client.map_entry(map).ok()?;
    let prefix = format!("{}{map}/", Space::Maps.prefix());
    node.store.read(|keyspace| keyspace.prefix(&prefix).map(|(key, _)| key).find(|key| **key != own).cloned())
}

/// Deletes this host's entry, but only while another host has one. Its lease then expires.
async fn withdraw(node: &Node, map: &str) -> Result<Withdrawn, StoreCallError> {
    let Ok(own) = node.client.map_entry(map) else { return Ok(Withdrawn::WasAbsent) };
    loop {
        if node.store.read(|keyspace| keyspace.get(own.as_str()).is_none()) {
            return Ok(Withdrawn::WasAbsent);
        }
        let before = node.store.revision();
        let Some(other) = other_entry(node, map) else { return Ok(Withdrawn::IsLast) };
        let txn = Txn {
            compare: vec![Compare::Key(other, Test::Present(true))],
            then: vec![TxnOp::Delete { key: own.clone() }],
            otherwise: Vec::new(),
        };
        if let (revision, true) = node.client.txn(txn, WITHDRAWAL_TIMEOUT).await? {
            return Ok(Withdrawn::At(revision));
        }
        // The other host was withdrawn first.
        node.store.changed_since(before).await;
    }
}
