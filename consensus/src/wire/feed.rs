//! The messages of attached hosts and their feeders. Released types never change; see the rules in [`crate::wire`].

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::identity::{Incarnation, PeerId, RaftId};
use crate::types::{LogEntry, LogId, RaftMember, SnapshotMeta};
use crate::wire::fields::{SnapshotMetaV1, deadline_ms, log_entries, optional_log_id};
use crate::wire::raw;

/// A request of an attached host to a feeder.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FeedRequest {
    /// Asks for the log after a position. → [`FeedAnswer::Fed`]
    Poll(FeedPoll),
    /// Asks for a piece of the snapshot that the feeder has offered. → [`FeedAnswer::Piece`]
    Piece {
        /// The offset of the piece.
        offset: u64,
    },
    /// For the leader. → as for the request of a member
    Relay(LeaderCall),
    /// The same, but it is not passed on: the leader must see the certificate of the host.
    Direct(LeaderCall),
    /// → as for the request of a member
    ReadIndex,
    /// For the feeder itself. → as for the request of a member
    AskMember(#[serde(with = "raw::bytes")] Bytes),
    /// For the hosts of the feeder. → [`FeedAnswer::Gathered`]
    Gather(GatherRequest),
    /// The answer to the [`HostQuestion`] with this number. → [`FeedAnswer::Noted`]
    Answer(u64, #[serde(with = "raw::bytes")] Bytes),
    /// The host no longer follows this feeder. → [`FeedAnswer::Noted`]
    Leave {
        /// Its run ends as planned, so its silence is no failure.
        has_ended: bool,
    },
}

/// A request for the log. It is also the acknowledgement of the last answer, and the heartbeat of the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPoll {
    /// The last entry that the host has, of any kind.
    #[serde(with = "optional_log_id")]
    pub position: Option<LogId>,
    /// Why it asks.
    pub purpose: PollPurpose,
    /// Whether the host would enter the group.
    pub is_candidate: bool,
    /// How long it has been attached.
    pub uptime_ms: u64,
}

/// Why a host asks for the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PollPurpose {
    /// It follows this feeder, which holds the answer until there is news.
    Follow,
    /// It follows this feeder, and needs the answer at once.
    CatchUp,
    /// It is choosing a feeder, and needs no entries.
    Probe,
}

/// A request that only the leader can answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderCall {
    /// Whether the message is a command for the log.
    pub is_proposal: bool,
    /// The message; its format is up to the application.
    #[serde(with = "raw::bytes")]
    pub message: Bytes,
    /// How long the caller waits.
    #[serde(with = "deadline_ms")]
    pub deadline: Duration,
}

/// Questions for attached hosts. A feeder asks those of them that follow it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatherRequest {
    /// The question for each host.
    #[serde(deserialize_with = "raw::deserialize_list")]
    pub questions: Vec<PeerMessage>,
    /// The answers do not depend on the sender, so that equal questions of several senders can be asked as one.
    pub is_shared: bool,
    /// How long to wait for the hosts.
    #[serde(with = "deadline_ms")]
    pub deadline: Duration,
}

/// A message for a peer or from it; its format is up to the application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerMessage(pub PeerId, #[serde(with = "raw::bytes")] pub Bytes);

/// An answer that concerns attached hosts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FeedAnswer {
    /// To [`FeedRequest::Poll`].
    Fed(Box<FeedUpdate>),
    /// To [`FeedRequest::Piece`].
    Piece(#[serde(with = "raw::bytes")] Bytes),
    /// The request was recorded.
    Noted,
    /// To any request: the registry does not have this host, as of a read that a quorum has confirmed.
    Removed,
    /// To any request: a process that started earlier has the same identity.
    Duplicate,
    /// To a [`GatherRequest`].
    Gathered {
        /// The answers that came in time.
        #[serde(deserialize_with = "raw::deserialize_list")]
        answers: Vec<PeerMessage>,
        /// The hosts whose answers did not fit.
        #[serde(deserialize_with = "raw::deserialize_list")]
        omitted: Vec<PeerId>,
    },
    /// To the report of a feeder.
    Instructions(FeederInstructions),
    /// To a host that wants to enter the group: it has no place there, and is to attach itself.
    Attach,
}

/// The answer to a poll.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeedUpdate {
    /// The position in the poll.
    #[serde(with = "optional_log_id")]
    pub before: Option<LogId>,
    /// The log of the feeder after that position.
    pub log: FedLog,
    /// An index and an age in milliseconds: every write that was acknowledged that long ago is at or below the index.
    pub mark: Option<(u64, u64)>,
    /// How long the feeder has held this answer.
    pub held_ms: u64,
    /// How long it holds an answer at most.
    #[serde(with = "deadline_ms")]
    pub hold: Duration,
    /// The leader, as far as the feeder knows.
    pub leader: Option<RaftId>,
    /// The feeder's term.
    pub term: u64,
    /// The host should follow another feeder, if one is as current.
    pub is_crowded: bool,
    /// The leader wants the host in the group.
    pub is_invited: bool,
    /// Questions of other hosts.
    #[serde(deserialize_with = "raw::deserialize_list")]
    pub questions: Vec<HostQuestion>,
}

/// The log of a feeder after the position of a host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FedLog {
    /// Entries that the feeder has applied, from [`encode_block`](crate::wire::encode_block).
    Entries(#[serde(with = "raw::bytes")] Bytes),
    /// No entries now.
    Nothing,
    /// The feeder has applied less than the host.
    Behind,
    /// The log begins later. The feeder offers a snapshot with this content and size.
    Purged(#[serde(with = "SnapshotMetaV1")] SnapshotMeta, u64),
    /// The feeder has another entry at that index.
    Other,
}

/// A question for an attached host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostQuestion {
    /// Identifies the answer.
    pub number: u64,
    /// The sender, as the feeder has authenticated it.
    pub from: RaftMember,
    /// The question; its format is up to the application.
    #[serde(with = "raw::bytes")]
    pub message: Bytes,
}

/// An attached host in the report of its feeder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSighting {
    /// The host.
    pub peer: PeerId,
    /// The number that the host drew when it attached itself.
    pub start: Incarnation,
    /// Time since its last poll.
    pub silent_ms: u64,
    /// How long it had been attached by then.
    pub uptime_ms: u64,
    /// The index in that poll.
    pub applied: u64,
    /// Whether it would enter the group.
    pub is_candidate: bool,
    /// Its run has ended as planned.
    pub has_ended: bool,
}

/// The leader's instructions for all feeders.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeederInstructions {
    /// The number of attached hosts that are up.
    pub hosts: u64,
    /// The number of working feeders besides the leader.
    pub feeders: u64,
    /// Hosts that are to enter the group.
    #[serde(deserialize_with = "raw::deserialize_list")]
    pub invited: Vec<PeerId>,
    /// Copies of running hosts, which are refused.
    #[serde(deserialize_with = "raw::deserialize_list")]
    pub duplicates: Vec<(PeerId, Incarnation)>,
}

/// Entries that are encoded once for all hosts at one position.
#[derive(Serialize, Deserialize)]
pub(super) struct EntryBlock(#[serde(with = "log_entries")] pub(super) Vec<LogEntry>);
