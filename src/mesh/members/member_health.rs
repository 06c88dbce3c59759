//! Health and roles of the members, for the leader and its autopilot. Roles come from certificates and the registry,
//! health comes from reports of the members. Every member keeps this table in memory, but only the leader uses it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::hex::hex;
use mgmt_base::time::unix_ms;
use mgmt_consensus::autopilot::{ClusterView, MasterProfile, MembershipChange};
use mgmt_consensus::identity::RaftId;
use mgmt_consensus::pki::PeerRole;
use mgmt_consensus::replica::MembershipError;
use mgmt_consensus::types::RaftMember;
use mgmt_consensus::{Incarnation, PeerId};
use mgmt_store::model::record::PeerRecord;
use mgmt_store::{HostName, Keyspace, StoreHandle};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::members::report_inbox::ReportInbox;
use crate::messages::leader::{HealthReport, LeaderMemberView, LeaderRequest, LeaderResponse};

/// A member is up if the leader has heard from it within this time.
pub(crate) const UP_MS: u64 = 2_000;

/// A member is down if the leader has not heard from it for longer. A master is replaced by then.
pub(crate) const DOWN_MS: u64 = 30_000;
/// A member whose last report is newer than this is running, even if a transfer fills its link.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);
/// A member that is further behind is shown as catching up. A busy leader has fewer entries in flight.
const BEHIND_ENTRIES_MAX: u64 = 1_000;

/// A larger difference of two clocks is reported, because tokens and certificates depend on the time.
pub(crate) const CLOCK_SKEW_MS_MAX: u64 = 30_000;

/// A leader without a quorum for longer reports that. Longer than an election.
pub const QUORUM_LOSS_MS: u64 = 2_000;
/// Limit for the membership changes that are remembered for status output.
const CHANGES_REMEMBERED_MAX: usize = 32;
/// Limit for remembered roles. Without it, they would grow with every peer that ever connected.
const ROLES_REMEMBERED_MAX: usize = 20_000;

/// A leadership transfer to this member, which an admin has requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderTransferRequest(pub RaftId);

/// A membership change, for status output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipChangeRecord {
    /// Its time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The change and its reason.
    pub sentence: String,
    /// Its result, once it has one.
    pub result: Option<Result<(), String>>,
}

/// What this member knows of the others.
pub struct MemberHealthTable {
    /// The reports about deploys that are not stored yet.
    pub deploy_reports: ReportInbox,
    store: Arc<StoreHandle>,
    own_peer: PeerId,
    /// See [`HealthReport::batch_bootstrap_host`].
    is_batch_bootstrap_host: bool,
    state: Mutex<MemberHealthState>,
    transfers: tokio::sync::mpsc::Sender<LeaderTransferRequest>,
}

#[derive(Default)]
struct MemberHealthState {
    /// Roles from the certificates of peers that have connected.
    roles: BTreeMap<PeerId, PeerRole>,
    /// The last report of each host, by whether it was relayed. A feeder must not replace that of a member.
    health: BTreeMap<(PeerId, bool), (Incarnation, HealthReport)>,
    /// The attached hosts that are expected to run, if this member leads.
    attached_views: Vec<LeaderMemberView>,
    /// How far the clock of each member is ahead of this host's, in milliseconds.
    clock_offsets: BTreeMap<PeerId, i64>,
    /// When each member last reported.
    report_times: BTreeMap<PeerId, Instant>,
    cluster_view: Option<ClusterView>,
    changes: VecDeque<MembershipChangeRecord>,
}

impl MemberHealthTable {
    /// Creates the table of a member with this peer id and certificate role. Leadership transfers that an admin
    /// requests go to `transfers`.
    #[must_use]
    pub fn new(
        store: Arc<StoreHandle>,
        (own_peer, role): (PeerId, PeerRole),
        transfers: tokio::sync::mpsc::Sender<LeaderTransferRequest>,
    ) -> Self {
        let state = MemberHealthState { roles: BTreeMap::from([(own_peer, role)]), ..MemberHealthState::default() };
        let deploy_reports = ReportInbox::default();
        Self { deploy_reports, store, own_peer, is_batch_bootstrap_host: false, state: Mutex::new(state), transfers }
    }

    /// Says whether this host is a [batch founder](HealthReport::batch_bootstrap_host).
    #[must_use]
    pub fn with_batch_bootstrap_host(self, is_batch_bootstrap_host: bool) -> Self {
        Self { is_batch_bootstrap_host, ..self }
    }

    /// Records the role in a certificate that a peer has shown.
    pub fn record_role(&self, peer: PeerId, role: PeerRole) {
        let mut state = self.state.lock();
        if state.roles.len() >= ROLES_REMEMBERED_MAX && !state.roles.contains_key(&peer) {
            state.roles.retain(|other, _| *other == self.own_peer);
        }
        state.roles.insert(peer, role);
    }

    /// The role in the certificate of a peer. A peer whose certificate was never seen gets the lowest role. The
    /// registry may restrict it further.
    #[must_use]
    pub fn role(&self, peer: PeerId) -> PeerRole {
        self.state.lock().roles.get(&peer).copied().unwrap_or(PeerRole::Agent)
    }

    /// The addresses of a peer in the registry.
    #[must_use]
    pub fn addresses(&self, peer: PeerId) -> Vec<SocketAddr> {
        let addresses = self.record(peer).into_iter().flat_map(|entry| entry.addresses);
        addresses.filter_map(|address| address.parse().ok()).collect()
    }

    /// The registry record of a peer.
    #[must_use]
    pub fn record(&self, peer: PeerId) -> Option<PeerRecord> {
        self.store.read(|keyspace| keyspace.peer(keyspace.host_of(peer)?.0))
    }

    /// Sets the state of the attached hosts, for the list of members.
    pub fn set_attached_views(&self, views: Vec<LeaderMemberView>) {
        self.state.lock().attached_views = views;
    }

    /// The latest view of the cluster, if this member leads.
    #[must_use]
    pub fn cluster_view(&self) -> Option<ClusterView> {
        self.state.lock().cluster_view.clone()
    }

    /// The masters with a full disk, if the others are no quorum. Only the leader knows.
    #[must_use]
    pub fn full_masters(&self) -> Option<Vec<String>> {
        let state = self.state.lock();
        let view = state.cluster_view.as_ref()?;
        let is_full = |peer| state.health.get(&(peer, false)).is_some_and(|(_, report)| report.disk_full);
        let masters = view.voters().iter().filter_map(|id| Some(&view.members.get(id)?.member));
        let full: Vec<_> = masters.filter(|it| is_full(it.peer)).map(|it| it.host.clone()).collect();
        (!full.is_empty() && 2 * full.len() >= view.voters().len()).then_some(full)
    }

    /// Whether a peer has reported that the CA with this key hash signed its certificate.
    #[must_use]
    pub fn is_signed_by(&self, peer: PeerId, key_hash: &[u8; 32]) -> bool {
        let signer = hex(key_hash);
        self.state.lock().health.range((peer, false)..=(peer, true)).any(|(_, (_, health))| health.signer == signer)
    }

    /// Whether another registered host has reported to this member, in a run that does not end by itself.
    #[must_use]
    pub fn knows_lasting_peer(&self) -> bool {
        let state = self.state.lock();
        let lasting = state.health.iter().filter(|(_, (_, health))| !health.transient);
        let peers: Vec<_> = lasting.map(|((peer, _), _)| *peer).filter(|peer| *peer != self.own_peer).collect();
        drop(state);
        self.store.read(|keyspace| peers.iter().any(|peer| keyspace.host_of(*peer).is_some()))
    }

    /// How far the clock of a peer was ahead of this host's at its last report, in milliseconds.
    #[must_use]
    pub fn clock_offset_ms(&self, peer: PeerId) -> i64 {
        self.state.lock().clock_offsets.get(&peer).copied().unwrap_or_default()
    }

    /// Whether the registry has another key for this member. Only a stolen CA key can have signed such a certificate.
    #[must_use]
    pub fn has_other_key(&self, host: &str, peer: PeerId, key_hash: [u8; 32]) -> bool {
        self.store.read(|keyspace| {
            keyspace.host_of(peer).is_some_and(|(name, _)| {
                name.as_str() != host || keyspace.peer(name).is_some_and(|entry| entry.key_hash != key_hash)
            })
        })
    }

    /// Drops the view of the cluster, because this member no longer leads.
    pub fn clear_cluster_view(&self) {
        self.state.lock().cluster_view = None;
    }

    /// The latest membership changes that this member has made.
    #[must_use]
    pub fn recent_changes(&self) -> Vec<MembershipChangeRecord> {
        self.state.lock().changes.iter().cloned().collect()
    }

    /// The registry record of a member; `None` if the registry has no such host, or another peer under its name.
    pub(crate) fn registered(&self, member: &RaftMember) -> Option<PeerRecord> {
        let host = HostName::parse(&member.host).ok()?;
        self.store.read(|keyspace| keyspace.peer(&host)).filter(|peer| peer.peer == member.peer)
    }

    fn record_health(&self, from: &RaftMember, health: HealthReport) -> LeaderResponse {
        let mut state = self.state.lock();
        if let Some(other_ms) = health.unix_ms {
            state.clock_offsets.insert(from.peer, other_ms.wrapping_sub(unix_ms()).cast_signed());
        }
        state.report_times.insert(from.peer, Instant::now());
        state.health.insert((from.peer, from.is_relayed()), (from.incarnation, health));
        let has_no_quorum = |view: &ClusterView| {
            view.quorum_ack_ms.is_none_or(|ms| ms > QUORUM_LOSS_MS) && view.leading_ms > QUORUM_LOSS_MS
        };
        if state.cluster_view.as_ref().is_some_and(has_no_quorum) { LeaderResponse::Alone } else { LeaderResponse::Yes }
    }

    pub(crate) fn answer_request(&self, from: &RaftMember, request: LeaderRequest) -> LeaderResponse {
        match request {
            LeaderRequest::Health(health) => self.record_health(from, health),
            LeaderRequest::Transfer { to } => self.request_transfer(from, to.as_deref()),
            LeaderRequest::Report(report) => self.deploy_reports.add(from.peer, report),
            LeaderRequest::Look {} => self.member_views_response(),
        }
    }

    fn member_views_response(&self) -> LeaderResponse {
        let Some(view) = self.cluster_view() else {
            return LeaderResponse::No("member health has not been checked yet".into());
        };
        let revision = self.store.revision().0;
        let state = self.state.lock();
        let reports = |peer| state.report_times.get(peer).is_some_and(|time| time.elapsed() < REPORT_AGE_MAX);
        let report_of = |peer| state.health.get(&(peer, false)).map(|(_, report)| report);
        let views = view.members.iter().map(|(id, health)| LeaderMemberView {
            host: health.member.host.clone(),
            silent_ms: health.silent_ms,
            revision: health.behind.map(|behind| revision.saturating_sub(behind)),
            catching_up: health.known_ms > UP_MS
                && (health.alive_ms.is_some() || (!view.is_voter(*id) && reports(&health.member.peer)))
                && health.behind.is_none_or(|behind| behind > BEHIND_ENTRIES_MAX),
            disk_full: report_of(health.member.peer).is_some_and(|report| report.disk_full),
            disk_low: report_of(health.member.peer).is_some_and(|report| report.disk_low && !report.transient)
                && state.roles.get(&health.member.peer).is_some_and(|role| *role >= PeerRole::Master),
        });
        LeaderResponse::Seen(views.chain(state.attached_views.clone()).collect())
    }

    fn request_transfer(&self, from: &RaftMember, target: Option<&str>) -> LeaderResponse {
        if from.is_relayed() || self.role(from.peer) < PeerRole::Admin {
            return LeaderResponse::No("only an admin may transfer leadership".into());
        }
        let Some(view) = self.cluster_view() else {
            return LeaderResponse::No("member health has not been checked yet".into());
        };
        let can_lead = |id: &&RaftId| {
            let health = &view.members[*id];
            **id != view.leader && health.alive_ms.is_some() && target.is_none_or(|target| health.member.host == target)
        };
        let voters = view.voters();
        let best = voters.iter().filter(can_lead).min_by_key(|id| view.members[*id].behind);
        match (best, target) {
            (Some(best), _) => match self.transfers.try_send(LeaderTransferRequest(*best)) {
                Ok(()) => LeaderResponse::Yes,
                Err(_) => LeaderResponse::No("another transfer is in progress".into()),
            },
            (None, Some(target))
                if view.members.get(&view.leader).is_some_and(|health| health.member.host == target) =>
            {
                LeaderResponse::Yes
            }
            (None, Some(target)) => LeaderResponse::No(format!("{target} is not a running master")),
            (None, None) => LeaderResponse::No("there is no other running master".into()),
        }
    }

    /// What matters for choosing masters, for each of these members. Unknown members are left out.
    pub fn profiles(&self, members: &BTreeMap<RaftId, RaftMember>) -> BTreeMap<RaftId, MasterProfile> {
        let revision = self.store.revision().0;
        let registry: BTreeSet<_> = self.store.read(|keyspace| keyspace.hosts().map(|(_, peer, _)| peer).collect());
        let is_known = |peer: &PeerId| registry.contains(peer) || members.values().any(|member| member.peer == *peer);
        self.state.lock().health.retain(|(peer, _), _| is_known(peer));
        self.state.lock().clock_offsets.retain(|peer, _| is_known(peer));
        self.state.lock().report_times.retain(|peer, _| is_known(peer));
        let profile = |(id, member): (&RaftId, &RaftMember)| {
            let last = self.state.lock().health.get(&(member.peer, false)).cloned();
            let report =
                last.as_ref().filter(|(incarnation, _)| *incarnation == member.incarnation).map(|(_, report)| report);
            let Some(registered) = self.registered(member) else {
                // An admitted host is in the registry before it gets a member id. So a host that is missing at this
                // revision was removed.
                let is_removed = !registry.is_empty() && revision >= *id;
                // A removed master gives up its vote at once. One that was replaced waits for its successor.
                let draining = HostName::parse(&member.host)
                    .is_ok_and(|host| self.store.read(|keyspace| keyspace.peer(&host)).is_none());
                return is_removed.then(|| {
                    (
                        *id,
                        MasterProfile { lost_data: true, draining, eligible: Some(false), ..MasterProfile::default() },
                    )
                });
            };
            let may_be_master = registered.role >= PeerRole::Master;
            let HealthReport {
                disk_low,
                sync_p99_ms,
                uptime_ms,
                transient,
                batch_bootstrap_host,
                draining,
                gone,
                prefer,
                ..
            } = report.cloned().unwrap_or_default();
            let eligible = if may_be_master {
                report.map(|_| !transient || (batch_bootstrap_host && self.is_batch_bootstrap_host))
            } else {
                Some(false)
            };
            let zone = registered.zone.iter().map(|part| part.to_string()).collect();
            let profile =
                MasterProfile { eligible, prefer, zone, draining, disk_low, lost_data: gone, sync_p99_ms, uptime_ms };
            Some((*id, profile))
        };
        members.iter().filter_map(profile).collect()
    }

    /// The configured number of masters.
    #[must_use]
    pub fn target_masters(&self) -> usize {
        usize::from(self.store.read(Keyspace::ideal_size))
    }

    /// Records the latest view of the cluster, and the change that follows from it.
    pub fn record_observation(&self, view: &ClusterView, change: Option<&MembershipChange>) {
        let mut state = self.state.lock();
        if let Some(change) = change {
            let record = MembershipChangeRecord { at_ms: unix_ms(), sentence: change.describe(view), result: None };
            state.changes.push_back(record);
            if state.changes.len() > CHANGES_REMEMBERED_MAX {
                state.changes.pop_front();
            }
        }
        state.cluster_view = Some(view.clone());
    }

    /// Records the result of the latest change.
    pub fn record_change_result(&self, result: &Result<(), MembershipError>) {
        if let Some(last) = self.state.lock().changes.back_mut() {
            last.result = Some(result.clone().map_err(|error| error.to_string()));
        }
    }
}
