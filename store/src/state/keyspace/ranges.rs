//! Applies a transaction on ranges: evaluates it without a change, checks the result against all limits, then writes.

use std::collections::BTreeMap;

use crate::command::range_txn::{RangeOp, RangePut, RangeTxn};
use crate::model::event::{KeyEntry, LeaseId};
use crate::model::key::Key;
use crate::model::limits::{
    CHANGES_MAX, LEASE_KEYS_MAX, RESERVED_BYTES, TXN_ANSWER_BYTES_MAX, TXN_BYTES_MAX, TXN_READS_MAX,
};
use crate::model::outcome::{CommandEffect, CommandError, Denied, Large, PeerRole, Quota};
use crate::state::evaluation::Evaluation;
use crate::state::keyspace::CommandContext;

impl CommandContext<'_> {
    pub(super) fn range_txn(&mut self, txn: &RangeTxn) -> Result<CommandEffect, CommandError> {
        txn.check_size()?;
        self.check_range_permissions(txn)?;
        let is_shared = |lease: LeaseId| self.tables.leases.get(&lease.0).is_some_and(|lease| lease.is_shared);
        let mut evaluation = Evaluation::new(&self.tables.keys, self.revision(), TXN_READS_MAX, TXN_ANSWER_BYTES_MAX);
        let answer = evaluation.run(txn, &is_shared)?;
        let changes = evaluation.into_changes();
        if changes.len() > CHANGES_MAX {
            return Err(CommandError::TooLarge(Large::Changes));
        }
        let puts = changes.iter().filter_map(|(key, entry)| Some((key, entry.as_ref()?)));
        // A value that is kept is not in the request, but each host hashes it and puts it into its history.
        if puts.clone().map(|(_, entry)| entry.value.len()).sum::<usize>() > TXN_BYTES_MAX {
            return Err(CommandError::TooLarge(Large::Bytes));
        }
        self.check_new_lease_keys(puts.clone())?;
        // An answer may use half of the reserve, so that a full store can still delete keys and return them.
        let needed = |growth: u64| match (growth, answer.bytes()) {
            (0, 0) => 0,
            (0, kept) => kept + RESERVED_BYTES / 2,
            (_, kept) => growth + kept + RESERVED_BYTES,
        };
        self.check_share_growth(needed(puts.clone().map(|(key, entry)| self.share_growth(key, &entry.value)).sum()))?;
        self.check_space(needed(puts.map(|(key, entry)| self.growth(key, &entry.value)).sum()))?;
        for (key, entry) in changes {
            match entry {
                Some(entry) => _ = self.write_own_key(&key, entry.value, entry.lease),
                None => _ = self.delete_key(key.as_str()),
            }
        }
        Ok(CommandEffect::RangeTxn(answer.into()))
    }

    /// Both lists need permission, as in other transactions.
    fn check_range_permissions(&self, txn: &RangeTxn) -> Result<(), CommandError> {
        let prefixes: Vec<_> = match self.role {
            PeerRole::Admin => vec![""],
            _ => self.tables.allowed_prefixes(self.origin.host.as_str()).collect(),
        };
        let is_allowed = |op: &RangeOp| match op {
            RangeOp::Put(RangePut { key, .. }) => {
                key.name().is_some_and(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
            }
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
