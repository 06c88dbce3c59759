//! The messages of the API, with the names and numbers that its clients use.
//!
//! Messages of one shape share a type. A `oneof` is written as separate fields, which has the same encoding.

use bytes::Bytes;
use serde_json::Value;

use crate::json::{EnumNames, Json, JsonObject, JsonWriter};

/// A field is `NUMBER NAME [as JSON NAME]: TYPE [PROTOBUF TYPE] [NAMES OF AN ENUMERATION]`.
macro_rules! messages {
    ($($(#[$doc:meta])* $Name:ident {
        $($tag:tt $field:ident $(as $json:literal)?: $type:ty [$($wire:tt)*] $($names:ident)?,)*
    })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, prost::Message)]
        pub struct $Name { $(#[prost($($wire)*, tag = $tag)] pub $field: $type,)* }

        impl Json for $Name {
            fn read(value: &Value, _: EnumNames) -> Result<Self, String> {
                let _object = JsonObject::of(value)?;
                Ok(Self { $($field: _object.field([$($json,)? stringify!($field)][0], [$($names,)? &[]][0])?,)* })
            }

            fn write(&self, out: &mut String, _: EnumNames) {
                JsonWriter::open(out)
                    $(.field([$($json,)? stringify!($field)][0], &self.$field, [$($names,)? &[]][0]))*
                    .close();
            }
        }
    )*};
}

const SORT_ORDERS: EnumNames = &["NONE", "ASCEND", "DESCEND"];
const SORT_TARGETS: EnumNames = &["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
const COMPARE_RESULTS: EnumNames = &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
const COMPARE_TARGETS: EnumNames = &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
const WATCH_FILTERS: EnumNames = &["NOPUT", "NODELETE"];
const EVENT_KINDS: EnumNames = &["PUT", "DELETE"];
const ALARM_ACTIONS: EnumNames = &["GET", "ACTIVATE", "DEACTIVATE"];
const ALARM_KINDS: EnumNames = &["NONE", "NOSPACE", "CORRUPT"];

/// The kind of an event that writes, and the filter that hides it.
pub const PUT: i32 = 0;
/// The kind of an event that deletes, and the filter that hides it.
pub const DELETE: i32 = 1;
/// The action that lists alarms.
pub const LIST_ALARMS: i32 = 0;
/// The action that raises one.
pub const RAISE_ALARM: i32 = 1;
/// The alarm of a full store.
pub const NO_SPACE_ALARM: i32 = 1;

messages! {
    /// A request whose fields do not matter here.
    Empty {}
    /// An answer with nothing but a header.
    HeaderOnly {
        1 header: Option<ResponseHeader> [message, optional],
    }
    /// The start of each answer.
    ResponseHeader {
        1 cluster_id: u64 [uint64],
        2 member_id: u64 [uint64],
        3 revision: i64 [int64],
        4 raft_term: u64 [uint64],
    }
    /// A key with its entry.
    KeyValue {
        1 key: Bytes [bytes = "bytes"],
        2 create_revision: i64 [int64],
        3 mod_revision: i64 [int64],
        4 version: i64 [int64],
        5 value: Bytes [bytes = "bytes"],
        6 lease: i64 [int64],
    }
    /// Reads keys.
    RangeRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 limit: i64 [int64],
        4 revision: i64 [int64],
        5 sort_order: i32 [int32] SORT_ORDERS,
        6 sort_target: i32 [int32] SORT_TARGETS,
        7 serializable: bool [bool],
        8 keys_only: bool [bool],
        9 count_only: bool [bool],
        10 min_mod_revision: i64 [int64],
        11 max_mod_revision: i64 [int64],
        12 min_create_revision: i64 [int64],
        13 max_create_revision: i64 [int64],
    }
    /// The keys that were read.
    RangeResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 kvs: Vec<KeyValue> [message, repeated],
        3 more: bool [bool],
        4 count: i64 [int64],
    }
    /// Writes a key.
    PutRequest {
        1 key: Bytes [bytes = "bytes"],
        2 value: Bytes [bytes = "bytes"],
        3 lease: i64 [int64],
        4 prev_kv: bool [bool],
        5 ignore_value: bool [bool],
        6 ignore_lease: bool [bool],
    }
    /// The answer to a put.
    PutResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 prev_kv: Option<KeyValue> [message, optional],
    }
    /// Deletes keys.
    DeleteRangeRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 prev_kv: bool [bool],
    }
    /// The answer to a deletion.
    DeleteRangeResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 deleted: i64 [int64],
        3 prev_kvs: Vec<KeyValue> [message, repeated],
    }
    /// A comparison. The target selects one of the operands.
    Compare {
        1 result: i32 [int32] COMPARE_RESULTS,
        2 target: i32 [int32] COMPARE_TARGETS,
        3 key: Bytes [bytes = "bytes"],
        4 version: i64 [int64],
        5 create_revision: i64 [int64],
        6 mod_revision: i64 [int64],
        7 value: Bytes [bytes = "bytes"],
        8 lease: i64 [int64],
        64 range_end: Bytes [bytes = "bytes"],
    }
    /// One of four operations.
    RequestOp {
        1 request_range: Option<RangeRequest> [message, optional],
        2 request_put: Option<PutRequest> [message, optional],
        3 request_delete_range: Option<DeleteRangeRequest> [message, optional],
        4 request_txn: Option<TxnRequest> [message, optional],
    }
    /// The answer to one of them.
    ResponseOp {
        1 response_range: Option<RangeResponse> [message, optional],
        2 response_put: Option<PutResponse> [message, optional],
        3 response_delete_range: Option<DeleteRangeResponse> [message, optional],
        4 response_txn: Option<TxnResponse> [message, optional],
    }
    /// A transaction.
    TxnRequest {
        1 compare: Vec<Compare> [message, repeated],
        2 success: Vec<RequestOp> [message, repeated],
        3 failure: Vec<RequestOp> [message, repeated],
    }
    /// The answer to a transaction.
    TxnResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 succeeded: bool [bool],
        3 responses: Vec<ResponseOp> [message, repeated],
    }
    /// Allows the history before a revision to go.
    CompactionRequest {
        1 revision: i64 [int64],
    }
    /// One of three requests on a stream of watches.
    WatchRequest {
        1 create_request: Option<WatchCreateRequest> [message, optional],
        2 cancel_request: Option<WatchCancelRequest> [message, optional],
        3 progress_request: Option<Empty> [message, optional],
    }
    /// Opens a watch.
    WatchCreateRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 start_revision: i64 [int64],
        4 progress_notify: bool [bool],
        5 filters: Vec<i32> [int32, repeated] WATCH_FILTERS,
        6 prev_kv: bool [bool],
        7 watch_id: i64 [int64],
    }
    /// Ends a watch.
    WatchCancelRequest {
        1 watch_id: i64 [int64],
    }
    /// Events of a watch, its progress, its start or its end.
    WatchResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 watch_id: i64 [int64],
        3 created: bool [bool],
        4 canceled: bool [bool],
        5 compact_revision: i64 [int64],
        6 cancel_reason: String [string],
        11 events: Vec<Event> [message, repeated],
    }
    /// One change.
    Event {
        1 kind as "type": i32 [int32] EVENT_KINDS,
        2 kv: Option<KeyValue> [message, optional],
        3 prev_kv: Option<KeyValue> [message, optional],
    }
    /// Opens a lease.
    LeaseGrantRequest {
        1 ttl as "TTL": i64 [int64],
        2 id as "ID": i64 [int64],
    }
    /// The answer to a grant or a renewal. Without a TTL, the lease has ended.
    LeaseResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id as "ID": i64 [int64],
        3 ttl as "TTL": i64 [int64],
    }
    /// Names a lease: to renew it, to end it, or in a list.
    Lease {
        1 id as "ID": i64 [int64],
    }
    /// Asks for the state of a lease.
    LeaseTimeToLiveRequest {
        1 id as "ID": i64 [int64],
        2 keys: bool [bool],
    }
    /// The state of a lease. With a TTL of -1, it has ended.
    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id as "ID": i64 [int64],
        3 ttl as "TTL": i64 [int64],
        4 granted_ttl as "grantedTTL": i64 [int64],
        5 keys: Vec<Bytes> [bytes = "bytes", repeated],
    }
    /// All leases.
    LeaseLeasesResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 leases: Vec<Lease> [message, repeated],
    }
    /// Waits for a lock.
    LockRequest {
        1 name: Bytes [bytes = "bytes"],
        2 lease: i64 [int64],
    }
    /// The key that exists for as long as the caller holds the lock.
    LockResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 key: Bytes [bytes = "bytes"],
    }
    /// Releases a lock.
    UnlockRequest {
        1 key: Bytes [bytes = "bytes"],
    }
    /// A server.
    Member {
        1 id as "ID": u64 [uint64],
        2 name: String [string],
        4 client_urls as "clientURLs": Vec<String> [string, repeated],
    }
    /// The servers that a client may use.
    MemberListResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 members: Vec<Member> [message, repeated],
    }
    /// The state of a server.
    StatusResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 version: String [string],
        3 db_size as "dbSize": i64 [int64],
        4 leader: u64 [uint64],
        5 raft_index as "raftIndex": u64 [uint64],
        6 raft_term as "raftTerm": u64 [uint64],
        7 raft_applied_index as "raftAppliedIndex": u64 [uint64],
        8 errors: Vec<String> [string, repeated],
        9 db_size_in_use as "dbSizeInUse": i64 [int64],
    }
    /// Lists, sets or clears alarms.
    AlarmRequest {
        1 action: i32 [int32] ALARM_ACTIONS,
    }
    /// The alarms that are raised.
    AlarmResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 alarms: Vec<Alarm> [message, repeated],
    }
    /// One of them.
    Alarm {
        1 member_id as "memberID": u64 [uint64],
        2 alarm: i32 [int32] ALARM_KINDS,
    }
    /// Asks for a hash of all keys at a revision, or at the present one.
    HashRequest {
        1 revision: i64 [int64],
    }
    HashResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 hash: u32 [uint32],
    }
}
