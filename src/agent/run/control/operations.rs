//! Carries out what an operator asks of this host, on its socket or through the mesh.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use mgmt_base::control::host::{EnforcedGraph, HostControlRequest, PendingWork};
use mgmt_base::diff::{DIFF_LINES_MAX, format_diff};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_engine::Id;
use mgmt_engine::report::{VertexDetails, VertexState};
use mgmt_engine::resource::CheckEffect;
use serde_json::Value;
use tokio::task::block_in_place;

use super::pruning::RemnantPruning;
use super::status::StatusReporter;
use crate::action::{ActionHost, Carrier, HostAction, has_recheck_failed, perform};
use crate::deploy::agent_state::HostDeploys;
use crate::deploy::messages::{HOST_ANSWER_BYTES_MAX, RecheckAnswer};
use crate::handover::applies::LocalApplies;
use crate::kinds::is_command;
use crate::plan::{PlanAnswer, PlannedResult, plan_vertex};
use crate::prune::{PruneAnswer, PruneRequest, PruneStep};
use crate::run::running_graph::RunningGraph;
use crate::run::site_switch::SiteSwitch;
use crate::service::history::entry::HistoryEntry;
use crate::service::index::{HostIndex, IndexedResource};
use crate::service::selector::ResourceSelector;

/// The rest of an answer is for the fields around its lists.
const LIST_BYTES_MAX: usize = HOST_ANSWER_BYTES_MAX - (1 << 10);

pub(in crate::run) struct HostOperations {
    pub(super) running: Arc<RunningGraph>,
    pub(super) deploys: Arc<HostDeploys>,
    pub(super) applies: Arc<LocalApplies>,
    pub(super) status: Arc<StatusReporter>,
    pub(super) pruning: Arc<RemnantPruning>,
}

fn parse_ids(resources: &[String]) -> BTreeSet<Id> {
    resources.iter().filter_map(|text| Id::parse(text)).collect()
}

impl HostOperations {
    /// Carries out an action, if its carrier may ask for it. `signers` is empty unless it is signed.
    pub(in crate::run) async fn act(
        &self,
        action: &HostAction,
        carrier: Carrier,
        signers: &str,
    ) -> Result<Value, Failure> {
        match action.refusal(carrier) {
            Some(why) => Err(Failure::new(Exit::NotAllowed, why)),
            None => Box::pin(perform(self, action, signers)).await,
        }
    }

    /// The agent's answer to a plain `mgmt apply`.
    fn enforced_graph(&self) -> EnforcedGraph {
        let index = self.running.records.index();
        let graph = self.running.engine.graph();
        let is_enforcing = !self.running.host.noop;
        let vertices =
            self.running.snapshot_where(|it| is_enforcing && it.state.is_right() && it.reason.is_none()).vertices;
        let enforced = vertices.iter().map(|vertex| &vertex.id).filter(|id| {
            let is_noop = graph.number(id).is_none_or(|number| graph.vertices()[number].meta.noop);
            !is_noop && !self.running.pauses.is_paused(id) && !is_command(&graph, id)
        });
        let own_graph = self.running.load.own_graph.lock().source.file().map(Into::into);
        EnforcedGraph {
            graph: own_graph.filter(|_| self.deploys.state().active().is_none()),
            is_service: self.running.host.is_service,
            resources: enforced
                .map(|id| (id.to_string(), index.get(id).and_then(IndexedResource::subject_key)))
                .collect(),
        }
    }

    pub(super) async fn answer(&self, request: HostControlRequest) -> Result<Value, Failure> {
        Ok(match request {
            HostControlRequest::Index => serde_json::to_value(&*self.running.records.index())
                .map_err(|error| Failure::new(Exit::Failed, error))?,
            HostControlRequest::Select { names, paths } => {
                let (index, names) = (self.running.records.index(), names.into_iter().map(ResourceSelector::Name));
                let targets = names.chain(paths.into_iter().map(ResourceSelector::Path));
                let part = block_in_place(|| index.part(targets.flat_map(|target| target.select(&index))));
                serde_json::to_value(&part).map_err(|error| Failure::new(Exit::Failed, error))?
            }
            HostControlRequest::ReadPauses => {
                block_in_place(|| self.reread_decisions().map(|_| to_json(self.running.pauses.begun_work())))?
            }
            HostControlRequest::Preview { resources, draft: Some(draft), .. } => {
                to_json(self.check_draft(&parse_ids(&resources), &draft).await)
            }
            HostControlRequest::Preview { resources, .. } => to_json(self.preview(&parse_ids(&resources)).await),
            HostControlRequest::Refresh(resources) => {
                let ids = parse_ids(&resources);
                self.running.engine.refresh(|id| ids.contains(id));
                Value::Null
            }
            HostControlRequest::Recheck => self.recheck_everything().await.map(|()| Value::Null)?,
            HostControlRequest::Prune => to_json(self.pruning.prune_now().await?),
            HostControlRequest::Enforced => {
                self.applies.check_unlocked()?;
                to_json(block_in_place(|| self.enforced_graph()))
            }
            HostControlRequest::Metrics => self.status.metrics().await?.into(),
            HostControlRequest::Summary => {
                let snapshot = self.running.engine.snapshot_where(VertexDetails::is_notable);
                to_json(block_in_place(|| self.status.reporter.summary(&snapshot)))
            }
        })
    }

    /// Does at once what events, polls and retries would do some time. It runs no command that they would not run.
    pub(super) async fn recheck_everything(&self) -> Result<(), Failure> {
        let lacks_version = self.deploys.condition().is_some();
        let is_unpaused = || self.running.pauses.state().in_force.is_empty();
        self.deploys.retry_failed_version(is_unpaused).await;
        self.running.switch(SiteSwitch::Reload).await?;
        let graph = self.running.engine.graph();
        self.running.engine.recheck(|id, state| {
            graph.number(id).map(|number| &graph.vertices()[number]).is_some_and(|vertex| {
                matches!(vertex.resource.traits().check_effect, CheckEffect::Compares | CheckEffect::Observes)
                    || vertex.meta.poll.is_some()
                    || state == VertexState::Failed
            })
        });
        self.running.wait_until_idle().await;
        self.status.grader.guards.ask_all(&self.running.engine, &self.running.host).await;
        if lacks_version {
            // A host that was left behind may get its turn only now.
            self.deploys.wait_for_verification(is_unpaused).await;
        }
        Ok(())
    }

    async fn preview(&self, ids: &BTreeSet<Id>) -> Vec<PendingWork> {
        let (graph, index, mut pending) = (self.running.engine.graph(), self.running.records.index(), Vec::new());
        for details in self.running.engine.snapshot().vertices.into_iter().filter(|details| ids.contains(&details.id)) {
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
        let (graph, mut refused) = (self.running.engine.graph(), Vec::new());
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
}

impl ActionHost for HostOperations {
    fn name(&self) -> &str {
        &self.running.hostname
    }

    fn directory(&self) -> &Path {
        &self.running.state_dir
    }

    fn list_bytes_max(&self) -> usize {
        LIST_BYTES_MAX
    }

    fn index(&self) -> Result<Arc<HostIndex>, Failure> {
        Ok(self.running.records.index())
    }

    fn origins_limitation(&self) -> Option<String> {
        self.running.host.watches.origins_limitation()
    }

    fn add_to_history(&self, entries: Vec<HistoryEntry>) -> Result<(), Failure> {
        entries.into_iter().for_each(|entry| self.running.records.history.push(entry));
        Ok(())
    }

    fn reread_decisions(&self) -> Result<bool, Failure> {
        self.running.pauses.review_and_announce();
        self.running.pauses.recheck_held();
        self.running.load_failed_repairs();
        Ok(true)
    }

    async fn recheck(&self) -> Result<Value, Failure> {
        self.recheck_everything().await?;
        Ok(to_json(block_in_place(|| RecheckAnswer {
            failed: has_recheck_failed(&self.status.host_status(false)),
            status: self.status.brief_status(false),
        })))
    }

    async fn prune(&self, request: &PruneRequest, operator: &str) -> Result<PruneAnswer, Failure> {
        match request.step {
            PruneStep::List => self.pruning.list_remnants(request),
            PruneStep::Prune | PruneStep::Keep => self.pruning.prune_for(operator, request).await,
        }
    }
}
