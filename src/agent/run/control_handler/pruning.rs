//! What the ledger has to know about this agent, and its part in `mgmt prune`.

use std::sync::Arc;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::verdict::ResourceFacts;
use mgmt_engine::reason::Reason;
use mgmt_mesh::messages::printable;
use tokio::task::{block_in_place, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::AgentControlHandler;
use crate::deploy::agent_state::graph_choice::SiteSwitch;
use crate::deploy::messages::HOST_ANSWER_BYTES_MAX;
use crate::prune::{Operator, PruneAnswer, PruneOptions, PruneProgress, PruneRequest, PruneStep, RemnantList, Runner};

/// With these two, the list of remnants and the result of pruning them each fit into an answer.
const REMNANTS_BYTES_MAX: usize = HOST_ANSWER_BYTES_MAX / 2;
const PROBLEMS_MAX: usize = 20;
/// How often scripts are asked whether a remnant still grants access.
pub(in crate::run) const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// A status uses answers of this age, and waits this long for new ones.
const PROBE_AGE_MAX: Duration = Duration::from_secs(1);
const PROBE_WAIT_MAX: Duration = Duration::from_secs(3);

impl AgentControlHandler {
    /// Dropping the future does not stop the scripts.
    async fn probe_remnants(self: &Arc<Self>) {
        let mut last_end = Arc::clone(&self.probed_at).lock_owned().await;
        if last_end.is_some_and(|end| end.elapsed() < PROBE_AGE_MAX) {
            return;
        }
        let control = Arc::clone(self);
        let probe = move || {
            control.pruner.forget_vanished();
            *last_end = Some(Instant::now());
        };
        if let Err(error) = spawn_blocking(probe).await {
            tracing::warn!("cannot check whether the remnants still exist: {error}");
        }
    }

    pub(super) async fn probe_remnants_for_status(self: &Arc<Self>) {
        if self.pruner.has_probes() {
            // A slow script only leaves its remnant on the list.
            timeout(PROBE_WAIT_MAX, self.probe_remnants()).await.ok();
        }
    }

    /// Clears the warnings about access that somebody has ended by hand. Without any, it needs no timer.
    pub(in crate::run) async fn follow_remnants(self: &Arc<Self>, interval: Duration) {
        loop {
            if self.pruner.has_unseen_access() {
                sleep(interval).await;
                self.probe_remnants().await;
            } else {
                self.remnants_changed.notified().await;
            }
        }
    }

    /// The remnants as the status reports them. Blocks.
    pub(super) fn remnants(&self) -> RemnantList {
        let snapshot = self.pruner.has_remnants().then(|| self.snapshot_where(|it| !it.state.is_right()));
        self.pruner.remnants_during(snapshot.as_ref())
    }

    /// Adds the service and the version that it runs.
    pub(crate) fn prune_options(&self, given: PruneOptions) -> PruneOptions {
        let state = self.deploys.state();
        let active = state.active().filter(|_| self.deploys.applies_versions);
        PruneOptions {
            runner: if self.host.is_service { Runner::Service } else { given.runner },
            version: self.deploys.applies_versions.then(|| active.map_or(0, |manifest| manifest.number)),
            operator: active
                .map_or(given.operator, |manifest| Operator { account: None, keys: manifest.fingerprints() }),
            replaces: self.pruner.graph(),
            ..given
        }
    }

    pub(super) fn list_remnants(&self, request: &PruneRequest) -> Result<PruneAnswer, Failure> {
        let list = |only| block_in_place(|| request.enter(&self.pruner.file, only, &self.host));
        let graph = self.pruner.graph();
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
        let graph = self.pruner.graph();
        let enter = |request: &PruneRequest| block_in_place(|| request.enter(&self.pruner.file, graph, &self.host));
        let remnants = enter(request)?;
        remnants.iter().for_each(|it| self.records.history.push(request.history_entry(it, operator)));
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
        let read_ledger = || async {
            self.deploys.switch(SiteSwitch::Prune).await.map_err(|why| Failure::new(Exit::Unavailable, why))
        };
        read_ledger().await?;
        let vertices = self.pruner.vertices();
        self.engine.recheck(|id, state| vertices.contains(id) && !state.is_right());
        if !vertices.is_empty() {
            self.wait_until_idle().await;
        }
        let graph = self.engine.graph();
        let id = |number: usize| &graph.vertices()[number].id;
        let notified: Vec<_> =
            graph.edges().iter().filter(|it| it.notify && vertices.contains(id(it.from))).map(|it| id(it.to)).collect();
        let all = self.snapshot().vertices;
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
        read_ledger().await?;
        Ok(PruneProgress { graph: self.pruner.graph(), problems })
    }
}
