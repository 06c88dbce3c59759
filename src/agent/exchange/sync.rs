//! Keeps the exchange in sync with the store during one membership: publishes the exports of this host, and follows
//! those of other hosts. Both futures run until they are dropped, which is safe at any await.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mgmt_consensus::ClusterId;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_site::assemble::KnownExports;
use mgmt_store::Space;
use mgmt_store::client::ReadConsistency;
use mgmt_store::client::session::{Proposer, StoreCallError};
use mgmt_store::client::watch::Filter;
use mgmt_store::{ExportView, HostName, Key, ReplicatedStoreClient, Revision, StoreHandle, ValueBytes};

use super::publication::{self, PublishError};
use crate::exchange::cache::ExportCache;
use crate::exchange::state::{ExchangeState, PublishState};

/// Delay after a temporary failure.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Longest time for one attempt to read the current state.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a refusal that others may resolve, such as a full store.
const REFUSAL_DELAY: Duration = Duration::from_secs(60);

/// The exchange during one membership.
pub struct ExchangeSync<P, C> {
    /// The state shared with the agent.
    pub state: ExchangeState,
    /// The cache for known exports.
    pub cache: Arc<C>,
    pub client: ReplicatedStoreClient<P>,
    /// This host's replica of the store.
    pub store: Arc<StoreHandle>,
    pub mesh: ClusterId,
    pub host: HostName,
}

impl<P: Proposer, C: ExportCache> ExchangeSync<P, C> {
    /// Keeps the exports of this host published.
    pub async fn publish(&self) {
        loop {
            let requests = self.state.requests();
            let Some(exports) = &requests.exports else {
                self.state.requests_changed(requests.version).await;
                continue;
            };
            let published = publication::publish(&self.client, &self.store, exports, &requests);
            let (publish_state, delay) = match published.await {
                Ok(()) => {
                    let revision = self.manifest_revision();
                    self.state.set_publish_state(requests.version, PublishState::Published(revision.0));
                    self.wait_until_outdated(requests.version, revision).await;
                    continue;
                }
                Err(PublishError::Store(error)) if error.is_transient() => {
                    (PublishState::Pending(Some(error.to_string())), RETRY_DELAY)
                }
                Err(error) => {
                    tracing::error!("the exports of this host were refused: {error}");
                    (PublishState::Refused(error.to_string()), REFUSAL_DELAY)
                }
            };
            self.state.set_publish_state(requests.version, publish_state);
            tokio::select! {
                biased;
                () = self.state.requests_changed(requests.version) => {}
                () = self.client.sleep(delay), if !mutant::is(Mutant::PublicationGivenUp) => {}
            }
        }
    }

    /// The revision of this host's manifest, which lists its exports.
    fn manifest_revision(&self) -> Revision {
        self.store.read(|keyspace| keyspace.manifest(&self.host)).map_or(Revision::ZERO, |(revision, _)| revision)
    }

    /// Waits until the exports to publish have changed, or another host has changed the published ones: an admin may
    /// have removed them in the belief that this host is gone.
    async fn wait_until_outdated(&self, requests_version: u64, manifest_revision: Revision) {
        let changed_by_others = async {
            let filter = Filter::key(&Key::manifest_of(&self.host));
            let Ok(mut watch) = self.client.watch(filter, self.store.revision()) else {
                // There are too many watches, or the history is gone. Check again later instead.
                return self.client.sleep(REFUSAL_DELAY).await;
            };
            while self.manifest_revision() == manifest_revision {
                if watch.next().await.is_err() {
                    return self.client.sleep(RETRY_DELAY).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = self.state.requests_changed(requests_version) => {}
            () = changed_by_others => {}
        }
    }

    /// Keeps the known exports of other hosts up to date. The cached ones stay in force until a linearizable read
    /// succeeds, because an empty store at the start does not mean that there are no exports.
    pub async fn follow_exports(&self) {
        self.wait_for_current_store().await;
        loop {
            let requests = self.state.requests();
            if requests.kinds.is_empty() {
                // This waits without being woken by changes of the store.
                self.state.set_nothing_collected(requests.version);
                self.state.requests_changed(requests.version).await;
                continue;
            }
            let before = self.state.status().exports.known;
            let mut known = KnownExports {
                // Read before the view, which then has the exports that confirm it.
                unconfirmed: (before.mesh != Some(self.mesh) || before.unconfirmed) && !self.knows_other_exports(),
                may_be_old: false,
                mesh: Some(self.mesh),
                earlier: self.exports_before_this_mesh(),
                view: ExportView::read(&self.store, requests.kinds),
                gone: before.gone.clone(),
            };
            // Always read after the exports, so that no new exporter seems to be gone.
            let mut members = ExportView::read(&self.store, [Key::PEERS.to_owned()].into());
            known.update_gone(|host| is_member(&members, host));
            let mut restored = self.restored_exporters(&known.earlier);
            loop {
                let mark_outdated = |version| self.cache.mark_outdated(version);
                self.state.set_known_exports(requests.version, known.clone(), mark_outdated);
                let view = tokio::select! {
                    biased;
                    () = self.state.requests_changed(requests.version) => break,
                    view = known.view.next(&self.store) => view,
                };
                if known.unconfirmed && self.knows_other_exports() {
                    break;
                }
                let has_republished = |host| !self.store.read(|keyspace| keyspace.has_restored_exports(host));
                if view != known.view || restored.iter().any(has_republished) {
                    // Another host may have published its exports in this mesh for the first time.
                    known.earlier = self.exports_before_this_mesh();
                    restored = self.restored_exporters(&known.earlier);
                }
                let members_now = members.refreshed(&self.store);
                // Most changes are exports of members, and must not cost a look at all exports.
                let may_differ = members_now != members
                    || view.differing_keys(&known.view).filter_map(Key::host).any(|host| !is_member(&members, host));
                (known.view, members) = (view, members_now);
                if may_differ {
                    known.update_gone(|host| is_member(&members, host));
                }
            }
        }
    }

    /// The hosts with earlier exports of which the store has only a restored copy.
    fn restored_exporters(&self, earlier: &BTreeMap<Key, ValueBytes>) -> Vec<HostName> {
        let hosts: BTreeSet<_> = earlier.keys().filter_map(Key::host).collect();
        let hosts = hosts.into_iter().filter_map(|host| HostName::parse(host).ok());
        self.store.read(|keyspace| hosts.filter(|host| keyspace.has_restored_exports(host)).collect())
    }

    fn knows_other_exports(&self) -> bool {
        self.store.read(|keyspace| keyspace.knows_other_exports(&self.host))
    }

    /// Waits for a linearizable read, after which this host's replica is not older than any state that it has used.
    async fn wait_for_current_store(&self) {
        let consistency = if mutant::is(Mutant::EmptyStoreBelieved) {
            ReadConsistency::Local
        } else {
            ReadConsistency::Linearizable(READ_TIMEOUT)
        };
        while let Err(error) = self.client.get(&Key::manifest_of(&self.host), consistency).await {
            if error == StoreCallError::Stopped {
                return std::future::pending().await;
            }
            tracing::debug!(%error, "the exchange waits for the mesh");
            self.client.sleep(RETRY_DELAY).await;
        }
    }

    /// Exports from earlier meshes, of hosts that have not published anything in this one. Losing a mesh withdraws no
    /// exports, and neither does restoring it from a backup.
    fn exports_before_this_mesh(&self) -> Arc<BTreeMap<Key, ValueBytes>> {
        let mut earlier = self.state.exports_before(self.mesh);
        earlier.retain(|key, _| {
            let host = key.host().and_then(|host| HostName::parse(host).ok());
            self.store.read(|keyspace| match (key.space(), host) {
                (Space::Exports, Some(host)) => {
                    keyspace.manifest(&host).is_none() || keyspace.has_restored_exports(&host)
                }
                // It stays until the host has written it again, or lists its maps without this one.
                (Space::Maps, Some(host)) => {
                    keyspace.get(key.as_str()).is_none()
                        && keyspace.get(Key::announcements_of(&host).as_str()).is_none_or(|list| {
                            keyspace.has_restored_exports(&host)
                                || String::from_utf8_lossy(&list.value).lines().any(|map| key.user_map() == Some(map))
                        })
                }
                _ => keyspace.get(key.as_str()).is_none(),
            })
        });
        Arc::new(earlier)
    }
}

fn is_member(members: &ExportView, host: &str) -> bool {
    HostName::parse(host).is_ok_and(|host| members.get(&Key::peer(&host)).is_some())
}
