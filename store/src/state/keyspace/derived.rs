//! Data that is derived from the tables, so that they need not be searched. Every write updates it, and a restored
//! snapshot computes it again.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_consensus::PeerId;

use crate::command::{DecodeError, Origin, StoredRecord};
use crate::model::event::{KeyEntry, LeaseId, entry_bytes};
use crate::model::host::HostName;
use crate::model::key::{Key, Space};
use crate::model::outcome::{CommandError, Denied, PeerRole};
use crate::model::record::{ExportManifest, LockRecord, PeerAbsence, PeerRecord, TokenRecord};
use crate::state::digest::StateDigest;
use crate::state::keyspace::tables::{Session, Tables};

impl StateDigest {
    /// The hash of the whole state. `keys` is the hash of all keys.
    pub(crate) fn of(tables: &Tables, keys: u64) -> u64 {
        let Tables { revision, now_ms, swept_ms, keys: _, leases, sessions, staged, rates, writers: _, deletions } =
            tables;
        let mut digest = Self::new(2);
        [revision.0, *now_ms, *swept_ms, keys].into_iter().for_each(|word| digest.word(word));
        for (id, lease) in leases.iter() {
            digest.word(*id);
            digest.bytes(lease.host.as_str().as_bytes());
            digest.word(u64::from(lease.ttl_s) | u64::from(lease.is_shared) << 32);
        }
        for (id, session) in sessions.iter() {
            digest.word(*id);
            digest.bytes(session.host.as_str().as_bytes());
            digest.word(session.used_ms);
            if let Some((sequence, outcome)) = &session.last {
                digest.word(*sequence);
                digest.bytes(&outcome.encode());
            }
        }
        for (host, staged) in staged {
            digest.bytes(host.as_str().as_bytes());
            [staged.generation, staged.at_ms, staged.digest].into_iter().for_each(|word| digest.word(word));
        }
        for (host, bucket) in rates {
            digest.bytes(host.as_str().as_bytes());
            [bucket.level, bucket.at_ms].into_iter().for_each(|word| digest.word(word));
        }
        if let Some(deletions) = deletions {
            digest.word(deletions.since.0);
            for (first, (last, revision)) in &deletions.ranges {
                [first, last].into_iter().for_each(|key| digest.bytes(key.as_bytes()));
                digest.word(revision.0);
            }
        }
        digest.0
    }
}

/// The derived data.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Derived {
    /// Size of all entries, staged exports and the answers that sessions keep.
    pub(super) bytes: u64,
    /// The sum of the hashes of all entries, and of their writers.
    pub(super) digest: u64,
    /// The keys that the end of a lease deletes, and the locks that it releases. Only for leases that have any.
    pub(super) lease_keys: BTreeMap<LeaseId, BTreeSet<Key>>,
    /// Number of objects per host. Only for hosts that have any.
    pub(super) usage: BTreeMap<HostName, HostUsage>,
    /// The hosts in the registry.
    pub(super) members: BTreeMap<HostName, (PeerId, PeerRole)>,
    /// The same hosts, by their peers.
    pub(super) peers: BTreeMap<PeerId, HostName>,
    /// The record of the feature level, which each command needs.
    pub(super) feature_level: Option<u32>,
}

/// Number of objects that belong to a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct HostUsage {
    pub(super) leases: u32,
    pub(super) sessions: u32,
    /// Size of the entries that count to its share.
    pub(super) bytes: u64,
}

impl Derived {
    /// Derives everything from the tables.
    ///
    /// # Errors
    /// If a record is not valid, or has a version that this program does not know.
    pub(super) fn from_tables(tables: &Tables) -> Result<Self, DecodeError> {
        let mut derived = Self::default();
        for (key, entry) in tables.keys.iter() {
            derived.add_entry(key, entry);
            derived.index(key, entry)?;
        }
        for (_, lease) in tables.leases.iter() {
            derived.usage.entry(lease.host.clone()).or_default().leases += 1;
        }
        for (_, session) in tables.sessions.iter() {
            derived.usage.entry(session.host.clone()).or_default().sessions += 1;
            derived.replace_answer(&session.host, 0, session.answer_bytes());
        }
        for (key, host) in tables.writers.iter() {
            let entry = tables.keys.get(key.as_bytes()).ok_or(CommandError::Malformed)?;
            derived.add_writer(key, entry, host);
        }
        derived.bytes += tables.staged.values().map(|staged| staged.bytes).sum::<u64>();
        Ok(derived)
    }

    /// Checks that a record is valid, and indexes its contents.
    fn index(&mut self, key: &Key, entry: &KeyEntry) -> Result<(), DecodeError> {
        match key.space() {
            Space::Locks => {
                let lock = LockRecord::decode(&entry.value)?;
                for claim in lock.holders.iter().chain(&lock.waiters) {
                    self.attach(claim.lease, key);
                }
            }
            Space::Exports if key.export().is_none() => {
                ExportManifest::decode(&entry.value)?;
            }
            Space::Mesh => match key.mesh_parts() {
                ("peers", host) => {
                    let peer = PeerRecord::decode(&entry.value)?;
                    let host = HostName::parse(host).map_err(|_| CommandError::Malformed)?;
                    self.set_member(host, peer.peer, peer.role);
                }
                ("absent", _) => {
                    PeerAbsence::decode(&entry.value)?;
                }
                ("tokens", _) => {
                    TokenRecord::decode(&entry.value)?;
                }
                ("ideal" | "feature", _) => {
                    u32::decode(&entry.value)?;
                }
                _ => {}
            },
            Space::Keys | Space::Maps | Space::Exports | Space::Deploys => {}
        }
        Ok(())
    }

    /// Records that an entry was added.
    pub(super) fn add_entry(&mut self, key: &Key, entry: &KeyEntry) {
        if key.is_feature_level() {
            // `index` refuses a snapshot in which it is not valid.
            self.feature_level = u32::decode(&entry.value).ok();
        }
        self.bytes += entry_bytes(key, &entry.value);
        self.digest = self.digest.wrapping_add(StateDigest::entry(key, entry));
        if let Some(lease) = entry.lease {
            self.attach(lease, key);
        }
    }

    /// Records that an entry was removed.
    pub(super) fn remove_entry(&mut self, key: &Key, entry: &KeyEntry) {
        self.bytes -= entry_bytes(key, &entry.value);
        self.digest = self.digest.wrapping_sub(StateDigest::entry(key, entry));
        if let Some(lease) = entry.lease {
            self.detach(lease, key);
        }
    }

    /// Records that an entry counts to the share of a host.
    pub(super) fn add_writer(&mut self, key: &Key, entry: &KeyEntry, host: &HostName) {
        self.update_usage(host, |usage| usage.bytes += entry_bytes(key, &entry.value));
        self.digest = self.digest.wrapping_add(StateDigest::change(key, Some(host.as_str().as_bytes())));
    }

    /// Records that it no longer does.
    pub(super) fn remove_writer(&mut self, key: &Key, entry: &KeyEntry, host: &HostName) {
        self.update_usage(host, |usage| usage.bytes -= entry_bytes(key, &entry.value));
        self.digest = self.digest.wrapping_sub(StateDigest::change(key, Some(host.as_str().as_bytes())));
    }

    /// Records that a session of a host keeps an answer of another size.
    pub(super) fn replace_answer(&mut self, host: &HostName, old_bytes: u64, new_bytes: u64) {
        if old_bytes != new_bytes {
            self.bytes = self.bytes + new_bytes - old_bytes;
            self.update_usage(host, |usage| usage.bytes = usage.bytes + new_bytes - old_bytes);
        }
    }

    /// Records that a session was closed.
    pub(super) fn remove_session(&mut self, session: &Session) {
        self.replace_answer(&session.host, session.answer_bytes(), 0);
        self.update_usage(&session.host, |usage| usage.sessions -= 1);
    }

    pub(super) fn attach(&mut self, lease: LeaseId, key: &Key) {
        self.lease_keys.entry(lease).or_default().insert(key.clone());
    }

    pub(super) fn detach(&mut self, lease: LeaseId, key: &Key) {
        if let Some(keys) = self.lease_keys.get_mut(&lease) {
            keys.remove(key);
            if keys.is_empty() {
                self.lease_keys.remove(&lease);
            }
        }
    }

    /// Changes the number of objects of a host.
    pub(super) fn update_usage(&mut self, host: &HostName, change: impl FnOnce(&mut HostUsage)) {
        let usage = self.usage.entry(host.clone()).or_default();
        change(usage);
        if *usage == HostUsage::default() {
            self.usage.remove(host);
        }
    }

    /// Records that a host is this peer now.
    pub(super) fn set_member(&mut self, host: HostName, peer: PeerId, role: PeerRole) {
        self.remove_member(&host);
        self.peers.insert(peer, host.clone());
        self.members.insert(host, (peer, role));
    }

    /// Records that a host is not in the registry any more.
    pub(super) fn remove_member(&mut self, host: &HostName) {
        if let Some((peer, _)) = self.members.remove(host) {
            self.peers.remove(&peer);
        }
    }

    /// The role of a sender: that of its certificate, or a lower one from the registry. While the registry is empty,
    /// before the founder is in it, the role that the leader attests counts alone.
    pub(super) fn role(&self, origin: &Origin) -> Result<PeerRole, CommandError> {
        if self.members.is_empty() {
            return Ok(origin.role);
        }
        match self.members.get(&origin.host) {
            Some((peer, role)) if *peer == origin.peer => Ok(origin.role.min(*role)),
            _ => Err(CommandError::NotAllowed(Denied::Member)),
        }
    }
}
