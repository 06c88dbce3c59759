//! This host's part in the replicated log, in either role: as a member of the Raft group, or attached to one.
//!
//! The role may change at any time. Handles, the state machine and the clock stay the same, so that clients keep their
//! sessions, leases and watches.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::AsyncRuntime as _;
use tokio::sync::Notify;

use crate::feeder::locked;
use crate::feeder::mark::{MARK_INTERVAL, QuorumMark, Stopwatch};
use crate::identity::{PeerId, PeerIdentity, RaftId};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::participant::attachment::Attachment;
use crate::platform::Platform;
use crate::replica::{Deadline, ProposalResult, ProposeError, Replica, ReplicaStatus, Runtime, ms};
use crate::types::LogId;
use crate::wire::NO_RAFT_ID;

mod attachment;
mod gather;
mod roles;

pub use crate::feeder::census::AttachedHost;
pub use crate::participant::attachment::shared_machine::SharedMachine;
pub use crate::participant::attachment::{AttachOptions, FeedRefusal};

/// The pause before a request is repeated. It doubles from the first value to the second.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(320);

/// The replica of a participant that is in the group.
pub type GroupReplica<G, M> = Replica<G, SharedMachine<M>>;

enum ParticipantRole<G: Platform, M: StateMachine> {
    Member(GroupReplica<G, M>),
    Attached(Arc<Attachment<G, M>>),
}

type RequestAttempt<'a, G, M, T> =
    dyn Fn(ParticipantRole<G, M>, Duration) -> BoxFuture<'static, Result<T, ProposeError>> + Sync + 'a;

/// This host's part in the replicated log. Clones are handles of the same one.
pub struct Participant<G: Platform, M: StateMachine>(Arc<ParticipantInner<G, M>>);

impl<G: Platform, M: StateMachine> Clone for Participant<G, M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct ParticipantInner<G: Platform, M: StateMachine> {
    role: Mutex<ParticipantRole<G, M>>,
    /// A replica that is entering or leaving the group, while the role is that of an attached host.
    passing: Mutex<Option<GroupReplica<G, M>>>,
    startup: crate::replica::startup::ReplicaStartup<G>,
    options: AttachOptions,
    machine: SharedMachine<M>,
    started: Stopwatch<G>,
    /// Notified when the role, the feeder or the health of the feed has changed.
    changed: Arc<Notify>,
    fault: Mutex<Option<String>>,
    stop_requested: Notify,
    /// Held by the task that changes the roles, until it has stopped.
    running: Arc<tokio::sync::Mutex<()>>,
}

/// The feed of an attached host at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedStatus {
    /// The member that it follows.
    pub feeder: Option<PeerId>,
    /// It has caught up, and a quorum confirms its feeder.
    pub is_current: bool,
    /// It has applied every write that was acknowledged this long ago; `None` until it has caught up.
    pub age: Option<Duration>,
    /// Why feeders refuse it.
    pub refusal: Option<FeedRefusal>,
    /// How often it has changed its feeder.
    pub moves: u64,
    /// How many snapshots it has fetched.
    pub snapshots_fetched: u64,
}

impl<G: Platform, M: StateMachine> Participant<G, M> {
    fn role(&self) -> ParticipantRole<G, M> {
        match &*locked(&self.0.role) {
            ParticipantRole::Member(replica) => ParticipantRole::Member(replica.clone()),
            ParticipantRole::Attached(attachment) => ParticipantRole::Attached(attachment.clone()),
        }
    }

    /// Its replica, while it is in the group. That replica stops when the role changes.
    #[must_use]
    pub fn group(&self) -> Option<GroupReplica<G, M>> {
        match self.role() {
            ParticipantRole::Member(replica) => Some(replica),
            ParticipantRole::Attached(_) => None,
        }
    }

    /// Waits until it is in the group. Cancel safe.
    pub async fn wait_for_group(&self) -> GroupReplica<G, M> {
        loop {
            let changed = self.0.changed.notified();
            if let Some(replica) = self.group().filter(|replica| !replica.has_stopped()) {
                return replica;
            }
            changed.await;
        }
    }

    /// Its feed, while it is attached.
    #[must_use]
    pub fn feed(&self) -> Option<FeedStatus> {
        let ParticipantRole::Attached(attachment) = self.role() else { return None };
        let state = attachment.state();
        Some(FeedStatus {
            feeder: state.feeder,
            is_current: state.is_current(),
            age: state.mark.as_ref().map(QuorumMark::age),
            refusal: state.refusal,
            moves: state.moves,
            snapshots_fetched: state.snapshots_fetched,
        })
    }

    /// Waits until the role changes, or for an attached host its leader, its feeder or the health of its feed.
    pub fn changed(&self) -> impl Future<Output = ()> + '_ {
        self.0.changed.notified()
    }

    /// Its Raft id; [`NO_RAFT_ID`] while it is attached.
    #[must_use]
    pub fn id(&self) -> RaftId {
        self.group().map_or(NO_RAFT_ID, |replica| replica.id())
    }

    /// Its identity.
    #[must_use]
    pub fn identity(&self) -> PeerIdentity {
        match self.role() {
            ParticipantRole::Member(replica) => replica.identity().clone(),
            ParticipantRole::Attached(attachment) => attachment.identity.clone(),
        }
    }

    /// Its status. A member that is about to attach itself does not count as removed.
    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        let status = match self.role() {
            ParticipantRole::Member(replica) => {
                let status = replica.status();
                ReplicaStatus { removed: status.removed && !self.may_attach(&replica), ..status }
            }
            ParticipantRole::Attached(attachment) => attachment.status(),
        };
        ReplicaStatus { fault: self.fault(), ..status }
    }

    /// The position of the last membership that it has applied. Quicker than [`Participant::status`].
    #[must_use]
    pub fn membership_id(&self) -> Option<LogId> {
        match self.role() {
            ParticipantRole::Member(replica) => replica.applied_membership_id(),
            ParticipantRole::Attached(attachment) => *attachment.state().meta.last_membership.log_id(),
        }
    }

    /// The term in which it is the leader; `None` if it is not.
    #[must_use]
    pub fn leading_term(&self) -> Option<u64> {
        self.group()?.leading_term()
    }

    /// As [`Replica::time_without_leader`]; for an attached host, how long the confirmation of a quorum is overdue.
    #[must_use]
    pub fn time_without_leader(&self) -> Duration {
        match self.role() {
            ParticipantRole::Member(replica) => replica.time_without_leader(),
            ParticipantRole::Attached(attachment) => {
                let state = attachment.state();
                let usual = if state.is_current() { state.hold + MARK_INTERVAL } else { Duration::ZERO };
                state.mark.as_ref().map_or(self.0.started.at_least(), |mark| mark.age().saturating_sub(usual))
            }
        }
    }

    /// Why it has stopped because of a fault, if it has.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        locked(&self.0.fault).clone().or_else(|| self.group()?.fault())
    }

    /// Milliseconds since it started: a monotonic clock.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        ms(self.0.started.at_least())
    }

    /// Sleeps, by the clock of the platform.
    pub async fn sleep(&self, time: Duration) {
        Runtime::<G>::sleep(time).await;
    }

    /// As [`Replica::propose`].
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose(&self, request: Bytes, deadline: Duration) -> Result<ProposalResult, ProposeError> {
        self.repeat(deadline, &|role, left| {
            let request = request.clone();
            Box::pin(async move {
                match role {
                    ParticipantRole::Member(replica) => replica.propose(request, left).await,
                    ParticipantRole::Attached(attachment) => attachment.propose(request, left).await,
                }
            })
        })
        .await
    }

    /// As [`Replica::read_barrier`].
    ///
    /// # Errors
    /// [`ProposeError::NoLeader`] or [`ProposeError::Stopped`].
    pub async fn read_barrier(&self, deadline: Duration) -> Result<u64, ProposeError> {
        self.repeat(deadline, &|role, left| {
            Box::pin(async move {
                match role {
                    ParticipantRole::Member(replica) => replica.read_barrier(left).await,
                    ParticipantRole::Attached(attachment) => attachment.read_barrier(left).await,
                }
            })
        })
        .await
    }

    /// Repeats a request in the present role, as long as nothing can have been done.
    async fn repeat<T>(&self, deadline: Duration, attempt: &RequestAttempt<'_, G, M, T>) -> Result<T, ProposeError> {
        let (until, mut pause) = (Deadline::<G>::of(deadline), RETRY_PAUSE_MIN);
        loop {
            match attempt(self.role(), until.remaining()).await {
                Err(ProposeError::NoLeader | ProposeError::Stopped(_)) => {}
                result => return result,
            }
            if let Some(fault) = self.fault() {
                return Err(ProposeError::Stopped(fault));
            }
            if until.remaining() <= pause {
                return Err(ProposeError::NoLeader);
            }
            let _due_or_changed = Runtime::<G>::timeout(pause, self.changed()).await;
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
    }

    /// As [`Replica::request_leader`], but the request may arrive twice.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn request_leader(&self, message: Bytes, deadline: Duration) -> Result<Bytes, ProposeError> {
        match self.role() {
            ParticipantRole::Member(replica)
                if mutant::is(Mutant::LockLostOnPromotion) && replica.now_ms() < self.now_ms() =>
            {
                Err(ProposeError::Stopped("this host has entered the group".to_owned()))
            }
            ParticipantRole::Member(replica) => replica.request_leader(message, deadline).await,
            ParticipantRole::Attached(attachment) => Box::pin(attachment.request_leader(message, deadline)).await,
        }
    }

    /// As [`Replica::request_member`].
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn request_member(&self, to: RaftId, message: Bytes, deadline: Duration) -> Result<Bytes, ProposeError> {
        match self.role() {
            ParticipantRole::Member(replica) => replica.request_member(to, message, deadline).await,
            ParticipantRole::Attached(attachment) => attachment.request_member(to, message, deadline).await,
        }
    }

    /// Stops it. After this has returned it receives, sends and writes nothing.
    pub async fn stop(&self) {
        self.0.stop_requested.notify_one();
        drop(self.0.running.lock().await);
    }
}
