//! The address book: keeps this host's registry entry current, and knows the addresses of the other members.
//!
//! Addresses are in the registry, not in the Raft membership. Each member publishes its own and saves those of the Raft
//! group and of some hosts that may enter it. After a shutdown of the whole mesh, its members find each other again if
//! one saved address is still valid. A host behind NAT publishes an address that is useless to others, so the addresses
//! that have worked are saved too.

#[cfg(test)]
mod certificate_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::time::unix_ms;
use mgmt_consensus::pki::{Certificate, CertificateClaims};
use mgmt_consensus::quic::{AuthenticatedPeer, PeerAuthorizer, QuicTransport};
use mgmt_consensus::types::LogId;
use mgmt_consensus::{ClusterId, PeerId};
use mgmt_store::{CommandBody, HostName, Revision, StoreHandle};
use mgmt_store::{Key, Keyspace, PeerRole};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::members::member_health::MemberHealthTable;
use crate::members::own_host::OwnHost;
use crate::members::removed_peers::RemovedPeers;
use crate::replica::{StoreClient, StoreReplica, check_delay};
use crate::state_dir::{MeshStateDir, StateFile};

/// Delay between two reads of a registry that changes.
const REGISTRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often this host checks its own addresses.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time limit for publishing the own addresses before the next attempt.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit for the addresses that are tried for one peer.
const ADDRESSES_MAX: usize = mgmt_store::model::limits::ADDRESSES_MAX;

/// Hosts outside of the Raft group whose addresses are saved, because they may be in it at the next start.
const OUTSIDE_PEERS_MAX: usize = 16;

/// The addresses of all members, and the peers that are rejected.
pub struct AddressBook {
    cluster: ClusterId,
    state: Mutex<AddressBookState>,
    member_health: Arc<MemberHealthTable>,
    /// Keeps an older state from overwriting a newer one.
    write_lock: Mutex<()>,
}

#[derive(Debug, Default)]
struct AddressBookState {
    peers: BTreeMap<PeerId, PeerAddresses>,
    /// The address at which this host last reached a peer. It is tried first, whatever the registry says.
    last_reached: BTreeMap<PeerId, SocketAddr>,
    /// Addresses that worked for another member, or in an earlier run. They are tried last.
    hints: BTreeMap<PeerId, SocketAddr>,
    removed: RemovedPeers,
}

impl AddressBookState {
    /// The address that last worked for a peer, if it means the same on other hosts.
    fn working_address(&self, peer: PeerId) -> Option<SocketAddr> {
        let address = self.last_reached.get(&peer).or_else(|| self.hints.get(&peer));
        address.copied().filter(|address| !address.ip().to_canonical().is_loopback())
    }
}

/// A peer in the address book.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerAddresses {
    /// Its host name.
    pub host: String,
    /// The addresses that it publishes. In the file, the one that last worked comes first.
    pub addresses: Vec<SocketAddr>,
}

/// The file format of the address book.
#[derive(Debug, Serialize, Deserialize)]
struct AddressBookFile {
    v: u32,
    peers: BTreeMap<String, PeerAddresses>,
}

/// Loads the address book of the last run. An unreadable file is logged and counts as empty.
#[must_use]
pub fn load_address_book(mesh_dir: &MeshStateDir) -> BTreeMap<PeerId, PeerAddresses> {
    let load = || -> std::io::Result<BTreeMap<String, PeerAddresses>> {
        let Some(text) = mesh_dir.load(StateFile::Addresses)? else { return Ok(BTreeMap::new()) };
        Ok(serde_json::from_str::<AddressBookFile>(&text)?.peers)
    };
    let peers = load().inspect_err(|error| tracing::warn!("cannot read the saved addresses of the members: {error}"));
    peers.unwrap_or_default().into_iter().filter_map(|(id, entry)| Some((PeerId::from_hex(&id)?, entry))).collect()
}

/// Saves the address book for the next run.
///
/// # Errors
/// The file cannot be written.
pub fn save_address_book(mesh_dir: &MeshStateDir, peers: &BTreeMap<PeerId, PeerAddresses>) -> std::io::Result<()> {
    let peers = peers.iter().map(|(peer, entry)| (peer.to_string(), entry.clone())).collect();
    mesh_dir.save(StateFile::Addresses, &serde_json::to_string(&AddressBookFile { v: 1, peers })?)
}

impl AddressBook {
    /// An address book of this cluster, with the peers that are known already.
    #[must_use]
    pub fn new(
        cluster: ClusterId,
        peers: BTreeMap<PeerId, PeerAddresses>,
        removed: RemovedPeers,
        member_health: Arc<MemberHealthTable>,
    ) -> Self {
        let hints = peers.iter().filter_map(|(peer, entry)| Some((*peer, *entry.addresses.first()?))).collect();
        Self {
            cluster,
            state: Mutex::new(AddressBookState { peers, hints, removed, ..AddressBookState::default() }),
            member_health,
            write_lock: Mutex::new(()),
        }
    }

    /// All peers in the address book.
    #[must_use]
    pub fn peers(&self) -> BTreeMap<PeerId, PeerAddresses> {
        self.state.lock().peers.clone()
    }

    /// As [`Self::peers`], but the address that last worked comes first.
    #[must_use]
    pub fn known_addresses(&self) -> BTreeMap<PeerId, PeerAddresses> {
        let state = self.state.lock();
        let mut peers = state.peers.clone();
        for (peer, entry) in &mut peers {
            if let Some(address) = state.working_address(*peer) {
                entry.addresses.retain(|other| *other != address);
                entry.addresses.insert(0, address);
            }
        }
        peers
    }

    /// The addresses that last worked, for other members.
    pub(super) fn working_addresses(&self) -> BTreeMap<String, SocketAddr> {
        let state = self.state.lock();
        state.peers.keys().filter_map(|peer| Some((peer.to_string(), state.working_address(*peer)?))).collect()
    }

    /// Takes the addresses that worked for another member.
    pub(super) fn add_hints(&self, addresses: BTreeMap<String, SocketAddr>) {
        let hints = addresses.into_iter().filter_map(|(peer, address)| Some((PeerId::from_hex(&peer)?, address)));
        self.state.lock().hints.extend(hints);
    }

    /// The peers in the address book, and other ones that were found and may be masters.
    #[must_use]
    pub fn possible_feeders(&self) -> Vec<PeerId> {
        let peers: Vec<_> = {
            let state = self.state.lock();
            state.peers.keys().chain(state.last_reached.keys()).copied().collect()
        };
        peers
            .into_iter()
            .filter(|peer| self.member_health.record(*peer).is_none_or(|record| record.role >= PeerRole::Master))
            .collect()
    }

    /// Whether this host has seen the removal of a peer.
    pub(crate) fn is_removed(&self, peer: PeerId) -> bool {
        self.state.lock().removed.contains(peer)
    }

    /// Applies the registry. Returns whether addresses have changed, and whether removals have.
    fn apply_registry(&self, registry: RegistryExtract) -> (bool, bool) {
        let mut state = self.state.lock();
        state.last_reached.retain(|peer, _| registry.peers.contains(peer));
        state.hints.retain(|peer, _| registry.peers.contains(peer));
        let has_removals = state.removed.follow(registry.peers, registry.revision, unix_ms());
        (std::mem::replace(&mut state.peers, registry.addresses) != state.peers, has_removals)
    }

    /// Saves the addresses on a blocking thread, because the disk may be slow.
    pub(super) async fn save(self: &Arc<Self>, mesh_dir: &MeshStateDir, with_removals: bool) {
        let address_book = self.clone();
        let mesh_dir = mesh_dir.clone();
        if let Err(error) = tokio::task::spawn_blocking(move || address_book.write(&mesh_dir, with_removals)).await {
            tracing::warn!("the task that saves the addresses of the members failed: {error}");
        }
    }

    fn write(&self, mesh_dir: &MeshStateDir, with_removals: bool) {
        let _writing = self.write_lock.lock();
        let removed = with_removals.then(|| self.state.lock().removed.clone());
        if let Some(Err(error)) = removed.map(|removed| removed.save(mesh_dir)) {
            tracing::warn!("cannot save the list of removed hosts: {error}");
        }
        if let Err(error) = save_address_book(mesh_dir, &self.known_addresses()) {
            tracing::warn!("cannot save the addresses of the members: {error}");
        }
    }
}

impl PeerAuthorizer for AddressBook {
    fn authorize(&self, certificate: &[u8]) -> Result<AuthenticatedPeer, String> {
        let certificate = Certificate::from_der(certificate.to_vec()).map_err(|error| error.to_string())?;
        let CertificateClaims { cluster, peer, role, host } =
            certificate.claims().map_err(|error| error.to_string())?;
        if cluster != self.cluster {
            return Err(format!("{host} belongs to cluster {cluster}, but this is cluster {}", self.cluster));
        }
        // A peer that is missing in the local registry may have been admitted while this host was away. It must be able
        // to connect, because it may even be the leader. Only peers whose removal was seen are rejected.
        if self.is_removed(peer) {
            return Err(format!("{host} was removed from the mesh"));
        }
        if self.member_health.has_other_key(&host, peer, certificate.key_hash()) {
            return Err(format!("the certificate of {host} does not match its registered key"));
        }
        self.member_health.record_role(peer, role);
        Ok(AuthenticatedPeer { peer, may_lead: role >= PeerRole::Master })
    }

    fn addresses(&self, peer: PeerId) -> Vec<SocketAddr> {
        let published = self.state.lock().peers.get(&peer).map(|entry| entry.addresses.clone());
        // The address book follows the registry with a delay, but a new member must get its log entries at once: a
        // leader without an address tries again only after 200 ms.
        let published = published.unwrap_or_else(|| self.member_health.addresses(peer));
        let state = self.state.lock();
        let candidates = state.last_reached.get(&peer).into_iter().chain(&published).chain(state.hints.get(&peer));
        let mut seen = BTreeSet::new();
        candidates.copied().filter(|address| seen.insert(*address)).take(ADDRESSES_MAX).collect()
    }

    fn report_reached(&self, peer: PeerId, address: SocketAddr) {
        let mut state = self.state.lock();
        if state.peers.contains_key(&peer) || state.last_reached.len() <= mgmt_store::model::limits::PEERS_MAX {
            state.last_reached.insert(peer, address);
        }
    }
}

/// The part of the registry that the address book needs.
struct RegistryExtract {
    revision: u64,
    peers: BTreeSet<PeerId>,
    addresses: BTreeMap<PeerId, PeerAddresses>,
}

impl RegistryExtract {
    fn of(keyspace: &Keyspace, group: &BTreeSet<PeerId>) -> Self {
        let inside = keyspace.hosts().filter(|(_, peer, _)| group.contains(peer));
        let outside = keyspace.hosts().filter(|(_, peer, role)| *role >= PeerRole::Master && !group.contains(peer));
        let entry = |(host, peer, _): (&HostName, PeerId, _)| {
            let addresses = keyspace.peer(host)?.addresses.iter().filter_map(|address| address.parse().ok()).collect();
            Some((peer, PeerAddresses { host: host.to_string(), addresses }))
        };
        Self {
            revision: keyspace.revision().0,
            peers: keyspace.hosts().map(|(_, peer, _)| peer).collect(),
            addresses: inside.chain(outside.take(OUTSIDE_PEERS_MAX)).filter_map(entry).collect(),
        }
    }
}

/// Waits until the registry may have changed after a revision, or the Raft group after this membership.
async fn wait_for_member_change(
    replica: &StoreReplica,
    store: &StoreHandle,
    (mut seen, group): (Revision, Option<LogId>),
) {
    loop {
        store.changed_since(seen).await;
        match store.scan(seen, |mut events, through| {
            (&mut events).all(|event| !event.key.as_str().starts_with(Key::PEERS)).then_some(through)
        }) {
            Ok(Some(through)) if replica.membership_id() == group => seen = through,
            _ => return,
        }
    }
}

/// Applies registry changes to the address book until dropped. Closes the connections of removed peers.
pub async fn run_registry_follower(
    address_book: Arc<AddressBook>,
    (replica, store): (StoreReplica, Arc<StoreHandle>),
    mesh_dir: MeshStateDir,
    quic: QuicTransport,
) {
    // The saved state of an attached host may be older than its address book.
    while replica.feed().is_some_and(|feed| feed.age.is_none()) {
        check_delay(&replica, ADDRESS_CHECK_INTERVAL).await;
    }
    loop {
        let (revision, status) = (store.revision(), replica.status());
        let group = status.members().map(|(_, member)| member.peer).collect();
        let registry = store.read(|keyspace| RegistryExtract::of(keyspace, &group));
        // An empty registry means that no log entry was applied yet.
        if !registry.peers.is_empty() {
            let (is_changed, has_removals) = address_book.apply_registry(registry);
            if has_removals {
                quic.recheck().await;
            }
            if is_changed || has_removals {
                address_book.save(&mesh_dir, has_removals).await;
            }
        }
        wait_for_member_change(&replica, &store, (revision, *status.membership.log_id())).await;
        tokio::time::sleep(REGISTRY_INTERVAL).await;
    }
}

/// Keeps this host's registry entry current until dropped. `listen` is the address of its socket, `key_hash` belongs to
/// its certificate. Calls `on_foreign` with each address in the entry that this host does not have.
pub async fn run_entry_publisher(
    host: OwnHost,
    (listen, key_hash): (SocketAddr, [u8; 32]),
    address_book: Arc<AddressBook>,
    (replica, store): (StoreReplica, Arc<StoreHandle>),
    client: StoreClient,
    on_foreign: impl Fn(SocketAddr),
) {
    loop {
        let others: Vec<SocketAddr> = address_book.peers().into_values().flat_map(|entry| entry.addresses).collect();
        let addresses: Vec<Arc<str>> =
            reachable_addresses(listen, &others).iter().map(|a| a.to_string().into()).collect();
        let entry = store.read(|keyspace| keyspace.peer(&host.name));
        let is_current = entry.as_ref().is_none_or(|entry| {
            (&entry.addresses, &entry.zone, entry.versions, entry.key_hash)
                == (&addresses, &host.zone, host.versions, key_hash)
        });
        if !is_current {
            let foreign =
                entry.iter().flat_map(|entry| &entry.addresses).filter(|address| !addresses.contains(address));
            foreign.filter_map(|address| address.parse().ok()).for_each(&on_foreign);
            let OwnHost { name, zone, versions, .. } = host.clone();
            let update = CommandBody::PeerUpdate { host: name, addresses, zone, versions, key_hash };
            if let Err(error) = client.call(update, UPDATE_TIMEOUT).await {
                tracing::debug!(%error, "cannot publish the addresses of this host yet");
            }
            tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
        } else {
            check_delay(&replica, ADDRESS_CHECK_INTERVAL).await;
        }
    }
}

/// The addresses at which others can reach a socket. For an unspecified address, these are the source addresses that
/// the system would use towards `others` and the internet.
#[must_use]
pub fn reachable_addresses(listen: SocketAddr, others: &[SocketAddr]) -> Vec<SocketAddr> {
    if !listen.ip().is_unspecified() {
        return vec![listen];
    }
    // Documentation addresses (RFC 5737, RFC 3849). No packet is sent; the system only looks up the route.
    let internet = [SocketAddr::from(([192, 0, 2, 1], 9)), SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], 9))];
    let mut addresses = Vec::new();
    for other in others.iter().chain(&internet).filter(|other| listen.is_ipv6() || other.is_ipv4()) {
        let Some(ip) = source_address(*other) else { continue };
        let is_usable = !ip.is_unspecified() && (!ip.is_loopback() || other.ip().is_loopback());
        let address = SocketAddr::new(ip, listen.port());
        if is_usable && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if addresses.is_empty() {
        addresses.push(SocketAddr::from(([127, 0, 0, 1], listen.port())));
    }
    addresses.truncate(ADDRESSES_MAX);
    addresses
}

/// The address to listen at on all interfaces, in order to reach these hosts: IPv4 if that is enough.
#[must_use]
pub fn any_address_towards(others: &[SocketAddr]) -> IpAddr {
    let has_route = |is_v4: bool| {
        let mut sources =
            others.iter().filter(|other| other.is_ipv4() == is_v4).filter_map(|other| source_address(*other));
        sources.any(|source| !source.is_unspecified())
    };
    if !has_route(true) && has_route(false) { [0_u16; 8].into() } else { [0_u8; 4].into() }
}

/// Whether no interface of this machine has this address.
#[must_use]
pub fn is_address_gone(address: SocketAddr) -> bool {
    let mut any_port = address;
    any_port.set_port(0);
    let is_fixed = !address.ip().is_unspecified() && !address.ip().is_loopback();
    is_fixed && UdpSocket::bind(any_port).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

/// The source address that the system would use towards another address.
#[must_use]
pub fn source_address(address: SocketAddr) -> Option<IpAddr> {
    let local_address: SocketAddr = if address.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(local_address).ok()?;
    socket.connect(address).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_specific_listen_address_is_published() {
        let listen = SocketAddr::from(([127, 0, 0, 1], 7));
        assert_eq!(reachable_addresses(listen, &[]), [listen]);
    }

    #[test]
    fn an_unspecified_listen_address_is_replaced_by_source_addresses() {
        let listen = SocketAddr::from(([0, 0, 0, 0], 7));
        let addresses = reachable_addresses(listen, &[SocketAddr::from(([127, 0, 0, 1], 9))]);
        assert_eq!(addresses[0], SocketAddr::from(([127, 0, 0, 1], 7)));
        assert!(addresses.iter().all(|address| address.port() == 7 && !address.ip().is_unspecified()));
    }
}
