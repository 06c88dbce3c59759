//! Creates a new group from the disk of one survivor, when the old group will never have a quorum again. A group that
//! starts from a backup is created in the same way.
//!
//! [`salvage_state`] reads the disk of a stopped member: its newest snapshot and the whole log after it. Entries that
//! may not be committed are applied too: the leader may have acknowledged them, and this may be the last copy. So the
//! result may include entries that were never acknowledged. Entries that only other members had are lost, and it is
//! unknown how many those are.
//!
//! [`create_group`] writes a group of one member onto an empty disk: a snapshot at a chosen log index, and an empty log
//! after it. Indices and member ids, which are indices too, continue above all that the old group can have used: see
//! [`new_group_index`]. A replica then starts on that disk as after any restart.

use std::collections::{BTreeMap, BTreeSet};

use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use openraft::vote::RaftLeaderId as _;

use crate::identity::{self, IdentityFile, LoadError, PeerIdentity, SaveError};
use crate::limits::TERM_AND_INDEX_MAX;
use crate::log_store::{LogOpenError, LogStore, LogStoreOptions};
use crate::machine::{ApplyError, FrozenState, StateMachine};
use crate::platform::Platform;
use crate::snapshots::{SnapshotStore, UnusableSnapshot};
use crate::types::{
    CommittedLeaderId, LeaderId, LogId, Membership, Payload, RaftMember, SnapshotMeta, StoredMembership, Vote,
};

/// How far above the known indices a new group starts. Other members may have had entries that the survivor had not
/// received, but far fewer than this.
pub const NEW_GROUP_INDEX_GAP: u64 = 1 << 20;

/// The state of a stopped member.
#[derive(Debug)]
pub struct SalvagedState<M> {
    pub identity: PeerIdentity,
    /// Its state machine, with the whole log applied.
    pub machine: M,
    /// The last entry that its snapshot covers.
    pub snapshot: Option<LogId>,
    /// The last entry that it knows to be committed.
    pub committed: Option<LogId>,
    /// The last entry of its log. Later entries than `committed` may have been acknowledged or not.
    pub last: Option<LogId>,
    /// The last membership in its log.
    pub membership: StoredMembership,
    /// The highest term it has seen.
    pub term: u64,
}

/// Why a disk cannot be salvaged. It is left as it was.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The identity cannot be read.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// There is no identity of a member.
    #[error("no mesh membership found: {0}")]
    NoIdentity(String),
    #[error("no mesh membership found: {0}")]
    DamagedIdentity(String),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// The snapshots cannot be used.
    #[error(transparent)]
    Snapshot(#[from] UnusableSnapshot),
    /// The log has a command that this program does not know.
    #[error(transparent)]
    Unknown(#[from] ApplyError),
    /// The log cannot be read.
    #[error("cannot read the log: {0}")]
    Disk(#[from] std::io::Error),
    /// There is a gap between the snapshot and the log.
    #[error("log entry {0} is missing")]
    Gap(u64),
}

/// Why a group cannot be created on a disk.
#[derive(Debug, thiserror::Error)]
pub enum NewGroupError {
    /// The identity cannot be written.
    #[error(transparent)]
    Save(#[from] SaveError),
    /// The identity has a different id, or the membership would be invalid.
    #[error("not a member: {0}")]
    InvalidMember(String),
    /// The snapshot or the log cannot be written.
    #[error("cannot write the new log: {0}")]
    Disk(#[from] std::io::Error),
}

/// Reads the state of a stopped member into `machine`, which must be empty. Nothing else may use the disk meanwhile.
///
/// # Errors
/// [`SalvageError`].
pub async fn salvage_state<G: Platform, M: StateMachine>(
    disk: G::Disk,
    options: LogStoreOptions,
    machine: M,
) -> Result<SalvagedState<M>, SalvageError> {
    let identity = match identity::load(&disk)? {
        IdentityFile::Valid(identity) if identity.raft.is_some() => identity,
        IdentityFile::Valid(identity) => return read_attached_state::<G, M>(disk, identity, machine),
        IdentityFile::Missing => return Err(SalvageError::NoIdentity(format!("there is no {}", identity::FILE))),
        IdentityFile::Damaged(why) => {
            return Err(SalvageError::DamagedIdentity(format!("{} is damaged: {why}", identity::FILE)));
        }
    };
    let log = LogStore::<G>::open(disk.clone(), identity.incarnation, options).await?;
    let read = read_state(disk, identity, log.clone(), machine).await;
    if let Err(fault) = log.stop().await {
        tracing::warn!(%fault, "the log stopped with a fault after it was read");
    }
    read
}

/// An attached host has only its last snapshot, all of which is committed.
fn read_attached_state<G: Platform, M: StateMachine>(
    disk: G::Disk,
    identity: PeerIdentity,
    mut machine: M,
) -> Result<SalvagedState<M>, SalvageError> {
    let newest = SnapshotStore::<G>::attached(disk).newest(None)?;
    let newest = newest.ok_or_else(|| UnusableSnapshot::Missing { needed: 0, damaged: Vec::new() })?;
    let SnapshotMeta { last_log_id: last, last_membership: membership } = newest.meta().clone();
    machine.restore(index(last.as_ref()), &mut newest.chunks())?;
    let term = last.map_or(0, |id| id.leader_id.term);
    Ok(SalvagedState { identity, machine, snapshot: last, committed: last, last, membership, term })
}

async fn read_state<G: Platform, M: StateMachine>(
    disk: G::Disk,
    identity: PeerIdentity,
    mut log: LogStore<G>,
    mut machine: M,
) -> Result<SalvagedState<M>, SalvageError> {
    let state = log.get_log_state().await?;
    let vote = log.read_vote().await?;
    let newest = SnapshotStore::<G>::new(disk).newest(state.last_purged_log_id.as_ref())?;
    let mut membership = StoredMembership::default();
    let mut applied = None;
    if let Some(newest) = &newest {
        applied = newest.meta().last_log_id;
        membership = newest.meta().last_membership.clone();
        machine.restore(index(applied.as_ref()), &mut newest.chunks())?;
    }
    let snapshot = applied;
    let end = state.last_log_id.map_or(0, |last| last.index + 1);
    // The snapshot may cover more than the log, if the log was truncated after it.
    let mut next = applied.map_or(0, |at| at.index + 1).max(state.last_purged_log_id.map_or(0, |at| at.index + 1));
    while next < end {
        let entries = log.limited_get_log_entries(next, end).await?;
        if entries.first().is_none_or(|entry| entry.log_id.index != next) {
            return Err(SalvageError::Gap(next));
        }
        for entry in entries {
            match entry.payload {
                Payload::Blank => {}
                Payload::Normal(command) => drop(machine.apply(entry.log_id.index, &command.0)?),
                Payload::Membership(of) => membership = StoredMembership::new(Some(entry.log_id), of),
            }
            next = entry.log_id.index + 1;
            applied = Some(entry.log_id);
        }
    }
    machine.batch_applied(index(applied.as_ref()));
    let committed = log.read_committed().await?.max(snapshot);
    let terms = [vote.map(|vote| vote.leader_id.term), applied.map(|at| at.committed_leader_id().term)];
    let term = terms.into_iter().flatten().max().unwrap_or(0);
    let last = applied.max(state.last_log_id);
    Ok(SalvagedState { identity, machine, snapshot, committed, last, membership, term })
}

fn index(log_id: Option<&LogId>) -> u64 {
    log_id.map_or(0, |at| at.index)
}

/// The index at which a new group starts: [`NEW_GROUP_INDEX_GAP`] above every known index, of the survivor and of other
/// sources (`seen`).
#[must_use]
pub fn new_group_index<M>(salvage: &SalvagedState<M>, seen: u64) -> u64 {
    let ids = salvage.membership.membership().nodes().map(|(id, _)| *id).max().unwrap_or(0);
    let known = [index(salvage.last.as_ref()), ids, salvage.identity.raft.unwrap_or(0), seen];
    known.into_iter().max().unwrap_or(0).saturating_add(NEW_GROUP_INDEX_GAP).min(TERM_AND_INDEX_MAX - 1)
}

/// Creates a group of one member on an empty disk, with this identity, whose id must be `at`, and this state.
/// Everything is durable when this returns. After an interruption the disk must not be used.
///
/// # Errors
/// [`NewGroupError`].
pub async fn create_group<G: Platform>(
    disk: G::Disk,
    options: LogStoreOptions,
    identity: &PeerIdentity,
    term: u64,
    at: u64,
    state: impl FrozenState,
) -> Result<(), NewGroupError> {
    let id = identity
        .raft
        .filter(|id| *id == at)
        .ok_or_else(|| NewGroupError::InvalidMember(format!("its id must be {at}")))?;
    let PeerIdentity { peer, incarnation, host, .. } = identity.clone();
    let log_id = LogId { leader_id: CommittedLeaderId::new(term, id), index: at };
    let members = BTreeMap::from([(id, RaftMember { peer, incarnation, host })]);
    let membership = Membership::new(vec![BTreeSet::from([id])], members);
    let membership = membership.map_err(|error| NewGroupError::InvalidMember(error.to_string()))?;
    let last_membership = StoredMembership::new(Some(log_id), membership);
    let meta = SnapshotMeta { last_log_id: Some(log_id), last_membership };
    SnapshotStore::<G>::new(disk.clone()).write(meta, state).await?;
    let mut log = LogStore::<G>::create(disk.clone(), incarnation, options).await?;
    log.purge(log_id).await?;
    log.save_committed(Some(log_id)).await?;
    // This write is waited for, and the earlier ones become durable with it.
    log.save_vote(&Vote { leader_id: LeaderId { term, node_id: id }, committed: false }).await?;
    log.stop().await.map_err(std::io::Error::other)?;
    Ok(identity::save(&disk, identity).await?)
}
