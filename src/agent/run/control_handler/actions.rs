//! The running agent as the host of an operator's actions.

use std::path::Path;
use std::sync::Arc;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use serde_json::Value;
use tokio::task::block_in_place;

use super::AgentControlHandler;
use crate::action::{ActionHost, Carrier, HostAction, has_recheck_failed, perform};
use crate::deploy::messages::{HOST_ANSWER_BYTES_MAX, RecheckAnswer};
use crate::prune::{PruneAnswer, PruneRequest, PruneStep};
use crate::service::history::entry::HistoryEntry;
use crate::service::index::HostIndex;

/// The rest of an answer is for the fields around its lists.
const LIST_BYTES_MAX: usize = HOST_ANSWER_BYTES_MAX - (1 << 10);

impl AgentControlHandler {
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
}

impl ActionHost for AgentControlHandler {
    fn name(&self) -> &str {
        &self.hostname
    }

    fn directory(&self) -> &Path {
        &self.state_dir
    }

    fn list_bytes_max(&self) -> usize {
        LIST_BYTES_MAX
    }

    fn index(&self) -> Result<Arc<HostIndex>, Failure> {
        Ok(self.records.index())
    }

    fn origins_limitation(&self) -> Option<String> {
        self.host.watches.origins_limitation()
    }

    fn add_to_history(&self, entries: Vec<HistoryEntry>) -> Result<(), Failure> {
        entries.into_iter().for_each(|entry| self.records.history.push(entry));
        Ok(())
    }

    fn reread_decisions(&self) -> Result<bool, Failure> {
        self.pauses.review_and_announce();
        self.pauses.recheck_held();
        self.load_failed_repairs();
        Ok(true)
    }

    async fn recheck(&self) -> Result<Value, Failure> {
        self.recheck_everything().await?;
        Ok(to_json(block_in_place(|| RecheckAnswer {
            failed: has_recheck_failed(&self.host_status(false)),
            status: self.brief_status(false),
        })))
    }

    async fn prune(&self, request: &PruneRequest, operator: &str) -> Result<PruneAnswer, Failure> {
        match request.step {
            PruneStep::List => self.list_remnants(request),
            PruneStep::Prune | PruneStep::Keep => self.prune_for(operator, request).await,
        }
    }
}
