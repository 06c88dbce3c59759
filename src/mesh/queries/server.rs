//! The server for queries from other members about this host, and the client for queries to them.
//!
//! Any member may ask any other one, with or without a quorum. Queries have their own limits, so
//! that they cannot delay the distribution of the CA key or fill the memory. This module must not depend on how answers
//! are used.

mod limit;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mgmt_consensus::Incarnation;
use parking_lot::Mutex;
use tokio::time::Instant;

use mgmt_base::event_log::EventHistory;
use mgmt_consensus::PeerId;
use mgmt_consensus::types::RaftMember;
use mgmt_store::client::watch::{Filter, WatchPosition};
use mgmt_store::{PeerRole, Revision, StoreHandle, StoreWatches};

use crate::messages::changes::{ChangePage, PAGE_BYTES};
use crate::messages::join::RejectionKind;
use crate::messages::peer_query::{
    CollectedExports, ConvergenceReport, EventSelection, HostStatus, PeerQuery, PeerQueryAnswer,
};
use crate::queries::convergence_report::{ExchangeProbe, last_exports_revision};

use limit::ConcurrencyLimit;

pub use crate::queries::client::{
    MemberQueryResult, QueryError, query_all_members, query_attached, query_member, query_members,
};

/// Limit for queries that are answered at the same time.
const QUERIES_MAX: usize = 64;
/// The same for each member.
const QUERIES_PER_MEMBER_MAX: usize = 16;
/// Limit for queries that wait for an event: a quarter of the requests that the replica serves at once.
const WAITING_QUERIES_MAX: usize = 128;
/// The same for each member.
const WAITING_QUERIES_PER_MEMBER_MAX: usize = 16;
/// How long a query may wait. It uses a slot for this long, even if the client has given up meanwhile.
const EVENT_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a status is cached. Collecting it takes milliseconds for a large graph, and blocks the engine.
const STATUS_AGE_MAX: Duration = Duration::from_millis(100);
/// Limit for members that are remembered as ended.
const ENDED_MEMBERS_MAX: usize = mgmt_store::model::limits::PEERS_MAX;

/// Whether a host is converged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostConvergence {
    /// The host was quiet for the convergence timeout.
    pub converged: bool,
    /// How long it has been quiet; `None` if it is not.
    pub quiet_ms: Option<u64>,
}

/// The source of this host's status: the agent.
pub trait StatusProvider: Send + Sync + 'static {
    /// The status. May block for milliseconds, so it is called on a blocking thread.
    fn status(&self) -> HostStatus;
    /// The facts. Reads files, so it is called on a blocking thread.
    fn facts(&self) -> serde_json::Value;
    /// Whether the host is converged.
    fn convergence(&self) -> HostConvergence;
    /// Whether resources are still applying values that they collected from other hosts.
    fn is_following_mesh(&self) -> bool;
    /// The event log.
    fn events(&self) -> &Arc<EventHistory>;
    /// Which exports of other hosts the graph uses and skips.
    fn collected_exports(&self) -> CollectedExports;
    /// Drops cached exports of a host that is not in the current mesh. Returns whether there were any.
    fn forget_exports(&self, host: &str) -> bool;
}

/// Answers a [`PeerQuery::Fleet`] of a member.
pub type FleetResponder = Box<dyn Fn(RaftMember, String) -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// Answers queries from other members. It outlives each node of this process.
pub struct PeerQueryServer {
    store: Arc<StoreHandle>,
    /// Empty until an agent runs. Weak, because the agent owns it.
    status_provider: OnceLock<Weak<dyn StatusProvider>>,
    fleet_responder: OnceLock<FleetResponder>,
    exchange_probe: ExchangeProbe,
    /// The store revision, and the revision of the last change of exports at that time. A cache.
    exports_revision: Mutex<(u64, u64)>,
    running_queries: Arc<ConcurrencyLimit>,
    waiting_queries: Arc<ConcurrencyLimit>,
    /// The cached status. The lock is held while a new one is collected.
    status: tokio::sync::Mutex<Option<(Instant, HostStatus)>>,
    ended_members: Mutex<BTreeMap<PeerId, Incarnation>>,
    /// This run is ending.
    is_ending: AtomicBool,
}

impl PeerQueryServer {
    /// Creates a server without an agent.
    #[must_use]
    pub fn new(store: Arc<StoreHandle>) -> Self {
        Self {
            store,
            status_provider: OnceLock::new(),
            fleet_responder: OnceLock::new(),
            exchange_probe: ExchangeProbe::default(),
            exports_revision: Mutex::default(),
            running_queries: ConcurrencyLimit::new(QUERIES_MAX, QUERIES_PER_MEMBER_MAX),
            waiting_queries: ConcurrencyLimit::new(WAITING_QUERIES_MAX, WAITING_QUERIES_PER_MEMBER_MAX),
            status: tokio::sync::Mutex::default(),
            ended_members: Mutex::default(),
            is_ending: AtomicBool::new(false),
        }
    }

    /// Sets the agent. Only the first call counts.
    pub fn set_status_provider(&self, status_provider: Weak<dyn StatusProvider>) {
        if self.status_provider.set(status_provider).is_err() {
            tracing::error!("mesh: the source of the host status is set already");
        }
    }

    /// Sets what answers fleet requests. Only the first call counts.
    pub fn set_fleet_responder(&self, responder: FleetResponder) {
        self.fleet_responder.get_or_init(|| responder);
    }

    /// Drops cached exports of a host that is not in the current mesh. Returns whether there were any.
    #[must_use]
    pub fn forget_exports(&self, host: &str) -> bool {
        self.agent().is_ok_and(|agent| agent.forget_exports(host))
    }

    /// Adds an event to the history of the agent, if one runs.
    pub fn record_event(&self, event: mgmt_base::event_log::EventRecord) {
        if let Ok(agent) = self.agent() {
            agent.events().push(event);
        }
    }

    /// The state of the exchange of exports.
    #[must_use]
    pub fn exchanged(&self) -> &ExchangeProbe {
        &self.exchange_probe
    }

    fn agent(&self) -> Result<Arc<dyn StatusProvider>, PeerQueryAnswer> {
        let no_agent = || PeerQueryAnswer::refused(RejectionKind::TryAgain, "no agent is running on that host");
        self.status_provider.get().and_then(Weak::upgrade).ok_or_else(no_agent)
    }

    /// Whether this member has announced the end of its run and was not seen again.
    #[must_use]
    pub fn has_ended(&self, member: &RaftMember) -> bool {
        // The incarnation of an attached host is not known here.
        self.ended_members
            .lock()
            .get(&member.peer)
            .is_some_and(|ended| member.is_relayed() || *ended == member.incarnation)
    }

    /// Records that the member runs again: a later run may continue with the same identity.
    pub fn clear_ended(&self, member: &RaftMember) {
        self.ended_members.lock().remove(&member.peer);
    }

    /// Records that this run is ending. Other hosts then stop waiting for its convergence.
    pub fn set_ending(&self) {
        self.is_ending.store(true, Ordering::Relaxed);
    }

    /// The convergence report of this host; `None` if no agent runs.
    #[must_use]
    pub fn convergence_report(&self) -> Option<ConvergenceReport> {
        let HostConvergence { converged, quiet_ms } = self.agent().ok()?.convergence();
        let (revision, exports) = self.exports();
        let progress = self.exchange_probe.progress(revision);
        let (settled, publishing, ended) =
            (progress.settled, progress.publishing, self.is_ending.load(Ordering::Relaxed));
        // Read after `settled`, so that it covers the graph of that revision.
        let following = self.agent().ok()?.is_following_mesh();
        Some(ConvergenceReport { converged, quiet_ms, settled, publishing, exports, ended, following })
    }

    /// The store revision, and the revision of the last change of exports.
    fn exports(&self) -> (u64, u64) {
        let mut cached = self.exports_revision.lock();
        if cached.0 != self.store.revision().0 {
            *cached = self.store.read(|keyspace| (keyspace.revision().0, last_exports_revision(keyspace)));
        }
        *cached
    }

    /// Answers a query of a member.
    pub async fn answer(&self, from: &RaftMember, query: PeerQuery) -> PeerQueryAnswer {
        let Some(permit) = self.running_queries.acquire(from.peer) else {
            return PeerQueryAnswer::refused(RejectionKind::TryAgain, "too many concurrent queries");
        };
        match query {
            PeerQuery::Status {} => self.status_for(from).await,
            PeerQuery::Standing {} => match self.convergence_report() {
                Some(report) => PeerQueryAnswer::Standing(report),
                None => PeerQueryAnswer::refused(RejectionKind::TryAgain, "no agent is running on that host"),
            },
            PeerQuery::Events(selection) => {
                drop(permit);
                match self.agent() {
                    Ok(agent) => {
                        PeerQueryAnswer::Events(self.events(from.peer, &agent.events().clone(), selection).await)
                    }
                    Err(refusal) => refusal,
                }
            }
            PeerQuery::Collected {} => match self.agent() {
                Ok(agent) => PeerQueryAnswer::Collected(agent.collected_exports()),
                Err(refusal) => refusal,
            },
            PeerQuery::Digests {} => PeerQueryAnswer::Digests(self.store.digests()),
            PeerQuery::Changes { prefix, revision, part, offset } => {
                let position = WatchPosition { revision: Revision(revision), part };
                let batch =
                    StoreWatches::read_for_other(self.store.clone(), Filter::Prefix(prefix), position, PAGE_BYTES);
                PeerQueryAnswer::Changes(batch.ok().map(|batch| ChangePage::new(batch, offset)))
            }
            PeerQuery::Fleet { text } => {
                let answer = match self.fleet_responder.get() {
                    Some(respond) => respond(from.clone(), text).await,
                    None => None,
                };
                let no_agent = || PeerQueryAnswer::refused(RejectionKind::TryAgain, "no agent is running on that host");
                answer.map_or_else(no_agent, |text| PeerQueryAnswer::Fleet { text })
            }
            PeerQuery::Facts {} => match self.agent() {
                Ok(agent) => tokio::task::spawn_blocking(move || PeerQueryAnswer::Facts(agent.facts()))
                    .await
                    .unwrap_or_else(|error| PeerQueryAnswer::refused(RejectionKind::Other, error.to_string())),
                Err(refusal) => refusal,
            },
            PeerQuery::Farewell {} => {
                let mut ended_members = self.ended_members.lock();
                if ended_members.len() < ENDED_MEMBERS_MAX {
                    ended_members.insert(from.peer, from.incarnation);
                }
                PeerQueryAnswer::Noted {}
            }
        }
    }

    /// Whether the registry has this member as an admin.
    #[must_use]
    pub fn is_admin(&self, member: &RaftMember) -> bool {
        self.store.read(|keyspace| keyspace.host_of(member.peer).is_some_and(|(_, role)| role == PeerRole::Admin))
    }

    async fn status_for(&self, reader: &RaftMember) -> PeerQueryAnswer {
        let mut status = match self.status().await {
            Ok(status) => status,
            Err(refusal) => return refusal,
        };
        if let Some(summary) = status.summary.as_mut().filter(|_| !self.is_admin(reader)) {
            summary.health.restrict();
        }
        PeerQueryAnswer::Status(Box::new(status))
    }

    async fn status(&self) -> Result<HostStatus, PeerQueryAnswer> {
        let mut cached = self.status.lock().await;
        if let Some((time, status)) = &*cached
            && time.elapsed() <= STATUS_AGE_MAX
        {
            return Ok(status.clone());
        }
        let agent = self.agent()?;
        let result = tokio::task::spawn_blocking(move || agent.status()).await;
        let mut status = result.map_err(|error| PeerQueryAnswer::refused(RejectionKind::Other, error.to_string()))?;
        status.settled = self.exchange_probe.progress(status.revision).settled;
        *cached = Some((Instant::now(), status.clone()));
        Ok(status)
    }

    /// A page of events. Waits for an event if there is none, and a slot to wait is free.
    async fn events(
        &self,
        from: PeerId,
        events: &EventHistory,
        selection: EventSelection,
    ) -> mgmt_base::event_log::EventPage {
        let last = usize::try_from(selection.last).unwrap_or(usize::MAX);
        let page = events.page(selection.after, last);
        let wait = Duration::from_millis(selection.wait_ms.into()).min(EVENT_WAIT_MAX);
        if !page.events.is_empty() || page.missed > 0 || wait.is_zero() {
            return page;
        }
        let Some(_permit) = self.waiting_queries.acquire(from) else { return page };
        if tokio::time::timeout(wait, events.wait_for_event_after(page.next)).await.is_err() {
            return page;
        }
        events.page(Some(page.next), 0)
    }
}
