//! Answers the requests of an operator who works on this host, and those of a monitoring system.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use mgmt_base::control::host::{HostControlRequest, PendingWork};
use mgmt_base::diff::{DIFF_LINES_MAX, format_diff};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::verdict::{Consumer, verdict};
use mgmt_engine::Id;
use mgmt_engine::report::{VertexDetails, VertexState};
use mgmt_engine::resource::CheckEffect;
use serde_json::Value;

use super::apply_report::enforced_graph;
use crate::action::ActionHost as _;
use crate::deploy::agent_state::graph_choice::SiteSwitch;
use crate::plan::{PlanAnswer, PlannedResult, plan_vertex};
use crate::service::http::{HttpAnswer, HttpRequest, StatusCode};
use crate::service::metrics::AgentFigures;
use crate::service::selector::ResourceSelector;

use super::AgentControlHandler;

fn parse_ids(resources: &[String]) -> BTreeSet<Id> {
    resources.iter().filter_map(|text| Id::parse(text)).collect()
}

impl AgentControlHandler {
    pub(super) async fn answer_host(&self, request: HostControlRequest) -> Result<Value, Failure> {
        Ok(match request {
            HostControlRequest::Index => {
                serde_json::to_value(&*self.records.index()).map_err(|error| Failure::new(Exit::Failed, error))?
            }
            HostControlRequest::Select { names, paths } => {
                let (index, names) = (self.records.index(), names.into_iter().map(ResourceSelector::Name));
                let targets = names.chain(paths.into_iter().map(ResourceSelector::Path));
                let part = tokio::task::block_in_place(|| index.part(targets.flat_map(|target| target.select(&index))));
                serde_json::to_value(&part).map_err(|error| Failure::new(Exit::Failed, error))?
            }
            HostControlRequest::ReadPauses => {
                tokio::task::block_in_place(|| self.reread_decisions().map(|_| to_json(self.pauses.begun_work())))?
            }
            HostControlRequest::Preview { resources, draft: Some(draft), .. } => {
                to_json(self.check_draft(&parse_ids(&resources), &draft).await)
            }
            HostControlRequest::Preview { resources, .. } => to_json(self.preview(&parse_ids(&resources)).await),
            HostControlRequest::Refresh(resources) => {
                let ids = parse_ids(&resources);
                self.engine.refresh(|id| ids.contains(id));
                Value::Null
            }
            HostControlRequest::Recheck => self.recheck_everything().await.map(|()| Value::Null)?,
            HostControlRequest::Prune => to_json(self.prune_now().await?),
            HostControlRequest::Enforced => {
                self.applies.check_unlocked()?;
                to_json(tokio::task::block_in_place(|| enforced_graph(self)))
            }
            HostControlRequest::Metrics => self.metrics().await?.into(),
            HostControlRequest::Summary => {
                let snapshot = self.engine.snapshot_where(VertexDetails::is_notable);
                to_json(tokio::task::block_in_place(|| self.summary(&snapshot)))
            }
        })
    }

    /// Does at once what events, polls and retries would do some time. It runs no command that they would not run.
    pub(super) async fn recheck_everything(&self) -> Result<(), Failure> {
        let lacks_version = self.deploys.condition().is_some();
        let is_unpaused = || self.pauses.state().in_force.is_empty();
        self.deploys.retry_failed_version(is_unpaused).await;
        self.deploys.switch(SiteSwitch::Reload).await.map_err(|why| Failure::new(Exit::Unavailable, why))?;
        let graph = self.engine.graph();
        self.engine.recheck(|id, state| {
            graph.number(id).map(|number| &graph.vertices()[number]).is_some_and(|vertex| {
                matches!(vertex.resource.traits().check_effect, CheckEffect::Compares | CheckEffect::Observes)
                    || vertex.meta.poll.is_some()
                    || state == VertexState::Failed
            })
        });
        self.wait_until_idle().await;
        self.guards.ask_all(&self.engine, &self.host).await;
        if lacks_version {
            // A host that was left behind may get its turn only now.
            self.deploys.wait_for_verification(is_unpaused).await;
        }
        Ok(())
    }

    pub(in crate::run) async fn wait_until_idle(&self) {
        // Between two resources of a chain, nothing works for a moment.
        let mut idle_looks = 0;
        while idle_looks < 3 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            idle_looks = if self.engine.working().is_empty() { idle_looks + 1 } else { 0 };
        }
    }

    async fn preview(&self, ids: &BTreeSet<Id>) -> Vec<PendingWork> {
        let (graph, index, mut pending) = (self.engine.graph(), self.records.index(), Vec::new());
        for details in self.engine.snapshot().vertices.into_iter().filter(|details| ids.contains(&details.id)) {
            let Some(number) = graph.number(&details.id) else { continue };
            let vertex = &graph.vertices()[number];
            // A file may have been saved a moment ago. For a command, only the engine knows whether it is due.
            let (drift, change) = match index.get(&vertex.id).is_some_and(|resource| !resource.paths.is_empty()) {
                false => (details.deferred_drift, None),
                true => match plan_vertex(&graph, number).await {
                    result @ PlannedResult::WouldChange { noop: false, .. } => {
                        (Some(result.text()), result.content_change())
                    }
                    PlannedResult::WouldFail { fault: text } | PlannedResult::Unknown { reason: text } => {
                        (Some(text), None)
                    }
                    result @ PlannedResult::Deferred(_) if result.answer() != PlanAnswer::Ok => {
                        (Some(result.text()), None)
                    }
                    _ => (None, None),
                },
            };
            let Some(drift) = drift.or_else(|| details.deferred_refresh.then(|| "a refresh is due".to_owned())) else {
                continue;
            };
            let diff = change.map(|change| format_diff(&change, DIFF_LINES_MAX));
            pending.push(PendingWork { resource: vertex.id.to_string(), drift, diff, refusal: None });
        }
        pending
    }

    /// The resources whose check command refuses this version of their file.
    async fn check_draft(&self, ids: &BTreeSet<Id>, draft: &Path) -> Vec<PendingWork> {
        let (graph, mut refused) = (self.engine.graph(), Vec::new());
        for vertex in ids.iter().filter_map(|id| graph.number(id)).map(|number| &graph.vertices()[number]) {
            if let Some(check) = vertex.resource.validate_draft(draft)
                && let Err(fault) = check.await
            {
                let hidden = "its check has failed; the reason is hidden: sensitive resource";
                let refusal = Some(if vertex.meta.hides_faults() { hidden.to_owned() } else { fault.to_string() });
                refused.push(PendingWork {
                    resource: vertex.id.to_string(),
                    drift: String::new(),
                    diff: None,
                    refusal,
                });
            }
        }
        refused
    }

    async fn metrics(&self) -> Result<String, Failure> {
        let mesh = self.mesh.figures().await;
        let kinds = self.engine.counts();
        // A second pass over a large graph would double the time of a scrape.
        let is_all_ok = kinds.values().flat_map(|counts| counts.states.keys()).all(|state| state.is_right());
        let health = if is_all_ok { self.health_of(&[]) } else { self.health() };
        let figures = AgentFigures {
            mesh,
            kinds,
            repairs: &self.records.repairs,
            host: &self.host,
            is_converged: self.engine.convergence().1 && !verdict(&health, Consumer::Run).is_stuck(),
            grade: self.grade(health).grade,
            deploy: self.deploys.status().unwrap_or_default(),
            is_loaded: self.refusal().is_none(),
            started: self.started,
            graph_started: *self.graph_started.lock(),
            history_missed: self.records.history.missed(),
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
            "/healthz" => {
                HttpAnswer::plain(StatusCode::OK, if self.engine.convergence().1 { "ok: idle" } else { "ok: working" })
            }
            _ => HttpAnswer::plain(StatusCode::NOT_FOUND, "not found: use /metrics or /healthz"),
        }
    }
}
