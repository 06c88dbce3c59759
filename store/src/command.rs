//! The commands of the store, a closed set. Clients send them, the leader attests them, and the log stores them.
//!
//! A client sends a [`StoreRequest`]. The leader decodes it first, because nothing may get into the log that would stop
//! a replica. It adds the sender, which the transport has verified, and the time. The result is the [`Command`] that
//! every replica applies.
//!
//! The formats that are stored and sent are separate types, with golden files. Only this module and its submodules know
//! how bytes are made.

pub(crate) mod codec;
pub mod deploy_batch;
pub(crate) mod entry_v1;
pub(crate) mod outcome_v1;
pub mod range_txn;
mod range_v1;
pub(crate) mod record_v1;
mod relation;
pub(crate) mod v1;

use std::sync::Arc;

use bytes::Bytes;

use mgmt_consensus::PeerId;

use crate::model::event::{LeaseId, ValueBytes};
use crate::model::host::HostName;
use crate::model::key::{Key, Space};
use crate::model::limits::{LEVEL_ATTACHED, LEVEL_DEPLOYS, LEVEL_RANGES, LEVEL_SCALE, LEVEL_SHARES};
use crate::model::outcome::{CommandOutcome, PeerRole};
use crate::model::record::{FeatureLevels, PeerAbsence, PeerRecord, TokenRecord};
use crate::model::revision::Revision;

pub use codec::DecodeError;
pub use relation::Relation;

pub(crate) use record_v1::StoredRecord;

/// A command, as the log stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The sender.
    pub origin: Origin,
    /// The leader's time at the proposal, in milliseconds since 1970. The store's time is the highest value so far, so
    /// it never goes back, but it must not stand still either.
    ///
    /// A leader therefore sends its own clock, or [the store's time](crate::Keyspace::now_ms) plus the time since it
    /// took over, whichever is later. Otherwise a single leader whose clock was years ahead would stop the time for all
    /// later ones, and the rate limits of hosts would never refill.
    pub at_ms: u64,
    /// The request of the client.
    pub request: StoreRequest,
}

/// The sender of a request. The leader attests it from the certificate of the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The host.
    pub host: HostName,
    /// The peer. A host that is set up again becomes another peer.
    pub peer: PeerId,
    /// The role in its certificate. The registry may restrict it further.
    pub role: PeerRole,
}

/// A request, as a client sends it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreRequest {
    /// Makes it safe to repeat the request: it is applied once, and has one outcome.
    pub idempotency_key: Option<IdempotencyKey>,
    /// What to do.
    pub body: CommandBody,
}

/// Number of a command in a session. Numbers increase, with or without gaps. A session has one command in flight at a
/// time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The id of the session.
    pub session: u64,
    /// The number of the command.
    pub sequence: u64,
}

/// What a request does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandBody {
    /// Writes a key of `k/` or `m/`.
    Put { key: Key, value: ValueBytes, lease: Option<LeaseId> },
    /// Deletes a key of `k/` or `m/`.
    Delete { key: Key },
    /// Deletes all keys with this prefix, in `k/` or `m/`.
    DeletePrefix { prefix: Prefix },
    /// Compares, then applies one of two lists as a whole.
    Txn(Txn),
    /// Opens a lease for the sender.
    LeaseGrant { ttl_s: u32 },
    /// Ends a lease, and deletes all keys on it.
    LeaseRevoke { lease: LeaseId },
    /// Ends leases that were not renewed; the leader sends this. Leases that have ended already are skipped.
    LeaseExpire { leases: Vec<LeaseId> },
    /// Acquires a lock (a `count` of 1) or a semaphore (up to `count` holders). It is released when the lease ends.
    Acquire { lock: Key, lease: LeaseId, count: u32, wait: bool },
    /// Releases a lock, or stops waiting for it.
    Release { lock: Key, lease: LeaseId },
    /// Stages changes of the sender's exports until they are published. A higher generation drops the changes of a
    /// lower one.
    ExportStage { generation: u64, changes: Vec<ExportChange> },
    /// Publishes changes of the sender's exports in one step: those staged under this generation, which must be
    /// `staged` in number, and `changes`. `base` is the revision of the manifest that they are based on; zero: there is
    /// none.
    ExportPublish { generation: u64, base: Revision, staged: u32, changes: Vec<ExportChange> },
    /// Removes all exports of a host that will not come back.
    ExportForget { host: HostName },
    /// Adds a peer to the registry. The revision of the outcome identifies this admission, and is never used again.
    PeerAdmit { host: HostName, peer: PeerRecord, replace: bool },
    /// Updates what a peer reports about itself.
    PeerUpdate {
        host: HostName,
        addresses: Vec<Arc<str>>,
        zone: Vec<Arc<str>>,
        versions: FeatureLevels,
        key_hash: [u8; 32],
    },
    /// Removes a peer from the registry. Its exports stay.
    PeerRemove { host: HostName },
    /// Stores a new token.
    TokenCreate { id: Arc<str>, token: TokenRecord },
    /// Uses a token for a host, if it was used exactly `used` times before.
    TokenConsume { id: Arc<str>, host: HostName, used: u32 },
    /// Removes a token.
    TokenRevoke { id: Arc<str> },
    /// Sets the wanted number of masters: 1, 3, 5 or 7.
    IdealSize { masters: u8 },
    /// Allows hosts that match a pattern to write under a prefix of `k/`.
    Allow { hosts: Arc<str>, prefix: Arc<str> },
    /// Removes such a rule.
    Disallow { hosts: Arc<str>, prefix: Arc<str> },
    /// Raises the feature level, which allows the commands that need it.
    FeatureLevel { level: u32 },
    /// Opens a session for the sender.
    SessionOpen,
    /// Closes a session.
    SessionClose { session: u64 },
    /// Uses a token and adds a peer to the registry, with the role of the token. `proof` is the token's signature of the
    /// [`admission_statement`]: without the secret, no master can use a token.
    PeerJoin { token: Arc<str>, host: HostName, peer: PeerRecord, proof: [u8; 64] },
    /// Stores a token that a majority of the masters has approved; the leader sends this.
    TokenGrant { id: Arc<str>, token: TokenRecord },
    /// Records that a host is absent, or that it is back. Only the leader sends it.
    PeerAbsent { host: HostName, absence: Option<PeerAbsence> },
    /// Compares, reads and writes ranges of `k/` in one step.
    RangeTxn(range_txn::RangeTxn),
    /// Opens a lease for such transactions. Every host that may write all its keys can use, renew and end it.
    SharedLeaseGrant { ttl_s: u32 },
    /// A [`CommandBody::RangeTxn`] of the user who writes below these prefixes of names. If there is little data below
    /// them, it may use the room that is kept for such users.
    SmallUserTxn { prefixes: Vec<Arc<str>>, txn: range_txn::RangeTxn },
    /// Writes reports or permits of many hosts in a deploy. Only the leader sends it.
    DeployBatch(deploy_batch::DeployBatch),
}

impl CommandBody {
    /// The lowest feature level at which it may enter the log.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::SmallUserTxn { .. } => LEVEL_SCALE,
            // Older programs cannot decode such keys.
            _ if self.names(Key::is_binary, |_| false) => LEVEL_SCALE,
            _ if self
                .names(|key| key.space() == Space::Deploys, |prefix| Space::of(prefix) == Some(Space::Deploys)) =>
            {
                LEVEL_DEPLOYS
            }
            Self::Put { .. }
            | Self::Delete { .. }
            | Self::DeletePrefix { .. }
            | Self::Txn(_)
            | Self::LeaseGrant { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseExpire { .. }
            | Self::Acquire { .. }
            | Self::Release { .. }
            | Self::ExportStage { .. }
            | Self::ExportPublish { .. }
            | Self::ExportForget { .. }
            | Self::PeerAdmit { .. }
            | Self::PeerUpdate { .. }
            | Self::PeerRemove { .. }
            | Self::TokenCreate { .. }
            | Self::TokenConsume { .. }
            | Self::TokenRevoke { .. }
            | Self::IdealSize { .. }
            | Self::Allow { .. }
            | Self::Disallow { .. }
            | Self::FeatureLevel { .. }
            | Self::SessionOpen
            | Self::SessionClose { .. } => 0,
            Self::PeerJoin { .. } | Self::TokenGrant { .. } => LEVEL_SHARES,
            Self::PeerAbsent { .. } => LEVEL_ATTACHED,
            Self::RangeTxn(_) | Self::SharedLeaseGrant { .. } => LEVEL_RANGES,
            Self::DeployBatch(_) => LEVEL_SCALE,
        }
    }

    /// Whether it has such a key or such a prefix.
    fn names(&self, is_key: fn(&Key) -> bool, is_prefix: fn(&str) -> bool) -> bool {
        let in_comparison = |compare: &Compare| match compare {
            Compare::Key(key, _) => is_key(key),
            Compare::Empty(prefix) => is_prefix(prefix.as_str()),
        };
        let in_change = |change: &TxnOp| match change {
            TxnOp::Put { key, .. } | TxnOp::Delete { key } => is_key(key),
            TxnOp::DeletePrefix { prefix } => is_prefix(prefix.as_str()),
        };
        match self {
            Self::Put { key, .. }
            | Self::Delete { key }
            | Self::Acquire { lock: key, .. }
            | Self::Release { lock: key, .. } => is_key(key),
            Self::DeletePrefix { prefix } => is_prefix(prefix.as_str()),
            Self::Txn(txn) => {
                txn.compare.iter().any(in_comparison) || txn.then.iter().chain(&txn.otherwise).any(in_change)
            }
            Self::RangeTxn(txn) => txn.written_keys().any(|key| key.name().is_some() && is_key(key)),
            _ => false,
        }
    }
}

/// The bytes that a joining host signs with its token, for [`CommandBody::PeerJoin`].
#[must_use]
pub fn admission_statement(host: &HostName, peer: PeerId, key_hash: &[u8; 32]) -> Vec<u8> {
    [&b"mgmt admit 1\0"[..], &peer.0.to_le_bytes(), key_hash, host.as_str().as_bytes()].concat()
}

/// A prefix of keys that all belong to one space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prefix(Arc<str>);

impl Prefix {
    /// Parses a prefix. It must belong to one space and be no longer than a key.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_valid =
            text.len() <= crate::model::limits::KEY_BYTES_MAX && crate::model::key::Space::of(text).is_some();
        (is_valid && !text.chars().any(char::is_control)).then(|| Self(text.into()))
    }

    /// The prefix as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Txn {
    /// The comparisons, which must all hold.
    pub compare: Vec<Compare>,
    /// Applied if they hold.
    pub then: Vec<TxnOp>,
    /// Applied if they do not.
    pub otherwise: Vec<TxnOp>,
}

/// One comparison of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Compare {
    /// A key passes a test. A key that does not exist has version, revisions and lease 0, and no value.
    Key(Key, Test),
    /// No key has this prefix.
    Empty(Prefix),
}

/// A test of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Test {
    /// Its value is (`true`) or is not (`false`) this one.
    Value(bool, ValueBytes),
    /// Its [version](crate::model::event::KeyEntry::version).
    Version(Relation, u64),
    /// The revision of its last write.
    Modify(Relation, Revision),
    /// The revision of its creation.
    Create(Relation, Revision),
    /// Its lease; 0 is none.
    Lease(Relation, u64),
    /// Whether it exists.
    Present(bool),
}

/// One change of a transaction. Changes are applied in their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnOp {
    /// As [`CommandBody::Put`].
    Put { key: Key, value: ValueBytes, lease: Option<LeaseId> },
    /// As [`CommandBody::Delete`].
    Delete { key: Key },
    /// As [`CommandBody::DeletePrefix`].
    DeletePrefix { prefix: Prefix },
}

/// One export that is added, changed or withdrawn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportChange {
    /// The kind of resource.
    pub kind: Arc<str>,
    /// Its name.
    pub name: Arc<str>,
    /// Its contents; `None` withdraws it.
    pub value: Option<ValueBytes>,
}

impl StoreRequest {
    /// Creates a request that is not safe to repeat.
    #[must_use]
    pub fn unnumbered(body: CommandBody) -> Self {
        Self { idempotency_key: None, body }
    }
}

impl CommandOutcome {
    /// Encodes the outcome for sending.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        outcome_v1::encode(self)
    }

    /// Decodes a received outcome.
    ///
    /// # Errors
    /// If the bytes are not an outcome, or have an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        outcome_v1::decode(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_mention_of_a_deploy_needs_its_level() {
        let level = |text: &str| {
            let key = Key::parse(text).unwrap();
            let compared = Txn { compare: vec![Compare::Key(key.clone(), Test::Present(true))], ..Txn::default() };
            let otherwise = Txn { otherwise: vec![TxnOp::Delete { key: key.clone() }], ..Txn::default() };
            let release = CommandBody::Release { lock: key.clone(), lease: LeaseId(1) };
            [CommandBody::Delete { key }, CommandBody::Txn(compared), CommandBody::Txn(otherwise), release]
                .map(|body| body.level())
        };
        assert_eq!((level("k/a"), level("d/site/turn")), ([0; 4], [LEVEL_DEPLOYS; 4]));
    }
}
