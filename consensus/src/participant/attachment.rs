//! An attached host: it is outside of the Raft group, and follows the applied log of any member that may lead.
//!
//! It has no journal and no vote. One task follows the present feeder. Another one looks for a better feeder beside
//! it, so that a feeder that is only busy is not given up.

use std::collections::BTreeSet;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::AsyncRuntime as _;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::feeder::hosts::{hold_ms, patience};
use crate::feeder::mark::{MARK_AGE_MAX, PendingMarks, QuorumMark, Stopwatch};
use crate::identity::{Incarnation, PeerId, PeerIdentity, RaftId};
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::participant::attachment::shared_machine::SharedMachine;
use crate::platform::{Deadline, Platform};
use crate::replica::network::ReplicaNetwork;
use crate::replica::request_handler::{LeaderTime, RequestHandler};
use crate::replica::settings::RaftSettings;
use crate::replica::snapshot_schedule::UnsavedLog;
use crate::replica::startup::ReplicaStartup;
use crate::replica::{ProposalResult, ProposeError, ReplicaStatus, Runtime, ms};
use crate::snapshots::SnapshotStore;
use crate::transport::{Lane, Transport as _};
use crate::types::{LogEntry, LogId, Payload, RaftMember, SnapshotMeta, StoredMembership};
use crate::wire::envelope::Envelope;
use crate::wire::feed::{FedLog, FeedAnswer, FeedPoll, FeedRequest, FeedUpdate, HostQuestion, LeaderCall, PollPurpose};
use crate::wire::{self, NO_RAFT_ID, WireAnswer, WireRequest};

pub(crate) mod shared_machine;
mod storage;

/// How a host takes part while it is attached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AttachOptions {
    /// It enters the group when the leader wants that.
    pub is_candidate: bool,
    /// It sends its requests to the leader itself, because relayed ones have the lowest rights.
    pub calls_leader: bool,
    /// Its run ends by itself, so that its silence afterwards is no failure.
    pub is_transient: bool,
}

/// Why feeders refuse a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeedRefusal {
    /// It is not in the registry.
    Removed,
    /// A process that started earlier has the same identity.
    Duplicate,
}

/// The progress of a snapshot that an attached host is fetching, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotDownload {
    /// What has arrived.
    pub received: u64,
    /// The size of the snapshot.
    pub total: u64,
}

/// How useful a feeder is, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FeederQuality {
    Current,
    /// It is current, but wants fewer hosts.
    Crowded,
    /// No quorum has confirmed its state lately.
    Stale,
    /// A quorum has confirmed a log that lacks entries which this host has applied.
    WentBack,
    /// It says that this host was removed.
    Rejecting,
    Silent,
}

pub(crate) struct AttachmentState<G: Platform, M> {
    pub(crate) machine: SharedMachine<M>,
    /// The last applied entry, and the membership at that point.
    pub(crate) meta: SnapshotMeta,
    /// Time since that entry was applied.
    applied_since: Stopwatch<G>,
    pub(crate) feeder: Option<PeerId>,
    quality: FeederQuality,
    /// The youngest mark whose index is applied here.
    pub(crate) mark: Option<QuorumMark<G>>,
    pending_marks: PendingMarks<G>,
    pub(crate) hold: Duration,
    leader: Option<RaftId>,
    term: u64,
    pub(crate) is_invited: bool,
    pub(crate) refusal: Option<FeedRefusal>,
    pub(crate) moves: u64,
    pub(crate) snapshots_fetched: u64,
    pub(crate) download: Option<SnapshotDownload>,
    /// The index of the newest snapshot on disk.
    saved: Option<u64>,
    /// The commands since then.
    unsaved: UnsavedLog,
    /// When an idle host saves its state next.
    next_save: Deadline<G>,
}

/// This host while it is attached.
pub(crate) struct Attachment<G: Platform, M> {
    pub(crate) identity: PeerIdentity,
    options: AttachOptions,
    settings: RaftSettings,
    network: ReplicaNetwork<G::Transport>,
    handler: Arc<dyn RequestHandler>,
    disk: G::Disk,
    snapshots: SnapshotStore<G>,
    /// Held while a snapshot is written.
    saving: Arc<tokio::sync::Mutex<()>>,
    answering: Arc<tokio::sync::Semaphore>,
    started: Stopwatch<G>,
    state: Mutex<AttachmentState<G, M>>,
    /// Notified when the feeder, the leader or the health of the feed has changed. Never in a mesh at rest.
    changed: Arc<Notify>,
    /// Notified when entries were applied.
    applied: Notify,
}

impl<G: Platform, M: StateMachine> Attachment<G, M> {
    /// Continues after `meta`, which the machine has applied.
    pub(crate) fn new(
        startup: &ReplicaStartup<G>,
        (identity, options): (PeerIdentity, AttachOptions),
        (machine, meta): (SharedMachine<M>, SnapshotMeta),
        changed: Arc<Notify>,
    ) -> Arc<Self> {
        startup.transport.set_quiet(true);
        let me = Envelope {
            cluster: identity.cluster,
            from: NO_RAFT_ID,
            incarnation: Incarnation::draw(random::<G>),
            to: NO_RAFT_ID,
        };
        let state = AttachmentState {
            machine,
            meta,
            applied_since: Stopwatch::start(),
            feeder: None,
            quality: FeederQuality::Silent,
            mark: None,
            pending_marks: PendingMarks::new(),
            hold: Duration::from_millis(hold_ms(0)),
            leader: None,
            term: 0,
            is_invited: false,
            refusal: None,
            moves: 0,
            snapshots_fetched: 0,
            download: None,
            saved: None,
            unsaved: UnsavedLog::default(),
            next_save: Deadline::of(Duration::ZERO),
        };
        Arc::new(Self {
            identity,
            options,
            settings: startup.settings.clone(),
            network: ReplicaNetwork::new(startup.transport.clone(), me, Duration::ZERO),
            handler: startup.request_handler.clone(),
            disk: startup.disk.clone(),
            snapshots: SnapshotStore::attached(startup.disk.clone()),
            saving: Arc::default(),
            answering: Arc::new(tokio::sync::Semaphore::new(crate::limits::HOST_QUESTIONS_MAX)),
            started: Stopwatch::start(),
            state: Mutex::new(state),
            changed,
            applied: Notify::new(),
        })
    }

    /// Follows the log until the copy of this host cannot be continued, and returns the reason.
    pub(crate) async fn run(self: &Arc<Self>) -> String {
        let fault = tokio::select! {
            biased;
            fault = self.follow() => fault,
            fault = self.keep_best_feeder() => fault,
        };
        let has_successor = self.state().machine.applied().is_none();
        if has_successor { std::future::pending().await } else { fault }
    }

    pub(crate) fn state(&self) -> parking_lot::MutexGuard<'_, AttachmentState<G, M>> {
        self.state.lock()
    }

    /// Waits until the state has something that [`Self::changed`] announces.
    pub(crate) async fn wait_for<T>(&self, find: impl Fn(&AttachmentState<G, M>) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = find(&self.state()) {
                return found;
            }
            changed.await;
        }
    }

    /// Changes the state, and announces that if it matters.
    fn update(&self, change: impl FnOnce(&mut AttachmentState<G, M>)) {
        let essence = |state: &AttachmentState<G, M>| {
            (state.feeder, state.quality, state.leader, state.is_invited, state.refusal, state.mark.is_some())
        };
        let mut state = self.state();
        let before = essence(&state);
        change(&mut state);
        if essence(&state) != before {
            self.changed.notify_waiters();
        }
    }

    /// Sends a request to a member, and turns every failure into an answer.
    pub(crate) async fn send(&self, to: PeerId, lane: Lane, request: FeedRequest, deadline: Duration) -> WireAnswer {
        let request = WireRequest::Attached { host: self.identity.host.clone(), request };
        match self.network.request((NO_RAFT_ID, to), lane, &request, deadline).await {
            Ok(answer) if self.handler.may_feed(to) => answer,
            Ok(_) => WireAnswer::unknown(format!("the certificate of {to} does not allow it to be a feeder")),
            Err(error) => error.into_answer(),
        }
    }

    pub(crate) fn status(&self) -> ReplicaStatus {
        let state = self.state();
        let applied = state.meta.last_log_id.map(|id| id.index);
        ReplicaStatus {
            id: NO_RAFT_ID,
            role: wire::RaftRole::Learner,
            term: state.term,
            leader: state.leader,
            membership: state.meta.last_membership.clone(),
            committed_membership: state.meta.last_membership.clone(),
            last: applied,
            applied,
            snapshot: state.saved,
            purged: None,
            removed: state.refusal == Some(FeedRefusal::Removed),
            fault: None,
        }
    }
}

impl<G: Platform, M> AttachmentState<G, M> {
    /// Whether this host has caught up once, and its feeder is current.
    pub(crate) fn is_current(&self) -> bool {
        self.mark.is_some() && self.has_current_feeder()
    }

    pub(crate) fn has_current_feeder(&self) -> bool {
        self.quality <= FeederQuality::Crowded && self.refusal.is_none()
    }

    fn index(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |id| id.index)
    }

    pub(crate) fn peer_of(&self, id: RaftId) -> Option<PeerId> {
        self.meta.last_membership.membership().get_node(&id).map(|member| member.peer)
    }
}

fn random<G: Platform>() -> u64 {
    rand::Rng::next_u64(&mut Runtime::<G>::thread_rng())
}

/// Time limit for an answer that is not held.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for an answer that keeps arriving …
const SLOW_ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
/// … with at least this many bytes in the time of a usual one.
const SLOW_ANSWER_BYTES_MIN: u64 = 4 << 10;
/// The delay after a poll that has failed.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// An answer to a poll, and the quality of the feeder that it shows.
struct RatedUpdate<G: Platform> {
    update: Box<FeedUpdate>,
    quality: FeederQuality,
    mark: Option<QuorumMark<G>>,
}

/// Polls the present feeder, and applies its entries.
impl<G: Platform, M: StateMachine> Attachment<G, M> {
    /// Follows whichever feeder is chosen. Returns a fault of the state machine.
    async fn follow(self: &Arc<Self>) -> String {
        loop {
            let feeder = self.wait_for(|state| state.feeder).await;
            tokio::select! {
                biased;
                () = self.wait_for(|state| (state.feeder != Some(feeder)).then_some(())) => {}
                fault = self.follow_feeder(feeder) => return fault,
            }
        }
    }

    async fn follow_feeder(self: &Arc<Self>, feeder: PeerId) -> String {
        let mut purpose = PollPurpose::CatchUp;
        loop {
            let position = self.state().meta.last_log_id;
            let Some(log) = self.next_log(feeder, position, purpose).await else {
                Runtime::<G>::sleep(RETRY_DELAY).await;
                purpose = PollPurpose::CatchUp;
                continue;
            };
            purpose = PollPurpose::Follow;
            let is_idle = log == FedLog::Nothing;
            let applied = match log {
                FedLog::Entries(block) => match decode_after(position, &block) {
                    Ok(entries) => self.apply(entries),
                    Err(why) => {
                        self.give_up(feeder, &why).await;
                        Ok(())
                    }
                },
                FedLog::Purged(meta, bytes) => Box::pin(self.install_snapshot(feeder, meta, bytes)).await,
                FedLog::Nothing | FedLog::Behind | FedLog::Other => Ok(()),
            };
            if let Err(fault) = applied {
                return fault;
            }
            self.update(AttachmentState::confirm_mark);
            self.save_if_due(is_idle);
        }
    }

    /// Starts the search for another feeder, and gives it time.
    async fn give_up(&self, feeder: PeerId, why: &str) {
        tracing::warn!(%feeder, "cannot replicate from this feeder: {why}");
        self.update(|state| state.quality = FeederQuality::Silent);
        Runtime::<G>::sleep(2 * RETRY_DELAY).await;
    }

    /// Polls the feeder once, and takes all from its answer but the log.
    async fn next_log(
        self: &Arc<Self>,
        feeder: PeerId,
        position: Option<LogId>,
        purpose: PollPurpose,
    ) -> Option<FedLog> {
        let hold = self.state().hold;
        let patience = patience(hold, random::<G>);
        let mut poll = pin!(self.poll(feeder, position, purpose, SLOW_ANSWER_TIMEOUT));
        let mut answer = self.unless_silent(feeder, hold + patience, poll.as_mut()).await;
        if answer.is_none() {
            self.update(|state| state.quality = FeederQuality::Silent);
            answer = self.unless_silent(feeder, ANSWER_TIMEOUT.saturating_sub(patience), poll).await;
        }
        let RatedUpdate { update, quality, mark } = match answer.unwrap_or(Err(FeederQuality::Silent)) {
            Ok(rated) => rated,
            Err(quality) => {
                self.update(|state| (state.quality, state.is_invited) = (quality, false));
                // The connection of a copy replaces that of the original at the same feeder.
                if self.state().refusal.is_some() {
                    Runtime::<G>::sleep(ANSWER_TIMEOUT).await;
                }
                return None;
            }
        };
        self.update(|state| {
            (state.quality, state.refusal, state.hold) = (quality, None, update.hold.min(ANSWER_TIMEOUT));
            (state.leader, state.term, state.is_invited) = (update.leader, update.term, update.is_invited);
            if quality != FeederQuality::WentBack {
                state.pending_marks.add(mark);
            }
        });
        update.questions.into_iter().for_each(|question| self.answer_question(feeder, question));
        Some(update.log)
    }

    /// Waits for an answer for this long, and further while it arrives. A large entry takes its time on a slow link, or
    /// from a feeder of many hosts, and a host that gave up would start that transfer again for ever.
    async fn unless_silent<T>(
        &self,
        feeder: PeerId,
        limit: Duration,
        mut answer: Pin<&mut (impl Future<Output = T> + Send)>,
    ) -> Option<T> {
        let received = || self.network.transport.received_bytes(feeder);
        loop {
            let before = received();
            match Runtime::<G>::timeout(limit, answer.as_mut()).await {
                Ok(answer) => return Some(answer),
                Err(_) if mutant::is(Mutant::TransferTimesOut) => return None,
                Err(_) if received().saturating_sub(before) < SLOW_ANSWER_BYTES_MIN => return None,
                Err(_) => {}
            }
        }
    }

    /// Sends a poll. An answer counts only if it is for this position.
    async fn poll(
        &self,
        feeder: PeerId,
        position: Option<LogId>,
        purpose: PollPurpose,
        deadline: Duration,
    ) -> Result<RatedUpdate<G>, FeederQuality> {
        let poll = FeedPoll {
            position,
            purpose,
            is_candidate: self.options.is_candidate,
            uptime_ms: ms(self.started.at_least()),
        };
        let sent = Stopwatch::<G>::start();
        let update = match self.send(feeder, Lane::Append, FeedRequest::Poll(poll), deadline).await {
            WireAnswer::Feed(FeedAnswer::Fed(update)) if update.before == position => update,
            WireAnswer::Feed(FeedAnswer::Removed) => return Err(FeederQuality::Rejecting),
            WireAnswer::Feed(FeedAnswer::Duplicate) if purpose != PollPurpose::Probe => {
                self.update(|state| state.refusal = Some(FeedRefusal::Duplicate));
                return Err(FeederQuality::Current);
            }
            answer => {
                tracing::debug!(%feeder, ?answer, "a poll has failed");
                return Err(FeederQuality::Silent);
            }
        };
        let in_transit = sent.at_most().saturating_sub(Duration::from_millis(update.held_ms));
        let mark = update.mark.map(|(index, age_ms)| {
            QuorumMark::<G>::new(index, Duration::from_millis(age_ms).saturating_add(in_transit))
        });
        // By the age at the feeder: delays of this host are no reason to leave it.
        let is_fresh = update.mark.is_some_and(|(_, age_ms)| age_ms < ms(MARK_AGE_MAX));
        let state = self.state();
        let is_lower_and_younger =
            |mark: &QuorumMark<G>| mark.index < state.index() && mark.age() < state.applied_since.at_least();
        let quality = match update.log {
            FedLog::Behind if mutant::is(Mutant::HuntsWhenAhead) && purpose != PollPurpose::Probe => {
                FeederQuality::Silent
            }
            _ if !is_fresh => FeederQuality::Stale,
            FedLog::Other => FeederQuality::WentBack,
            FedLog::Behind if mark.as_ref().is_some_and(is_lower_and_younger) => FeederQuality::WentBack,
            _ if update.is_crowded => FeederQuality::Crowded,
            _ => FeederQuality::Current,
        };
        // A mark says nothing about a log that may be another one.
        let mark = mark.filter(|_| !matches!(update.log, FedLog::Other | FedLog::Behind));
        Ok(RatedUpdate { update, quality, mark })
    }

    /// Applies entries that follow the present position.
    fn apply(&self, entries: Vec<LogEntry>) -> Result<(), String> {
        let mut state = self.state();
        // The replica that this host had before may have stopped in the middle of a batch.
        let known = state.machine.applied().ok_or("this host has changed its role")?;
        for LogEntry { log_id, payload } in entries {
            match payload {
                Payload::Normal(command) if log_id.index > known => {
                    state.unsaved.add(command.0.len());
                    for command in with_defects(log_id.index, command.0) {
                        state.machine.apply(log_id.index, &command).map_err(|error| error.to_string())?;
                    }
                }
                Payload::Membership(membership) => {
                    state.meta.last_membership = StoredMembership::new(Some(log_id), membership)
                }
                Payload::Normal(_) | Payload::Blank => {}
            }
            state.meta.last_log_id = Some(log_id);
        }
        let index = state.index().max(known);
        state.machine.batch_applied(index);
        state.applied_since = Stopwatch::start();
        self.applied.notify_waiters();
        Ok(())
    }

    fn answer_question(self: &Arc<Self>, feeder: PeerId, question: HostQuestion) {
        // Above the limit, the sender gets no answer.
        let Ok(permit) = self.answering.clone().try_acquire_owned() else { return };
        let host = self.clone();
        drop(Runtime::<G>::spawn(async move {
            let answer = host.answer(&question.from, &question.message).await;
            host.send(feeder, Lane::Snapshot, FeedRequest::Answer(question.number, answer), ANSWER_TIMEOUT).await;
            drop(permit);
        }));
    }

    pub(crate) async fn answer(&self, from: &RaftMember, message: &[u8]) -> Bytes {
        self.handler
            .answer(from, message, LeaderTime { now_ms: ms(self.started.at_least()), unix_ms: G::unix_ms() })
            .await
    }
}

impl<G: Platform, M> AttachmentState<G, M> {
    fn confirm_mark(&mut self) {
        let index = self.index();
        if let Some(reached) = self.pending_marks.take_reached(index)
            && self.mark.as_ref().is_none_or(|known| reached.age() < known.age())
        {
            self.mark = Some(reached);
        }
    }
}

/// Decodes entries, which must follow the position without a gap.
fn decode_after(position: Option<LogId>, block: &[u8]) -> Result<Vec<LogEntry>, String> {
    let entries = wire::decode_block(block).map_err(|error| error.to_string())?;
    let first = position.map_or(0, |id| id.index + 1);
    if entries.is_empty() || entries.iter().zip(first..).any(|(entry, index)| entry.log_id.index != index) {
        return Err(format!("its entries do not continue at index {first}"));
    }
    Ok(entries)
}

/// The command, once. Deliberate defects change that.
fn with_defects(index: u64, command: Bytes) -> impl Iterator<Item = Bytes> {
    let has = |defect| mutant::is(defect) && index.is_multiple_of(29);
    let command = if has(Mutant::EntryAltered) {
        command.iter().map(|byte| if *byte == b'v' { b'w' } else { *byte }).collect()
    } else {
        command
    };
    std::iter::repeat_n(command, 1 + usize::from(has(Mutant::EntryRepeated)) - usize::from(has(Mutant::EntrySkipped)))
}

/// The next feeder is tried as well after this time. It grows with the hold, because in a large mesh many search at once.
const PROBE_STAGGER: Duration = Duration::from_millis(200);
/// Time limit for a probe, with its handshake.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Feeders that are tried in one search.
const PROBES_MAX: usize = 24;
/// The delay after a search that has found nothing good. It doubles from the first value to the second.
const DELAY_MIN: Duration = Duration::from_millis(250);
const DELAY_MAX: Duration = Duration::from_secs(5);
/// The delay between two moves that only spread the load.
const BALANCE_INTERVAL: Duration = Duration::from_secs(10);

/// Looks for a better feeder while the present one is silent, cut off or crowded.
impl<G: Platform, M: StateMachine> Attachment<G, M> {
    /// Returns only if the mesh has lost entries that this host has applied.
    async fn keep_best_feeder(self: &Arc<Self>) -> String {
        let (mut delay, mut next_balance) = (DELAY_MIN, Deadline::<G>::of(Duration::ZERO));
        loop {
            // A feeder that stays crowded announces nothing new, so the end of the delay needs a timer.
            let fault = self.wait_for(|state| (state.quality > FeederQuality::Crowded).then_some(()));
            let _fault_or_due = Runtime::<G>::timeout(next_balance.remaining(), fault).await;
            let trouble = self.wait_for(|state| Some(state.quality).filter(|now| *now != FeederQuality::Current)).await;
            if trouble == FeederQuality::Crowded {
                next_balance = Deadline::of(BALANCE_INTERVAL);
            }
            // The wish to move comes with one answer only, so the next one does not end that search.
            let has_passed = |state: &AttachmentState<G, M>| {
                ((state.quality <= FeederQuality::Crowded) != (trouble == FeederQuality::Crowded)).then_some(())
            };
            let found = tokio::select! {
                biased;
                () = self.wait_for(has_passed) => Vec::new(),
                found = self.search(trouble) => found,
            };
            if let Err(fault) = self.choose(trouble, &found) {
                return fault;
            }
            let wait = delay.mul_f64(0.5 + (random::<G>() % 512) as f64 / 1024.0);
            let recovery = self.wait_for(|state| (state.quality <= FeederQuality::Crowded).then_some(()));
            delay = if Runtime::<G>::timeout(wait, recovery).await.is_ok() {
                DELAY_MIN
            } else {
                (delay * 2).min(DELAY_MAX)
            };
        }
    }

    /// Moves to the best feeder found, if it is better. Bad news counts when two feeders agree, or no other is current.
    fn choose(self: &Arc<Self>, trouble: FeederQuality, found: &[(FeederQuality, PeerId)]) -> Result<(), String> {
        let present = self.state().quality;
        let present = if trouble == FeederQuality::Crowded { present.max(trouble) } else { present };
        let all = || found.iter().map(|(quality, _)| *quality).chain([present]);
        let has_current = all().any(|quality| quality <= FeederQuality::Crowded);
        let is_agreed = |news| all().filter(|quality| *quality == news).count() > usize::from(has_current);
        if is_agreed(FeederQuality::WentBack) {
            return Err(format!(
                "the mesh reverted to an earlier state: its masters no longer have revision {}",
                self.state().index()
            ));
        }
        if is_agreed(FeederQuality::Rejecting) {
            self.update(|state| state.refusal = Some(FeedRefusal::Removed));
        } else if self.state().download.is_some() {
            // Another feeder would start at byte 0. The download itself gives up when nothing arrives.
            return Ok(());
        } else if let Some(&(quality, feeder)) =
            found.iter().min_by_key(|(quality, _)| quality).filter(|(quality, _)| *quality < present)
        {
            tracing::debug!(%feeder, ?trouble, "following another feeder");
            if let Some(former) = self.state().feeder.filter(|_| present != FeederQuality::Silent) {
                let host = self.clone();
                drop(Runtime::<G>::spawn(async move {
                    host.send(former, Lane::Append, FeedRequest::Leave { has_ended: false }, PROBE_TIMEOUT).await
                }));
            }
            self.update(|state| {
                state.moves += u64::from(state.feeder.replace(feeder).is_some());
                state.quality = quality;
            });
        }
        Ok(())
    }

    /// Probes other feeders until one is good enough, and returns all results.
    async fn search(&self, trouble: FeederQuality) -> Vec<(FeederQuality, PeerId)> {
        let (mut untried, mut probes, mut found) =
            (self.other_feeders().into_iter(), FuturesUnordered::new(), Vec::new());
        loop {
            probes.extend(untried.next().map(|feeder| async move {
                let position = self.state().meta.last_log_id;
                let answer = self.poll(feeder, position, PollPurpose::Probe, PROBE_TIMEOUT).await;
                (answer.map_or_else(|quality| quality, |rated| rated.quality), feeder)
            }));
            let stagger = PROBE_STAGGER.mul_f64((ms(self.state().hold) as f64 / hold_ms(0) as f64).max(1.0));
            match Runtime::<G>::timeout(stagger, probes.next()).await {
                Ok(Some((quality, feeder))) => {
                    found.push((quality, feeder));
                    if quality <= FeederQuality::Crowded && quality < trouble {
                        return found;
                    }
                }
                Ok(None) => return found,
                Err(_still_waiting) => {}
            }
        }
    }

    /// The feeders but the present one, in the order to try them: members of the group before former ones, the leader
    /// last, the own zone first, and otherwise by chance.
    pub(crate) fn other_feeders(&self) -> Vec<PeerId> {
        let (members, leader, present) = {
            let state = self.state();
            let members: BTreeSet<_> = state.meta.last_membership.nodes().map(|(_, member)| member.peer).collect();
            (members, state.leader.and_then(|id| state.peer_of(id)), state.feeder)
        };
        let mut all = members.clone();
        if members.is_empty() || !mutant::is(Mutant::AbsentIsBanned) {
            all.extend(self.handler.possible_feeders());
        }
        let mut all: Vec<_> =
            all.into_iter().filter(|peer| *peer != self.identity.peer && Some(*peer) != present).collect();
        let zone = self.handler.zone(self.identity.peer);
        all.sort_by_cached_key(|peer| {
            let shared = self.handler.zone(*peer).iter().zip(&zone).take_while(|(its, own)| its == own).count();
            let is_member = members.contains(peer);
            (!is_member, Some(*peer) == leader, std::cmp::Reverse(if is_member { shared } else { 0 }), random::<G>())
        });
        all.truncate(PROBES_MAX);
        all
    }
}

/// A request without an answer after this time is also sent through another feeder.
const SECOND_ROUTE_AFTER: Duration = Duration::from_millis(500);
/// How long an answer may still come from a feeder that this host has left.
const FORMER_ROUTE_TIMEOUT: Duration = Duration::from_millis(200);

/// The requests of an attached host to the leader. Each function makes one attempt.
impl<G: Platform, M: StateMachine> Attachment<G, M> {
    /// The leader refuses relays in the name of a voter, which a host that has lost its log may still be.
    fn calls_leader(&self) -> bool {
        let state = self.state();
        self.options.calls_leader
            || state.meta.last_membership.voter_ids().any(|id| state.peer_of(id) == Some(self.identity.peer))
    }

    /// Sends a request to the feeder, or a direct one to the leader, and gives up soon after that has changed.
    async fn send_on_route(&self, request: FeedRequest, deadline: Duration) -> WireAnswer {
        let is_direct = matches!(request, FeedRequest::Direct(_));
        let route = |state: &AttachmentState<G, M>| {
            if is_direct { state.leader.and_then(|id| state.peer_of(id)) } else { state.feeder }
        };
        let usable = {
            let state = self.state();
            route(&state).filter(|_| state.refusal.is_none() && (is_direct || state.quality <= FeederQuality::Stale))
        };
        let Some(to) = usable else { return WireAnswer::NotLeader { leader: None } };
        let replaced = async {
            self.wait_for(|state| route(state).filter(|now| *now != to)).await;
            Runtime::<G>::sleep(FORMER_ROUTE_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            answer = self.send(to, Lane::Client, request, deadline) => answer,
            () = replaced => WireAnswer::unknown("the route to the leader changed"),
        }
    }

    pub(crate) async fn propose(&self, message: Bytes, deadline: Duration) -> Result<ProposalResult, ProposeError> {
        let call = LeaderCall { is_proposal: true, message, deadline };
        let request = if self.calls_leader() { FeedRequest::Direct(call) } else { FeedRequest::Relay(call) };
        match self.send_on_route(request, deadline).await {
            WireAnswer::Proposed { index, outcome } => Ok(ProposalResult { index, outcome }),
            refusal => Err(error_of(refusal)),
        }
    }

    /// Sends a request that does not enter the log. It may arrive twice.
    pub(crate) async fn request_leader(&self, message: Bytes, deadline: Duration) -> Result<Bytes, ProposeError> {
        let call = LeaderCall { is_proposal: false, message, deadline };
        let result_of = |answer| match answer {
            WireAnswer::LeaderAnswer { answer } => Ok(answer),
            refusal => Err(error_of(refusal)),
        };
        if self.calls_leader() {
            return result_of(self.send_on_route(FeedRequest::Direct(call), deadline).await);
        }
        let second = async {
            Runtime::<G>::sleep(SECOND_ROUTE_AFTER).await;
            let other = *self.other_feeders().first().ok_or(ProposeError::NoLeader)?;
            result_of(self.send(other, Lane::Client, FeedRequest::Relay(call.clone()), deadline).await)
        };
        tokio::select! {
            biased;
            answer = self.send_on_route(FeedRequest::Relay(call.clone()), deadline) => result_of(answer),
            Ok(answer) = second => Ok(answer),
        }
    }

    /// Waits until this host has applied every write that was acknowledged before the call.
    pub(crate) async fn read_barrier(&self, deadline: Duration) -> Result<u64, ProposeError> {
        let until = Deadline::<G>::of(deadline);
        let WireAnswer::ReadAt { index } = self.send_on_route(FeedRequest::ReadIndex, deadline).await else {
            return Err(ProposeError::NoLeader);
        };
        loop {
            let (applied, changed) = (self.applied.notified(), self.changed.notified());
            {
                let state = self.state();
                // Until a feeder has confirmed the position, the saved state may be of a log that the masters have lost.
                if state.index() >= index && state.mark.is_some() {
                    return Ok(index);
                }
                if state.machine.applied().is_none() {
                    return Err(ProposeError::NoLeader);
                }
            }
            let (applied, changed) = (pin!(applied), pin!(changed));
            Runtime::<G>::timeout(until.remaining(), futures_util::future::select(applied, changed))
                .await
                .map_err(|_| ProposeError::NoLeader)?;
        }
    }

    /// Sends a request to a member of the group, or with [`NO_RAFT_ID`] to this host.
    pub(crate) async fn request_member(
        &self,
        to: RaftId,
        message: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, ProposeError> {
        if to == NO_RAFT_ID {
            let PeerIdentity { peer, incarnation, host, .. } = self.identity.clone();
            let own = RaftMember { peer, incarnation, host };
            let answer = Runtime::<G>::timeout(deadline, self.answer(&own, &message)).await;
            return answer.map_err(|_| ProposeError::Unknown("this host did not answer in time".to_owned()));
        }
        let peer = self.state().peer_of(to).ok_or_else(|| ProposeError::Refused(format!("{to} is not a member")))?;
        match self.send(peer, Lane::Client, FeedRequest::AskMember(message), deadline).await {
            WireAnswer::MemberAnswer { answer } => Ok(answer),
            WireAnswer::Unavailable { why } => Err(ProposeError::Unknown(why)),
            refusal => Err(error_of(refusal)),
        }
    }

    /// Tells the feeder that this host no longer follows it. Without that, the feeder notices the silence.
    pub(crate) async fn leave(&self, has_ended: bool) {
        let feeder = self.state().feeder;
        if let Some(feeder) = feeder {
            self.send(feeder, Lane::Append, FeedRequest::Leave { has_ended }, FORMER_ROUTE_TIMEOUT).await;
        }
    }
}

fn error_of(refusal: WireAnswer) -> ProposeError {
    match refusal {
        WireAnswer::Unknown { why } => ProposeError::Unknown(why),
        WireAnswer::Refused { why } => ProposeError::Refused(why),
        _ => ProposeError::NoLeader,
    }
}
