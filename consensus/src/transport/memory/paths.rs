//! Properties of the paths between peers, and which of them are open.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::PeerId;

/// Properties of the path from one peer to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PathProperties {
    /// Least time that a message takes.
    pub delay: Duration,
    /// Most additional time, uniformly distributed. It lets messages on different lanes overtake each other.
    pub jitter: Duration,
    /// Lost messages per million.
    pub lost_per_million: u32,
    /// Duplicated requests per million. The second answer is dropped.
    pub duplicated_per_million: u32,
    /// The bandwidth of each lane, if it is limited. 48 is 384 kbit/s.
    pub bytes_per_ms: Option<u64>,
}

/// All paths of a network.
#[derive(Debug, Default)]
pub(super) struct NetworkPaths {
    /// Properties of paths that have none of their own.
    pub(super) common: PathProperties,
    overrides: BTreeMap<(PeerId, PeerId), PathProperties>,
    cuts: BTreeSet<(PeerId, PeerId)>,
    groups: BTreeMap<PeerId, usize>,
    unplugged: BTreeSet<PeerId>,
}

impl NetworkPaths {
    pub(super) fn get(&self, from: PeerId, to: PeerId) -> PathProperties {
        self.overrides.get(&(from, to)).copied().unwrap_or(self.common)
    }

    pub(super) fn set(&mut self, from: PeerId, to: PeerId, path: Option<PathProperties>) {
        match path {
            Some(path) => self.overrides.insert((from, to), path),
            None => self.overrides.remove(&(from, to)),
        };
    }

    /// Whether messages can pass. A peer always reaches itself.
    pub(super) fn is_open(&self, from: PeerId, to: PeerId) -> bool {
        from == to
            || !self.cuts.contains(&(from, to))
                && !self.unplugged.contains(&from)
                && !self.unplugged.contains(&to)
                && self.groups.get(&from) == self.groups.get(&to)
    }

    pub(super) fn cut(&mut self, from: PeerId, to: PeerId) {
        self.cuts.insert((from, to));
    }

    pub(super) fn heal(&mut self, from: PeerId, to: PeerId) {
        self.cuts.remove(&(from, to));
    }

    pub(super) fn partition(&mut self, groups: &[&[PeerId]]) {
        let numbered = groups.iter().enumerate();
        self.groups = numbered.flat_map(|(number, group)| group.iter().map(move |peer| (*peer, number))).collect();
    }

    pub(super) fn unplug(&mut self, peer: PeerId) {
        self.unplugged.insert(peer);
    }

    pub(super) fn replug(&mut self, peer: PeerId) {
        self.unplugged.remove(&peer);
    }

    /// Ends all cuts, partitions, losses and duplications.
    pub(super) fn clear_faults(&mut self) {
        let calm = |path: &mut PathProperties| {
            *path = PathProperties { lost_per_million: 0, duplicated_per_million: 0, ..*path }
        };
        calm(&mut self.common);
        self.overrides.values_mut().for_each(calm);
        self.cuts.clear();
        self.groups.clear();
        self.unplugged.clear();
    }
}
