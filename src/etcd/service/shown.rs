//! Keys, ranges and leases of the store, as clients see them.

use bytes::Bytes;
use mgmt_store::command::Relation;
use mgmt_store::model::limits::KEY_BYTES_MAX;
use mgmt_store::model::range::KeyRange;
use mgmt_store::{Key, KeyEntry, LeaseId};

use crate::messages::KeyValue;

/// Clients see the id of a lease plus a number of its mesh. So an id from another mesh is unknown, and the low 32 bits
/// are large: CoreDNS takes them as a TTL.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseIds(i64);

impl LeaseIds {
    pub(super) fn of_mesh(cluster: u64) -> Self {
        Self(signed(1 << 62 | (cluster & 0x0fff_ffff) << 32 | 1 << 30))
    }

    pub(super) fn shown(self, lease: LeaseId) -> i64 {
        self.0.saturating_add(signed(lease.0))
    }

    /// No lease has the id 0.
    pub(super) fn stored(self, shown: i64) -> LeaseId {
        LeaseId(unsigned(shown.saturating_sub(self.0)))
    }

    /// The number that compares with stored ids, and with 0, as this one does with shown ids.
    pub(super) fn operand(self, relation: Relation, shown: i64) -> i64 {
        match relation {
            _ if shown <= 0 => shown,
            _ if shown > self.0 => shown - self.0,
            Relation::Equal | Relation::NotEqual => -1,
            Relation::Greater => 0,
            Relation::Less => 1,
        }
    }

    pub(super) fn key_value(self, key: &Key, entry: KeyEntry) -> KeyValue {
        KeyValue {
            key: name_bytes(key),
            create_revision: signed(entry.create_revision.0),
            mod_revision: signed(entry.mod_revision.0),
            version: signed(entry.version),
            lease: entry.lease.map_or(0, |lease| self.shown(lease)),
            value: Bytes::from_owner(entry.value),
        }
    }
}

pub(super) fn name_of(key: &Key) -> &[u8] {
    key.name_bytes().expect("ranges and shared leases have only keys of k/")
}

pub(super) fn name_bytes(key: &Key) -> Bytes {
    Bytes::copy_from_slice(name_of(key))
}

/// Without an end, the key alone; with a zero byte as the end, all from the key on.
pub(super) fn key_range(key: &[u8], range_end: &[u8]) -> KeyRange {
    // Each name is shorter, so the rest of a bound selects nothing.
    let [key, range_end] = [key, range_end].map(|bound| &bound[..bound.len().min(KEY_BYTES_MAX)]);
    match range_end {
        [] => KeyRange::single(key),
        [0] => KeyRange { start: key.into(), end: None },
        end => KeyRange { start: key.into(), end: Some(end.into()) },
    }
}

pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(super) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}
