//! The state that the agent and the exchange share. It owns what the graph exports and collects, and what is known of
//! other hosts' exports; all others ask for it.
//!
//! Only the latest state counts, so there is no queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::watch;

use mgmt_consensus::ClusterId;
use mgmt_mesh::queries::convergence_report::ExchangeProgress;
use mgmt_site::assemble::KnownExports;
use mgmt_store::{HostExports, Key, Revision, StoreHandle, ValueBytes};

use super::embed_sources::{EncodedExports, ExportFailure};
use super::owners::ExportOwner;

/// What the graph exports and collects.
#[derive(Debug, Clone, Default)]
pub(super) struct ExchangeRequests {
    /// Grows with each change of the requests.
    pub(super) version: u64,
    /// All exports of this host. `None` leaves the published ones unchanged.
    pub(super) exports: Option<Arc<HostExports>>,
    /// The exports that cannot be published. While there are any, exports are only withdrawn.
    pub(super) failures: Vec<ExportFailure>,
    /// The graph that publishes. Without one, everything that this host has published may be withdrawn.
    pub(super) owner: Option<ExportOwner>,
    /// The kinds of exports that the graph collects.
    pub(super) kinds: BTreeSet<String>,
    /// `None` leaves the entries of this host in maps unchanged.
    pub(super) announcements: Option<Announcements>,
}

/// The maps in which the graph announces something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcements {
    /// Their names.
    pub maps: BTreeSet<String>,
    /// Whether parts of the graph are not known yet. Then no announcement or export is withdrawn.
    pub is_partial: bool,
}

/// What the exchange has reached.
#[derive(Debug, Clone)]
pub struct ExchangeStatus {
    /// Grows with each change of the status.
    pub version: u64,
    /// The known exports of other hosts.
    pub exports: VersionedExports,
    /// Whether the exports of all collected kinds are kept up to date from the store.
    pub live: bool,
    /// The state of this host's exports.
    pub publish_state: PublishState,
}

/// The known exports of other hosts, with their version in this run.
#[derive(Debug, Clone, Default)]
pub struct VersionedExports {
    /// 0 for the exports from the cache. Grows with each change.
    pub version: u64,
    pub known: Arc<KnownExports>,
}

/// The state of this host's exports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PublishState {
    /// There is nothing to publish.
    Nothing,
    /// Not published yet, with the reason once it is known.
    Pending(Option<String>),
    /// Published, at this revision.
    Published(u64),
    /// Refused, with the reason. A retry is useless until something changes.
    Refused(String),
}

/// Why the exchange is not complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncompleteExchange {
    /// The reason, as a sentence.
    pub reason: String,
    /// Whether waiting can help.
    pub can_complete: bool,
}

/// A handle to the shared state. Clones refer to the same state.
#[derive(Debug, Clone)]
pub struct ExchangeState(Arc<watch::Sender<ExchangeData>>);

#[derive(Debug)]
struct ExchangeData {
    requests: ExchangeRequests,
    status: ExchangeStatus,
    /// Set while the engine's graph was assembled with older exports than the known ones: the last revision that it
    /// reflects.
    outdated_graph: Option<Revision>,
    /// Hosts whose exports from earlier meshes are dropped, because an admin has withdrawn them.
    forgotten_hosts: BTreeSet<String>,
}

impl ExchangeState {
    /// Creates the state with the exports from the cache.
    #[must_use]
    pub fn new(known: Arc<KnownExports>) -> Self {
        let exports = VersionedExports { version: 0, known };
        let data = ExchangeData {
            requests: ExchangeRequests::default(),
            status: ExchangeStatus { version: 0, exports, live: false, publish_state: PublishState::Nothing },
            outdated_graph: None,
            forgotten_hosts: BTreeSet::new(),
        };
        Self(Arc::new(watch::Sender::new(data)))
    }

    /// Sets the graph on whose behalf this run publishes.
    pub fn set_owner(&self, owner: ExportOwner) {
        self.0.send_modify(|data| data.requests.owner = Some(owner));
    }

    /// Sets what the graph exports and collects. `exports` is `None` if this run publishes nothing. Returns whether
    /// anything has changed.
    pub fn set_requests(
        &self,
        exports: Option<EncodedExports>,
        kinds: BTreeSet<String>,
        announcements: Option<Announcements>,
    ) -> bool {
        self.0.send_if_modified(|data| {
            let (exports, failures) = match exports {
                Some(encoded) => (Some(Arc::new(encoded.exports)), encoded.failures),
                None => (None, Vec::new()),
            };
            let same_exports = (&data.requests.exports, &data.requests.failures) == (&exports, &failures)
                && data.requests.announcements == announcements;
            if same_exports && data.requests.kinds == kinds {
                return false;
            }
            if !same_exports {
                data.status.publish_state =
                    if exports.is_some() { PublishState::Pending(None) } else { PublishState::Nothing };
            }
            // Exports of further kinds have not been read from the store yet.
            data.status.live &= kinds.is_subset(&data.requests.kinds);
            data.status.version += 1;
            let version = data.requests.version + 1;
            let owner = data.requests.owner.take();
            data.requests = ExchangeRequests { version, exports, failures, owner, kinds, announcements };
            true
        })
    }

    /// The exports that cannot be published. If the store refuses the whole set, the failure has the name `exports`.
    #[must_use]
    pub fn failures(&self) -> Vec<ExportFailure> {
        let data = self.0.borrow();
        match &data.status.publish_state {
            PublishState::Refused(why) if data.requests.failures.is_empty() => {
                vec![ExportFailure { resource: "exports".to_owned(), fault: why.clone(), missing_source: None }]
            }
            _ => data.requests.failures.clone(),
        }
    }

    pub(super) fn requests(&self) -> ExchangeRequests {
        self.0.borrow().requests.clone()
    }

    /// Waits until the requests have another version than this one. Cancel safe.
    pub(super) async fn requests_changed(&self, version: u64) {
        self.wait_until(|data| data.requests.version != version).await;
    }

    #[must_use]
    pub fn status(&self) -> ExchangeStatus {
        self.0.borrow().status.clone()
    }

    /// Waits until the status has another version than this one. Cancel safe.
    pub async fn changed(&self, version: u64) {
        self.wait_until(|data| data.status.version != version).await;
    }

    async fn wait_until(&self, is_reached: impl FnMut(&ExchangeData) -> bool) {
        // The sender lives as long as `self`.
        drop(self.0.subscribe().wait_for(is_reached).await);
    }

    /// Sets the exports that the store has now, unless the requests have changed since `version`. `mark_outdated` gets
    /// the version of new exports before the graph can use them: see [`ExportCache`](super::cache::ExportCache).
    pub(super) fn set_known_exports(&self, version: u64, known: KnownExports, mark_outdated: impl FnOnce(u64)) {
        self.0.send_if_modified(|data| {
            let ExchangeData { requests, status, outdated_graph, .. } = data;
            if requests.version != version {
                return false;
            }
            let is_new = !status.live || *status.exports.known != known;
            if is_new {
                let reflected = if status.live { status.exports.known.view.revision() } else { Revision::ZERO };
                outdated_graph.get_or_insert(reflected);
                status.exports.version += 1;
                mark_outdated(status.exports.version);
                status.version += 1;
            }
            // Equal exports are replaced too, because their revision is newer.
            status.exports.known = Arc::new(known);
            status.live = true;
            is_new
        });
    }

    /// Notes that the store is available, for a graph that collects nothing. The known exports stay, because the next
    /// edit of the graph may need them without a mesh.
    pub(super) fn set_nothing_collected(&self, version: u64) {
        self.0.send_if_modified(|data| {
            let is_new = data.requests.version == version && !data.status.live;
            data.status.live |= is_new;
            data.status.version += u64::from(is_new);
            is_new
        });
    }

    /// Notes that the store is not available. The known exports are no longer live.
    pub fn set_offline(&self) {
        self.0.send_if_modified(|data| {
            data.status.version += u64::from(data.status.live);
            std::mem::replace(&mut data.status.live, false)
        });
    }

    /// The exports to keep in this mesh although its store does not have them.
    pub(super) fn exports_before(&self, mesh: ClusterId) -> BTreeMap<Key, ValueBytes> {
        let data = self.0.borrow();
        let mut earlier = data.status.exports.known.earlier_than(mesh);
        earlier.retain(|key, _| {
            key.host().or(key.as_str().strip_prefix(Key::PEERS)).is_none_or(|host| !data.forgotten_hosts.contains(host))
        });
        earlier
    }

    /// Drops the exports of this host that are known only from an earlier mesh.
    pub fn forget_host(&self, host: &str) {
        self.0.send_modify(|data| {
            data.forgotten_hosts.insert(host.to_owned());
            // The exchange then determines the known exports again.
            data.requests.version += 1;
        });
    }

    /// The known exports, if they are kept up to date for a graph that collects any.
    pub(super) fn followed_exports(&self) -> Option<VersionedExports> {
        let data = self.0.borrow();
        (data.status.live && !data.requests.kinds.is_empty()).then(|| data.status.exports.clone())
    }

    /// The current exports, if the engine's graph was assembled with older ones.
    #[must_use]
    pub fn unapplied_exports(&self) -> Option<VersionedExports> {
        let data = self.0.borrow();
        // Exports that lack a collected kind would remove resources from the graph.
        (data.status.live && data.outdated_graph.is_some()).then(|| data.status.exports.clone())
    }

    /// Notes that the engine's graph was assembled with this version of the known exports.
    pub fn set_applied(&self, version: u64) {
        self.0.send_if_modified(|data| {
            if data.status.exports.version == version {
                data.outdated_graph = None;
            }
            false
        });
    }

    /// How far the engine's graph reflects the store, for hosts that wait for the whole mesh to converge.
    #[must_use]
    pub fn progress(&self, store: &StoreHandle) -> ExchangeProgress {
        let data = self.0.borrow();
        let publishing = matches!(data.status.publish_state, PublishState::Pending(_));
        let settled = match data.outdated_graph {
            _ if data.requests.kinds.is_empty() => store.revision(),
            _ if !data.status.live => Revision::ZERO,
            Some(revision) => revision,
            None => {
                let view = &data.status.exports.known.view;
                // Later changes of the store may not concern the graph.
                let now = view.refreshed(store);
                if now == *view { now.revision() } else { view.revision() }
            }
        };
        ExchangeProgress { settled: settled.0, publishing }
    }

    /// Sets the state of the exports that were requested in this version.
    pub(super) fn set_publish_state(&self, version: u64, publish_state: PublishState) {
        self.0.send_if_modified(|data| {
            // Only the withdrawals were published.
            let publish_state = match (publish_state, data.requests.failures.first()) {
                (PublishState::Published(_), Some(failure)) => PublishState::Refused(failure.to_string()),
                (publish_state, _) => publish_state,
            };
            if data.requests.version != version || data.status.publish_state == publish_state {
                return false;
            }
            data.status.publish_state = publish_state;
            data.status.version += 1;
            true
        });
    }

    /// Why the exchange is not complete; `None` if it is.
    #[must_use]
    pub fn incomplete(&self) -> Option<IncompleteExchange> {
        let data = self.0.borrow();
        let (reason, can_complete) = match &data.status.publish_state {
            PublishState::Pending(why) => {
                let why = why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
                (format!("the exports of this host are not published yet{why}"), true)
            }
            PublishState::Refused(why) => (format!("the exports of this host cannot be published: {why}"), false),
            PublishState::Nothing | PublishState::Published(_)
                if data.status.live || data.requests.kinds.is_empty() =>
            {
                return None;
            }
            PublishState::Nothing | PublishState::Published(_) => {
                ("the exports of other hosts are unknown: there is no mesh yet".to_owned(), true)
            }
        };
        Some(IncompleteExchange { reason, can_complete })
    }
}

#[cfg(test)]
mod tests;
