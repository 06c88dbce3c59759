//! A host cannot fill the group: besides ids that have voted, it has one place.

use std::collections::BTreeSet;

use super::super::{RuleResult, violated};
use super::{Id, SimObservation};

#[derive(Debug, Default)]
pub(crate) struct OnePlacePerHost {
    have_voted: BTreeSet<Id>,
}

impl OnePlacePerHost {
    pub(crate) fn check(&mut self, sighting: &SimObservation) -> RuleResult {
        let SimObservation::Places(places) = sighting else { return Ok(()) };
        self.have_voted.extend(places.iter().filter(|(.., votes)| *votes).map(|(id, ..)| *id));
        let mut hosts = BTreeSet::new();
        match places.iter().find(|(id, host, _)| !self.have_voted.contains(id) && !hosts.insert(host)) {
            Some((_, host, _)) => violated("one place for a host", format!("{host} in {places:?}")),
            None => Ok(()),
        }
    }
}
