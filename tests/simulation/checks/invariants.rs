//! Invariants that must hold at every moment, whatever fails. Each has its own file. They receive observations as these
//! happen, so that a violation is reported at the moment it shows.

pub(crate) mod equal_application;
pub(crate) mod leader_completeness;
pub(crate) mod live_quorum;
pub(crate) mod one_change_at_a_time;
pub(crate) mod one_incarnation_per_id;
pub(crate) mod one_leader_per_term;
pub(crate) mod one_place_per_host;
pub(crate) mod promoted_caught_up;
pub(crate) mod vote_persistence;

use std::collections::{BTreeMap, BTreeSet};

use super::RuleResult;
use super::history::Index;

/// The Raft id of a member.
pub(crate) type Id = u64;
pub(crate) type Term = u64;

/// An observation from outside of the hosts, which no host can falsify.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SimObservation {
    /// A member claims to lead. `last` is the end of its log, if known.
    Leads { id: Id, term: Term, last: Option<Index> },
    /// A leader sends an entry to a member: its index, the term and the leader that wrote it, and a hash.
    EntrySent { index: Index, term: Term, writer: Id, entry: u64 },
    /// A member grants its vote: this answer has left its host.
    VoteGranted { voter: Id, term: Term, candidate: Id },
    /// A member sends a message. The term is known if the member is a candidate or has just started from its disk.
    MessageSent { id: Id, incarnation: u128, term: Option<Term> },
    /// A host applied an entry, with hashes of the entry and of the outcome. Each start of a process is a new life.
    Applied { host: usize, life: u64, index: Index, entry: u64, outcome: u64 },
    /// A host restored a snapshot up to this index.
    SnapshotRestored { host: usize, life: u64, index: Index },
    /// A hash of the state of a host at this index.
    State { host: usize, index: Index, digest: u64 },
    /// A leader has decided to change the voters.
    ChangeDecided(VoterChange),
    /// The last change that this leader decided on has ended, successfully or not.
    ChangeEnded { leader: Id },
    /// A leader sends a membership: each id with its host, and whether it votes.
    Places(Vec<(Id, String, bool)>),
    /// The log has a new membership: the sets of voters before and after it.
    Membership { index: Index, old: Vec<BTreeSet<Id>>, new: Vec<BTreeSet<Id>> },
}

/// A change of the voters, with facts that only the simulation knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VoterChange {
    /// The leader that decided on it.
    pub(crate) leader: Id,
    /// The sets of voters before. There are two if an earlier change is incomplete.
    pub(crate) old: Vec<BTreeSet<Id>>,
    /// The voters after the change.
    pub(crate) new: BTreeSet<Id>,
    /// All members that run and are connected to the leader, or were until a moment ago.
    pub(crate) alive: BTreeSet<Id>,
    /// For each new voter that runs: how many entries its log is behind.
    pub(crate) behind: BTreeMap<Id, u64>,
}

/// All invariants.
#[derive(Debug, Default)]
pub(crate) struct Invariants {
    one_leader_per_term: one_leader_per_term::OneLeaderPerTerm,
    vote_persistence: vote_persistence::VotePersistence,
    equal_application: equal_application::EqualApplication,
    leader_completeness: leader_completeness::LeaderCompleteness,
    one_incarnation_per_id: one_incarnation_per_id::OneIncarnationPerId,
    one_place_per_host: one_place_per_host::OnePlacePerHost,
    live_quorum: live_quorum::LiveQuorum,
    one_change_at_a_time: one_change_at_a_time::OneChangeAtATime,
    promoted_caught_up: promoted_caught_up::PromotedCaughtUp,
}

impl Invariants {
    /// Checks an observation against all invariants.
    pub(crate) fn check(&mut self, sighting: &SimObservation) -> RuleResult {
        self.one_leader_per_term.check(sighting)?;
        self.vote_persistence.check(sighting)?;
        self.equal_application.check(sighting)?;
        self.leader_completeness.check(sighting)?;
        self.one_incarnation_per_id.check(sighting)?;
        self.one_place_per_host.check(sighting)?;
        self.live_quorum.check(sighting)?;
        self.one_change_at_a_time.check(sighting)?;
        self.promoted_caught_up.check(sighting)
    }
}
