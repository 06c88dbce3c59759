//! Limits how many things happen at the same time, in total and for each member.

use std::collections::BTreeMap;
use std::sync::Arc;

use mgmt_consensus::PeerId;
use parking_lot::Mutex;

/// A semaphore with a total limit and a limit for each member.
#[derive(Debug)]
pub(super) struct ConcurrencyLimit {
    in_use: Mutex<PermitsInUse>,
    total_max: usize,
    member_max: usize,
}

/// The permits in use. Members without one are not in the map.
#[derive(Debug, Default)]
struct PermitsInUse {
    total: usize,
    by_member: BTreeMap<PeerId, usize>,
}

/// A permit; dropping it releases it.
#[derive(Debug)]
pub(super) struct ConcurrencyPermit {
    limit: Arc<ConcurrencyLimit>,
    peer: PeerId,
}

impl ConcurrencyLimit {
    pub(super) fn new(total_max: usize, member_max: usize) -> Arc<Self> {
        Arc::new(Self { in_use: Mutex::default(), total_max, member_max })
    }

    /// A permit for this member, or `None` if a limit is reached.
    pub(super) fn acquire(self: &Arc<Self>, peer: PeerId) -> Option<ConcurrencyPermit> {
        let mut in_use = self.in_use.lock();
        let count = in_use.by_member.get(&peer).copied().unwrap_or_default();
        if in_use.total >= self.total_max || count >= self.member_max {
            return None;
        }
        in_use.total += 1;
        in_use.by_member.insert(peer, count + 1);
        Some(ConcurrencyPermit { limit: self.clone(), peer })
    }
}

impl Drop for ConcurrencyPermit {
    fn drop(&mut self) {
        let mut in_use = self.limit.in_use.lock();
        in_use.total -= 1;
        let count = in_use.by_member.remove(&self.peer).unwrap_or_default();
        if count > 1 {
            in_use.by_member.insert(self.peer, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_cannot_use_all_permits() {
        let limit = ConcurrencyLimit::new(3, 2);
        let first = limit.acquire(PeerId(1)).unwrap();
        let second = limit.acquire(PeerId(1)).unwrap();
        assert!(limit.acquire(PeerId(1)).is_none());
        let third = limit.acquire(PeerId(2)).unwrap();
        assert!(limit.acquire(PeerId(3)).is_none(), "the total limit is reached");
        drop(first);
        assert!(limit.acquire(PeerId(3)).is_some());
        drop((second, third));
        assert!(limit.in_use.lock().by_member.is_empty() && limit.in_use.lock().total == 0);
    }
}
