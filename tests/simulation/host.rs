//! A simulated host. It starts its member of the group or joins, and joins again under a new id when its log is lost.
//! It does what the real program does at its start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use mgmt_agent::exchange::ExchangeState;
use mgmt_consensus::autopilot::{ChangeKind, ClusterView, MasterProfile, MastersPolicy, MembershipChange, check_ready};
use mgmt_consensus::disk::simulated::DiskImage;
use mgmt_consensus::identity::RaftId;
use mgmt_consensus::log_store::LogStoreOptions;
use mgmt_consensus::log_store::index::unreliable::UnreliableIndexOpener;
use mgmt_consensus::log_store::restart::{FaultCause, LogAction};
use mgmt_consensus::participant::AttachOptions;
use mgmt_consensus::replica::MembershipError;
use mgmt_consensus::replica::archive::archive_old_state;
use mgmt_consensus::replica::autopilot::{AutopilotHooks, run_autopilot};
use mgmt_consensus::replica::request_handler::{HostRegistration, LeaderTime, Rejected, RequestHandler};
use mgmt_consensus::replica::settings::RaftSettings;
use mgmt_consensus::replica::startup::{NewMemberMode, ReplicaStartup, StartupError};
use mgmt_consensus::testing::SimRuntime;
use mgmt_consensus::transport::memory::MemoryNetwork;
use mgmt_consensus::types::RaftMember;
use mgmt_consensus::{ClusterId, Participant, PeerId};
use mgmt_store::command::{Command, Origin};
use mgmt_store::{HostName, PeerRole, StoreHandle, StoreMachine};
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;

use crate::agents::SimAgents;
use crate::checks::Violation;
use crate::checks::history::Nanos;
use crate::checks::invariants::{SimObservation, VoterChange as Decided};
use crate::host_runtime::{SimHostRuntime, SimProcessTasks};
use crate::observed_transport::{MessageObserver, ObservedTransport};
use crate::plan::SimulationPlan;
use crate::platform::{Disk, ReportingStateMachine, SimHostPlatform};
use crate::run::InterruptedLinks;
use crate::run_record::RunRecord;

/// The replica that runs on a host.
pub(crate) type SimReplica = Participant<SimHostPlatform, ReportingStateMachine>;

/// The id of the cluster. Hosts know it before they join, because a token contains it.
pub(crate) const CLUSTER: ClusterId = ClusterId(0x51);
/// Sizes of a journal segment and of the disk reserve.
const SEGMENT_BYTES: u64 = 64 << 10;
const RESERVE_BYTES: u64 = 64 << 10;
/// The pause between two checks of a replica, and before another attempt to start.
const RETRY: Duration = Duration::from_millis(100);
/// A member that hears no leader for this long asks whether it is still a member.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(5);
/// The time limit for joining.
const JOIN_TIME_MAX: Duration = Duration::from_secs(30);

/// What all hosts share.
pub(crate) struct SimEnvironment {
    pub(crate) book: RunRecord,
    pub(crate) network: MemoryNetwork<SimRuntime>,
    pub(crate) settings: RaftSettings,
    pub(crate) policy: MastersPolicy,
    /// The agents and exports of the hosts, if this run has them.
    pub(crate) agents: Option<Arc<SimAgents>>,
    pub(crate) eligible: Option<usize>,
    history_events: usize,
    ideal: AtomicUsize,
    observer: MessageObserver,
    names: Mutex<OperatorView>,
    cuts: Mutex<InterruptedLinks>,
    /// For each id, the host and the last time it was seen alive.
    seen: Mutex<BTreeMap<RaftId, (usize, Nanos)>>,
    /// The running replicas by id.
    parts: Mutex<BTreeMap<RaftId, (usize, SimReplica)>>,
}

/// A leader may count a host as alive for this long after its death: [`Policy::alive_ack_ms_max`] plus delays.
const ALIVE_GRACE: Nanos = 1_300_000_000;

/// What the operator knows of the hosts.
#[derive(Debug, Default)]
pub(crate) struct OperatorView {
    /// The peer ids, by host number.
    pub(crate) peers: BTreeMap<usize, PeerId>,
    /// Hosts that are asked to leave.
    pub(crate) draining: BTreeSet<usize>,
    /// Ids that reported the loss of their log.
    pub(crate) lost: BTreeSet<RaftId>,
}

impl SimEnvironment {
    pub(crate) fn new(
        book: RunRecord,
        network: MemoryNetwork<SimRuntime>,
        settings: RaftSettings,
        policy: MastersPolicy,
        plan: &SimulationPlan,
        ear: MessageObserver,
        whole: Option<Arc<SimAgents>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            book,
            network,
            settings,
            policy,
            agents: whole,
            eligible: plan.eligible,
            history_events: plan.history_events,
            ideal: AtomicUsize::new(plan.ideal),
            observer: ear,
            names: Mutex::default(),
            cuts: Mutex::default(),
            seen: Mutex::default(),
            parts: Mutex::default(),
        })
    }

    pub(crate) fn may_lead(&self, host: usize) -> bool {
        self.eligible.is_none_or(|eligible| host < eligible)
    }

    pub(crate) fn ideal(&self) -> usize {
        self.ideal.load(Ordering::Relaxed)
    }

    pub(crate) fn set_ideal(&self, ideal: usize) {
        self.ideal.store(ideal, Ordering::Relaxed);
    }

    pub(crate) fn cuts(&self) -> MutexGuard<'_, InterruptedLinks> {
        self.cuts.lock().expect("held for a moment only")
    }

    /// Records that a host is alive under an id.
    pub(crate) fn record_alive(&self, host: usize, id: RaftId, now: Nanos) {
        self.seen.lock().expect("held for a moment only").insert(id, (host, now));
    }

    /// The last id of a host.
    pub(crate) fn id_of(&self, host: usize) -> Option<RaftId> {
        let seen = self.seen.lock().expect("held for a moment only");
        seen.iter().rev().find(|(_, (other, _))| *other == host).map(|(id, _)| *id)
    }

    /// The ids that run and can exchange messages with this host, or could until a moment ago.
    fn alive(&self, from: usize) -> BTreeSet<RaftId> {
        let now = self.book.trace().now();
        let cuts = self.cuts();
        let seen = self.seen.lock().expect("held for a moment only");
        let lately = |since: Nanos| now.saturating_sub(since) < ALIVE_GRACE;
        let reached = |host: usize| cuts.since(from, host).is_none_or(lately);
        seen.iter().filter(|(_, (host, at))| lately(*at) && reached(*host)).map(|(id, _)| *id).collect()
    }

    /// The host that runs the replica with this id.
    pub(crate) fn host_with(&self, id: RaftId) -> Option<usize> {
        self.parts().get(&id).map(|(host, _)| *host)
    }

    fn last_of(&self, id: RaftId) -> Option<u64> {
        let parts = self.parts.lock().expect("held for a moment only");
        parts.get(&id).map(|(_, part)| part.status().last.unwrap_or_default())
    }

    fn parts(&self) -> MutexGuard<'_, BTreeMap<RaftId, (usize, SimReplica)>> {
        self.parts.lock().expect("held for a moment only")
    }

    pub(crate) fn names(&self) -> MutexGuard<'_, OperatorView> {
        self.names.lock().expect("held for a moment only")
    }

    pub(crate) fn host_of(&self, peer: PeerId) -> Option<usize> {
        self.names().peers.iter().find(|(_, other)| **other == peer).map(|(host, _)| *host)
    }
}

/// The parts of a running host that the simulation uses.
#[derive(Default)]
pub(crate) struct HostHandles {
    pub(crate) replica: Option<SimReplica>,
    pub(crate) shared: Option<Arc<StoreHandle>>,
}

/// A host with its disk, which outlives its processes.
pub(crate) struct SimHost {
    pub(crate) number: usize,
    pub(crate) peer: PeerId,
    pub(crate) disk: Disk,
    pub(crate) lives: u64,
    pub(crate) life: Option<SimProcessTasks>,
    pub(crate) face: Arc<Mutex<HostHandles>>,
    /// The host has left for good.
    pub(crate) gone: bool,
    /// An image of the disk from before it was destroyed, with the host's id at that time.
    pub(crate) image: Option<(Option<RaftId>, DiskImage)>,
    index: UnreliableIndexOpener,
    past: Vec<SimProcessTasks>,
}

pub(crate) fn name_of(number: usize) -> String {
    format!("h{number}")
}

impl SimHost {
    pub(crate) fn new(number: usize, random: &mut Random, capacity: u64) -> Self {
        let peer = PeerId(u128::from(random.next_u64()) << 64 | number as u128);
        let disk = Disk::new(random.next_u64(), capacity);
        let (face, index) = (Arc::default(), UnreliableIndexOpener::new(random.next_u64()));
        Self { number, peer, disk, lives: 0, life: None, face, gone: false, image: None, index, past: Vec::new() }
    }

    /// Starts the process. With `founds` it founds the cluster, unless its disk has an identity.
    pub(crate) fn start(&mut self, site: &Arc<SimEnvironment>, founds: bool) {
        let life = SimProcessTasks::start();
        self.lives += 1;
        self.face = Arc::default();
        site.names().peers.insert(self.number, self.peer);
        site.network.replug(self.peer);
        let process = SimProcess {
            site: site.clone(),
            number: self.number,
            peer: self.peer,
            founds,
            disk: self.disk.reopen(),
            life: self.lives,
            face: self.face.clone(),
            index: self.index.clone(),
            replica_starts: 0,
        };
        drop(life.run(process.run()));
        self.life = Some(life);
        site.book.trace().line(Some(self.number), format_args!("starts life {}", self.lives));
    }

    /// Kills the process. With `power` the machine fails too, and unsynced writes are lost.
    pub(crate) fn kill(&mut self, site: &Arc<SimEnvironment>, power: bool) {
        let Some(life) = self.life.take() else { return };
        life.kill();
        self.past.push(life);
        if power {
            // Other hosts are not notified of a power failure.
            site.network.unplug(self.peer);
            self.disk.crash();
        }
        site.network.crash(self.peer);
        site.parts().retain(|_, (host, _)| *host != self.number);
        *self.face.lock().expect("held for a moment only") = HostHandles::default();
        site.book.trace().line(Some(self.number), if power { "loses power" } else { "is killed" });
    }

    /// The panics of its tasks since the last call.
    pub(crate) fn panics(&self) -> Vec<String> {
        self.past.iter().chain(&self.life).flat_map(SimProcessTasks::panics).collect()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.life.as_ref().is_some_and(|life| !life.is_paused())
    }

    pub(crate) fn replica(&self) -> Option<SimReplica> {
        self.face.lock().expect("held for a moment only").replica.clone()
    }

    pub(crate) fn shared(&self) -> Option<Arc<StoreHandle>> {
        self.face.lock().expect("held for a moment only").shared.clone()
    }
}

/// One process of a host.
struct SimProcess {
    site: Arc<SimEnvironment>,
    number: usize,
    peer: PeerId,
    founds: bool,
    disk: Disk,
    life: u64,
    face: Arc<Mutex<HostHandles>>,
    index: UnreliableIndexOpener,
    /// How many times it has tried to start its replica.
    replica_starts: u64,
}

impl SimProcess {
    fn say(&self, what: impl std::fmt::Display) {
        self.site.book.trace().line(Some(self.number), what);
    }

    /// Runs until it is killed.
    async fn run(mut self) {
        let board = self.site.agents.as_ref().map(|whole| whole.boot(self.number));
        loop {
            match self.start_replica().await {
                Ok((replica, shared)) => self.serve(replica, shared, board.as_ref()).await,
                Err(error) => self.say(format_args!("cannot start its replica: {error}")),
            }
            self.founds = false;
            SimHostRuntime::sleep(RETRY).await;
        }
    }

    /// Starts the replica as the program does.
    async fn start_replica(&mut self) -> Result<(SimReplica, Arc<StoreHandle>), StartupError> {
        let end = ObservedTransport::new(self.site.network.join(self.peer), self.site.observer.clone());
        let request_handler = Arc::new(SimRequestHandler(self.site.clone()));
        let peer = ReplicaStartup::<SimHostPlatform> {
            settings: self.site.settings.clone(),
            log_options: self.options(),
            disk: self.disk.clone(),
            transport: end,
            host: name_of(self.number),
            request_handler,
        };
        let seeds = self.site.names().peers.values().copied().collect();
        let otherwise = match self.founds {
            true => NewMemberMode::Bootstrap(CLUSTER),
            false if !self.site.may_lead(self.number) => NewMemberMode::Attach(CLUSTER),
            false => NewMemberMode::Join { cluster: CLUSTER, seeds, timeout: JOIN_TIME_MAX },
        };
        // A new member begins with an empty state, in the same process.
        self.replica_starts += 1;
        let life = self.life * 1_000 + self.replica_starts;
        let shared = Mutex::new(None);
        let machine = || {
            let store = StoreMachine::with_history(self.site.history_events, usize::MAX);
            *shared.lock().expect("held for a moment only") = Some(store.shared());
            ReportingStateMachine::new(store, self.number, life, self.site.book.clone())
        };
        let (number, book, shadows) = (self.number, self.site.book.clone(), AtomicU64::new(1));
        let shadow = move || {
            ReportingStateMachine::new(
                StoreMachine::new(),
                number,
                life + (shadows.fetch_add(1, Ordering::Relaxed) << 32),
                book.clone(),
            )
        };
        let options = AttachOptions {
            is_candidate: self.site.may_lead(number),
            calls_leader: number % 5 == 4,
            is_transient: false,
        };
        let replica = Participant::start(peer, otherwise, options, machine, shadow).await?;
        let shared = shared.into_inner().expect("held for a moment only").expect("the part has a machine");
        Ok((replica, shared))
    }

    /// Small segments, so that segments are reused, and no reserve beyond a small disk.
    fn options(&self) -> LogStoreOptions {
        let index = Arc::new(self.index.clone());
        LogStoreOptions { segment_bytes: SEGMENT_BYTES, reserved_bytes: RESERVE_BYTES, low_space_bytes: 0, index }
    }

    /// Serves until the replica stops or is removed. The program's own decision says whether the host keeps its log.
    async fn serve(&self, replica: SimReplica, shared: Arc<StoreHandle>, board: Option<&ExchangeState>) {
        *self.face.lock().expect("held for a moment only") =
            HostHandles { replica: Some(replica.clone()), shared: Some(shared.clone()) };
        let why = tokio::select! {
            biased;
            why = self.wait_for_stop(&replica) => why,
            never = self.serve_in_group(&replica) => match never {},
            () = self.exchange(&replica, shared, board) => "its exchange ended".to_owned(),
        };
        if let Some(board) = board {
            board.set_offline();
        }
        let id = replica.id();
        let cause = replica.fault().map(|fault| fault.cause);
        if cause == Some(FaultCause::Diverged) {
            self.site.book.report_violation(Violation { rule: "a host never goes back", evidence: why.clone() });
        }
        self.say(format_args!("stops as {id}: {why}"));
        *self.face.lock().expect("held for a moment only") = HostHandles::default();
        self.site.parts().remove(&id);
        replica.stop().await;
        if cause.is_some_and(|cause| cause.log_action() == LogAction::Reopen) {
            return self.say("reopens its log");
        }
        self.site.names().lost.insert(id);
        match archive_old_state::<SimHostPlatform>(&self.disk, true).await {
            Ok(folder) => self.say(format_args!("its log was moved to {folder}")),
            Err(error) => self.say(format_args!("its log cannot be moved: {error}")),
        }
    }

    /// Runs the autopilot whenever the host is in the group.
    async fn serve_in_group(&self, replica: &SimReplica) -> std::convert::Infallible {
        loop {
            let was_attached = replica.feed().is_some();
            let group = replica.wait_for_group().await;
            if was_attached {
                self.site.book.role_change();
            }
            let id = replica.id();
            // It answers from now on, and a leader may count on it before the next periodic check.
            self.site.record_alive(self.number, id, self.site.book.trace().now());
            // The term from its disk is in the first metrics, which are reported after the start.
            SimHostRuntime::sleep(Duration::from_millis(1)).await;
            let (incarnation, term) = (replica.identity().incarnation.0, Some(replica.status().term));
            self.say(format_args!("is member {id} in term {term:?}"));
            self.site.book.observe(&SimObservation::MessageSent { id, incarnation, term });
            // It does not remember membership changes that it had started before a restart.
            self.site.book.observe(&SimObservation::ChangeEnded { leader: id });
            let roster = Arc::new(SimAutopilotHooks {
                site: self.site.clone(),
                host: self.number,
                id,
                last_reason: Mutex::default(),
            });
            drop(SimHostRuntime::spawn(run_autopilot(group.clone(), roster, self.site.policy.clone())));
            self.site.parts().insert(id, (self.number, replica.clone()));
            while replica.id() == id {
                replica.changed().await;
            }
            self.say("is attached");
            self.site.book.role_change();
            self.site.parts().remove(&id);
        }
    }

    /// Waits until the replica has to stop, and returns the reason.
    async fn wait_for_stop(&self, replica: &SimReplica) -> String {
        loop {
            SimHostRuntime::sleep(RETRY).await;
            let standing = replica.status();
            if let Some(fault) = standing.fault {
                return fault.message;
            }
            if standing.removed {
                return "removed".to_owned();
            }
            if let Some(replica) = replica.group().filter(|group| group.time_without_leader() > LEADER_SILENCE_MAX) {
                let seeds: Vec<PeerId> = self.site.names().peers.values().copied().collect();
                replica.check_membership(&seeds).await;
            }
        }
    }

    /// Exchanges exports with other hosts while it is polled.
    async fn exchange(&self, replica: &SimReplica, shared: Arc<StoreHandle>, board: Option<&ExchangeState>) {
        match self.site.agents.as_ref().zip(board) {
            Some((whole, board)) => whole.exchange(self.number, board, replica.clone(), shared).await,
            None => std::future::pending().await,
        }
    }
}

/// The operator's data on members, for the autopilot of one host.
struct SimAutopilotHooks {
    site: Arc<SimEnvironment>,
    host: usize,
    id: RaftId,
    /// The last logged reason for making no change.
    last_reason: Mutex<String>,
}

impl AutopilotHooks for SimAutopilotHooks {
    fn profiles(&self, members: &BTreeMap<RaftId, RaftMember>) -> BTreeMap<RaftId, MasterProfile> {
        let profile = |id: RaftId, member: &RaftMember| {
            let host = self.site.host_of(member.peer);
            let names = self.site.names();
            MasterProfile {
                // As in the program, a host reports that it is eligible once it has its new role.
                eligible: (self.site.eligible.is_none()
                    || self.site.seen.lock().expect("held for a moment only").contains_key(&id))
                .then_some(true),
                draining: host.is_some_and(|host| names.draining.contains(&host)),
                lost_data: names.lost.contains(&id),
                ..MasterProfile::default()
            }
        };
        members.iter().map(|(id, member)| (*id, profile(*id, member))).collect()
    }

    fn target_masters(&self) -> usize {
        self.site.ideal()
    }

    fn on_observation(&self, census: &ClusterView, step: Option<&MembershipChange>) {
        let Some(step) = step else {
            // Only a new reason is worth a line in the trace.
            let why = match check_ready(census, &self.site.policy) {
                Ok(()) => "has no change to make".to_owned(),
                Err(waits) => waits.to_string().chars().filter(|c| !c.is_ascii_digit()).collect(),
            };
            let mut last_reason = self.last_reason.lock().expect("held for a moment only");
            if *last_reason != why {
                self.site.book.trace().line(Some(self.host), &why);
                *last_reason = why;
            }
            return;
        };
        self.site.book.trace().line(Some(self.host), step.describe(census));
        if !step.kind.changes_membership() || matches!(step.kind, ChangeKind::RemoveLearners { .. }) {
            return;
        }
        let (leader, old) = (census.leader, census.voter_sets.clone());
        let last = self.site.last_of(leader).unwrap_or_default();
        let promoted = step.voters.iter().filter(|id| !census.is_voter(**id));
        let behind = promoted.filter_map(|id| Some((*id, last.saturating_sub(self.site.last_of(*id)?)))).collect();
        let alive = self.site.alive(self.host);
        self.site.book.observe(&SimObservation::ChangeDecided(Decided {
            leader,
            old,
            new: step.voters.clone(),
            alive,
            behind,
        }));
    }

    fn on_result(&self, step: &MembershipChange, result: &Result<(), MembershipError>) {
        self.site.book.trace().line(Some(self.host), format_args!("{:?}: {result:?}", step.kind));
        if step.kind.changes_membership() && !matches!(step.kind, ChangeKind::RemoveLearners { .. }) {
            self.site.book.observe(&SimObservation::ChangeEnded { leader: self.id });
        }
    }
}

/// Adds origin and time to requests of hosts, as the leader does. Requests of clients have both already.
pub(crate) struct SimRequestHandler(Arc<SimEnvironment>);

impl RequestHandler for SimRequestHandler {
    fn authorize(&self, from: &RaftMember, request: Bytes, time: LeaderTime) -> Result<Bytes, Rejected> {
        if Command::decode(&request).is_ok() {
            return Ok(request);
        }
        let host = HostName::parse(&from.host).map_err(|error| Rejected::Refused(error.to_string()))?;
        let origin = Origin { host, peer: from.peer, role: PeerRole::Agent };
        Command::attest(&request, &origin, time.unix_ms).map_err(|refusal| Rejected::Refused(refusal.to_string()))
    }

    fn group_size_max(&self) -> Option<usize> {
        self.0.eligible.map(|_| 2 * self.0.ideal())
    }

    fn registration(&self, peer: PeerId) -> Option<HostRegistration> {
        self.0.host_of(peer).map(|host| HostRegistration { host: name_of(host), may_lead: self.0.may_lead(host) })
    }

    fn may_feed(&self, peer: PeerId) -> bool {
        self.registration(peer).is_some_and(|host| host.may_lead)
    }

    fn possible_feeders(&self) -> Vec<PeerId> {
        self.0.names().peers.iter().filter(|(host, _)| self.0.may_lead(**host)).map(|(_, peer)| *peer).collect()
    }
}
