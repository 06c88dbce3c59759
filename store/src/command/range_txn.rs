//! Transactions on ranges of `k/`, with the meaning that etcd gives them: they read and write in one step, and nest.

use std::ops::RangeInclusive;

use crate::command::relation::Relation;
use crate::model::event::{LeaseId, ValueBytes};
use crate::model::key::Key;
use crate::model::limits::{LevelLimits, TXN_DEPTH_MAX, TXN_OPS_MAX};
use crate::model::outcome::{CommandError, Large, numbered};
use crate::model::range::KeyRange;
use crate::model::revision::Revision;

/// Compares, then applies one of two lists. All comparisons, the inner ones too, see the state before the first write.
/// Each operation sees the writes before it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RangeTxn {
    /// The comparisons, which must all hold.
    pub compare: Vec<RangeCompare>,
    /// Applied if they hold.
    pub then: Vec<RangeOp>,
    /// Applied if they do not.
    pub otherwise: Vec<RangeOp>,
}

/// Holds if it holds for each key of a range. Without a key, numbers are 0, and no comparison of values holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeCompare {
    /// The keys.
    pub range: KeyRange,
    /// How each must compare to the operand.
    pub relation: Relation,
    /// The part of an entry, and what it is compared with.
    pub operand: Operand,
}

/// The right side of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operand {
    /// A value. Values are ordered by their bytes.
    Value(ValueBytes),
    Number(EntryNumber, i64),
}

numbered! {
    EntryNumber {
        /// Number of writes.
        Version = 1 "version",
        /// The revision of the creation.
        Create = 2 "creation",
        /// The revision of the last write.
        Modify = 3 "last write",
        /// The lease, or 0.
        Lease = 4 "lease",
    }
}

numbered! {
    /// The order of the entries in an answer. Entries that are equal in it are ordered by their keys.
    SortBy {
        /// By key.
        Key = 1 "key",
        /// By number of writes.
        Version = 2 "version",
        /// By the revision of the creation.
        Create = 3 "creation",
        /// By the revision of the last write.
        Modify = 4 "last write",
        /// By value.
        Value = 5 "value",
    }
}

numbered! {
    /// How much a read returns.
    ReadDetail {
        /// Only the number of keys.
        Count = 1 "count",
        /// Entries with empty values.
        Keys = 2 "keys",
        /// Whole entries.
        Values = 3 "values",
    }
}

/// One operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RangeOp {
    Read(RangeRead),
    /// Writes a key.
    Put(RangePut),
    Delete {
        /// The keys.
        range: KeyRange,
        /// Whether the answer has the deleted entries.
        wants_previous: bool,
    },
    /// An inner transaction.
    Txn(RangeTxn),
}

/// Filters, then sorts, then limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeRead {
    /// The keys.
    pub range: KeyRange,
    /// A past revision. The history is not replicated, so a transaction in the log is refused if it reads one.
    pub at: Option<Revision>,
    /// Only entries that were created at these revisions.
    pub created: RangeInclusive<u64>,
    /// Only entries that were last written at these revisions.
    pub modified: RangeInclusive<u64>,
    /// The order.
    pub sort_by: SortBy,
    /// Whether the highest comes first.
    pub descends: bool,
    /// The most entries to return.
    pub limit: u64,
    /// How much of them.
    pub detail: ReadDetail,
}

impl RangeRead {
    /// Reads all present entries of a range, in the order of their keys.
    #[must_use]
    pub fn all_of(range: KeyRange) -> Self {
        Self {
            range,
            at: None,
            created: 0..=u64::MAX,
            modified: 0..=u64::MAX,
            sort_by: SortBy::Key,
            descends: false,
            limit: u64::MAX,
            detail: ReadDetail::Values,
        }
    }
}

/// Writes a key of `k/`. It must exist if its value or lease is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangePut {
    pub key: Key,
    /// `None` keeps the value.
    pub value: Option<ValueBytes>,
    /// Its lease afterwards.
    pub lease: PutLease,
    /// Whether the answer has the previous entry.
    pub wants_previous: bool,
}

/// The lease of a key after a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutLease {
    /// None.
    Without,
    /// The one that it had.
    Kept,
    Shared(LeaseId),
}

impl From<RangeOp> for RangeTxn {
    fn from(op: RangeOp) -> Self {
        Self { then: vec![op], ..Self::default() }
    }
}

impl RangeTxn {
    /// The operations of both lists, and those of inner transactions.
    pub fn all_ops(&self) -> impl Iterator<Item = &RangeOp> {
        let (mut ops, mut waiting) = (self.then.iter().chain(&self.otherwise), Vec::<&Self>::new());
        std::iter::from_fn(move || {
            loop {
                if let Some(op) = ops.next() {
                    waiting.extend(op.inner());
                    return Some(op);
                }
                ops = waiting.pop().map(|inner| inner.then.iter().chain(&inner.otherwise))?;
            }
        })
    }

    /// Its comparisons, and those of inner transactions.
    pub fn all_compares(&self) -> impl Iterator<Item = &RangeCompare> {
        self.compare.iter().chain(self.all_ops().filter_map(RangeOp::inner).flat_map(|inner| &inner.compare))
    }

    /// The keys that any list puts.
    pub fn written_keys(&self) -> impl Iterator<Item = &Key> {
        self.all_ops().filter_map(|op| if let RangeOp::Put(put) = op { Some(&put.key) } else { None })
    }

    /// Whether any list writes or deletes.
    #[must_use]
    pub fn writes(&self) -> bool {
        self.all_ops().any(|op| matches!(op, RangeOp::Put(_) | RangeOp::Delete { .. }))
    }

    /// Checks the limits that do not depend on the state.
    ///
    /// # Errors
    /// [`CommandError::TooLarge`].
    pub fn check_size(&self, limits: LevelLimits) -> Result<(), CommandError> {
        if self.all_ops().count() + self.all_compares().count() > TXN_OPS_MAX || self.depth() > TXN_DEPTH_MAX {
            return Err(CommandError::TooLarge(Large::Ops));
        }
        let mut bytes = 0;
        for RangeCompare { range, operand, .. } in self.all_compares() {
            bytes += range.bytes() + if let Operand::Value(value) = operand { value.len() } else { 0 };
        }
        for op in self.all_ops() {
            bytes += match op {
                RangeOp::Put(RangePut { value: Some(value), .. }) if value.len() > limits.value_bytes => {
                    return Err(CommandError::TooLarge(Large::Value));
                }
                RangeOp::Put(put) => put.key.as_bytes().len() + put.value.as_ref().map_or(0, |value| value.len()),
                RangeOp::Read(RangeRead { range, .. }) | RangeOp::Delete { range, .. } => range.bytes(),
                RangeOp::Txn(_) => 0,
            };
        }
        if bytes > limits.txn_bytes { Err(CommandError::TooLarge(Large::Bytes)) } else { Ok(()) }
    }

    fn depth(&self) -> usize {
        1 + self.then.iter().chain(&self.otherwise).filter_map(RangeOp::inner).map(Self::depth).max().unwrap_or(0)
    }
}

impl RangeOp {
    fn inner(&self) -> Option<&RangeTxn> {
        if let Self::Txn(inner) = self { Some(inner) } else { None }
    }
}
