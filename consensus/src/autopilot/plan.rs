//! Chooses the next membership change: facts in, at most one change out.
//!
//! The goal is the largest odd number of working masters, up to the configured one, spread over different places.
//! Masters that are good enough stay. A slightly better candidate is no reason for a change, except for a better
//! spread.

use std::collections::BTreeSet;

use crate::autopilot::change::{ChangeKind, MembershipChange};
use crate::autopilot::cluster_view::{ClusterView, MemberHealth};
use crate::autopilot::display_time::DisplayMillis;
use crate::autopilot::eligibility::{
    CandidateRank, MasterProblem, candidate_problem, candidate_rank, is_caught_up, is_disk_slow, is_live,
    master_problem,
};
use crate::autopilot::policy::MastersPolicy;
use crate::autopilot::safe::{UnsafeChange, check_no_change_in_flight, check_safe, odd_at_most};
use crate::autopilot::spread::voter_spread;
use crate::identity::RaftId;
use crate::mutant::{self, Mutant};

/// Dead masters alone never reduce the number below this: with two live masters of three, every write still has two
/// copies.
const SHRUNK_MASTERS_MIN: usize = 3;

/// Why no change is made now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WaitReason {
    /// This host may no longer be the leader.
    #[error("the leader has no recent answer from a quorum")]
    NoQuorum,
    /// The leader is new and does not know the members well enough yet.
    #[error("the leader was elected only {} ago, and must wait {}", DisplayMillis(*.0), DisplayMillis(*.1))]
    NewLeader(u64, u64),
    /// The last change may still have effects.
    #[error("the last change was {} ago, and the delay is {}", DisplayMillis(*.0), DisplayMillis(*.1))]
    RecentChange(u64, u64),
    /// Another change has not finished.
    #[error(transparent)]
    InFlight(#[from] UnsafeChange),
}

/// The next change, if there is one to make now.
#[must_use]
pub fn next_change(view: &ClusterView, policy: &MastersPolicy) -> Option<MembershipChange> {
    let choice = ChangePlanner::new(view, policy);
    match check_ready(view, policy) {
        Ok(()) => {}
        Err(WaitReason::NewLeader(..) | WaitReason::RecentChange(..)) => return choice.replace_leaving_leader(),
        Err(WaitReason::NoQuorum | WaitReason::InFlight(_)) => return None,
    }
    if view.voter_sets.len() > 1 {
        return choice.complete_change();
    }
    choice
        .replace_unfit_leader()
        // It has voted itself out.
        .or_else(|| choice.replace_leaving_leader().filter(|_| !view.is_voter(view.leader)))
        .or_else(|| choice.shrink_to_ideal())
        .or_else(|| choice.replace())
        .or_else(|| choice.grow())
        .or_else(|| choice.shrink())
        .or_else(|| choice.improve_spread())
        .or_else(|| choice.remove_learners())
}

/// Checks whether any change may be made now.
///
/// # Errors
/// The reason to wait.
pub fn check_ready(view: &ClusterView, policy: &MastersPolicy) -> Result<(), WaitReason> {
    if view.quorum_ack_ms.is_none_or(|age| age > policy.quorum_ack_ms_max) {
        return Err(WaitReason::NoQuorum);
    }
    check_no_change_in_flight(view)?;
    if view.voter_sets.len() > 1 {
        // Completing a change needs no knowledge of the members.
        return Ok(());
    }
    let voters = view.voters().len();
    let (stable, delay) = (policy.stable_ms_for(voters), policy.delay_ms_for(voters));
    if view.leading_ms < stable {
        return Err(WaitReason::NewLeader(view.leading_ms, stable));
    }
    if view.change_ms < delay {
        return Err(WaitReason::RecentChange(view.change_ms, delay));
    }
    Ok(())
}

/// How many masters there should be: an odd number, limited by the configured number and by the hosts that are
/// available. Masters count whether they are alive or not, so that a failure does not lower the target.
#[must_use]
pub fn target_masters_now(view: &ClusterView, policy: &MastersPolicy) -> usize {
    ChangePlanner::new(view, policy).target()
}

/// The facts that all rules use.
pub(super) struct ChangePlanner<'a> {
    view: &'a ClusterView,
    policy: &'a MastersPolicy,
    voters: &'a BTreeSet<RaftId>,
    /// Learners that could become masters now.
    candidates: BTreeSet<RaftId>,
    /// Whether to wait for learners that can soon become masters.
    waits_for_candidates: bool,
}

impl<'a> ChangePlanner<'a> {
    fn new(view: &'a ClusterView, policy: &'a MastersPolicy) -> Self {
        let voters = view.voters();
        let fit = |health: &MemberHealth| candidate_problem(health, voters.len(), policy).is_none();
        let candidates = view.learners().filter(|(_, health)| fit(health)).map(|(id, _)| id).collect();
        Self { view, policy, voters, candidates, waits_for_candidates: true }
    }

    /// The change that would make the leaving members learners, without waiting for new candidates.
    pub(super) fn plan_departure(view: &'a ClusterView, policy: &'a MastersPolicy) -> Option<MembershipChange> {
        let choice = Self { waits_for_candidates: false, ..Self::new(view, policy) };
        choice.replace().or_else(|| choice.shrink())
    }

    fn member(&self, id: RaftId) -> Option<&MemberHealth> {
        self.view.members.get(&id)
    }

    fn target(&self) -> usize {
        let stays = |id: &&RaftId| !self.member(**id).is_some_and(|health| health.profile.draining);
        let staying = self.voters.iter().filter(stays).count();
        odd_at_most((staying + self.candidates.len()).min(self.view.target_masters))
    }

    /// The change, if it is safe now.
    fn safe_change(&self, kind: ChangeKind, voters: BTreeSet<RaftId>, why: String) -> Option<MembershipChange> {
        check_safe(&self.view.voter_sets, &voters, self.view, self.policy).ok()?;
        Some(MembershipChange { kind, voters, reason: why })
    }

    fn complete_change(&self) -> Option<MembershipChange> {
        self.safe_change(ChangeKind::Complete, self.voters.clone(), "completing an interrupted change".to_owned())
    }

    /// A leader with a bad disk transfers its leadership first, because every other change would go through that disk.
    fn replace_unfit_leader(&self) -> Option<MembershipChange> {
        let me = self.member(self.view.leader)?;
        let why = match () {
            () if me.profile.disk_low => "the leader's disk is nearly full".to_owned(),
            () if is_disk_slow(me, self.policy) => {
                format!("the leader's disk syncs take {}", DisplayMillis(me.profile.sync_p99_ms))
            }
            () => return None,
        };
        self.transfer(self.transfer_target(self.voters)?, why)
    }

    /// A leader that leaves does not wait before it transfers the leadership, because the next leader waits again.
    fn replace_leaving_leader(&self) -> Option<MembershipChange> {
        self.member(self.view.leader).filter(|me| me.profile.draining)?;
        self.transfer(self.transfer_target(self.voters)?, format!("{} is leaving", self.view.name(self.view.leader)))
    }

    /// The best of these voters to lead. One that is not allowed to be a master may lead until it is replaced.
    fn transfer_target(&self, of: &BTreeSet<RaftId>) -> Option<RaftId> {
        let fit = |id: &RaftId| {
            let health = self.member(*id).filter(|health| health.slow_ms.is_none() && !health.profile.disk_low)?;
            let able = health.alive_ms.is_some() && is_caught_up(health, self.policy);
            match master_problem(Some(health), self.policy).filter(|_| able) {
                None if able => Some((false, *id)),
                Some(MasterProblem::NotEligible) => Some((true, *id)),
                _ => None,
            }
        };
        let others = self.voters.intersection(of).filter(|id| **id != self.view.leader);
        others.filter_map(fit).min_by_key(|(barred, id)| (*barred, candidate_rank(self.view, *id))).map(|(_, id)| id)
    }

    fn transfer(&self, to: RaftId, why: String) -> Option<MembershipChange> {
        if self.view.transfer_ms.is_some_and(|ago| ago < self.policy.transfer_delay_ms) {
            return None;
        }
        Some(MembershipChange { kind: ChangeKind::Transfer { to }, voters: self.voters.clone(), reason: why })
    }

    /// Returns the change. If it would make the leader a learner and another master can lead, returns a leadership
    /// transfer instead. If there is no such master, the leader stays until it has voted itself out.
    fn step_down(&self, kind: ChangeKind, voters: BTreeSet<RaftId>, why: String) -> Option<MembershipChange> {
        let step = self.safe_change(kind, voters, why)?;
        match self.transfer_target(&step.voters) {
            Some(to) if !step.voters.contains(&self.view.leader) => {
                self.transfer(to, format!("the leader will no longer be a master, because {}", step.reason))
            }
            _ => Some(step),
        }
    }

    /// Exchanges one master with a problem for one spare in a single change, so that the size and the quorum stay the
    /// same.
    fn replace(&self) -> Option<MembershipChange> {
        let mut troubled: Vec<(MasterProblem, RaftId)> =
            self.voters.iter().filter_map(|id| Some((master_problem(self.member(*id), self.policy)?, *id))).collect();
        troubled.sort_unstable();
        troubled.into_iter().find_map(|(trouble, leave)| {
            let ways = self.candidates.iter().map(|enter| (*enter, self.with_replacement(leave, *enter)));
            let (enter, voters) = ways.min_by_key(|(_, voters)| self.voter_cost(voters))?;
            let why = format!("{} {}", self.view.name(leave), trouble.phrase());
            self.step_down(ChangeKind::Replace { leave, enter }, voters, why)
        })
    }

    fn with_replacement(&self, leave: RaftId, enter: RaftId) -> BTreeSet<RaftId> {
        self.voters.iter().copied().filter(|id| *id != leave).chain([enter]).collect()
    }

    /// The cost of a set of voters, lower is better: first their spread, then their ranks.
    fn voter_cost(&self, voters: &BTreeSet<RaftId>) -> (crate::autopilot::spread::VoterSpread, Vec<CandidateRank>) {
        let mut ranks: Vec<_> = voters.iter().map(|id| candidate_rank(self.view, *id)).collect();
        ranks.sort_unstable();
        (voter_spread(self.view, voters), ranks)
    }

    /// Grows to the next odd number. Two members enter at once, so that the number is never even.
    fn grow(&self) -> Option<MembershipChange> {
        let (now, target) = (self.voters.len(), self.target());
        if now >= target {
            return None;
        }
        let next = odd_at_most(now + 2);
        let spares: Vec<_> = self.candidates.iter().copied().collect();
        let ways = subsets(&spares, next - now).into_iter();
        let sets = ways.map(|enter| (self.voters | &enter, enter));
        let (voters, enter) = sets.min_by_key(|(voters, _)| self.voter_cost(voters))?;
        let why = masters_wanted_reason(now, target);
        self.safe_change(ChangeKind::Grow { enter }, voters, why)
    }

    /// Shrinks if there are more masters than configured. This comes before replacing any of them.
    fn shrink_to_ideal(&self) -> Option<MembershipChange> {
        if self.voters.len() > odd_at_most(self.view.target_masters) { self.shrink() } else { None }
    }

    /// Shrinks to the next lower odd number. The worst masters leave first.
    fn shrink(&self) -> Option<MembershipChange> {
        let now = self.voters.len();
        let (goal, why) = self.shrink_goal()?;
        let next = odd_at_most(now - 1).max(goal);
        let voters: Vec<_> = self.voters.iter().copied().collect();
        let leader_stays = self.member(self.view.leader).is_some_and(|me| !me.profile.draining);
        let ways = subsets(&voters, next).into_iter();
        let ways = ways.filter(|stay| stay.contains(&self.view.leader) || !leader_stays);
        let voters = ways.min_by_key(|stay| (self.count_problems(stay), self.voter_cost(stay)))?;
        let leave = self.voters - &voters;
        self.step_down(ChangeKind::Shrink { leave }, voters, why)
    }

    /// The lower number of masters and the reason, if there are too many.
    fn shrink_goal(&self) -> Option<(usize, String)> {
        let (now, target) = (self.voters.len(), self.target());
        if now > odd_at_most(self.view.target_masters) {
            return Some((target, masters_wanted_reason(now, target)));
        }
        if now > target {
            if self.waits_for_candidates && self.has_new_learner() {
                return None;
            }
            let leaving: Vec<_> = self
                .voters
                .iter()
                .filter(|id| self.member(**id).is_some_and(|health| health.profile.draining))
                .collect();
            return Some(match leaving.len() {
                0 => (target, format!("{now} masters tolerate no more failures than {target} would")),
                1 => (target, format!("{} is leaving, and no learner can replace it", self.view.names(leaving))),
                _ => (target, format!("{} are leaving, and no learner can replace them", self.view.names(leaving))),
            });
        }
        let silence = |id: &RaftId| self.member(*id).map_or(u64::MAX, |health| health.silent_ms);
        let (dead, rest): (Vec<RaftId>, Vec<RaftId>) =
            self.voters.iter().partition(|id| silence(id) >= self.policy.shrink_ms);
        let healthy = rest.iter().all(|id| is_live(self.view, *id, self.policy));
        let goal = odd_at_most(rest.len()).max(SHRUNK_MASTERS_MIN);
        let hopeless = !dead.is_empty() && healthy && self.candidates.is_empty() && goal < now;
        let names = self.view.names(&dead);
        hopeless.then(|| {
            (
                goal,
                format!(
                    "unreachable for {}, and no learner can replace them: {names}",
                    DisplayMillis(self.policy.shrink_ms)
                ),
            )
        })
    }

    /// Whether a new learner might soon become a candidate. Older learners do not count, so that one that never catches
    /// up cannot delay a leave.
    fn has_new_learner(&self) -> bool {
        let stable = self.policy.stable_ms_for(self.voters.len());
        self.view.learners().any(|(_, health)| {
            let wanted = health.profile.eligible == Some(true) && !health.profile.draining && !health.profile.disk_low;
            wanted && !health.profile.lost_data && health.alive_ms.is_some() && health.known_ms < 2 * stable
        })
    }

    /// Counts the problems of a set of masters, worst first: leaving or lost, not alive, not wanted.
    fn count_problems(&self, masters: &BTreeSet<RaftId>) -> (usize, usize, usize) {
        if mutant::is(Mutant::QuorumCheckSkipped) {
            return (0, 0, 0);
        }
        let count = |is: &dyn Fn(RaftId, &MemberHealth) -> bool| {
            masters.iter().filter(|id| self.member(**id).is_none_or(|health| is(**id, health))).count()
        };
        (
            count(&|_, health| health.profile.draining || health.profile.lost_data),
            count(&|id, _| !is_live(self.view, id, self.policy)),
            count(&|_, health| {
                health.profile.eligible == Some(false) || health.profile.disk_low || is_disk_slow(health, self.policy)
            }),
        )
    }

    /// After a long quiet time, exchanges one master for a spare in another place, if that improves the spread.
    fn improve_spread(&self) -> Option<MembershipChange> {
        let stable = |id: &RaftId| {
            self.member(*id)
                .and_then(|health| health.alive_ms)
                .is_some_and(|alive| alive >= self.policy.spread_quiet_ms)
        };
        if self.view.change_ms < self.policy.spread_delay_ms || !self.voters.iter().all(stable) {
            return None;
        }
        let now = voter_spread(self.view, self.voters);
        let spares = self.candidates.iter().copied().filter(stable);
        // The leader never has to move: another master in the same place can do so instead.
        let movable = self.voters.iter().copied().filter(|id| *id != self.view.leader);
        let ways = spares.flat_map(|enter| movable.clone().map(move |leave| (leave, enter)));
        let better = ways.map(|(leave, enter)| (leave, enter, self.with_replacement(leave, enter)));
        let better = better.filter(|(.., voters)| voter_spread(self.view, voters) < now);
        let (leave, enter, voters) = better.min_by_key(|(.., voters)| self.voter_cost(voters))?;
        self.safe_change(
            ChangeKind::Spread { leave, enter },
            voters,
            "masters should be spread across failure domains".to_owned(),
        )
    }

    /// Removes learners that will not return, because every write is still sent to them.
    fn remove_learners(&self) -> Option<MembershipChange> {
        if self.view.change_ms < self.policy.removal_delay_ms {
            return None;
        }
        let gone = |health: &MemberHealth| health.profile.lost_data || health.silent_ms >= self.policy.learner_dead_ms;
        let leave: BTreeSet<_> = self.view.learners().filter(|(_, health)| gone(health)).map(|(id, _)| id).collect();
        let leave: BTreeSet<_> = leave.into_iter().take(self.policy.learners_removed_max).collect();
        if leave.is_empty() {
            return None;
        }
        let why = format!("unreachable for {}, or their log is lost", DisplayMillis(self.policy.learner_dead_ms));
        self.safe_change(ChangeKind::RemoveLearners { leave }, self.voters.clone(), why)
    }
}

impl MasterProblem {
    /// The problem, as a phrase that follows the host's name.
    fn phrase(self) -> String {
        match self {
            Self::Draining => "is leaving".to_owned(),
            Self::LostData => "has lost its log".to_owned(),
            Self::SilentTooLong(silent) => format!("has been unreachable for {}", DisplayMillis(silent.0)),
            Self::NotEligible => "is not allowed to be a master".to_owned(),
        }
    }
}

fn masters_wanted_reason(now: usize, target: usize) -> String {
    let there_are = if now == 1 { "there is 1 master".to_owned() } else { format!("there are {now} masters") };
    format!("{there_are}, and there should be {target}")
}

/// All subsets of this size. There are few: at most seven masters, and at most two of the learners enter at once.
fn subsets(of: &[RaftId], size: usize) -> Vec<BTreeSet<RaftId>> {
    let Some(rest_max) = of.len().checked_sub(size) else { return Vec::new() };
    if size == 0 {
        return vec![BTreeSet::new()];
    }
    let firsts = of.iter().enumerate().take(rest_max + 1);
    let with = firsts.flat_map(|(at, first)| {
        subsets(&of[at + 1..], size - 1).into_iter().map(move |mut rest| {
            rest.insert(*first);
            rest
        })
    });
    with.collect()
}
