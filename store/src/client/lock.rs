//! Locks and semaphores. They are released when their holder has not renewed its lease in time.
//!
//! A holder stops while a quarter of its lease is left, so that its work has ended before the next holder
//! begins. A holder that was suspended may continue for a moment although another client has the lock already. Its work
//! in that moment can be rejected by its fencing token, because every later holder has a higher one.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use mgmt_consensus::mutant::{self, Mutant};

use crate::client::ReplicatedStoreClient;
use crate::client::session::{AttemptError, CallDeadline, Proposer, RetryDelays, StoreCallError};
use crate::command::CommandBody;
use crate::model::event::LeaseId;
use crate::model::key::{InvalidKey, Key};
use crate::model::outcome::{Clash, CommandEffect, CommandError, Missing};
use crate::model::record::{LockClaim, LockRecord};
use crate::model::revision::Revision;
use crate::state::keyspace::Keyspace;

/// A waiter renews its lease after this fraction of its time. One attempt takes no longer than that either.
const WAITER_RENEW_PARTS: u64 = 3;
/// A holder renews more often, so that its work outlasts a missing leader for two thirds of the lease.
const HOLDER_RENEW_PARTS: u64 = 12;
/// The fraction of the lease that is left when its work has to stop, and the most time that this gives it.
const STOP_PARTS: u64 = 4;
const STOP_MS_MAX: u64 = 11_000;
/// The same for the moment at which the work has to be killed.
const KILL_PARTS: u64 = 20;
const KILL_MS_MAX: u64 = 1_000;

/// Why a lock was not acquired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LockError {
    /// The name is not valid for a lock.
    #[error("invalid lock name: {0}")]
    Name(#[from] InvalidKey),
    /// Others hold it, and the time for waiting is over.
    #[error("the lock is held by others")]
    Held,
    /// The lease ended while it waited for the lock: it was not renewed in time, or it was revoked.
    #[error("the lease ended while waiting for the lock")]
    LeaseEnded,
    /// The caller withdrew the request while it waited.
    #[error("the request for the lock was withdrawn")]
    Withdrawn,
    /// A command to the store failed.
    #[error(transparent)]
    Call(#[from] StoreCallError),
}

/// Why the work under a lock has to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LockLost {
    /// Its lease has ended.
    #[error("the lock was lost: its lease has ended")]
    LeaseEnded,
    /// The lease could not be renewed in time, because the leader could not be reached.
    #[error("the lock may be lost: it could not be renewed in time")]
    NotRenewed,
    /// Someone has asked the holder to give it up.
    #[error("the lock was broken with `mgmt locks --break`")]
    Broken,
}

/// How long the work under a lock may continue, unless the lease is renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseState {
    /// After this time, the work has to begin to stop.
    pub until_stop: Duration,
    /// After this time, it has to be killed: another holder may begin a moment later.
    pub until_kill: Duration,
    /// Why the work has to stop now. Once set, it stays.
    pub lost: Option<LockLost>,
}

/// A lock that is held. Release it with [`HeldLock::release`]. If it is only dropped, the next waiter gets the lock
/// when the lease has expired.
pub struct HeldLock<P> {
    client: ReplicatedStoreClient<P>,
    keep_alive: LeaseKeepAlive,
    fence: Revision,
    lost: Option<LockLost>,
}

impl<P> fmt::Debug for HeldLock<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldLock")
            .field("keep_alive", &self.keep_alive)
            .field("fence", &self.fence)
            .finish_non_exhaustive()
    }
}

/// A lease that is renewed regularly.
#[derive(Debug, Clone, Copy)]
struct LeaseKeepAlive {
    lease: LeaseId,
    ttl_ms: u64,
    /// When the last successful renewal was sent.
    renewed_ms: u64,
}

impl LeaseKeepAlive {
    /// The moment at which this fraction of the lease is left, or `ms_max` if that is less.
    fn before_end(&self, parts: u64, ms_max: u64) -> CallDeadline {
        CallDeadline::at(self.renewed_ms + self.ttl_ms - (self.ttl_ms / parts).min(ms_max))
    }

    fn stop_at(&self) -> CallDeadline {
        self.before_end(STOP_PARTS, if mutant::is(Mutant::LockStopsLate) { 0 } else { STOP_MS_MAX })
    }
}

impl<P: Proposer> ReplicatedStoreClient<P> {
    /// Acquires a lock, and waits at most `wait` while others hold it. With a `count` above 1, it is a semaphore
    /// with up to this many holders.
    ///
    /// If the future is dropped, the request ends when its lease expires.
    ///
    /// # Errors
    /// If the lock was not acquired.
    pub async fn lock(&self, name: &str, count: u32, ttl_s: u32, wait: Duration) -> Result<HeldLock<P>, LockError> {
        self.lock_all(&[(name, count)], ttl_s, wait, std::future::pending()).await
    }

    /// Acquires several locks with one lease, one after the other. There is no deadlock if all callers use the same
    /// order. Waits at most `wait`, and only until `cancelled` completes. Then nothing stays acquired.
    ///
    /// # Errors
    /// If not all of them were acquired. Then none is held.
    pub async fn lock_all(
        &self,
        wanted: &[(impl AsRef<str>, u32)],
        ttl_s: u32,
        wait: Duration,
        cancelled: impl Future<Output = ()>,
    ) -> Result<HeldLock<P>, LockError> {
        let locks: Result<Vec<_>, InvalidKey> =
            wanted.iter().map(|(name, count)| Key::lock(name.as_ref()).map(|lock| (lock, *count))).collect();
        let locks = locks?;
        let proposer = &self.inner.proposer;
        tokio::pin!(cancelled);
        let deadline = CallDeadline::after(proposer, wait);
        // The request itself takes time too, also if the caller does not want to wait for other holders.
        let call_timeout = wait.max(self.inner.publish_timeout);
        let renewed_ms = proposer.now_ms();
        let lease_grant = tokio::select! {
            biased;
            () = &mut cancelled => return Err(LockError::Withdrawn),
            lease_grant = self.grant(ttl_s, call_timeout) => lease_grant,
        };
        let (lease, ttl_s) = lease_grant?;
        let mut keep_alive = LeaseKeepAlive { lease, ttl_ms: u64::from(ttl_s) * 1000, renewed_ms };
        let all_acquired = async {
            let mut highest = Revision::ZERO;
            for (lock, count) in &locks {
                let request = CommandBody::Acquire { lock: lock.clone(), lease, count: *count, wait: !wait.is_zero() };
                highest = highest.max(self.acquire_lock(lock, request, lease, call_timeout, deadline).await?);
            }
            Ok(highest)
        };
        let fence = tokio::select! {
            biased;
            () = &mut cancelled => Err(LockError::Withdrawn),
            fence = self.renew_during(&mut keep_alive, all_acquired) => fence,
        };
        match fence {
            Ok(fence) => Ok(HeldLock { client: self.clone(), keep_alive, fence, lost: None }),
            Err(error) => {
                if let Err(revoke_error) = self.revoke(lease, self.inner.publish_timeout).await {
                    tracing::debug!(lease = lease.0, error = %revoke_error, "cannot end a lease, it will expire");
                }
                Err(error)
            }
        }
    }

    /// Acquires one lock for a lease that is renewed elsewhere. Returns the fencing token.
    async fn acquire_lock(
        &self,
        lock: &Key,
        request: CommandBody,
        lease: LeaseId,
        call_timeout: Duration,
        deadline: CallDeadline,
    ) -> Result<Revision, LockError> {
        match self.call(request, call_timeout).await {
            Ok((_, CommandEffect::Held { fence })) => Ok(fence),
            Ok((revision, CommandEffect::Waiting { .. })) => self.wait_for_lock(lock, lease, revision, deadline).await,
            Ok(_) => Err(StoreCallError::UnknownAnswer.into()),
            Err(StoreCallError::Refused(CommandError::Conflict(Clash::Held))) => Err(LockError::Held),
            Err(StoreCallError::Refused(CommandError::NotFound(Missing::Lease))) => Err(LockError::LeaseEnded),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until a lease holds the lock.
    async fn wait_for_lock(
        &self,
        lock: &Key,
        lease: LeaseId,
        requested_at: Revision,
        deadline: CallDeadline,
    ) -> Result<Revision, LockError> {
        let shared = &self.inner.shared;
        let acquired = async {
            loop {
                let revision = shared.revision();
                let mut claims = shared.read(|keyspace| keyspace.lock(lock)).into_iter().flat_map(LockRecord::claims);
                match claims.find(|claim| claim.lease == lease) {
                    Some(claim) if claim.fence > Revision::ZERO => return Ok(claim.fence),
                    // This replica has applied the request, so the claim existed and is gone.
                    None if revision >= requested_at => return Err(LockError::LeaseEnded),
                    Some(_) | None => shared.changed_since(revision).await,
                };
            }
        };
        let remaining = deadline.left(&self.inner.proposer).unwrap_or_default();
        tokio::select! {
            biased;
            fence = acquired => fence,
            () = self.inner.proposer.sleep(remaining) => Err(LockError::Held),
        }
    }

    /// Renews the lease of a waiter beside its requests, so that a busy store does not cut them short. It keeps its
    /// place while there is no leader, because a new leader extends all leases.
    async fn renew_during(
        &self,
        keep_alive: &mut LeaseKeepAlive,
        acquired: impl Future<Output = Result<Revision, LockError>>,
    ) -> Result<Revision, LockError> {
        let renewals = async { while self.renew_when_due(keep_alive, WAITER_RENEW_PARTS).await {} };
        let proposer = &self.inner.proposer;
        let fence = tokio::select! {
            biased;
            () = renewals => return Err(LockError::LeaseEnded),
            fence = acquired => fence?,
        };
        if proposer.now_ms() < keep_alive.renewed_ms + keep_alive.ttl_ms / HOLDER_RENEW_PARTS {
            return Ok(fence);
        }
        // The work starts with a whole lease.
        let ttl = Duration::from_millis(keep_alive.ttl_ms);
        tokio::select! {
            biased;
            true = self.renew_when_due(keep_alive, HOLDER_RENEW_PARTS) => Ok(fence),
            () = proposer.sleep(ttl) => Err(LockError::LeaseEnded),
        }
    }

    /// Renews a lease once, when this fraction of its time has passed, however long that takes. Returns `false` if the
    /// lease has ended. Cancel safe.
    async fn renew_when_due(&self, keep_alive: &mut LeaseKeepAlive, parts: u64) -> bool {
        let proposer = &self.inner.proposer;
        if let Some(remaining) = CallDeadline::at(keep_alive.renewed_ms + keep_alive.ttl_ms / parts).left(proposer) {
            proposer.sleep(remaining).await;
        }
        let mut delays = RetryDelays::new();
        loop {
            let sent_ms = proposer.now_ms();
            match proposer.renew(keep_alive.lease, Duration::from_millis(keep_alive.ttl_ms / WAITER_RENEW_PARTS)).await
            {
                Ok(true) => {
                    keep_alive.renewed_ms = sent_ms;
                    return true;
                }
                Ok(false) | Err(AttemptError::Stopped) => return false,
                Err(AttemptError::NoLeader | AttemptError::Unknown) => {
                    delays.wait_next(proposer, CallDeadline::at(u64::MAX)).await;
                }
            }
        }
    }

    /// Waits until the local state has this property.
    async fn wait_for_state(&self, has_property: impl Fn(&Keyspace) -> bool) {
        let shared = &self.inner.shared;
        let mut revision = shared.revision();
        while !shared.read(&has_property) {
            revision = shared.changed_since(revision).await;
        }
    }

    /// Asks a holder to stop its work and release its lock. Only an admin may ask another host.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`].
    pub async fn ask_to_release(&self, holder: &LockClaim, limit: Duration) -> Result<Revision, StoreCallError> {
        // The request is a key on the holder's lease, so it ends with the lock.
        self.put(Key::break_request(holder.lease.0, &holder.host), *b"", Some(holder.lease), limit).await
    }
}

impl<P: Proposer> HeldLock<P> {
    /// Fencing token: higher for every holder of this lock. Attach it to the work that the lock
    /// protects, and reject lower ones.
    #[must_use]
    pub fn fence(&self) -> Revision {
        self.fence
    }

    /// The lease of the lock. Keys on this lease are deleted when the lock is released or lost.
    #[must_use]
    pub fn lease(&self) -> LeaseId {
        self.keep_alive.lease
    }

    /// How long the work may continue from now.
    #[must_use]
    pub fn state(&self) -> LeaseState {
        let left = |deadline: CallDeadline| deadline.left(&self.client.inner.proposer).unwrap_or_default();
        let (until_stop, until_kill) =
            (left(self.keep_alive.stop_at()), left(self.keep_alive.before_end(KILL_PARTS, KILL_MS_MAX)));
        match self.lost {
            None => LeaseState { until_stop, until_kill, lost: None },
            lost @ Some(LockLost::LeaseEnded) => {
                LeaseState { until_stop: Duration::ZERO, until_kill: Duration::ZERO, lost }
            }
            lost => LeaseState { until_stop: Duration::ZERO, until_kill, lost },
        }
    }

    /// Runs `work` to its end, and keeps the lock meanwhile as long as it can. `notify` gets each new state, and has to
    /// end the work in the time that this gives.
    pub async fn hold_during<T>(&mut self, work: impl Future<Output = T>, mut notify: impl FnMut(LeaseState)) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                () = self.next_state() => notify(self.state()),
                result = &mut work => return result,
            }
        }
    }

    /// Runs `work` while it keeps the lock. The work is dropped when it has to stop.
    ///
    /// # Errors
    /// If the lock was lost before the work was done.
    pub async fn run_while_held<T>(&mut self, work: impl Future<Output = T>) -> Result<T, LockLost> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                () = self.next_state() => self.lost.map_or(Ok(()), Err)?,
                result = &mut work => return Ok(result),
            }
        }
    }

    /// Waits until the lease is renewed or the lock is lost. Cancel safe.
    async fn next_state(&mut self) {
        let Self { client, keep_alive, fence, lost } = self;
        if *lost == Some(LockLost::LeaseEnded) {
            return std::future::pending().await;
        }
        let (lease, proposer) = (keep_alive.lease, &client.inner.proposer);
        let until_stop = keep_alive.stop_at().left(proposer).unwrap_or_default();
        let request = Key::break_request(lease.0, &client.inner.host);
        *lost = tokio::select! {
            biased;
            () = client.wait_for_state(|state| state.revision() >= *fence && state.lease(lease).is_none()) => {
                Some(LockLost::LeaseEnded)
            }
            () = proposer.sleep(until_stop), if lost.is_none() => Some(LockLost::NotRenewed),
            () = client.wait_for_state(|state| state.get(request.as_str()).is_some()), if lost.is_none() => {
                Some(LockLost::Broken)
            }
            is_renewed = client.renew_when_due(keep_alive, HOLDER_RENEW_PARTS) => {
                if is_renewed { *lost } else { Some(LockLost::LeaseEnded) }
            }
        };
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// If that could not be sent. Then the next waiter gets the lock when the lease has expired.
    pub async fn release(self) -> Result<(), StoreCallError> {
        match self.client.revoke(self.keep_alive.lease, self.client.inner.publish_timeout).await {
            Ok(_) | Err(StoreCallError::Refused(CommandError::NotFound(Missing::Lease))) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
