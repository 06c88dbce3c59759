//! Which parts of subscribed units have failed. Pure bookkeeping.
//!
//! A wrapper such as Debian's `postfix.service` runs nothing. It wants the units that do the work, and they are `PartOf=`
//! it. It stays active when they fail.

use std::collections::{BTreeMap, BTreeSet};

use crate::system::systemd::unit::{ActiveState, unit_path};

/// A failed unit whose wrapper is active.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailedPart {
    /// The name of the failed unit.
    pub part: String,
    /// The name of the unit that wants it.
    pub wrapper: String,
}

#[derive(Debug)]
struct FollowedPart {
    names: FailedPart,
    path: String,
    has_failed: bool,
    /// No event has come since the read began. An event is newer than the result of that read, or another one follows.
    awaits_read: bool,
}

/// The parts by the number of their wrapper's subscription. Most units have none, and no entry.
#[derive(Debug, Default)]
pub(super) struct UnitParts(BTreeMap<u64, Vec<FollowedPart>>);

impl UnitParts {
    /// Sets the parts of a subscription. Their states stay as they are until the next read or event.
    pub(super) fn follow(&mut self, subscription: u64, wrapper: &str, parts: &BTreeSet<String>) {
        let known = self.0.remove(&subscription).unwrap_or_default();
        let follow = |part: &String| FollowedPart {
            names: FailedPart { part: part.clone(), wrapper: wrapper.to_owned() },
            path: unit_path(part),
            has_failed: known.iter().any(|old| old.names.part == *part && old.has_failed),
            awaits_read: true,
        };
        if !parts.is_empty() {
            self.0.insert(subscription, parts.iter().map(follow).collect());
        }
    }

    pub(super) fn forget(&mut self, subscription: u64) {
        self.0.remove(&subscription);
    }

    pub(super) fn record_read(&mut self, name: &str, active: ActiveState) {
        for part in self.0.values_mut().flatten().filter(|part| part.awaits_read && part.names.part == name) {
            part.has_failed = active == ActiveState::Failed;
        }
    }

    pub(super) fn record_event(&mut self, path: &str, active: ActiveState) {
        for part in self.0.values_mut().flatten().filter(|part| part.path == path) {
            part.has_failed = active == ActiveState::Failed;
            part.awaits_read = false;
        }
    }

    pub(super) fn failed(&self) -> impl Iterator<Item = &FailedPart> {
        self.0.values().flatten().filter(|part| part.has_failed).map(|part| &part.names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_wins_over_a_read_that_began_earlier() {
        let mut parts = UnitParts::default();
        let names = BTreeSet::from(["a@1.service".to_owned()]);
        parts.follow(1, "a.service", &names);
        parts.record_event(&unit_path("a@1.service"), ActiveState::Failed);
        parts.record_read("a@1.service", ActiveState::Active);
        assert_eq!(parts.failed().count(), 1);
        parts.follow(1, "a.service", &names);
        assert_eq!(parts.failed().count(), 1);
        parts.record_read("a@1.service", ActiveState::Active);
        assert_eq!(parts.failed().count(), 0);
    }
}
