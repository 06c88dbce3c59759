//! The part of a state that can outlive its mesh: for backups, and for a mesh that is bootstrapped again from a
//! surviving host.
//!
//! It includes keys, maps, exports, deploys, rules, and the settings of the mesh. It excludes leases and the keys on them,
//! locks, sessions, staged exports and rate limits, because they belong to members of the old mesh. It also excludes
//! tokens, which are half of a secret, and the registry, which the new mesh starts with its founder.

use std::collections::BTreeMap;

use crate::command::DecodeError;
use crate::command::record_v1::StoredRecord as _;
use crate::model::event::KeyEntry;
use crate::model::host::HostName;
use crate::model::key::{Key, Space};
use crate::model::record::PeerRecord;
use crate::model::revision::Revision;
use crate::state::cow_map::CowMap;
use crate::state::deletions::Deletions;
use crate::state::keyspace::Keyspace;
use crate::state::keyspace::tables::Tables;

/// The portable part of a state.
#[derive(Debug)]
pub struct PortableState(Tables, BTreeMap<HostName, PeerRecord>);

/// Number of objects in a state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StateCounts {
    /// Keys for general use.
    pub keys: u64,
    /// Entries of maps.
    pub maps: u64,
    /// Exported resources.
    pub exports: u64,
}

impl PortableState {
    /// Copies a state, which is quick. The selection comes later.
    #[must_use]
    pub fn from_state(keyspace: &Keyspace) -> Self {
        Self(keyspace.tables().clone(), BTreeMap::new())
    }

    /// Gives the new mesh a registry with these hosts.
    #[must_use]
    pub fn with_registry(self, hosts: BTreeMap<HostName, PeerRecord>) -> Self {
        Self(self.0, hosts)
    }

    /// The revision of the copied state.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.0.revision
    }

    /// The state that a new mesh starts with, at a revision that is not lower than that of the copy.
    ///
    /// # Errors
    /// If a record is not valid.
    ///
    /// # Panics
    /// If the revision is lower than that of the copy.
    pub fn restore_at(self, revision: Revision) -> Result<Keyspace, DecodeError> {
        let Tables { revision: copied_revision, now_ms, keys, deletions, .. } = self.0;
        assert!(revision >= copied_revision, "revisions never go back");
        let mut portable = CowMap::default();
        for (key, entry) in keys.iter().filter(|(key, entry)| entry.lease.is_none() && is_portable(key)) {
            portable.insert(key.clone(), entry.clone());
        }
        for (key, peer) in self.1.iter().map(|(host, peer)| (Key::peer(host), peer)) {
            if let Some(entry) = keys.get(key.as_bytes()) {
                portable.insert(key, KeyEntry { value: peer.encode(), ..entry.clone() });
            }
        }
        // See `Keyspace::first_revision`: a client may have seen changes of the old mesh that this state lacks.
        if let Some(entry) = portable.get_mut(Key::feature_level().as_bytes()) {
            (entry.create_revision, entry.mod_revision) = (revision, revision);
        }
        let deletions = deletions.map(|_| Deletions::since(revision));
        Keyspace::from_tables(Tables { revision, now_ms, keys: portable, deletions, ..Tables::default() })
    }
}

impl StateCounts {
    /// Counts the objects in a state.
    #[must_use]
    pub fn from_state(keyspace: &Keyspace) -> Self {
        let mut counts = Self::default();
        for (key, _) in keyspace.tables().keys.iter() {
            match key.space() {
                Space::Keys => counts.keys += 1,
                Space::Maps => counts.maps += 1,
                // The manifest of a host is not an export.
                Space::Exports => counts.exports += u64::from(key.export().is_some()),
                Space::Locks | Space::Mesh | Space::Deploys => {}
            }
        }
        counts
    }

    /// Whether there are no such objects.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn is_portable(key: &Key) -> bool {
    match key.space() {
        Space::Keys | Space::Maps | Space::Exports => true,
        Space::Deploys => !key.as_str().starts_with(Key::TOKEN_LABELS),
        Space::Locks => false,
        Space::Mesh => ![Key::PEERS, Key::ABSENCES, Key::TOKENS].iter().any(|prefix| key.as_str().starts_with(prefix)),
    }
}
