//! What the handler of actions needs of its host.

use std::path::Path;
use std::sync::Arc;

use mgmt_base::failure::Failure;
use serde_json::Value;

use crate::prune::{PruneAnswer, PruneRequest};
use crate::service::history::entry::HistoryEntry;
use crate::service::index::HostIndex;

/// The host of an action: as its agent knows it, or as a command that runs there finds it. The methods may block.
pub trait ActionHost: Sync {
    fn name(&self) -> &str;

    /// The state directory.
    fn directory(&self) -> &Path;

    /// The room for the lists of one answer, as JSON.
    fn list_bytes_max(&self) -> usize;

    fn index(&self) -> Result<Arc<HostIndex>, Failure>;

    /// Why the agent cannot tell who causes drift.
    fn origins_limitation(&self) -> Option<String>;

    fn add_to_history(&self, entries: Vec<HistoryEntry>) -> Result<(), Failure>;

    /// Makes the agent obey the pauses and confirmations on disk. Returns whether an agent runs.
    fn reread_decisions(&self) -> Result<bool, Failure>;

    fn recheck(&self) -> impl Future<Output = Result<Value, Failure>> + Send;

    fn prune(
        &self,
        request: &PruneRequest,
        operator: &str,
    ) -> impl Future<Output = Result<PruneAnswer, Failure>> + Send;
}
