//! Gives the tasks of deploys their view of the run.

use std::sync::Arc;

use mgmt_base::control::host_report::HostDetails;
use mgmt_base::failure::Failure;
use mgmt_base::verdict::{HealthFacts, HostCondition};
use mgmt_engine::Id;
use mgmt_engine::runner::{Engine, EngineSnapshot};
use mgmt_host::HostServices;
use mgmt_mesh::node::Node;
use mgmt_site::assemble::{AssembleOptions, GraphExchange};

use super::AgentControlHandler;
use crate::deploy::agent_state::HostDeploys;
use crate::deploy::tasks::agent::{AgentFuture, DetailsReader, RunningAgent};
use crate::prune::{PruneOptions, PruneProgress, Pruner};
use crate::service::history::writer::HistoryWriter;
use crate::service::index::HostIndex;
use crate::service::pauses::{HostPause, PauseFile};

impl AgentControlHandler {
    pub(in crate::run) fn for_deploys(self: &Arc<Self>) -> Arc<dyn RunningAgent> {
        Arc::<Self>::clone(self)
    }
}

impl RunningAgent for AgentControlHandler {
    fn hostname(&self) -> &str {
        &self.hostname
    }

    fn deploys(&self) -> &HostDeploys {
        &self.deploys
    }

    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn host(&self) -> &Arc<HostServices> {
        &self.host
    }

    fn node(&self) -> Result<Arc<Node>, Failure> {
        self.mesh.node()
    }

    fn options(&self) -> AssembleOptions {
        self.options()
    }

    fn index(&self) -> Arc<HostIndex> {
        self.records.index()
    }

    fn graph_exchange(&self) -> Arc<GraphExchange> {
        self.exchange_report.graph_exchange()
    }

    fn snapshot(&self) -> EngineSnapshot {
        self.snapshot()
    }

    fn conditions(&self) -> Vec<HostCondition> {
        self.conditions()
    }

    fn health(&self) -> HealthFacts {
        self.health()
    }

    fn refusal(&self) -> Option<String> {
        self.refusal()
    }

    fn changes(&self) -> u64 {
        self.counters.changes()
    }

    fn details(&self, reader: DetailsReader) -> AgentFuture<'_, HostDetails> {
        Box::pin(self.details(reader))
    }

    fn history(&self) -> &HistoryWriter {
        &self.records.history
    }

    fn note(&self, event: &str, text: String) {
        self.records.note(event, text);
    }

    fn note_refusal(&self, subject: &str, why: &str) {
        self.records.note_refusal(subject, why);
    }

    fn set_warning(&self, topic: &'static str, warning: Option<String>) {
        self.set_warning(topic, warning);
    }

    fn pause_file(&self) -> &PauseFile {
        &self.pauses.file
    }

    fn review_pauses(&self) {
        self.pauses.review();
        self.pauses.announced.notify_one();
    }

    fn pauses_in_force(&self) -> Vec<HostPause> {
        self.pauses.state().in_force.clone()
    }

    fn is_paused(&self, id: &Id) -> bool {
        self.pauses.state().paused.contains(id)
    }

    fn why_unreadable(&self) -> Option<String> {
        self.pauses.state().problem()
    }

    fn recheck_held(&self) {
        self.pauses.recheck_held();
    }

    fn pruner(&self) -> &Pruner {
        &self.pruner
    }

    fn prune_options(&self, given: PruneOptions) -> PruneOptions {
        self.prune_options(given)
    }

    fn prune_now(&self) -> AgentFuture<'_, Result<PruneProgress, Failure>> {
        Box::pin(self.prune_now())
    }
}
