//! Locks and semaphores. They are released when their holder has not renewed its lease in time.
//!
//! A holder that was suspended may continue for a moment although another client has the lock already. Its work in that
//! moment can be rejected by its fencing token, because every later holder has a higher one.

use std::fmt;
use std::time::Duration;

use crate::client::ReplicatedStoreClient;
use crate::client::session::{AttemptError, CallDeadline, Proposer, RetryDelays, StoreCallError};
use crate::command::CommandBody;
use crate::model::event::LeaseId;
use crate::model::key::{InvalidKey, Key};
use crate::model::outcome::{Clash, CommandEffect, CommandError, Missing};
use crate::model::record::LockRecord;
use crate::model::revision::Revision;

/// A lease is renewed after this fraction of its time, which leaves two more attempts before it ends.
const RENEW_PARTS: u64 = 3;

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

/// Why a lock is no longer held, or may not be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LockLost {
    /// Its lease has ended.
    #[error("the lock was lost: its lease has ended")]
    LeaseEnded,
    /// The lease could not be renewed in time, because the leader could not be reached.
    #[error("the lock may be lost: it could not be renewed in time")]
    NotRenewed,
}

/// A lock that is held. Release it with [`HeldLock::release`]. If it is only dropped, the next waiter gets the lock
/// when the lease has expired.
pub struct HeldLock<P> {
    client: ReplicatedStoreClient<P>,
    keep_alive: LeaseKeepAlive,
    fence: Revision,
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
        wanted: &[(&str, u32)],
        ttl_s: u32,
        wait: Duration,
        cancelled: impl Future<Output = ()>,
    ) -> Result<HeldLock<P>, LockError> {
        let locks: Result<Vec<_>, InvalidKey> =
            wanted.iter().map(|(name, count)| Key::lock(name).map(|lock| (lock, *count))).collect();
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
            // Renewals run beside the requests, so that a busy store does not cut them short.
            _ = self.keep_alive(&mut keep_alive) => Err(LockError::LeaseEnded),
            fence = all_acquired => fence,
        };
        match fence {
            Ok(fence) => Ok(HeldLock { client: self.clone(), keep_alive, fence }),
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

    /// Renews a lease until that fails. Cancel safe.
    async fn keep_alive(&self, keep_alive: &mut LeaseKeepAlive) -> LockLost {
        let proposer = &self.inner.proposer;
        loop {
            let renew_at = CallDeadline::at(keep_alive.renewed_ms + keep_alive.ttl_ms / RENEW_PARTS);
            if let Some(remaining) = renew_at.left(proposer) {
                proposer.sleep(remaining).await;
            }
            let expires_at = CallDeadline::at(keep_alive.renewed_ms + keep_alive.ttl_ms);
            let mut delays = RetryDelays::new();
            loop {
                let Some(remaining) = expires_at.left(proposer) else { return LockLost::NotRenewed };
                let sent_ms = proposer.now_ms();
                match proposer
                    .renew(keep_alive.lease, remaining.min(Duration::from_millis(keep_alive.ttl_ms / RENEW_PARTS)))
                    .await
                {
                    Ok(true) => {
                        keep_alive.renewed_ms = sent_ms;
                        break;
                    }
                    Ok(false) | Err(AttemptError::Stopped) => return LockLost::LeaseEnded,
                    Err(AttemptError::NoLeader | AttemptError::Unknown) => delays.wait_next(proposer, expires_at).await,
                }
            }
        }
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

    /// Runs `work` while it keeps the lock. The work is dropped if the lock is lost.
    ///
    /// # Errors
    /// If the lock was lost before the work was done.
    pub async fn run_while_held<T>(&mut self, work: impl Future<Output = T>) -> Result<T, LockLost> {
        tokio::select! {
            biased;
            lost = self.client.keep_alive(&mut self.keep_alive) => Err(lost),
            result = work => Ok(result),
        }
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
