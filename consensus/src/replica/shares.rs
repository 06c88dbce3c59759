//! On the leader: keeps one member from crowding out the others, with proposals or by entering again and again.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::identity::PeerId;
use crate::limits::REQUESTS_MAX;

/// Up to this weight of waiting proposals, none is delayed. It leaves half of the places for requests to others.
const QUEUE_WEIGHT_MAX: usize = REQUESTS_MAX / 2;
/// A proposal weighs 1, and 1 more for each piece of this size.
const BYTES_PER_WEIGHT: usize = 64 << 10;
/// A peer may ask to join this often at once …
const JOIN_BURST: u64 = 60;
/// … and then once in this time.
const JOIN_INTERVAL_MS: u64 = 1_000;

/// What each peer takes of the leader.
#[derive(Debug, Default)]
pub(super) struct MemberShares {
    /// The weight of the proposals that wait, for peers that have any.
    queued: Mutex<BTreeMap<PeerId, usize>>,
    /// When the requests of a peer to join no longer count.
    joins_end_ms: Mutex<BTreeMap<PeerId, u64>>,
}

/// A proposal that waits. Dropping this frees its place.
pub(super) struct QueuedProposal<'a>(&'a MemberShares, PeerId, usize);

impl MemberShares {
    /// Takes a place for a proposal. `None` if the queue is long and this peer has its share of it.
    pub(super) fn queue(&self, peer: PeerId, bytes: usize) -> Option<QueuedProposal<'_>> {
        let mut queued = self.queued.lock();
        let has_its_share = queued.get(&peer).is_some_and(|own| *own >= QUEUE_WEIGHT_MAX / queued.len());
        if has_its_share && queued.values().sum::<usize>() >= QUEUE_WEIGHT_MAX {
            return None;
        }
        let weight = 1 + bytes / BYTES_PER_WEIGHT;
        *queued.entry(peer).or_default() += weight;
        Some(QueuedProposal(self, peer, weight))
    }

    /// Counts a request to join, and returns whether it may be handled now.
    pub(super) fn allow_join(&self, peer: PeerId, now_ms: u64) -> bool {
        let mut ends = self.joins_end_ms.lock();
        ends.retain(|_, end_ms| *end_ms > now_ms);
        let end_ms = ends.entry(peer).or_insert(now_ms);
        let is_allowed = *end_ms - now_ms < JOIN_BURST * JOIN_INTERVAL_MS;
        *end_ms += if is_allowed { JOIN_INTERVAL_MS } else { 0 };
        is_allowed
    }
}

impl Drop for QueuedProposal<'_> {
    fn drop(&mut self) {
        let Self(shares, peer, weight) = *self;
        let mut queued = shares.queued.lock();
        match queued.get_mut(&peer) {
            Some(own) if *own > weight => *own -= weight,
            _ => _ = queued.remove(&peer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposals_are_delayed_only_while_they_queue() {
        let shares = MemberShares::default();
        assert!((0..10_000).all(|_| shares.queue(PeerId(1), 1).is_some()));
        let flood = |peer| std::iter::from_fn(|| shares.queue(PeerId(peer), 1)).collect::<Vec<_>>();
        let (first, second) = (flood(1), flood(2));
        assert_eq!((first.len(), second.len()), (QUEUE_WEIGHT_MAX, QUEUE_WEIGHT_MAX / 2));
        assert!(shares.queue(PeerId(3), 1 << 20).is_some());
    }

    #[test]
    fn a_peer_that_keeps_joining_slows_only_itself() {
        let shares = MemberShares::default();
        let allowed = |peer, now_ms| (0..100).filter(|_| shares.allow_join(PeerId(peer), now_ms)).count();
        assert_eq!([allowed(1, 0), allowed(2, 0), allowed(1, 2_000)], [60, 60, 2]);
    }
}
