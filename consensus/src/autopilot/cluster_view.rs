//! What the leader knows of the members at one moment. It is plain data with ages instead of instants, so that tests
//! can write it down and people can read it.

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::RaftId;
use crate::types::RaftMember;

/// All members, as the leader sees them. All ages are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterView {
    pub leader: RaftId,
    /// How long it has been the leader.
    pub leading_ms: u64,
    /// Age of the last answer from a quorum, if there was one.
    pub quorum_ack_ms: Option<u64>,
    /// The voters: one set, or the old and the new set during a change.
    pub voter_sets: Vec<BTreeSet<RaftId>>,
    /// Whether the current membership is committed, and so is an entry of this leader's own term.
    pub membership_committed: bool,
    /// Whether a change was proposed and has not finished.
    pub change_in_flight: bool,
    /// How long the voters have not changed, as far as this leader has seen.
    pub change_ms: u64,
    /// Time since this leader last tried to transfer its leadership.
    pub transfer_ms: Option<u64>,
    /// The configured number of masters.
    pub target_masters: usize,
    /// All members.
    pub members: BTreeMap<RaftId, MemberHealth>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHealth {
    /// The member's identity.
    pub member: RaftMember,
    /// How long this leader has known the member.
    pub known_ms: u64,
    /// Time since its last answer.
    pub silent_ms: u64,
    /// How long it has been alive without a break; `None` if it is not alive now.
    pub alive_ms: Option<u64>,
    /// How many entries it is behind the commit index, if known.
    pub behind: Option<u64>,
    /// Whether it has been close to the commit index for a while without a break.
    pub caught_up: bool,
    /// How often it was down in the last hour.
    pub failures: usize,
    /// How long its syncs have been slow; `None` if they are not.
    pub slow_ms: Option<u64>,
    /// What the member reports, and what is configured for it.
    pub profile: MasterProfile,
}

/// What a member reports about itself, and what is configured for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MasterProfile {
    /// Whether its certificate, its version and its kind allow it to be a master; a batch run never may be one. While
    /// this is unknown, learners stay learners and masters stay masters.
    pub eligible: Option<bool>,
    /// Whether it is configured as a preferred master.
    pub prefer: bool,
    /// Its location, from the largest unit to the smallest. Empty if unknown: it then counts as a location of its own.
    pub zone: Vec<String>,
    /// Whether it is about to leave, or must not be a master any more.
    pub draining: bool,
    /// Whether its disk is nearly full.
    pub disk_low: bool,
    /// Whether its log is lost. No member will use this id again.
    pub lost_data: bool,
    /// The 99th percentile of its sync durations.
    pub sync_p99_ms: u64,
    /// How long its process has been running.
    pub uptime_ms: u64,
}

static NO_VOTERS: BTreeSet<RaftId> = BTreeSet::new();

impl ClusterView {
    /// The voters; during a change, the new ones.
    #[must_use]
    pub fn voters(&self) -> &BTreeSet<RaftId> {
        self.voter_sets.last().unwrap_or(&NO_VOTERS)
    }

    /// Whether a member is a voter. During a change there are two sets of voters; either counts.
    #[must_use]
    pub fn is_voter(&self, id: RaftId) -> bool {
        self.voter_sets.iter().any(|set| set.contains(&id))
    }

    /// The members that do not vote.
    pub fn learners(&self) -> impl Iterator<Item = (RaftId, &MemberHealth)> {
        self.members.iter().filter(|(id, _)| !self.is_voter(**id)).map(|(id, health)| (*id, health))
    }

    /// The host name of a member.
    #[must_use]
    pub fn name(&self, id: RaftId) -> String {
        self.members.get(&id).map_or_else(|| format!("member {id}"), |health| health.member.host.clone())
    }

    /// The host names of these members, as a list in words.
    #[must_use]
    pub fn names<'a>(&self, ids: impl IntoIterator<Item = &'a RaftId>) -> String {
        let names: Vec<_> = ids.into_iter().map(|id| self.name(*id)).collect();
        match names.split_last() {
            Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
            Some((last, _)) => last.clone(),
            None => "none".to_owned(),
        }
    }
}
