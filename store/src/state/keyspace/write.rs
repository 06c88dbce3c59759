//! Writes keys: put, delete and transactions. All other modules write through
//! `write_key` and `delete_key`.

use crate::command::{Compare, StoredRecord, Test, Txn, TxnOp};
use crate::model::event::{KeyChange, KeyEntry, KeyEvent, LeaseId, ValueBytes};
use crate::model::key::Key;
use crate::model::limits::{CHANGES_MAX, LEASE_KEYS_MAX, STORE_BYTES_MAX, TXN_BYTES_MAX, TXN_OPS_MAX, VALUE_BYTES_MAX};
use crate::model::outcome::{CommandEffect, CommandError, Large, Missing, Quota};
use crate::model::revision::Revision;
use crate::state::keyspace::command_context::CommandContext;
use crate::state::keyspace::derived::entry_bytes;

impl CommandContext<'_> {
    pub(super) fn put(
        &mut self,
        key: Key,
        value: ValueBytes,
        lease: Option<LeaseId>,
    ) -> Result<CommandEffect, CommandError> {
        let op = TxnOp::Put { key, value, lease };
        self.check_ops(std::slice::from_ref(&op))?;
        let TxnOp::Put { key, value, lease } = op else { unreachable!("it was made above") };
        Ok(CommandEffect::Put { version: self.write_own_key(&key, value, lease) })
    }

    pub(super) fn delete(&mut self, op: TxnOp) -> Result<CommandEffect, CommandError> {
        self.check_ops(std::slice::from_ref(&op))?;
        Ok(CommandEffect::Deleted { count: self.apply_op(op) })
    }

    pub(super) fn txn(&mut self, txn: Txn) -> Result<CommandEffect, CommandError> {
        let Txn { compare, then, otherwise } = txn;
        if [compare.len(), then.len(), otherwise.len()].into_iter().any(|ops| ops > TXN_OPS_MAX) {
            return Err(CommandError::TooLarge(Large::Ops));
        }
        let bytes: usize = compare.iter().map(compare_bytes).chain(then.iter().chain(&otherwise).map(op_bytes)).sum();
        if bytes > TXN_BYTES_MAX {
            return Err(CommandError::TooLarge(Large::Bytes));
        }
        let held = compare.iter().all(|compare| self.holds(compare));
        let (selected, unselected) = if held { (then, otherwise) } else { (otherwise, then) };
        // Both lists need permission. Otherwise a refusal would reveal which of the two applies.
        unselected.iter().try_for_each(|op| self.check_permission(op))?;
        self.check_ops(&selected)?;
        let deleted = selected.into_iter().map(|op| self.apply_op(op)).sum();
        Ok(CommandEffect::Txn { held, deleted })
    }

    fn holds(&self, compare: &Compare) -> bool {
        let (key, test) = match compare {
            Compare::Key(key, test) => (key, test),
            Compare::Empty(prefix) => {
                let mut keys = self.tables.keys.iter_from(prefix.as_str());
                return !keys.next().is_some_and(|(key, _)| key.as_str().starts_with(prefix.as_str()));
            }
        };
        let entry = self.tables.keys.get(key.as_str());
        let number = |number_of: fn(&KeyEntry) -> u64| entry.map_or(0, number_of);
        match test {
            Test::Value(expected, value) => entry.is_some_and(|entry| entry.value == *value) == *expected,
            Test::Version(relation, version) => relation.holds(number(|entry| entry.version), *version),
            Test::Modify(relation, revision) => relation.holds(number(|entry| entry.mod_revision.0), revision.0),
            Test::Create(relation, revision) => relation.holds(number(|entry| entry.create_revision.0), revision.0),
            Test::Lease(relation, lease) => {
                relation.holds(number(|entry| entry.lease.map_or(0, |lease| lease.0)), *lease)
            }
            Test::Present(expected) => entry.is_some() == *expected,
        }
    }

    /// Checks that all these changes are possible, before any of them is made.
    fn check_ops(&self, ops: &[TxnOp]) -> Result<(), CommandError> {
        let (mut bytes, mut changes, mut lease_keys) = (0, 0, 0);
        for op in ops {
            self.check_permission(op)?;
            changes += match op {
                TxnOp::DeletePrefix { prefix } => self.keys_with_prefix(prefix.as_str()).take(CHANGES_MAX + 1).count(),
                TxnOp::Put { .. } | TxnOp::Delete { .. } => 1,
            };
            let TxnOp::Put { key, value, lease } = op else { continue };
            if value.len() > VALUE_BYTES_MAX {
                return Err(CommandError::TooLarge(Large::Value));
            }
            bytes += entry_bytes(key, value);
            if let Some(lease) = lease {
                lease_keys += 1;
                self.check_lease(*lease, lease_keys)?;
            }
        }
        if changes > CHANGES_MAX {
            return Err(CommandError::TooLarge(Large::Changes));
        }
        self.check_share(ops.iter().filter_map(|op| match op {
            TxnOp::Put { key, value, .. } => Some((key, &**value)),
            _ => None,
        }))?;
        // Existing entries are only looked up if the store may be full.
        if self.check_space(bytes).is_ok() {
            return Ok(());
        }
        let growth = |op: &TxnOp| if let TxnOp::Put { key, value, .. } = op { self.growth(key, value) } else { 0 };
        self.check_space(ops.iter().map(growth).sum())
    }

    /// Checks that a lease exists, belongs to the sender, and has room for this many more keys.
    pub(super) fn check_lease(&self, lease: LeaseId, more_keys: usize) -> Result<(), CommandError> {
        let record = self.tables.leases.get(&lease.0).ok_or(CommandError::NotFound(Missing::Lease))?;
        self.check_owner(record.host.as_str())?;
        let keys = self.derived.lease_keys.get(&lease).map_or(0, |keys| keys.len());
        if keys + more_keys > LEASE_KEYS_MAX {
            return Err(CommandError::QuotaExceeded(Quota::LeaseKeys));
        }
        Ok(())
    }

    /// How much the entry of a key grows with this value.
    pub(super) fn growth(&self, key: &Key, value: &[u8]) -> u64 {
        let current = self.tables.keys.get(key.as_str()).map_or(0, |entry| entry_bytes(key, &entry.value));
        entry_bytes(key, value).saturating_sub(current)
    }

    /// Checks that the store may grow by this much. Without growth, a command is never refused.
    pub(super) fn check_space(&self, growth: u64) -> Result<(), CommandError> {
        if growth > 0 && self.derived.bytes + growth > STORE_BYTES_MAX {
            return Err(CommandError::NoSpace);
        }
        Ok(())
    }

    /// Applies a change that was checked. Returns the number of deleted keys.
    fn apply_op(&mut self, op: TxnOp) -> u32 {
        match op {
            TxnOp::Put { key, value, lease } => {
                self.write_own_key(&key, value, lease);
                0
            }
            TxnOp::Delete { key } => u32::from(self.delete_key(key.as_str())),
            TxnOp::DeletePrefix { prefix } => self.delete_keys(prefix.as_str()),
        }
    }

    /// Writes a key that counts to the sender's share, and returns its new version.
    pub(super) fn write_own_key(&mut self, key: &Key, value: ValueBytes, lease: Option<LeaseId>) -> u64 {
        let version = self.write_key(key.clone(), value, lease);
        self.add_to_share(key, self.writer());
        version
    }

    /// Writes a key, and returns its new version.
    pub(super) fn write_key(&mut self, key: Key, value: ValueBytes, lease: Option<LeaseId>) -> u64 {
        let revision = self.revision();
        self.remove_from_share(&key);
        let mut entry = KeyEntry { value, create_revision: revision, mod_revision: revision, version: 1, lease };
        if let Some(existing) = self.tables.keys.get_mut(key.as_str()) {
            entry.create_revision = existing.create_revision;
            entry.version = existing.version.saturating_add(1);
            self.derived.remove_entry(&key, existing);
            *existing = entry.clone();
        } else {
            self.tables.keys.insert(key.clone(), entry.clone());
        }
        self.derived.add_entry(&key, &entry);
        let version = entry.version;
        self.events.push(KeyEvent { revision, key, change: KeyChange::Put(entry) });
        version
    }

    /// Writes a record.
    pub(super) fn write_record(&mut self, key: Key, record: &impl StoredRecord) {
        self.write_key(key, record.encode(), None);
    }

    /// Deletes a key, and returns whether it existed.
    pub(super) fn delete_key(&mut self, key: &str) -> bool {
        let found = self.tables.keys.iter_from(key).next().filter(|(found, _)| found.as_str() == key);
        let Some(key) = found.map(|(key, _)| key.clone()) else { return false };
        self.remove_from_share(&key);
        if let Some(entry) = self.tables.keys.remove(key.as_str()) {
            self.derived.remove_entry(&key, &entry);
        }
        let revision: Revision = self.revision();
        self.events.push(KeyEvent { revision, key, change: KeyChange::Delete });
        true
    }

    /// Deletes all keys with this prefix, and returns their number.
    pub(super) fn delete_keys(&mut self, prefix: &str) -> u32 {
        let keys: Vec<Key> = self.keys_with_prefix(prefix).cloned().collect();
        keys.iter().map(|key| u32::from(self.delete_key(key.as_str()))).sum()
    }

    /// All keys with this prefix.
    pub(super) fn keys_with_prefix<'b>(&'b self, prefix: &'b str) -> impl Iterator<Item = &'b Key> {
        self.tables.keys.iter_from(prefix).map(|(key, _)| key).take_while(move |key| key.as_str().starts_with(prefix))
    }
}

fn op_bytes(op: &TxnOp) -> usize {
    match op {
        TxnOp::Put { key, value, .. } => key.as_str().len() + value.len(),
        TxnOp::Delete { key } => key.as_str().len(),
        TxnOp::DeletePrefix { prefix } => prefix.as_str().len(),
    }
}

fn compare_bytes(compare: &Compare) -> usize {
    match compare {
        Compare::Key(key, Test::Value(_, value)) => key.as_str().len() + value.len(),
        Compare::Key(key, _) => key.as_str().len(),
        Compare::Empty(prefix) => prefix.as_str().len(),
    }
}
