//! This machine as the host of an operator's actions, whether or not its agent runs.

use std::path::Path;
use std::sync::Arc;

use mgmt_agent::action::{ActionHost, HostAction};
use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_agent::prune::{PruneAnswer, PruneRequest};
use mgmt_agent::service::history::entry::HistoryEntry;
use mgmt_agent::service::index::HostIndex;
use mgmt_base::control::connect_to_agent;
use mgmt_base::failure::Failure;
use mgmt_fleet::deploy::link::AgentLink;
use mgmt_fleet::reach::AgentReach;
use serde_json::Value;

use crate::cli::graph::prune;
use crate::cli::operate::local::OperatedHost;

impl ActionHost for OperatedHost {
    fn name(&self) -> &str {
        self.args.hostname.as_deref().expect("a host that was found has a name")
    }

    fn directory(&self) -> &Path {
        &self.directory
    }

    fn list_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn index(&self) -> Result<Arc<HostIndex>, Failure> {
        Self::index(self).map(Arc::new)
    }

    fn origins_limitation(&self) -> Option<String> {
        // The history can be read without an agent.
        connect_to_agent(&self.args).and_then(|agent| agent.local_status()).ok()?.watches.origins_limitation
    }

    fn add_to_history(&self, entries: Vec<HistoryEntry>) -> Result<(), Failure> {
        self.record_all(entries)
    }

    fn reread_decisions(&self) -> Result<bool, Failure> {
        Ok(self.notify_agent()?.is_some())
    }

    async fn recheck(&self) -> Result<Value, Failure> {
        AgentLink(AgentReach::Local(self.args.clone())).call(&OperatorRequest::Act(HostAction::Recheck))
    }

    async fn prune(&self, request: &PruneRequest, operator: &str) -> Result<PruneAnswer, Failure> {
        prune::answer(self, request, operator)
    }
}
