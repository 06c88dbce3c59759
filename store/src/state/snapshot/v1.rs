//! Snapshots as they are stored and sent, version 1. Never edited, as in `v1`.
//!
//! A snapshot is a sequence of sections, each in a frame. The first one has the revision, and the last one a hash of
//! everything. The tables are between them, in this order, and each in the order of its keys. Only their size decides
//! where they are cut into sections, so replicas with equal states create equal bytes.
//!
//! A later version may add a section. This version does not know it, and rejects the snapshot.

use mgmt_consensus::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};

use crate::command::codec::{
    BorrowedBytes, BoundedList, DecodeError, MALFORMED, StoreFrameKind, decode_bare, encode_frame, frame_len,
    open_frame,
};
use crate::command::entry_v1::{EntryV1, key_to_v1, to_key};
use crate::command::outcome_v1::OutcomeV1;
use crate::command::record_v1::to_host;
use crate::model::event::ValueBytes;
use crate::model::key::Key;
use crate::model::limits::{LEVEL_RANGES, LEVEL_SCALE, SECTION_BYTES, SECTION_BYTES_MAX, SECTION_ITEMS_MAX};
use crate::model::outcome::CommandEffect;
use crate::model::revision::Revision;
use crate::state::deletions::Deletions;
use crate::state::keyspace::tables::Tables;
use crate::state::keyspace::{Keyspace, LeaseRecord, RateBucket, Session, StagedExports};

const VERSION: u8 = 1;
/// The version of the first section from [`LEVEL_RANGES`] on. An older program then rejects the snapshot as too new; it
/// would take the answers that sessions keep for damage.
const RANGES_VERSION: u8 = 2;
/// The same from [`LEVEL_SCALE`] on, for binary keys and large sections.
const SCALE_VERSION: u8 = 3;
/// Number of variants of [`SectionV1`].
const SECTIONS: u32 = 11;
/// The number of the section that comes last.
const FOOT: u32 = 7;

type Items<T> = BoundedList<T, SECTION_ITEMS_MAX>;

#[derive(Serialize, Deserialize)]
enum SectionV1<'a> {
    Head {
        revision: u64,
        now_ms: u64,
        swept_ms: u64,
    },
    #[serde(borrow)]
    Keys(Items<EntryV1<'a>>),
    Leases(Items<LeaseV1<'a>>),
    Sessions(Items<SessionV1<'a>>),
    Staged(Items<StagedV1<'a>>),
    Changes(Items<ChangeV1<'a>>),
    Rates(Items<RateV1<'a>>),
    Foot {
        digest: u64,
    },
    /// Keys, and the hosts to whose shares they count. Since feature level 2.
    Writers(Items<(BorrowedBytes<'a>, &'a str)>),
    /// The leases that are shared. Since feature level 5.
    SharedLeases(Items<u64>),
    /// The revision after which deletions are recorded, and their ranges. Since feature level 6.
    Deletions(u64, Items<(BorrowedBytes<'a>, BorrowedBytes<'a>, u64)>),
}

#[derive(Serialize, Deserialize)]
struct LeaseV1<'a> {
    lease: u64,
    host: &'a str,
    ttl_s: u32,
}

#[derive(Serialize, Deserialize)]
struct SessionV1<'a> {
    session: u64,
    host: &'a str,
    used_ms: u64,
    last: Option<(u64, OutcomeV1<'a>)>,
}

#[derive(Serialize, Deserialize)]
struct StagedV1<'a> {
    host: &'a str,
    generation: u64,
    at_ms: u64,
}

/// A staged change. Its key tells which host it belongs to.
#[derive(Serialize, Deserialize)]
struct ChangeV1<'a> {
    #[serde(borrow)]
    key: BorrowedBytes<'a>,
    value: Option<BorrowedBytes<'a>>,
}

#[derive(Serialize, Deserialize)]
struct RateV1<'a> {
    host: &'a str,
    level: u64,
    at_ms: u64,
}

/// Creates the sections of a state, one after the other.
#[derive(Debug)]
pub(crate) struct SectionWriter {
    tables: Tables,
    digest: u64,
    cursor: SectionCursor,
}

/// The next section, and the key or position after which it continues.
#[derive(Debug)]
enum SectionCursor {
    Head,
    Keys(Option<Key>),
    Leases(u64),
    Sessions(u64),
    Staged(usize),
    Changes(Option<Key>),
    Rates(usize),
    Writers(Option<Key>),
    SharedLeases(u64),
    Deletions(usize),
    Foot,
    End,
}

/// Takes items until there are enough bytes. The flag is true if it stopped before the end.
fn take_items<'a, T, I>(items: I, mut convert: impl FnMut(I::Item) -> (usize, T)) -> (Items<T>, bool)
where
    I: Iterator + 'a,
{
    let (mut converted, mut bytes) = (Vec::new(), 0);
    for item in items {
        if bytes >= SECTION_BYTES || converted.len() == SECTION_ITEMS_MAX {
            return (BoundedList(converted), true);
        }
        let (length, item) = convert(item);
        bytes += length;
        converted.push(item);
    }
    (BoundedList(converted), false)
}

impl SectionWriter {
    pub(crate) fn new(keyspace: &Keyspace) -> Self {
        Self { tables: keyspace.tables().clone(), digest: keyspace.digest(), cursor: SectionCursor::Head }
    }

    /// The next section; `None` after the last.
    pub(crate) fn next(&mut self) -> Option<Vec<u8>> {
        loop {
            let (section, cursor) = match &self.cursor {
                SectionCursor::Head => {
                    let Tables { revision, now_ms, swept_ms, .. } = self.tables;
                    let version = match self.tables.feature_level() {
                        LEVEL_SCALE.. => SCALE_VERSION,
                        LEVEL_RANGES => RANGES_VERSION,
                        _ => VERSION,
                    };
                    let head = SectionV1::Head { revision: revision.0, now_ms, swept_ms };
                    (Some(encode_frame(StoreFrameKind::Section, version, &head)), SectionCursor::Keys(None))
                }
                SectionCursor::Keys(after) => self.keys(after.as_ref()),
                SectionCursor::Leases(after) => self.leases(*after),
                // The deliberate defect: a replica that starts from the snapshot does not know which commands are
                // repeated.
                SectionCursor::Sessions(_) if mutant::is(Mutant::SnapshotMissesSpace) => {
                    (None, SectionCursor::Staged(0))
                }
                SectionCursor::Sessions(after) => self.sessions(*after),
                SectionCursor::Staged(skip) => self.staged(*skip),
                SectionCursor::Changes(after) => self.changes(after.as_ref()),
                SectionCursor::Rates(skip) => self.rates(*skip),
                SectionCursor::Writers(after) => self.writers(after.as_ref()),
                SectionCursor::SharedLeases(first) => self.shared_leases(*first),
                SectionCursor::Deletions(skip) => self.deletions(*skip),
                SectionCursor::Foot => {
                    (Some(seal_section(&SectionV1::Foot { digest: self.digest })), SectionCursor::End)
                }
                SectionCursor::End => return None,
            };
            self.cursor = cursor;
            if section.is_some() {
                return section;
            }
        }
    }

    fn keys(&self, after: Option<&Key>) -> (Option<Vec<u8>>, SectionCursor) {
        let keys =
            self.tables.keys.iter_from(after.map_or(&[][..], Key::as_bytes)).skip_while(|(key, _)| Some(*key) == after);
        let mut last = None;
        let (items, has_more) = take_items(keys, |(key, entry)| {
            last = Some(key.clone());
            (key.as_bytes().len() + entry.value.len() + 48, EntryV1::of(key, entry))
        });
        (
            encode_section(items, SectionV1::Keys),
            if has_more { SectionCursor::Keys(last) } else { SectionCursor::Leases(0) },
        )
    }

    fn leases(&self, first: u64) -> (Option<Vec<u8>>, SectionCursor) {
        let mut next = 0;
        let (items, has_more) =
            take_items(self.tables.leases.iter_from(&first), |(lease, LeaseRecord { host, ttl_s, .. })| {
                next = lease + 1;
                (host.as_str().len() + 20, LeaseV1 { lease: *lease, host: host.as_str(), ttl_s: *ttl_s })
            });
        (
            encode_section(items, SectionV1::Leases),
            if has_more { SectionCursor::Leases(next) } else { SectionCursor::Sessions(0) },
        )
    }

    fn sessions(&self, first: u64) -> (Option<Vec<u8>>, SectionCursor) {
        let mut next = 0;
        let (items, has_more) =
            take_items(self.tables.sessions.iter_from(&first), |(session, Session { host, used_ms, last })| {
                next = session + 1;
                let answer_bytes = match last {
                    Some((_, outcome)) if matches!(outcome.result, Ok(CommandEffect::RangeTxn(_))) => {
                        outcome.encode().len()
                    }
                    _ => 0,
                };
                let last = last.as_ref().map(|(sequence, outcome)| (*sequence, OutcomeV1::of(outcome)));
                (
                    host.as_str().len() + 64 + answer_bytes,
                    SessionV1 { session: *session, host: host.as_str(), used_ms: *used_ms, last },
                )
            });
        (
            encode_section(items, SectionV1::Sessions),
            if has_more { SectionCursor::Sessions(next) } else { SectionCursor::Staged(0) },
        )
    }

    fn staged(&self, skip: usize) -> (Option<Vec<u8>>, SectionCursor) {
        let (items, has_more) = take_items(self.tables.staged.iter().skip(skip), |(host, staged)| {
            let StagedExports { generation, at_ms, .. } = *staged;
            (host.as_str().len() + 24, StagedV1 { host: host.as_str(), generation, at_ms })
        });
        let cursor = if has_more { SectionCursor::Staged(skip + items.0.len()) } else { SectionCursor::Changes(None) };
        (encode_section(items, SectionV1::Staged), cursor)
    }

    fn changes(&self, after: Option<&Key>) -> (Option<Vec<u8>>, SectionCursor) {
        let hosts = self.tables.staged.iter();
        let first_host = after.and_then(|key| key.host());
        let changes = hosts.skip_while(|(host, _)| first_host.is_some_and(|first_host| host.as_str() < first_host));
        let changes = changes.flat_map(|(_, staged)| &staged.changes);
        // Only changes of the first host can have been written already.
        let mut last_written = after;
        let changes = changes.skip_while(|(key, _)| {
            let skipped = last_written.is_some();
            last_written = last_written.filter(|last_written| last_written != key);
            skipped
        });
        let mut last = None;
        let (items, has_more) = take_items(changes, |(key, value)| {
            last = Some(key.clone());
            let length = value.as_ref().map_or(0, |value| value.len());
            let value = value.as_ref().map(|value| BorrowedBytes(value));
            (key.as_bytes().len() + length + 17, ChangeV1 { key: key_to_v1(key), value })
        });
        (
            encode_section(items, SectionV1::Changes),
            if has_more { SectionCursor::Changes(last) } else { SectionCursor::Rates(0) },
        )
    }

    fn rates(&self, skip: usize) -> (Option<Vec<u8>>, SectionCursor) {
        let (items, has_more) = take_items(self.tables.rates.iter().skip(skip), |(host, bucket)| {
            let RateBucket { level, at_ms } = *bucket;
            (host.as_str().len() + 24, RateV1 { host: host.as_str(), level, at_ms })
        });
        let cursor = if has_more { SectionCursor::Rates(skip + items.0.len()) } else { SectionCursor::Writers(None) };
        (encode_section(items, SectionV1::Rates), cursor)
    }

    fn writers(&self, after: Option<&Key>) -> (Option<Vec<u8>>, SectionCursor) {
        let writers = self.tables.writers.iter_from(after.map_or(&[][..], Key::as_bytes));
        let mut last = None;
        let (items, has_more) = take_items(writers.skip_while(|(key, _)| Some(*key) == after), |(key, host)| {
            last = Some(key.clone());
            (key.as_bytes().len() + host.as_str().len() + 16, (key_to_v1(key), host.as_str()))
        });
        let cursor = if has_more { SectionCursor::Writers(last) } else { SectionCursor::SharedLeases(0) };
        (encode_section(items, SectionV1::Writers), cursor)
    }

    fn shared_leases(&self, first: u64) -> (Option<Vec<u8>>, SectionCursor) {
        let shared = self.tables.leases.iter_from(&first).filter(|(_, lease)| lease.is_shared);
        let (items, has_more) = take_items(shared, |(id, _)| (8, *id));
        let cursor = items
            .0
            .last()
            .filter(|_| has_more)
            .map_or(SectionCursor::Deletions(0), |id| SectionCursor::SharedLeases(id + 1));
        (encode_section(items, SectionV1::SharedLeases), cursor)
    }

    fn deletions(&self, skip: usize) -> (Option<Vec<u8>>, SectionCursor) {
        let Some(Deletions { since, ranges }) = &self.tables.deletions else { return (None, SectionCursor::Foot) };
        let (items, has_more) = take_items(ranges.iter().skip(skip), |(first, (last, revision))| {
            (first.as_bytes().len() + last.as_bytes().len() + 24, (key_to_v1(first), key_to_v1(last), revision.0))
        });
        let cursor = if has_more { SectionCursor::Deletions(skip + items.0.len()) } else { SectionCursor::Foot };
        (Some(seal_section(&SectionV1::Deletions(since.0, items))), cursor)
    }
}

fn seal_section(section: &SectionV1<'_>) -> Vec<u8> {
    encode_frame(StoreFrameKind::Section, VERSION, section)
}

/// Encodes a section, unless it is empty.
fn encode_section<'a, T>(items: Items<T>, to_section: impl FnOnce(Items<T>) -> SectionV1<'a>) -> Option<Vec<u8>> {
    (!items.0.is_empty()).then(|| seal_section(&to_section(items)))
}

/// Restores a state from its sections, which arrive in pieces of any size.
#[derive(Debug, Default)]
pub(crate) struct SectionReader {
    tables: Tables,
    pending: Vec<u8>,
    /// Number of the last section that was read.
    section: Option<u32>,
    /// From the last section of the snapshot.
    digest: Option<u64>,
}

impl SectionReader {
    /// Reads the next piece.
    pub(crate) fn push(&mut self, piece: &[u8]) -> Result<(), DecodeError> {
        self.pending.extend_from_slice(piece);
        let pending = std::mem::take(&mut self.pending);
        let mut rest = &pending[..];
        while let Some(length) = frame_len(rest) {
            if length > SECTION_BYTES_MAX {
                return Err(MALFORMED);
            }
            let Some((frame, remaining)) = rest.split_at_checked(length) else { break };
            self.read_section(frame)?;
            rest = remaining;
        }
        self.pending = rest.to_vec();
        Ok(())
    }

    /// Returns the state, if it is complete and its hash is right.
    pub(crate) fn finish(self) -> Result<Keyspace, DecodeError> {
        let keyspace = Keyspace::from_tables(self.tables)?;
        if !self.pending.is_empty() || self.digest != Some(keyspace.digest()) {
            return Err(MALFORMED);
        }
        Ok(keyspace)
    }

    fn read_section(&mut self, frame: &[u8]) -> Result<(), DecodeError> {
        let payload = open_frame(StoreFrameKind::Section, SCALE_VERSION, frame)?;
        let number = payload.first_chunk().copied().map(u32::from_le_bytes).ok_or(MALFORMED)?;
        if number >= SECTIONS {
            return Err(DecodeError::Unknown(format!("section {number} of a snapshot is unknown")));
        }
        // The head comes once and first, the tables in their order, and the foot once and last.
        let in_order = match self.section {
            None => number == 0,
            Some(previous) => number > 0 && (number >= previous || number == FOOT) && previous != FOOT,
        };
        if !in_order {
            return Err(MALFORMED);
        }
        self.section = Some(number);
        let tables = &mut self.tables;
        match decode_bare(payload)? {
            SectionV1::Head { revision, now_ms, swept_ms } => {
                (tables.revision, tables.now_ms, tables.swept_ms) = (Revision(revision), now_ms, swept_ms);
            }
            SectionV1::Keys(items) => items.0.iter().try_for_each(|item| read_entry(tables, item))?,
            SectionV1::Leases(items) => {
                for LeaseV1 { lease, host, ttl_s } in items.0 {
                    let record = LeaseRecord { host: to_host(host)?, ttl_s, is_shared: false };
                    reject_duplicate(tables.leases.insert(lease, record))?;
                }
            }
            SectionV1::Sessions(items) => {
                for SessionV1 { session, host, used_ms, last } in items.0 {
                    let last = last.map(|(sequence, outcome)| Ok::<_, DecodeError>((sequence, outcome.to_outcome()?)));
                    let restored = Session { host: to_host(host)?, used_ms, last: last.transpose()? };
                    reject_duplicate(tables.sessions.insert(session, restored))?;
                }
            }
            SectionV1::Staged(items) => {
                for StagedV1 { host, generation, at_ms } in items.0 {
                    reject_duplicate(tables.staged.insert(to_host(host)?, StagedExports::new(generation, at_ms)))?;
                }
            }
            SectionV1::Changes(items) => items.0.iter().try_for_each(|item| read_change(tables, item))?,
            SectionV1::Rates(items) => {
                for RateV1 { host, level, at_ms } in items.0 {
                    reject_duplicate(tables.rates.insert(to_host(host)?, RateBucket { level, at_ms }))?;
                }
            }
            SectionV1::Writers(items) => {
                for (key, host) in items.0 {
                    reject_duplicate(tables.writers.insert(to_key(key)?, to_host(host)?))?;
                }
            }
            SectionV1::SharedLeases(items) => {
                for id in items.0 {
                    tables.leases.get_mut(&id).ok_or(MALFORMED)?.is_shared = true;
                }
            }
            SectionV1::Deletions(since, items) => {
                let deletions = tables.deletions.get_or_insert_with(|| Deletions::since(Revision(since)));
                for (first, last, revision) in items.0 {
                    reject_duplicate(deletions.ranges.insert(to_key(first)?, (to_key(last)?, Revision(revision))))?;
                }
            }
            SectionV1::Foot { digest } => self.digest = Some(digest),
        }
        Ok(())
    }
}

fn read_entry(tables: &mut Tables, item: &EntryV1<'_>) -> Result<(), DecodeError> {
    let (key, entry) = item.to_entry()?;
    reject_duplicate(tables.keys.insert(key, entry))
}

fn read_change(tables: &mut Tables, item: &ChangeV1<'_>) -> Result<(), DecodeError> {
    let key = to_key(item.key)?;
    let value: Option<ValueBytes> = item.value.map(|value| value.0.into());
    let staged = tables.staged.get_mut(key.host().ok_or(MALFORMED)?).ok_or(MALFORMED)?;
    if staged.insert(key, value) { Ok(()) } else { Err(MALFORMED) }
}

/// Rejects a key that is in the snapshot twice.
fn reject_duplicate<T>(previous: Option<T>) -> Result<(), DecodeError> {
    previous.map_or(Ok(()), |_| Err(MALFORMED))
}
