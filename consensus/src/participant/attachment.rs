//! An attached host: it is outside of the Raft group, and follows the applied log of any member that may lead.
//!
//! It has no journal and no vote. One task follows the present feeder. Another one looks for a better feeder beside
//! it, so that a feeder that is only busy is not given up.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::AsyncRuntime as _;
use tokio::sync::Notify;

use crate::feeder::hosts::hold_ms;
use crate::feeder::locked;
use crate::feeder::mark::{QuorumMark, Stopwatch};
use crate::identity::{Incarnation, PeerId, PeerIdentity, RaftId};
use crate::machine::StateMachine;
use crate::participant::attachment::shared_machine::SharedMachine;
use crate::platform::Platform;
use crate::replica::network::ReplicaNetwork;
use crate::replica::request_handler::RequestHandler;
use crate::replica::settings::RaftSettings;
use crate::replica::startup::ReplicaStartup;
use crate::replica::{Deadline, ReplicaStatus, Runtime};
use crate::snapshots::SnapshotStore;
use crate::transport::{Lane, Transport as _};
use crate::types::SnapshotMeta;
use crate::wire::envelope::Envelope;
use crate::wire::feed::FeedRequest;
use crate::wire::{self, NO_RAFT_ID, WireAnswer, WireRequest};

mod follow;
mod requests;
mod search;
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
    /// A mark whose index is not applied yet.
    pending_mark: Option<QuorumMark<G>>,
    pub(crate) hold: Duration,
    leader: Option<RaftId>,
    term: u64,
    pub(crate) is_invited: bool,
    pub(crate) refusal: Option<FeedRefusal>,
    pub(crate) moves: u64,
    pub(crate) snapshots_fetched: u64,
    /// The index of the newest snapshot on disk.
    saved: Option<u64>,
    /// Bytes of commands since then.
    unsaved_bytes: u64,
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
            pending_mark: None,
            hold: Duration::from_millis(hold_ms(0)),
            leader: None,
            term: 0,
            is_invited: false,
            refusal: None,
            moves: 0,
            snapshots_fetched: 0,
            saved: None,
            unsaved_bytes: 0,
            next_save: Deadline::of(Duration::ZERO),
        };
        Arc::new(Self {
            identity,
            options,
            settings: startup.settings.clone(),
            network: ReplicaNetwork::new(startup.transport.clone(), me, Duration::ZERO),
            handler: startup.request_handler.clone(),
            snapshots: SnapshotStore::attached(startup.disk.clone()),
            saving: Arc::default(),
            answering: Arc::new(tokio::sync::Semaphore::new(crate::limits::HOST_QUESTIONS_MAX)),
            started: Stopwatch::start(),
            state: Mutex::new(state),
            changed,
            applied: Notify::new(),
        })
    }

    /// Follows the log until a fault, and returns the fault.
    pub(crate) async fn run(self: &Arc<Self>) -> String {
        let fault = tokio::select! {
            biased;
            fault = self.follow() => fault,
            fault = self.keep_best_feeder() => fault,
        };
        let has_successor = self.state().machine.applied().is_none();
        if has_successor { std::future::pending().await } else { fault }
    }

    pub(crate) fn state(&self) -> std::sync::MutexGuard<'_, AttachmentState<G, M>> {
        locked(&self.state)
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
            Ok(_) => WireAnswer::unknown(format!("the certificate of {to} does not allow it to feed")),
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
        self.mark.is_some() && self.quality <= FeederQuality::Crowded && self.refusal.is_none()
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
