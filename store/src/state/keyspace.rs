//! The state of the store, and how commands change it.
//!
//! [`Keyspace::apply`] is pure and total: the same commands at the same indexes lead to the same state, outcomes and
//! events on every host. The time comes with the commands. A command is checked completely before it changes anything,
//! so a refused command has no effect. Limits bound what a command can cost other hosts.
//!
//! Everything that can be watched is in one ordered map, including the records. Leases, sessions, staged exports and
//! rate limits have their own tables. Snapshots contain all of these, but not the derived data, which can be computed
//! again.

mod authority;
mod deploys;
mod derived;
mod exports;
mod ranges;
mod read;
mod registry;
mod roles;
mod shares;
pub mod tables;

use std::cell::Cell;

use bytes::Bytes;
use mgmt_consensus::machine::ApplyError;
use mgmt_consensus::mutant::{self, Mutant};

use crate::command::{
    Command, CommandBody, Compare, DecodeError, IdempotencyKey, Origin, StoreRequest, StoredRecord, Test, Txn, TxnOp,
};
use crate::model::event::{KeyChange, KeyEntry, KeyEvent, LeaseId, ValueBytes, entry_bytes};
use crate::model::host::HostName;
use crate::model::key::{Key, Space};
use crate::model::limits::{
    CHANGES_MAX, LEASE_KEYS_MAX, LEASE_TTL_S_MIN, LEASES_EXPIRED_MAX, LEASES_MAX, LEASES_PER_HOST_MAX, LEVEL_ATTACHED,
    LEVEL_SHARES, LOCK_HOLDERS_MAX, LOCK_WAITERS_MAX, LevelLimits, PROPOSALS_BURST, PROPOSALS_PER_SECOND,
    RESERVED_LEASES, RULES_MAX, SESSION_AGE_MS_MAX, SESSIONS_MAX, SESSIONS_PER_HOST_MAX, SESSIONS_PER_HOST_MIN,
    STAGED_AGE_MS_MAX, STORE_BYTES_MAX, TXN_OPS_MAX, VALUE_BYTES_MAX,
};
use crate::model::outcome::{
    Clash, CommandEffect, CommandError, CommandOutcome, Denied, Large, Missing, PeerRole, Quota,
};
use crate::model::record::{LockClaim, LockRecord};
use crate::model::revision::Revision;
use crate::state::keyspace::derived::Derived;
use crate::state::keyspace::tables::Tables;

pub(crate) use tables::{RateBucket, Session, StagedExports};

pub use shares::{HostShare, StoreFill};
pub use tables::LeaseRecord;

impl Keyspace {
    /// Applies a command from the log.
    ///
    /// # Errors
    /// Stops the replica at a command of an unknown version, or at an index that was applied already.
    pub fn apply_bytes(&mut self, index: u64, command: &[u8], events: &mut Vec<KeyEvent>) -> Result<Bytes, ApplyError> {
        if index <= self.tables.revision.0 {
            let why = format!("revision {} was applied already", self.tables.revision);
            return Err(ApplyError { index, why });
        }
        let outcome = match Command::decode(command) {
            Ok(command) => self.apply(Revision(index), command, events),
            Err(DecodeError::Unknown(why)) => return Err(ApplyError { index, why }),
            Err(DecodeError::Refused(refusal)) => {
                self.tables.revision = Revision(index);
                CommandOutcome { revision: Revision(index), result: Err(refusal) }
            }
        };
        Ok(outcome.encode())
    }

    /// Applies a command. Revisions must rise.
    pub fn apply(&mut self, revision: Revision, command: Command, events: &mut Vec<KeyEvent>) -> CommandOutcome {
        let Command { origin, at_ms, request } = command;
        self.tables.revision = revision;
        let at_ms = if mutant::is(Mutant::ApplyReadsClock) { at_ms + defect_clock() } else { at_ms };
        self.tables.now_ms = self.tables.now_ms.max(at_ms);
        self.remove_expired();
        if let Some(idempotency_key) = request.idempotency_key {
            match self.repeated_outcome(&origin.host, idempotency_key) {
                Ok(None) => {}
                Ok(Some(outcome)) => return outcome,
                Err(refusal) => return CommandOutcome { revision, result: Err(refusal) },
            }
        }
        let level = self.feature_level();
        let result = self.check_sender(level, &origin, &request.body).and_then(|role| {
            let mut context = CommandContext {
                tables: &mut self.tables,
                derived: &mut self.derived,
                events,
                origin: &origin,
                role,
                level,
            };
            context.execute(request.body)
        });
        let outcome = CommandOutcome { revision, result };
        if let Some(idempotency_key) = request.idempotency_key {
            self.store_outcome(idempotency_key, &outcome);
        }
        outcome
    }

    /// The refusal that a leader can return without proposing the request. So senders without permission, or above
    /// their rate limit, do not fill the log. Returns `None` for a repeated command, because it may be in the log
    /// already.
    #[must_use]
    pub fn early_refusal(&self, origin: &Origin, at_ms: u64, request: &StoreRequest) -> Option<CommandError> {
        if request
            .idempotency_key
            .is_some_and(|idempotency_key| !matches!(self.repeated_outcome(&origin.host, idempotency_key), Ok(None)))
        {
            return None;
        }
        let role = match self.derived.role(origin) {
            Ok(role) => role,
            Err(refusal) => return Some(refusal),
        };
        if role < PeerRole::Admin && self.raises_role(&request.body) {
            return Some(CommandError::NotAllowed(Denied::Role));
        }
        let level = self.feature_level();
        let is_limited = is_rate_limited(level, role, &request.body);
        let rate_refusal =
            if is_limited { self.available_units(&origin.host, at_ms.max(self.tables.now_ms)).err() } else { None };
        rate_refusal.or_else(|| roles::check_role(level, role, origin, &request.body).err())
    }

    /// Whether it admits a member again with a higher role. Below [`LEVEL_SHARES`] only the leader can refuse that.
    fn raises_role(&self, body: &CommandBody) -> bool {
        let CommandBody::PeerAdmit { host, peer, .. } = body else { return false };
        self.derived.members.get(host).is_some_and(|(known, role)| *known == peer.peer && peer.role > *role)
    }

    /// Checks that the sender is a member and within its rate limit, and returns its role.
    fn check_sender(&mut self, level: u32, origin: &Origin, body: &CommandBody) -> Result<PeerRole, CommandError> {
        let role = self.derived.role(origin)?;
        if is_rate_limited(level, role, body) {
            self.take_command_units(&origin.host)?;
        }
        Ok(role)
    }
}

impl CommandContext<'_> {
    fn execute(&mut self, body: CommandBody) -> Result<CommandEffect, CommandError> {
        roles::check_role(self.level, self.role, self.origin, &body)?;
        match body {
            CommandBody::Put { key, value, lease } => self.put(key, value, lease),
            CommandBody::Delete { key } => self.delete(TxnOp::Delete { key }),
            CommandBody::DeletePrefix { prefix } => self.delete(TxnOp::DeletePrefix { prefix }),
            CommandBody::Txn(txn) => self.txn(txn),
            CommandBody::LeaseGrant { ttl_s } => self.lease_grant(ttl_s, false),
            CommandBody::SharedLeaseGrant { ttl_s } => self.lease_grant(ttl_s, true),
            CommandBody::RangeTxn(txn) => self.range_txn(&txn, None),
            CommandBody::SmallUserTxn { prefixes, txn } => self.range_txn(&txn, Some(&prefixes)),
            CommandBody::DeployBatch(batch) => self.deploy_batch(&batch),
            CommandBody::LeaseRevoke { lease } => self.lease_revoke(lease),
            CommandBody::LeaseExpire { leases } => Ok(self.lease_expire(&leases)),
            CommandBody::Acquire { lock, lease, count, wait } => self.acquire(&lock, lease, count, wait),
            CommandBody::Release { lock, lease } => self.release(&lock, lease),
            CommandBody::ExportStage { generation, changes } => self.export_stage(generation, changes),
            CommandBody::ExportPublish { generation, base, staged, changes } => {
                self.export_publish(generation, base, staged, changes)
            }
            CommandBody::ExportForget { host } => self.export_forget(&host),
            CommandBody::PeerAdmit { host, peer, replace } => self.peer_admit(&host, peer, replace),
            CommandBody::PeerUpdate { host, addresses, zone, versions, key_hash } => {
                self.peer_update(&host, addresses, zone, versions, key_hash)
            }
            CommandBody::PeerAbsent { host, absence } => self.peer_absent(&host, absence),
            CommandBody::PeerRemove { host } => self.peer_remove(&host),
            CommandBody::PeerJoin { token, host, peer, proof } => self.peer_join(&token, &host, peer, &proof),
            CommandBody::TokenCreate { id, token } | CommandBody::TokenGrant { id, token } => {
                self.token_create(&id, token)
            }
            CommandBody::TokenConsume { id, host, used } => self.token_consume(&id, &host, used),
            CommandBody::TokenRevoke { id } => self.token_revoke(&id),
            CommandBody::IdealSize { masters } => self.ideal_size(masters),
            CommandBody::Allow { hosts, prefix } => self.allow(&hosts, &prefix),
            CommandBody::Disallow { hosts, prefix } => self.disallow(&hosts, &prefix),
            CommandBody::FeatureLevel { level } => self.feature_level(level),
            CommandBody::SessionOpen => self.session_open(),
            CommandBody::SessionClose { session } => self.session_close(session),
        }
    }

    fn revision(&self) -> Revision {
        self.tables.revision
    }

    fn limits(&self) -> LevelLimits {
        LevelLimits::at(self.level)
    }
}

fn is_rate_limited(level: u32, role: PeerRole, body: &CommandBody) -> bool {
    level < LEVEL_SHARES && role < PeerRole::Admin && !roles::is_mesh_maintenance(body)
}

/// A clock that returns a different time to each reader, for [`Mutant::ApplyReadsClock`].
fn defect_clock() -> u64 {
    thread_local! {
        static READ: Cell<u64> = const { Cell::new(0) };
    }
    READ.replace(READ.get() + 1)
}

/// The complete state.
#[derive(Debug, Default)]
pub struct Keyspace {
    pub(crate) tables: Tables,
    pub(crate) derived: Derived,
}

/// One command while it is applied.
pub(crate) struct CommandContext<'a> {
    pub(crate) tables: &'a mut Tables,
    pub(crate) derived: &'a mut Derived,
    pub(crate) events: &'a mut Vec<KeyEvent>,
    pub(crate) origin: &'a Origin,
    /// The role of the sender, by its certificate and the registry.
    pub(crate) role: PeerRole,
    /// The feature level before this command.
    pub(crate) level: u32,
}

/// Writes keys: put, delete and transactions. All other modules write through
/// `write_key` and `delete_key`.
impl CommandContext<'_> {
    fn put(&mut self, key: Key, value: ValueBytes, lease: Option<LeaseId>) -> Result<CommandEffect, CommandError> {
        let op = TxnOp::Put { key, value, lease };
        self.check_ops(std::slice::from_ref(&op))?;
        let TxnOp::Put { key, value, lease } = op else { unreachable!("it was made above") };
        Ok(CommandEffect::Put { version: self.write_own_key(&key, value, lease) })
    }

    fn delete(&mut self, op: TxnOp) -> Result<CommandEffect, CommandError> {
        self.check_ops(std::slice::from_ref(&op))?;
        Ok(CommandEffect::Deleted { count: self.apply_op(op) })
    }

    fn txn(&mut self, txn: Txn) -> Result<CommandEffect, CommandError> {
        let Txn { compare, then, otherwise } = txn;
        if [compare.len(), then.len(), otherwise.len()].into_iter().any(|ops| ops > TXN_OPS_MAX) {
            return Err(CommandError::TooLarge(Large::Ops));
        }
        let bytes: usize = compare.iter().map(compare_bytes).chain(then.iter().chain(&otherwise).map(op_bytes)).sum();
        if bytes > self.limits().txn_bytes {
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
            Compare::Empty(prefix) => return self.keys_with_prefix(prefix.as_str()).next().is_none(),
        };
        let entry = self.tables.keys.get(key.as_bytes());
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
            if value.len() > if key.name_bytes().is_some() { self.limits().value_bytes } else { VALUE_BYTES_MAX } {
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
        let puts = ops.iter().filter_map(|op| match op {
            TxnOp::Put { key, value, .. } => Some((key, &**value)),
            _ => None,
        });
        self.check_share(puts.clone())?;
        self.check_reserves(puts.filter(|(key, _)| key.name_bytes().is_some()))?;
        // Existing entries are only looked up if the store may be full.
        if self.check_space(bytes).is_ok() {
            return Ok(());
        }
        let growth = |op: &TxnOp| if let TxnOp::Put { key, value, .. } = op { self.growth(key, value) } else { 0 };
        self.check_space(ops.iter().map(growth).sum())
    }

    /// Checks that a lease exists, belongs to the sender alone, and has room for this many more keys.
    fn check_lease(&self, lease: LeaseId, more_keys: usize) -> Result<(), CommandError> {
        let record = self.tables.leases.get(&lease.0).filter(|record| !record.is_shared);
        let record = record.ok_or(CommandError::NotFound(Missing::Lease))?;
        self.check_owner(record.host.as_str())?;
        let keys = self.derived.lease_keys.get(&lease).map_or(0, |keys| keys.len());
        if keys + more_keys > LEASE_KEYS_MAX {
            return Err(CommandError::QuotaExceeded(Quota::LeaseKeys));
        }
        Ok(())
    }

    /// How much the entry of a key grows with this value.
    fn growth(&self, key: &Key, value: &[u8]) -> u64 {
        let current = self.tables.keys.get(key.as_bytes()).map_or(0, |entry| entry_bytes(key, &entry.value));
        entry_bytes(key, value).saturating_sub(current)
    }

    /// Checks that the store may grow by this much. Without growth, a command is never refused.
    fn check_space(&self, growth: u64) -> Result<(), CommandError> {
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
            TxnOp::Delete { key } => u32::from(self.delete_key(key.as_bytes())),
            TxnOp::DeletePrefix { prefix } => self.delete_keys(prefix.as_str()),
        }
    }

    /// Writes a key that counts to the sender's share, and returns its new version.
    fn write_own_key(&mut self, key: &Key, value: ValueBytes, lease: Option<LeaseId>) -> u64 {
        let version = self.write_key(key.clone(), value, lease);
        self.add_to_share(key, self.writer());
        version
    }

    /// Writes a key, and returns its new version.
    fn write_key(&mut self, key: Key, value: ValueBytes, lease: Option<LeaseId>) -> u64 {
        let revision = self.revision();
        self.remove_from_share(&key);
        let mut entry = KeyEntry { value, create_revision: revision, mod_revision: revision, version: 1, lease };
        let previous = if let Some(existing) = self.tables.keys.get_mut(key.as_bytes()) {
            entry.create_revision = existing.create_revision;
            entry.version = existing.version.saturating_add(1);
            self.derived.remove_entry(&key, existing);
            Some(std::mem::replace(existing, entry.clone()))
        } else {
            self.tables.keys.insert(key.clone(), entry.clone())
        };
        self.derived.add_entry(&key, &entry);
        let version = entry.version;
        self.add_event(key, KeyChange::Put(entry), previous);
        version
    }

    fn add_event(&mut self, key: Key, change: KeyChange, previous: Option<KeyEntry>) {
        let previous = previous.filter(|_| key.name_bytes().is_some()).map(Box::new);
        self.events.push(KeyEvent { revision: self.tables.revision, key, change, previous });
    }

    fn write_record(&mut self, key: Key, record: &impl StoredRecord) {
        self.write_key(key, record.encode(), None);
    }

    /// Deletes a key, and returns whether it existed.
    fn delete_key(&mut self, key: &[u8]) -> bool {
        let found = self.tables.keys.iter_from(key).next().filter(|(found, _)| found.as_bytes() == key);
        let Some(key) = found.map(|(key, _)| key.clone()) else { return false };
        self.remove_from_share(&key);
        let previous = self.tables.keys.remove(key.as_bytes()).inspect(|entry| self.derived.remove_entry(&key, entry));
        if let Some(deletions) = &mut self.tables.deletions {
            deletions.record(&key, self.tables.revision);
        }
        self.add_event(key, KeyChange::Delete, previous);
        true
    }

    /// Deletes all keys with this prefix, and returns their number.
    fn delete_keys(&mut self, prefix: &str) -> u32 {
        let keys: Vec<Key> = self.keys_with_prefix(prefix).cloned().collect();
        keys.iter().map(|key| u32::from(self.delete_key(key.as_bytes()))).sum()
    }

    /// All keys with this prefix.
    fn keys_with_prefix<'b>(&'b self, prefix: &'b str) -> impl Iterator<Item = &'b Key> {
        self.tables.prefix(prefix).map(|(key, _)| key)
    }
}

fn op_bytes(op: &TxnOp) -> usize {
    match op {
        TxnOp::Put { key, value, .. } => key.as_bytes().len() + value.len(),
        TxnOp::Delete { key } => key.as_bytes().len(),
        TxnOp::DeletePrefix { prefix } => prefix.as_str().len(),
    }
}

fn compare_bytes(compare: &Compare) -> usize {
    match compare {
        Compare::Key(key, Test::Value(_, value)) => key.as_bytes().len() + value.len(),
        Compare::Key(key, _) => key.as_bytes().len(),
        Compare::Empty(prefix) => prefix.as_str().len(),
    }
}

/// Leases. The end of a lease deletes the keys on it. Renewals are not part of this state: the leader keeps them in
/// memory, and only proposes the end of expired leases.
impl CommandContext<'_> {
    fn lease_grant(&mut self, ttl_s: u32, is_shared: bool) -> Result<CommandEffect, CommandError> {
        let host = &self.origin.host;
        let host_leases = self.derived.usage.get(host).map_or(0, |usage| usage.leases);
        let reserved = if is_shared { RESERVED_LEASES } else { 0 };
        if self.tables.leases.len() + reserved as usize >= LEASES_MAX || host_leases + reserved >= LEASES_PER_HOST_MAX {
            return Err(CommandError::QuotaExceeded(Quota::Leases));
        }
        let ttl_s = ttl_s.clamp(LEASE_TTL_S_MIN, self.limits().lease_ttl_s);
        let lease = LeaseId(self.revision().0);
        self.tables.leases.insert(lease.0, LeaseRecord { host: host.clone(), ttl_s, is_shared });
        self.derived.update_usage(host, |usage| usage.leases += 1);
        Ok(CommandEffect::Leased { lease, ttl_s })
    }

    fn lease_revoke(&mut self, lease: LeaseId) -> Result<CommandEffect, CommandError> {
        self.check_lease_user(lease)?;
        self.end_lease(lease);
        Ok(CommandEffect::Applied)
    }

    /// Ends leases in their order, until there would be too many changes under one revision.
    fn lease_expire(&mut self, leases: &[LeaseId]) -> CommandEffect {
        let mut through = 0;
        for lease in leases.iter().take(LEASES_EXPIRED_MAX) {
            let keys = self.derived.lease_keys.get(lease).map_or(0, |keys| keys.len());
            if self.events.len() + keys > CHANGES_MAX {
                break;
            }
            self.end_lease(*lease);
            through += 1;
        }
        CommandEffect::Expired { through }
    }

    fn end_lease(&mut self, lease: LeaseId) {
        let Some(LeaseRecord { host, .. }) = self.tables.leases.remove(&lease.0) else { return };
        self.derived.update_usage(&host, |usage| usage.leases -= 1);
        for key in self.derived.lease_keys.get(&lease).cloned().unwrap_or_default() {
            match key.space() {
                Space::Locks => self.remove_claim(&key, lease),
                _ => _ = self.delete_key(key.as_bytes()),
            }
        }
    }
}

/// Locks, and semaphores, which are locks with several holders.
///
/// Requests are queued in the order of the log. A claim on a lock ends with its lease, but that does not prove that the
/// holder has noticed. So every holder gets a fencing token that is higher than all earlier ones, and the protected
/// resource must reject lower ones.
impl CommandContext<'_> {
    fn acquire(&mut self, key: &Key, lease: LeaseId, count: u32, wait: bool) -> Result<CommandEffect, CommandError> {
        if key.space() != Space::Locks || !(1..=LOCK_HOLDERS_MAX).contains(&count) {
            return Err(CommandError::Malformed);
        }
        self.check_lease(lease, 0)?;
        let mut lock = self.lock(key).unwrap_or(LockRecord { count, holders: Vec::new(), waiters: Vec::new() });
        if lock.count != count {
            return Err(CommandError::Conflict(Clash::LockCount));
        }
        if let Some(claim) = lock.holders.iter().find(|claim| claim.lease == lease) {
            return Ok(CommandEffect::Held { fence: claim.fence });
        }
        if let Some(before) = lock.waiters.iter().position(|claim| claim.lease == lease) {
            return Ok(CommandEffect::Waiting { before: saturating_u32(before) });
        }
        let is_free = lock.holders.len() < lock.count as usize;
        if !is_free && !wait {
            return Err(CommandError::Conflict(Clash::Held));
        }
        if !is_free && lock.waiters.len() >= LOCK_WAITERS_MAX {
            return Err(CommandError::QuotaExceeded(Quota::Waiters));
        }
        self.check_waiters(&lock)?;
        self.check_lease(lease, 1)?;
        let (revision, before) = (self.revision(), lock.waiters.len());
        lock.waiters.push(LockClaim {
            lease,
            host: self.origin.host.clone(),
            requested_at: revision,
            fence: Revision::ZERO,
        });
        promote_waiters(&mut lock, revision);
        let record = lock.encode();
        self.check_space(self.growth(key, &record))?;
        self.check_share(std::iter::once((key, &*record)))?;
        self.write_own_key(key, record, None);
        self.derived.attach(lease, key);
        Ok(if is_free {
            CommandEffect::Held { fence: revision }
        } else {
            CommandEffect::Waiting { before: saturating_u32(before) }
        })
    }

    fn release(&mut self, key: &Key, lease: LeaseId) -> Result<CommandEffect, CommandError> {
        let lock = self.lock(key).ok_or(CommandError::NotFound(Missing::Lock))?;
        let mut claims = lock.holders.iter().chain(&lock.waiters);
        let claim = claims.find(|claim| claim.lease == lease).ok_or(CommandError::NotFound(Missing::Lock))?;
        self.check_owner(claim.host.as_str())?;
        self.remove_claim(key, lease);
        Ok(CommandEffect::Applied)
    }

    /// Removes the claim of a lease on a lock. The next waiter then holds the lock.
    fn remove_claim(&mut self, key: &Key, lease: LeaseId) {
        self.derived.detach(lease, key);
        let Some(mut lock) = self.lock(key) else { return };
        lock.holders.retain(|claim| claim.lease != lease);
        lock.waiters.retain(|claim| claim.lease != lease);
        promote_waiters(&mut lock, self.revision());
        if lock.holders.is_empty() {
            self.delete_key(key.as_bytes());
        } else {
            let writer = self.tables.writers.get(key.as_bytes()).cloned();
            self.write_record(key.clone(), &lock);
            self.add_to_share(key, writer);
        }
    }

    fn lock(&self, key: &Key) -> Option<LockRecord> {
        let entry = self.tables.keys.get(key.as_bytes()).filter(|_| key.space() == Space::Locks)?;
        Some(
            LockRecord::decode(&entry.value)
                .expect("records are written by this crate and checked when they are restored"),
        )
    }
}

/// Makes waiters holders while fewer hold the lock than may, in the order of their requests.
fn promote_waiters(lock: &mut LockRecord, revision: Revision) {
    let free_places = (lock.count as usize).saturating_sub(lock.holders.len()).min(lock.waiters.len());
    lock.holders.extend(lock.waiters.drain(..free_places).map(|claim| LockClaim { fence: revision, ..claim }));
}

fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

impl Keyspace {
    /// The outcome of a command that was sent before; `None` if the command is new.
    fn repeated_outcome(&self, host: &HostName, key: IdempotencyKey) -> Result<Option<CommandOutcome>, CommandError> {
        let session = self.tables.sessions.get(&key.session).ok_or(CommandError::NotFound(Missing::Session))?;
        if session.host != *host {
            return Err(CommandError::NotAllowed(Denied::Owner));
        }
        match &session.last {
            Some((sequence, outcome)) if *sequence == key.sequence => {
                let apply_again = mutant::is(Mutant::RetryAppliedTwice);
                Ok((!apply_again).then(|| outcome.clone()))
            }
            Some((sequence, _)) if *sequence > key.sequence => Err(CommandError::Conflict(Clash::Sequence)),
            _ => Ok(None),
        }
    }

    fn store_outcome(&mut self, key: IdempotencyKey, outcome: &CommandOutcome) {
        let used_ms = self.tables.now_ms;
        if let Some(session) = self.tables.sessions.get_mut(&key.session) {
            let old_bytes = session.answer_bytes();
            (session.used_ms, session.last) = (used_ms, Some((key.sequence, outcome.clone())));
            self.derived.replace_answer(&session.host, old_bytes, session.answer_bytes());
        }
    }
}

/// Sessions. Each keeps the outcome of its last command, so that a repeated command is not applied again.
impl CommandContext<'_> {
    fn session_open(&mut self) -> Result<CommandEffect, CommandError> {
        let host = &self.origin.host;
        let host_sessions = self.derived.usage.get(host).map_or(0, |usage| usage.sessions);
        if host_sessions >= SESSIONS_PER_HOST_MAX {
            // A host that has crashed several times has left them behind. A refusal would lock it out until they
            // expire.
            self.close_oldest();
        } else if self.tables.sessions.len() >= SESSIONS_MAX {
            if self.tables.feature_level() < LEVEL_ATTACHED {
                return Err(CommandError::QuotaExceeded(Quota::Sessions));
            }
            // Thousands of hosts fill the table by one restart.
            if host_sessions >= SESSIONS_PER_HOST_MIN {
                self.close_oldest();
            }
        }
        let session = self.revision().0;
        let record = Session { host: host.clone(), used_ms: self.tables.now_ms, last: None };
        self.tables.sessions.insert(session, record);
        self.derived.update_usage(host, |usage| usage.sessions += 1);
        Ok(CommandEffect::Session { session })
    }

    /// Closes the least recently used session of the sender's host.
    fn close_oldest(&mut self) {
        let host = &self.origin.host;
        let host_sessions = self.tables.sessions.iter().filter(|(_, session)| session.host == *host);
        if let Some(oldest) = host_sessions.min_by_key(|(id, session)| (session.used_ms, **id)).map(|(id, _)| *id)
            && let Some(closed) = self.tables.sessions.remove(&oldest)
        {
            self.derived.remove_session(&closed);
        }
    }

    fn session_close(&mut self, session: u64) -> Result<CommandEffect, CommandError> {
        let open_session = self.tables.sessions.get(&session).ok_or(CommandError::NotFound(Missing::Session))?;
        self.check_owner(open_session.host.as_str())?;
        if let Some(closed) = self.tables.sessions.remove(&session) {
            self.derived.remove_session(&closed);
        }
        Ok(CommandEffect::Applied)
    }
}

/// One command, in thousandths, so that each millisecond refills a whole number.
const COMMAND_UNITS: u64 = 1_000;
/// A full bucket.
const BUCKET_UNITS_MAX: u64 = PROPOSALS_BURST * COMMAND_UNITS;
/// Time between two removals of expired data.
const SWEEP_INTERVAL_MS: u64 = 60_000;

impl RateBucket {
    fn level_at(self, now_ms: u64) -> u64 {
        let elapsed = now_ms.saturating_sub(self.at_ms);
        elapsed
            .saturating_mul(PROPOSALS_PER_SECOND * COMMAND_UNITS / 1_000)
            .saturating_add(self.level)
            .min(BUCKET_UNITS_MAX)
    }
}

/// Rate limits of hosts, and the removal of expired sessions and staged exports. Both use the leaders' time.
impl Keyspace {
    /// What a host may propose at this time, in thousandths. An error if that is less than one command.
    fn available_units(&self, host: &HostName, now_ms: u64) -> Result<u64, CommandError> {
        let level = self.tables.rates.get(host).map_or(BUCKET_UNITS_MAX, |bucket| bucket.level_at(now_ms));
        if level >= COMMAND_UNITS {
            return Ok(level);
        }
        let wait = (COMMAND_UNITS - level).div_ceil(PROPOSALS_PER_SECOND * COMMAND_UNITS / 1_000);
        Err(CommandError::Busy { wait_ms: u32::try_from(wait).unwrap_or(u32::MAX) })
    }

    /// Takes one command from the bucket of a host.
    fn take_command_units(&mut self, host: &HostName) -> Result<(), CommandError> {
        let at_ms = self.tables.now_ms;
        let level = self.available_units(host, at_ms)? - COMMAND_UNITS;
        self.tables.rates.insert(host.clone(), RateBucket { level, at_ms });
        Ok(())
    }

    /// Removes expired sessions and staged exports, from time to time.
    fn remove_expired(&mut self) {
        let now_ms = self.tables.now_ms;
        if now_ms.saturating_sub(self.tables.swept_ms) < SWEEP_INTERVAL_MS {
            return;
        }
        self.tables.swept_ms = now_ms;
        let is_expired = |at_ms: u64, age_max: u64| now_ms.saturating_sub(at_ms) > age_max;
        let sessions =
            self.tables.sessions.iter().filter(|(_, session)| is_expired(session.used_ms, SESSION_AGE_MS_MAX));
        let sessions: Vec<u64> = sessions.map(|(id, _)| *id).collect();
        for closed in sessions.iter().filter_map(|id| self.tables.sessions.remove(id)) {
            self.derived.remove_session(&closed);
        }
        self.tables.staged.retain(|_, staged| {
            let is_kept = !is_expired(staged.at_ms, STAGED_AGE_MS_MAX);
            self.derived.bytes -= if is_kept { 0 } else { staged.bytes };
            is_kept
        });
        self.tables.rates.retain(|_, bucket| bucket.level_at(now_ms) < BUCKET_UNITS_MAX);
    }
}

/// Settings of the mesh that admins change.
impl CommandContext<'_> {
    fn ideal_size(&mut self, masters: u8) -> Result<CommandEffect, CommandError> {
        if !matches!(masters, 1 | 3 | 5 | 7) {
            return Err(CommandError::Malformed);
        }
        if self.tables.ideal_size() == masters && self.tables.keys.get(Key::ideal_size().as_bytes()).is_some() {
            return Ok(CommandEffect::Unchanged);
        }
        self.write_record(Key::ideal_size(), &u32::from(masters));
        Ok(CommandEffect::Applied)
    }

    fn allow(&mut self, hosts: &str, prefix: &str) -> Result<CommandEffect, CommandError> {
        let key = Key::rule(hosts, prefix).map_err(|_| CommandError::Malformed)?;
        if self.tables.keys.get(key.as_bytes()).is_some() {
            return Ok(CommandEffect::Unchanged);
        }
        if self.keys_with_prefix(Key::RULES).count() >= RULES_MAX {
            return Err(CommandError::QuotaExceeded(Quota::Rules));
        }
        // The key contains the whole rule, so the value is empty.
        self.write_key(key, [].into(), None);
        Ok(CommandEffect::Applied)
    }

    fn disallow(&mut self, hosts: &str, prefix: &str) -> Result<CommandEffect, CommandError> {
        let key = Key::rule(hosts, prefix).map_err(|_| CommandError::Malformed)?;
        if self.delete_key(key.as_bytes()) {
            Ok(CommandEffect::Applied)
        } else {
            Err(CommandError::NotFound(Missing::Rule))
        }
    }
}
