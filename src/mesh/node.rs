//! One period of membership of this host: starts the member, runs it and stops it.
//!
//! It ends when this host stops, when its log fails, or when it is removed from the mesh. Another one may follow. This
//! module must not depend on how the host got its credentials.

pub mod local_token;
pub mod preauth_server;
pub mod requests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use mgmt_base::timer_divisor::TimerDivisor;
use mgmt_consensus::autopilot::MastersPolicy;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::identity::RaftId;
use mgmt_consensus::log_store::LogStoreOptions;
use mgmt_consensus::log_store::index::sled_index::SledIndexOpener;
use mgmt_consensus::log_store::restart::{FaultCause, ReplicaFault};
use mgmt_consensus::participant::{AttachOptions, FeedRefusal};
use mgmt_consensus::platform::NativePlatform;
use mgmt_consensus::quic::{Endpoint, QuicTransport};
use mgmt_consensus::replica::startup::{NewMemberMode, ReplicaStartup, StartupError};
use mgmt_consensus::{PeerId, RaftMember, RaftSettings};
use mgmt_store::leader::LeaderService;
use mgmt_store::model::limits::LEVEL_ATTACHED;
use mgmt_store::state::feature_level::LEVEL_STABLE_MS;
use mgmt_store::{PeerRole, StoreHandle, StoreMachine, StoreWatches};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

use crate::bootstrap::BootstrapConfig;
use crate::credentials::ca_keys::CaKeySender;
use crate::credentials::keyring::Keyring;
use crate::credentials::member_credentials::CredentialsError;
use crate::discovery::seeds::Seed;
use crate::join::clones::CloneWatch;
use crate::join::member_search::MemberSearch;
use crate::members::address_book::{AddressBook, PeerAddresses, reachable_addresses};
use crate::members::member_health::MemberHealthTable;
use crate::members::own_host::OwnHost;
use crate::members::removed_peers::RemovedPeers;
use crate::members::versions::load_saved_level;
use crate::messages::leader::{LeaderMemberView, LeaderRequest, LeaderResponse};
use crate::messages::member_request::{MemberRequest, MemberResponse};
use crate::queries::server::PeerQueryServer;
use crate::replica::{Recipient, StoreClient, StoreReplica, check_delay, send_request, store_proposer};
use crate::state_dir::MeshStateDir;

use requests::MemberRequestRouter;

pub use leaving::LeaveError;

mod attendance;
mod digests;
mod leaving;
mod mesh_events;
mod tasks;
mod upkeep;

/// Time limit for one publish before the caller retries.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// How often this host reports its health to the leader.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping host waits for the transfer of leadership: an election takes less.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between two checks of a leadership transfer.
const TRANSFER_POLL: Duration = Duration::from_millis(10);
/// How long the start waits for the first feed.
const FIRST_FEED_WAIT: Duration = Duration::from_secs(2);
/// Time limit for leaving: two membership changes.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Parts that all nodes of this process share.
#[derive(Clone)]
pub struct NodeSetup {
    /// The state directory, `PREFIX/HOSTNAME`.
    pub state_dir: PathBuf,
    /// The mesh files in the state directory.
    pub mesh_dir: MeshStateDir,
    /// The QUIC socket.
    pub endpoint: Endpoint,
    /// Where to look for other members if none is at its known address.
    pub seeds: Vec<Seed>,
    /// The bootstrap configuration, if this host was given one.
    pub bootstrap_config: Option<BootstrapConfig>,
    /// The run ends by itself: its member id is released at the end, and it becomes no master,
    /// unless this host is one of those that bootstrap the mesh.
    pub transient: bool,
    /// Shortens the waits of the leader.
    pub timer_divisor: TimerDivisor,
    /// The state of the store. Readers keep it across nodes.
    pub store: Arc<StoreHandle>,
    /// The server for queries from other members.
    pub query_server: Arc<PeerQueryServer>,
    /// Other processes with the identity of this host.
    pub clones: Arc<CloneWatch>,
}

impl NodeSetup {
    /// Whether this is a transient run of one of the hosts that bootstrap the mesh. These hosts stay members between
    /// their runs, because the secret admits each of them only once.
    pub(crate) fn is_batch_bootstrap_host(&self) -> bool {
        self.transient && self.bootstrap_config.is_some()
    }

    /// Starts the search for clones, at the saved addresses of this host that it does not have now.
    fn watch_clones(&self, own_peer: PeerId, keyring: &Arc<Keyring>, address_book: &AddressBook) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        if !self.transient {
            let saved = address_book.peers().remove(&own_peer).unwrap_or_default().addresses;
            let own = reachable_addresses(self.endpoint.local_address(), &saved);
            saved.into_iter().filter(|address| !own.contains(address)).for_each(|address| self.clones.suspect(address));
            tasks.spawn(self.clones.clone().run(own_peer, self.endpoint.clone(), keyring.clone()));
        }
        tasks
    }

    fn masters_policy(&self) -> MastersPolicy {
        MastersPolicy::LAN.with_waits_divided_by(self.timer_divisor.get())
    }

    fn router(
        &self,
        member_health: &Arc<MemberHealthTable>,
        address_book: &Arc<AddressBook>,
        ca_keys: CaKeySender,
    ) -> Arc<MemberRequestRouter> {
        let roles = member_health.clone();
        let role_of = Box::new(move |member: &RaftMember| roles.role(member.peer));
        let level_stable_ms = LEVEL_STABLE_MS / u64::from(self.timer_divisor.get().get());
        Arc::new(MemberRequestRouter {
            leader_service: Arc::new(
                LeaderService::new(role_of, self.store.clone()).with_level_stable_ms(level_stable_ms),
            ),
            member_health: member_health.clone(),
            ca_keys,
            address_book: address_book.clone(),
            store: self.store.clone(),
            query_server: self.query_server.clone(),
            group: Mutex::default(),
        })
    }

    fn member_search(&self, own_peer: PeerId, keyring: &Arc<Keyring>, address_book: &Arc<AddressBook>) -> MemberSearch {
        let (seeds, endpoint) = (self.seeds.clone(), self.endpoint.clone());
        MemberSearch { own_peer, seeds, endpoint, keyring: keyring.clone(), address_book: address_book.clone() }
    }
}

/// Why the member did not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The state directory cannot be used.
    #[error("cannot use the state directory: {0}")]
    Io(#[from] std::io::Error),
    /// The member credentials cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The mesh no longer accepts this host.
    #[error("{0}")]
    Rejected(String),
    /// The Raft replica did not start.
    #[error(transparent)]
    Startup(Box<StartupError>),
}

impl From<StartupError> for NodeError {
    fn from(error: StartupError) -> Self {
        Self::Startup(Box::new(error))
    }
}

/// A running member of a mesh.
pub struct Node {
    /// The Raft replica.
    pub replica: StoreReplica,
    /// The local state of the store.
    pub store: Arc<StoreHandle>,
    /// A client of the replicated store.
    pub client: StoreClient,
    /// The client for other programs on this host. They cannot take the sessions that the agent needs.
    pub shared_client: StoreClient,
    /// Watches of the store on this host.
    pub watches: StoreWatches,
    /// This host in its cluster.
    pub host: OwnHost,
    /// The role in its certificate.
    pub role: PeerRole,
    /// Health and roles of the members, used while this host leads.
    pub member_health: Arc<MemberHealthTable>,
    /// Addresses of the other members.
    pub address_book: Arc<AddressBook>,
    /// Credentials, and on masters the CA key.
    pub keyring: Arc<Keyring>,
    /// Parts that all nodes of this process share.
    pub setup: NodeSetup,
    /// The QUIC transport between members.
    pub quic: QuicTransport,
    /// Since when the leader reports that it has no quorum, in clock milliseconds; `u64::MAX` if it has one.
    no_quorum_since_ms: AtomicU64,
    /// Why the mesh no longer accepts this host, according to another member.
    rejection: Mutex<Option<String>>,
    /// Until when this host tells each leader that it wants no vote, in clock milliseconds; 0 if it does not.
    draining_until_ms: AtomicU64,
    left: AtomicBool,
    joined_by_this_run: AtomicBool,
    /// The id of the token that this run joined with, if the host stays a member once that token is used up.
    join_token_id: Mutex<Option<String>>,
    founded_by_this_run: AtomicBool,
    /// Notified when this host has left.
    has_left: Notify,
    /// Notified when it has new credentials.
    renewed: Arc<Notify>,
    tasks: Mutex<JoinSet<()>>,
}

/// Why a node ended without being stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeEnd {
    /// The log or the state has failed.
    Failed(ReplicaFault),
    /// Another member has removed this host.
    Removed,
    /// This machine no longer has the address that the node listens at.
    AddressGone,
    /// This host has left for good.
    Left,
}

impl Node {
    /// Starts this host as a member: resumes the stored identity. If there is none, `mode` says how it becomes one.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn start(
        host: OwnHost,
        setup: NodeSetup,
        keyring: Arc<Keyring>,
        known_peers: BTreeMap<PeerId, PeerAddresses>,
        mode: NewMemberMode,
    ) -> Result<Arc<Self>, NodeError> {
        let credentials = keyring.credentials();
        let role = credentials.claims()?.role;
        let (transfers, requested_transfers) = mpsc::channel(1);
        let (ca_keys, ca_key_tasks) = CaKeySender::new();
        let own_role = (host.peer, role);
        let member_health = Arc::new(
            MemberHealthTable::new(setup.store.clone(), own_role, transfers)
                .with_batch_bootstrap_host(setup.is_batch_bootstrap_host()),
        );
        let removed = RemovedPeers::load(&setup.mesh_dir);
        let address_book = Arc::new(AddressBook::new(host.cluster, known_peers, removed, member_health.clone()));
        let router = setup.router(&member_health, &address_book, ca_keys);
        let quic = setup.endpoint.start_transport(
            host.cluster,
            host.peer,
            credentials.transport_credentials(),
            address_book.clone(),
        )?;
        let search = setup.member_search(host.peer, &keyring, &address_book);
        // Before the replica, whose start a clone can hold up.
        let tasks = setup.watch_clones(host.peer, &keyring, &address_book);
        let replica = start_replica((&host, role), &setup, (quic.clone(), router.clone()), mode, &search).await?;
        let (client, watches) = open_store_client(&host, &setup, &replica);
        let node = Arc::new(Self {
            host,
            replica,
            store: setup.store.clone(),
            shared_client: client.with_more_sessions(),
            client,
            watches,
            role,
            member_health,
            address_book,
            quic,
            keyring,
            no_quorum_since_ms: AtomicU64::new(u64::MAX),
            rejection: Mutex::new(None),
            draining_until_ms: AtomicU64::new(0),
            left: AtomicBool::new(false),
            joined_by_this_run: AtomicBool::new(false),
            join_token_id: Mutex::new(None),
            founded_by_this_run: AtomicBool::new(false),
            has_left: Notify::new(),
            renewed: Arc::default(),
            tasks: Mutex::new(tasks),
            setup,
        });
        node.spawn(node.clone().run_group_tasks(router, requested_transfers));
        node.spawn_credential_tasks(ca_key_tasks);
        node.spawn_registry_tasks();
        node.spawn_preauth_tasks();
        node.spawn(node.clone().run_health_reports());
        node.spawn(node.clone().run_member_search(search));
        Ok(node)
    }

    /// Gives an attached host a moment to catch up, so that its first answers are current. Cancel safe.
    pub async fn wait_for_first_feed(&self) {
        let fed = async {
            while self.replica.feed().is_some_and(|feed| !feed.is_current) && self.replica.fault().is_none() {
                check_delay(&self.replica, HEALTH_INTERVAL).await;
            }
        };
        if tokio::time::timeout(FIRST_FEED_WAIT, fed).await.is_err() {
            tracing::info!("mesh: this host is not yet receiving updates from a master with quorum");
        }
    }

    /// The sources of the list of all hosts, for queries to them.
    #[must_use]
    pub fn members(&self) -> (&StoreReplica, &StoreHandle) {
        (&self.replica, &self.store)
    }

    /// Runs a task until this node stops.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().spawn(task);
    }

    /// Waits until the node ends without being stopped. Cancel safe.
    pub async fn wait_for_end(&self) -> NodeEnd {
        tokio::select! {
            biased;
            end = self.watch_replica() => end,
            why = digests::wait_for_difference(&self.replica, &self.store) => NodeEnd::Failed(FaultCause::Diverged.fault(why)),
        }
    }

    /// Why the mesh no longer accepts this host, according to another member.
    #[must_use]
    pub fn rejection(&self) -> Option<String> {
        let host = &self.host.name;
        match self.replica.feed().and_then(|feed| feed.refusal) {
            Some(FeedRefusal::Removed) => Some(self.removal_message()),
            Some(FeedRefusal::Duplicate) => Some(format!(
                "this machine is a clone of {host}, which is already running: give the clone a unique host name, and \
                 join with a token"
            )),
            None => self.rejection.lock().clone(),
        }
    }

    /// How long the leader has reported that it has no quorum; `None` if it has one.
    #[must_use]
    pub fn no_quorum_ms(&self) -> Option<u64> {
        let since = self.no_quorum_since_ms.load(Ordering::Relaxed);
        // An attached host knows it from its feed.
        (since != u64::MAX && self.replica.feed().is_none()).then(|| self.replica.now_ms().saturating_sub(since))
    }

    /// Whether this host is a master now.
    #[must_use]
    pub fn is_master(&self) -> bool {
        let own_id = self.replica.id();
        self.replica.status().voters().iter().any(|set| set.contains(&own_id))
    }

    async fn request_leader(&self, request: LeaderRequest) -> LeaderResponse {
        match send_request(&self.replica, Recipient::Leader, &MemberRequest::Leader(request), HEALTH_INTERVAL).await {
            Ok(MemberResponse::Leader(response)) => response,
            Ok(MemberResponse::Refused { why, .. }) => LeaderResponse::No(why),
            Ok(_) => LeaderResponse::No("unexpected response type from the leader".to_owned()),
            Err(error) => LeaderResponse::No(error.to_string()),
        }
    }

    /// Sends a request to the leader and waits for its approval.
    ///
    /// # Errors
    /// The leader has refused, or no leader can be reached.
    pub async fn ask_leader(&self, request: LeaderRequest) -> Result<(), String> {
        match self.request_leader(request).await {
            LeaderResponse::No(why) => Err(why),
            LeaderResponse::Yes | LeaderResponse::Alone | LeaderResponse::Seen(_) => Ok(()),
        }
    }

    /// Whether the local registry contains this member. A host that has left may stay in the Raft group for a while; it
    /// no longer counts.
    pub fn is_registered(&self, member: &RaftMember) -> bool {
        self.member_health.registered(member).is_some()
    }

    /// The state of each host as the leader sees it; `None` if no leader answers.
    pub async fn member_views(&self) -> Option<Vec<LeaderMemberView>> {
        match self.request_leader(LeaderRequest::Look {}).await {
            LeaderResponse::Seen(views) => Some(LeaderMemberView::latest_per_host(views)),
            LeaderResponse::Yes | LeaderResponse::Alone | LeaderResponse::No(_) => None,
        }
    }

    /// Stops the node. Transfers leadership if it leads. A transient run also releases its member id; other hosts stay
    /// members.
    pub async fn stop(&self) {
        if self.setup.transient {
            self.wait_for_first_masters().await;
            self.announce_end().await;
        }
        // Batch runs end at about the same time, so a successor would mostly be gone already.
        let successor = self.transfer_target().filter(|_| !self.setup.is_batch_bootstrap_host());
        if let Some((group, target)) = self.replica.group().zip(successor) {
            tracing::info!("mesh: transferring leadership");
            if let Err(error) = group.transfer_leadership(target).await {
                tracing::warn!(%error, "mesh: leadership was not transferred");
            }
            let has_new_leader = async {
                while self.replica.leading_term().is_some() || self.replica.status().leader.is_none() {
                    tokio::time::sleep(TRANSFER_POLL).await;
                }
            };
            if tokio::time::timeout(LEADER_TRANSFER_TIMEOUT, has_new_leader).await.is_err() {
                tracing::warn!("mesh: no other master has become the leader yet; stopping anyway");
            }
        }
        if self.setup.transient && !self.setup.is_batch_bootstrap_host() {
            self.release_membership().await;
        }
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        self.replica.stop().await;
        tasks.shutdown().await;
    }

    /// Records that this run has founded the mesh.
    pub(super) fn set_founded(&self) {
        self.founded_by_this_run.store(true, Ordering::Relaxed);
    }

    /// Records that this transient run has joined the mesh.
    pub(super) fn set_joined(&self, join_token_id: Option<String>) {
        *self.join_token_id.lock() = join_token_id;
        self.joined_by_this_run.store(true, Ordering::Relaxed);
    }

    /// The master that takes over if this host leads and stops: a live one with the most complete log.
    fn transfer_target(&self) -> Option<RaftId> {
        let observation = self.replica.group()?.leader_observation()?;
        let voters = observation.voter_sets.last()?;
        let is_alive = |id: &&RaftId| {
            let ack_ms = observation.progress.get(*id).and_then(|progress| progress.ack_ms);
            **id != observation.leader && ack_ms.is_some_and(|ms| ms <= MastersPolicy::LAN.alive_ack_ms_max)
        };
        voters
            .iter()
            .filter(is_alive)
            .max_by_key(|id| observation.progress.get(*id).and_then(|progress| progress.matched))
            .copied()
    }
}

/// Starts the replica. One that needs a new member id may have to find the other members first.
async fn start_replica(
    (host, role): (&OwnHost, PeerRole),
    setup: &NodeSetup,
    (transport, request_handler): (QuicTransport, Arc<MemberRequestRouter>),
    mode: NewMemberMode,
    search: &MemberSearch,
) -> Result<StoreReplica, NodeError> {
    let startup = ReplicaStartup::<NativePlatform> {
        settings: RaftSettings::LAN,
        log_options: LogStoreOptions::new(Arc::new(SledIndexOpener::new(setup.state_dir.join("index")))),
        disk: FsDisk::open(&setup.state_dir)?,
        transport,
        host: host.name.to_string(),
        request_handler,
    };
    let has_id = AtomicBool::new(false);
    let machine = || {
        has_id.store(true, Ordering::Relaxed);
        StoreMachine::restart(setup.store.clone(), host.versions)
    };
    let options = AttachOptions {
        is_candidate: role >= PeerRole::Master && (!setup.transient || setup.is_batch_bootstrap_host()),
        calls_leader: role == PeerRole::Admin,
        is_transient: setup.transient,
    };
    let attaches = !options.is_candidate && load_saved_level(&setup.mesh_dir)? >= Some(LEVEL_ATTACHED);
    let mode = match mode {
        NewMemberMode::Join { cluster, .. } if attaches => NewMemberMode::Attach(cluster),
        mode => mode,
    };
    let mut start =
        std::pin::pin!(StoreReplica::start(startup, mode, options, machine, || StoreMachine::with_history(1, 1)));
    tokio::select! {
        biased;
        replica = &mut start => Ok(replica?),
        why = search.until_rejected() => match has_id.load(Ordering::Relaxed) {
            true => Ok(start.await?),
            false => Err(NodeError::Rejected(why)),
        },
    }
}

/// A client of the replicated store, and the watches that it uses.
fn open_store_client(host: &OwnHost, setup: &NodeSetup, replica: &StoreReplica) -> (StoreClient, StoreWatches) {
    let (store, name) = (setup.store.clone(), host.name.clone());
    let watches = StoreWatches::new(store.clone());
    (StoreClient::new(store_proposer(replica), store, watches.clone(), name, PUBLISH_TIMEOUT), watches)
}
