//! The records of the journal as bytes: little endian, lengths first, and a kind byte that never changes its meaning.
//!
//! An entry has the same bytes in a frame and in the index. Their CRC is what the index is checked against.
//! A new kind raises [`crate::log_store::journal::segment::FORMAT`]; existing kinds never change. The tests have golden
//! bytes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::identity::{Incarnation, PeerId};
use crate::limits::{COMMAND_BYTES_MAX, HOST_NAME_BYTES_MAX};
use crate::types::{CommittedLeaderId, LeaderId, LogEntry, LogId, Membership, OpaqueBytes, Payload, RaftMember, Vote};

/// Voter sets in a membership. There is one, or two during a change; the limit leaves some margin.
const VOTER_SETS_MAX: usize = 8;
/// Members in a membership. Above the limit of the group, so that the log can store every decision of the group.
const MEMBERS_MAX: usize = 1024;

/// A record of the journal. An entry is represented by its log id alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LogRecord {
    /// The vote of this member.
    Vote(Vote),
    /// An entry. Its bytes start at the record.
    Append(LogId),
    /// The entries after this one are removed; `None`: all entries.
    Truncate(Option<LogId>),
    /// The entries up to this one are removed.
    Purge(LogId),
    /// The entries up to this one are committed.
    Committed(Option<LogId>),
    /// The state of the log at the start of a segment: the first record of each segment.
    Summary(LogSummary),
}

/// The state of the log without its entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LogSummary {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// The last entry. Equal to `purged` if all entries are purged.
    pub(super) last: Option<LogId>,
}

/// Bytes that are not a valid record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct MalformedRecord(&'static str);

mod kind {
    pub(super) const VOTE: u8 = 1;
    pub(super) const APPEND: u8 = 2;
    pub(super) const TRUNCATE: u8 = 3;
    pub(super) const PURGE: u8 = 4;
    pub(super) const COMMITTED: u8 = 5;
    pub(super) const STANDING: u8 = 6;
}

mod carries {
    pub(super) const NOTHING: u8 = 0;
    pub(super) const COMMAND: u8 = 1;
    pub(super) const MEMBERSHIP: u8 = 2;
}

/// Encodes a record that is not an entry.
pub(super) fn encode_record(record: &LogRecord, into: &mut Vec<u8>) {
    match record {
        LogRecord::Vote(vote) => {
            into.push(kind::VOTE);
            put_vote(vote, into);
        }
        LogRecord::Append(_) => unreachable!("entries are encoded by `encode_entry`"),
        LogRecord::Truncate(last) => {
            into.push(kind::TRUNCATE);
            put_optional(last.as_ref(), put_log_id, into);
        }
        LogRecord::Purge(last) => {
            into.push(kind::PURGE);
            put_log_id(last, into);
        }
        LogRecord::Committed(last) => {
            into.push(kind::COMMITTED);
            put_optional(last.as_ref(), put_log_id, into);
        }
        LogRecord::Summary(summary) => {
            into.push(kind::STANDING);
            put_optional(summary.vote.as_ref(), put_vote, into);
            for log_id in [&summary.committed, &summary.purged, &summary.last] {
                put_optional(log_id.as_ref(), put_log_id, into);
            }
        }
    }
}

/// The length of what [`encode_entry`] writes.
pub(super) fn entry_bytes(entry: &LogEntry) -> usize {
    let payload = match &entry.payload {
        Payload::Blank => 0,
        Payload::Normal(OpaqueBytes(command)) => command.len(),
        Payload::Membership(membership) => membership_bytes(membership).len(),
    };
    ENTRY_HEAD_BYTES + payload
}

/// Kind, log id, payload tag and payload length.
const ENTRY_HEAD_BYTES: usize = 1 + LOG_ID_BYTES + 1 + 4;
const LOG_ID_BYTES: usize = 24;

pub(super) fn encode_entry(entry: &LogEntry, into: &mut Vec<u8>) {
    into.push(kind::APPEND);
    put_log_id(&entry.log_id, into);
    let (tag, payload) = match &entry.payload {
        Payload::Blank => (carries::NOTHING, Bytes::new()),
        Payload::Normal(OpaqueBytes(command)) => (carries::COMMAND, command.clone()),
        Payload::Membership(membership) => (carries::MEMBERSHIP, membership_bytes(membership).into()),
    };
    into.push(tag);
    put_u32(payload.len(), into);
    into.extend_from_slice(&payload);
}

fn put_u32(number: usize, into: &mut Vec<u8>) {
    into.extend(u32::try_from(number).expect("lengths are limited far below 4 GiB").to_le_bytes());
}

fn put_log_id(log_id: &LogId, into: &mut Vec<u8>) {
    for number in [log_id.leader_id.term, log_id.leader_id.node_id, log_id.index] {
        into.extend(number.to_le_bytes());
    }
}

fn put_vote(vote: &Vote, into: &mut Vec<u8>) {
    into.extend(vote.leader_id.term.to_le_bytes());
    into.extend(vote.leader_id.node_id.to_le_bytes());
    into.push(u8::from(vote.committed));
}

fn put_optional<T>(value: Option<&T>, put: impl Fn(&T, &mut Vec<u8>), into: &mut Vec<u8>) {
    into.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put(value, into);
    }
}

fn membership_bytes(membership: &Membership) -> Vec<u8> {
    let mut into = Vec::new();
    put_u32(membership.get_joint_config().len(), &mut into);
    for voters in membership.get_joint_config() {
        put_u32(voters.len(), &mut into);
        voters.iter().for_each(|id| into.extend(id.to_le_bytes()));
    }
    put_u32(membership.nodes().count(), &mut into);
    for (id, member) in membership.nodes() {
        into.extend(id.to_le_bytes());
        into.extend(member.peer.0.to_le_bytes());
        into.extend(member.incarnation.0.to_le_bytes());
        put_u32(member.host.len(), &mut into);
        into.extend(member.host.as_bytes());
    }
    into
}

/// Reads values from the front of a slice.
struct RecordReader<'a>(&'a [u8]);

impl<'a> RecordReader<'a> {
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], MalformedRecord> {
        let (taken, rest) = self.0.split_at_checked(bytes).ok_or(MalformedRecord("the record is incomplete"))?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedRecord> {
        Ok(self.take(N)?.try_into().expect("`take` returns N bytes"))
    }

    fn u64(&mut self) -> Result<u64, MalformedRecord> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn u128(&mut self) -> Result<u128, MalformedRecord> {
        Ok(u128::from_le_bytes(self.array()?))
    }

    fn flag(&mut self) -> Result<bool, MalformedRecord> {
        match self.array()? {
            [0] => Ok(false),
            [1] => Ok(true),
            _ => Err(MalformedRecord("a flag is neither 0 nor 1")),
        }
    }

    fn length(&mut self, most: usize) -> Result<usize, MalformedRecord> {
        let length = u32::from_le_bytes(self.array()?);
        usize::try_from(length)
            .ok()
            .filter(|length| *length <= most)
            .ok_or(MalformedRecord("a length is above its limit"))
    }

    fn log_id(&mut self) -> Result<LogId, MalformedRecord> {
        let leader_id = CommittedLeaderId { term: self.u64()?, node_id: self.u64()? };
        // `u64::MAX` is never used, so that adding one to an index cannot overflow.
        match self.u64()? {
            u64::MAX => Err(MalformedRecord("an index is above its limit")),
            index => Ok(LogId { leader_id, index }),
        }
    }

    fn vote(&mut self) -> Result<Vote, MalformedRecord> {
        let leader_id = LeaderId { term: self.u64()?, node_id: self.u64()? };
        Ok(Vote { leader_id, committed: self.flag()? })
    }

    fn optional<T>(
        &mut self,
        value: impl Fn(&mut Self) -> Result<T, MalformedRecord>,
    ) -> Result<Option<T>, MalformedRecord> {
        if self.flag()? { value(self).map(Some) } else { Ok(None) }
    }

    fn summary(&mut self) -> Result<LogSummary, MalformedRecord> {
        let vote = self.optional(Self::vote)?;
        let committed = self.optional(Self::log_id)?;
        let purged = self.optional(Self::log_id)?;
        Ok(LogSummary { vote, committed, purged, last: self.optional(Self::log_id)? })
    }

    /// Reads the rest of an entry after its kind: log id, payload tag and payload.
    fn entry(&mut self) -> Result<(LogId, u8, &'a [u8]), MalformedRecord> {
        let log_id = self.log_id()?;
        let [tag] = self.array()?;
        let length = self.length(COMMAND_BYTES_MAX)?;
        Ok((log_id, tag, self.take(length)?))
    }

    fn membership(&mut self) -> Result<Membership, MalformedRecord> {
        let mut sets = Vec::new();
        for _ in 0..self.length(VOTER_SETS_MAX)? {
            let voters: Result<BTreeSet<_>, _> = (0..self.length(MEMBERS_MAX)?).map(|_| self.u64()).collect();
            sets.push(voters?);
        }
        let mut members = BTreeMap::new();
        for _ in 0..self.length(MEMBERS_MAX)? {
            let id = self.u64()?;
            let (peer, incarnation) = (PeerId(self.u128()?), Incarnation(self.u128()?));
            let length = self.length(HOST_NAME_BYTES_MAX)?;
            let host = str::from_utf8(self.take(length)?).map_err(|_| MalformedRecord("a host name is not UTF-8"))?;
            members.insert(id, RaftMember { peer, incarnation, host: host.to_owned() });
        }
        if !self.0.is_empty() {
            return Err(MalformedRecord("there are extra bytes after the membership"));
        }
        if sets.is_empty() && members.is_empty() {
            return Ok(Membership::default());
        }
        Membership::new(sets, members).map_err(|_| MalformedRecord("the membership is invalid"))
    }
}

/// Decodes the record at the front, and returns its length as well.
pub(super) fn decode_record(bytes: &[u8]) -> Result<(LogRecord, usize), MalformedRecord> {
    let mut reader = RecordReader(bytes);
    let [kind] = reader.array()?;
    let record = match kind {
        kind::VOTE => LogRecord::Vote(reader.vote()?),
        kind::APPEND => LogRecord::Append(reader.entry()?.0),
        kind::TRUNCATE => LogRecord::Truncate(reader.optional(RecordReader::log_id)?),
        kind::PURGE => LogRecord::Purge(reader.log_id()?),
        kind::COMMITTED => LogRecord::Committed(reader.optional(RecordReader::log_id)?),
        kind::STANDING => LogRecord::Summary(reader.summary()?),
        _ => return Err(MalformedRecord("the kind of record is unknown")),
    };
    Ok((record, bytes.len() - reader.0.len()))
}

/// Decodes an entry that takes up all of these bytes.
pub(super) fn decode_entry(bytes: &Bytes) -> Result<LogEntry, MalformedRecord> {
    let mut reader = RecordReader(bytes);
    if reader.array()? != [kind::APPEND] {
        return Err(MalformedRecord("the record is not an entry"));
    }
    let (log_id, tag, carried) = reader.entry()?;
    if !reader.0.is_empty() {
        return Err(MalformedRecord("there are extra bytes after the entry"));
    }
    let payload = match tag {
        carries::NOTHING if carried.is_empty() => Payload::Blank,
        carries::COMMAND => Payload::Normal(OpaqueBytes(bytes.slice_ref(carried))),
        carries::MEMBERSHIP => Payload::Membership(RecordReader(carried).membership()?),
        _ => return Err(MalformedRecord("the payload of the entry is unknown")),
    };
    Ok(LogEntry { log_id, payload })
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use mgmt_testkit::random::first_seed;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn log_id(term: u64, node_id: u64, index: u64) -> LogId {
        LogId { leader_id: CommittedLeaderId { term, node_id }, index }
    }

    fn entry(payload: Payload) -> LogEntry {
        LogEntry { log_id: log_id(3, 1, 7), payload }
    }

    fn membership() -> Membership {
        let member = |n: u64| RaftMember { peer: PeerId(n.into()), incarnation: Incarnation(9), host: format!("h{n}") };
        Membership::new(vec![[1].into(), [1, 2].into()], BTreeMap::from([1, 2, 3].map(|n| (n, member(n))))).unwrap()
    }

    fn records() -> Vec<LogRecord> {
        let vote = Vote { leader_id: LeaderId { term: 3, node_id: 1 }, committed: true };
        let summary = LogSummary { vote: Some(vote), purged: Some(log_id(1, 1, 2)), ..LogSummary::default() };
        vec![
            LogRecord::Vote(vote),
            LogRecord::Truncate(None),
            LogRecord::Truncate(Some(log_id(1, 2, 3))),
            LogRecord::Purge(log_id(1, 2, 3)),
            LogRecord::Committed(Some(log_id(1, 2, 3))),
            LogRecord::Summary(summary),
        ]
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    }

    /// Never change the bytes below: existing logs must stay readable.
    #[test]
    fn records_keep_their_bytes() {
        let of = |record: &LogRecord| {
            let mut bytes = Vec::new();
            encode_record(record, &mut bytes);
            hex(&bytes)
        };
        let id = "010000000000000002000000000000000300000000000000";
        let seven = "030000000000000001000000000000000700000000000000";
        let golden = [
            "010300000000000000010000000000000001".to_owned(),
            "0300".to_owned(),
            format!("0301{id}"),
            format!("04{id}"),
            format!("0501{id}"),
            "0601030000000000000001000000000000000100010100000000000000010000000000000002000000000000\
             0000"
                .replace(' ', ""),
        ];
        assert_eq!(records().iter().map(of).collect::<Vec<_>>(), golden);
        let of = |payload| {
            let mut bytes = Vec::new();
            encode_entry(&entry(payload), &mut bytes);
            hex(&bytes)
        };
        assert_eq!(of(Payload::Blank), format!("02{seven}0000000000"));
        assert_eq!(of(Payload::Normal(OpaqueBytes("ab".into()))), format!("02{seven}01020000006162"));
        let one = |n| format!("0{n}000000000000000{n}{}09{}02000000683{n}", "0".repeat(30), "0".repeat(30));
        let members = format!("03000000{}{}{}", one(1), one(2), one(3));
        let sets = "020000000100000001000000000000000200000001000000000000000200000000000000";
        assert_eq!(of(Payload::Membership(membership())), format!("02{seven}02b2000000{sets}{members}"));
    }

    #[test]
    fn encoded_records_can_be_decoded() {
        for record in records() {
            let mut bytes = Vec::new();
            encode_record(&record, &mut bytes);
            let length = bytes.len();
            bytes.push(77);
            assert_eq!(decode_record(&bytes), Ok((record, length)));
        }
        let payloads = [Payload::Blank, Payload::Normal(OpaqueBytes("abc".into())), Payload::Membership(membership())];
        for entry in payloads.map(entry) {
            let mut bytes = Vec::new();
            encode_entry(&entry, &mut bytes);
            assert_eq!(bytes.len(), entry_bytes(&entry));
            assert_eq!(decode_record(&bytes), Ok((LogRecord::Append(entry.log_id), bytes.len())));
            assert_eq!(decode_entry(&bytes.into()), Ok(entry));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(first_seed()), ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _record = decode_record(&bytes);
            let _entry = decode_entry(&bytes.into());
        }
    }
}
