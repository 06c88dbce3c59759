//! Raises the feature level of the mesh when every member supports a higher one. During an upgrade, hosts of two
//! versions work together, and the feature level decides what may enter the log. The leader raises it, and it never
//! falls.
//!
//! This module has no clock: moments are milliseconds of the leader's monotonic clock.

use crate::model::record::FeatureLevels;
use crate::state::keyspace::Keyspace;

/// How long every member must support a level before it is raised. This leaves time to roll back an upgrade.
pub const LEVEL_STABLE_MS: u64 = 10_000;

/// What the leader has observed. Empty when a member begins to lead.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FeatureLevelTracker {
    /// The highest level that every member supports, and since when.
    candidate: Option<(u32, u64)>,
}

impl FeatureLevelTracker {
    /// The level to raise to now, if every member in the registry has supported it for `stable_ms`.
    #[must_use]
    pub fn level_to_raise(&mut self, now_ms: u64, stable_ms: u64, state: &Keyspace) -> Option<u32> {
        let Some(level) = common_level_above(state.feature_level(), present_levels(state)) else {
            self.candidate = None;
            return None;
        };
        let since_ms = match self.candidate {
            Some((known_level, since_ms)) if known_level == level => since_ms,
            _ => now_ms,
        };
        self.candidate = Some((level, since_ms));
        (now_ms.saturating_sub(since_ms) >= stable_ms).then_some(level)
    }
}

/// The levels that the members in the registry support, but for those that are away.
fn present_levels(state: &Keyspace) -> impl Iterator<Item = FeatureLevels> {
    let present = state.peers().filter(|(host, _)| state.absence(host).is_none_or(|absence| !absence.is_away));
    present.map(|(_, peer)| peer.versions)
}

/// The highest level that all members support, if it is above the current one. Each member has to be decoded, so this
/// stops at the first one that supports nothing higher. Outside of an upgrade, that is the first of all.
fn common_level_above(current: u32, mut members: impl Iterator<Item = FeatureLevels>) -> Option<u32> {
    let mut common = members.next()?;
    while common.max > current && common.min <= common.max {
        let Some(next) = members.next() else { return Some(common.max) };
        common = FeatureLevels { min: common.min.max(next.min), max: common.max.min(next.max) };
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mgmt_consensus::PeerId;

    use super::*;
    use crate::model::record::{FeatureLevels, PeerRecord};
    use crate::state::keyspace::Keyspace;
    use crate::{Command, CommandBody, HostName, Origin, PeerRole, Revision, StoreRequest};

    fn host(name: &str) -> HostName {
        HostName::parse(name).unwrap()
    }

    struct TestMesh(Keyspace, u64);

    impl TestMesh {
        fn apply(&mut self, body: CommandBody) {
            self.1 += 1;
            let origin = Origin { host: host("a"), peer: PeerId(1), role: PeerRole::Admin };
            let command = Command { origin, at_ms: 0, request: StoreRequest::unnumbered(body) };
            let outcome = self.0.apply(Revision(self.1), command, &mut Vec::new());
            assert!(outcome.result.is_ok(), "{outcome:?}");
        }

        fn admit(&mut self, name: &str, peer: u128, max: u32) {
            let peer = PeerRecord {
                peer: PeerId(peer),
                role: PeerRole::Admin,
                addresses: Vec::new(),
                zone: Vec::new(),
                versions: FeatureLevels { min: 0, max },
                key_hash: [0; 32],
                admitted: Revision(0),
            };
            self.apply(CommandBody::PeerAdmit { host: host(name), peer, replace: false });
        }

        fn upgrade(&mut self, name: &str, max: u32) {
            let (addresses, zone) = (Vec::<Arc<str>>::new(), Vec::<Arc<str>>::new());
            let versions = FeatureLevels { min: 0, max };
            self.apply(CommandBody::PeerUpdate { host: host(name), addresses, zone, versions, key_hash: [0; 32] });
        }
    }

    #[test]
    fn only_an_upgrade_reads_more_than_one_member() {
        let levels = |min, max| FeatureLevels { min, max };
        let mut members = std::iter::repeat_n(levels(0, 6), 5_000);
        assert_eq!((common_level_above(6, &mut members), members.len()), (None, 4_999));
        assert_eq!((common_level_above(5, &mut members), members.len()), (Some(6), 0));
        assert_eq!(common_level_above(1, [levels(0, 2), levels(3, 4)].into_iter()), None, "they have none in common");
    }

    #[test]
    fn the_level_rises_after_all_members_have_supported_it_for_ten_seconds() {
        let mut mesh = TestMesh(Keyspace::default(), 0);
        let mut tracker = FeatureLevelTracker::default();
        assert_eq!(tracker.level_to_raise(0, LEVEL_STABLE_MS, &mesh.0), None, "there are no members");
        mesh.admit("a", 1, 3);
        mesh.admit("b", 2, 1);
        assert_eq!(
            tracker.level_to_raise(100_000, LEVEL_STABLE_MS, &mesh.0),
            None,
            "b supports nothing above the present level"
        );
        mesh.upgrade("b", 2);
        assert_eq!(tracker.level_to_raise(200_000, LEVEL_STABLE_MS, &mesh.0), None);
        assert_eq!(tracker.level_to_raise(205_000, LEVEL_STABLE_MS, &mesh.0), None);
        mesh.upgrade("b", 1);
        assert_eq!(tracker.level_to_raise(207_000, LEVEL_STABLE_MS, &mesh.0), None, "rolled back");
        mesh.upgrade("b", 3);
        assert_eq!(tracker.level_to_raise(208_000, LEVEL_STABLE_MS, &mesh.0), None);
        assert_eq!(tracker.level_to_raise(217_999, LEVEL_STABLE_MS, &mesh.0), None);
        assert_eq!(
            tracker.level_to_raise(218_000, LEVEL_STABLE_MS, &mesh.0),
            Some(3),
            "the lowest of all maximum levels"
        );
        mesh.apply(CommandBody::FeatureLevel { level: 3 });
        assert_eq!(tracker.level_to_raise(300_000, LEVEL_STABLE_MS, &mesh.0), None);
        assert_eq!(mesh.0.feature_level(), 3);
    }
}
