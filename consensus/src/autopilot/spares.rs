//! Chooses the learners of a group that has attached hosts: spares that can become masters, and no others.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::autopilot::change::{ChangeKind, MembershipChange};
use crate::autopilot::cluster_view::{ClusterView, MemberHealth};
use crate::autopilot::eligibility::candidate_rank;
use crate::autopilot::plan::check_ready;
use crate::autopilot::policy::MastersPolicy;
use crate::autopilot::safe::check_safe;
use crate::identity::PeerId;

/// An attached host that would enter the group, with its zone.
pub type SpareCandidate = (PeerId, Vec<String>);

/// The number of members in a zone; `None` for hosts without one.
fn members_in(view: &ClusterView, zone: &[String]) -> Option<usize> {
    (!zone.is_empty()).then(|| view.members.values().filter(|health| health.profile.zone == zone).count())
}

/// The candidates that are to enter the group now: from the zones with the fewest members, as far as there is room.
#[must_use]
pub fn invitations(view: &ClusterView, size_max: usize, candidates: &[SpareCandidate]) -> Vec<PeerId> {
    let place_of = |peer: PeerId| view.members.values().rev().find(|health| health.member.peer == peer);
    // A host that has lost its place takes no further room.
    let returning =
        candidates.iter().filter(|(peer, _)| place_of(*peer).is_some_and(|health| health.alive_ms.is_none()));
    let mut others: Vec<_> = candidates.iter().filter(|(peer, _)| place_of(*peer).is_none()).collect();
    others.sort_by_key(|(_, zone)| members_in(view, zone).unwrap_or(1));
    // Two at a time, which is how masters are added.
    others.truncate(size_max.saturating_sub(view.members.len()).min(2));
    returning.chain(others).map(|(peer, _)| *peer).collect()
}

/// The change that takes one learner out of the group, if one should be attached instead.
#[must_use]
pub fn release_learner(
    view: &ClusterView,
    policy: &MastersPolicy,
    size_max: usize,
    candidates: &[SpareCandidate],
) -> Option<MembershipChange> {
    check_ready(view, policy).ok()?;
    check_safe(&view.voter_sets, view.voters(), view, policy).ok().filter(|()| view.voter_sets.len() == 1)?;
    let is_outside = |(peer, _): &&SpareCandidate| view.members.values().all(|health| health.member.peer != *peer);
    let waiting = || candidates.iter().filter(is_outside).filter(|_| view.members.len() >= size_max);
    let has_new_zone = waiting().any(|(_, zone)| members_in(view, zone) == Some(0));
    let reason = |health: &MemberHealth| match () {
        () if health.profile.eligible == Some(false) => Some((0, "it cannot become a master")),
        () if health.silent_ms >= policy.failed_ms && waiting().next().is_some() => {
            Some((1, "it is unreachable, and another host can be a spare"))
        }
        // Masters that are about to become learners do not push the spares out.
        () if view.members.len() > size_max && view.voters().len() <= view.target_masters => {
            Some((2, "there are enough spares"))
        }
        () if has_new_zone && members_in(view, &health.profile.zone) > Some(1) => {
            Some((3, "a host in another zone can be a spare"))
        }
        () => None,
    };
    let choices = view.learners().filter_map(|(id, health)| {
        let worst_first =
            Reverse((health.alive_ms.is_none(), members_in(view, &health.profile.zone), candidate_rank(view, id)));
        Some((reason(health)?, worst_first, id))
    });
    let ((_, reason), _, id) = choices.min()?;
    Some(MembershipChange {
        kind: ChangeKind::RemoveLearners { leave: BTreeSet::from([id]) },
        voters: view.voters().clone(),
        reason: reason.to_owned(),
    })
}
