//! The peers that were removed from the mesh. They are remembered on disk until their certificates have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::{Deserialize, Serialize};

use mgmt_consensus::PeerId;
use mgmt_consensus::pki::{CERTIFICATE_VALIDITY_DAYS, DAY_S};

use crate::state_dir::{MeshStateDir, StateFile};

/// How long a removal is remembered: one day is added for differences of clocks.
const REMEMBERED_MS: u64 = (CERTIFICATE_VALIDITY_DAYS + 1) * DAY_S * 1000;
/// Limit for the removals that are remembered. The oldest ones are dropped first.
const REMOVED_PEERS_MAX: usize = 10_000;

/// When this host saw a removal.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct PeerRemoval {
    unix_ms: u64,
    revision: u64,
}

/// The removed peers, in the format of their file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RemovedPeers {
    v: u32,
    peers: BTreeMap<String, PeerRemoval>,
    /// The registry as it was seen last.
    #[serde(skip)]
    registered: BTreeSet<PeerId>,
}

impl Default for RemovedPeers {
    fn default() -> Self {
        Self { v: 1, peers: BTreeMap::new(), registered: BTreeSet::new() }
    }
}

impl RemovedPeers {
    /// Loads the file. An unreadable one is logged and counts as empty.
    #[must_use]
    pub fn load(mesh_dir: &MeshStateDir) -> Self {
        let parse = |text: Option<String>| text.map_or(Ok(Self::default()), |text| Ok(serde_json::from_str(&text)?));
        let loaded = mesh_dir.load(StateFile::RemovedPeers).and_then(parse);
        loaded.inspect_err(|error| tracing::warn!("cannot read the list of removed hosts: {error}")).unwrap_or_default()
    }

    pub(super) fn save(&self, mesh_dir: &MeshStateDir) -> io::Result<()> {
        mesh_dir.save(StateFile::RemovedPeers, &serde_json::to_string(self)?)
    }

    /// Adds peers that are not in the registry from this revision on, and saves the list in a mesh directory.
    pub(crate) fn save_with(
        mut self,
        peers: BTreeSet<PeerId>,
        revision: u64,
        mesh_dir: &MeshStateDir,
    ) -> io::Result<()> {
        self.registered = peers;
        self.follow(BTreeSet::new(), revision, mgmt_base::time::unix_ms());
        self.save(mesh_dir)
    }

    pub(super) fn contains(&self, peer: PeerId) -> bool {
        self.peers.contains_key(&peer.to_string())
    }

    /// Compares the registry at this revision with the last one. Returns whether the list has changed.
    pub(super) fn follow(&mut self, registered: BTreeSet<PeerId>, revision: u64, unix_ms: u64) -> bool {
        // After a restart the log is applied again, and shows the registry of before the removal for a moment.
        let is_back = |peer: &String, removal: &mut PeerRemoval| {
            removal.revision < revision && PeerId::from_hex(peer).is_some_and(|peer| registered.contains(&peer))
        };
        let mut is_changed = self.peers.extract_if(.., is_back).count() > 0;
        for peer in self.registered.difference(&registered) {
            self.peers.retain(|_, removal| unix_ms.saturating_sub(removal.unix_ms) < REMEMBERED_MS);
            if self.peers.len() >= REMOVED_PEERS_MAX {
                let oldest = self.peers.values().map(|removal| removal.revision).min();
                self.peers.retain(|_, removal| Some(removal.revision) != oldest);
            }
            self.peers.entry(peer.to_string()).or_insert(PeerRemoval { unix_ms, revision });
            is_changed = true;
        }
        self.registered = registered;
        is_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry(peers: &[u128]) -> BTreeSet<PeerId> {
        peers.iter().copied().map(PeerId).collect()
    }

    #[test]
    fn a_removal_outlasts_a_restart_but_not_the_certificate() {
        let state = tempfile::tempdir().unwrap();
        let mesh_dir = MeshStateDir::open(state.path()).unwrap();
        let mut removed = RemovedPeers::load(&mesh_dir);
        assert!(!removed.follow(registry(&[1, 2, 3]), 5, 1_000));
        assert!(removed.follow(registry(&[1, 2]), 9, 1_000));
        removed.save(&mesh_dir).unwrap();
        let format_1 = r#"{"v":1,"peers":{"00000000000000000000000000000003":{"unix_ms":1000,"revision":9}}}"#;
        assert_eq!(mesh_dir.load(StateFile::RemovedPeers).unwrap().unwrap(), format_1);

        let mut removed = RemovedPeers::load(&mesh_dir);
        removed.follow(registry(&[1, 2, 3]), 5, 2_000);
        assert!(removed.contains(PeerId(3)), "the log is only applied again");
        removed.follow(registry(&[1, 2]), 9, 2_000);
        removed.follow(registry(&[1]), 20, 1_000 + REMEMBERED_MS);
        assert_eq!([2, 3].map(|peer| removed.contains(PeerId(peer))), [true, false]);
    }
}
