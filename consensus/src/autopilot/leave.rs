//! Decides whether a member may leave, and why not.

use crate::autopilot::change::MembershipChange;
use crate::autopilot::cluster_view::ClusterView;
use crate::autopilot::eligibility::is_live;
use crate::autopilot::plan::{ChangePlanner, WaitReason, check_ready};
use crate::autopilot::policy::MastersPolicy;
use crate::autopilot::safe::UnsafeChange;
use crate::identity::RaftId;

/// Why a member may not leave now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaveRefusal {
    /// There is no such member.
    #[error("there is no member {0}")]
    NotAMember(RaftId),
    /// The cluster would end without it.
    #[error("{0} is the last member, so removing it would delete the cluster")]
    LastMember(String),
    /// No change is possible now.
    #[error("{0}: try again")]
    Busy(#[source] WaitReason),
    /// The remaining masters have no quorum.
    #[error("without {host} only {live} of {} masters are alive and caught up, and {} are needed", .others, .others / 2 + 1)]
    Quorum {
        /// The member that wants to leave.
        host: String,
        /// The number of other masters that are alive and caught up.
        live: usize,
        /// The number of other masters.
        others: usize,
    },
    #[error("{0} is the only master, and no learner can replace it yet")]
    OnlyMaster(String),
}

/// Decides whether a member may leave. A learner always may. A master may if there is a change that makes it a learner,
/// with a quorum before and after.
///
/// # Errors
/// The reason why it may not leave.
pub fn check_leave(view: &ClusterView, policy: &MastersPolicy, id: RaftId) -> Result<(), LeaveRefusal> {
    let health = view.members.get(&id).ok_or(LeaveRefusal::NotAMember(id))?;
    let host = || health.member.host.clone();
    if view.members.len() == 1 {
        return Err(LeaveRefusal::LastMember(host()));
    }
    if !view.is_voter(id) {
        return Ok(());
    }
    match check_ready(view, policy) {
        // The waiting times are for automatic changes. A person who asks to leave does not have to wait.
        Ok(()) | Err(WaitReason::NewLeader(..) | WaitReason::RecentChange(..)) if view.voter_sets.len() == 1 => {}
        Ok(()) | Err(WaitReason::NewLeader(..) | WaitReason::RecentChange(..)) => {
            return Err(LeaveRefusal::Busy(UnsafeChange::InFlight.into()));
        }
        Err(waits) => return Err(LeaveRefusal::Busy(waits)),
    }
    let mut without = view.clone();
    for (other, health) in &mut without.members {
        // Ignore other members that are leaving too.
        health.profile.draining = *other == id;
    }
    // Ignore the delay after a failed transfer, so that the leader may try again.
    without.transfer_ms = None;
    let gone = |step: MembershipChange| !step.kind.changes_membership() || !step.voters.contains(&id);
    if ChangePlanner::plan_departure(&without, policy).is_some_and(gone) {
        return Ok(());
    }
    let others = view.voters().iter().filter(|other| **other != id);
    let live = others.clone().filter(|other| is_live(view, **other, policy)).count();
    match others.count() {
        0 => Err(LeaveRefusal::OnlyMaster(host())),
        others => Err(LeaveRefusal::Quorum { host: host(), live, others }),
    }
}
