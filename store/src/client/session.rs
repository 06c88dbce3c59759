//! Client sessions: a command is applied once, however often it has to be sent.
//!
//! A client numbers its commands within a session, and the store keeps the last outcome of each session. So a session
//! has one command in flight at a time, and a client uses several sessions to have several commands in flight.
//!
//! A command without a known outcome may have been applied, or may still be applied until the next command of its
//! session is. The caller gets this as an error, and nothing is guessed.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::limits::transfer_time;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::command::{CommandBody, IdempotencyKey, StoreRequest};
use crate::model::event::LeaseId;
use crate::model::outcome::{Clash, CommandEffect, CommandError, CommandOutcome, Missing};
use crate::model::revision::Revision;

/// Time limit of one attempt: longer than an election takes, and shorter than users want to wait.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after the first failed attempt. Each further delay is twice as long.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);
/// The longest delay, about as long as an election.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);

/// Sends requests to the leader. The Raft replica implements this.
pub trait Proposer: Send + Sync + 'static {
    /// Makes the leader attest a [`StoreRequest`], append it to the log and apply it. Returns the log index at which it
    /// was applied, and its encoded [`CommandOutcome`]. Makes one attempt, which takes at most `limit`. The index is 0
    /// if the leader refused the request without proposing it.
    ///
    /// If the future is dropped, the request may still be applied.
    fn propose(
        &self,
        request: Bytes,
        limit: Duration,
    ) -> impl Future<Output = Result<(Revision, Bytes), AttemptError>> + Send;

    /// Returns a revision that includes all data that clients have received before this call. For a linearizable read,
    /// wait until this replica has reached it.
    fn barrier(&self, limit: Duration) -> impl Future<Output = Result<Revision, AttemptError>> + Send;

    /// Renews a lease at the leader; see [`LeaseTracker::renew`](crate::leader::lease_tracker::LeaseTracker::renew).
    fn renew(&self, lease: LeaseId, limit: Duration) -> impl Future<Output = Result<bool, AttemptError>> + Send;

    /// Milliseconds of a monotonic clock of this process.
    fn now_ms(&self) -> u64;

    /// Waits.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;
}

/// Why an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AttemptError {
    /// There is no leader, it could not be reached, or it rejected the request. Nothing was proposed.
    #[error("no leader can be reached")]
    NoLeader,
    /// The request may have been proposed, and may still be applied.
    #[error("the outcome is unknown")]
    Unknown,
    /// The replica on this host has stopped for good. Nothing was proposed.
    #[error("the replica on this host has stopped")]
    Stopped,
}

/// Why a command was not applied, as far as that is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StoreCallError {
    /// The store refused it, and nothing has changed.
    #[error("{0}")]
    Refused(#[from] CommandError),
    /// No leader was reached in time. The command was not applied, and will not be.
    #[error("no leader could be reached; nothing was done")]
    Unavailable,
    /// The command may have been applied once, or may still be.
    #[error("the outcome is unknown: the command may have been applied")]
    Unknown,
    /// The replica on this host has stopped for good.
    #[error("the replica on this host has stopped; nothing was done")]
    Stopped,
    /// The outcome has a form that this version does not know.
    #[error("the response has an unknown format: the leader may run a newer mgmt")]
    UnknownAnswer,
}

impl StoreCallError {
    /// Whether a later attempt may succeed although the caller changes nothing.
    #[must_use]
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            Self::Unavailable | Self::Unknown | Self::Refused(CommandError::Busy { .. } | CommandError::NoSpace)
        )
    }
}

/// The moment at which a caller stops waiting.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallDeadline(u64);

impl CallDeadline {
    pub(crate) fn after(proposer: &impl Proposer, time: Duration) -> Self {
        Self(proposer.now_ms().saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
    }

    pub(crate) fn at(now_ms: u64) -> Self {
        Self(now_ms)
    }

    /// The remaining time; `None` if there is none.
    pub(crate) fn left(self, proposer: &impl Proposer) -> Option<Duration> {
        let remaining = self.0.saturating_sub(proposer.now_ms());
        (remaining > 0).then(|| Duration::from_millis(remaining))
    }
}

/// Growing delays between attempts.
#[derive(Debug)]
pub(crate) struct RetryDelays(Duration);

impl RetryDelays {
    pub(crate) fn new() -> Self {
        Self(RETRY_DELAY_MIN)
    }

    /// Waits for the next delay, but not past the deadline.
    pub(crate) async fn wait_next(&mut self, proposer: &impl Proposer, deadline: CallDeadline) {
        let time = self.0.min(deadline.left(proposer).unwrap_or_default());
        self.0 = (self.0 * 2).min(RETRY_DELAY_MAX);
        proposer.sleep(time).await;
    }
}

/// A session, which may not be open yet.
#[derive(Debug, Default)]
struct ClientSession {
    session: Option<u64>,
    /// Number of the last command that was sent in it.
    sequence: u64,
}

/// The sessions of one client.
pub(crate) struct SessionPool {
    /// Sessions that are not in use. Locked only to take one or to put it back.
    free_sessions: Mutex<Vec<ClientSession>>,
    permits: Semaphore,
}

impl fmt::Debug for SessionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").finish_non_exhaustive()
    }
}

/// A session in use. Dropping this puts it back, also when the caller does not wait for the outcome. The next command
/// has a higher number, and once the store has seen that, it refuses the abandoned command.
struct PooledSession<'a> {
    sessions: &'a SessionPool,
    client_session: ClientSession,
}

impl Drop for PooledSession<'_> {
    fn drop(&mut self) {
        self.sessions.lock_free_sessions().push(std::mem::take(&mut self.client_session));
    }
}

impl SessionPool {
    /// Creates a pool for this many sessions. A session is opened when there is a command for it.
    pub(crate) fn new(count: usize) -> Self {
        let sessions = (0..count).map(|_| ClientSession::default()).collect();
        Self { free_sessions: Mutex::new(sessions), permits: Semaphore::new(count) }
    }

    fn lock_free_sessions(&self) -> parking_lot::MutexGuard<'_, Vec<ClientSession>> {
        self.free_sessions.lock()
    }

    /// Applies a command once.
    pub(crate) async fn call(
        &self,
        proposer: &impl Proposer,
        body: CommandBody,
        deadline: CallDeadline,
    ) -> Result<(Revision, CommandEffect), StoreCallError> {
        let _permit = self.acquire_permit(proposer, deadline).await?;
        let mut session = self.take_session();
        session.client_session.call(proposer, body, deadline).await
    }

    /// The id of one of this client's sessions. It is higher than the id of any session that existed before this
    /// client.
    pub(crate) async fn session_id(
        &self,
        proposer: &impl Proposer,
        deadline: CallDeadline,
    ) -> Result<u64, StoreCallError> {
        let _permit = self.acquire_permit(proposer, deadline).await?;
        let mut session = self.take_session();
        match session.client_session.session {
            Some(session) => Ok(session),
            None => session.client_session.open_session(proposer, deadline).await,
        }
    }

    /// Waits until a session is free.
    async fn acquire_permit(
        &self,
        proposer: &impl Proposer,
        deadline: CallDeadline,
    ) -> Result<SemaphorePermit<'_>, StoreCallError> {
        let remaining = deadline.left(proposer).unwrap_or_default();
        tokio::select! {
            biased;
            permit = self.permits.acquire() => Ok(permit.expect("the semaphore is never closed")),
            () = proposer.sleep(remaining) => Err(StoreCallError::Unavailable),
        }
    }

    /// Takes a free session; the caller must hold a permit. The session that was used last comes first, so that a
    /// client with few commands opens few sessions.
    fn take_session(&self) -> PooledSession<'_> {
        let session = self.lock_free_sessions().pop().expect("there is a session for each permit");
        PooledSession { sessions: self, client_session: session }
    }

    /// Takes the ids of the open sessions, to close them when the client ends.
    pub(crate) fn take_open_sessions(&self) -> Vec<u64> {
        self.lock_free_sessions().iter_mut().filter_map(|session| session.session.take()).collect()
    }
}

impl ClientSession {
    async fn call(
        &mut self,
        proposer: &impl Proposer,
        body: CommandBody,
        deadline: CallDeadline,
    ) -> Result<(Revision, CommandEffect), StoreCallError> {
        loop {
            let session = match self.session {
                Some(session) => session,
                None => self.open_session(proposer, deadline).await?,
            };
            self.sequence += 1;
            let idempotency_key = IdempotencyKey { session, sequence: self.sequence };
            let request = StoreRequest { idempotency_key: Some(idempotency_key), body: body.clone() }.encode();
            let (outcome, nothing_proposed) = propose_until_known(proposer, request, deadline).await?;
            match outcome.result {
                Ok(effect) => return Ok((outcome.revision, effect)),
                Err(CommandError::NotFound(Missing::Session)) => {
                    // The store closes a session after an hour without use. An earlier attempt may have been its last
                    // use.
                    self.session = None;
                    if !nothing_proposed {
                        return Err(StoreCallError::Unknown);
                    }
                }
                Err(CommandError::Conflict(Clash::Sequence)) => return Err(StoreCallError::Unknown),
                Err(CommandError::Busy { wait_ms }) => wait_for_rate_limit(proposer, wait_ms, deadline).await?,
                Err(refusal) => return Err(StoreCallError::Refused(refusal)),
            }
        }
    }

    /// Opens a session. If the outcome of an attempt is not known, that session stays unused until it expires.
    async fn open_session(&mut self, proposer: &impl Proposer, deadline: CallDeadline) -> Result<u64, StoreCallError> {
        loop {
            let outcome =
                propose_until_known(proposer, StoreRequest::unnumbered(CommandBody::SessionOpen).encode(), deadline)
                    .await;
            match outcome.map(|(outcome, _)| outcome.result) {
                Ok(Ok(CommandEffect::Session { session })) => {
                    *self = Self { session: Some(session), sequence: 0 };
                    return Ok(session);
                }
                Ok(Ok(_)) => return Err(StoreCallError::UnknownAnswer),
                Ok(Err(CommandError::Busy { wait_ms })) => wait_for_rate_limit(proposer, wait_ms, deadline).await?,
                Ok(Err(refusal)) => return Err(refusal.into()),
                // It is unknown whether a session was opened. The command itself was not sent.
                Err(StoreCallError::Unknown) => return Err(StoreCallError::Unavailable),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Sends a request until its outcome is known. The flag is true if no earlier attempt can have been proposed.
async fn propose_until_known(
    proposer: &impl Proposer,
    request: Bytes,
    deadline: CallDeadline,
) -> Result<(CommandOutcome, bool), StoreCallError> {
    let (mut nothing_proposed, mut delays) = (true, RetryDelays::new());
    while let Some(remaining) = deadline.left(proposer) {
        match proposer.propose(request.clone(), remaining.min(ATTEMPT_TIMEOUT + transfer_time(request.len()))).await {
            // The leader has refused this attempt without proposing it, but an earlier one may be in the log.
            Ok((Revision(0), _)) if !nothing_proposed => {}
            Ok((_, outcome)) => {
                let outcome = CommandOutcome::decode(&outcome).map_err(|_| StoreCallError::UnknownAnswer)?;
                return Ok((outcome, nothing_proposed));
            }
            Err(AttemptError::NoLeader) => {}
            Err(AttemptError::Unknown) => nothing_proposed = false,
            Err(AttemptError::Stopped) => {
                return Err(if nothing_proposed { StoreCallError::Stopped } else { StoreCallError::Unknown });
            }
        }
        delays.wait_next(proposer, deadline).await;
    }
    Err(if nothing_proposed { StoreCallError::Unavailable } else { StoreCallError::Unknown })
}

/// Waits until the host may send another command. The refusal is the final outcome of its command, so the next attempt
/// is a new command.
async fn wait_for_rate_limit(
    proposer: &impl Proposer,
    wait_ms: u32,
    deadline: CallDeadline,
) -> Result<(), StoreCallError> {
    let time = Duration::from_millis(u64::from(wait_ms).max(1));
    if deadline.left(proposer).is_none_or(|remaining| remaining <= time) {
        return Err(StoreCallError::Refused(CommandError::Busy { wait_ms }));
    }
    proposer.sleep(time).await;
    Ok(())
}
