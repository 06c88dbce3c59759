//! All limits of this crate, each with its reason.

use std::time::Duration;

/// Bytes of a command in the log. Transactions of the store have at most 2 MiB; the rest is for their envelope.
pub const COMMAND_BYTES_MAX: usize = (2 << 20) + (64 << 10);
/// Bytes of a message between two members: a batch of commands, or one of the largest.
pub const FRAME_BYTES_MAX: usize = 4 << 20;
/// Entries in one append message, if [`APPEND_BYTES_MAX`] allows this many.
pub const APPEND_ENTRIES_MAX: u64 = 4096;
/// Bytes of entries in one append message. A single larger entry is sent alone.
pub const APPEND_BYTES_MAX: usize = 1 << 20;
/// Entries that are applied as one batch. Readers see them and proposers get their results after the batch.
pub const APPLY_ENTRIES_MAX: u64 = 256;
/// Bytes of a snapshot chunk. Small, so that more urgent messages never wait long for it.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 256 << 10;
/// Bytes of a snapshot as it is sent. The store has at most 256 MiB, and the encoding adds less than that again.
pub const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;
/// Requests of other members that are processed at once: this many Raft messages, and this many client requests.
pub const REQUESTS_MAX: usize = 512;
/// Members of the Raft group, voters and learners. Each of them costs the leader work with every write.
pub const RAFT_MEMBERS_MAX: usize = 32;
/// Highest term and highest log index that are accepted from other members. Reaching it takes two thousand years at a
/// million per second, so a higher number is forged. The limit leaves room to count on without an overflow.
pub const TERM_AND_INDEX_MAX: u64 = 1 << 56;
/// How far a term may be ahead of the local one: an election every second for half a year.
///
/// A member that was away for longer has been removed by then and rejoins under a new id. A forger needs more than four
/// thousand million accepted messages, each of them synced to a disk, to push the group to [`TERM_AND_INDEX_MAX`],
/// where it would stop.
pub const TERM_LEAP_MAX: u64 = 1 << 24;
/// Bytes of a host name, as in the domain name system.
pub const HOST_NAME_BYTES_MAX: usize = 253;
/// Members in a membership that is decoded, which bounds the cost. The group itself has at most [`RAFT_MEMBERS_MAX`].
pub const MEMBERS_MAX: usize = 1024;
/// Sets of voters in one membership: two during a change, more only if another change interrupted it.
pub const CONFIGS_MAX: usize = 8;
/// Bytes of the metadata of a snapshot: the largest membership and some more.
pub const META_BYTES_MAX: usize = 512 << 10;
/// Longest deadline of a call. A longer one counts as this one.
pub const DEADLINE_MAX: Duration = Duration::from_secs(600);

/// What a deadline must allow for a message of this size: its time at 1 Mbit/s. A message that is repeated sooner
/// than it can arrive would fill a slow link for ever.
#[must_use]
pub const fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(250 * (bytes >> 15) as u64)
}

/// The longest wait for a message of this size to a peer that keeps responding: its time at 32 kbit/s.
#[must_use]
pub const fn slow_transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / 4)
}

/// The longest round trip between two masters that is supported.
pub const MASTER_ROUND_TRIP_MAX: Duration = Duration::from_millis(250);

/// Bytes of the readable reason for a rejection.
pub const REASON_BYTES_MAX: usize = 1024;
/// Parts of a zone, as in `continent/city/room/rack`.
pub const ZONE_DEPTH_MAX: usize = 8;
/// Bytes of one part of a zone.
pub const ZONE_BYTES_MAX: usize = 64;
/// Bytes of the file that stores the identity of a peer: a few lines, of which the host name is the longest.
pub const IDENTITY_BYTES_MAX: usize = 4096;
/// Bytes of records that are written and synced as one batch.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
pub const BATCH_RECORDS_MAX: usize = 4096;
/// Requests that wait for the log writer. openraft sends the next ones when these are done.
pub const WRITER_REQUESTS_MAX: usize = 4096;
/// Bytes of entries that wait for the log writer. Further requests wait until there is room.
pub const WRITER_BYTES_MAX: usize = 32 << 20;
/// Bytes of a journal segment: large enough that a new one is rarely needed, small enough that little space is unused.
pub const SEGMENT_BYTES: u64 = 16 << 20;
/// Old segments that are kept for reuse. Further ones are deleted.
pub const SPARE_SEGMENTS_MAX: usize = 2;
/// Bytes of disk space that are reserved for an orderly stop on a full disk.
pub const RESERVE_BYTES: u64 = 32 << 20;
/// Free space, in bytes, below which a host should not lead.
pub const FREE_SPACE_LOW_BYTES: u64 = 512 << 20;
/// Divisor of the disk size: a host should not lead with less free space than this fraction of its disk, either.
pub const FREE_SPACE_LOW_DIVISOR: u64 = 20;
/// Free space, in bytes, that is enough on any disk. The largest store, its snapshots and its log take less. A
/// twentieth of a large disk is more than many hosts ever have free; without this limit a mesh of such hosts would stay
/// at one master.
pub const FREE_SPACE_ENOUGH_BYTES: u64 = 2 << 30;
/// Recent entries kept in memory, for replication to healthy members.
pub const TAIL_ENTRIES_MAX: usize = 4096;
/// Bytes of the recent entries kept in memory.
pub const TAIL_BYTES_MAX: usize = 32 << 20;
/// Entries by which the index may lag behind the journal before it is updated.
///
/// An update wakes seven threads and writes to the disk twice, which delays the journal. A batch of this many entries
/// costs little more than a single entry does. Entries that the index lacks are read from the journal.
pub const INDEX_LAG_ENTRIES: u64 = 512;
/// The index has at most this many entries, the newest ones …
pub const INDEX_ENTRIES_MAX: u64 = 16_384;
/// … and none of more bytes than this. sled rewrites and caches whole pages, so large entries cost it many times their
/// size in memory and on disk. They take one read of the journal anyway.
pub const INDEX_ENTRY_BYTES_MAX: u32 = 1 << 10;
/// The index is not updated while that many entries come in less than this time. Most of them would be purged within
/// two minutes, and sled would write five times as many bytes as the journal.
pub const INDEX_BURST_TIME: Duration = Duration::from_secs(5);
/// Concurrent handshakes above which a client must first prove its source address. A flood from forged addresses then
/// costs only packets.
pub const HANDSHAKES_WITHOUT_RETRY_MAX: usize = 128;
/// Concurrent handshakes. Further ones are refused.
pub const HANDSHAKES_MAX: usize = 512;
/// Concurrent handshakes from one address. Proven and unproven source addresses are counted separately.
///
/// Two hosts together leave half of [`HANDSHAKES_MAX`] to others. A hundred processes on one machine that start at the
/// same moment stay below the limit.
pub const HANDSHAKES_PER_HOST_MAX: usize = 128;
/// Handshakes per second from one address on average. Each costs about a millisecond of CPU time.
pub const HANDSHAKES_PER_SECOND_MAX: u64 = 64;
/// Handshakes that may come at once from an address after a quiet period, as from many processes that start together.
pub const HANDSHAKES_BURST_MAX: u32 = 256;
/// Source addresses whose handshakes are counted.
pub const HANDSHAKE_SOURCES_MAX: usize = 4096;
/// Time limit for a handshake, and then for the first message of a member.
pub const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// Interval at which all connections are checked again. A connection can outlive its certificate by this time. A check
/// verifies one signature for each connection.
pub const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Concurrent pre-auth requests, which come from hosts without a certificate.
pub const PREAUTH_CONCURRENT_MAX: usize = 64;
/// Concurrent pre-auth requests from one address, so that one host cannot use up all of them.
pub const PREAUTH_PER_HOST_MAX: usize = 32;
/// Bytes of a pre-auth request, and of its response.
pub const PREAUTH_BYTES_MAX: usize = 64 << 10;
/// Time limit for a pre-auth request.
pub const PREAUTH_DEADLINE: Duration = Duration::from_secs(10);
/// Bytes that a pre-auth client may send before they are read: the largest request, and some more.
pub const PREAUTH_WINDOW_BYTES: u32 = 128 << 10;
/// Bytes that a member may send on one stream before they are read.
pub const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Bytes that a member may send on all streams before they are read: more than four full streams, so that none blocks
/// another.
pub const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Bytes that one connection buffers because they were sent and not yet acknowledged.
pub const SEND_WINDOW_BYTES: u64 = 8 << 20;
/// Initial congestion window of a connection. It is large, because hosts of a mesh are near each other.
pub const INITIAL_WINDOW_BYTES: u64 = 128 << 10;
/// Received packets after which an acknowledgement is sent at once. Fewer are acknowledged within 25 ms, or together
/// with other data.
pub const UNACKNOWLEDGED_PACKETS_MAX: u32 = 8;
/// Bytes of the socket's buffers in the kernel, if the kernel grants them.
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// Bytes from one peer on one lane that wait to be accepted. Above this, reading from the peer waits.
pub const PEER_INBOX_BYTES_MAX: usize = 4 << 20;
/// Bytes from all peers on one lane that wait to be accepted. Further messages are lost, as on a network.
pub const INBOX_BYTES_MAX: usize = 32 << 20;
/// Bytes of answers on one lane that wait until a peer reads them. Further answers are lost. The limit is the same as
/// for waiting requests, because requests that come in bulk have short answers.
pub const ANSWERS_BYTES_MAX: usize = 4 << 20;
/// Bytes that are written to a stream at once.
pub const WRITE_BYTES_MAX: usize = 256 << 10;
/// Addresses of one peer that are tried.
pub const ADDRESSES_MAX: usize = 8;
/// Inbound connections from members: the hosts of a feeder, and those that choose one or ask it.
pub const INBOUND_CONNECTIONS_MAX: usize = 2 * FEEDER_HOSTS_MAX;

/// Attached hosts of one feeder. Two feeders carry the largest registry.
pub const FEEDER_HOSTS_MAX: usize = 6000;
/// Processes with one identity that a feeder distinguishes: restarts and copies of a host.
pub const HOST_STARTS_MAX: usize = 4;
/// Bytes of entries in one answer to an attached host. A single larger entry is sent alone.
pub const BLOCK_BYTES_MAX: usize = 256 << 10;
/// Hosts in one request to gather answers.
pub const GATHER_HOSTS_MAX: usize = 512;
/// Bytes of a question for an attached host.
pub const QUESTION_BYTES_MAX: usize = 4 << 10;
/// Open questions for one attached host.
pub const HOST_QUESTIONS_MAX: usize = 64;
/// Bytes of a certificate, of which the host name is the largest part. Certificates of this program have about 600
/// bytes.
pub const CERTIFICATE_BYTES_MAX: usize = 2048;
/// Certificate authorities that are trusted at once: two during a rotation, and more if hosts are late with one.
pub const AUTHORITIES_MAX: usize = 4;
/// Bytes of a PEM file with keys or certificates: as many certificates as allowed, in base 64 with line ends.
pub const PEM_BYTES_MAX: usize = AUTHORITIES_MAX * CERTIFICATE_BYTES_MAX * 2;
