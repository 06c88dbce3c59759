//! Answers the calls of the API from the store of one member.
//!
//! A member that has started again may have an older state than it has shown before, or none. So nothing is answered
//! until a majority has confirmed the state once: an empty store would tell a database that it has no primary.

mod keys;
mod leases;
mod locks;
mod maintenance;
mod requests;
mod responses;
mod shown;
pub mod watches;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_mesh::control::key_watch::OlderChanges;
use mgmt_store::client::ReadConsistency;
use mgmt_store::client::watch::WatchPosition;
use mgmt_store::state::machine::StoreView;
use mgmt_store::{
    CommandBody, CommandEffect, LeaseId, PeerRole, Proposer, ReplicatedStoreClient, Revision, StoreCallError,
};
use tokio::sync::SemaphorePermit;

use crate::access::Caller;
use crate::messages::{HeaderOnly, ResponseHeader};
use crate::status::Status;

use shown::{LeaseIds, signed};

/// The version of etcd that this API reports. Clients choose their paths and features by it: Kubernetes asks watches for
/// their progress from this one on.
pub(crate) const ETCD_VERSION: &str = "3.5.13";
/// The time limit of a call: several elections.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A call that requires a leader fails after this time without one.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// An answer of the leader shows for this long that there is one.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The member on which the API runs.
#[derive(Debug, Clone)]
pub struct MemberIdentity {
    /// The id of its mesh.
    pub cluster: u64,
    /// Its own id.
    pub id: u64,
    /// Its host name.
    pub host: String,
    /// The role in its certificate.
    pub role: PeerRole,
}

/// The facts of Raft that the client of the store does not have.
pub trait RaftFacts: Send + Sync {
    /// The term of the last applied entry, which never falls.
    fn applied_term(&self) -> u64;
    /// The [id](MemberIdentity::id) of the leader.
    fn leader(&self) -> Option<u64>;
    /// Asks the leader once how long a lease lasts. `None` without an answer.
    fn lease_time_left(&self, lease: LeaseId, limit: Duration) -> BoxFuture<'_, Option<Duration>>;
    /// Asks the masters for the next changes of keys with a prefix.
    fn older_changes(&self, _prefix: String, _after: WatchPosition) -> BoxFuture<'_, OlderChanges> {
        Box::pin(async { OlderChanges::Compacted })
    }
}

/// The API on one member.
pub struct Service<P> {
    client: ReplicatedStoreClient<P>,
    member: MemberIdentity,
    raft: Arc<dyn RaftFacts>,
    lease_ids: LeaseIds,
    /// The highest revision that a majority has confirmed, or 0.
    confirmed: AtomicU64,
    /// Until this moment, the last confirmation shows that there is a leader.
    has_leader_until_ms: AtomicU64,
}

impl<P: Proposer> Service<P> {
    /// Creates the API for the member of this client.
    pub fn new(client: ReplicatedStoreClient<P>, member: MemberIdentity, raft: Arc<dyn RaftFacts>) -> Self {
        let lease_ids = LeaseIds::of_mesh(member.cluster);
        Self { client, member, raft, lease_ids, confirmed: AtomicU64::new(0), has_leader_until_ms: AtomicU64::new(0) }
    }

    /// Waits until calls can be answered. Call it before each of them.
    ///
    /// # Errors
    /// No majority has confirmed the state since the start.
    pub async fn ready(&self) -> Result<(), Status> {
        if self.confirmed.load(Ordering::Relaxed) == 0 {
            self.catch_up(CALL_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Checks that a majority can be reached.
    ///
    /// # Errors
    /// "No leader".
    pub async fn require_leader(&self) -> Result<(), Status> {
        if self.client.now_ms() < self.has_leader_until_ms.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.catch_up(LEADER_TIMEOUT).await
    }

    /// Waits until that check fails. It asks, because an attached host hears from its feeder too seldom to notice.
    pub async fn leader_lost(&self) -> Status {
        loop {
            self.client.sleep(LEADER_CHECK_INTERVAL).await;
            if let Err(status) = self.require_leader().await {
                return status;
            }
        }
    }

    pub(crate) fn header_only(&self) -> Result<HeaderOnly, Status> {
        Ok(HeaderOnly { header: self.header(self.view(|view| view.revision)?) })
    }

    fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        let (MemberIdentity { cluster, id, .. }, raft_term) = (&self.member, self.raft.applied_term());
        Some(ResponseHeader { cluster_id: *cluster, member_id: *id, revision: signed(revision.0), raft_term })
    }

    /// Waits until the local state has everything that any client has received before.
    async fn catch_up(&self, limit: Duration) -> Result<(), Status> {
        let valid_until_ms = self.client.now_ms() + LEADER_CHECK_INTERVAL.as_millis() as u64;
        let read = self.client.read(ReadConsistency::Linearizable(limit), |_| ()).await?;
        self.confirmed.fetch_max(read.revision.0, Ordering::Relaxed);
        self.has_leader_until_ms.fetch_max(valid_until_ms, Ordering::Relaxed);
        Ok(())
    }

    /// Runs a read of the local state. The next member of this host empties that state when it starts, so a read that
    /// returns an older revision than was confirmed before it has failed.
    fn checked<T>(&self, read: impl FnOnce() -> Result<(Revision, T), Status>) -> Result<(Revision, T), Status> {
        let confirmed = Revision(self.confirmed.load(Ordering::Relaxed));
        Some(read()?).filter(|(revision, _)| *revision >= confirmed).ok_or(Status::STOPPED)
    }

    fn view<T>(&self, reader: impl FnOnce(StoreView<'_>) -> T) -> Result<T, Status> {
        Ok(self.checked(|| Ok(self.client.local_state().view(|view| (view.revision, reader(view)))))?.1)
    }

    async fn wait_for_turn<'a>(&self, caller: &'a Caller) -> Result<SemaphorePermit<'a>, StoreCallError> {
        tokio::select! {
            biased;
            turn = caller.writes.acquire() => Ok(turn.expect("the semaphore is never closed")),
            () = self.client.sleep(CALL_TIMEOUT) => Err(StoreCallError::Unavailable),
        }
    }

    /// Has a command applied once, also to the local state.
    async fn write(&self, caller: &Caller, body: CommandBody) -> Result<(Revision, CommandEffect), StoreCallError> {
        let _turn = self.wait_for_turn(caller).await?;
        if mutant::is(Mutant::WriteAnsweredBeforeApply) {
            return self.client.call(body, CALL_TIMEOUT).await;
        }
        let (revision, effect) = self.client.call_and_apply(body, CALL_TIMEOUT).await?;
        self.confirmed.fetch_max(revision.0, Ordering::Relaxed);
        Ok((revision, effect))
    }
}
