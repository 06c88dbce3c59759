//! All limits of this crate, with their reasons. `apply` enforces them on every host alike. So changing one of them
//! changes the meaning of the log, and needs a new feature level.

/// Maximum size of a key.
pub const KEY_BYTES_MAX: usize = 4 << 10;
/// Maximum size of a value, and so of an exported resource. See [`LevelLimits`] for the values of `k/`.
pub const VALUE_BYTES_MAX: usize = 256 << 10;
/// Maximum number of operations in a transaction, and of comparisons.
pub const TXN_OPS_MAX: usize = 512;
/// Maximum size of all keys and values in a transaction below [`LEVEL_SCALE`], and of the exports that one command
/// stages.
pub const TXN_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a command as a client sends it. The log accepts a bit more, because the leader adds the sender.
pub const REQUEST_BYTES_MAX: usize = mgmt_consensus::limits::COMMAND_BYTES_MAX - (1 << 10);
/// Maximum number of changes under one revision where no other limit applies: a deleted prefix, or the end of leases.
/// It is a quarter of the history, so that no single command pushes everything else out of it.
pub const CHANGES_MAX: usize = HISTORY_EVENTS_MAX / 4;

/// Maximum size of the whole store. Above it, commands that add data are refused, and deleting still works.
pub const STORE_BYTES_MAX: u64 = 256 << 20;
/// What an entry adds to the size of the store besides its key and value. In memory, 150 bytes were measured.
pub const ENTRY_BYTES: u64 = 128;

/// Maximum number of events that are kept for watches.
pub const HISTORY_EVENTS_MAX: usize = 65_536;
/// Maximum size of these events.
pub const HISTORY_BYTES_MAX: usize = 64 << 20;

/// Maximum number of exports of a host.
pub const EXPORTS_MAX: usize = 1_000;
/// Maximum size of all exports of a host, including their keys.
pub const EXPORT_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of staged export changes: enough to replace all exports by others with new names.
pub const STAGED_MAX: usize = 2 * EXPORTS_MAX;
/// Staged export changes are dropped if they are not published within this time.
pub const STAGED_AGE_MS_MAX: u64 = 3_600_000;
/// Maximum size of the name of a resource kind, or of a namespace of maps.
pub const NAME_BYTES_MAX: usize = 255;

/// The feature level that brings shares for each host, and admissions that prove their token. It ends the rate limit.
pub const LEVEL_SHARES: u32 = 2;
/// From this feature level on, the announcements of a host are deleted when it leaves the registry.
pub const LEVEL_ANNOUNCEMENTS: u32 = 3;
/// From this feature level on, hosts that are not needed in the Raft group are attached, and absences are recorded.
pub const LEVEL_ATTACHED: u32 = 4;
/// From this feature level on, the store has the space of deploys, and tokens can give labels.
pub const LEVEL_DEPLOYS: u32 = LEVEL_ATTACHED;
/// The feature level that brings transactions on ranges, and shared leases.
pub const LEVEL_RANGES: u32 = 5;
/// The feature level that brings the sizes and keys of etcd, and what meshes of thousands of hosts need.
pub const LEVEL_SCALE: u32 = 6;

/// The limits that depend on the feature level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LevelLimits {
    /// Maximum size of a command as a client sends it.
    pub request_bytes: usize,
    /// Maximum size of a value of `k/`.
    pub value_bytes: usize,
    /// Maximum size of all keys and values in a transaction.
    pub txn_bytes: usize,
    /// Maximum size of the entries in the answer of a transaction on ranges in the log.
    pub answer_bytes: u64,
    /// The longest lease.
    pub lease_ttl_s: u32,
    /// Beyond [`RESERVED_BYTES`], this much of the store and of a share is only for users with little data.
    pub small_users_bytes: u64,
}

impl LevelLimits {
    /// From [`LEVEL_SCALE`] on. A request of etcd has at most 1.5 MiB, and each key in it may become a range of two.
    pub const LATEST: Self = Self {
        request_bytes: REQUEST_BYTES_MAX,
        value_bytes: 3 << 19,
        txn_bytes: 2 << 20,
        answer_bytes: 2 << 20,
        lease_ttl_s: u32::MAX,
        small_users_bytes: 8 * SMALL_USER_BYTES_MAX,
    };

    const EARLIER: Self = Self {
        request_bytes: TXN_BYTES_MAX + (63 << 10),
        value_bytes: VALUE_BYTES_MAX,
        txn_bytes: TXN_BYTES_MAX,
        answer_bytes: TXN_ANSWER_BYTES_MAX,
        lease_ttl_s: LEASE_TTL_S_MAX,
        small_users_bytes: 0,
    };

    /// The limits at a feature level.
    #[must_use]
    pub const fn at(level: u32) -> Self {
        if level >= LEVEL_SCALE { Self::LATEST } else { Self::EARLIER }
    }
}

/// A user of the etcd API has little data while the keys below its prefixes have at most this size.
pub const SMALL_USER_BYTES_MAX: u64 = 512 << 10;
/// Maximum number of these prefixes.
pub const USER_PREFIXES_MAX: usize = 128;
/// Maximum number of ranges in which the store remembers deletions.
pub const DELETED_RANGES_MAX: usize = 1_024;

/// Maximum nesting of transactions on ranges, the outermost included.
pub const TXN_DEPTH_MAX: usize = 4;
/// Maximum size of the entries in the answer of such a transaction below [`LEVEL_SCALE`], if it is in the log: its
/// session keeps the answer.
pub const TXN_ANSWER_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of entries that it reads. Every host does that while no other command can be applied.
pub const TXN_READS_MAX: usize = 65_536;
/// This much of a value that is compared or sorted counts as one more read. Large values would else take seconds.
pub const COMPARED_BYTES_PER_READ: usize = 1 << 10;
/// Such transactions leave this much of the store and of a share free, so that other programs cannot stop deploys,
/// exports and locks.
pub const RESERVED_BYTES: u64 = 4 << 20;
/// Shared leases leave this many of the leases of the mesh and of a host free, for the same reason.
pub const RESERVED_LEASES: u32 = 1_000;

/// Maximum size of the keys, map entries and locks that a host other than an admin has written last.
pub const HOST_BYTES_MAX: u64 = STORE_BYTES_MAX / 4;

/// Maximum number of waiters of such a host for one lock.
pub const HOST_WAITERS_MAX: usize = LOCK_WAITERS_MAX / 2;

/// Average number of commands that a host may propose per second, below [`LEVEL_SHARES`].
pub const PROPOSALS_PER_SECOND: u64 = 50;
/// Number of commands that a host may propose at once after a quiet time.
pub const PROPOSALS_BURST: u64 = 100;

/// Maximum number of leases in the mesh.
pub const LEASES_MAX: usize = 100_000;
/// Maximum number of leases of one host.
pub const LEASES_PER_HOST_MAX: u32 = 10_000;
/// Maximum number of keys on one lease. The end of the lease deletes them all under one revision.
pub const LEASE_KEYS_MAX: usize = 4_096;
/// The shortest lease, which is longer than a change of leaders. Shorter requests are rounded up.
pub const LEASE_TTL_S_MIN: u32 = 5;
/// The longest lease below [`LEVEL_SCALE`]: one day.
pub const LEASE_TTL_S_MAX: u32 = 86_400;
/// Maximum number of leases that one command ends.
pub const LEASES_EXPIRED_MAX: usize = 1_000;

/// Maximum number of holders of one semaphore.
pub const LOCK_HOLDERS_MAX: u32 = 256;
/// Maximum number of waiters for one lock.
pub const LOCK_WAITERS_MAX: usize = 256;

/// Maximum number of sessions in the mesh, besides those that [`SESSIONS_PER_HOST_MIN`] allows.
pub const SESSIONS_MAX: usize = 20_000;
/// From [`LEVEL_ATTACHED`] on, a host can have this many sessions, however many the others have.
pub const SESSIONS_PER_HOST_MIN: u32 = 16;
/// Maximum number of sessions of one host. If it opens another one, its least recently used session is closed.
pub const SESSIONS_PER_HOST_MAX: u32 = 256;
/// A session is closed when it was not used for this long, by the leaders' time.
pub const SESSION_AGE_MS_MAX: u64 = 3_600_000;

/// Maximum size of a report or a permit in a batch. Readers ignore longer ones from any writer.
pub const DEPLOY_RECORD_BYTES_MAX: usize = 8 << 10;

/// Maximum number of hosts in the registry.
pub const PEERS_MAX: usize = 10_000;
/// Maximum number of addresses of a host.
pub const ADDRESSES_MAX: usize = 16;
/// Maximum size of an address, and of one part of a zone.
pub const ADDRESS_BYTES_MAX: usize = 255;
/// Maximum number of parts of a zone, such as `a/b/c`.
pub const ZONE_PARTS_MAX: usize = 8;
/// Maximum number of valid tokens.
pub const TOKENS_MAX: usize = 1_000;
/// Maximum size of the id of a token.
pub const TOKEN_ID_BYTES_MAX: usize = 64;
/// Longest time until a token expires: one year.
pub const TOKEN_AGE_MS_MAX: u64 = 366 * 86_400_000;
/// Maximum number of rules that allow hosts to write under a prefix.
pub const RULES_MAX: usize = 1_000;

/// Target size of a section of a snapshot, before it is cut into the chunks that are stored and sent.
pub const SECTION_BYTES: usize = 64 << 10;
/// Maximum size of a section: one that is almost full, plus the largest item, which is a session with an answer.
pub const SECTION_BYTES_MAX: usize = SECTION_BYTES + mgmt_consensus::limits::COMMAND_BYTES_MAX;
/// Maximum number of items in a section.
pub const SECTION_ITEMS_MAX: usize = 4_096;

// The limits below concern one member or one client, not the meaning of the log. They may differ between versions.

/// Maximum size of the entries in the answer of a transaction that only reads: the whole store, at any past revision.
pub const READ_ANSWER_BYTES_MAX: u64 = STORE_BYTES_MAX;
/// Maximum number of entries that it reads: as many as the store and the history can have.
pub const READ_ENTRIES_MAX: usize = (STORE_BYTES_MAX / ENTRY_BYTES) as usize + HISTORY_EVENTS_MAX;
/// Users are warned when the room that they can use is filled to this percentage.
pub const FILLING_PERCENT: u64 = 80;
/// Maximum number of watches of one member. A watch costs about 100 bytes, and a comparison for every change.
pub const WATCHES_MAX: usize = 10_000;
/// Maximum size of one batch of a watch, unless a single event is larger.
pub const WATCH_BATCH_BYTES_MAX: usize = 1 << 20;
/// Maximum number of events that a watch reads at once. No command can be applied meanwhile.
pub const WATCH_SCAN_EVENTS_MAX: usize = 4096;
/// A watch without matching events reports its position after this many revisions. The history is many times longer, so
/// a client that resumes at the reported position does not find it gone.
pub const WATCH_REPORT_REVISIONS: u64 = 1024;
/// Maximum number of commands that one client has in flight. Each of them uses its own session.
pub const CLIENT_SESSIONS_MAX: usize = 8;
/// The same limit for a client that serves many users, such as all pipes of a host. It is the session limit of a host,
/// minus some sessions for its other clients and for those that an earlier run has left open.
pub const SHARED_CLIENT_SESSIONS_MAX: usize = 192;
/// Maximum number of leases that the leader ends per second. A partition that cuts off thousands of hosts must not fill
/// the log, and most of these hosts come back.
pub const EXPIRIES_PER_S_MAX: u64 = 1_000;
