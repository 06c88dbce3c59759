//! The limits of messages. They are checked before sending and after receiving.

use crate::limits::{
    APPEND_ENTRIES_MAX, COMMAND_BYTES_MAX, CONFIGS_MAX, FEEDER_HOSTS_MAX, GATHER_HOSTS_MAX, HOST_NAME_BYTES_MAX,
    HOST_QUESTIONS_MAX, MEMBERS_MAX, QUESTION_BYTES_MAX, REASON_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX,
    TERM_AND_INDEX_MAX, ZONE_BYTES_MAX, ZONE_DEPTH_MAX,
};
use crate::types::{LogEntry, LogId, Membership, Payload, RaftMember, SnapshotMeta, StoredMembership, Vote};
use crate::wire::envelope::{WireError, check_limit};
use crate::wire::feed::{FedLog, FeedAnswer, FeedRequest, FeedUpdate, GatherRequest};
use crate::wire::message::{
    AppendMessage, AppendReply, MemberStatus, RequestMismatch, TransferReply, WireAnswer, WireRequest,
};

impl WireRequest {
    /// Checks all limits of a request.
    pub(super) fn check(&self) -> Result<(), WireError> {
        match self {
            Self::Append(AppendMessage { vote, prev, entries, commit }) => {
                check_vote(vote)?;
                check_ids([prev, commit])?;
                check_entries(entries)
            }
            Self::Vote(ballot) | Self::PreVote(ballot) => {
                check_vote(&ballot.vote)?;
                check_ids([&ballot.last])
            }
            Self::Transfer(transfer) => {
                check_vote(&transfer.from)?;
                check_ids([&transfer.last])
            }
            Self::SnapshotOffer { vote, meta, .. } => {
                check_vote(vote)?;
                check_meta(meta)
            }
            Self::SnapshotChunk { piece, .. } => {
                check_limit("bytes in a piece of a snapshot", piece.len(), SNAPSHOT_CHUNK_BYTES_MAX)
            }
            Self::Propose { command, .. } => check_limit("bytes in a command", command.len(), COMMAND_BYTES_MAX),
            Self::AskLeader { message } | Self::AskMember { message } => check_message(message),
            Self::ReserveId { host, .. } | Self::Enter { host, .. } => check_host(host),
            Self::Attached { host, request } => check_host(host).and(request.check()),
            Self::Relayed { host, call, .. } => check_host(host).and(check_message(&call.message)),
            Self::Gather(gather) => gather.check(),
            Self::FeederReport(hosts) => check_limit("hosts in a report", hosts.len(), FEEDER_HOSTS_MAX),
            Self::SnapshotEnd { .. } | Self::ReadIndex | Self::Status => Ok(()),
        }
    }
}

impl WireAnswer {
    /// Checks all limits of an answer.
    pub(super) fn check(&self) -> Result<(), WireError> {
        match self {
            Self::Proposed { outcome, .. } => check_limit("bytes in an outcome", outcome.len(), COMMAND_BYTES_MAX),
            Self::LeaderAnswer { answer } | Self::MemberAnswer { answer } => {
                check_limit("bytes in an answer", answer.len(), COMMAND_BYTES_MAX)
            }
            Self::Admitted { members, .. } => check_members(members.values()),
            Self::Status(standing) => standing.check(),
            Self::Unavailable { why }
            | Self::Unknown { why }
            | Self::Refused { why }
            | Self::Mismatch(RequestMismatch::Unreadable(why)) => check_reason(why),
            Self::Append(appended) => match appended {
                AppendReply::AllStored | AppendReply::Conflict => Ok(()),
                AppendReply::StoredUntil(last) => check_ids([last]),
                AppendReply::HigherVote(vote) => check_vote(vote),
            },
            Self::Vote(cast) | Self::PreVote(cast) => {
                check_vote(&cast.vote)?;
                check_ids([&cast.last])
            }
            Self::Transfer(transferred) => match transferred {
                TransferReply::Accepted => Ok(()),
                TransferReply::VoteChanged { expected, actual } => check_vote(expected).and(check_vote(actual)),
                TransferReply::LogNotFlushed { expected, actual } => check_ids([expected, actual]),
            },
            Self::Feed(FeedAnswer::Fed(update)) => update.check(),
            Self::SnapshotDone { vote } => check_vote(vote),
            Self::ReadAt { index } => check_number("log index", *index),
            Self::SnapshotNext { .. }
            | Self::SnapshotUnknown
            | Self::NotLeader { .. }
            | Self::IdReserved { .. }
            | Self::Feed(_)
            | Self::Mismatch(_) => Ok(()),
        }
    }
}

impl FeedRequest {
    fn check(&self) -> Result<(), WireError> {
        match self {
            Self::Poll(poll) => check_ids([&poll.position]),
            Self::Relay(call) | Self::Direct(call) => check_message(&call.message),
            Self::AskMember(message) | Self::Answer(_, message) => check_message(message),
            Self::Gather(gather) => gather.check(),
            Self::Piece { .. } | Self::ReadIndex | Self::Leave { .. } => Ok(()),
        }
    }
}

impl GatherRequest {
    fn check(&self) -> Result<(), WireError> {
        check_limit("hosts to ask", self.questions.len(), GATHER_HOSTS_MAX)?;
        self.questions
            .iter()
            .try_for_each(|question| check_limit("bytes in a question", question.1.len(), QUESTION_BYTES_MAX))
    }
}

impl FeedUpdate {
    fn check(&self) -> Result<(), WireError> {
        if let FedLog::Purged(meta, _) = &self.log {
            check_meta(meta)?;
        }
        check_limit("questions", self.questions.len(), HOST_QUESTIONS_MAX)?;
        check_members(self.questions.iter().map(|question| &question.from))
    }
}

fn check_message(message: &[u8]) -> Result<(), WireError> {
    check_limit("bytes in a message", message.len(), COMMAND_BYTES_MAX)
}

pub(super) fn check_entries(entries: &[LogEntry]) -> Result<(), WireError> {
    check_limit("entries in a message", entries.len(), APPEND_ENTRIES_MAX as usize)?;
    entries.iter().try_for_each(check_entry)
}

impl MemberStatus {
    fn check(&self) -> Result<(), WireError> {
        self.fault.iter().try_for_each(|why| check_reason(why))?;
        check_number("term", self.term)?;
        check_ids([&self.last, &self.committed, &self.applied, &self.snapshot])?;
        check_limit("parts of a zone", self.profile.zone.len(), ZONE_DEPTH_MAX)?;
        self.profile.zone.iter().try_for_each(|part| check_limit("bytes in a zone", part.len(), ZONE_BYTES_MAX))
    }
}

/// Checks a term or an index. The receiver adds to these numbers, so they must stay far below the maximum.
fn check_number(what: &'static str, is: u64) -> Result<(), WireError> {
    if is > TERM_AND_INDEX_MAX { Err(WireError::NumberTooHigh { what, is }) } else { Ok(()) }
}

fn check_vote(vote: &Vote) -> Result<(), WireError> {
    check_number("term", vote.leader_id.term)
}

fn check_id(id: &LogId) -> Result<(), WireError> {
    check_number("term", id.leader_id.term)?;
    check_number("log index", id.index)
}

fn check_ids<'a>(ids: impl IntoIterator<Item = &'a Option<LogId>>) -> Result<(), WireError> {
    ids.into_iter().flatten().try_for_each(check_id)
}

fn check_entry(entry: &LogEntry) -> Result<(), WireError> {
    check_id(&entry.log_id)?;
    match &entry.payload {
        Payload::Blank => Ok(()),
        Payload::Normal(command) => check_limit("bytes in a command", command.0.len(), COMMAND_BYTES_MAX),
        Payload::Membership(membership) => check_membership(membership),
    }
}

pub(super) fn check_meta(meta: &SnapshotMeta) -> Result<(), WireError> {
    check_ids([&meta.last_log_id])?;
    check_stored(&meta.last_membership)
}

pub(super) fn check_stored(membership: &StoredMembership) -> Result<(), WireError> {
    check_ids([membership.log_id()])?;
    check_membership(membership.membership())
}

fn check_membership(membership: &Membership) -> Result<(), WireError> {
    check_limit("sets of voters", membership.get_joint_config().len(), CONFIGS_MAX)?;
    check_members(membership.nodes().map(|(_, member)| member))
}

fn check_members<'a>(members: impl Iterator<Item = &'a RaftMember>) -> Result<(), WireError> {
    let mut count = 0;
    for member in members {
        count += 1;
        check_host(&member.host)?;
    }
    check_limit("members", count, MEMBERS_MAX)
}

fn check_host(host: &str) -> Result<(), WireError> {
    check_limit("bytes in a host's name", host.len(), HOST_NAME_BYTES_MAX)
}

fn check_reason(why: &str) -> Result<(), WireError> {
    check_limit("bytes in an explanation", why.len(), REASON_BYTES_MAX)
}
