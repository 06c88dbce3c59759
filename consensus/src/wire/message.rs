//! The messages between members, as they are encoded: serde writes the variants and fields in this order. Released
//! types never change; see the rules in [`crate::wire`].

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::autopilot::MasterProfile;
use crate::identity::{ClusterId, Incarnation, PeerId, RaftId};
use crate::limits::REASON_BYTES_MAX;
use crate::types::{LogEntry, LogId, RaftMember, SnapshotMeta, Vote};
use crate::wire::feed::{FeedAnswer, FeedRequest, GatherRequest, HostSighting, LeaderCall};
use crate::wire::fields::{MasterProfileV1, SnapshotMetaV1, VoteV1, deadline_ms, log_entries, optional_log_id};
use crate::wire::raw;

/// A request. Each variant names its answers; every request can also be answered with [`WireAnswer::Mismatch`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum WireRequest {
    /// Appends log entries; without entries a heartbeat. → [`WireAnswer::Append`]
    Append(AppendMessage),
    /// A candidate asks for a vote. → [`WireAnswer::Vote`]
    Vote(VoteMessage),
    /// Asks whether the candidate would get a vote. Nothing is stored. → [`WireAnswer::PreVote`]
    PreVote(VoteMessage),
    /// Asks the receiver to become the leader. → [`WireAnswer::Transfer`]
    Transfer(TransferMessage),
    /// Offers a snapshot. → [`WireAnswer::SnapshotNext`], [`WireAnswer::SnapshotDone`]
    SnapshotOffer {
        /// The leader's vote, which counts for the whole transfer.
        #[serde(with = "VoteV1")]
        vote: Vote,
        /// What the snapshot covers.
        #[serde(with = "SnapshotMetaV1")]
        meta: SnapshotMeta,
        /// The number of this transfer, unique for the sender.
        transfer: u64,
        /// The size of the snapshot.
        bytes: u64,
    },
    /// A piece of the snapshot, at most [`SNAPSHOT_CHUNK_BYTES_MAX`](crate::limits::SNAPSHOT_CHUNK_BYTES_MAX). → as for
    /// the offer, or [`WireAnswer::SnapshotUnknown`]
    SnapshotChunk {
        /// The number of the transfer.
        transfer: u64,
        /// The offset of the piece in the snapshot.
        offset: u64,
        #[serde(with = "raw::bytes")]
        piece: Bytes,
    },
    /// The whole snapshot was sent and is to be installed. → [`WireAnswer::SnapshotDone`], or
    /// [`WireAnswer::SnapshotUnknown`]
    SnapshotEnd {
        /// The number of the transfer.
        transfer: u64,
        /// The size of the snapshot.
        bytes: u64,
    },
    /// To the leader: writes a command into the log. → [`WireAnswer::Proposed`], or one of the four refusals
    Propose {
        /// The command, in the form that a member sends.
        #[serde(with = "raw::bytes")]
        command: Bytes,
        /// How long the caller waits: whole milliseconds, at most [`DEADLINE_MAX`](crate::limits::DEADLINE_MAX).
        #[serde(with = "deadline_ms")]
        deadline: Duration,
    },
    /// To the leader: asks for the log index that a replica must have applied to include everything committed so far. →
    /// [`WireAnswer::ReadAt`], or one of the four refusals
    ReadIndex,
    /// To the leader: reserves an id for a host that wants to join. → [`WireAnswer::IdReserved`], or one of the four
    /// refusals
    ReserveId {
        /// The peer id of the host.
        peer: PeerId,
        /// The incarnation that the new id will belong to.
        incarnation: Incarnation,
        /// The host name.
        host: String,
        /// The former id of this host, if it had one.
        replaces: Option<RaftId>,
    },
    /// Asks for the status of the receiver. → [`WireAnswer::Status`]
    Status,
    /// To the leader: the host has stored its reserved id, and wants to become a learner. → [`WireAnswer::Admitted`],
    /// or one of the four refusals; [`WireAnswer::Unavailable`] also if the reservation is void
    Enter {
        /// The reserved id.
        raft_id: RaftId,
        /// As in [`WireRequest::ReserveId`].
        peer: PeerId,
        /// As in [`WireRequest::ReserveId`].
        incarnation: Incarnation,
        /// As in [`WireRequest::ReserveId`].
        host: String,
    },
    /// To the leader: a request that does not enter the log. → [`WireAnswer::LeaderAnswer`], or one of the four
    /// refusals
    AskLeader {
        /// The request; its format is up to the application.
        #[serde(with = "raw::bytes")]
        message: Bytes,
    },
    /// To any member: a request to this member itself. → [`WireAnswer::MemberAnswer`], or [`WireAnswer::Unavailable`]
    AskMember {
        /// The request; its format is up to the application.
        #[serde(with = "raw::bytes")]
        message: Bytes,
    },
    /// From an attached host to a feeder. The incarnation in the envelope is drawn at each start.
    Attached {
        /// The host name.
        host: String,
        /// The request, which names its answers.
        request: FeedRequest,
    },
    /// From a feeder to the leader, for an attached host. → as for [`WireRequest::Propose`] or
    /// [`WireRequest::AskLeader`]
    Relayed {
        /// The peer id of the host.
        peer: PeerId,
        /// The host name.
        host: String,
        /// Its request.
        call: LeaderCall,
    },
    /// From a member to a feeder. → [`FeedAnswer::Gathered`]
    Gather(GatherRequest),
    /// From a feeder to the leader: its hosts. → [`FeedAnswer::Instructions`]
    FeederReport(#[serde(deserialize_with = "raw::deserialize_list")] Vec<HostSighting>),
}

/// An answer. [`WireAnswer::NotLeader`], [`WireAnswer::Unavailable`], [`WireAnswer::Unknown`] and
/// [`WireAnswer::Refused`] are the four refusals.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum WireAnswer {
    /// To [`WireRequest::Append`].
    Append(AppendReply),
    /// To [`WireRequest::Vote`].
    Vote(VoteReply),
    /// To [`WireRequest::PreVote`].
    PreVote(VoteReply),
    /// To [`WireRequest::Transfer`].
    Transfer(TransferReply),
    /// The snapshot transfer continues at this offset.
    SnapshotNext {
        /// How many bytes the receiver has.
        offset: u64,
    },
    /// The snapshot is installed, or was refused because the receiver has a higher vote.
    SnapshotDone {
        /// The receiver's current vote.
        #[serde(with = "VoteV1")]
        vote: Vote,
    },
    /// The receiver does not know this transfer (any more). The snapshot must be offered again.
    SnapshotUnknown,
    /// The command is committed and applied.
    Proposed {
        /// Its log index.
        index: u64,
        /// The answer of the state machine.
        #[serde(with = "raw::bytes")]
        outcome: Bytes,
    },
    /// A replica that has applied the log up to here includes everything committed so far.
    ReadAt {
        /// The log index.
        index: u64,
    },
    /// The host is a member now.
    Admitted {
        cluster: ClusterId,
        /// The host's id.
        raft_id: RaftId,
        /// All members.
        members: BTreeMap<RaftId, RaftMember>,
    },
    /// The status of the receiver.
    Status(Box<MemberStatus>),
    /// Refusal: the receiver is not the leader. Nothing was done; ask the leader.
    NotLeader {
        /// The leader, if it is known.
        leader: Option<LeaderAddress>,
    },
    /// Refusal: not possible now (no quorum, stopping, too busy). Nothing was done; a retry may succeed.
    Unavailable {
        /// The reason.
        why: String,
    },
    /// The result is unknown: the deadline passed or the leadership was lost meanwhile. It may have been done or not.
    Unknown {
        /// The reason.
        why: String,
    },
    /// Refusal: a rule forbids it. Nothing was done, and a retry will not help.
    Refused {
        /// The reason.
        why: String,
    },
    /// The request was not handled: its envelope is wrong, or it cannot be decoded.
    Mismatch(RequestMismatch),
    /// The id is reserved for a short time. The host must store it before it enters, and is not a member yet.
    IdReserved { cluster: ClusterId, raft_id: RaftId },
    /// The leader's answer to [`WireRequest::AskLeader`].
    LeaderAnswer {
        /// The answer; its format is up to the application.
        #[serde(with = "raw::bytes")]
        answer: Bytes,
    },
    /// The member's answer to [`WireRequest::AskMember`].
    MemberAnswer {
        /// The answer; its format is up to the application.
        #[serde(with = "raw::bytes")]
        answer: Bytes,
    },
    /// About attached hosts.
    Feed(FeedAnswer),
}

/// openraft's append-entries request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AppendMessage {
    /// The leader's vote.
    #[serde(with = "VoteV1")]
    pub vote: Vote,
    /// The log id of the entry before the first one.
    #[serde(with = "optional_log_id")]
    pub prev: Option<LogId>,
    /// The entries; none in a heartbeat.
    #[serde(with = "log_entries")]
    pub entries: Vec<LogEntry>,
    /// The last entry that the leader knows to be committed.
    #[serde(with = "optional_log_id")]
    pub commit: Option<LogId>,
}

/// openraft's append-entries response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendReply {
    /// The receiver has all entries.
    AllStored,
    /// The receiver has the entries up to this one.
    StoredUntil(#[serde(with = "optional_log_id")] Option<LogId>),
    /// The receiver has a different entry, or none, before the first one.
    Conflict,
    /// The receiver has a higher vote.
    HigherVote(#[serde(with = "VoteV1")] Vote),
}

/// openraft's vote request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteMessage {
    /// The candidate's vote.
    #[serde(with = "VoteV1")]
    pub vote: Vote,
    /// The last log id of the candidate.
    #[serde(with = "optional_log_id")]
    pub last: Option<LogId>,
    /// Whether the leader has asked for this election. Then members may vote although they have heard from the leader
    /// recently.
    pub transfer: bool,
}

/// openraft's vote response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteReply {
    /// The voter's current vote.
    #[serde(with = "VoteV1")]
    pub vote: Vote,
    /// Whether the candidate got the vote.
    pub granted: bool,
    /// The last log id of the voter.
    #[serde(with = "optional_log_id")]
    pub last: Option<LogId>,
}

/// openraft's request to take leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferMessage {
    /// The vote of the current leader.
    #[serde(with = "VoteV1")]
    pub from: Vote,
    /// The member that is to become the leader.
    pub to: RaftId,
    /// The last log id of the leader, which the receiver must have.
    #[serde(with = "optional_log_id")]
    pub last: Option<LogId>,
}

/// openraft's response to a leadership transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferReply {
    /// The receiver starts an election.
    Accepted,
    /// The receiver knows another leader.
    VoteChanged {
        /// The vote in the request.
        #[serde(with = "VoteV1")]
        expected: Vote,
        /// The vote of the receiver.
        #[serde(with = "VoteV1")]
        actual: Vote,
    },
    /// The receiver does not have the end of the leader's log on disk yet.
    LogNotFlushed {
        /// The last log id in the request.
        #[serde(with = "optional_log_id")]
        expected: Option<LogId>,
        /// The last log id on disk.
        #[serde(with = "optional_log_id")]
        actual: Option<LogId>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderAddress {
    pub raft_id: RaftId,
    /// Its peer id, for the transport.
    pub peer: PeerId,
}

/// The status of a member, as it reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    pub raft_id: RaftId,
    /// Its role in the group.
    pub role: RaftRole,
    /// Its current term.
    pub term: u64,
    /// The leader, as far as it knows.
    pub leader: Option<LeaderAddress>,
    /// The last log id.
    #[serde(with = "optional_log_id")]
    pub last: Option<LogId>,
    /// The last committed log id, as far as it knows.
    #[serde(with = "optional_log_id")]
    pub committed: Option<LogId>,
    /// The last applied log id.
    #[serde(with = "optional_log_id")]
    pub applied: Option<LogId>,
    /// The last log id that its newest snapshot covers.
    #[serde(with = "optional_log_id")]
    pub snapshot: Option<LogId>,
    /// Why its replica has stopped because of a fault, if it has.
    pub fault: Option<String>,
    /// What matters for choosing masters, as far as it knows.
    #[serde(with = "MasterProfileV1")]
    pub profile: MasterProfile,
}

/// The role of a member in the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftRole {
    /// It receives the log, and does not vote.
    Learner,
    /// It votes, and follows a leader.
    Follower,
    /// It has started an election.
    Candidate,
    Leader,
    /// Its replica has stopped.
    Stopped,
}

/// Why a request was not handled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestMismatch {
    /// The receiver belongs to this cluster, not to that of the sender.
    Cluster(ClusterId),
    /// The sender is not a member, or not any more.
    NotMember,
    /// The sender's id belongs to another incarnation. The sender must join again to get a new id.
    Incarnation,
    /// The receiver has this id, not the one in the envelope.
    OtherReceiver(RaftId),
    /// The receiver is not a member, or not any more.
    NotRunning,
    /// The receiver cannot decode the request.
    Unreadable(String),
}

impl WireAnswer {
    /// [`WireAnswer::Unavailable`], with a reason that is shortened to the allowed length.
    pub fn unavailable(why: impl Into<String>) -> Self {
        Self::Unavailable { why: shorten_reason(why.into()) }
    }

    /// [`WireAnswer::Unknown`], with a reason that is shortened to the allowed length.
    pub fn unknown(why: impl Into<String>) -> Self {
        Self::Unknown { why: shorten_reason(why.into()) }
    }

    /// [`WireAnswer::Refused`], with a reason that is shortened to the allowed length.
    pub fn refused(why: impl Into<String>) -> Self {
        Self::Refused { why: shorten_reason(why.into()) }
    }
}

fn shorten_reason(mut why: String) -> String {
    why.truncate(why.floor_char_boundary(REASON_BYTES_MAX));
    why
}
