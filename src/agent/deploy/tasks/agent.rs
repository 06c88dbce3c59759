//! All that deploys may ask of the run, and do to it.

use std::pin::Pin;
use std::sync::Arc;

use mgmt_base::control::host_report::HostDetails;
use mgmt_base::failure::Failure;
use mgmt_base::verdict::{HealthFacts, HostCondition};
use mgmt_engine::Id;
use mgmt_engine::runner::{Engine, EngineSnapshot};
use mgmt_host::HostServices;
use mgmt_mesh::node::Node;
use mgmt_mesh::queries::server::StatusProvider;
use mgmt_site::assemble::{AssembleOptions, GraphExchange};

use crate::deploy::agent_state::HostDeploys;
use crate::prune::{PruneOptions, PruneProgress, Pruner};
use crate::service::history::writer::HistoryWriter;
use crate::service::index::HostIndex;
use crate::service::pauses::{HostPause, PauseFile};

pub(crate) type AgentFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The sender of a request for the details of this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DetailsReader {
    /// A user of the control socket.
    Local,
    /// An admin of the mesh.
    Admin,
    /// Any other member.
    Member,
}

/// A trait, because the run imports deploys: their state decides which graph it loads.
pub(crate) trait RunningAgent: StatusProvider {
    fn hostname(&self) -> &str;
    fn deploys(&self) -> &HostDeploys;
    fn engine(&self) -> &Engine;
    fn host(&self) -> &Arc<HostServices>;
    /// Fails with the reason for which this host is no member now.
    fn node(&self) -> Result<Arc<Node>, Failure>;

    /// How the present graph is read.
    fn options(&self) -> AssembleOptions;
    fn index(&self) -> Arc<HostIndex>;
    fn graph_exchange(&self) -> Arc<GraphExchange>;

    fn snapshot(&self) -> EngineSnapshot;
    fn conditions(&self) -> Vec<HostCondition>;
    fn health(&self) -> HealthFacts;
    /// Why the settings, the pauses or the graph are refused.
    fn refusal(&self) -> Option<String>;
    /// The number of repairs since the start.
    fn changes(&self) -> u64;
    fn details(&self, reader: DetailsReader) -> AgentFuture<'_, HostDetails>;

    fn history(&self) -> &HistoryWriter;
    fn note(&self, event: &str, text: String);
    fn note_refusal(&self, subject: &str, why: &str);
    fn set_warning(&self, topic: &'static str, warning: Option<String>);

    fn pause_file(&self) -> &PauseFile;
    /// Puts a change of that file into force. Blocks.
    fn review_pauses(&self);
    fn pauses_in_force(&self) -> Vec<HostPause>;
    fn is_paused(&self, id: &Id) -> bool;
    /// Why the settings or the pauses cannot be read.
    fn why_unreadable(&self) -> Option<String>;
    fn recheck_held(&self);

    fn pruner(&self) -> &Pruner;
    fn prune_options(&self, given: PruneOptions) -> PruneOptions;
    fn prune_now(&self) -> AgentFuture<'_, Result<PruneProgress, Failure>>;
}
