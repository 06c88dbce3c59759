//! The status of this host: for `mgmt status`, other members of the mesh, and monitoring.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use mgmt_base::control::health::HealthTopic;
use mgmt_base::control::host_report::PlacedProblem;
use mgmt_base::control::members::ResourceProblem;
use mgmt_base::control::status::{AgentStatus, DeployStatus, GraphStatus, ResourceStatus, WatchStatus};
use mgmt_base::event_log::EventHistory;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::rfc3339;
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, ResourceFacts, grade_of, verdict};
use mgmt_engine::Clock;
use mgmt_engine::report::VertexDetails;
use mgmt_engine::runner::EngineSnapshot;
use mgmt_mesh::messages::peer_query::{CollectedExports, HostStatus};
use mgmt_mesh::messages::printable;
use mgmt_mesh::queries::server::{HostConvergence, StatusProvider};
use mgmt_site::facts::HostFacts;
use serde_json::Value;

use super::grader::HealthGrader;
use super::host_report::HostReporter;
use crate::change::machine::ChangeStage;
use crate::deploy::agent_state::HostDeploys;
use crate::deploy::messages::{BriefPause, BriefStatus};
use crate::handover::applies::LocalApplies;
use crate::run::running_graph::RunningGraph;
use crate::service::http::{HttpAnswer, HttpRequest, StatusCode};
use crate::service::metrics::AgentFigures;
use crate::service::pauses::HostPause;

pub(in crate::run) struct StatusReporter {
    pub(super) running: Arc<RunningGraph>,
    pub(super) deploys: Arc<HostDeploys>,
    pub(super) applies: Arc<LocalApplies>,
    pub(super) grader: Arc<HealthGrader>,
    pub(super) reporter: Arc<HostReporter>,
    pub(super) started: SystemTime,
}

impl StatusReporter {
    fn deploy_status(&self) -> Option<DeployStatus> {
        let own_graph = self.running.load.own_graph.lock().clone();
        self.deploys.status(&own_graph)
    }

    /// The status of this host, without that of other members.
    pub(super) fn host_status(&self, all: bool) -> AgentStatus {
        let snapshot = self.running.snapshot_where(|vertex| all || vertex.is_notable());
        let (graph, vertices, edges) = self.running.engine.graph_size();
        let index = self.running.records.index();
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
            origin: self.reporter.rival_of(vertex),
        };
        let (listed, mut postponed): (Vec<_>, Vec<_>) =
            snapshot.vertices.iter().partition(|vertex| all || !vertex.state.is_right());
        postponed.retain(|vertex| vertex.reason.is_some_and(|reason| grade_of(reason, Consumer::Check) != Grade::Ok));
        let watches = self.running.host.watches.counts();
        let mut notes = self.grader.notes();
        notes.extend(self.grader.unread_file_notes());
        let file = self.running.options().file;
        let site = self.applies.status(file.as_ref(), |site| self.running.managed_paths_in(site));
        let error = self.running.load.error.lock().clone();
        let mut facts = HealthFacts::new(self.grader.conditions(), &snapshot.vertices);
        let exports = self.running.exchange_report.export_problems(&facts.resources);
        facts.resources.extend(exports.iter().cloned());
        let health = self.grader.grade(facts);
        let warnings = health.reasons.iter().filter(|reason| reason.topic == HealthTopic::Agent);
        let warnings = warnings.map(|reason| reason.text.clone()).collect();
        let stage = self.applies.open_apply().map(|open| open.stage).or_else(|| self.deploys.state().stage());
        // The graph is empty meanwhile.
        let is_rolling_back = stage == Some(ChangeStage::RollingBack);
        // Grading takes this lock too.
        let pauses = self.running.pauses.state();
        AgentStatus {
            format_version: 1,
            hostname: self.running.hostname.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            build: crate::service::program::build_id(),
            pid: std::process::id(),
            started: rfc3339(self.started),
            health,
            graph: GraphStatus { name: graph, file, vertices: vertices as u64, edges: edges as u64, error },
            mesh: self.running.mesh.status(),
            mesh_problem: self.running.mesh.problem(),
            store_problem: self.running.mesh.full_store(),
            exchange: self.running.exchange_report.status(),
            deploy: self.deploy_status(),
            site,
            last_rollback: self.applies.rollback_note(),
            converged: snapshot.converged && !self.running.load.awaits_graph(),
            waiting_for_values: self.running.exchange_report.graph_exchange().waiting.len() as u64,
            in_desired_state: exports.is_empty()
                && !is_rolling_back
                && snapshot.vertices.iter().all(|vertex| vertex.state.is_right()),
            quiet_since: snapshot.quiet_since.map(|moment| timestamp(&snapshot, moment)),
            changes: self.running.counters.changes(),
            failures: self.running.counters.failures(),
            counts: count_states(&snapshot),
            resources: listed.into_iter().map(describe).chain(exports.into_iter().map(describe_export)).collect(),
            postponed: postponed.into_iter().map(describe).collect(),
            pauses: pauses.in_force.iter().map(HostPause::status).collect(),
            checks_only: pauses.problem(),
            warnings,
            notes,
            polled: index.resources.iter().filter(|it| it.only_polled).map(|it| it.id.0.to_string()).collect(),
            etcd_api: self.grader.etcd_url(),
            watches: WatchStatus {
                watches: watches.watches,
                subscriptions: watches.subscriptions,
                polled: watches.polled,
                overflows: watches.overflows,
                shortage: watches.shortage.map(str::to_owned),
                origins_limitation: self.running.host.watches.origins_limitation(),
            },
            peers: None,
        }
    }

    pub(in crate::run) fn brief_status(&self, is_for_admin: bool) -> BriefStatus {
        let status = self.status();
        let mut health = status.summary.map(|summary| summary.health).unwrap_or_default();
        if !is_for_admin {
            health.restrict();
        }
        let brief = |pause: &HostPause| BriefPause { target: pause.target.to_string(), by: pause.by.clone() };
        let pauses = self.running.pauses.in_force().iter().map(brief).collect();
        BriefStatus {
            health,
            version: status.version,
            deployed: self.deploy_status().and_then(|deploy| deploy.runs),
            converged: status.converged,
            resources: status.vertices,
            error: self.grader.conditions().first().map(|condition| printable(&condition.to_string())),
            problems: status.troubles,
            more_problems: status.more_troubles,
            pauses,
        }
    }

    pub(super) async fn metrics(&self) -> Result<String, Failure> {
        let mesh = self.running.mesh.figures().await;
        let kinds = self.running.engine.counts();
        // A second pass over a large graph would double the time of a scrape.
        let is_all_ok = kinds.values().flat_map(|counts| counts.states.keys()).all(|state| state.is_right());
        let mut health = if is_all_ok { self.running.health_of(&[]) } else { self.running.health() };
        health.conditions.extend(self.deploys.condition());
        let figures = AgentFigures {
            mesh,
            kinds,
            repairs: &self.running.records.repairs,
            host: &self.running.host,
            is_converged: self.running.engine.convergence().1 && !verdict(&health, Consumer::Run).is_stuck(),
            grade: self.grader.grade(health).grade,
            deploy: self.deploy_status().unwrap_or_default(),
            is_loaded: self.running.refusal().is_none(),
            started: self.started,
            graph_started: *self.running.load.started.lock(),
            history_missed: self.running.records.history.missed(),
        };
        figures.render().map_err(|error| Failure::new(Exit::Failed, format!("cannot gather the metrics: {error}")))
    }

    pub(in crate::run) async fn answer_http(&self, request: HttpRequest) -> HttpAnswer {
        match &*request.path {
            "/metrics" => match self.metrics().await {
                Ok(text) => HttpAnswer::success("text/plain; version=0.0.4; charset=utf-8", text),
                Err(failure) => HttpAnswer::plain(StatusCode::INTERNAL_SERVER_ERROR, &failure.to_string()),
            },
            // The agent's loop has accepted the connection, and this takes the engine's lock.
            "/healthz" => HttpAnswer::plain(
                StatusCode::OK,
                if self.running.engine.convergence().1 { "ok: idle" } else { "ok: working" },
            ),
            _ => HttpAnswer::plain(StatusCode::NOT_FOUND, "not found: use /metrics or /healthz"),
        }
    }
}

impl StatusProvider for StatusReporter {
    fn collected_exports(&self) -> CollectedExports {
        self.running.exchange_report.collection_report()
    }

    fn facts(&self) -> Value {
        HostFacts::collect(&self.running.options().site.facts).to_json()
    }

    fn forget_exports(&self, host: &str) -> bool {
        self.running.exchange_report.forget_host(host)
    }

    fn status(&self) -> HostStatus {
        let snapshot = self.running.engine.snapshot_where(VertexDetails::is_notable);
        let (graph, vertices, edges) = self.running.engine.graph_size();
        let converged_since = snapshot.quiet_since.filter(|_| snapshot.converged);
        let to_problem =
            |PlacedProblem { resource, standing, fault, .. }| ResourceProblem { resource, standing, fault };
        let (role, leads, revision) = self.running.mesh.membership();
        // It takes the lock of `graph_error`, which the expression below holds until its end.
        let summary = self.reporter.summary(&snapshot);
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
            graph_error: self.running.load.error.lock().as_deref().map(printable),
            converged: snapshot.converged && !self.running.load.awaits_graph(),
            converged_since: converged_since.map(|moment| timestamp(&snapshot, moment)),
            changes: self.running.counters.changes(),
            failures: self.running.counters.failures(),
            counts: count_states(&snapshot),
            troubles: summary.problems.iter().cloned().map(to_problem).collect(),
            more_troubles: summary.more_problems,
            summary: Some(summary),
        }
    }

    fn convergence(&self) -> HostConvergence {
        let (quiet_time, converged) = self.running.engine.convergence();
        HostConvergence { converged, quiet_ms: quiet_time.and_then(|time| u64::try_from(time.as_millis()).ok()) }
    }

    fn is_following_mesh(&self) -> bool {
        self.running.drainer.is_following_mesh()
    }

    fn events(&self) -> &Arc<EventHistory> {
        &self.running.events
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
