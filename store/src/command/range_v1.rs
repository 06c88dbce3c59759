//! Transactions on ranges and their answers as they are stored and sent, version 1. Never edited, as in `v1`.
//!
//! A tree is stored as a flat list in which each transaction precedes its parts, so that the input cannot make the
//! decoder recurse without a bound.

use std::vec::IntoIter;

use serde::{Deserialize, Serialize};

use crate::command::codec::{BorrowedBytes, BoundedList, DecodeError, MALFORMED};
use crate::command::entry_v1::{EntryV1, key_to_v1, to_key};
use crate::command::range_txn::{
    EntryNumber, Operand, PutLease, RangeCompare, RangeOp, RangePut, RangeRead, RangeTxn, ReadDetail, SortBy,
};
use crate::command::relation::Relation;
use crate::model::event::{KeyEntry, LeaseId};
use crate::model::key::Key;
use crate::model::limits::{ENTRY_BYTES, LevelLimits, TXN_DEPTH_MAX, TXN_OPS_MAX};
use crate::model::range::{KeyRange, OpAnswer, TxnAnswer};
use crate::model::revision::Revision;

type Parts<T> = BoundedList<T, { TXN_OPS_MAX + 1 }>;
type EntriesV1<'a> = BoundedList<EntryV1<'a>, { (LevelLimits::LATEST.answer_bytes / ENTRY_BYTES) as usize }>;

#[derive(Serialize, Deserialize)]
pub(super) struct RangeTxnV1<'a>(#[serde(borrow)] Parts<PartV1<'a>>);

#[derive(Serialize, Deserialize)]
struct RangeV1<'a>(#[serde(borrow)] BorrowedBytes<'a>, Option<BorrowedBytes<'a>>);

#[derive(Serialize, Deserialize)]
enum PartV1<'a> {
    /// The lengths of the three lists that follow.
    Txn(u64, u64, u64),
    CompareValue(#[serde(borrow)] RangeV1<'a>, u8, BorrowedBytes<'a>),
    CompareNumber(RangeV1<'a>, u8, u8, i64),
    Read(ReadV1<'a>),
    Put(BorrowedBytes<'a>, Option<BorrowedBytes<'a>>, LeaseV1, bool),
    Delete(RangeV1<'a>, bool),
}

#[derive(Serialize, Deserialize)]
struct ReadV1<'a> {
    #[serde(borrow)]
    range: RangeV1<'a>,
    at: Option<u64>,
    created: (u64, u64),
    modified: (u64, u64),
    sort_by: u8,
    descends: bool,
    limit: u64,
    detail: u8,
}

#[derive(Serialize, Deserialize)]
enum LeaseV1 {
    Without,
    Kept,
    Shared(u64),
}

impl<'a> RangeV1<'a> {
    fn of(range: &'a KeyRange) -> Self {
        Self(BorrowedBytes(&range.start), range.end.as_deref().map(BorrowedBytes))
    }

    fn into_range(self) -> KeyRange {
        KeyRange { start: self.0.0.into(), end: self.1.map(|end| end.0.into()) }
    }
}

impl<'a> RangeTxnV1<'a> {
    pub(super) fn of(txn: &'a RangeTxn) -> Self {
        let mut parts = Vec::new();
        write_txn(txn, &mut parts);
        Self(BoundedList(parts))
    }

    pub(super) fn into_txn(self) -> Result<RangeTxn, DecodeError> {
        let mut parts = self.0.0.into_iter();
        match (read_op(&mut parts, 0)?, parts.len()) {
            (RangeOp::Txn(txn), 0) => Ok(txn),
            _ => Err(MALFORMED),
        }
    }
}

fn write_txn<'a>(txn: &'a RangeTxn, parts: &mut Vec<PartV1<'a>>) {
    parts.push(PartV1::Txn(txn.compare.len() as u64, txn.then.len() as u64, txn.otherwise.len() as u64));
    for RangeCompare { range, relation, operand } in &txn.compare {
        let (range, relation) = (RangeV1::of(range), relation.number());
        parts.push(match operand {
            Operand::Value(value) => PartV1::CompareValue(range, relation, BorrowedBytes(value)),
            Operand::Number(which, number) => PartV1::CompareNumber(range, relation, which.number(), *number),
        });
    }
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            RangeOp::Txn(inner) => write_txn(inner, parts),
            RangeOp::Read(read) => parts.push(PartV1::Read(ReadV1 {
                range: RangeV1::of(&read.range),
                at: read.at.map(|at| at.0),
                created: read.created.clone().into_inner(),
                modified: read.modified.clone().into_inner(),
                sort_by: read.sort_by.number(),
                descends: read.descends,
                limit: read.limit,
                detail: read.detail.number(),
            })),
            RangeOp::Put(RangePut { key, value, lease, wants_previous }) => {
                let lease = match lease {
                    PutLease::Without => LeaseV1::Without,
                    PutLease::Kept => LeaseV1::Kept,
                    PutLease::Shared(lease) => LeaseV1::Shared(lease.0),
                };
                parts.push(PartV1::Put(key_to_v1(key), value.as_deref().map(BorrowedBytes), lease, *wants_previous));
            }
            RangeOp::Delete { range, wants_previous } => {
                parts.push(PartV1::Delete(RangeV1::of(range), *wants_previous))
            }
        }
    }
}

fn read_compare(part: Option<PartV1<'_>>) -> Option<RangeCompare> {
    let (range, relation, operand) = match part? {
        PartV1::CompareValue(range, relation, value) => (range, relation, Operand::Value(value.0.into())),
        PartV1::CompareNumber(range, relation, which, number) => {
            (range, relation, Operand::Number(EntryNumber::from_number(which)?, number))
        }
        _ => return None,
    };
    Some(RangeCompare { range: range.into_range(), relation: Relation::from_number(relation)?, operand })
}

fn read_op(parts: &mut IntoIter<PartV1<'_>>, depth: usize) -> Result<RangeOp, DecodeError> {
    Ok(match parts.next().ok_or(MALFORMED)? {
        PartV1::Txn(compare, then, otherwise) if depth < TXN_DEPTH_MAX => RangeOp::Txn(RangeTxn {
            compare: (0..compare).map(|_| read_compare(parts.next())).collect::<Option<_>>().ok_or(MALFORMED)?,
            then: (0..then).map(|_| read_op(parts, depth + 1)).collect::<Result<_, _>>()?,
            otherwise: (0..otherwise).map(|_| read_op(parts, depth + 1)).collect::<Result<_, _>>()?,
        }),
        PartV1::Read(read) => RangeOp::Read(RangeRead {
            range: read.range.into_range(),
            at: read.at.map(Revision),
            created: read.created.0..=read.created.1,
            modified: read.modified.0..=read.modified.1,
            sort_by: SortBy::from_number(read.sort_by).ok_or(MALFORMED)?,
            descends: read.descends,
            limit: read.limit,
            detail: ReadDetail::from_number(read.detail).ok_or(MALFORMED)?,
        }),
        PartV1::Put(key, value, lease, wants_previous) => {
            let lease = match lease {
                LeaseV1::Without => PutLease::Without,
                LeaseV1::Kept => PutLease::Kept,
                LeaseV1::Shared(lease) => PutLease::Shared(LeaseId(lease)),
            };
            RangeOp::Put(RangePut {
                key: to_key(key)?,
                value: value.map(|value| value.0.into()),
                lease,
                wants_previous,
            })
        }
        PartV1::Delete(range, wants_previous) => RangeOp::Delete { range: range.into_range(), wants_previous },
        PartV1::Txn(..) | PartV1::CompareValue(..) | PartV1::CompareNumber(..) => return Err(MALFORMED),
    })
}

#[derive(Serialize, Deserialize)]
pub(super) struct TxnAnswerV1<'a>(#[serde(borrow)] Parts<AnswerV1<'a>>);

#[derive(Serialize, Deserialize)]
enum AnswerV1<'a> {
    /// With the number of answers that follow.
    Txn(bool, u64),
    Read(#[serde(borrow)] EntriesV1<'a>, u64, bool),
    Put(Option<EntryV1<'a>>),
    Deleted(EntriesV1<'a>, u64),
}

impl<'a> TxnAnswerV1<'a> {
    pub(super) fn of(answer: &'a TxnAnswer) -> Self {
        let mut parts = Vec::new();
        write_answer(answer, &mut parts);
        Self(BoundedList(parts))
    }

    pub(super) fn to_answer(&self) -> Result<TxnAnswer, DecodeError> {
        let mut parts = self.0.0.iter();
        match (read_answer(&mut parts, 0)?, parts.len()) {
            (OpAnswer::Txn(answer), 0) => Ok(answer),
            _ => Err(MALFORMED),
        }
    }
}

fn write_answer<'a>(txn: &'a TxnAnswer, parts: &mut Vec<AnswerV1<'a>>) {
    let one = |(key, entry): &'a (Key, KeyEntry)| EntryV1::of(key, entry);
    let all = |entries: &'a [(Key, KeyEntry)]| BoundedList(entries.iter().map(one).collect());
    parts.push(AnswerV1::Txn(txn.held, txn.answers.len() as u64));
    for answer in &txn.answers {
        match answer {
            OpAnswer::Txn(inner) => write_answer(inner, parts),
            OpAnswer::Read { entries, count, has_more } => parts.push(AnswerV1::Read(all(entries), *count, *has_more)),
            OpAnswer::Put(previous) => parts.push(AnswerV1::Put(previous.as_ref().map(one))),
            OpAnswer::Deleted { previous, count } => parts.push(AnswerV1::Deleted(all(previous), *count)),
        }
    }
}

fn read_answer(parts: &mut std::slice::Iter<'_, AnswerV1<'_>>, depth: usize) -> Result<OpAnswer, DecodeError> {
    let all = |entries: &EntriesV1<'_>| entries.0.iter().map(EntryV1::to_entry).collect::<Result<_, _>>();
    Ok(match parts.next().ok_or(MALFORMED)? {
        AnswerV1::Txn(..) if depth == TXN_DEPTH_MAX => return Err(MALFORMED),
        AnswerV1::Txn(held, count) => {
            let answers = (0..*count).map(|_| read_answer(parts, depth + 1)).collect::<Result<_, _>>()?;
            OpAnswer::Txn(TxnAnswer { held: *held, answers })
        }
        AnswerV1::Read(entries, count, more) => {
            OpAnswer::Read { entries: all(entries)?, count: *count, has_more: *more }
        }
        AnswerV1::Put(previous) => OpAnswer::Put(previous.as_ref().map(EntryV1::to_entry).transpose()?),
        AnswerV1::Deleted(previous, count) => OpAnswer::Deleted { previous: all(previous)?, count: *count },
    })
}
