//! Shares: no host other than an admin can take the room that all hosts need. An entry counts to the host that has
//! written it last. Exports have a limit of their own.

use std::collections::BTreeMap;

use mgmt_consensus::mutant::{self, Mutant};
use mgmt_consensus::pki::PeerRole;

use crate::model::event::entry_bytes;
use crate::model::host::HostName;
use crate::model::key::{Key, Space};
use crate::model::limits::{
    FILLING_PERCENT, HOST_BYTES_MAX, HOST_WAITERS_MAX, LEASES_MAX, LEASES_PER_HOST_MAX, LEVEL_SHARES, RESERVED_BYTES,
    STORE_BYTES_MAX,
};
use crate::model::outcome::{CommandError, Quota};
use crate::model::record::LockRecord;
use crate::state::keyspace::{CommandContext, Keyspace};

/// What one host uses of the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostShare {
    /// Size of the entries that count to its share.
    pub bytes: u64,
    /// Size of its exports.
    pub export_bytes: u64,
    /// Its waiters, of all locks together.
    pub waiters: usize,
}

/// How much is used of the room that other programs have: in the store, or in the share of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreFill {
    /// Whether it is about the share.
    pub is_share: bool,
    /// The used bytes.
    pub bytes: u64,
    /// The room, without the reserves.
    pub bytes_max: u64,
    /// The largest request would be refused.
    pub is_full: bool,
}

impl StoreFill {
    /// Whether users should be warned.
    #[must_use]
    pub const fn is_filling(self) -> bool {
        self.bytes * 100 >= self.bytes_max * FILLING_PERCENT
    }
}

impl Keyspace {
    /// The fill of the store, and that of the host's share if it has one.
    pub fn fills(&self, host: &str) -> impl Iterator<Item = StoreFill> + use<> {
        let limits = self.limits();
        let fill = |is_share, bytes, room| {
            let bytes_max = room - RESERVED_BYTES - limits.small_users_bytes;
            StoreFill { is_share, bytes, bytes_max, is_full: bytes + limits.txn_bytes as u64 > bytes_max }
        };
        let has_share = self.derived.members.get(host).is_some_and(|(_, role)| *role < PeerRole::Admin);
        let share = fill(true, self.derived.usage.get(host).map_or(0, |usage| usage.bytes), HOST_BYTES_MAX);
        std::iter::once(fill(false, self.bytes(), STORE_BYTES_MAX)).chain(has_share.then_some(share))
    }

    /// How many more leases a host can open.
    #[must_use]
    pub fn leases_left(&self, host: &str) -> usize {
        let own = self.derived.usage.get(host).map_or(0, |usage| usage.leases);
        LEASES_MAX.saturating_sub(self.tables.leases.len()).min(LEASES_PER_HOST_MAX.saturating_sub(own) as usize)
    }

    /// What each host in the registry uses, and each former one that has left entries.
    #[must_use]
    pub fn shares(&self) -> BTreeMap<HostName, HostShare> {
        let mut shares: BTreeMap<HostName, HostShare> = BTreeMap::new();
        for host in self.derived.members.keys() {
            shares.entry(host.clone()).or_default().export_bytes =
                self.manifest(host).map_or(0, |(_, manifest)| manifest.bytes);
        }
        for (host, usage) in self.derived.usage.iter().filter(|(_, usage)| usage.bytes > 0) {
            shares.entry(host.clone()).or_default().bytes = usage.bytes;
        }
        let locks = self.prefix(Space::Locks.prefix()).filter_map(|(key, _)| self.lock(key));
        for claim in locks.flat_map(|lock| lock.waiters) {
            shares.entry(claim.host).or_default().waiters += 1;
        }
        shares
    }
}

impl CommandContext<'_> {
    fn has_share(&self) -> bool {
        self.level >= LEVEL_SHARES && self.role < PeerRole::Admin && !mutant::is(Mutant::SharesIgnored)
    }

    /// Checks that these values fit into the sender's share.
    pub(super) fn check_share<'v>(
        &self,
        values: impl Iterator<Item = (&'v Key, &'v [u8])>,
    ) -> Result<(), CommandError> {
        if !self.has_share() {
            return Ok(());
        }
        self.check_share_growth(values.map(|(key, value)| self.share_growth(key, value)).sum())
    }

    /// How much the sender's share grows with this value.
    pub(super) fn share_growth(&self, key: &Key, value: &[u8]) -> u64 {
        match self.tables.writers.get(key.as_bytes()) == Some(&self.origin.host) {
            true => self.growth(key, value),
            false => entry_bytes(key, value),
        }
    }

    /// Checks that the sender's share may grow by this much.
    pub(super) fn check_share_growth(&self, growth: u64) -> Result<(), CommandError> {
        let used = self.derived.usage.get(&self.origin.host).map_or(0, |usage| usage.bytes);
        if self.has_share() && used + growth > HOST_BYTES_MAX {
            return Err(CommandError::QuotaExceeded(Quota::HostBytes));
        }
        Ok(())
    }

    /// Checks that the sender may have one more waiter for this lock.
    pub(super) fn check_waiters(&self, lock: &LockRecord) -> Result<(), CommandError> {
        let own = lock.waiters.iter().filter(|claim| claim.host == self.origin.host);
        if self.has_share() && own.count() >= HOST_WAITERS_MAX {
            return Err(CommandError::QuotaExceeded(Quota::HostWaiters));
        }
        Ok(())
    }

    /// The host to whose share the writes of this command count.
    pub(super) fn writer(&self) -> Option<HostName> {
        self.has_share().then(|| self.origin.host.clone())
    }

    /// Takes an entry out of the share that it counts to, before it is changed or deleted.
    pub(super) fn remove_from_share(&mut self, key: &Key) {
        if let Some(host) = self.tables.writers.get(key.as_bytes())
            && let Some(entry) = self.tables.keys.get(key.as_bytes())
        {
            self.derived.remove_writer(key, entry, host);
            self.tables.writers.remove(key.as_bytes());
        }
    }

    /// Counts an entry that was just written to the share of a host.
    pub(super) fn add_to_share(&mut self, key: &Key, host: Option<HostName>) {
        if let Some(host) = host
            && let Some(entry) = self.tables.keys.get(key.as_bytes())
        {
            self.derived.add_writer(key, entry, &host);
            self.tables.writers.insert(key.clone(), host);
        }
    }
}
