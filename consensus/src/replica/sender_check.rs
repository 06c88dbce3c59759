//! Checks the sender and the vote of incoming messages. A certificate alone authorises nothing: a Raft message is
//! accepted if the membership has its sender, with this id and this incarnation.
//!
//! A higher vote deposes a leader, and a term never decreases. So a higher vote in an answer is accepted from voters
//! only, and a term that is far ahead is always rejected.

use crate::identity::{PeerId, RaftId};
use crate::limits::TERM_LEAP_MAX;
use crate::mutant::{self, Mutant};
use crate::types::{StoredMembership, Vote};
use crate::wire::envelope::Envelope;

/// Why a message is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SenderRejected {
    /// It comes from another cluster.
    #[error("the message is from another cluster")]
    OtherCluster,
    /// It is for another id, or for another incarnation of this peer.
    #[error("the message is for member {0}")]
    OtherReceiver(RaftId),
    /// Its sender uses the id of another peer or another incarnation.
    #[error("member {0} is another peer or another incarnation")]
    WrongIdentity(RaftId),
    /// Its sender is no longer a member.
    #[error("member {0} was removed")]
    Removed(RaftId),
    /// Its sender has lost entries that it had acknowledged.
    #[error("member {0} lacks entries that it had acknowledged")]
    RolledBack(RaftId),
    /// Its sender has no id yet.
    #[error("the sender is not a member")]
    NotAMember,
}

/// Checks the sender of a Raft message.
///
/// `committed` and `effective` are the memberships that this replica knows. Ids are log indices, so a membership shows
/// for each lower id whether it belongs to a member. A sender with a higher id may have been admitted later, by a
/// leader that knows more, and is accepted.
///
/// # Errors
/// The reason for the rejection.
pub fn check_sender(
    envelope: &Envelope,
    sender: PeerId,
    me: &Envelope,
    committed: &StoredMembership,
    effective: &StoredMembership,
) -> Result<(), SenderRejected> {
    if envelope.cluster != me.cluster {
        return Err(SenderRejected::OtherCluster);
    }
    if envelope.to != me.from {
        return Err(SenderRejected::OtherReceiver(envelope.to));
    }
    if envelope.from == 0 {
        return Err(SenderRejected::NotAMember);
    }
    if mutant::is(Mutant::IncarnationNotChecked) {
        return Ok(());
    }
    let known = committed.membership().get_node(&envelope.from).or(effective.membership().get_node(&envelope.from));
    match known {
        Some(member) if member.peer == sender && member.incarnation == envelope.incarnation => Ok(()),
        Some(_) => Err(SenderRejected::WrongIdentity(envelope.from)),
        None if committed.log_id().is_some_and(|id| envelope.from <= id.index) => {
            Err(SenderRejected::Removed(envelope.from))
        }
        None => Ok(()),
    }
}

/// Why a vote is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VoteRejected {
    /// A leader or a candidate must send its own vote.
    #[error("member {0} sent the vote of member {1}")]
    NotOwnVote(RaftId, RaftId),
    /// A member that does not vote cannot depose a leader.
    #[error("member {0} answered with a higher vote, but is not a voter")]
    NotAVoter(RaftId),
    /// A late or forged answer: this replica knows its own votes better.
    #[error("the answer has a vote for this replica itself")]
    ReceiversVote,
    /// The term is forged, or the group has been running for very long without this replica.
    #[error("member {from} is in term {term}, far ahead of this host's term {own}")]
    TermTooHigh {
        /// The sender.
        from: RaftId,
        /// The term of the sender.
        term: u64,
        /// The term of this replica.
        own: u64,
    },
}

fn check_term(vote: &Vote, from: RaftId, own: u64) -> Result<(), VoteRejected> {
    let term = vote.leader_id.term;
    if term > own.saturating_add(TERM_LEAP_MAX) { Err(VoteRejected::TermTooHigh { from, term, own }) } else { Ok(()) }
}

/// Checks the vote that a leader or a candidate sends with a request.
///
/// `own` is the term of the receiver. It is `None` while the receiver knows no membership: a new member accepts any
/// term, and a forged one does no harm there. It is not checked whether the sender is a voter, because a receiver that
/// lags may still know it as a learner.
///
/// # Errors
/// The reason for the rejection.
pub fn check_request_vote(vote: &Vote, from: RaftId, own: Option<u64>) -> Result<(), VoteRejected> {
    let of = vote.leader_id.node_id;
    if of != from {
        return Err(VoteRejected::NotOwnVote(from, of));
    }
    own.map_or(Ok(()), |own| check_term(vote, from, own))
}

/// Checks the vote in an answer to a leader or a candidate, which sent `asked` as its own vote.
///
/// `is_voter_in` says whether the sender is a voter in the membership of the receiver. That is enough, because a
/// candidate asks only these voters. A learner may be in a higher term for a good reason: it has heard of a later
/// leader, or was a voter and a candidate. Its vote is not needed, because the voters report that term too.
///
/// # Errors
/// The reason for the rejection.
pub fn check_answer_vote(vote: &Vote, from: RaftId, asked: &Vote, votes: bool) -> Result<(), VoteRejected> {
    if vote > asked && vote.leader_id.node_id == asked.leader_id.node_id {
        return Err(VoteRejected::ReceiversVote);
    }
    if vote > asked && !votes {
        return Err(VoteRejected::NotAVoter(from));
    }
    check_term(vote, from, asked.leader_id.term)
}

/// Whether a member votes in either voter set of a membership.
#[must_use]
pub fn is_voter_in(membership: &StoredMembership, id: RaftId) -> bool {
    membership.membership().get_joint_config().iter().any(|set| set.contains(&id))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::identity::{ClusterId, Incarnation, RaftId};
    use crate::mutant;
    use crate::types::{CommittedLeaderId, LogId, Membership, RaftMember};
    use crate::wire::envelope::Envelope;

    fn membership(index: u64, members: &[(RaftId, u128)]) -> StoredMembership {
        let member = |incarnation: u128| RaftMember {
            peer: PeerId(100 + incarnation),
            incarnation: Incarnation(incarnation),
            host: String::new(),
        };
        let nodes: BTreeMap<_, _> = members.iter().map(|(id, life)| (*id, member(*life))).collect();
        let voters = [nodes.keys().copied().collect()].into();
        let log_id = LogId::new(CommittedLeaderId::new(1, 1), index);
        StoredMembership::new(Some(log_id), Membership::new(voters, nodes).unwrap())
    }

    /// The answer of member 2 to a message with this id, incarnation and peer.
    fn says(from: RaftId, life: u128, peer: u128, change: impl FnOnce(&mut Envelope)) -> Result<(), SenderRejected> {
        let (committed, effective) =
            (membership(30, &[(1, 1), (2, 2), (9, 9)]), membership(40, &[(1, 1), (2, 2), (35, 5)]));
        let me = Envelope { cluster: ClusterId(1), from: 2, incarnation: Incarnation(2), to: 0 };
        let mut envelope = Envelope { cluster: ClusterId(1), from, incarnation: Incarnation(life), to: 2 };
        change(&mut envelope);
        check_sender(&envelope, PeerId(peer), &me, &committed, &effective)
    }

    #[test]
    fn members_are_accepted_only_as_the_same_peer_and_incarnation() {
        assert_eq!(says(1, 1, 101, |_| ()), Ok(()));
        assert_eq!(says(1, 3, 101, |_| ()), Err(SenderRejected::WrongIdentity(1)));
        assert_eq!(says(1, 1, 103, |_| ()), Err(SenderRejected::WrongIdentity(1)));
        assert_eq!(says(1, 1, 101, |envelope| envelope.cluster = ClusterId(2)), Err(SenderRejected::OtherCluster));
        assert_eq!(says(1, 1, 101, |envelope| envelope.to = 1), Err(SenderRejected::OtherReceiver(1)));
        assert_eq!(says(0, 1, 101, |_| ()), Err(SenderRejected::NotAMember));
    }

    #[test]
    fn an_older_id_outside_the_membership_was_removed() {
        assert_eq!(says(12, 12, 112, |_| ()), Err(SenderRejected::Removed(12)));
        assert_eq!(says(30, 12, 112, |_| ()), Err(SenderRejected::Removed(30)));
    }

    #[test]
    fn a_member_newer_than_the_known_membership_is_accepted() {
        assert_eq!(says(31, 12, 112, |_| ()), Ok(()));
    }

    #[test]
    fn an_uncommitted_membership_counts_for_the_sender() {
        // 9 is removed by the membership that is not committed, and 35 admitted by it.
        assert_eq!(says(9, 9, 109, |_| ()), Ok(()));
        assert_eq!(says(35, 5, 105, |_| ()), Ok(()));
        assert_eq!(says(35, 6, 106, |_| ()), Err(SenderRejected::WrongIdentity(35)));
    }

    #[test]
    fn without_a_membership_all_hosts_of_the_cluster_are_accepted() {
        let me = Envelope { cluster: ClusterId(1), from: 2, incarnation: Incarnation(2), to: 0 };
        let envelope = Envelope { from: 77, to: 2, ..me };
        let nothing = StoredMembership::default();
        assert_eq!(check_sender(&envelope, PeerId(1), &me, &nothing, &nothing), Ok(()));
    }

    fn vote(term: u64, of: RaftId) -> Vote {
        Vote::new(term, of)
    }

    #[test]
    fn only_answers_of_voters_raise_the_term() {
        let asked = vote(5, 1);
        assert_eq!(check_answer_vote(&vote(6, 2), 2, &asked, true), Ok(()));
        assert_eq!(check_answer_vote(&vote(6, 2), 2, &asked, false), Err(VoteRejected::NotAVoter(2)));
        assert_eq!(check_answer_vote(&Vote::new_committed(5, 2), 2, &asked, false), Err(VoteRejected::NotAVoter(2)));
        assert_eq!(check_answer_vote(&vote(6, 1), 2, &asked, true), Err(VoteRejected::ReceiversVote));
        assert_eq!(check_answer_vote(&asked, 2, &asked, false), Ok(()), "the answer repeats the vote of the request");
        assert_eq!(check_answer_vote(&vote(4, 3), 2, &asked, false), Ok(()));
    }

    #[test]
    fn a_term_far_ahead_is_rejected() {
        let (far, own) = (5 + TERM_LEAP_MAX, 5);
        assert_eq!(check_answer_vote(&vote(far, 2), 2, &vote(own, 1), true), Ok(()));
        let leap = Err(VoteRejected::TermTooHigh { from: 2, term: far + 1, own });
        assert_eq!(check_answer_vote(&vote(far + 1, 2), 2, &vote(own, 1), true), leap);
        assert_eq!(check_request_vote(&vote(far, 2), 2, Some(own)), Ok(()));
        assert_eq!(check_request_vote(&vote(far + 1, 2), 2, Some(own)), leap);
        assert!(check_request_vote(&vote(u64::MAX, 2), 2, Some(u64::MAX - 1)).is_ok(), "the limit does not overflow");
    }

    #[test]
    fn a_new_member_accepts_the_term_of_its_mesh() {
        assert_eq!(check_request_vote(&vote(2 * TERM_LEAP_MAX, 2), 2, None), Ok(()));
    }

    #[test]
    fn a_leader_and_a_candidate_show_their_own_vote() {
        assert_eq!(check_request_vote(&vote(5, 1), 2, Some(5)), Err(VoteRejected::NotOwnVote(2, 1)));
        assert_eq!(check_request_vote(&vote(5, 1), 2, None), Err(VoteRejected::NotOwnVote(2, 1)));
    }

    #[test]
    #[cfg(feature = "testing")]
    fn without_the_check_another_incarnation_would_be_accepted() {
        let _mutant = mutant::activate(Some(Mutant::IncarnationNotChecked));
        assert_eq!(says(1, 3, 101, |_| ()), Ok(()));
    }
}
