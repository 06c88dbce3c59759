//! Answers requests on the control socket of a running agent.

mod actions;
mod apply_report;
pub(super) mod etcd_listener;
mod grade;
pub(super) mod guards;
mod handover;
pub(super) mod host_report;
mod host_requests;
pub(super) mod pruning;
mod remarks;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use parking_lot::Mutex;
use serde_json::Value;

use mgmt_base::control::health::HealthTopic;
use mgmt_base::control::host_report::PlacedProblem;
use mgmt_base::control::members::ResourceProblem;
use mgmt_base::control::status::{AgentStatus, GraphStatus, ResourceStatus, WatchStatus};
use mgmt_base::control::{ControlConnection, ControlRequest};
use mgmt_base::event_log::EventHistory;
use mgmt_base::time::rfc3339;
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, HostCondition, ResourceFacts, grade_of};
use mgmt_engine::Clock;
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexDetails;
use mgmt_engine::runner::{Engine, EngineSnapshot};
use mgmt_host::HostServices;
use mgmt_mesh::messages::peer_query::{CollectedExports, HostStatus};
use mgmt_mesh::messages::printable;
use mgmt_mesh::queries::server::{HostConvergence, StatusProvider};
use mgmt_site::assemble::AssembleOptions;
use mgmt_site::assemble::expand::UnreadFiles;
use mgmt_site::facts::HostFacts;

use self::guards::GuardAnswers;
use super::pauses::AgentPauses;
use super::records::HostRecords;
use crate::deploy::agent_state::HostDeploys;
use crate::exchange::ExchangeReport;
use crate::run::event_reporter::RunCounters;
use crate::service::pauses::HostPause;

/// Number of resources with problems that are reported to other hosts.
const REPORTED_RESOURCES_MAX: usize = 10;

/// The data for the answers.
pub(crate) struct AgentControlHandler {
    pub(crate) mesh: mgmt_mesh::control::api::MeshControl,
    pub(crate) engine: Arc<Engine>,
    pub(crate) events: Arc<EventHistory>,
    pub(crate) counters: Arc<RunCounters>,
    pub(crate) host: Arc<HostServices>,
    pub(crate) hostname: String,
    pub(crate) state_dir: PathBuf,
    /// How the present graph is read.
    pub(crate) options: Mutex<AssembleOptions>,
    pub(crate) deploys: HostDeploys,
    pub(crate) drainer: Arc<crate::drain::Drainer>,
    pub(crate) pruner: crate::prune::Pruner,
    /// Whether an edit with removals waits for the site's files to stop changing.
    pub(crate) awaits_quiet_site: Mutex<bool>,
    /// When scripts were last asked about their remnants. It is locked while they run.
    pub(crate) probed_at: Arc<tokio::sync::Mutex<Option<tokio::time::Instant>>>,
    pub(crate) remnants_changed: tokio::sync::Notify,
    pub(crate) started: SystemTime,
    pub(crate) graph_error: Mutex<Option<String>>,
    /// Whether the first compilation of the graph runs. The empty graph in its place does not count as converged.
    pub(crate) is_compiling: AtomicBool,
    pub(crate) exchange_report: Arc<ExchangeReport>,
    pub(crate) records: Arc<HostRecords>,
    pub(crate) pauses: AgentPauses,
    pub(crate) graph_started: Mutex<SystemTime>,
    /// Problems that stop no repair, by topic.
    pub(crate) warnings: Mutex<BTreeMap<&'static str, String>>,
    /// The first warnings of the graph that runs, each with its place.
    pub(crate) graph_warnings: Mutex<Vec<String>>,
    pub(crate) unread_files: Mutex<UnreadFiles>,
    pub(crate) etcd_listener: Mutex<Option<etcd_listener::EtcdListener>>,
    pub(crate) guards: GuardAnswers,
    pub(crate) handovers: crate::handover::steps::Handovers,
    pub(crate) applies: Arc<crate::handover::applies::LocalApplies>,
}

impl AgentControlHandler {
    /// Answers a request on the control socket.
    ///
    /// # Errors
    /// The connection broke. All other errors are part of the answer.
    pub(crate) async fn answer(
        self: &Arc<Self>,
        request: ControlRequest,
        mut connection: ControlConnection,
    ) -> std::io::Result<()> {
        match request {
            ControlRequest::Status { all, local } => {
                self.probe_remnants_for_status().await;
                let mut status = self.host_status(all);
                if !local {
                    status.peers = Some(self.mesh.peers().await);
                }
                connection.send_line(&status).await
            }
            ControlRequest::Events { last, follow, local } => {
                let mesh_events = if local { None } else { self.mesh.stream_events(&self.events, last, follow) };
                match mesh_events {
                    Some(events) => connection.send_mesh_events(events).await,
                    None => connection.send_host_events(&self.events, &self.hostname, last, follow).await,
                }
            }
            ControlRequest::Host { question } => connection.reply(self.answer_host(question).await).await,
            ControlRequest::Fleet { question } => {
                connection.reply(Box::pin(self.answer_operator(question)).await).await
            }
            ControlRequest::Site { question } => Box::pin(self.answer_handover(question, connection)).await,
            ControlRequest::Mesh { question } => self.mesh.answer(question, connection).await,
        }
    }

    /// Whether a graph is on its way, so that the one that runs does not count as converged.
    fn awaits_graph(&self) -> bool {
        self.is_compiling.load(Ordering::Relaxed) || *self.awaits_quiet_site.lock()
    }

    pub(crate) fn options(&self) -> AssembleOptions {
        self.options.lock().clone()
    }

    /// Why the settings, the pauses or the graph are refused.
    pub(crate) fn refusal(&self) -> Option<String> {
        let problem = self.pauses.state().problem();
        problem.or_else(|| self.graph_error.lock().clone())
    }

    /// To the engine, unreadable settings are a pause. This has the true reason.
    pub(crate) fn snapshot(&self) -> EngineSnapshot {
        self.snapshot_where(|_| true)
    }

    pub(super) fn snapshot_where(&self, is_chosen: impl Fn(&VertexDetails) -> bool) -> EngineSnapshot {
        let mut snapshot = self.engine.snapshot_where(is_chosen);
        if self.pauses.state().problem().is_some() {
            let paused = snapshot.vertices.iter_mut().filter(|vertex| vertex.reason == Some(Reason::Pause));
            paused.for_each(|vertex| vertex.reason = Some(Reason::Unreadable));
        }
        snapshot
    }

    /// Those that may concern a run, a verification or a reboot. [`Self::grade`] adds the rest.
    pub(crate) fn conditions(&self) -> Vec<HostCondition> {
        let unreadable = self.pauses.state().problem().map(HostCondition::Unreadable);
        let refused = self.graph_error.lock().clone().map(HostCondition::GraphRefused);
        let outside = self.mesh.problem().map(HostCondition::OutsideItsMesh);
        let full = self.mesh.full_store().map(HostCondition::StoreFull);
        [unreadable, refused, outside, full, self.deploys.condition()].into_iter().flatten().collect()
    }

    pub(crate) fn health(&self) -> HealthFacts {
        let notable = || self.snapshot_where(VertexDetails::is_notable).vertices;
        let vertices = if self.engine.is_all_ok() { Vec::new() } else { notable() };
        self.health_of(&vertices)
    }

    /// The health of a host whose graph has these vertices. Exports count as resources.
    pub(crate) fn health_of(&self, vertices: &[VertexDetails]) -> HealthFacts {
        let mut facts = HealthFacts::new(self.conditions(), vertices);
        facts.resources.extend(self.exchange_report.export_problems(&facts.resources));
        facts
    }

    /// The status of this host, without that of other members.
    fn host_status(&self, all: bool) -> AgentStatus {
        let snapshot = self.snapshot_where(|vertex| all || vertex.is_notable());
        let (graph, vertices, edges) = self.engine.graph_size();
        let index = self.records.index();
        let describe = |vertex: &VertexDetails| ResourceStatus {
            resource: vertex.id.to_string(),
            standing: vertex.state.word().to_owned(),
            reason: vertex.reason.map(|reason| reason.word().to_owned()),
            changes: vertex.changes,
            fault: vertex.fault.clone(),
            drift: vertex.deferred_drift.clone(),
            at: index.get(&vertex.id).map(|resource| resource.at.to_string()),
            awaits: vertex.waiting_for.clone(),
            waits_for: vertex.waits_for.iter().map(ToString::to_string).collect(),
            running_ms: vertex.running_since.and_then(|moment| snapshot.now.since(moment).as_millis().try_into().ok()),
            origin: self.rival_of(vertex),
        };
        let (listed, mut postponed): (Vec<_>, Vec<_>) =
            snapshot.vertices.iter().partition(|vertex| all || !vertex.state.is_right());
        postponed.retain(|vertex| vertex.reason.is_some_and(|reason| grade_of(reason, Consumer::Check) != Grade::Ok));
        let watches = self.host.watches.counts();
        let mut notes = self.notes();
        notes.extend(self.unread_file_notes());
        let file = self.options().file;
        let site = self.applies.status(file.as_ref(), |site| self.managed_paths_in(site));
        let error = self.graph_error.lock().clone();
        let mut facts = HealthFacts::new(self.conditions(), &snapshot.vertices);
        let exports = self.exchange_report.export_problems(&facts.resources);
        facts.resources.extend(exports.iter().cloned());
        let health = self.grade(facts);
        let warnings = health.reasons.iter().filter(|reason| reason.topic == HealthTopic::Agent);
        let warnings = warnings.map(|reason| reason.text.clone()).collect();
        // Grading takes this lock too.
        let pauses = self.pauses.state();
        AgentStatus {
            format_version: 1,
            hostname: self.hostname.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            build: crate::service::program::build_id(),
            pid: std::process::id(),
            started: rfc3339(self.started),
            health,
            graph: GraphStatus { name: graph, file, vertices: vertices as u64, edges: edges as u64, error },
            mesh: self.mesh.status(),
            mesh_problem: self.mesh.problem(),
            store_problem: self.mesh.full_store(),
            exchange: self.exchange_report.status(),
            deploy: self.deploys.status(),
            site,
            last_rollback: self.applies.rollback_note(),
            converged: snapshot.converged && !self.awaits_graph(),
            waiting_for_values: self.exchange_report.graph_exchange().waiting.len() as u64,
            in_desired_state: exports.is_empty() && snapshot.vertices.iter().all(|vertex| vertex.state.is_right()),
            quiet_since: snapshot.quiet_since.map(|moment| timestamp(&snapshot, moment)),
            changes: self.counters.changes(),
            failures: self.counters.failures(),
            counts: count_states(&snapshot),
            resources: listed.into_iter().map(describe).chain(exports.into_iter().map(describe_export)).collect(),
            postponed: postponed.into_iter().map(describe).collect(),
            pauses: pauses.in_force.iter().map(HostPause::status).collect(),
            checks_only: pauses.problem(),
            warnings,
            notes,
            polled: self.polled_resources(),
            etcd_api: self.etcd_url(),
            watches: WatchStatus {
                watches: watches.watches,
                subscriptions: watches.subscriptions,
                polled: watches.polled,
                overflows: watches.overflows,
                shortage: watches.shortage.map(str::to_owned),
                origins_limitation: self.host.watches.origins_limitation(),
            },
            peers: None,
        }
    }
}

impl StatusProvider for AgentControlHandler {
    fn collected_exports(&self) -> CollectedExports {
        self.exchange_report.collection_report()
    }

    fn facts(&self) -> Value {
        HostFacts::collect(&self.options().site.facts).to_json()
    }

    fn forget_exports(&self, host: &str) -> bool {
        self.exchange_report.forget_host(host)
    }

    fn status(&self) -> HostStatus {
        let snapshot = self.engine.snapshot_where(VertexDetails::is_notable);
        let (graph, vertices, edges) = self.engine.graph_size();
        let converged_since = snapshot.quiet_since.filter(|_| snapshot.converged);
        let to_problem =
            |PlacedProblem { resource, standing, fault, .. }| ResourceProblem { resource, standing, fault };
        let (role, leads, revision) = self.mesh.membership();
        // It takes the lock of `graph_error`, which the expression below holds until its end.
        let summary = self.summary(&snapshot);
        HostStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started: rfc3339(self.started),
            role: role.to_owned(),
            leads,
            revision,
            settled: revision,
            graph: printable(&graph),
            vertices: vertices as u64,
            edges: edges as u64,
            graph_error: self.graph_error.lock().as_deref().map(printable),
            converged: snapshot.converged && !self.awaits_graph(),
            converged_since: converged_since.map(|moment| timestamp(&snapshot, moment)),
            changes: self.counters.changes(),
            failures: self.counters.failures(),
            counts: count_states(&snapshot),
            troubles: summary.problems.iter().cloned().map(to_problem).collect(),
            more_troubles: summary.more_problems,
            summary: Some(summary),
        }
    }

    fn convergence(&self) -> HostConvergence {
        let (quiet_time, converged) = self.engine.convergence();
        HostConvergence { converged, quiet_ms: quiet_time.and_then(|time| u64::try_from(time.as_millis()).ok()) }
    }

    fn is_following_mesh(&self) -> bool {
        self.drainer.is_following_mesh()
    }

    fn events(&self) -> &Arc<EventHistory> {
        &self.events
    }
}

/// A moment as a timestamp.
fn timestamp(snapshot: &EngineSnapshot, moment: mgmt_engine::Moment) -> String {
    rfc3339(Clock::wall() - snapshot.now.since(moment))
}

/// The number of resources in each state. States without resources are omitted.
fn count_states(snapshot: &EngineSnapshot) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for (state, count) in &snapshot.states {
        *counts.entry(state.word().to_owned()).or_default() += count;
    }
    counts
}

fn describe_export(export: ResourceFacts) -> ResourceStatus {
    let is_failing = export.is_failing();
    let awaited = export.text.as_deref().and_then(|text| text.strip_prefix("waits for ")).map(str::to_owned);
    ResourceStatus {
        resource: export.name,
        standing: export.state.word().to_owned(),
        reason: export.reason.map(|reason| reason.word().to_owned()),
        fault: if is_failing { export.text } else { None },
        awaits: awaited,
        ..ResourceStatus::default()
    }
}
