//! What `collect` can read of a mesh: its hosts, what they announce, and its keys. A plain value.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use mgmt_store::model::record::PeerRecord;
use mgmt_store::{Key, Space, ValueBytes};

use crate::known_exports::KnownExports;

/// The hosts and keys of a mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshValues {
    /// The members, by name.
    pub hosts: BTreeMap<String, MeshHostValues>,
    /// The shared keys, without `k/`.
    pub keys: BTreeMap<String, ValueBytes>,
    /// The prefixes below which all keys are known; `None` if everything is.
    known_prefixes: Option<BTreeSet<String>>,
}

/// A member of a mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshHostValues {
    /// The IP address at which the mesh reaches it.
    pub address: String,
    /// Its announced values, by the name of the map.
    pub maps: BTreeMap<String, ValueBytes>,
}

impl MeshValues {
    /// What this host knows. Announcements of hosts that are no members do not count.
    pub(super) fn of(known: &KnownExports) -> Self {
        let mut mesh = Self { known_prefixes: Some(known.view.kinds().clone()), ..Self::default() };
        let entries = || known.earlier.iter().chain(known.view.entries());
        for (key, record) in entries() {
            if let Some(host) = key.as_str().strip_prefix(Key::PEERS)
                && let Some(address) = address_in(record)
            {
                mesh.hosts.insert(host.to_owned(), MeshHostValues { address, maps: BTreeMap::new() });
            }
        }
        for (key, value) in entries() {
            if let Some(name) = key.as_str().strip_prefix(Space::Keys.prefix()) {
                mesh.keys.insert(name.to_owned(), value.clone());
            } else if let Some(map) = key.user_map()
                && let Some(host) = key.host().and_then(|host| mesh.hosts.get_mut(host))
            {
                host.maps.insert(map.to_owned(), value.clone());
            }
        }
        mesh
    }

    /// Whether all keys with this prefix are known.
    pub(super) fn covers(&self, prefix: &str) -> bool {
        self.known_prefixes
            .as_ref()
            .is_none_or(|known| known.iter().any(|known| known.contains('/') && prefix.starts_with(known)))
    }
}

/// A host reports its addresses as texts. Only a real address is allowed in a command or a path.
fn address_in(record: &[u8]) -> Option<String> {
    let peer = PeerRecord::from_stored(record)?;
    let addresses = peer.addresses.iter().filter_map(|address| address.parse::<SocketAddr>().ok());
    addresses
        .map(|address| address.ip().to_canonical())
        .min_by_key(std::net::IpAddr::is_loopback)
        .map(|address| address.to_string())
}
