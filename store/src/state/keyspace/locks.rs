//! Locks, and semaphores, which are locks with several holders.
//!
//! Requests are queued in the order of the log. A claim on a lock ends with its lease, but that does not prove that the
//! holder has noticed. So every holder gets a fencing token that is higher than all earlier ones, and the protected
//! resource must reject lower ones.

use crate::command::StoredRecord;
use crate::model::event::LeaseId;
use crate::model::key::{Key, Space};
use crate::model::limits::{LOCK_HOLDERS_MAX, LOCK_WAITERS_MAX};
use crate::model::outcome::{Clash, CommandEffect, CommandError, Missing, Quota};
use crate::model::record::{LockClaim, LockRecord};
use crate::model::revision::Revision;
use crate::state::keyspace::command_context::CommandContext;

impl CommandContext<'_> {
    pub(super) fn acquire(
        &mut self,
        key: &Key,
        lease: LeaseId,
        count: u32,
        wait: bool,
    ) -> Result<CommandEffect, CommandError> {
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

    pub(super) fn release(&mut self, key: &Key, lease: LeaseId) -> Result<CommandEffect, CommandError> {
        let lock = self.lock(key).ok_or(CommandError::NotFound(Missing::Lock))?;
        let mut claims = lock.holders.iter().chain(&lock.waiters);
        let claim = claims.find(|claim| claim.lease == lease).ok_or(CommandError::NotFound(Missing::Lock))?;
        self.check_owner(claim.host.as_str())?;
        self.remove_claim(key, lease);
        Ok(CommandEffect::Applied)
    }

    /// Removes the claim of a lease on a lock. The next waiter then holds the lock.
    pub(super) fn remove_claim(&mut self, key: &Key, lease: LeaseId) {
        self.derived.detach(lease, key);
        let Some(mut lock) = self.lock(key) else { return };
        lock.holders.retain(|claim| claim.lease != lease);
        lock.waiters.retain(|claim| claim.lease != lease);
        promote_waiters(&mut lock, self.revision());
        if lock.holders.is_empty() {
            self.delete_key(key.as_str());
        } else {
            let writer = self.tables.writers.get(key.as_str()).cloned();
            self.write_record(key.clone(), &lock);
            self.add_to_share(key, writer);
        }
    }

    fn lock(&self, key: &Key) -> Option<LockRecord> {
        let entry = self.tables.keys.get(key.as_str()).filter(|_| key.space() == Space::Locks)?;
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
