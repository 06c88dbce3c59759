//! The tables of the key space.

use std::collections::BTreeMap;

use crate::model::event::{KeyEntry, ValueBytes};
use crate::model::host::HostName;
use crate::model::key::Key;
use crate::model::outcome::{CommandEffect, CommandOutcome};
use crate::model::revision::Revision;
use crate::state::cow_map::CowMap;
use crate::state::deletions::Deletions;

/// The replicated tables. Cheap to clone; a snapshot is made from a clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tables {
    /// The log index of the last command.
    pub(crate) revision: Revision,
    /// The store's time: the highest time that any leader has sent.
    pub(crate) now_ms: u64,
    /// When expired sessions and staged exports were last removed.
    pub(crate) swept_ms: u64,
    /// Everything that can be read and watched.
    pub(crate) keys: CowMap<Key, KeyEntry>,
    /// Leases by their ids.
    pub(crate) leases: CowMap<u64, LeaseRecord>,
    /// Sessions by their ids.
    pub(crate) sessions: CowMap<u64, Session>,
    /// Export changes that are staged and not published yet.
    pub(crate) staged: BTreeMap<HostName, StagedExports>,
    /// Rate limits of the hosts that have sent commands lately.
    pub(crate) rates: BTreeMap<HostName, RateBucket>,
    /// The host to whose share a key counts.
    pub(crate) writers: CowMap<Key, HostName>,
    /// Where keys were deleted. `None` at feature levels that do not record that.
    pub(crate) deletions: Option<Deletions>,
}

/// Changes of a host's exports that are not published yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StagedExports {
    pub(crate) generation: u64,
    /// When the last of them was staged.
    pub(crate) at_ms: u64,
    /// Their size.
    pub(crate) bytes: u64,
    /// The sum of their hashes.
    pub(crate) digest: u64,
    pub(crate) changes: StagedChanges,
}

/// The new contents of exports; `None` withdraws one.
pub(crate) type StagedChanges = BTreeMap<Key, Option<ValueBytes>>;

/// A lease that has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The host that it belongs to.
    pub host: HostName,
    /// How long it lasts without renewal.
    pub ttl_s: u32,
    /// See [`CommandBody::SharedLeaseGrant`](crate::CommandBody::SharedLeaseGrant).
    pub is_shared: bool,
}

/// How many commands a host may still propose, as a token bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RateBucket {
    pub(crate) level: u64,
    pub(crate) at_ms: u64,
}

/// An open session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Session {
    pub(crate) host: HostName,
    /// When it was last used, by the leaders' time.
    pub(crate) used_ms: u64,
    /// Number and outcome of its last command. A refusal is kept too: a command that was reported as refused must not
    /// be applied later.
    pub(crate) last: Option<(u64, CommandOutcome)>,
}

impl Session {
    /// Size of the entries in the outcome that it keeps.
    pub(crate) fn answer_bytes(&self) -> u64 {
        match &self.last {
            Some((_, CommandOutcome { result: Ok(CommandEffect::RangeTxn(answer)), .. })) => answer.bytes(),
            _ => 0,
        }
    }
}
