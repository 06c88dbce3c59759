//! Checks requests for keys in the order in which etcd does, and turns them into transactions of the store.

use std::collections::BTreeSet;

use bytes::Bytes;
use mgmt_store::command::Relation;
use mgmt_store::command::range_txn::{
    EntryNumber, Operand, PutLease, RangeCompare, RangeOp, RangePut, RangeRead, RangeTxn, ReadDetail, SortBy,
};
use mgmt_store::model::limits::LevelLimits;
use mgmt_store::model::range::KeyRange;
use mgmt_store::{Key, Revision, Space};

use crate::messages::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::service::shown::{LeaseIds, key_range, unsigned};
use crate::status::Status;

/// The length of a list in a transaction, with the longest lists of those around it: the default of etcd.
const LIST_LENGTH_MAX: usize = 128;

fn range(key: &[u8], range_end: &[u8]) -> Result<KeyRange, Status> {
    if key.is_empty() { Err(Status::EMPTY_KEY) } else { Ok(key_range(key, range_end)) }
}

/// The meaning of a number of an enumeration.
fn numbered<T, const N: usize>(number: i32, meanings: [T; N]) -> Option<T> {
    meanings.into_iter().nth(usize::try_from(number).ok()?)
}

pub(super) fn read(request: &RangeRequest) -> Result<RangeOp, Status> {
    let between = |min, max| unsigned(min)..=if max == 0 { u64::MAX } else { unsigned(max) };
    let orders = [SortBy::Key, SortBy::Version, SortBy::Create, SortBy::Modify, SortBy::Value];
    Ok(RangeOp::Read(RangeRead {
        range: range(&request.key, &request.range_end)?,
        at: (request.revision > 0).then(|| Revision(unsigned(request.revision))),
        created: between(request.min_create_revision, request.max_create_revision),
        modified: between(request.min_mod_revision, request.max_mod_revision),
        sort_by: numbered(request.sort_target, orders).ok_or(Status::INVALID_SORT)?,
        descends: numbered(request.sort_order, [false, false, true]).ok_or(Status::INVALID_SORT)?,
        limit: if request.limit > 0 { unsigned(request.limit) } else { u64::MAX },
        detail: match request {
            RangeRequest { count_only: true, .. } => ReadDetail::Count,
            RangeRequest { keys_only: true, .. } => ReadDetail::Keys,
            _ => ReadDetail::Values,
        },
    }))
}

pub(super) fn put(request: &PutRequest, lease_ids: LeaseIds) -> Result<RangeOp, Status> {
    let lease = match request.lease {
        _ if request.key.is_empty() => return Err(Status::EMPTY_KEY),
        _ if request.ignore_value && !request.value.is_empty() => return Err(Status::VALUE_PROVIDED),
        0 if request.ignore_lease => PutLease::Kept,
        0 => PutLease::Without,
        _ if request.ignore_lease => return Err(Status::LEASE_PROVIDED),
        lease => PutLease::Shared(lease_ids.stored(lease)),
    };
    let key = Key::from_bytes(&[Space::Keys.prefix().as_bytes(), &request.key].concat());
    let key = key.map_err(|too_long| Status::TOO_LARGE.because(too_long))?;
    let value = (!request.ignore_value).then(|| request.value[..].into());
    Ok(RangeOp::Put(RangePut { key, value, lease, wants_previous: request.prev_kv }))
}

pub(super) fn delete(request: &DeleteRangeRequest) -> Result<RangeOp, Status> {
    Ok(RangeOp::Delete { range: range(&request.key, &request.range_end)?, wants_previous: request.prev_kv })
}

pub(super) fn txn(request: &TxnRequest, lease_ids: LeaseIds) -> Result<RangeTxn, Status> {
    let txn = txn_within(request, lease_ids, LIST_LENGTH_MAX)?;
    txn.check_size(LevelLimits::LATEST)?;
    ListWrites::of(&request.success)?;
    ListWrites::of(&request.failure)?;
    Ok(txn)
}

fn txn_within(request: &TxnRequest, lease_ids: LeaseIds, length_max: usize) -> Result<RangeTxn, Status> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let length_left = length_max.checked_sub(longest).ok_or(Status::TOO_MANY_OPS)?;
    let op = |op: &RequestOp| match (&op.request_range, &op.request_put, &op.request_delete_range, &op.request_txn) {
        (Some(request), None, None, None) => read(request),
        (None, Some(request), None, None) => put(request, lease_ids),
        (None, None, Some(request), None) => delete(request),
        (None, None, None, Some(request)) => txn_within(request, lease_ids, length_left).map(RangeOp::Txn),
        (None, None, None, None) => Err(Status::KEY_NOT_FOUND),
        _ => Err(Status::invalid("an operation of a transaction has more than one request")),
    };
    Ok(RangeTxn {
        compare: request.compare.iter().map(|request| compare(request, lease_ids)).collect::<Result<_, _>>()?,
        then: request.success.iter().map(op).collect::<Result<_, _>>()?,
        otherwise: request.failure.iter().map(op).collect::<Result<_, _>>()?,
    })
}

fn compare(request: &Compare, lease_ids: LeaseIds) -> Result<RangeCompare, Status> {
    let range = range(&request.key, &request.range_end)?;
    let unknown = || Status::invalid("a comparison has an unknown result or target");
    let relations = [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];
    let relation = numbered(request.result, relations).ok_or_else(unknown)?;
    let operands = [
        Operand::Number(EntryNumber::Version, request.version),
        Operand::Number(EntryNumber::Create, request.create_revision),
        Operand::Number(EntryNumber::Modify, request.mod_revision),
        Operand::Value(request.value[..].into()),
        Operand::Number(EntryNumber::Lease, lease_ids.operand(relation, request.lease)),
    ];
    Ok(RangeCompare { range, relation, operand: numbered(request.target, operands).ok_or_else(unknown)? })
}

/// The writes of one list. A key may not be put twice, nor be put and deleted.
#[derive(Default)]
struct ListWrites<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletions: Vec<&'a DeleteRangeRequest>,
}

impl<'a> ListWrites<'a> {
    fn of(ops: &'a [RequestOp]) -> Result<Self, Status> {
        let deletions = ops.iter().filter_map(|op| op.request_delete_range.as_ref()).collect();
        let mut writes = Self { deletions, ..Self::default() };
        for inner in ops.iter().filter_map(|op| op.request_txn.as_ref()) {
            // Only one of the two is applied, so they may have the same keys.
            let (then, otherwise) = (Self::of(&inner.success)?, Self::of(&inner.failure)?);
            then.puts.union(&otherwise.puts).try_for_each(|key| writes.add_put(key))?;
            writes.deletions.extend(then.deletions.into_iter().chain(otherwise.deletions));
        }
        ops.iter().filter_map(|op| op.request_put.as_ref()).try_for_each(|put| writes.add_put(&put.key))?;
        Ok(writes)
    }

    fn add_put(&mut self, key: &'a Bytes) -> Result<(), Status> {
        // As in etcd, a range without an upper bound conflicts with nothing.
        let deletes_it = |deletion: &&DeleteRangeRequest| match deletion.range_end.is_empty() {
            true => deletion.key == key,
            false => (&deletion.key..&deletion.range_end).contains(&key),
        };
        if self.puts.insert(key) && !self.deletions.iter().any(deletes_it) {
            Ok(())
        } else {
            Err(Status::DUPLICATE_KEY)
        }
    }
}
