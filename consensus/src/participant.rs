//! This host's part in the replicated log, in either role: as a member of the Raft group, or attached to one.
//!
//! The role may change at any time. Handles, the state machine and the clock stay the same, so that clients keep their
//! sessions, leases and watches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use openraft::AsyncRuntime as _;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::feeder::mark::{MARK_INTERVAL, QuorumMark, Stopwatch};
use crate::identity::{self, IdentityFile, PeerId, PeerIdentity, RaftId};
use crate::limits::GATHER_HOSTS_MAX;
use crate::log_store::restart::{FaultCause, ReplicaFault};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::participant::attachment::Attachment;
use crate::platform::{Deadline, Platform};
use crate::replica::network::encode_mismatch;
use crate::replica::startup::{NewMemberMode, ReplicaStartup, StartupError};
use crate::replica::stored_state::find_newer_file;
use crate::replica::{ProposalResult, ProposeError, Replica, ReplicaStartError, ReplicaStatus, Runtime, ms};
use crate::snapshots::SnapshotStore;
use crate::transport::{Lane, ReplyHandle as _, Transport as _};
use crate::types::{LogId, SnapshotMeta};
use crate::wire::envelope::Envelope;
use crate::wire::feed::{FeedAnswer, FeedRequest, GatherRequest, PeerMessage};
use crate::wire::{self, NO_RAFT_ID, WireAnswer};

mod attachment;

pub use crate::feeder::census::AttachedHost;
pub use crate::participant::attachment::shared_machine::SharedMachine;
pub use crate::participant::attachment::{AttachOptions, FeedRefusal, SnapshotDownload};

/// The delay before a request is repeated. It doubles from the first value to the second.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(320);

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
    fault: Mutex<Option<ReplicaFault>>,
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
    /// A quorum confirms its feeder, whether or not this host has caught up.
    pub has_current_feeder: bool,
    /// The snapshot that it is fetching.
    pub download: Option<SnapshotDownload>,
}

impl<G: Platform, M: StateMachine> Participant<G, M> {
    fn role(&self) -> ParticipantRole<G, M> {
        match &*self.0.role.lock() {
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
            has_current_feeder: state.has_current_feeder(),
            download: state.download,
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

    /// The term of the last entry that it has applied. Unlike that of a candidate, all members reach it.
    #[must_use]
    pub fn applied_term(&self) -> u64 {
        let applied = match self.role() {
            ParticipantRole::Member(replica) => replica.applied_id(),
            ParticipantRole::Attached(attachment) => attachment.state().meta.last_log_id,
        };
        applied.map_or(0, |id| id.leader_id.term)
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
    pub fn fault(&self) -> Option<ReplicaFault> {
        self.0.fault.lock().clone().or_else(|| self.group()?.fault())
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
        let (until, mut delay) = (Deadline::<G>::of(deadline), RETRY_DELAY_MIN);
        loop {
            match attempt(self.role(), until.remaining()).await {
                Err(ProposeError::NoLeader | ProposeError::Stopped(_)) => {}
                result => return result,
            }
            if let Some(fault) = self.fault() {
                return Err(ProposeError::Stopped(fault.message));
            }
            if until.remaining() <= delay {
                return Err(ProposeError::NoLeader);
            }
            let _due_or_changed = Runtime::<G>::timeout(delay, self.changed()).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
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
                Err(ProposeError::Stopped("this host joined the Raft group".to_owned()))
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

/// A member checks at this interval whether it is still in the group.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The delay between two checks whether a new replica has caught up.
const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Time limit for entering the group.
const ENTER_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after that has failed. The leader has renewed its instructions by then.
const ENTER_DELAY: Duration = Duration::from_secs(5);

/// Starts a participant, and changes its role. On disk, an attached host is an identity without a Raft id. The
/// identity is written first, so that a crash in a change leaves a host that starts in one of the two roles.
impl<G: Platform, M: StateMachine> Participant<G, M> {
    /// Starts in the role that is on disk; without one, as `otherwise` and the leader say. `machine` creates the empty
    /// state that readers see, and `shadow` an empty one that they do not see.
    ///
    /// # Errors
    /// [`StartupError`].
    pub async fn start(
        startup: ReplicaStartup<G>,
        otherwise: NewMemberMode,
        options: AttachOptions,
        machine: impl Fn() -> M,
        shadow: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<Self, StartupError> {
        let (cluster, changed) = (otherwise.cluster(), Arc::new(Notify::new()));
        let shared = std::sync::OnceLock::new();
        let writer = || shared.get_or_init(|| SharedMachine::new(machine())).take_over();
        if let Some(why) = find_newer_file(&startup.disk).map_err(ReplicaStartError::Disk)? {
            return Err(StartupError::TooNew(why));
        }
        let member = match identity::load(&startup.disk)? {
            IdentityFile::Valid(stored) if stored.raft.is_none() && stored.cluster != cluster => {
                return Err(StartupError::OtherCluster(stored.cluster));
            }
            IdentityFile::Valid(stored) if stored.raft.is_none() => Err(stored),
            _ => match startup.start(otherwise, writer).await {
                Err(StartupError::OutsideGroup) => Err(startup.new_identity(cluster)),
                started => Ok(started?),
            },
        };
        let role = match member {
            Ok(replica) => ParticipantRole::Member(replica),
            Err(identity) => {
                discard_member_files(&startup, &identity).await?;
                let attachment = Attachment::new(
                    &startup,
                    (identity, options),
                    (writer(), SnapshotMeta::default()),
                    changed.clone(),
                );
                attachment.load().await.map_err(ReplicaStartError::Disk)?;
                ParticipantRole::Attached(attachment)
            }
        };
        let machine = shared.into_inner().expect("both roles have asked for the machine");
        let (passing, fault, stop_requested, running) = Default::default();
        let participant = Self(Arc::new(ParticipantInner {
            role: Mutex::new(role),
            passing,
            startup,
            options,
            machine,
            started: Stopwatch::start(),
            changed,
            fault,
            stop_requested,
            running,
        }));
        let (task, running) = (participant.clone(), participant.0.running.clone().lock_owned().await);
        drop(Runtime::<G>::spawn(async move {
            task.run(shadow).await;
            drop(running);
        }));
        Ok(participant)
    }

    async fn run(&self, shadow: impl Fn() -> M) {
        tokio::select! {
            biased;
            () = self.0.stop_requested.notified() => {}
            fault = self.change_roles(&shadow) => {
                tracing::error!(%fault, "this host stopped replicating the log");
                *self.0.fault.lock() = Some(fault);
                self.0.changed.notify_waiters();
            }
        }
        if let ParticipantRole::Attached(attachment) = self.role() {
            if self.0.options.is_transient {
                attachment.leave(true).await;
            }
            if self.fault().is_some() {
                // A state that has failed is not saved.
                drop(self.0.machine.take_over());
            }
            attachment.save().await;
        }
        self.0.startup.transport.close();
        let passing = self.0.passing.lock().take();
        for replica in passing.into_iter().chain(self.group()) {
            replica.stop().await;
        }
    }

    /// Returns only with a fault.
    async fn change_roles(&self, shadow: &impl Fn() -> M) -> ReplicaFault {
        loop {
            match self.role() {
                ParticipantRole::Member(replica) => self.leave_group_when_released(replica).await,
                ParticipantRole::Attached(attachment) => {
                    let entered = tokio::select! {
                        biased;
                        entered = self.enter_group_when_invited(&attachment, shadow) => entered,
                        fault = attachment.run() => Err(FaultCause::Diverged.fault(fault)),
                    };
                    match entered {
                        Ok(replica) => self.set_role(ParticipantRole::Member(replica)),
                        Err(fault) => return fault,
                    }
                    tracing::info!("this host has entered the Raft group as a spare");
                    attachment.leave(false).await;
                    self.0.startup.transport.set_quiet(false);
                    attachment.save().await;
                }
            }
        }
    }

    fn set_role(&self, role: ParticipantRole<G, M>) {
        *self.0.passing.lock() = self.group();
        *self.0.role.lock() = role;
        self.0.changed.notify_waiters();
    }

    /// Whether this member continues as an attached host once it is out of the group. One that was removed while it took
    /// itself for a voter starts again instead, and keeps its log for analysis.
    fn may_attach(&self, replica: &GroupReplica<G, M>) -> bool {
        let (handler, peer) = (&self.0.startup.request_handler, replica.identity().peer);
        !replica.is_voter()
            && handler.group_size_max().is_some()
            && handler.registration(peer).is_some()
            && replica.fault().is_none()
    }

    async fn leave_group_when_released(&self, replica: GroupReplica<G, M>) {
        if let Err(error) = SnapshotStore::<G>::attached(self.0.startup.disk.clone()).discard().await {
            tracing::warn!(%error, "cannot delete the copy of the store that this host had while it was attached");
        }
        while !(replica.is_removed() && self.may_attach(&replica)) {
            replica.sleep_until_beat(MEMBER_CHECK_INTERVAL * if replica.is_voter() { 2 } else { 1 }).await;
            // The leader sends nothing to a learner that it has released.
            if replica.time_without_leader() > self.0.startup.settings.late_heartbeat() && self.may_attach(&replica) {
                replica.ask_membership(&replica.voter_peers()).await;
            }
        }
        let meta = replica.stop_raft().await;
        let identity = self.0.startup.new_identity(replica.identity().cluster);
        let attachment = Attachment::new(
            &self.0.startup,
            (identity, self.0.options),
            (self.0.machine.take_over(), meta),
            self.0.changed.clone(),
        );
        self.set_role(ParticipantRole::Attached(attachment));
        tracing::info!("this host has left the Raft group, and is attached now");
    }

    /// Returns a replica that has taken over from the feed.
    async fn enter_group_when_invited(
        &self,
        attachment: &Attachment<G, M>,
        shadow: &impl Fn() -> M,
    ) -> Result<GroupReplica<G, M>, ReplicaFault> {
        let (startup, cluster) = (&self.0.startup, attachment.identity.cluster);
        let mut delay = Duration::ZERO;
        loop {
            let invited = async {
                let former = self.0.passing.lock().clone();
                if let Some(former) = former {
                    former.stop_log().await;
                    attachment.save().await;
                }
                *self.0.passing.lock() = None;
                discard_member_files(startup, &attachment.identity)
                    .await
                    .map_err(|error| FaultCause::Other.fault(error))?;
                self.sleep(std::mem::replace(&mut delay, ENTER_DELAY)).await;
                attachment
                    .wait_for(|state| {
                        (state.is_invited && state.is_current() && self.0.options.is_candidate).then_some(())
                    })
                    .await;
                Ok::<_, ReplicaFault>(())
            };
            tokio::select! {
                biased;
                invited = invited => invited?,
                () = self.refuse_requests(&attachment.identity) => return Err(FaultCause::Other.fault("the transport is closed")),
            }
            let seeds: Vec<_> = attachment.status().members().map(|(_, member)| member.peer).collect();
            let successor = || attachment.state().machine.successor(shadow());
            match Box::pin(startup.join(cluster, &seeds, ENTER_TIMEOUT, None, &successor)).await {
                Ok(replica) => {
                    *self.0.passing.lock() = Some(replica.clone());
                    if self.wait_for_take_over(attachment, &replica).await? {
                        return Ok(replica);
                    }
                    replica.stop_raft().await;
                }
                Err(error) => tracing::info!(%error, "this host stays attached"),
            }
        }
    }

    /// Returns `false` if the replica has lost its place in the group before it has caught up.
    async fn wait_for_take_over(
        &self,
        attachment: &Attachment<G, M>,
        replica: &GroupReplica<G, M>,
    ) -> Result<bool, ReplicaFault> {
        loop {
            replica.fault().map_or(Ok(()), Err)?;
            {
                let mut state = attachment.state();
                if state.machine.applied().is_none() {
                    return Ok(true);
                }
                if state.meta.last_membership.log_id().is_some_and(|id| id.index > replica.id())
                    && state.peer_of(replica.id()).is_none()
                {
                    state.machine = state.machine.take_over();
                    return Ok(false);
                }
            }
            self.sleep(CATCH_UP_CHECK_INTERVAL).await;
        }
    }

    /// Answers each Raft request with "not running", because an attached host has no replica.
    async fn refuse_requests(&self, identity: &PeerIdentity) {
        let me =
            Envelope { cluster: identity.cluster, from: NO_RAFT_ID, incarnation: identity.incarnation, to: NO_RAFT_ID };
        while let Some(request) = self.0.startup.transport.accept().await {
            request.reply.send(encode_mismatch(&me, wire::RequestMismatch::NotRunning));
        }
    }
}

/// Stores the identity of an attached host, and deletes the log that it may have had as a member.
async fn discard_member_files<G: Platform>(
    startup: &ReplicaStartup<G>,
    identity: &PeerIdentity,
) -> Result<(), StartupError> {
    if identity::load(&startup.disk)? != IdentityFile::Valid(identity.clone()) {
        identity::save(&startup.disk, identity).await?;
    }
    crate::log_store::discard(&startup.disk).await.map_err(ReplicaStartError::Disk)?;
    Ok(SnapshotStore::<G>::new(startup.disk.clone()).discard().await.map_err(ReplicaStartError::Disk)?)
}

/// Batches of hosts that are asked at once.
const BATCHES_MAX: usize = 4;
/// The time for the way to a feeder and back.
const FEEDER_TIMEOUT: Duration = Duration::from_millis(500);

/// Questions for attached hosts. They go to all feeders, and each feeder asks the hosts that follow it.
impl<G: Platform, M: StateMachine> Participant<G, M> {
    /// Asks attached hosts, and returns the answers that came. Needs no quorum. See [`GatherRequest`] for `is_shared`.
    pub async fn gather(
        &self,
        questions: Vec<PeerMessage>,
        is_shared: bool,
        deadline: Duration,
    ) -> BTreeMap<PeerId, Bytes> {
        let batches: Vec<_> = questions
            .chunks(GATHER_HOSTS_MAX)
            .map(|batch| self.gather_batch(GatherRequest { questions: batch.to_vec(), is_shared, deadline }))
            .collect();
        futures_util::stream::iter(batches).buffer_unordered(BATCHES_MAX).concat().await
    }

    /// Asks again for the answers that did not fit, as long as that brings more of them.
    async fn gather_batch(&self, mut request: GatherRequest) -> BTreeMap<PeerId, Bytes> {
        let mut all = BTreeMap::new();
        for attempt in 0.. {
            let (answers, omitted) = self.gather_once(&request).await;
            request.questions.retain(|question| omitted.contains(&question.0) && !answers.contains_key(&question.0));
            let is_done = request.questions.is_empty() || (attempt > 0 && answers.is_empty());
            all.extend(answers);
            if is_done {
                break;
            }
        }
        all
    }

    async fn gather_once(&self, request: &GatherRequest) -> (BTreeMap<PeerId, Bytes>, BTreeSet<PeerId>) {
        let (role, deadline, status) = (&self.role(), request.deadline + FEEDER_TIMEOUT, self.status());
        let may_lead = |peer| self.0.startup.request_handler.registration(peer).is_some_and(|host| host.may_lead);
        let feeders: Vec<_> =
            status.members().map(|(id, member)| (id, member.peer)).filter(|(_, peer)| may_lead(*peer)).collect();
        let ask = |feeder: (RaftId, PeerId)| async move {
            match role {
                ParticipantRole::Member(replica) => replica.gather_at(feeder, request.clone(), deadline).await,
                ParticipantRole::Attached(attachment) => {
                    attachment.send(feeder.1, Lane::Snapshot, FeedRequest::Gather(request.clone()), deadline).await
                }
            }
        };
        let mut calls: FuturesUnordered<_> = feeders.into_iter().map(ask).collect();
        let mut open: BTreeSet<_> = request.questions.iter().map(|question| question.0).collect();
        let (mut all, mut all_omitted) = (BTreeMap::new(), BTreeSet::new());
        while !open.is_empty()
            && let Some(answer) = calls.next().await
        {
            // The hosts of a feeder that fails have no answers.
            if let WireAnswer::Feed(FeedAnswer::Gathered { answers, omitted }) = answer {
                all.extend(
                    answers.into_iter().filter(|answer| open.remove(&answer.0)).map(|answer| (answer.0, answer.1)),
                );
                all_omitted.extend(omitted);
            }
        }
        (all, all_omitted)
    }
}
