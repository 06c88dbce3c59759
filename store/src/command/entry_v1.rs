//! Keys and their entries as snapshots and answers contain them, version 1. Never edited, as in `v1`.

use serde::{Deserialize, Serialize};

use crate::command::codec::{BorrowedBytes, DecodeError, MALFORMED};
use crate::model::event::{KeyEntry, LeaseId};
use crate::model::key::Key;
use crate::model::revision::Revision;

#[derive(Serialize, Deserialize)]
pub(crate) struct EntryV1<'a> {
    #[serde(borrow)]
    key: BorrowedBytes<'a>,
    value: BorrowedBytes<'a>,
    create: u64,
    modify: u64,
    version: u64,
    lease: u64,
}

impl<'a> EntryV1<'a> {
    pub(crate) fn of(key: &'a Key, entry: &'a KeyEntry) -> Self {
        Self {
            key: key_to_v1(key),
            value: BorrowedBytes(&entry.value),
            create: entry.create_revision.0,
            modify: entry.mod_revision.0,
            version: entry.version,
            lease: entry.lease.map_or(0, |lease| lease.0),
        }
    }

    pub(crate) fn to_entry(&self) -> Result<(Key, KeyEntry), DecodeError> {
        let entry = KeyEntry {
            value: self.value.0.into(),
            create_revision: Revision(self.create),
            mod_revision: Revision(self.modify),
            version: self.version,
            lease: to_lease(self.lease),
        };
        Ok((to_key(self.key)?, entry))
    }
}

/// Text and bytes have the same encoding, so a key that is text is stored as it was before there were binary ones.
pub(crate) fn key_to_v1(key: &Key) -> BorrowedBytes<'_> {
    BorrowedBytes(key.as_bytes())
}

pub(crate) fn to_key(bytes: BorrowedBytes<'_>) -> Result<Key, DecodeError> {
    Key::from_bytes(bytes.0).map_err(|_| MALFORMED)
}

pub(super) fn to_lease(lease: u64) -> Option<LeaseId> {
    (lease != 0).then_some(LeaseId(lease))
}
