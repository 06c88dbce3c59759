//! The data that the checks compare: operations of clients with their answers, and entries that hosts applied.

use std::collections::BTreeMap;

/// Virtual time, in nanoseconds.
pub(crate) type Nanos = u64;
/// An index of the log, which is also a revision of the store.
pub(crate) type Index = u64;

/// The session and the sequence number of an operation. All attempts of one operation share them.
pub(crate) type OperationId = (u64, u64);

/// An operation, as clients request it and as it is in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SimOperationCall {
    /// Sets a key, which a lease may delete later.
    Put { key: String, value: String, lease: Option<u64> },
    /// Removes a key.
    Delete { key: String },
    /// Compares keys, and then makes all changes of one list or of the other.
    Transaction { compares: Vec<SimCompare>, then: Vec<SimKeyChange>, otherwise: Vec<SimKeyChange> },
    /// Grants a lease. Its id is the index of the grant.
    Grant,
    /// Ends leases and deletes their keys. A client has revoked them, or the leader has found them expired.
    End { leases: Vec<u64> },
    /// Acquires a lock, or waits for it in a queue.
    Lock { name: String, lease: u64 },
    /// Releases a lock, or leaves the queue.
    Unlock { name: String, lease: u64 },
    /// Reads all keys with a prefix, linearizably or from the local replica.
    Read { prefix: String, linearizable: bool },
    /// Another entry of the log, which must not change any key of the model.
    Other,
}

/// A comparison in a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SimCompare {
    /// The key has this value, or is absent.
    Value { key: String, is: Option<String> },
    /// The key was last changed at this index, or is absent if that is 0.
    Modified { key: String, at: Index },
}

/// A change in a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SimKeyChange {
    /// Sets a key.
    Put { key: String, value: String },
    /// Removes a key.
    Delete { key: String },
}

/// The answer to an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SimReply {
    /// Done, without a result.
    Done,
    /// The number of deleted keys.
    Deleted(u64),
    /// Whether the comparisons of a transaction held.
    Held(bool),
    /// The lease that was granted.
    Leased(u64),
    /// The fencing token of the acquired lock, or `None` while the caller waits.
    Locked(Option<u64>),
    /// The session that was opened.
    Opened(u64),
    /// The keys that were read.
    Read(BTreeMap<String, SimKeyValue>),
    /// The store rejected the operation and changed nothing. All hosts give the same reason.
    Refused(String),
}

/// A key that was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SimKeyValue {
    pub(crate) value: String,
    /// The index at which it was last set.
    pub(crate) modified: Index,
    /// How many times it was set since its creation.
    pub(crate) version: u64,
}

/// One operation of a client, from its first attempt to its final answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SimOperation {
    pub(crate) client: usize,
    /// The id of a write. Reads have none.
    pub(crate) id: Option<OperationId>,
    pub(crate) invoked: Nanos,
    pub(crate) call: SimOperationCall,
    pub(crate) end: SimOperationEnd,
}

/// How an operation ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SimOperationEnd {
    /// It was answered. The answer is true at this index of the log.
    Known { returned: Nanos, index: Index, reply: SimReply },
    /// It was never sent, or was rejected before it could reach the log.
    NotDone,
    /// It took effect once at any later time, or never.
    Unknown,
}

/// An entry of the log on which all hosts agree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SimLogEntry {
    pub(crate) index: Index,
    /// The id of the client's operation, if it is one.
    pub(crate) id: Option<OperationId>,
    pub(crate) call: SimOperationCall,
    /// The answer of the hosts.
    pub(crate) reply: SimReply,
}
