//! Where keys of `k/` were deleted, in little room. The state shows that a key was written after some revision, but not
//! that one was deleted. With this record, a watch whose history is gone can learn that it has missed nothing.
//!
//! It may name too much, and never too little: above its limit, adjacent ranges become one.

use std::collections::BTreeMap;

use crate::model::key::Key;
use crate::model::limits::DELETED_RANGES_MAX;
use crate::model::range::KeyRange;
use crate::model::revision::Revision;

/// The deletions after a revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Deletions {
    /// Nothing is known of those up to this revision.
    pub(crate) since: Revision,
    /// Ranges that do not overlap: the first key, the last key, and the revision of the latest deletion among them.
    pub(crate) ranges: BTreeMap<Key, (Key, Revision)>,
}

impl Deletions {
    pub(crate) fn since(since: Revision) -> Self {
        Self { since, ranges: BTreeMap::new() }
    }

    /// Records the deletion of a key, if it belongs to `k/`. Revisions must not fall.
    pub(crate) fn record(&mut self, key: &Key, revision: Revision) {
        match self.ranges.range_mut::<Key, _>(..=key).next_back() {
            _ if key.name_bytes().is_none() => {}
            Some((_, (last, latest))) if key <= last => *latest = revision,
            _ => _ = self.ranges.insert(key.clone(), (key.clone(), revision)),
        }
        if self.ranges.len() > DELETED_RANGES_MAX {
            self.join_nearest();
        }
    }

    /// Closes half of the gaps between ranges: those whose ends have the longest common prefix, because they lie in one
    /// directory of one program.
    fn join_nearest(&mut self) {
        let neighbours = self.ranges.values().zip(self.ranges.keys().skip(1));
        let common =
            |one: &Key, next: &Key| one.as_bytes().iter().zip(next.as_bytes()).take_while(|(a, b)| a == b).count();
        let mut gaps: Vec<_> = neighbours.map(|((last, _), next)| (common(last, next), next.clone())).collect();
        gaps.sort_unstable();
        for (_, first) in &gaps[gaps.len() / 2..] {
            let (last, revision) = self.ranges.remove(first).expect("each range follows one gap");
            let (_, before) = self.ranges.range_mut::<Key, _>(..first).next_back().expect("a range precedes each gap");
            *before = (last, revision.max(before.1));
        }
    }

    /// Whether a key of this range may have been deleted after this revision.
    pub(crate) fn may_have(&self, range: &KeyRange, after: Revision) -> bool {
        let is_there = |(first, (last, revision)): (&Key, &(Key, Revision))| {
            *revision > after && !range.starts_after(last) && !range.ends_before(first)
        };
        after < self.since || self.ranges.iter().any(is_there)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_deletions_are_all_remembered_and_leave_other_directories_quiet() {
        let mut deletions = Deletions::since(Revision(5));
        let name =
            |number: u64| format!("/{}/{:x}", ["cache", "tmp"][number as usize % 2], number.wrapping_mul(0x9e37_79b9));
        (10..10_000)
            .for_each(|number| deletions.record(&format!("k/{}", name(number)).parse().unwrap(), Revision(number)));
        assert!(deletions.ranges.len() <= DELETED_RANGES_MAX);
        let is_known = |number| deletions.may_have(&KeyRange::single(name(number).as_bytes()), Revision(number - 1));
        assert!((10..10_000).all(is_known));
        let between = KeyRange::with_prefix("/service/");
        assert_eq!([4, 5].map(|after| deletions.may_have(&between, Revision(after))), [true, false]);
        assert!(!deletions.may_have(&KeyRange::with_prefix(""), Revision(9_999)));
    }
}
