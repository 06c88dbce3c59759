//! The role of each member, and the reasons against another one. [`crate::autopilot::plan::next_change()`] uses them,
//! and people can read them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use crate::autopilot::cluster_view::{ClusterView, MemberHealth};
use crate::autopilot::display_time::DisplayMillis;
use crate::autopilot::policy::MastersPolicy;
use crate::identity::RaftId;
use crate::mutant::{self, Mutant};

/// The role of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Eligibility {
    /// It is the leader, and a master.
    Leader(Option<MasterProblem>),
    /// It votes.
    Master(Option<MasterProblem>),
    /// A learner that could become a master at once.
    Candidate,
    /// A learner that cannot become a master now, with the reason.
    Learner(CandidateProblem),
}

/// Why a learner cannot become a master now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CandidateProblem {
    /// Its log is lost.
    LostData,
    /// It is leaving.
    Draining,
    /// It may not be a master.
    NotEligible,
    /// Its disk is nearly full.
    DiskLow,
    DiskSlow,
    /// It has been silent for this many milliseconds.
    Silent(u64),
    /// It has been alive for the first number of milliseconds; the second is needed.
    NotStable(u64, u64),
    /// It is this many entries behind; `None` if unknown.
    Behind(Option<u64>),
    /// It has only just caught up, and may not keep pace.
    JustCaughtUp,
}

/// Why a master should be replaced, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MasterProblem {
    /// It is leaving.
    Draining,
    /// Its log is lost, so it no longer exists as a member.
    LostData,
    /// It has been silent for this many milliseconds. The longest silence comes first.
    SilentTooLong(Reverse<u64>),
    /// It is not allowed to be a master: a batch run that created the group.
    NotEligible,
}

/// The order of preference, lower is better: preferred hosts, fewer failures, faster syncs, longer uptime, lower id.
/// The figures are coarse, so that similar hosts are ordered by their id, which does not change.
pub(super) type CandidateRank = (bool, usize, usize, Reverse<usize>, RaftId);

/// Limits between the classes of sync durations.
const SYNC_CLASSES_MS: [u64; 3] = [10, 50, 200];
/// Limits between the classes of uptime: an hour, a day, a week.
const UPTIME_CLASSES_MS: [u64; 3] = [3_600_000, 86_400_000, 604_800_000];

pub(super) fn candidate_rank(view: &ClusterView, id: RaftId) -> CandidateRank {
    let Some(health) = view.members.get(&id) else { return (true, usize::MAX, usize::MAX, Reverse(0), id) };
    let bucket = |value: u64, marks: &[u64]| marks.iter().filter(|mark| value > **mark).count();
    (
        !health.profile.prefer,
        health.failures,
        bucket(health.profile.sync_p99_ms, &SYNC_CLASSES_MS),
        Reverse(bucket(health.profile.uptime_ms, &UPTIME_CLASSES_MS)),
        id,
    )
}

/// Why this member cannot be made a master now; `None` if it can.
pub(super) fn candidate_problem(
    health: &MemberHealth,
    voters: usize,
    policy: &MastersPolicy,
) -> Option<CandidateProblem> {
    let wanted = policy.stable_ms_for(voters);
    Some(match health.alive_ms {
        _ if health.profile.lost_data => CandidateProblem::LostData,
        _ if health.profile.draining => CandidateProblem::Draining,
        _ if health.profile.eligible != Some(true) => CandidateProblem::NotEligible,
        _ if health.profile.disk_low => CandidateProblem::DiskLow,
        _ if is_disk_slow(health, policy) => CandidateProblem::DiskSlow,
        None => CandidateProblem::Silent(health.silent_ms),
        Some(alive) if alive < wanted => CandidateProblem::NotStable(alive, wanted),
        _ if mutant::is(Mutant::LaggingLearnerPromoted) => return None,
        _ if !is_caught_up(health, policy) => CandidateProblem::Behind(health.behind),
        _ if !health.caught_up => CandidateProblem::JustCaughtUp,
        _ => return None,
    })
}

/// Why this master should be replaced; `None` if it is fine.
pub(super) fn master_problem(health: Option<&MemberHealth>, policy: &MastersPolicy) -> Option<MasterProblem> {
    let Some(health) = health else { return Some(MasterProblem::LostData) };
    Some(match health {
        _ if health.profile.draining => MasterProblem::Draining,
        _ if health.profile.lost_data => MasterProblem::LostData,
        _ if health.silent_ms >= policy.failed_ms => MasterProblem::SilentTooLong(Reverse(health.silent_ms)),
        _ if health.profile.eligible == Some(false) => MasterProblem::NotEligible,
        _ => return None,
    })
}

/// Whether the member has all committed entries, or nearly all.
pub(super) fn is_caught_up(health: &MemberHealth, policy: &MastersPolicy) -> bool {
    health.behind.is_some_and(|behind| behind <= policy.lag_entries_max)
}

/// Whether the member can be counted on in a vote: it is alive and caught up.
pub(super) fn is_live(view: &ClusterView, id: RaftId, policy: &MastersPolicy) -> bool {
    let lagging_is_fine = mutant::is(Mutant::LaggingLearnerPromoted);
    let health = view.members.get(&id).filter(|health| !health.profile.lost_data && health.alive_ms.is_some());
    health.is_some_and(|health| lagging_is_fine || is_caught_up(health, policy))
}

/// Whether its disk has been slow for long enough to matter.
pub(super) fn is_disk_slow(health: &MemberHealth, policy: &MastersPolicy) -> bool {
    health.slow_ms.is_some_and(|slow| slow >= policy.slow_ms)
}

/// The roles of all members.
#[must_use]
pub fn eligibilities(view: &ClusterView, policy: &MastersPolicy) -> BTreeMap<RaftId, Eligibility> {
    let stand = |id: RaftId, health: &MemberHealth| match () {
        () if id == view.leader => Eligibility::Leader(master_problem(Some(health), policy)),
        () if view.is_voter(id) => Eligibility::Master(master_problem(Some(health), policy)),
        () => {
            candidate_problem(health, view.voters().len(), policy).map_or(Eligibility::Candidate, Eligibility::Learner)
        }
    };
    view.members.iter().map(|(id, health)| (*id, stand(*id, health))).collect()
}

impl fmt::Display for Eligibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader(None) => f.write_str("leader"),
            Self::Leader(Some(trouble)) => write!(f, "leader; {trouble}"),
            Self::Master(None) => f.write_str("master"),
            Self::Master(Some(trouble)) => write!(f, "master; {trouble}"),
            Self::Candidate => f.write_str("learner; can become a master"),
            Self::Learner(passed) => write!(f, "learner; {passed}"),
        }
    }
}

impl fmt::Display for CandidateProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LostData => f.write_str("its log is lost"),
            Self::Draining => f.write_str("is leaving"),
            Self::NotEligible => f.write_str("is not allowed to be a master"),
            Self::DiskLow => f.write_str("its disk is nearly full"),
            Self::DiskSlow => f.write_str("its disk is slow"),
            Self::Silent(ms) => write!(f, "unreachable for {}", DisplayMillis(*ms)),
            Self::NotStable(ms, wanted) => {
                write!(f, "up for {} of the required {}", DisplayMillis(*ms), DisplayMillis(*wanted))
            }
            Self::Behind(Some(entries)) => write!(f, "{entries} entries behind"),
            Self::Behind(None) => f.write_str("its progress is unknown"),
            Self::JustCaughtUp => f.write_str("has only just caught up"),
        }
    }
}

impl fmt::Display for MasterProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Draining => f.write_str("is leaving"),
            Self::LostData => f.write_str("its log is lost"),
            Self::SilentTooLong(Reverse(ms)) => write!(f, "unreachable for {}", DisplayMillis(*ms)),
            Self::NotEligible => f.write_str("is not allowed to be a master"),
        }
    }
}
