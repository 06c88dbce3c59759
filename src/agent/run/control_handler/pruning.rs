//! What the ledger has to know about this agent, and its part in `mgmt prune`.

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::verdict::ResourceFacts;

use super::AgentControlHandler;
use crate::deploy::agent_state::graph_choice::SiteSwitch;
use crate::prune::{Operator, PruneOptions, PruneProgress, Runner};

impl AgentControlHandler {
    /// Adds the service and the version that it runs.
    pub(crate) fn prune_options(&self, given: PruneOptions) -> PruneOptions {
        let state = self.deploys.state();
        let active = state.active().filter(|_| self.deploys.takes_versions);
        PruneOptions {
            runner: if self.host.is_service { Runner::Service } else { given.runner },
            version: self.deploys.takes_versions.then(|| active.map_or(0, |manifest| manifest.number)),
            operator: active
                .map_or(given.operator, |manifest| Operator { account: None, keys: manifest.fingerprints() }),
            replaces: self.pruner.graph(),
            ..given
        }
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
                |it| it.to_string(),
            )
        };
        let problems = unfinished.map(describe).collect();
        read_ledger().await?;
        Ok(PruneProgress { graph: self.pruner.graph(), problems })
    }
}
