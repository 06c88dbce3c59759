//! This host's member of the Raft group: it proposes commands, reads, admits members, and changes the membership.
//!
//! It carries out decisions that are made elsewhere: [`crate::autopilot`] chooses the voters,
//! [`crate::replica::sender_check`] decides which messages are accepted, and the state machine defines the commands.
//! This module uses openraft and reports the results.

pub mod applier;
pub mod archive;
pub mod autopilot;
mod change;
mod compaction;
mod feeding;
mod inbox;
pub(crate) mod network;
mod pacing;
pub mod recover;
mod release;
pub mod request_handler;
mod rollback_detector;
pub mod sender_check;
pub mod settings;
mod shares;
pub(crate) mod snapshot_schedule;
pub mod startup;
mod status;
pub mod stored_state;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError};
use openraft::{AsyncRuntime, LinearizerOption, Raft, ReadPolicy, ServerState};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::autopilot::release::ReleaseRequests;
use crate::identity::{PeerId, PeerIdentity, RaftId};
use crate::log_store::restart::{FaultCause, ReplicaFault};
use crate::log_store::{DiskSpace, LogStore};
use crate::machine::StateMachine;
use crate::platform::{Deadline, Platform};
use crate::replica::applier::{Applier, RestoreError};
use crate::replica::network::{MemberRequestError, ReplicaNetwork};
use crate::replica::request_handler::{Rejected, RequestHandler};
use crate::replica::settings::RaftSettings;
use crate::snapshots::SnapshotStore;
use crate::snapshots::incoming::IncomingSnapshot;
use crate::transport::{Lane, Transport as _};
use crate::types::{OpaqueBytes, RaftMember, RaftTypes, SnapshotMeta, Vote};
use crate::wire::{LeaderAddress, NO_RAFT_ID, WireAnswer, WireRequest};

pub use change::MembershipError;
pub(crate) use status::ms;
pub use status::{DiskHealth, ReplicaStatus};

/// A snapshot that is being received.
pub(super) struct SnapshotTransfer<G: Platform> {
    from: RaftId,
    transfer: u64,
    vote: Vote,
    meta: SnapshotMeta,
    incoming: IncomingSnapshot<G>,
}

/// The delay between two attempts while there is no leader.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long to wait for the answer of a leader that has been replaced.
const OLD_LEADER_TIMEOUT: Duration = Duration::from_millis(50);
type RaftCore<G, M> = Raft<RaftTypes<G>, Applier<G, M>>;
pub(crate) type Runtime<G> = <G as Platform>::Runtime;

/// This host's member of the group. Clones are handles of the same replica.
pub struct Replica<G: Platform, M: StateMachine>(Arc<ReplicaInner<G, M>>);

impl<G: Platform, M: StateMachine> Clone for Replica<G, M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct ReplicaInner<G: Platform, M: StateMachine> {
    raft: RaftCore<G, M>,
    identity: PeerIdentity,
    shared: Arc<ReplicaNetwork<G::Transport>>,
    log: LogStore<G>,
    snapshots: SnapshotStore<G>,
    request_handler: Arc<dyn RequestHandler>,
    settings: RaftSettings,
    incoming_snapshot: tokio::sync::Mutex<Option<SnapshotTransfer<G>>>,
    /// Allows one membership change at a time.
    change_lock: tokio::sync::Mutex<()>,
    /// The newcomer that has a reserved id now, and when its turn ends, by [`Replica::now_ms`].
    current_reservation: Mutex<Option<(crate::identity::Incarnation, u64)>>,
    /// The hosts that this leader is asked to release.
    releases: Mutex<ReleaseRequests>,
    shares: shares::MemberShares,
    /// A leader that this replica follows although it is not in the known membership.
    confirmed_leader: Mutex<Option<(RaftId, crate::identity::PeerId)>>,
    /// Held while the voters are asked about such a leader.
    confirmation_lock: tokio::sync::Mutex<()>,
    started: <Runtime<G> as AsyncRuntime>::Instant,
    applied: Arc<applier::AppliedLog<G>>,
    feeder: crate::feeder::FeederState<G>,
    /// Notified when the replica stops.
    stopped: Notify,
    stopping: AtomicBool,
    fault: Mutex<Option<ReplicaFault>>,
    /// When a leader was last heard, by [`Replica::now_ms`].
    leader_heard_ms: AtomicU64,
    /// Whether a leader was heard since the start. Until then, the leader that the log names may be outdated.
    heard_leader: AtomicBool,
    /// Set when a leader's message has an older commit position than the applied one. The message may just be late.
    is_ahead_of_leader: AtomicBool,
    /// The proof that the group has lost entries that are applied here.
    divergence: OnceLock<ReplicaFault>,
    /// Whether the disk is full.
    disk_full: AtomicBool,
    /// Set while this leader sends no heartbeats, because no quorum answers it.
    is_muted: AtomicBool,
    /// Set when the entry before the leader's new entries was missing here. That happens to a member that lags, and to
    /// one that has lost entries.
    missed_entries: AtomicBool,
    /// When a message from an unauthorised leader was last logged, plus 1; 0: never.
    unauthorized_leader_logged_ms: AtomicU64,
    /// Set when a seed has answered that this host is no longer a member.
    removed_by_seed: AtomicBool,
}

/// Why a replica does not start.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaStartError {
    /// The identity has no id yet.
    #[error("the identity has no Raft id yet")]
    NoId,
    /// The state cannot be restored.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// openraft does not start.
    #[error("cannot start the Raft group: {0}")]
    Raft(String),
    /// An error from the disk.
    #[error(transparent)]
    Disk(#[from] std::io::Error),
}

/// Why a proposal or a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Not done: until the deadline there was no leader with a quorum.
    #[error("there is no leader with a quorum")]
    NoLeader,
    /// May have been done or not: no answer came in time, or the leader changed meanwhile.
    #[error("the result is unknown: {0}")]
    Unknown(String),
    /// Not done, and a retry will not help.
    #[error("refused: {0}")]
    Refused(String),
    /// Not done: this replica has stopped.
    #[error("this replica has stopped: {0}")]
    Stopped(String),
}

/// The result of a command that is committed and applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProposalResult {
    /// The command's log index; 0 if the leader did not write it, because the state machine would have refused it.
    pub index: u64,
    /// The answer of the state machine.
    pub outcome: Bytes,
}

impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Creates a new group with this replica as its only member.
    ///
    /// # Errors
    /// If it already belongs to a group, or has stopped.
    pub async fn bootstrap(&self) -> Result<(), ProposeError> {
        let member = self.member();
        match self.0.raft.initialize(std::collections::BTreeMap::from([(self.id(), member)])).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(error)) => Err(ProposeError::Refused(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(self.stopped_error(&fatal.to_string())),
        }
    }

    /// The Raft id of this replica.
    #[must_use]
    pub fn id(&self) -> RaftId {
        self.0.shared.me.from
    }

    #[must_use]
    pub fn identity(&self) -> &PeerIdentity {
        &self.0.identity
    }

    /// This replica as it is recorded in the membership.
    #[must_use]
    pub fn member(&self) -> RaftMember {
        let PeerIdentity { incarnation, host, peer, .. } = self.0.identity.clone();
        RaftMember { peer, incarnation, host }
    }

    /// Sends a request to the leader, whose [`RequestHandler`] turns it into a command for the log. When this returns,
    /// the command is committed and applied on the leader, but perhaps not here yet. Retries until the deadline as long
    /// as nothing can have been done.
    ///
    /// If the future is dropped, the command may be done or not.
    ///
    /// # Errors
    /// [`ProposeError`]; each variant says whether the command may have been done.
    pub async fn propose(&self, request: Bytes, deadline: Duration) -> Result<ProposalResult, ProposeError> {
        let until = Deadline::<G>::of(deadline);
        loop {
            let answer = match self.leader() {
                Some((id, me)) if id == self.id() => self.propose_here(&me, request.clone(), until.remaining()).await,
                Some((id, leader)) => {
                    let left = until.remaining();
                    let propose = WireRequest::Propose { command: request.clone(), deadline: left };
                    self.send_to_leader(id, &leader, &propose, left).await
                }
                None => WireAnswer::NotLeader { leader: None },
            };
            match answer {
                WireAnswer::Proposed { index, outcome } => return Ok(ProposalResult { index, outcome }),
                WireAnswer::Unknown { why } => return Err(ProposeError::Unknown(why)),
                WireAnswer::Refused { why } => return Err(ProposeError::Refused(why)),
                _ => {}
            }
            self.delay_before_retry(&until).await?;
        }
    }

    /// Waits until this replica has applied everything that was committed when this was called, as confirmed by a
    /// quorum. Reads of the local state are linearizable after that. Returns the log index.
    ///
    /// # Errors
    /// [`ProposeError::NoLeader`] or [`ProposeError::Stopped`].
    pub async fn read_barrier(&self, deadline: Duration) -> Result<u64, ProposeError> {
        let until = Deadline::<G>::of(deadline);
        let applied = self.last_applied();
        let (term, index) = loop {
            let term = self.0.raft.server_metrics().borrow_watched().vote.leader_id.term;
            let answer = match self.leader() {
                Some((id, _)) if id == self.id() => self.read_here(until.remaining()).await,
                Some((id, leader)) => {
                    self.send_to_leader(id, &leader, &WireRequest::ReadIndex, until.remaining()).await
                }
                None => WireAnswer::NotLeader { leader: None },
            };
            match answer {
                WireAnswer::ReadAt { index } => break (term, index),
                // A read changes nothing, so it can be repeated.
                _ => self.delay_before_retry(&until).await?,
            }
        };
        self.wait_applied(index, until.remaining()).await?;
        self.check_confirmed_read(applied, term, index)?;
        Ok(index)
    }

    /// Waits until this replica has applied the log up to this index.
    ///
    /// # Errors
    /// [`ProposeError::NoLeader`] at the deadline, [`ProposeError::Stopped`].
    pub async fn wait_applied(&self, index: u64, deadline: Duration) -> Result<(), ProposeError> {
        let mut metrics = self.0.raft.data_metrics();
        let until = Deadline::<G>::of(deadline);
        loop {
            let applied = metrics.borrow_watched().last_applied.as_ref().map_or(0, |id| id.index);
            if applied >= index {
                return Ok(());
            }
            match Runtime::<G>::timeout(until.remaining(), metrics.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(self.stopped_error("")),
                Err(_) => return Err(ProposeError::NoLeader),
            }
        }
    }

    /// Waits before the next attempt, or fails if there is no time for one.
    async fn delay_before_retry(&self, until: &Deadline<G>) -> Result<(), ProposeError> {
        if let Some(fault) = self.fault() {
            return Err(ProposeError::Stopped(fault.message));
        }
        if self.has_stopped() || until.remaining() <= LEADER_RETRY_DELAY {
            return Err(ProposeError::NoLeader);
        }
        Runtime::<G>::sleep(LEADER_RETRY_DELAY).await;
        Ok(())
    }

    /// The member with this id, if this replica knows it.
    fn find_member(&self, id: RaftId) -> Option<RaftMember> {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let known = |membership: &crate::types::StoredMembership| membership.membership().get_node(&id).cloned();
        known(&metrics.membership_config).or_else(|| known(&metrics.committed_membership_config))
    }

    /// The current leader, as far as this replica knows. After a start it is unknown until the leader is heard, because
    /// the leader that the log names may be outdated.
    fn leader(&self) -> Option<(RaftId, RaftMember)> {
        let id = {
            let metrics = self.0.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let heard = self.0.heard_leader.load(std::sync::atomic::Ordering::Relaxed);
            metrics.current_leader.filter(|_| heard || metrics.state == ServerState::Leader)?
        };
        Some((id, self.find_member(id)?))
    }

    /// Sends a request to the leader. If another leader is heard of meanwhile, the old one may be dead, which the
    /// transport notices late. So this gives up soon after that; the result is then unknown.
    async fn send_to_leader(
        &self,
        id: RaftId,
        leader: &RaftMember,
        request: &WireRequest,
        deadline: Duration,
    ) -> WireAnswer {
        let answer = pin!(self.send_to_member(id, leader, request, deadline));
        let deposed = pin!(async {
            let mut metrics = self.0.raft.server_metrics();
            // A leader that transfers its leadership answers before that, or soon after.
            while self.leader().is_none_or(|(now, _)| now == id) && metrics.changed().await.is_ok() {}
            Runtime::<G>::sleep(OLD_LEADER_TIMEOUT).await;
        });
        match select(answer, deposed).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => WireAnswer::unknown("the leader has changed"),
        }
    }

    /// Sends a request to a member, and turns every failure into an answer.
    async fn send_to_member(
        &self,
        id: RaftId,
        member: &RaftMember,
        request: &WireRequest,
        deadline: Duration,
    ) -> WireAnswer {
        self.0
            .shared
            .request((id, member.peer), Lane::Client, request, deadline)
            .await
            .unwrap_or_else(MemberRequestError::into_answer)
    }

    /// Sleeps, by the clock of the platform.
    pub async fn sleep(&self, time: Duration) {
        Runtime::<G>::sleep(time).await;
    }

    /// Proposes a command, if this replica is the leader.
    async fn propose_here(&self, from: &RaftMember, request: Bytes, deadline: Duration) -> WireAnswer {
        if self.0.disk_full.load(std::sync::atomic::Ordering::Relaxed) {
            return WireAnswer::unavailable("the leader's disk is full");
        }
        let Some(_queued) = self.0.shares.queue(from.peer, request.len()) else {
            return WireAnswer::unavailable("too many proposals of this host are waiting");
        };
        let command = match self.0.request_handler.authorize(from, request, self.time()) {
            Ok(command) => command,
            Err(Rejected::Refused(why)) => return WireAnswer::refused(why),
            Err(Rejected::Outcome(outcome)) => return WireAnswer::Proposed { index: 0, outcome },
        };
        let written = Runtime::<G>::timeout(deadline, self.0.raft.client_write(OpaqueBytes(command))).await;
        match written {
            Ok(Ok(response)) => WireAnswer::Proposed { index: response.log_id.index, outcome: response.data.0 },
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => not_leader_answer(&forward),
            Ok(Err(error)) => WireAnswer::unknown(error.to_string()),
            Err(_) => WireAnswer::unknown("the leader did not finish the command in time"),
        }
    }

    /// Determines the read index, if this replica is the leader.
    async fn read_here(&self, deadline: Duration) -> WireAnswer {
        // A read sends a heartbeat.
        if self.0.is_muted.load(Ordering::Relaxed) {
            return WireAnswer::unavailable("no quorum has answered");
        }
        // That heartbeat may have to wait for the answer to the one before.
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(2 * self.0.settings.election_min);
        let read = self.0.raft.get_read_log_id(option);
        match Runtime::<G>::timeout(deadline, read).await {
            Ok(Ok((at, _))) => WireAnswer::ReadAt { index: at.index() },
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                not_leader_answer(&forward)
            }
            Ok(Err(error)) => WireAnswer::unavailable(error.to_string()),
            Err(_) => WireAnswer::unavailable("no quorum has answered"),
        }
    }

    /// Starts a snapshot now.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`].
    pub async fn snapshot(&self) -> Result<(), ProposeError> {
        self.0.raft.trigger().snapshot().await.map_err(|fatal| self.stopped_error(&fatal.to_string()))
    }

    /// Why the last snapshot could not be written, until another attempt succeeds.
    #[must_use]
    pub fn snapshot_failure(&self) -> Option<String> {
        self.0.applied.snapshot_failure()
    }

    /// Purges the log up to this index, as far as a snapshot covers it.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`].
    pub async fn purge(&self, upto: u64) -> Result<(), ProposeError> {
        self.0.raft.trigger().purge_log(upto).await.map_err(|fatal| self.stopped_error(&fatal.to_string()))
    }

    /// Why this replica has stopped because of a fault, if it has.
    #[must_use]
    pub fn fault(&self) -> Option<ReplicaFault> {
        self.0.fault.lock().clone()
    }

    /// Whether this replica was stopped or has stopped because of a fault.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.0.stopping.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn stopped_error(&self, why: &str) -> ProposeError {
        ProposeError::Stopped(self.fault().map_or_else(|| why.to_owned(), |fault| fault.message))
    }
}

/// The answer of a replica that is not the leader.
fn not_leader_answer<G: Platform>(forward: &ForwardToLeader<RaftTypes<G>>) -> WireAnswer {
    match (forward.leader_id, &forward.leader_node) {
        (Some(raft_id), Some(member)) => {
            WireAnswer::NotLeader { leader: Some(LeaderAddress { raft_id, peer: member.peer }) }
        }
        _ if forward.reason == ForwardReason::LeaseExpired => {
            WireAnswer::unavailable("no quorum has confirmed the leader")
        }
        _ => WireAnswer::NotLeader { leader: None },
    }
}

/// How long to wait for the answer whether this host is still a member.
const MEMBERSHIP_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Why this host has no answer of its own.
const LATE: &str = "the request was not finished in time";

/// Requests between members that do not use the log: to the leader, to one member, and about the own membership.
impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Sends a request to the leader that does not enter the log. It is sent once.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn request_leader(&self, message: Bytes, deadline: Duration) -> Result<Bytes, ProposeError> {
        let answer = match self.leader() {
            Some((id, me)) if id == self.id() => {
                let answer = self.answer_leader_request(&me, &message);
                Runtime::<G>::timeout(deadline, answer)
                    .await
                    .unwrap_or_else(|_| WireAnswer::Unknown { why: LATE.into() })
            }
            Some((id, leader)) => self.send_to_member(id, &leader, &WireRequest::AskLeader { message }, deadline).await,
            None => WireAnswer::NotLeader { leader: None },
        };
        match answer {
            WireAnswer::LeaderAnswer { answer } => Ok(answer),
            WireAnswer::Unknown { why } => Err(ProposeError::Unknown(why)),
            WireAnswer::Refused { why } => Err(ProposeError::Refused(why)),
            _ => Err(self.fault().map_or(ProposeError::NoLeader, |fault| ProposeError::Stopped(fault.message))),
        }
    }

    /// Sends a request to one member, whether it is the leader or not. It is sent once. What the answer confirms is
    /// durable there.
    ///
    /// # Errors
    /// [`ProposeError`]; it is [`Unknown`](ProposeError::Unknown) also if the member cannot be reached.
    pub async fn request_member(&self, to: RaftId, message: Bytes, deadline: Duration) -> Result<Bytes, ProposeError> {
        let Some(member) = self.find_member(to) else {
            return Err(ProposeError::Refused(format!("{to} is not a member")));
        };
        if to == self.id() {
            let answer =
                Runtime::<G>::timeout(deadline, self.0.request_handler.answer(&member, &message, self.time())).await;
            return answer.map_err(|_| ProposeError::Unknown(LATE.to_owned()));
        }
        match self.send_to_member(to, &member, &WireRequest::AskMember { message }, deadline).await {
            WireAnswer::MemberAnswer { answer } => Ok(answer),
            WireAnswer::Unknown { why } | WireAnswer::Unavailable { why } => Err(ProposeError::Unknown(why)),
            WireAnswer::Refused { why } => Err(ProposeError::Refused(why)),
            other => Err(ProposeError::Unknown(format!("unexpected answer: {other:?}"))),
        }
    }

    async fn answer_leader_request(&self, from: &RaftMember, message: &[u8]) -> WireAnswer {
        if self.0.raft.is_leader() {
            WireAnswer::LeaderAnswer { answer: self.0.request_handler.answer(from, message, self.time()).await }
        } else {
            WireAnswer::NotLeader { leader: None }
        }
    }

    /// Asks these peers whether this host is still a member. Call it after a long time without a leader: a host that
    /// was removed while it was away, or whose disk was rolled back, gets no notice. The result shows in
    /// [`ReplicaStatus::removed`](ReplicaStatus::removed). It is trusted, so the seeds must be peers that may
    /// lead. The voters that this replica knows are asked automatically.
    pub async fn check_membership(&self, seeds: &[PeerId]) {
        self.ask_membership(seeds).await;
        let accusers = self.0.shared.accusers().clone();
        if seeds.iter().any(|seed| accusers.contains(seed)) {
            self.0.removed_by_seed.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) async fn ask_membership(&self, seeds: &[PeerId]) {
        for peer in seeds.iter().filter(|peer| **peer != self.0.identity.peer) {
            let answer = self
                .0
                .shared
                .request((NO_RAFT_ID, *peer), Lane::Client, &WireRequest::Status, MEMBERSHIP_CHECK_TIMEOUT)
                .await;
            let Ok(WireAnswer::Status(standing)) = answer else { continue };
            let to = (standing.raft_id, *peer);
            if let Err(error) =
                self.0.shared.request(to, Lane::Client, &WireRequest::ReadIndex, MEMBERSHIP_CHECK_TIMEOUT).await
            {
                tracing::debug!(%error, %peer, "asked a peer whether this host is still a member");
            }
        }
    }

    /// Whether this replica votes, as far as it knows.
    pub(crate) fn is_voter(&self) -> bool {
        self.0.shared.voters.contains(self.id())
    }

    /// The peers that vote, as far as this replica knows.
    pub(crate) fn voter_peers(&self) -> Vec<PeerId> {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<RaftId> = membership.voter_ids().collect();
        membership.nodes().filter(|(id, _)| voters.contains(id)).map(|(_, member)| member.peer).collect()
    }
}

/// Without a leader, a member asks the voters at this interval whether it is still a member.
const LEADERLESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval of the checks.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the periodic checks until the replica stops.
async fn housekeep<G: Platform, M: StateMachine>(replica: Replica<G, M>) {
    let mut knocks_at = 0;
    while !replica.0.stopping.load(Ordering::Relaxed) {
        if let Some(fault) = replica.find_fault() {
            tracing::error!(%fault, "this replica has stopped because of a fault");
            *replica.0.fault.lock() = Some(fault);
            replica.stop().await;
            return;
        }
        let full = matches!(replica.0.log.disk_space(), Ok(DiskSpace::None));
        if full != replica.0.disk_full.swap(full, Ordering::Relaxed) {
            if full {
                tracing::error!("the disk is full: this host cannot lead until there is free space");
            } else {
                tracing::info!("the disk has free space again");
            }
        }
        if replica.snapshot_failure().is_some()
            && let Err(error) = replica.snapshot().await
        {
            tracing::debug!(%error, "cannot retry the snapshot");
        }
        if replica.0.missed_entries.swap(false, Ordering::Relaxed)
            && let Some((_, leader)) = replica.leader()
        {
            // The leader knows whether this replica may have lost entries.
            replica.ask_membership(&[leader.peer]).await;
        }
        if replica.0.is_ahead_of_leader.swap(false, Ordering::Relaxed)
            && let Err(error) = replica.read_barrier(MEMBERSHIP_CHECK_TIMEOUT * 2).await
        {
            tracing::debug!(%error, "cannot confirm that the leader has all applied entries");
        }
        if replica.time_without_leader() >= LEADERLESS_CHECK_INTERVAL && replica.now_ms() >= knocks_at {
            replica.ask_membership(&replica.voter_peers()).await;
            knocks_at = replica.now_ms() + LEADERLESS_CHECK_INTERVAL.as_millis() as u64;
        }
        replica.sleep_until_beat(HOUSEKEEPING_INTERVAL).await;
    }
}

/// Periodic checks of a replica: whether its log has failed, whether the disk is full, and whether
/// the host is still a member.
impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Stops the replica. After this has returned it receives, sends and writes nothing.
    pub async fn stop(&self) {
        self.0.shared.transport.close();
        self.stop_raft().await;
        self.stop_log().await;
        if self.fault().is_some() {
            // The next replica of this process may use the same files.
            drop(self.0.applied.writing.lock().await);
            self.0.incoming_snapshot.lock().await.take();
        }
    }

    /// Stops all but the log and the transport. Returns how far the log was applied.
    pub(crate) async fn stop_raft(&self) -> SnapshotMeta {
        self.0.stopping.store(true, Ordering::Relaxed);
        self.0.stopped.notify_waiters();
        self.0.feeder.hosts.lock().wake_before(u64::MAX);
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::error!(?error, "cannot shut down the Raft task cleanly");
        }
        self.0.applied.meta().clone()
    }

    pub(crate) async fn stop_log(&self) {
        if let Err(fault) = self.0.log.stop().await
            && self.fault().is_none()
        {
            tracing::error!(%fault, "the log stopped with a fault");
        }
    }

    /// Runs a future until it ends or the replica stops.
    pub async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let stopped = self.0.stopped.notified();
        if self.has_stopped() {
            return None;
        }
        tokio::select! {
            biased;
            () = stopped => None,
            result = work => Some(result),
        }
    }

    /// The permanent fault of the log or of openraft, if there is one.
    fn find_fault(&self) -> Option<ReplicaFault> {
        let metrics = self.0.raft.metrics();
        let state = metrics.borrow_watched().running_state.clone();
        let of_log = self.0.log.fault().map(|fault| FaultCause::Other.fault(&fault));
        self.0.divergence.get().cloned().or(of_log).or_else(|| state.err().map(|fatal| FaultCause::Other.fault(fatal)))
    }
}
