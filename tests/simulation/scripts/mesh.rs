//! A simulated mesh for scripts. Its hosts have the real registry, the real leases and the real client of the store.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use mgmt_consensus::autopilot::MasterProfile;
use mgmt_consensus::log_store::LogStoreOptions;
use mgmt_consensus::log_store::index::unreliable::UnreliableIndexOpener;
use mgmt_consensus::machine::ApplyError;
use mgmt_consensus::participant::{AttachOptions, FeedStatus, GroupReplica};
use mgmt_consensus::replica::autopilot::{AutopilotHooks, run_autopilot};
use mgmt_consensus::replica::request_handler::{AnswerFuture, HostRegistration, LeaderTime, Rejected, RequestHandler};
use mgmt_consensus::replica::startup::{NewMemberMode, ReplicaStartup};
use mgmt_consensus::testing::SimRuntime;
use mgmt_consensus::transport::memory::{MemoryNetwork, PathProperties};
use mgmt_consensus::{Participant, PeerId, RaftId, RaftMember, RaftSettings, StateMachine};
use mgmt_mesh::members::release::answer_votes_request;
use mgmt_mesh::messages::member_request::{MemberRequest, MemberResponse};
use mgmt_store::client::replica_proposer::{RenewalFuture, ReplicaProposer};
use mgmt_store::client::session::AttemptError;
use mgmt_store::client::watch::StoreWatches;
use mgmt_store::leader::LeaderService;
use mgmt_store::model::limits::LEVEL_ATTACHED;
use mgmt_store::model::record::{FeatureLevels, PeerRecord};
use mgmt_store::{
    Command, CommandBody, HostName, Key, Keyspace, LeaseId, PeerRole, ReplicatedStoreClient, Revision, StoreHandle,
    StoreMachine,
};
use openraft::AsyncRuntime as _;

use crate::checks::{RuleResult, violated};
use crate::host::{CLUSTER, name_of};
use crate::host_runtime::{SimHostRuntime, SimProcessTasks};
use crate::observed_transport::ObservedTransport;
use crate::platform::{Disk, SimHostPlatform};

/// The time limit of a command, and of a wait that no rule limits further.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// Hosts from this number on are agents. The others are admins, and may lead.
pub(super) const AGENT: usize = 10;

type ScriptReplica = Participant<SimHostPlatform, CorruptibleStore>;

pub(super) const fn peer(host: usize) -> PeerId {
    PeerId(host as u128 + 1)
}

pub(super) fn name(host: usize) -> HostName {
    HostName::parse(&name_of(host)).expect("it is a name")
}

pub(super) fn role(peer: PeerId) -> PeerRole {
    if peer < self::peer(AGENT) { PeerRole::Admin } else { PeerRole::Agent }
}

/// Advances the virtual clock, for rules about what must not happen meanwhile.
pub(super) async fn pause(seconds: u64) {
    SimRuntime::sleep(Duration::from_secs(seconds)).await;
}

/// Waits until a condition holds. Otherwise the rule is broken.
pub(super) async fn within(time: Duration, rule: &'static str, mut holds: impl FnMut() -> bool) -> RuleResult {
    let held = async {
        while !holds() {
            SimRuntime::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        biased;
        () = held => Ok(()),
        () = SimRuntime::sleep(time) => violated(rule, format!("not within {time:?}")),
    }
}

/// A store whose commands can be altered on their way, as by a feeder that lies.
pub(super) struct CorruptibleStore(StoreMachine, Arc<AtomicBool>);

impl StateMachine for CorruptibleStore {
    type Frozen = <StoreMachine as StateMachine>::Frozen;

    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        if self.1.load(Ordering::Relaxed)
            && let Ok(mut altered) = Command::decode(command)
            && let CommandBody::Put { value, .. } = &mut altered.request.body
            && **value == *b"true"
        {
            *value = b"lies"[..].into();
            return self.0.apply(index, &altered.encode());
        }
        self.0.apply(index, command)
    }

    fn batch_applied(&mut self, applied: u64) {
        self.0.batch_applied(applied);
    }

    fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    fn freeze(&self) -> Self::Frozen {
        self.0.freeze()
    }

    fn restore(&mut self, applied: u64, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()> {
        self.0.restore(applied, chunks)
    }
}

/// The application of one host.
struct ScriptHandler {
    leader: Arc<LeaderService>,
    group: Mutex<Weak<GroupReplica<SimHostPlatform, CorruptibleStore>>>,
    store: Arc<StoreHandle>,
    feeders: Arc<Mutex<BTreeSet<usize>>>,
    draining: Arc<Mutex<Option<PeerId>>>,
}

impl RequestHandler for ScriptHandler {
    fn authorize(&self, from: &RaftMember, request: Bytes, time: LeaderTime) -> Result<Bytes, Rejected> {
        self.leader.authorize(from, &request, time)
    }

    fn group_size_max(&self) -> Option<usize> {
        Some(2 * self.target_masters())
    }

    fn registration(&self, peer: PeerId) -> Option<HostRegistration> {
        let known = self.store.read(|keyspace| Some(keyspace.host_of(peer)?.0.to_string()));
        known.map(|host| HostRegistration { host, may_lead: role(peer) == PeerRole::Admin })
    }

    fn may_feed(&self, other: PeerId) -> bool {
        self.possible_feeders().contains(&other)
    }

    fn possible_feeders(&self) -> Vec<PeerId> {
        self.feeders.lock().expect("held for a moment only").iter().copied().map(peer).collect()
    }

    /// The id of a lease renews it, and is returned if that worked. An unknown message is answered with a hundred copies.
    fn answer<'a>(&'a self, from: &'a RaftMember, message: &'a [u8], time: LeaderTime) -> AnswerFuture<'a> {
        if let Ok(MemberRequest::Votes(request)) = MemberRequest::decode(message)
            && let Some(group) = self.group.lock().expect("held for a moment only").upgrade()
        {
            return Box::pin(async move {
                MemberResponse::Votes(answer_votes_request(&group, &self.store, (from, role(from.peer)), request).await)
                    .encode()
            });
        }
        let answer = match message.try_into().map(|id| self.leader.renew(from, LeaseId(u64::from_le_bytes(id)), time)) {
            Ok(Some(true)) => message.to_vec(),
            Ok(Some(false)) => b"ended".to_vec(),
            Ok(None) => Vec::new(),
            Err(_) => message.repeat(100),
        };
        Box::pin(async { answer.into() })
    }
}

fn renew(replica: &ScriptReplica, lease: LeaseId, limit: Duration) -> RenewalFuture<'_> {
    Box::pin(async move {
        let id = Bytes::from(lease.0.to_le_bytes().to_vec());
        let answer = replica.request_leader(id.clone(), limit).await?;
        if answer.is_empty() { Err(AttemptError::NoLeader) } else { Ok(answer == id) }
    })
}

impl AutopilotHooks for ScriptHandler {
    fn profiles(&self, members: &BTreeMap<RaftId, RaftMember>) -> BTreeMap<RaftId, MasterProfile> {
        let draining = *self.draining.lock().expect("held for a moment only");
        let profile =
            |peer| MasterProfile { eligible: Some(true), draining: draining == Some(peer), ..MasterProfile::default() };
        // A host that was removed is never promoted.
        let registered = members.iter().filter(|(_, member)| self.registration(member.peer).is_some());
        registered.map(|(id, member)| (*id, profile(member.peer))).collect()
    }

    fn target_masters(&self) -> usize {
        self.store.read(Keyspace::ideal_size).into()
    }
}

/// A running host.
#[derive(Clone)]
pub(super) struct ScriptHost {
    pub(super) life: SimProcessTasks,
    pub(super) replica: ScriptReplica,
    pub(super) store: Arc<StoreHandle>,
    pub(super) client: ReplicatedStoreClient<ReplicaProposer<SimHostPlatform, CorruptibleStore>>,
    pub(super) is_lied_to: Arc<AtomicBool>,
}

impl ScriptHost {
    pub(super) fn feed(&self) -> FeedStatus {
        self.replica.feed().expect("the host is attached")
    }

    pub(super) fn feeder(&self) -> usize {
        (0..AGENT).find(|host| Some(peer(*host)) == self.feed().feeder).expect("the host has a feeder")
    }

    pub(super) fn value(&self, key: &str) -> Option<String> {
        self.store.read(|keyspace| Some(String::from_utf8_lossy(&keyspace.get(key)?.value).into_owned()))
    }

    pub(super) async fn call(&self, body: CommandBody) -> RuleResult {
        self.client
            .call(body, PATIENCE)
            .await
            .map(drop)
            .or_else(|error| violated("commands succeed", error.to_string()))
    }

    pub(super) async fn put(&self, key: &str, value: &str) -> RuleResult {
        self.call(CommandBody::Put {
            key: Key::parse(key).expect("it is a key"),
            value: value.as_bytes().into(),
            lease: None,
        })
        .await
    }
}

pub(super) struct ScriptMesh {
    pub(super) network: MemoryNetwork<SimRuntime>,
    pub(super) hosts: BTreeMap<usize, ScriptHost>,
    pub(super) disks: BTreeMap<usize, Disk>,
    /// The hosts whose certificates allow them to feed.
    pub(super) feeders: Arc<Mutex<BTreeSet<usize>>>,
    draining: Arc<Mutex<Option<PeerId>>>,
    seed: u64,
}

impl std::ops::Index<usize> for ScriptMesh {
    type Output = ScriptHost;

    fn index(&self, host: usize) -> &ScriptHost {
        &self.hosts[&host]
    }
}

impl ScriptMesh {
    /// A mesh with this many masters and agents, at rest.
    pub(super) async fn formed(seed: u64, masters: u8, agents: usize) -> RuleResult<Self> {
        let mut mesh = Self {
            network: MemoryNetwork::new(seed),
            hosts: BTreeMap::new(),
            disks: BTreeMap::new(),
            feeders: Arc::default(),
            draining: Arc::default(),
            seed,
        };
        mesh.heal();
        mesh.start(0).await;
        mesh.register(0, 0).await?;
        for body in [CommandBody::FeatureLevel { level: LEVEL_ATTACHED }, CommandBody::IdealSize { masters }] {
            mesh[0].call(body).await?;
        }
        for host in 1..masters.into() {
            mesh.add(host).await?;
        }
        mesh.wait_for_masters(masters.into()).await?;
        for host in AGENT..AGENT + agents {
            mesh.add(host).await?;
        }
        pause(20).await;
        Ok(mesh)
    }

    pub(super) async fn wait_for_masters(&self, count: usize) -> RuleResult {
        let agrees =
            |host: &ScriptHost| matches!(&host.replica.status().voters()[..], [voters] if voters.len() == count);
        within(PATIENCE, "the masters are chosen", || self.hosts.values().all(agrees)).await
    }

    async fn register(&self, by: usize, host: usize) -> RuleResult {
        self.feeders.lock().expect("held for a moment only").extend((host < AGENT).then_some(host));
        let record = PeerRecord {
            peer: peer(host),
            role: role(peer(host)),
            addresses: Vec::new(),
            zone: Vec::new(),
            versions: FeatureLevels::ALL,
            key_hash: [0; 32],
            admitted: Revision(0),
        };
        self[by].call(CommandBody::PeerAdmit { host: name(host), peer: record, replace: false }).await
    }

    pub(super) async fn add(&mut self, host: usize) -> RuleResult {
        self.register(self.leader(), host).await?;
        self.start(host).await;
        Ok(())
    }

    pub(super) fn leader(&self) -> usize {
        *self.hosts.iter().max_by_key(|(_, host)| host.replica.leading_term()).expect("a host runs").0
    }

    pub(super) async fn start(&mut self, host: usize) {
        let mode = match host {
            _ if self.disks.is_empty() => NewMemberMode::Bootstrap(CLUSTER),
            ..AGENT => {
                NewMemberMode::Join { cluster: CLUSTER, seeds: (0..AGENT).map(peer).collect(), timeout: PATIENCE }
            }
            _ => NewMemberMode::Attach(CLUSTER),
        };
        let (life, store, is_lied_to) =
            (SimProcessTasks::start(), Arc::<StoreHandle>::default(), Arc::<AtomicBool>::default());
        let leader = Arc::new(LeaderService::new(Box::new(|member| role(member.peer)), store.clone()));
        let handler = Arc::new(ScriptHandler {
            leader,
            group: Mutex::default(),
            store: store.clone(),
            feeders: self.feeders.clone(),
            draining: self.draining.clone(),
        });
        self.network.replug(peer(host));
        let index = Arc::new(UnreliableIndexOpener::new(self.seed));
        let startup = ReplicaStartup::<SimHostPlatform> {
            settings: RaftSettings { snapshot_entries: 200, entries_kept: 0, ..RaftSettings::LAN },
            log_options: LogStoreOptions { segment_bytes: 1 << 20, reserved_bytes: 0, low_space_bytes: 0, index },
            disk: self
                .disks
                .entry(host)
                .or_insert_with(|| Disk::new(self.seed.wrapping_add(host as u64), 1 << 30))
                .reopen(),
            transport: ObservedTransport::new(self.network.join(peer(host)), Arc::new(drop)),
            host: name_of(host),
            request_handler: handler.clone(),
        };
        let (visible, lies) = (store.clone(), is_lied_to.clone());
        let machine =
            move || CorruptibleStore(StoreMachine::restart(visible.clone(), FeatureLevels::ALL), lies.clone());
        let options = AttachOptions { is_candidate: host < AGENT, ..AttachOptions::default() };
        let started = life.run(Participant::start(startup, mode, options, machine, || {
            CorruptibleStore(StoreMachine::new(), Arc::default())
        }));
        let replica = started.await.expect("it is not killed").expect("it starts");
        let client = ReplicatedStoreClient::new(
            ReplicaProposer::new(replica.clone(), renew),
            store.clone(),
            StoreWatches::new(store.clone()),
            name(host),
            PATIENCE,
        );
        self.hosts.insert(host, ScriptHost { life: life.clone(), replica: replica.clone(), store, client, is_lied_to });
        drop(life.run(async move {
            loop {
                let group = replica.wait_for_group().await;
                let answering = Arc::new(group.clone());
                *handler.group.lock().expect("held for a moment only") = Arc::downgrade(&answering);
                drop(SimHostRuntime::spawn(handler.leader.clone().run(group.clone())));
                run_autopilot(group, handler.clone(), crate::phases::policy()).await;
            }
        }));
    }

    /// Announces that a member of the group is about to leave.
    pub(super) fn drain(&self, host: usize) {
        *self.draining.lock().expect("held for a moment only") = Some(peer(host));
        self[host].replica.group().expect("it is in the group").set_draining(true);
    }

    /// Cuts the power of a host.
    pub(super) fn kill(&mut self, host: usize) {
        let life = self.hosts.remove(&host).expect("the host runs").life;
        life.kill();
        assert_eq!(life.panics(), Vec::<String>::new());
        self.network.unplug(peer(host));
        self.network.crash(peer(host));
        self.disks[&host].crash();
    }

    /// Drops all messages between these two groups of hosts.
    pub(super) fn cut(&self, some: &[usize], others: &[usize]) {
        for (one, other) in some.iter().flat_map(|one| others.iter().map(|other| (peer(*one), peer(*other)))) {
            self.network.cut(one, other);
            self.network.cut(other, one);
        }
    }

    pub(super) fn heal(&self) {
        let hop = Duration::from_millis(1);
        self.network.clear_faults();
        self.network.set_paths(PathProperties { delay: hop, jitter: hop, ..PathProperties::default() });
    }
}

impl Drop for ScriptMesh {
    fn drop(&mut self) {
        while let Some(&host) = self.hosts.keys().next().filter(|_| !std::thread::panicking()) {
            self.kill(host);
        }
    }
}
