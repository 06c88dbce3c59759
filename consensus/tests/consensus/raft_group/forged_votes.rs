//! Members that send forged votes. No leader is deposed, and the terms do not run out.

use bytes::Bytes;
use mgmt_consensus::limits::{TERM_AND_INDEX_MAX, TERM_LEAP_MAX};
use mgmt_consensus::testing::SimRuntime;
use mgmt_consensus::transport::memory::MemoryTransport;
use mgmt_consensus::transport::{Lane, ReplyHandle as _, Transport as _};
use mgmt_consensus::types::{CommittedLeaderId, LogId, Vote};
use mgmt_consensus::wire::envelope::Envelope;
use mgmt_consensus::wire::{self, AppendReply, VoteMessage, VoteReply, WireAnswer, WireRequest};
use openraft::AsyncRuntime as _;
use openraft::vote::RaftLeaderId as _;

use super::*;

/// A log id that is higher than that of any member.
fn long_log() -> Option<LogId> {
    Some(LogId::new(CommittedLeaderId::new(1 << 50, 1), 1 << 50))
}

/// Replaces a host by an attacker with the host's certificate, id and incarnation. The attacker answers every request
/// with this vote.
async fn impersonate(
    world: &mut World,
    number: usize,
    vote: impl Fn(u64) -> Vote + Send + 'static,
) -> MemoryTransport<SimRuntime> {
    let identity = world.replica(number).identity().clone();
    world.crash(number).await;
    let transport = world.network.join(world.hosts[number].peer);
    let me = envelope(&identity);
    let ear = transport.clone();
    drop(SimRuntime::spawn(async move {
        while let Some(incoming) = ear.accept().await {
            let Ok((from, request)) = wire::decode_request(&incoming.message) else { continue };
            let cast = |vote| VoteReply { vote, granted: false, last: None };
            let answer = match request {
                WireRequest::Append(append) => {
                    WireAnswer::Append(AppendReply::HigherVote(vote(append.vote.leader_id.term)))
                }
                WireRequest::Vote(ballot) => WireAnswer::Vote(cast(vote(ballot.vote.leader_id.term))),
                WireRequest::PreVote(ballot) => WireAnswer::PreVote(cast(vote(ballot.vote.leader_id.term))),
                WireRequest::SnapshotOffer { vote: leader, .. } => {
                    WireAnswer::SnapshotDone { vote: vote(leader.leader_id.term) }
                }
                _ => continue,
            };
            incoming.reply.send(wire::encode_answer(&Envelope { to: from.from, ..me }, &answer).unwrap());
        }
    }));
    transport
}

pub(super) fn envelope(identity: &PeerIdentity) -> Envelope {
    Envelope { cluster: identity.cluster, from: identity.raft.unwrap(), incarnation: identity.incarnation, to: 0 }
}

/// Writes for some seconds, and checks that the leader and the term stay the same.
async fn check_leader_stays(world: &World, live: &[usize]) {
    let before = world.replica(live[0]).status();
    for _ in 0..20 {
        world.put(live[0], "x").await.unwrap();
        SimRuntime::sleep(Duration::from_millis(100)).await;
    }
    for number in live {
        let after = world.replica(*number).status();
        assert_eq!((after.term, after.leader), (before.term, before.leader), "host {number}");
    }
}

#[test]
fn a_higher_vote_of_a_learner_does_not_depose_the_leader() {
    for vote in [
        |term: u64| Vote::new(term + 1, 99),
        |term: u64| Vote::new_committed(term + 1, 99),
        |_: u64| Vote::new(TERM_AND_INDEX_MAX - 1, 99),
    ] {
        run(async {
            let mut world = three_and_a_learner().await;
            impersonate(&mut world, 3, vote).await;
            check_leader_stays(&world, &[0, 1, 2]).await;
        });
    }
}

#[test]
fn a_host_rejects_forged_votes_in_its_own_name() {
    run(async {
        let mut world = three_and_a_learner().await;
        let leader = world.replica(0).status().leader.unwrap();
        let liar = (0..3).find(|number| world.replica(*number).id() != leader).unwrap();
        impersonate(&mut world, liar, move |term| Vote::new(term + 1, leader)).await;
        let live: Vec<_> = (0..3).filter(|number| *number != liar).collect();
        check_leader_stays(&world, &live).await;
    });
}

#[test]
fn a_voter_with_a_term_far_ahead_is_ignored() {
    run(async {
        let mut world = three_and_a_learner().await;
        let leader = world.replica(0).status().leader;
        let liar = (0..3).find(|number| Some(world.replica(*number).id()) != leader).unwrap();
        impersonate(&mut world, liar, |term| Vote::new(term + TERM_LEAP_MAX + 1, 99)).await;
        let live: Vec<_> = (0..3).filter(|number| *number != liar).collect();
        check_leader_stays(&world, &live).await;
    });
}

/// Sends a request from an attacker to all members, again and again, and checks that it has no effect.
async fn send_to_all(world: &mut World, number: usize, request: impl Fn(u64, RaftId) -> WireRequest) {
    let identity = world.replica(number).identity().clone();
    let (me, term) = (envelope(&identity), world.replica(0).status().term);
    let transport = impersonate(world, number, |term| Vote::new(term, 1)).await;
    let live: Vec<_> = (0..3).filter(|other| *other != number).collect();
    for _ in 0..20 {
        for other in &live {
            let to = world.replica(*other).id();
            let message = wire::encode_request(&Envelope { to, ..me }, &request(term, me.from)).unwrap();
            // The answer does not matter.
            let _answer: Result<Bytes, _> =
                transport.call(world.hosts[*other].peer, Lane::Control, message, Duration::from_secs(1)).await;
        }
        SimRuntime::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(world.replica(live[0]).status().term, term);
    check_leader_stays(world, &live).await;
}

#[test]
fn a_candidate_with_a_term_far_ahead_is_rejected() {
    run(async {
        let mut world = three_and_a_learner().await;
        let far = |_: u64, me| Vote::new(TERM_AND_INDEX_MAX - 1, me);
        send_to_all(&mut world, 3, |term, me| {
            WireRequest::Vote(VoteMessage { vote: far(term, me), last: long_log(), transfer: true })
        })
        .await;
    });
}

#[test]
fn a_learner_cannot_claim_a_leadership_transfer() {
    run(async {
        let mut world = three_and_a_learner().await;
        let ballot = |term: u64, me| VoteMessage { vote: Vote::new(term + 1, me), last: long_log(), transfer: true };
        send_to_all(&mut world, 3, |term, me| WireRequest::Vote(ballot(term, me))).await;
    });
}

#[test]
fn a_host_cannot_lead_in_the_name_of_another() {
    run(async {
        let mut world = three_and_a_learner().await;
        let (leader, term) = (world.replica(0).status().leader.unwrap(), world.replica(0).status().term);
        let transfer = move |to| wire::TransferMessage { from: Vote::new_committed(term, leader), to, last: None };
        let other = (0..3).map(|number| world.replica(number).id()).find(|id| *id != leader).unwrap();
        send_to_all(&mut world, 3, move |_, _| WireRequest::Transfer(transfer(other))).await;
    });
}
