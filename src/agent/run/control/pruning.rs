//! What the ledger has to know about this agent, and its part in `mgmt prune`.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::verdict::ResourceFacts;
use mgmt_engine::reason::Reason;
use mgmt_mesh::messages::printable;
use tokio::task::{block_in_place, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use crate::deploy::agent_state::HostDeploys;
use crate::deploy::messages::HOST_ANSWER_BYTES_MAX;
use crate::handover::applies::LocalApplies;
use crate::prune::{Operator, PruneAnswer, PruneOptions, PruneProgress, PruneRequest, PruneStep, Runner};
use crate::run::running_graph::RunningGraph;
use crate::run::site_switch::SiteSwitch;

/// With these two, the list of remnants and the result of pruning them each fit into an answer.
const REMNANTS_BYTES_MAX: usize = HOST_ANSWER_BYTES_MAX / 2;
const PROBLEMS_MAX: usize = 20;
/// How often scripts are asked whether a remnant still grants access.
pub(in crate::run) const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// A status uses answers of this age, and waits this long for new ones.
const PROBE_AGE_MAX: Duration = Duration::from_secs(1);
const PROBE_WAIT_MAX: Duration = Duration::from_secs(3);

/// Adds the service and the version that it runs.
pub(in crate::run) fn prune_options(
    running: &RunningGraph,
    deploys: &HostDeploys,
    given: PruneOptions,
) -> PruneOptions {
    let state = deploys.state();
    let active = state.active().filter(|_| deploys.applies_versions);
    PruneOptions {
        runner: if running.host.is_service { Runner::Service } else { given.runner },
        version: deploys.applies_versions.then(|| active.map_or(0, |manifest| manifest.number)),
        operator: active.map_or(given.operator, |manifest| Operator { account: None, keys: manifest.fingerprints() }),
        replaces: running.pruner.graph(),
        ..given
    }
}

pub(in crate::run) struct RemnantPruning {
    running: Arc<RunningGraph>,
    deploys: Arc<HostDeploys>,
    applies: Arc<LocalApplies>,
    /// When scripts were last asked about their remnants. It is locked while they run.
    probed_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
    pub(in crate::run) remnants_changed: tokio::sync::Notify,
}

impl RemnantPruning {
    pub(super) fn new(running: Arc<RunningGraph>, deploys: Arc<HostDeploys>, applies: Arc<LocalApplies>) -> Self {
        Self { running, deploys, applies, probed_at: Arc::default(), remnants_changed: tokio::sync::Notify::new() }
    }

    /// Dropping the future does not stop the scripts.
    async fn probe_remnants(&self) {
        let mut last_end = Arc::clone(&self.probed_at).lock_owned().await;
        if last_end.is_some_and(|end| end.elapsed() < PROBE_AGE_MAX) {
            return;
        }
        let running = Arc::clone(&self.running);
        let probe = move || {
            running.pruner.forget_vanished();
            *last_end = Some(Instant::now());
        };
        if let Err(error) = spawn_blocking(probe).await {
            tracing::warn!("cannot check whether the remnants still exist: {error}");
        }
    }

    pub(super) async fn probe_remnants_for_status(&self) {
        if self.running.pruner.has_probes() {
            // A slow script only leaves its remnant on the list.
            timeout(PROBE_WAIT_MAX, self.probe_remnants()).await.ok();
        }
    }

    /// Clears the warnings about access that somebody has ended by hand. Without any, it needs no timer.
    pub(in crate::run) async fn follow_remnants(&self, interval: Duration) {
        loop {
            if self.running.pruner.has_unseen_access() {
                sleep(interval).await;
                self.probe_remnants().await;
            } else {
                self.remnants_changed.notified().await;
            }
        }
    }

    pub(super) fn list_remnants(&self, request: &PruneRequest) -> Result<PruneAnswer, Failure> {
        let list = |only| block_in_place(|| request.enter(&self.running.pruner.file, only, &self.running.host));
        let graph = self.running.pruner.graph();
        let own = if graph.is_some() { list(graph)? } else { Vec::new() };
        let of_other_graphs = list(None)?.iter().filter(|it| Some(it.graph) != graph).count();
        Ok(PruneAnswer { of_other_graphs, ..PruneAnswer::listing_within(own, REMNANTS_BYTES_MAX) })
    }

    pub(super) async fn prune_for(&self, operator: &str, request: &PruneRequest) -> Result<PruneAnswer, Failure> {
        // A rollback would restore the ledger.
        self.applies.check_unlocked()?;
        if self.deploys.state().verification.is_some() {
            let message =
                "the host is verifying a new version: try again when `mgmt deploy status` shows that it has finished";
            return Err(Failure::new(Exit::TryAgain, message));
        }
        let graph = self.running.pruner.graph();
        let enter = |request: &PruneRequest| {
            block_in_place(|| request.enter(&self.running.pruner.file, graph, &self.running.host))
        };
        let remnants = enter(request)?;
        remnants.iter().for_each(|it| self.running.records.history.push(request.history_entry(it, operator)));
        let progress = self.prune_now().await?;
        let problems = if request.step == PruneStep::Prune { progress.problems } else { Vec::new() };
        let left = enter(&PruneRequest { step: PruneStep::List, ..request.clone() })?;
        let mut answer = PruneAnswer::result(&remnants, &left, problems);
        let more = answer.problems.len().saturating_sub(PROBLEMS_MAX);
        let first = answer.problems.iter().take(PROBLEMS_MAX).map(|it| printable(it));
        answer.problems = first.chain((more > 0).then(|| format!("and {more} more"))).collect();
        Ok(answer)
    }

    /// Makes the removals to which the ledger has consent, and returns when nothing is at work.
    pub(crate) async fn prune_now(&self) -> Result<PruneProgress, Failure> {
        self.running.switch(SiteSwitch::Prune).await?;
        let vertices = self.running.pruner.vertices();
        self.running.engine.recheck(|id, state| vertices.contains(id) && !state.is_right());
        if !vertices.is_empty() {
            self.running.wait_until_idle().await;
        }
        let graph = self.running.engine.graph();
        let id = |number: usize| &graph.vertices()[number].id;
        let notified: Vec<_> =
            graph.edges().iter().filter(|it| it.notify && vertices.contains(id(it.from))).map(|it| id(it.to)).collect();
        let all = self.running.snapshot().vertices;
        let unfinished =
            all.iter().filter(|it| (vertices.contains(&it.id) || notified.contains(&&it.id)) && !it.state.is_right());
        let describe = |it| {
            ResourceFacts::of_vertex(it).map_or_else(
                || format!("{}: {}", it.id, mgmt_base::wording::state_label(it.state.word())),
                |it| match it.reason {
                    Some(Reason::Pause) => format!("{}: it is paused, so this happens when the pause ends", it.name),
                    _ => it.to_string(),
                },
            )
        };
        let problems = unfinished.map(describe).collect();
        self.running.switch(SiteSwitch::Prune).await?;
        Ok(PruneProgress { graph: self.running.pruner.graph(), problems })
    }
}
