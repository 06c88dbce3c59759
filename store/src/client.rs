//! The client of the replicated store on one host. Commands go through the log, and reads come from this host's
//! replica.
//!
//! Writes are linearizable and applied once. A read returns a consistent state with its revision, either the present
//! one of this replica or a linearizable one. A watch delivers every change once.

mod deletion;
pub mod host_exports;
mod lock;
mod publish;
pub mod replica_proposer;
pub mod session;
#[cfg(test)]
mod tests;
pub mod view;
pub mod watch;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::client::session::{AttemptError, CallDeadline, Proposer, RetryDelays, SessionPool, StoreCallError};
use crate::client::watch::{Filter, StoreWatch, StoreWatches, WatchError, WatchPosition};
use crate::command::{CommandBody, Prefix, Txn, TxnOp};
use crate::model::event::{KeyEntry, LeaseId, ValueBytes};
use crate::model::host::HostName;
use crate::model::key::{InvalidKey, Key, Space};
use crate::model::limits::{CLIENT_SESSIONS_MAX, SHARED_CLIENT_SESSIONS_MAX};
use crate::model::outcome::{CommandEffect, CommandError, Large};
use crate::model::range::KeyRange;
use crate::model::revision::Revision;
use crate::state::keyspace::Keyspace;
use crate::state::machine::StoreHandle;

pub use deletion::DeletedRange;
pub use lock::{HeldLock, LeaseState, LockError, LockLost};

/// How recent a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// The present state of this replica, also without a quorum. It may be as old as the last contact with the leader.
    Local,
    /// Linearizable read; needs a quorum. Waits for at most this time.
    Linearizable(Duration),
}

/// The result of a read, with its revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResult<T> {
    /// The revision of the state it was read from.
    pub revision: Revision,
    /// What was read.
    pub value: T,
}

/// The client of the store on one host. Clones share their sessions.
pub struct ReplicatedStoreClient<P> {
    inner: Arc<ClientInner<P>>,
}

struct ClientInner<P> {
    proposer: P,
    shared: Arc<StoreHandle>,
    watches: StoreWatches,
    sessions: SessionPool,
    host: HostName,
    /// Time limit for publishing exports. After it, the caller has to try again.
    publish_timeout: Duration,
    /// Generation of the last publication. Locked while one is in progress.
    publishing: tokio::sync::Mutex<u64>,
}

impl<P> Clone for ReplicatedStoreClient<P> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<P> fmt::Debug for ReplicatedStoreClient<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("host", &self.inner.host).finish_non_exhaustive()
    }
}

impl<P: Proposer> ReplicatedStoreClient<P> {
    /// Creates the client for the host of this name, whose replica has this state. `publish_timeout` limits the
    /// time that [`ReplicatedStoreClient::publish`] takes.
    #[must_use]
    pub fn new(
        proposer: P,
        shared: Arc<StoreHandle>,
        watches: StoreWatches,
        host: HostName,
        publish_timeout: Duration,
    ) -> Self {
        let inner = ClientInner {
            proposer,
            shared,
            watches,
            sessions: SessionPool::new(CLIENT_SESSIONS_MAX),
            host,
            publish_timeout,
            publishing: tokio::sync::Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Creates another client on the same host, with its own sessions and room for many commands at once. Use it for a
    /// client that serves many users.
    #[must_use]
    pub fn with_more_sessions(&self) -> Self
    where
        P: Clone,
    {
        let ClientInner { proposer, shared, watches, host, publish_timeout, .. } = &*self.inner;
        let inner = ClientInner {
            proposer: proposer.clone(),
            shared: shared.clone(),
            watches: watches.clone(),
            sessions: SessionPool::new(SHARED_CLIENT_SESSIONS_MAX),
            host: host.clone(),
            publish_timeout: *publish_timeout,
            publishing: tokio::sync::Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Has a command applied once, and returns the revision of its outcome.
    ///
    /// # Errors
    /// The error tells whether the command was applied, as far as that is known.
    pub async fn call(&self, body: CommandBody, limit: Duration) -> Result<(Revision, CommandEffect), StoreCallError> {
        let deadline = CallDeadline::after(&self.inner.proposer, limit);
        self.inner.sessions.call(&self.inner.proposer, body, deadline).await
    }

    /// As [`ReplicatedStoreClient::call`], but returns only when local reads include the command.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`].
    pub async fn call_and_apply(
        &self,
        body: CommandBody,
        limit: Duration,
    ) -> Result<(Revision, CommandEffect), StoreCallError> {
        let deadline = CallDeadline::after(&self.inner.proposer, limit);
        let (revision, effect) = self.inner.sessions.call(&self.inner.proposer, body, deadline).await?;
        if self.wait_for_revision(revision, deadline).await {
            Ok((revision, effect))
        } else {
            Err(StoreCallError::Unknown)
        }
    }

    /// This host's state.
    #[must_use]
    pub fn local_state(&self) -> &StoreHandle {
        &self.inner.shared
    }

    /// Writes a key of `k/`, or this host's entry of a map.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`].
    pub async fn put(
        &self,
        key: Key,
        value: impl Into<ValueBytes>,
        lease: Option<LeaseId>,
        limit: Duration,
    ) -> Result<Revision, StoreCallError> {
        let (revision, _) = self.call(CommandBody::Put { key, value: value.into(), lease }, limit).await?;
        Ok(revision)
    }

    /// The key of this host's entry of a map.
    ///
    /// # Errors
    /// If the name of the map is not valid.
    pub fn map_entry(&self, namespace: &str) -> Result<Key, InvalidKey> {
        let key = Key::parse(&format!("{}{namespace}/{}", Space::Maps.prefix(), self.inner.host))?;
        // A namespace with a slash would name another map and another host.
        if namespace.contains('/') { Err(InvalidKey::InvalidForm(Space::Maps)) } else { Ok(key) }
    }

    /// Deletes a key, and returns whether it existed.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`].
    pub async fn delete(&self, key: Key, limit: Duration) -> Result<(Revision, bool), StoreCallError> {
        let (revision, effect) = self.call(CommandBody::Delete { key }, limit).await?;
        Ok((revision, matches!(effect, CommandEffect::Deleted { count: 1.. })))
    }

    /// Deletes all keys with this prefix, in `k/` or `m/`, and returns their number. Many keys of `k/` go
    /// [in steps](ReplicatedStoreClient::delete_in_steps).
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`].
    pub async fn delete_prefix(&self, prefix: Prefix, limit: Duration) -> Result<(Revision, u32), StoreCallError> {
        let names = prefix.as_str().strip_prefix(Space::Keys.prefix()).map(KeyRange::with_prefix);
        let (revision, effect) = match (self.call(CommandBody::DeletePrefix { prefix }, limit).await, names) {
            (Err(StoreCallError::Refused(CommandError::TooLarge(Large::Changes))), Some(names)) => {
                let deleted = self.delete_in_steps(names, false, limit).await?;
                return Ok((deleted.revision, u32::try_from(deleted.count).unwrap_or(u32::MAX)));
            }
            (result, _) => result?,
        };
        let count = if let CommandEffect::Deleted { count } = effect { count } else { 0 };
        Ok((revision, count))
    }

    /// Compares, then applies one of two lists. Returns whether the comparisons held.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`].
    pub async fn txn(&self, txn: Txn, limit: Duration) -> Result<(Revision, bool), StoreCallError> {
        match self.call(CommandBody::Txn(txn), limit).await? {
            (revision, CommandEffect::Txn { held, .. }) => Ok((revision, held)),
            _ => Err(StoreCallError::UnknownAnswer),
        }
    }

    /// Applies all changes or none.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`].
    pub async fn apply_all(&self, then: Vec<TxnOp>, limit: Duration) -> Result<Revision, StoreCallError> {
        let (revision, _) = self.txn(Txn { then, ..Txn::default() }, limit).await?;
        Ok(revision)
    }

    /// Opens a lease, and returns how many seconds it lives without renewal. Renew it with
    /// [`ReplicatedStoreClient::renew`].
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`].
    pub async fn grant(&self, ttl_s: u32, limit: Duration) -> Result<(LeaseId, u32), StoreCallError> {
        match self.call(CommandBody::LeaseGrant { ttl_s }, limit).await? {
            (_, CommandEffect::Leased { lease, ttl_s }) => Ok((lease, ttl_s)),
            _ => Err(StoreCallError::UnknownAnswer),
        }
    }

    /// Ends a lease, and deletes the keys on it.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::call`].
    pub async fn revoke(&self, lease: LeaseId, limit: Duration) -> Result<Revision, StoreCallError> {
        let (revision, _) = self.call(CommandBody::LeaseRevoke { lease }, limit).await?;
        Ok(revision)
    }

    /// Waits, by the clock of the replica.
    pub async fn sleep(&self, time: Duration) {
        self.inner.proposer.sleep(time).await;
    }

    /// Milliseconds of that clock.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.inner.proposer.now_ms()
    }

    /// Renews a lease, in one attempt. `false`: the lease has ended.
    ///
    /// # Errors
    /// If the leader could not be reached.
    pub async fn renew(&self, lease: LeaseId, limit: Duration) -> Result<bool, AttemptError> {
        self.inner.proposer.renew(lease, limit).await
    }

    /// Reads one key.
    ///
    /// # Errors
    /// Only with [`ReadConsistency::Linearizable`]: the state was not available in time.
    pub async fn get(
        &self,
        key: &Key,
        consistency: ReadConsistency,
    ) -> Result<ReadResult<Option<KeyEntry>>, StoreCallError> {
        self.read(consistency, |keyspace| keyspace.get(key).cloned()).await
    }

    /// Reads up to `count` keys with this prefix, in their order, from `start` on. For the first page, pass the prefix.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::get`].
    pub async fn range(
        &self,
        prefix: &str,
        start: &str,
        count: usize,
        consistency: ReadConsistency,
    ) -> Result<ReadResult<Vec<(Key, KeyEntry)>>, StoreCallError> {
        self.read(consistency, |keyspace| {
            let entries = keyspace.range(start.max(prefix), KEYS_END).take_while(|(key, _)| key.starts_with(prefix));
            entries.take(count).map(|(key, entry)| (key.clone(), entry.clone())).collect()
        })
        .await
    }

    /// Reads the state between two commands.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::get`].
    pub async fn read<T>(
        &self,
        consistency: ReadConsistency,
        reader: impl FnOnce(&Keyspace) -> T + Send,
    ) -> Result<ReadResult<T>, StoreCallError> {
        if let ReadConsistency::Linearizable(limit) = consistency {
            self.catch_up(CallDeadline::after(&self.inner.proposer, limit)).await?;
        }
        Ok(self.inner.shared.read(|keyspace| ReadResult { revision: keyspace.revision(), value: reader(keyspace) }))
    }

    /// Follows the changes after a revision, which usually comes from a read.
    ///
    /// # Errors
    /// If this host has too many watches.
    pub fn watch(&self, filter: Filter, after: Revision) -> Result<StoreWatch, WatchError> {
        self.inner.watches.open(filter, after)
    }

    /// Resumes a watch, which may have been on another host.
    ///
    /// # Errors
    /// As [`ReplicatedStoreClient::watch`].
    pub fn resume(&self, filter: Filter, position: WatchPosition) -> Result<StoreWatch, WatchError> {
        self.inner.watches.resume(filter, position)
    }

    /// Closes the sessions of this client. This is optional: an unused session is closed after an hour.
    pub async fn close(&self, limit: Duration) {
        let deadline = CallDeadline::after(&self.inner.proposer, limit);
        for session in self.inner.sessions.take_open_sessions() {
            let Some(remaining) = deadline.left(&self.inner.proposer) else { return };
            let request = crate::command::StoreRequest::unnumbered(CommandBody::SessionClose { session }).encode();
            if let Err(error) = self.inner.proposer.propose(request, remaining).await {
                tracing::debug!(session, %error, "cannot close a session, it will expire");
            }
        }
    }

    /// Waits until this replica includes all data that any client has received before.
    async fn catch_up(&self, deadline: CallDeadline) -> Result<(), StoreCallError> {
        let proposer = &self.inner.proposer;
        let mut delays = RetryDelays::new();
        while let Some(remaining) = deadline.left(proposer) {
            match proposer.barrier(remaining).await {
                Ok(revision) if self.wait_for_revision(revision, deadline).await => return Ok(()),
                Err(AttemptError::Stopped) => return Err(StoreCallError::Stopped),
                // A barrier changes nothing, so it does not matter whether it was done.
                Ok(_) | Err(AttemptError::NoLeader | AttemptError::Unknown) => {}
            }
            delays.wait_next(proposer, deadline).await;
        }
        Err(StoreCallError::Unavailable)
    }

    /// Waits until this replica has reached a revision. `false`: it has not done so in time.
    async fn wait_for_revision(&self, revision: Revision, deadline: CallDeadline) -> bool {
        let Some(previous) = revision.0.checked_sub(1) else { return true };
        let remaining = deadline.left(&self.inner.proposer).unwrap_or_default();
        tokio::select! {
            biased;
            _ = self.inner.shared.changed_since(Revision(previous)) => true,
            () = self.inner.proposer.sleep(remaining) => false,
        }
    }
}

/// A text that sorts after all keys.
const KEYS_END: &str = "\u{10ffff}";
