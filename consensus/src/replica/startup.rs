//! Starts a replica: continues with the identity on disk, creates a group, or joins one.
//!
//! A host never continues under an id whose log is missing, damaged, or of another incarnation. It then joins as a new
//! member, and names the id that it replaces. The old files are [archived](super::archive).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftLogStorage as _;
use openraft::{AsyncRuntime, Instant as _, Raft};
use parking_lot::Mutex;
use rand::Rng as _;
use tokio::sync::Notify;

use crate::disk::Disk as _;
use crate::identity::life::{LogCondition, ResumeDecision};
use crate::identity::{
    ClusterId, IdentityFile, Incarnation, LoadError, PeerId, PeerIdentity, RaftId, SaveError, load, save,
};
use crate::log_store::restart::LogAction;
use crate::log_store::{LogOpenError, LogStore, LogStoreOptions};
use crate::machine::StateMachine;
use crate::platform::Platform;
use crate::replica::applier::Applier;
use crate::replica::archive::{archive_old_state, prune_archives};
use crate::replica::network::{MemberConnections, ReplicaNetwork};
use crate::replica::request_handler::RequestHandler;
use crate::replica::settings::RaftSettings;
use crate::replica::shares::MemberShares;
use crate::replica::stored_state::{cut_conflicting_tail, find_newer_file};
use crate::replica::{Replica, ReplicaInner, ReplicaStartError, Runtime, housekeep, inbox, pacing, sender_check};
use crate::snapshots::SnapshotStore;
use crate::transport::{Lane, Transport as _};
use crate::wire::envelope::Envelope;
use crate::wire::feed::FeedAnswer;
use crate::wire::{NO_RAFT_ID, WireAnswer, WireRequest};

/// How long to wait for the answer to a join request. Reserving an id and entering need a quorum.
const JOIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a seed to name the leader. A seed that is still starting does not answer.
const SEED_TIMEOUT: Duration = Duration::from_millis(500);
/// How many seeds are asked at once.
const SEED_REQUESTS_MAX: usize = 16;
/// The delay between two rounds of questions.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The id of the member that creates a group. Other ids are indices of later entries, so none can be 1.
pub const BOOTSTRAP_HOST_ID: RaftId = 1;

/// What a replica needs to start.
pub struct ReplicaStartup<G: Platform> {
    /// Times and sizes of the Raft group.
    pub settings: RaftSettings,
    pub log_options: LogStoreOptions,
    /// The disk for the identity, the log and the snapshots.
    pub disk: G::Disk,
    /// The connection to the other peers. It also determines this host's peer id.
    pub transport: G::Transport,
    /// The host name.
    pub host: String,
    /// Handles the requests of members when this replica is the leader.
    pub request_handler: Arc<dyn RequestHandler>,
}

/// What a host without a usable identity does.
#[derive(Debug, Clone)]
pub enum NewMemberMode {
    /// Creates a new group.
    Bootstrap(ClusterId),
    /// Stays outside of the group.
    Attach(ClusterId),
    /// Asks the seeds until one of them admits it, or the time is over.
    Join {
        /// The group.
        cluster: ClusterId,
        /// The peers to ask.
        seeds: Vec<PeerId>,
        /// How long to try.
        timeout: Duration,
    },
}

/// Why a replica does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartupError {
    /// The identity cannot be read.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The identity cannot be written.
    #[error(transparent)]
    Save(#[from] SaveError),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// The replica cannot be started.
    #[error(transparent)]
    Start(#[from] ReplicaStartError),
    /// A newer version has written a file. Nothing was changed.
    #[error("{0}")]
    TooNew(String),
    /// The identity on disk belongs to another group.
    #[error("this directory belongs to cluster {0}")]
    OtherCluster(ClusterId),
    /// This host is to be attached instead.
    #[error("this host is not in the Raft group")]
    OutsideGroup,
    /// No member has admitted this host in time.
    #[error("no member admitted {host} within {timeout:?}; the last answer was: {last}")]
    NotAdmitted {
        /// The host name.
        host: String,
        /// How long it tried.
        timeout: Duration,
        /// The last answer or error.
        last: String,
    },
}

/// What was found on disk.
enum PriorState<G: Platform> {
    /// A usable identity and its log.
    Usable(Box<PeerIdentity>, LogStore<G>),
    /// Nothing usable; with the former id, if that is known.
    Nothing(Option<RaftId>),
}

impl<G: Platform> ReplicaStartup<G> {
    /// Starts the replica. `machine` creates an empty state machine.
    ///
    /// If the future is dropped, an identity may already be on disk; the next call continues with it.
    ///
    /// # Errors
    /// [`StartupError`].
    pub async fn start<M: StateMachine>(
        &self,
        otherwise: NewMemberMode,
        machine: impl Fn() -> M,
    ) -> Result<Replica<G, M>, StartupError> {
        let old = match self.find_prior_state().await? {
            PriorState::Usable(identity, _) if otherwise.cluster() != identity.cluster => {
                return Err(StartupError::OtherCluster(identity.cluster));
            }
            PriorState::Usable(identity, log) => match self.resume(*identity, log, &otherwise, &machine).await? {
                Ok(replica) => return Ok(replica),
                Err(old) => old,
            },
            PriorState::Nothing(old) => old,
        };
        match otherwise {
            NewMemberMode::Attach(_) => Err(StartupError::OutsideGroup),
            NewMemberMode::Bootstrap(cluster) => self.bootstrap(cluster, &machine).await,
            NewMemberMode::Join { cluster, seeds, timeout } => self.join(cluster, &seeds, timeout, old, &machine).await,
        }
    }

    /// Looks for an earlier identity and its log. If they are not usable, they are moved aside.
    async fn find_prior_state(&self) -> Result<PriorState<G>, StartupError> {
        if let Some(why) = find_newer_file(&self.disk).map_err(ReplicaStartError::Disk)? {
            return Err(StartupError::TooNew(why));
        }
        let stored = load(&self.disk)?;
        let incarnation = match &stored {
            IdentityFile::Valid(identity) => identity.incarnation,
            IdentityFile::Missing | IdentityFile::Damaged(_) => Incarnation(0),
        };
        let opened = LogStore::<G>::open(self.disk.clone(), incarnation, self.log_options.clone()).await;
        let (log, state) = match opened {
            Ok(log) => (Some(log), LogCondition::Valid(incarnation)),
            Err(LogOpenError::Missing) => (None, LogCondition::Missing),
            Err(LogOpenError::OtherIncarnation(found)) => (None, LogCondition::Valid(found)),
            Err(error @ LogOpenError::Damaged(_)) => {
                tracing::error!(%error, "the log is damaged");
                (None, LogCondition::Damaged)
            }
            Err(error) => return Err(error.into()),
        };
        match (ResumeDecision::decide(&stored, state), log) {
            (ResumeDecision::New, _) => Ok(PriorState::Nothing(None)),
            (ResumeDecision::Resume(identity), Some(log)) => Ok(PriorState::Usable(Box::new(identity), log)),
            // Only a deliberate defect in a test leads here. A new log takes the place of the missing one.
            (ResumeDecision::Resume(identity), None) => {
                self.archive_state(true).await?;
                let log =
                    LogStore::<G>::create(self.disk.clone(), identity.incarnation, self.log_options.clone()).await;
                Ok(PriorState::Usable(Box::new(identity), log.map_err(ReplicaStartError::Disk)?))
            }
            (ResumeDecision::Rejoin { old, why }, log) => {
                tracing::warn!(%why, old, "cannot continue with the former identity; joining as a new member");
                if let Some(log) = log {
                    stop_log(log).await;
                }
                self.archive_state(true).await?;
                Ok(PriorState::Nothing(old))
            }
        }
    }

    /// Continues with the identity on disk. If that id is no longer usable, returns it as the inner error.
    async fn resume<M: StateMachine>(
        &self,
        identity: PeerIdentity,
        mut log: LogStore<G>,
        otherwise: &NewMemberMode,
        machine: &impl Fn() -> M,
    ) -> Result<Result<Replica<G, M>, Option<RaftId>>, StartupError> {
        let id = identity.raft.ok_or(ReplicaStartError::NoId)?;
        let state = log.get_log_state().await.map_err(ReplicaStartError::Disk)?;
        let empty = state.last_log_id.is_none() && state.last_purged_log_id.is_none();
        if empty && id != BOOTSTRAP_HOST_ID {
            // The id was stored, but it is unknown whether the host has entered the group with it.
            let NewMemberMode::Join { seeds, timeout, .. } = otherwise else {
                stop_log(log).await;
                return Ok(Err(Some(id)));
            };
            if !self.enter_until(&identity, id, seeds, *timeout).await? {
                stop_log(log).await;
                self.archive_state(false).await?;
                return Ok(Err(Some(id)));
            }
        }
        let started = self.start_replica(identity, log.clone(), machine).await;
        match started {
            Ok(replica) => {
                if empty && id == BOOTSTRAP_HOST_ID {
                    replica.bootstrap().await.map_err(|error| ReplicaStartError::Raft(error.to_string()))?;
                }
                Ok(Ok(replica))
            }
            Err(ReplicaStartError::Restore(error)) if error.cause().log_action() == LogAction::SetAside => {
                tracing::error!(%error, "cannot continue with the former identity; joining as a new member");
                stop_log(log).await;
                self.archive_state(true).await?;
                Ok(Err(Some(id)))
            }
            Err(error) => {
                // Keep the state: another attempt or a newer program may be able to use it.
                stop_log(log).await;
                Err(error.into())
            }
        }
    }

    async fn start_replica<M: StateMachine>(
        &self,
        identity: PeerIdentity,
        log: LogStore<G>,
        machine: &impl Fn() -> M,
    ) -> Result<Replica<G, M>, ReplicaStartError> {
        let (settings, disk, transport) = (self.settings.clone(), self.disk.clone(), self.transport.clone());
        Replica::start(settings, identity, disk, transport, log, machine(), self.request_handler.clone()).await
    }

    async fn create_log(&self, identity: &PeerIdentity) -> Result<LogStore<G>, StartupError> {
        let log = LogStore::<G>::create(self.disk.clone(), identity.incarnation, self.log_options.clone()).await;
        Ok(log.map_err(ReplicaStartError::Disk)?)
    }

    async fn archive_state(&self, keep: bool) -> Result<(), StartupError> {
        let folder = archive_old_state::<G>(&self.disk, keep).await.map_err(ReplicaStartError::Disk)?;
        if !self.disk.list(&folder).map_err(ReplicaStartError::Disk)?.is_empty() {
            tracing::warn!(folder, "moved the former log and snapshots aside");
        }
        Ok(())
    }

    pub(crate) fn new_identity(&self, cluster: ClusterId) -> PeerIdentity {
        let incarnation = Incarnation::draw(|| G::Runtime::thread_rng().next_u64());
        PeerIdentity { cluster, peer: self.transport.local_peer(), incarnation, raft: None, host: self.host.clone() }
    }

    async fn bootstrap<M: StateMachine>(
        &self,
        cluster: ClusterId,
        machine: &impl Fn() -> M,
    ) -> Result<Replica<G, M>, StartupError> {
        let identity = PeerIdentity { raft: Some(BOOTSTRAP_HOST_ID), ..self.new_identity(cluster) };
        // The identity comes last. After a crash, a founder with an identity but no log would look for other members.
        let log = self.create_log(&identity).await?;
        save(&self.disk, &identity).await?;
        let replica = self.start_replica(identity, log, machine).await?;
        replica.bootstrap().await.map_err(|error| ReplicaStartError::Raft(error.to_string()))?;
        Ok(replica)
    }

    pub(crate) async fn join<M: StateMachine>(
        &self,
        cluster: ClusterId,
        seeds: &[PeerId],
        timeout: Duration,
        old: Option<RaftId>,
        machine: &impl Fn() -> M,
    ) -> Result<Replica<G, M>, StartupError> {
        let until = now::<G>() + timeout;
        loop {
            let identity = self.new_identity(cluster);
            let PeerIdentity { peer, incarnation, host, .. } = identity.clone();
            let admit = WireRequest::ReserveId { peer, incarnation, host, replaces: old };
            let mut last = "no seed has answered".to_owned();
            match self.ask_leader(&identity, seeds, &admit, &mut last).await {
                Some(WireAnswer::IdReserved { raft_id, .. }) => {
                    let identity = PeerIdentity { raft: Some(raft_id), ..identity };
                    // The identity comes first. After a crash, the group must learn that this id is void.
                    save(&self.disk, &identity).await?;
                    let log = self.create_log(&identity).await?;
                    let left = until.max(now::<G>()) - now::<G>();
                    let entered = self.enter_until(&identity, raft_id, seeds, left).await;
                    if matches!(entered, Ok(true)) {
                        prune_archives(&self.disk).await;
                        return Ok(self.start_replica(identity, log, machine).await?);
                    }
                    stop_log(log).await;
                    entered?;
                    self.archive_state(false).await?;
                }
                Some(WireAnswer::Feed(FeedAnswer::Attach)) => return Err(StartupError::OutsideGroup),
                Some(answer) => last = answer_text(answer),
                None => {}
            }
            if now::<G>() >= until {
                return Err(StartupError::NotAdmitted { host: self.host.clone(), timeout, last });
            }
            <G::Runtime as AsyncRuntime>::sleep(JOIN_RETRY_DELAY).await;
        }
    }

    /// Enters the group with a reserved id. Returns `false` if the reservation is void.
    async fn enter_until(
        &self,
        identity: &PeerIdentity,
        raft_id: RaftId,
        seeds: &[PeerId],
        timeout: Duration,
    ) -> Result<bool, StartupError> {
        let until = now::<G>() + timeout;
        let PeerIdentity { peer, incarnation, host, .. } = identity.clone();
        let enter = WireRequest::Enter { raft_id, peer, incarnation, host: host.clone() };
        let mut last = "no seed has answered".to_owned();
        loop {
            match self.ask_leader(identity, seeds, &enter, &mut last).await {
                Some(WireAnswer::Admitted { .. }) => return Ok(true),
                Some(WireAnswer::Refused { .. }) => return Ok(false),
                Some(answer) => last = answer_text(answer),
                None => {}
            }
            if now::<G>() >= until {
                return Err(StartupError::NotAdmitted { host, timeout, last });
            }
            <G::Runtime as AsyncRuntime>::sleep(JOIN_RETRY_DELAY).await;
        }
    }

    /// Finds the leader with the help of the seeds, and sends it a request. Returns the first answer from a leader.
    async fn ask_leader(
        &self,
        identity: &PeerIdentity,
        seeds: &[PeerId],
        request: &WireRequest,
        last: &mut String,
    ) -> Option<WireAnswer> {
        let from = identity.raft.unwrap_or(NO_RAFT_ID);
        let me = Envelope { cluster: identity.cluster, from, incarnation: identity.incarnation, to: NO_RAFT_ID };
        let shared = ReplicaNetwork::new(self.transport.clone(), me, JOIN_REQUEST_TIMEOUT);
        let others: Vec<PeerId> = seeds.iter().copied().filter(|seed| *seed != identity.peer).collect();
        // In parallel, because many former members may be gone, and each of them costs a timeout.
        let glances = stream::iter(others).map(|seed| {
            let shared = &shared;
            async move { shared.request((NO_RAFT_ID, seed), Lane::Client, &WireRequest::Status, SEED_TIMEOUT).await }
        });
        let mut glances = pin!(glances.buffer_unordered(SEED_REQUESTS_MAX));
        while let Some(answer) = glances.next().await {
            let leader = match answer {
                Ok(WireAnswer::Status(standing)) => standing.leader,
                Ok(_) => None,
                Err(error) => {
                    *last = error.to_string();
                    None
                }
            };
            let Some(leader) = leader else { continue };
            match shared.request((leader.raft_id, leader.peer), Lane::Client, request, JOIN_REQUEST_TIMEOUT).await {
                Ok(WireAnswer::NotLeader { .. }) => *last = "the peer is not the leader".to_owned(),
                Ok(answer) => return Some(answer),
                Err(error) => *last = error.to_string(),
            }
        }
        None
    }
}

fn answer_text(answer: WireAnswer) -> String {
    match answer {
        WireAnswer::Refused { why } | WireAnswer::Unavailable { why } | WireAnswer::Unknown { why } => why,
        other => format!("{other:?}"),
    }
}

/// Stops a log that is no longer needed.
async fn stop_log<G: Platform>(log: LogStore<G>) {
    if let Err(fault) = log.stop().await {
        tracing::warn!(%fault, "the log of a former identity stopped with a fault");
    }
}

impl NewMemberMode {
    pub(crate) fn cluster(&self) -> ClusterId {
        match self {
            Self::Bootstrap(cluster) | Self::Attach(cluster) | Self::Join { cluster, .. } => *cluster,
        }
    }
}

fn now<G: Platform>() -> <G::Runtime as AsyncRuntime>::Instant {
    <G::Runtime as AsyncRuntime>::Instant::now()
}

/// Puts a replica together from an identity and its log, and starts its tasks.
impl<G: Platform, M: StateMachine> Replica<G, M> {
    /// Starts the replica of this identity: restores the state, and accepts messages.
    ///
    /// # Errors
    /// [`ReplicaStartError`].
    pub async fn start(
        settings: RaftSettings,
        identity: PeerIdentity,
        disk: G::Disk,
        transport: G::Transport,
        mut log: LogStore<G>,
        machine: M,
        request_handler: Arc<dyn RequestHandler>,
    ) -> Result<Self, ReplicaStartError> {
        let id = identity.raft.ok_or(ReplicaStartError::NoId)?;
        let snapshots = SnapshotStore::<G>::new(disk);
        let purged = openraft::storage::RaftLogStorage::get_log_state(&mut log).await?.last_purged_log_id;
        let applier = Applier::open(snapshots.clone(), machine, purged.as_ref(), &settings)?;
        cut_conflicting_tail(&mut log, applier.applied()).await?;
        let applied = applier.progress();
        let me = Envelope { cluster: identity.cluster, from: id, incarnation: identity.incarnation, to: NO_RAFT_ID };
        let shared = Arc::new(ReplicaNetwork::new(transport, me, settings.append_deadline()));
        let config = settings.to_openraft().validate().map_err(|error| ReplicaStartError::Raft(error.to_string()))?;
        let raft = Raft::new(id, Arc::new(config), MemberConnections::<G>(shared.clone()), log.clone(), applier);
        let raft = raft.await.map_err(|error| ReplicaStartError::Raft(error.to_string()))?;
        let metrics = raft.server_metrics();
        shared.voters.set(move |id| {
            let metrics = metrics.borrow_watched();
            sender_check::is_voter_in(&metrics.membership_config, id)
                || sender_check::is_voter_in(&metrics.committed_membership_config, id)
        });
        let replica = Self(Arc::new(ReplicaInner {
            raft,
            identity,
            shared,
            log,
            snapshots,
            request_handler,
            settings,
            incoming_snapshot: tokio::sync::Mutex::new(None),
            change_lock: tokio::sync::Mutex::new(()),
            current_reservation: Mutex::new(None),
            releases: Mutex::default(),
            shares: MemberShares::default(),
            confirmed_leader: Mutex::new(None),
            confirmation_lock: tokio::sync::Mutex::new(()),
            started: <Runtime<G> as AsyncRuntime>::Instant::now(),
            applied,
            feeder: crate::feeder::FeederState::new(),
            stopped: Notify::new(),
            stopping: AtomicBool::new(false),
            fault: Mutex::new(None),
            leader_heard_ms: AtomicU64::new(0),
            heard_leader: AtomicBool::new(false),
            is_ahead_of_leader: AtomicBool::new(false),
            divergence: std::sync::OnceLock::new(),
            disk_full: AtomicBool::new(false),
            is_muted: AtomicBool::new(false),
            missed_entries: AtomicBool::new(false),
            unauthorized_leader_logged_ms: AtomicU64::new(0),
            removed_by_seed: AtomicBool::new(false),
        }));
        drop(Runtime::<G>::spawn(inbox::serve_requests(replica.clone())));
        drop(Runtime::<G>::spawn(housekeep(replica.clone())));
        drop(Runtime::<G>::spawn(pacing::run_startup_election(replica.clone())));
        drop(Runtime::<G>::spawn(replica.clone().run_heartbeats()));
        drop(Runtime::<G>::spawn(replica.clone().run_feeder()));
        drop(Runtime::<G>::spawn(replica.clone().run_compaction()));
        Ok(replica)
    }
}
