//! Checks whether a change of the voters is safe now, whatever its purpose. `choose` checks each change that it
//! considers, and the code that carries a change out must check it again.

use std::collections::BTreeSet;

use crate::autopilot::cluster_view::ClusterView;
use crate::autopilot::eligibility::{CandidateProblem, candidate_problem, is_live};
use crate::autopilot::policy::MastersPolicy;
use crate::identity::RaftId;
use crate::mutant::{self, Mutant};

/// The largest odd number up to `n`, at least 1.
pub(super) const fn odd_at_most(n: usize) -> usize {
    if n == 0 { 1 } else { n - 1 + n % 2 }
}

/// A change must leave at least this many live masters, unless fewer masters are configured or the others are leaving.
const LIVE_MASTERS_MIN: usize = 2;

/// Why a change is not safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnsafeChange {
    /// Another change has not finished.
    #[error("another change is in progress")]
    InFlight,
    /// A group needs at least one master.
    #[error("no master would be left")]
    NoMasters,
    /// Each set of voters needs a quorum, before and after the change.
    #[error("of {} masters, only {live} are alive and caught up, and {needed} are needed", .set.len())]
    NoQuorum {
        /// The set without a quorum.
        set: BTreeSet<RaftId>,
        /// How many of its masters are alive and caught up.
        live: usize,
        /// How many are needed.
        needed: usize,
    },
    /// A new master does not meet the conditions.
    #[error("{host} cannot become a master: {why}")]
    Unfit {
        /// Its host name.
        host: String,
        /// The condition that it does not meet.
        why: CandidateProblem,
    },
    /// Too few live masters would be left, although more are wanted.
    #[error("only {live} live masters would be left")]
    TooFewLive {
        /// How many would be left.
        live: usize,
    },
}

/// Allows only one change at a time.
///
/// # Errors
/// If another change has not finished.
pub(super) fn check_no_change_in_flight(view: &ClusterView) -> Result<(), UnsafeChange> {
    let under_way = view.change_in_flight || !view.membership_committed;
    if under_way && !mutant::is(Mutant::TwoStepsInFlight) { Err(UnsafeChange::InFlight) } else { Ok(()) }
}

/// Checks whether the voters may change from `old` to `new`. `old` has two sets after an interrupted change.
///
/// # Errors
/// The reason why not.
pub fn check_safe(
    old: &[BTreeSet<RaftId>],
    new: &BTreeSet<RaftId>,
    view: &ClusterView,
    policy: &MastersPolicy,
) -> Result<(), UnsafeChange> {
    check_no_change_in_flight(view)?;
    if new.is_empty() {
        return Err(UnsafeChange::NoMasters);
    }
    let live_of = |set: &BTreeSet<RaftId>| set.iter().filter(|id| is_live(view, **id, policy)).count();
    for set in old.iter().chain([new]) {
        let (live, needed) = (live_of(set), set.len() / 2 + 1);
        if live < needed && !mutant::is(Mutant::QuorumCheckSkipped) {
            return Err(UnsafeChange::NoQuorum { set: set.clone(), live, needed });
        }
    }
    let voters = view.voters().len();
    for id in new.iter().filter(|id| !old.iter().any(|set| set.contains(id))) {
        let why = view
            .members
            .get(id)
            .map_or(Some(CandidateProblem::LostData), |health| candidate_problem(health, voters, policy));
        if let Some(why) = why {
            return Err(UnsafeChange::Unfit { host: view.name(*id), why });
        }
    }
    let left = live_of(new);
    if left < LIVE_MASTERS_MIN && configured_masters(old, view) > new.len() && !mutant::is(Mutant::QuorumCheckSkipped) {
        return Err(UnsafeChange::TooFewLive { live: left });
    }
    Ok(())
}

/// How many masters there would be if only the configuration counted: those that are not leaving, at most the
/// configured number, and an odd number.
fn configured_masters(old: &[BTreeSet<RaftId>], view: &ClusterView) -> usize {
    let stays = |id: &&RaftId| !view.members.get(id).is_some_and(|health| health.profile.draining);
    let staying = old.last().map_or(0, |set| set.iter().filter(stays).count());
    odd_at_most(staying.min(view.target_masters))
}
