//! Ranges of the keys in `k/`, and the answers of transactions on them.

use std::sync::Arc;

use crate::model::event::{KeyEntry, entry_bytes};
use crate::model::key::{Key, Space};

/// The keys of `k/` whose names are in a half-open interval. The bounds are any bytes, because the end of a prefix is
/// that prefix plus one, which may be no text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    /// The first name, without `k/`.
    pub start: Arc<[u8]>,
    /// The first name after the range, if there is one.
    pub end: Option<Arc<[u8]>>,
}

impl KeyRange {
    /// One name.
    #[must_use]
    pub fn single(name: &[u8]) -> Self {
        Self { start: name.into(), end: Some([name, &[0]].concat().into()) }
    }

    /// All names that begin with a text.
    #[must_use]
    pub fn with_prefix(prefix: &str) -> Self {
        // No byte of a text is 255.
        let end = prefix.as_bytes().split_last().map(|(last, head)| [head, &[last + 1]].concat().into());
        Self { start: prefix.as_bytes().into(), end }
    }

    /// Whether it has room for one name only.
    pub(crate) fn is_single(&self) -> bool {
        self.end.as_deref().and_then(|end| end.strip_suffix(&[0])) == Some(&self.start)
    }

    /// Whether a key is in the range.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        !self.starts_after(key) && !self.ends_before(key)
    }

    /// Whether the range begins and ends within a prefix.
    #[must_use]
    pub fn is_within(&self, prefix: &str) -> bool {
        let Some((last, head)) = prefix.as_bytes().split_last() else { return true };
        // No byte of a text is 255.
        let prefix_end = head.iter().copied().chain([last + 1]);
        self.start.starts_with(prefix.as_bytes())
            && self.end.as_ref().is_some_and(|end| end.iter().copied().le(prefix_end))
    }

    pub(crate) fn starts_after(&self, key: &Key) -> bool {
        key.name_bytes().map_or_else(|| key.as_str() < Space::Keys.prefix(), |name| *name < *self.start)
    }

    pub(crate) fn ends_before(&self, key: &Key) -> bool {
        match key.name_bytes() {
            Some(name) => self.end.as_deref().is_some_and(|end| name >= end),
            None => key.as_str() > Space::Keys.prefix(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, |end| end.len())
    }
}

/// The answer of a [`RangeTxn`](crate::command::range_txn::RangeTxn).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnAnswer {
    /// Whether all comparisons held.
    pub held: bool,
    /// One answer for each operation of the list that was applied.
    pub answers: Vec<OpAnswer>,
}

/// The answer to one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpAnswer {
    /// A range was read.
    Read {
        /// The entries that passed the filters and the limit.
        entries: Vec<(Key, KeyEntry)>,
        /// Number of keys in the range, before the filters.
        count: u64,
        /// Whether the limit has left entries out.
        has_more: bool,
    },
    /// A key was written. With its previous entry, if that was asked for.
    Put(Option<(Key, KeyEntry)>),
    /// A range was deleted.
    Deleted {
        /// The deleted entries, if they were asked for.
        previous: Vec<(Key, KeyEntry)>,
        /// Number of deleted keys.
        count: u64,
    },
    /// An inner transaction was applied.
    Txn(TxnAnswer),
}

impl TxnAnswer {
    /// Size of all its entries, as the store counts them.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.answers.iter().map(OpAnswer::bytes).sum()
    }
}

impl OpAnswer {
    /// Whether the operation has changed a key.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        match self {
            Self::Read { .. } => false,
            Self::Put(_) => true,
            Self::Deleted { count, .. } => *count > 0,
            Self::Txn(inner) => inner.answers.iter().any(Self::has_changed),
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let entries = match self {
            Self::Read { entries, .. } | Self::Deleted { previous: entries, .. } => entries,
            Self::Put(previous) => previous.as_slice(),
            Self::Txn(inner) => return inner.bytes(),
        };
        entries.iter().map(|(key, entry)| entry_bytes(key, &entry.value)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_within_a_prefix_only_with_both_ends() {
        let range = |start: &[u8], end: Option<&[u8]>| KeyRange { start: start.into(), end: end.map(Into::into) };
        assert!(range(b"a/", Some(b"a0")).is_within("a/") && range(b"a/b", Some(b"a/\xff")).is_within("a/"));
        assert!(KeyRange::single(b"a/").is_within("a/") && range(b"\0", None).is_within(""));
        for outside in [range(b"a/", Some(b"a0\0")), range(b"a", Some(b"a0")), range(b"a/", None)] {
            assert!(!outside.is_within("a/"), "{outside:?}");
        }
        let keys = ["_/ideal", "k/a", "l/a"].map(|key| range(b"", None).contains(&key.parse().unwrap()));
        assert_eq!(keys, [false, true, false]);
    }
}
