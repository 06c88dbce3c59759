//! The spellings of a lock: `x`, `cluster/x` and `cluster/x:COUNT` are one lock.
//!
//! A holder takes the lock `x` of the store. A holder on 0.4.0 takes `x` first, and then the other spellings on the same
//! lease, so readers look at those too.

use mgmt_store::model::limits::LOCK_HOLDERS_MAX;
use mgmt_store::model::record::{LockClaim, LockRecord};
use mgmt_store::{Key, Keyspace, Space};

const PREFIX: &str = "cluster/";

/// A lock as a command or a graph names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockName<'a> {
    /// Without prefix and count, as `mgmt locks` shows it.
    pub name: &'a str,
    /// The count behind the colon.
    pub count: Option<u32>,
}

impl<'a> LockName<'a> {
    /// Only behind the prefix can a colon begin a count: `db:1` and `db:2` are two locks.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let Some(rest) = text.strip_prefix(PREFIX).filter(|rest| !rest.is_empty()) else {
            return Self { name: text, count: None };
        };
        match rest.rsplit_once(':').map(|(name, count)| (name, count.parse())) {
            Some((name, Ok(count @ 1..=LOCK_HOLDERS_MAX))) if !name.is_empty() => {
                Self { count: Some(count), ..Self::semaphore(name) }
            }
            _ => Self::semaphore(rest),
        }
    }

    /// The semaphore `cluster/NAME`.
    #[must_use]
    pub const fn semaphore(name: &'a str) -> Self {
        Self { name, count: None }
    }

    /// The holders under all spellings, each once and with the fencing token that it was given. A claim that still
    /// waits for one spelling is no holder.
    #[must_use]
    pub fn holders(self, keyspace: &Keyspace) -> Vec<LockClaim> {
        let start = format!("{}{PREFIX}{}", Space::Locks.prefix(), self.name);
        let others = keyspace.prefix(&start).map(|(key, _)| key.clone());
        let others = others.filter(|key| LockName::parse(stored_name(key)).name == self.name);
        let locks = Key::lock(self.name).into_iter().chain(others).filter_map(|key| keyspace.lock(&key));
        let (holding, waiting): (Vec<_>, Vec<_>) =
            locks.flat_map(LockRecord::claims).partition(|claim| claim.fence.0 > 0);
        let mut holders: Vec<LockClaim> = Vec::new();
        for claim in holding.into_iter().filter(|claim| waiting.iter().all(|waiter| waiter.lease != claim.lease)) {
            match holders.iter_mut().find(|known| known.lease == claim.lease) {
                Some(known) => known.fence = known.fence.max(claim.fence),
                None => holders.push(claim),
            }
        }
        holders
    }
}

/// The spelling that the key of a lock has.
pub(super) fn stored_name(key: &Key) -> &str {
    &key.as_str()[Space::Locks.prefix().len()..]
}
