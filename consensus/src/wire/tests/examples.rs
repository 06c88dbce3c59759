//! One example of each message, with numbers that are easy to find in the bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::autopilot::MasterProfile;
use crate::identity::{ClusterId, Incarnation, PeerId, RaftId};
use crate::limits::MEMBERS_MAX;
use crate::types::{
    LeaderId, LogEntry, LogId, Membership, OpaqueBytes, Payload, RaftMember, SnapshotMeta, StoredMembership, Vote,
};
use crate::wire::feed::{
    FedLog, FeedAnswer, FeedPoll, FeedRequest, FeedUpdate, FeederInstructions, GatherRequest, HostQuestion,
    HostSighting, LeaderCall, PeerMessage, PollPurpose,
};
use crate::wire::message::{
    AppendMessage, AppendReply, LeaderAddress, MemberStatus, RaftRole, RequestMismatch, TransferMessage, TransferReply,
    VoteMessage, VoteReply, WireAnswer, WireRequest,
};

pub(super) fn id(term: u64, node_id: RaftId, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id }, index }
}

pub(super) fn vote(term: u64, node_id: RaftId) -> Vote {
    Vote { leader_id: LeaderId { term, node_id }, committed: true }
}

fn candidate(term: u64, node_id: RaftId) -> Vote {
    Vote { leader_id: LeaderId { term, node_id }, committed: false }
}

fn member(number: u128) -> RaftMember {
    RaftMember { peer: PeerId(0xf0 + number), incarnation: Incarnation(0xe0 + number), host: format!("host{number}") }
}

/// Three members. Two of them vote in the new set, and two in the old one.
fn membership() -> Membership {
    let members: BTreeMap<RaftId, RaftMember> = [(1, member(1)), (22, member(2)), (33, member(3))].into();
    Membership::new(vec![BTreeSet::from([1, 22]), BTreeSet::from([1, 33])], members).unwrap()
}

pub(super) fn meta() -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: Some(id(5, 1, 1000)),
        last_membership: StoredMembership::new(Some(id(4, 1, 900)), membership()),
    }
}

pub(super) fn largest_meta() -> SnapshotMeta {
    let long = |number: usize| RaftMember { host: "h".repeat(253), ..member(number as u128) };
    let members: BTreeMap<RaftId, RaftMember> =
        (0..MEMBERS_MAX).map(|number| (number as RaftId, long(number))).collect();
    let all: BTreeSet<RaftId> = members.keys().copied().collect();
    let membership = Membership::new(vec![all.clone(), all], members).unwrap();
    SnapshotMeta { last_log_id: None, last_membership: StoredMembership::new(None, membership) }
}

fn append(payload: Option<Payload>) -> WireRequest {
    let entries = payload.into_iter().map(|payload| LogEntry { log_id: id(5, 1, 1001), payload }).collect();
    WireRequest::Append(AppendMessage {
        vote: vote(5, 1),
        prev: Some(id(5, 1, 1000)),
        entries,
        commit: Some(id(5, 1, 999)),
    })
}

pub(super) fn requests() -> BTreeMap<&'static str, WireRequest> {
    let command = Bytes::from_static(b"command");
    BTreeMap::from([
        ("request-append-heartbeat", append(None)),
        ("request-append-blank", append(Some(Payload::Blank))),
        ("request-append-command", append(Some(Payload::Normal(OpaqueBytes(command.clone()))))),
        ("request-append-membership", append(Some(Payload::Membership(membership())))),
        (
            "request-vote",
            WireRequest::Vote(VoteMessage { vote: candidate(6, 22), last: Some(id(5, 1, 1000)), transfer: true }),
        ),
        ("request-pre-vote", WireRequest::PreVote(VoteMessage { vote: candidate(6, 22), last: None, transfer: false })),
        (
            "request-transfer",
            WireRequest::Transfer(TransferMessage { from: vote(5, 1), to: 22, last: Some(id(5, 1, 1000)) }),
        ),
        (
            "request-snapshot-offer",
            WireRequest::SnapshotOffer { vote: vote(5, 1), meta: meta(), transfer: 0x77, bytes: 0x123_4567 },
        ),
        (
            "request-snapshot-chunk",
            WireRequest::SnapshotChunk { transfer: 0x77, offset: 0x1234, piece: Bytes::from_static(b"piece") },
        ),
        ("request-snapshot-end", WireRequest::SnapshotEnd { transfer: 0x77, bytes: 0x123_4567 }),
        ("request-propose", WireRequest::Propose { command, deadline: Duration::from_millis(2500) }),
        ("request-read-index", WireRequest::ReadIndex),
        (
            "request-admit",
            WireRequest::ReserveId {
                peer: PeerId(0xf4),
                incarnation: Incarnation(0xe4),
                host: "host4".to_owned(),
                replaces: Some(33),
            },
        ),
        ("request-standing", WireRequest::Status),
        ("request-hand", WireRequest::AskMember { message: Bytes::from_static(b"for you alone") }),
        ("request-tell", WireRequest::AskLeader { message: Bytes::from_static(b"message") }),
        (
            "request-enter",
            WireRequest::Enter {
                raft_id: 44,
                peer: PeerId(0xf4),
                incarnation: Incarnation(0xe4),
                host: "host4".to_owned(),
            },
        ),
    ])
    .into_iter()
    .chain(feed_requests())
    .collect()
}

fn standing(role: RaftRole, whole: bool) -> WireAnswer {
    let some = |index| whole.then(|| id(5, 1, index));
    WireAnswer::Status(Box::new(MemberStatus {
        raft_id: 22,
        role,
        term: 5,
        leader: whole.then_some(LeaderAddress { raft_id: 1, peer: PeerId(0xf1) }),
        last: some(1001),
        committed: some(1000),
        applied: some(999),
        snapshot: some(900),
        fault: (!whole).then(|| "sync failed".to_owned()),
        profile: MasterProfile {
            eligible: whole.then_some(true),
            prefer: false,
            zone: vec!["west".to_owned(), "rack7".to_owned()],
            draining: !whole,
            disk_low: false,
            lost_data: !whole,
            sync_p99_ms: 12,
            uptime_ms: 86_400_000,
        },
    }))
}

pub(super) fn answers() -> BTreeMap<&'static str, WireAnswer> {
    let leader = LeaderAddress { raft_id: 1, peer: PeerId(0xf1) };
    let last = Some(id(5, 1, 1000));
    let words = |why: &str| why.to_owned();
    BTreeMap::from([
        ("answer-handed", WireAnswer::MemberAnswer { answer: Bytes::from_static(b"on my disk") }),
        ("answer-told", WireAnswer::LeaderAnswer { answer: Bytes::from_static(b"answer") }),
        ("answer-reserved", WireAnswer::IdReserved { cluster: ClusterId(0xc1), raft_id: 44 }),
        ("answer-append-all", WireAnswer::Append(AppendReply::AllStored)),
        ("answer-append-until", WireAnswer::Append(AppendReply::StoredUntil(last))),
        ("answer-append-conflict", WireAnswer::Append(AppendReply::Conflict)),
        ("answer-append-higher-vote", WireAnswer::Append(AppendReply::HigherVote(vote(7, 33)))),
        ("answer-vote", WireAnswer::Vote(VoteReply { vote: candidate(6, 22), granted: true, last })),
        ("answer-pre-vote", WireAnswer::PreVote(VoteReply { vote: vote(5, 1), granted: false, last: None })),
        ("answer-transfer-accepted", WireAnswer::Transfer(TransferReply::Accepted)),
        (
            "answer-transfer-vote-changed",
            WireAnswer::Transfer(TransferReply::VoteChanged { expected: vote(5, 1), actual: vote(6, 33) }),
        ),
        (
            "answer-transfer-log-not-flushed",
            WireAnswer::Transfer(TransferReply::LogNotFlushed { expected: last, actual: None }),
        ),
        ("answer-snapshot-next", WireAnswer::SnapshotNext { offset: 0x1234 }),
        ("answer-snapshot-done", WireAnswer::SnapshotDone { vote: vote(5, 1) }),
        ("answer-snapshot-unknown", WireAnswer::SnapshotUnknown),
        ("answer-proposed", WireAnswer::Proposed { index: 1001, outcome: Bytes::from_static(b"outcome") }),
        ("answer-read-at", WireAnswer::ReadAt { index: 1001 }),
        (
            "answer-admitted",
            WireAnswer::Admitted {
                cluster: ClusterId(0xc1),
                raft_id: 44,
                members: [(1, member(1)), (44, member(4))].into(),
            },
        ),
        ("answer-standing-learner", standing(RaftRole::Learner, true)),
        ("answer-standing-follower", standing(RaftRole::Follower, true)),
        ("answer-standing-candidate", standing(RaftRole::Candidate, true)),
        ("answer-standing-leader", standing(RaftRole::Leader, true)),
        ("answer-standing-stopped", standing(RaftRole::Stopped, false)),
        ("answer-not-leader", WireAnswer::NotLeader { leader: Some(leader) }),
        ("answer-not-leader-nobody", WireAnswer::NotLeader { leader: None }),
        ("answer-unavailable", WireAnswer::Unavailable { why: words("no quorum") }),
        ("answer-unknown", WireAnswer::Unknown { why: words("leadership was lost") }),
        ("answer-refused", WireAnswer::Refused { why: words("too large") }),
        ("answer-mismatch-cluster", WireAnswer::Mismatch(RequestMismatch::Cluster(ClusterId(0xc2)))),
        ("answer-mismatch-not-member", WireAnswer::Mismatch(RequestMismatch::NotMember)),
        ("answer-mismatch-incarnation", WireAnswer::Mismatch(RequestMismatch::Incarnation)),
        ("answer-mismatch-not-me", WireAnswer::Mismatch(RequestMismatch::OtherReceiver(33))),
        ("answer-mismatch-not-running", WireAnswer::Mismatch(RequestMismatch::NotRunning)),
        ("answer-mismatch-unreadable", WireAnswer::Mismatch(RequestMismatch::Unreadable(words("malformed")))),
    ])
    .into_iter()
    .chain(feed_answers())
    .collect()
}

fn feed_requests() -> Vec<(&'static str, WireRequest)> {
    let (message, deadline, peer) = (Bytes::from_static(b"message"), Duration::from_secs(2), PeerId(0xf4));
    let call = LeaderCall { is_proposal: true, message: message.clone(), deadline };
    let gather = GatherRequest { questions: vec![PeerMessage(peer, message.clone())], is_shared: true, deadline };
    let attached = |request| WireRequest::Attached { host: "host4".to_owned(), request };
    let poll = |purpose| {
        attached(FeedRequest::Poll(FeedPoll {
            position: Some(id(5, 1, 1000)),
            purpose,
            is_candidate: true,
            uptime_ms: 7,
        }))
    };
    let sighting = HostSighting {
        peer,
        start: Incarnation(3),
        silent_ms: 6,
        uptime_ms: 7,
        applied: 1000,
        is_candidate: true,
        has_ended: false,
    };
    vec![
        ("request-feed-follow", poll(PollPurpose::Follow)),
        ("request-feed-catch-up", poll(PollPurpose::CatchUp)),
        ("request-feed-probe", poll(PollPurpose::Probe)),
        ("request-feed-piece", attached(FeedRequest::Piece { offset: 9 })),
        ("request-feed-relay", attached(FeedRequest::Relay(call.clone()))),
        ("request-feed-direct", attached(FeedRequest::Direct(call.clone()))),
        ("request-feed-read-index", attached(FeedRequest::ReadIndex)),
        ("request-feed-ask-member", attached(FeedRequest::AskMember(message.clone()))),
        ("request-feed-gather", attached(FeedRequest::Gather(gather.clone()))),
        ("request-feed-answer", attached(FeedRequest::Answer(8, message))),
        ("request-feed-leave", attached(FeedRequest::Leave { has_ended: true })),
        ("request-relayed", WireRequest::Relayed { peer, host: "host4".to_owned(), call }),
        ("request-gather", WireRequest::Gather(gather)),
        ("request-feeder-report", WireRequest::FeederReport(vec![sighting])),
    ]
}

fn feed_answers() -> impl Iterator<Item = (&'static str, WireAnswer)> {
    let (message, peer) = (Bytes::from_static(b"message"), PeerId(0xf4));
    let question = HostQuestion { number: 8, from: member(1), message: message.clone() };
    let fed = |log| {
        FeedAnswer::Fed(Box::new(FeedUpdate {
            before: Some(id(5, 1, 1000)),
            log,
            mark: Some((999, 6)),
            held_ms: 7,
            hold: Duration::from_secs(1),
            leader: Some(1),
            term: 5,
            is_crowded: true,
            is_invited: false,
            questions: vec![question.clone()],
        }))
    };
    let block = crate::wire::encode_block(vec![LogEntry { log_id: id(5, 1, 1001), payload: Payload::Blank }]).unwrap();
    let instructions =
        FeederInstructions { hosts: 300, feeders: 4, invited: vec![peer], duplicates: vec![(peer, Incarnation(3))] };
    let answers = [
        ("answer-feed-entries", fed(FedLog::Entries(block))),
        ("answer-feed-nothing", fed(FedLog::Nothing)),
        ("answer-feed-behind", fed(FedLog::Behind)),
        ("answer-feed-purged", fed(FedLog::Purged(meta(), 9))),
        ("answer-feed-other", fed(FedLog::Other)),
        ("answer-feed-piece", FeedAnswer::Piece(message.clone())),
        ("answer-feed-noted", FeedAnswer::Noted),
        ("answer-feed-removed", FeedAnswer::Removed),
        ("answer-feed-duplicate", FeedAnswer::Duplicate),
        (
            "answer-feed-gathered",
            FeedAnswer::Gathered { answers: vec![PeerMessage(peer, message)], omitted: vec![PeerId(0xf5)] },
        ),
        ("answer-feed-orders", FeedAnswer::Instructions(instructions)),
        ("answer-feed-attach", FeedAnswer::Attach),
    ];
    answers.into_iter().map(|(name, answer)| (name, WireAnswer::Feed(answer)))
}
