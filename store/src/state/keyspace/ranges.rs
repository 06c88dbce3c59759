//! Applies a transaction on ranges: evaluates it without a change, checks the result against all limits, then writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::command::range_txn::{RangeOp, RangePut, RangeTxn};
use crate::model::event::{KeyEntry, LeaseId, entry_bytes};
use crate::model::key::{Key, Space};
use crate::model::limits::{
    CHANGES_MAX, LEASE_KEYS_MAX, LEVEL_SCALE, RESERVED_BYTES, SMALL_USER_BYTES_MAX, TXN_READS_MAX,
};
use crate::model::outcome::{CommandEffect, CommandError, Denied, Large, PeerRole, Quota};
use crate::state::evaluation::Evaluation;
use crate::state::keyspace::CommandContext;
use crate::state::keyspace::authority::is_below_any;

impl CommandContext<'_> {
    /// With the prefixes of its user, it may take the room that is kept for users with little data.
    pub(super) fn range_txn(
        &mut self,
        txn: &RangeTxn,
        user: Option<&[Arc<str>]>,
    ) -> Result<CommandEffect, CommandError> {
        let limits = self.limits();
        txn.check_size(limits)?;
        self.check_range_permissions(txn)?;
        let is_shared = |lease: LeaseId| self.tables.leases.get(&lease.0).is_some_and(|lease| lease.is_shared);
        let mut evaluation = Evaluation::new(&self.tables.keys, self.revision(), TXN_READS_MAX, limits.answer_bytes);
        let answer = evaluation.run(txn, &is_shared)?;
        let changes = evaluation.into_changes();
        if changes.len() > CHANGES_MAX {
            return Err(CommandError::TooLarge(Large::Changes));
        }
        let puts = changes.iter().filter_map(|(key, entry)| Some((key, entry.as_ref()?)));
        // A value that is kept is not in the request, but each host hashes it and puts it into its history.
        if puts.clone().map(|(_, entry)| entry.value.len()).sum::<usize>() > limits.txn_bytes {
            return Err(CommandError::TooLarge(Large::Bytes));
        }
        self.check_new_lease_keys(puts.clone())?;
        let growth = puts.clone().map(|(key, entry)| self.growth(key, &entry.value)).sum();
        let is_small = user.is_some_and(|prefixes| self.is_small_user(prefixes, growth + answer.bytes()));
        let reserve = RESERVED_BYTES + if is_small { 0 } else { limits.small_users_bytes };
        // Entries that are deleted and returned only move into the answer.
        let deleted = changes.iter().filter(|(_, entry)| entry.is_none() && self.level >= LEVEL_SCALE);
        let deleted = deleted.filter_map(|(key, _)| Some((key, entry_bytes(key, &self.tables.keys.get(key)?.value))));
        let own = deleted.clone().filter(|(key, _)| self.tables.writers.get(*key) == Some(&self.origin.host));
        let (freed, share_freed) = (deleted.map(|(_, bytes)| bytes).sum(), own.map(|(_, bytes)| bytes).sum());
        // An answer may use some of the reserve, so that a full store can still replace keys and return them.
        let needed = |growth: u64, freed: u64| match (growth, answer.bytes().saturating_sub(freed)) {
            (0, 0) => 0,
            (0, kept) => kept + reserve - RESERVED_BYTES / 2,
            (_, kept) => growth + kept + reserve,
        };
        let share_growth = puts.map(|(key, entry)| self.share_growth(key, &entry.value)).sum();
        self.check_share_growth(needed(share_growth, share_freed))?;
        self.check_space(needed(growth, freed))?;
        for (key, entry) in changes {
            match entry {
                Some(entry) => _ = self.write_own_key(&key, entry.value, entry.lease),
                None => _ = self.delete_key(key.as_bytes()),
            }
        }
        Ok(CommandEffect::RangeTxn(answer.into()))
    }

    /// Checks that plain writes to `k/` leave the same reserves. Each first directory counts as a user.
    pub(super) fn check_reserves<'v>(
        &self,
        puts: impl Iterator<Item = (&'v Key, &'v [u8])> + Clone,
    ) -> Result<(), CommandError> {
        if self.level < LEVEL_SCALE {
            return Ok(());
        }
        let growth = puts.clone().map(|(key, value)| self.growth(key, value)).sum();
        let share_growth = puts.clone().map(|(key, value)| self.share_growth(key, value)).sum();
        let check = |reserve: u64| {
            let needed = |growth: u64| if growth == 0 { 0 } else { growth + reserve };
            self.check_share_growth(needed(share_growth)).and_then(|()| self.check_space(needed(growth)))
        };
        check(RESERVED_BYTES + self.limits().small_users_bytes).or_else(|refusal| {
            let directories: BTreeSet<Arc<str>> = puts.map(|(key, _)| key.first_directory().into()).collect();
            if self.is_small_user(&Vec::from_iter(directories), growth) { check(RESERVED_BYTES) } else { Err(refusal) }
        })
    }

    /// Whether the keys below these prefixes stay small with this growth. It reads no more keys than a small user has.
    fn is_small_user(&self, prefixes: &[Arc<str>], growth: u64) -> bool {
        let prefixes: Vec<_> = prefixes.iter().map(|prefix| [Space::Keys.prefix(), prefix].concat()).collect();
        let sizes = prefixes.iter().flat_map(|prefix| self.tables.prefix(prefix));
        let mut sizes = sizes.map(|(key, entry)| entry_bytes(key, &entry.value)).chain([growth]);
        sizes.try_fold(SMALL_USER_BYTES_MAX, u64::checked_sub).is_some()
    }

    /// Both lists need permission, as in other transactions.
    fn check_range_permissions(&self, txn: &RangeTxn) -> Result<(), CommandError> {
        let prefixes: Vec<_> = match self.role {
            PeerRole::Admin => vec![""],
            _ => self.tables.allowed_prefixes(self.origin.host.as_str()).collect(),
        };
        let is_allowed = |op: &RangeOp| match op {
            RangeOp::Put(RangePut { key, .. }) => is_below_any(key, &prefixes),
            RangeOp::Delete { range, .. } => prefixes.iter().any(|prefix| range.is_within(prefix)),
            RangeOp::Read(_) | RangeOp::Txn(_) => true,
        };
        // A host that may write nothing must not make all others read for it.
        if !prefixes.is_empty() && txn.all_ops().all(is_allowed) {
            Ok(())
        } else {
            Err(CommandError::NotAllowed(Denied::Prefix))
        }
    }

    /// Checks the leases that get further keys.
    fn check_new_lease_keys<'e>(
        &self,
        puts: impl Iterator<Item = (&'e Key, &'e KeyEntry)>,
    ) -> Result<(), CommandError> {
        let mut counts = BTreeMap::<LeaseId, usize>::new();
        for (key, lease) in puts.filter_map(|(key, entry)| Some((key, entry.lease?))) {
            let keys = self.derived.lease_keys.get(&lease);
            if keys.is_none_or(|keys| !keys.contains(key)) {
                *counts.entry(lease).or_insert(keys.map_or(0, |keys| keys.len())) += 1;
            }
        }
        if counts.values().any(|count| *count > LEASE_KEYS_MAX) {
            return Err(CommandError::QuotaExceeded(Quota::LeaseKeys));
        }
        // The check of a lease may read all its keys.
        if counts.values().sum::<usize>() > TXN_READS_MAX {
            return Err(CommandError::TooLarge(Large::Changes));
        }
        counts.into_keys().try_for_each(|lease| self.check_lease_user(lease))
    }
}
