//! Read access to the state.

use mgmt_consensus::PeerId;
use mgmt_consensus::pki::PeerRole;

use crate::command::{DecodeError, StoredRecord};
use crate::model::event::{KeyEntry, LeaseId};
use crate::model::host::HostName;
use crate::model::key::{Key, Space};
use crate::model::limits::LevelLimits;
use crate::model::range::KeyRange;
use crate::model::record::{ExportManifest, LockRecord, PeerAbsence, PeerRecord, TokenRecord};
use crate::model::revision::Revision;
use crate::state::cow_map::CowMap;
use crate::state::digest::StateDigest;
use crate::state::keyspace::Keyspace;
use crate::state::keyspace::derived::Derived;
use crate::state::keyspace::tables::{LeaseRecord, Tables};

/// The wanted number of masters, unless an admin has set another one.
const IDEAL_SIZE: u8 = 5;
/// The feature level of a mesh that has never raised it.
const FEATURE_LEVEL: u32 = 1;

impl Keyspace {
    /// The binary key that exists and is shown as this text, unless a key has this very text.
    #[must_use]
    pub fn binary_key_shown_as(&self, text: &str) -> Option<Key> {
        Key::binary_shown_as(text).filter(|key| self.get(key).is_some() && self.get(text).is_none())
    }

    /// Whether a host other than this one has published exports, or an admin has stated that none are missing.
    #[must_use]
    pub fn knows_other_exports(&self, host: &HostName) -> bool {
        // '0' follows '/', so the two ranges leave out the exports of this host.
        let (own_start, own_end) = (format!("x/{host}/"), format!("x/{host}0"));
        let mut others = self.range("x/", &own_start).chain(self.range(&own_end, "x0"));
        others.any(|(key, _)| key.host() != Some(host.as_str())) || self.prefix(Key::EXPORTS_COMPLETE).next().is_some()
    }

    /// The index of the last command that was applied.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.tables.revision
    }

    /// The store's time, in milliseconds since 1970: the highest time that any leader has sent.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.tables.now_ms
    }

    /// The entry of a key.
    #[must_use]
    pub fn get(&self, key: &(impl AsRef<[u8]> + ?Sized)) -> Option<&KeyEntry> {
        self.tables.keys.get(key.as_ref())
    }

    /// All entries whose keys have this prefix, in the order of the keys.
    pub fn prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> {
        self.tables.prefix(prefix)
    }

    /// All entries with keys from `start` on and before `end`, in the order of the keys.
    pub fn range<'a>(&'a self, start: &'a str, end: &'a str) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> {
        self.tables.keys.iter_from(start.as_bytes()).take_while(move |(key, _)| key.as_bytes() < end.as_bytes())
    }

    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tables.keys.len()
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Size of the store, as its limit counts it.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.derived.bytes
    }

    /// The limits at its feature level.
    #[must_use]
    pub fn limits(&self) -> LevelLimits {
        LevelLimits::at(self.feature_level())
    }

    /// The revision from which the revisions are those of this mesh: of its foundation, recovery or restore.
    pub(crate) fn first_revision(&self) -> Revision {
        self.get(&Key::feature_level()).map_or(Revision::ZERO, |entry| entry.create_revision)
    }

    /// All entries of a range of names, in the order of the keys.
    pub fn in_range<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> {
        self.tables.keys.in_range(range)
    }

    /// The peers in the registry, in the order of their hosts.
    pub fn peers(&self) -> impl Iterator<Item = (HostName, PeerRecord)> {
        let hosts = self.derived.members.keys();
        hosts.filter_map(|host| Some((host.clone(), self.tables.peer(host)?)))
    }

    /// A peer in the registry.
    #[must_use]
    pub fn peer(&self, host: &HostName) -> Option<PeerRecord> {
        self.tables.peer(host)
    }

    /// The hosts in the registry with their peer ids and roles. Quicker than [`Keyspace::peers`].
    pub fn hosts(&self) -> impl Iterator<Item = (&HostName, PeerId, PeerRole)> {
        self.derived.members.iter().map(|(host, (peer, role))| (host, *peer, *role))
    }

    /// The name and the role of a peer in the registry.
    #[must_use]
    pub fn host_of(&self, peer: PeerId) -> Option<(&HostName, PeerRole)> {
        let host = self.derived.peers.get(&peer)?;
        Some((host, self.derived.members.get(host)?.1))
    }

    /// The recorded absence of a host.
    #[must_use]
    pub fn absence(&self, host: &HostName) -> Option<PeerAbsence> {
        self.tables.absence(host)
    }

    /// All recorded absences, by the names of their hosts.
    pub fn absences(&self) -> impl Iterator<Item = (&str, PeerAbsence)> {
        self.prefix(Key::ABSENCES).map(|(key, entry)| (key.mesh_parts().1, decode_record(entry)))
    }

    /// All tokens with their ids, including expired ones.
    pub fn tokens(&self) -> impl Iterator<Item = (&str, TokenRecord)> {
        self.prefix(Key::TOKENS).map(|(key, entry)| (key.mesh_parts().1, decode_record(entry)))
    }

    /// All rules: a host pattern, and the prefix in `k/` where these hosts may write.
    pub fn rules(&self) -> impl Iterator<Item = (&str, &str)> {
        self.prefix(Key::RULES).filter_map(|(key, _)| key.mesh_parts().1.split_once('/'))
    }

    /// The wanted number of masters.
    #[must_use]
    pub fn ideal_size(&self) -> u8 {
        self.tables.ideal_size()
    }

    /// The feature level that is in force.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.derived.feature_level.unwrap_or(FEATURE_LEVEL)
    }

    /// The manifest of a host's exports, and the revision of their last change.
    #[must_use]
    pub fn manifest(&self, host: &HostName) -> Option<(Revision, ExportManifest)> {
        self.get(Key::manifest_of(host).as_str()).map(|entry| (entry.mod_revision, decode_record(entry)))
    }

    /// Whether this host's exports or announcements come from a backup, and it has not published since the restore.
    #[must_use]
    pub fn has_restored_exports(&self, host: &HostName) -> bool {
        let keys = [Key::manifest_of(host), Key::announcements_of(host), Key::republished_by(host)];
        let written = keys.iter().filter_map(|key| self.get(key)).map(|entry| entry.mod_revision).max();
        written.is_some_and(|revision| revision < self.first_revision())
    }

    /// The holders and waiters of a lock.
    #[must_use]
    pub fn lock(&self, key: &Key) -> Option<LockRecord> {
        self.get(key.as_str()).filter(|_| key.space() == Space::Locks).map(decode_record)
    }

    /// A lease, unless it has ended.
    #[must_use]
    pub fn lease(&self, lease: LeaseId) -> Option<&LeaseRecord> {
        self.tables.leases.get(&lease.0)
    }

    /// The keys on a lease, in their order.
    pub fn lease_keys(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        self.derived.lease_keys.get(&lease).into_iter().flatten()
    }

    /// All leases that have not ended.
    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, &LeaseRecord)> {
        self.tables.leases.iter().map(|(id, lease)| (LeaseId(*id), lease))
    }

    /// Number of the last command of a session, or 0 before the first. `None`: there is no such session.
    #[must_use]
    pub fn session(&self, session: u64) -> Option<u64> {
        let session = self.tables.sessions.get(&session)?;
        Some(session.last.as_ref().map_or(0, |(sequence, _)| *sequence))
    }

    /// A hash of the whole state. Replicas of the same revision must have equal hashes. The cost grows with the number
    /// of leases and sessions, because only keys are hashed when they are written.
    #[must_use]
    pub fn digest(&self) -> u64 {
        StateDigest::of(&self.tables, self.derived.digest)
    }

    /// Whether the derived data is what would be derived from the tables now.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn is_consistent(&self) -> bool {
        Derived::from_tables(&self.tables).is_ok_and(|derived| derived == self.derived)
    }

    /// The tables, for a snapshot.
    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Restores a state from the tables of a snapshot.
    ///
    /// # Errors
    /// If a record is not valid.
    pub(crate) fn from_tables(tables: Tables) -> Result<Self, DecodeError> {
        let derived = Derived::from_tables(&tables)?;
        Ok(Self { tables, derived })
    }
}

impl CowMap<Key, KeyEntry> {
    pub(crate) fn in_range<'a>(&'a self, range: &KeyRange) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> {
        self.iter_after(|key| range.starts_after(key)).take_while(|(key, _)| !range.ends_before(key))
    }
}

impl Tables {
    pub(super) fn prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Key, &'a KeyEntry)> {
        self.keys.iter_from(prefix.as_bytes()).take_while(move |(key, _)| key.starts_with(prefix))
    }

    pub(super) fn peer(&self, host: &HostName) -> Option<PeerRecord> {
        self.keys.get(Key::peer(host).as_bytes()).map(decode_record)
    }

    pub(super) fn absence(&self, host: &HostName) -> Option<PeerAbsence> {
        self.keys.get(Key::absence(host).as_bytes()).map(decode_record)
    }

    pub(super) fn ideal_size(&self) -> u8 {
        let size: Option<u32> = self.keys.get(Key::ideal_size().as_bytes()).map(decode_record);
        size.and_then(|size| u8::try_from(size).ok()).unwrap_or(IDEAL_SIZE)
    }

    pub(crate) fn feature_level(&self) -> u32 {
        self.keys.get(Key::feature_level().as_bytes()).map_or(FEATURE_LEVEL, decode_record)
    }
}

/// Decodes a record that was checked before.
pub(super) fn decode_record<T: StoredRecord>(entry: &KeyEntry) -> T {
    T::decode(&entry.value).expect("records are written by this crate and checked when they are restored")
}
