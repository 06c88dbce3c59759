//! Measures how well masters are spread over the places where their hosts are.

use std::collections::{BTreeMap, BTreeSet};

use crate::autopilot::cluster_view::ClusterView;
use crate::identity::RaftId;

/// The levels of a location that count: region, zone, rack, host.
pub const LOCATION_LEVELS: usize = 4;

/// The spread of some masters, lower is better. For each level, largest units first: how many masters the worst failure
/// of one place takes, then how many share a place with another.
pub type VoterSpread = [(usize, usize); LOCATION_LEVELS];

/// Computes the spread of these masters. A master without a known location counts as being in a place of its own.
#[must_use]
pub fn voter_spread(view: &ClusterView, masters: &BTreeSet<RaftId>) -> VoterSpread {
    std::array::from_fn(|level| {
        let mut places: BTreeMap<(&[String], Option<RaftId>), usize> = BTreeMap::new();
        for id in masters {
            let zone = view.members.get(id).map_or(&[][..], |health| &health.profile.zone[..]);
            let place = zone.get(..=level).map_or((zone, Some(*id)), |place| (place, None));
            *places.entry(place).or_default() += 1;
        }
        (places.values().copied().max().unwrap_or(0), masters.len() - places.len())
    })
}
