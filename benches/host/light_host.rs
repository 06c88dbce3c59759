//! A light host: the real attachment, certificate, socket and store client of an agent, without an engine or a disk.
//!
//! All light hosts of a process share one copy of the store. The first one that is fed an entry applies it there; the
//! others only decode it and note their position. So a master does the same work for them as for real agents.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use mgmt_base::hex::hex;
use mgmt_consensus::disk::simulated::SimulatedDisk;
use mgmt_consensus::disk::{Disk as _, DiskFile as _};
use mgmt_consensus::log_store::LogStoreOptions;
use mgmt_consensus::log_store::index::memory::MemoryIndexOpener;
use mgmt_consensus::machine::{ApplyError, FrozenState};
use mgmt_consensus::participant::{AttachOptions, FeedStatus};
use mgmt_consensus::pki::KeyPair;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::platform::random_u64;
use mgmt_consensus::quic::{Endpoint, QuicOptions, QuicTransport};
use mgmt_consensus::replica::request_handler::{AnswerFuture, LeaderTime, Rejected, RequestHandler};
use mgmt_consensus::replica::startup::{NewMemberMode, ReplicaStartup};
use mgmt_consensus::snapshots::ATTACHED_FOLDER;
use mgmt_consensus::{Participant, PeerId, Platform, RaftMember, RaftSettings, StateMachine};
use mgmt_mesh::join::client::{JoinResult, join};
use mgmt_mesh::members::address_book::{AddressBook, PeerAddresses};
use mgmt_mesh::members::member_health::MemberHealthTable;
use mgmt_mesh::members::own_host::OwnHost;
use mgmt_mesh::members::versions::SUPPORTED_LEVELS;
use mgmt_mesh::messages::join::RejectionKind;
use mgmt_mesh::messages::leader::{HealthReport, LeaderRequest, LeaderResponse};
use mgmt_mesh::messages::member_request::{MemberRequest, MemberResponse};
use mgmt_mesh::messages::peer_query::{HostStatus, PeerQuery, PeerQueryAnswer};
use mgmt_mesh::replica::{Recipient, send_request, store_proposer};
use mgmt_store::{HostName, PeerRole, ReplicaProposer, ReplicatedStoreClient, StoreHandle, StoreMachine, StoreWatches};
use openraft_rt_tokio::TokioRuntime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::light_deploy::answer_fleet_request;
use crate::tools::STEP_TIME_MAX;

/// As for a real agent: the time between two health reports, and between two requests for the digests of a master.
const HEALTH_INTERVAL: Duration = Duration::from_secs(60);
const DIGEST_INTERVAL: Duration = Duration::from_secs(540);
/// As for a real agent: the time limit for either, and the delay after a health report has failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Room for the snapshot of a feeder.
const DISK_BYTES: u64 = 1 << 30;

pub(crate) struct LightPlatform;

impl Platform for LightPlatform {
    type Runtime = TokioRuntime;
    type Disk = SimulatedDisk<TokioRuntime>;
    type Transport = QuicTransport;

    fn run_blocking<F>(_: &'static str, work: F) -> impl Future<Output = Option<F::Output>> + Send + 'static
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let task = tokio::spawn(work);
        async { task.await.ok() }
    }
}

/// What all light hosts of a process share.
pub(crate) struct LightShared {
    /// With the last index that it has applied.
    machine: Mutex<(StoreMachine, u64)>,
    pub(crate) store: Arc<StoreHandle>,
    roles: Arc<MemberHealthTable>,
    addresses: Arc<AddressBook>,
}

impl LightShared {
    /// For the mesh that has admitted this host.
    pub(crate) fn new(first: &AdmittedHost) -> Arc<Self> {
        let machine = StoreMachine::new();
        let (store, own, transfers) =
            (machine.shared(), (first.own.peer, PeerRole::Agent), tokio::sync::mpsc::channel(1));
        let roles = Arc::new(MemberHealthTable::new(store.clone(), own, transfers.0));
        let masters = first.joined.members.iter().map(|member| {
            (member.peer.into(), PeerAddresses { host: member.host.clone(), addresses: member.addresses.clone() })
        });
        let addresses = AddressBook::new(first.own.cluster, masters.collect(), Default::default(), roles.clone());
        Arc::new(Self { machine: Mutex::new((machine, 0)), store, roles, addresses: Arc::new(addresses) })
    }

    /// Changes the store, unless another host has taken it to this index already.
    fn advance<E>(&self, index: u64, change: impl FnOnce(&mut StoreMachine) -> Result<(), E>) -> Result<(), E> {
        let (machine, applied) = &mut *self.machine.lock().expect("a panic ends the process");
        if index > *applied {
            change(machine)?;
            machine.batch_applied(index);
            *applied = index;
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(crate) struct LightMachine {
    shared: Arc<LightShared>,
    position: watch::Sender<u64>,
}

/// The snapshots of a light host only hold its position.
pub(crate) struct NoState;

impl FrozenState for NoState {
    fn next_chunk(&mut self) -> Option<Bytes> {
        None
    }
}

impl StateMachine for LightMachine {
    type Frozen = NoState;

    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        self.shared.advance(index, |machine| machine.apply(index, command).map(drop)).map(|()| Bytes::new())
    }

    fn batch_applied(&mut self, applied: u64) {
        let Ok(()) = self.shared.advance::<std::convert::Infallible>(applied, |_| Ok(()));
        self.position.send_replace(applied);
    }

    fn freeze(&self) -> NoState {
        NoState
    }

    fn restore(&mut self, applied: u64, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        self.shared.advance(applied, |machine| machine.restore(applied, chunks))
    }
}

impl RequestHandler for LightMachine {
    fn authorize(&self, _: &RaftMember, _: Bytes, _: LeaderTime) -> Result<Bytes, Rejected> {
        Err(Rejected::Refused("a light host never leads".to_owned()))
    }

    fn may_feed(&self, peer: PeerId) -> bool {
        self.shared.roles.role(peer) >= PeerRole::Master
    }

    fn possible_feeders(&self) -> Vec<PeerId> {
        self.shared.addresses.possible_feeders()
    }

    fn answer<'a>(&'a self, _: &'a RaftMember, message: &'a [u8], _: LeaderTime) -> AnswerFuture<'a> {
        let revision = *self.position.borrow();
        let answer = match MemberRequest::decode(message) {
            Ok(MemberRequest::Query(PeerQuery::Status {})) => PeerQueryAnswer::Status(Box::new(HostStatus {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                role: "learner".to_owned(),
                graph: "light".to_owned(),
                revision,
                settled: revision,
                converged: true,
                ..HostStatus::default()
            })),
            Ok(MemberRequest::Query(PeerQuery::Fleet { text })) if let Some(text) = answer_fleet_request(&text) => {
                PeerQueryAnswer::Fleet { text }
            }
            _ => PeerQueryAnswer::refused(RejectionKind::Other, "a light host has no engine"),
        };
        Box::pin(std::future::ready(MemberResponse::Query(answer).encode()))
    }
}

/// A host that is in the registry, and has its socket and its certificate.
pub(crate) struct AdmittedHost {
    own: OwnHost,
    endpoint: Endpoint,
    joined: JoinResult,
}

impl AdmittedHost {
    /// Joins as an agent does. Each number has its own address, because masters limit the handshakes from one.
    pub(crate) async fn join(number: usize, seed: SocketAddr, token: &JoinToken) -> Self {
        let address = format!("127.2.{}.{}:0", number / 250, number % 250 + 1).parse().expect("an address");
        let endpoint = Endpoint::bind(QuicOptions::lan(address)).expect("a free descriptor");
        let own = OwnHost {
            cluster: token.cluster,
            peer: PeerId(u128::from(random_u64()) << 64 | u128::from(random_u64())),
            name: HostName::parse(&format!("light{number}")).expect("a host name"),
            zone: Vec::new(),
            versions: SUPPORTED_LEVELS,
        };
        let key = KeyPair::generate().expect("random bytes");
        let joined = join(&endpoint, &[seed], token, (&own, &key), STEP_TIME_MAX).await.expect("it is admitted");
        Self { own, endpoint, joined }
    }

    /// Attaches the host, at the position that another one has saved, or else at the start of the log.
    pub(crate) async fn attach(&self, shared: &Arc<LightShared>, saved: Option<&SavedPosition>) -> LightHost {
        let disk = SimulatedDisk::new(0, DISK_BYTES);
        if let Some(SavedPosition { name, bytes }) = saved {
            disk.create(name, 0).and_then(|file| file.write_at(bytes, 0)).expect("it is in memory");
        }
        let OwnHost { cluster, peer, name, .. } = self.own.clone();
        let credentials = self.joined.credentials.transport_credentials();
        let transport = self.endpoint.start_transport(cluster, peer, credentials, shared.addresses.clone());
        let machine = LightMachine { shared: shared.clone(), position: watch::Sender::new(0) };
        let position = machine.position.subscribe();
        let startup = ReplicaStartup::<LightPlatform> {
            settings: RaftSettings::LAN,
            log_options: LogStoreOptions::new(Arc::new(MemoryIndexOpener)),
            disk: disk.clone(),
            transport: transport.expect("its credentials are valid"),
            host: name.to_string(),
            request_handler: Arc::new(machine.clone()),
        };
        let (mode, machine) = (NewMemberMode::Attach(cluster), move || machine.clone());
        let replica = Participant::start(startup, mode, AttachOptions::default(), machine.clone(), machine).await;
        let (replica, store) = (replica.expect("it starts"), shared.store.clone());
        let watches = StoreWatches::new(store.clone());
        let client = LightClient::new(store_proposer(&replica), store, watches, name, STEP_TIME_MAX);
        let signer = hex(&self.joined.credentials.ca_certificates[0].key_hash());
        let host = LightHost { own: self.own.clone(), replica, client, position, disk, signer };
        host.wait_for_feed(|feed| feed.feeder.is_some()).await;
        host
    }
}

/// The file of a snapshot without a state.
pub(crate) struct SavedPosition {
    name: String,
    bytes: Vec<u8>,
}

type LightClient = ReplicatedStoreClient<ReplicaProposer<LightPlatform, LightMachine>>;

/// A light host that is attached.
#[derive(Clone)]
pub(crate) struct LightHost {
    pub(crate) own: OwnHost,
    pub(crate) replica: Participant<LightPlatform, LightMachine>,
    /// It reads the shared store, which may be ahead of this host.
    pub(crate) client: LightClient,
    /// The last index that this host was fed.
    pub(crate) position: watch::Receiver<u64>,
    disk: SimulatedDisk<TokioRuntime>,
    signer: String,
}

impl LightHost {
    pub(crate) async fn wait_for_feed(&self, is_ready: fn(FeedStatus) -> bool) {
        loop {
            let changed = self.replica.changed();
            assert_eq!(self.replica.fault(), None);
            if self.replica.feed().is_some_and(is_ready) {
                return;
            }
            changed.await;
        }
    }

    pub(crate) async fn wait_for_position(&self, index: u64) {
        self.position.clone().wait_for(|position| *position >= index).await.expect("the host runs");
    }

    /// Stops the host, and returns the position that it has saved.
    pub(crate) async fn stop(self) -> SavedPosition {
        // Without a later entry, it would keep the whole snapshot of its feeder.
        let key = self.client.map_entry("light").expect("a valid name");
        let written = self.client.put(key, &b""[..], None, STEP_TIME_MAX).await.expect("a quorum");
        self.wait_for_position(written.0).await;
        self.replica.stop().await;
        let newest = self.disk.list(ATTACHED_FOLDER).expect("it is in memory").pop().expect("a snapshot");
        let name = format!("{ATTACHED_FOLDER}/{newest}");
        let file = self.disk.open(&name).expect("it was listed");
        let mut bytes = vec![0; file.size().expect("it is in memory") as usize];
        file.read_at(&mut bytes, 0).expect("it is in memory");
        SavedPosition { name, bytes }
    }

    /// Sends what an idle agent sends besides its polls.
    pub(crate) async fn run_upkeep(self) {
        tokio::join!(self.report_health(), self.ask_for_digests());
    }

    async fn report_health(&self) {
        let leadership = || Some(self.replica.status()).map(|status| (status.leader, status.term));
        loop {
            self.wait_for_feed(|feed| feed.is_current).await;
            let (reported, signer, unix_ms) = (leadership(), self.signer.clone(), Some(mgmt_base::time::unix_ms()));
            let health = HealthReport { uptime_ms: self.replica.now_ms(), signer, unix_ms, ..HealthReport::default() };
            let request = MemberRequest::Leader(LeaderRequest::Health(health));
            let answer = send_request(&self.replica, Recipient::Leader, &request, REQUEST_TIMEOUT).await;
            let has_arrived = matches!(answer, Ok(MemberResponse::Leader(LeaderResponse::Yes | LeaderResponse::Alone)));
            let new_leader = async {
                while leadership() == reported {
                    self.replica.changed().await;
                }
            };
            let _due_or_changed =
                timeout(if has_arrived { HEALTH_INTERVAL } else { REQUEST_TIMEOUT }, new_leader).await;
        }
    }

    /// Asks a master other than its feeder, which takes a handshake.
    async fn ask_for_digests(&self) {
        sleep(DIGEST_INTERVAL.mul_f64((random_u64() % 1_000) as f64 / 1e3)).await;
        loop {
            let (status, feeder) = (self.replica.status(), self.replica.feed().and_then(|feed| feed.feeder));
            let master = status.members().min_by_key(|(_, master)| (Some(master.peer) == feeder, random_u64()));
            let (master, request) = (master.expect("a master").0, MemberRequest::Query(PeerQuery::Digests {}));
            let _nothing_to_compare =
                send_request(&self.replica, Recipient::Member(master), &request, REQUEST_TIMEOUT).await;
            sleep(DIGEST_INTERVAL).await;
        }
    }
}
