//! `mgmt apply SITE --agent`: a command hands a copy of a site to the agent of its own host.
//!
//! The exchange uses one connection. The command sends a [`SiteOffer`], and the agent answers with a directory to fill.
//! The command copies the site there, plans the copy, and sends the [`ApplyTerms`] as one line. Only then does the agent
//! switch. If the connection ends before that line, the agent discards the copy.
//!
//! From then on, the agent verifies the change and owns every deadline. The command only shows events and progress, and
//! relays the operator's answers, so it may disconnect at any time.
//!
//! This folder has the messages and the stored state, which `mgmt apply --ssh` shares. `run/changes` executes both.

pub(crate) mod admission;
pub mod answers;
pub(crate) mod applies;
pub mod copy;
pub mod history;
pub(crate) mod installed_site;
pub mod open_apply;
pub(crate) mod site_directory;
pub(crate) mod site_policy;
pub mod store;
pub mod terms;
pub mod version;

use std::path::PathBuf;
use std::time::Duration;

use mgmt_base::event_log::EventRecord;
use serde::{Deserialize, Serialize};

use crate::change::machine::FailureDecision;
use crate::prune::Operator;
use crate::run_result::RunResult;
use history::ApplyHistory;
pub use installed_site::have_same_contents;
use open_apply::ApplyProgress;
#[cfg(doc)]
use terms::ApplyTerms;
use version::ApplyOutcome;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HandoverRequest {
    Offer(SiteOffer, ResultWait),
    /// Continues the report after the site has made the agent restart.
    Follow(ResultWait),
    /// Yields [`HandoverReply::History`].
    History,
    /// Answers "Roll back?", or fails an open change early. Yields [`HandoverReply::Accepted`].
    Decide {
        serial: u64,
        decision: FailureDecision,
        by: String,
    },
    /// Reports a login over an SSH connection that was opened this long after the boot. Yields
    /// [`HandoverReply::Accepted`].
    ConfirmLogin {
        by: String,
        connected_at: Duration,
    },
}

/// A site that is about to be copied.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SiteOffer {
    /// The real path of the directory or single file that is copied.
    pub origin: PathBuf,
    /// The real path of its graph.
    pub origin_graph: PathBuf,
    /// The path of the graph within the copy.
    pub graph: PathBuf,
    /// The value of its `prune` key.
    pub name: Option<String>,
    /// Whose access pruning must not end.
    pub operator: Operator,
    /// For `mgmt rollback`: the number of the kept version that is copied.
    pub restores: Option<u64>,
}

/// Who waits for the result, and for how long.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResultWait {
    /// The name for the history.
    pub by: String,
    pub limit: Option<Duration>,
    /// Always true. Without it, an agent of 0.4.0 sends no replies about verification.
    #[serde(default)]
    pub wants_progress: bool,
    /// The apply to follow, once the agent has installed the site. The default is the latest.
    pub serial: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HandoverReply {
    /// The agent is about to restart with new settings. Offer the site again afterwards.
    Restarting,
    Ready(CopyDestination),
    Installed {
        /// See [`ApplyHistory::serial`].
        serial: u64,
    },
    Event(EventRecord),
    /// The resources that take long.
    Working(String),
    Progress(ApplyProgress),
    /// Comes right before [`Self::Finished`], unless the command's time limit ended the wait.
    Outcome(Box<ApplyOutcome>),
    History(Box<ApplyHistory>),
    Accepted,
    Finished {
        result: RunResult,
        /// What stays wrong, unless it is the failure of a resource. Those have events.
        obstacles: Vec<String>,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CopyDestination {
    pub hostname: String,
    /// The directory to create and fill. Its parent is private, and has nothing else.
    pub copy: PathBuf,
    /// The path of that directory after the handover.
    pub site: PathBuf,
    /// The paths within `site` that the running graph manages, relative to it. Parents come first.
    pub managed: Vec<PathBuf>,
    pub history: Box<ApplyHistory>,
    /// The graph that runs now, if it is within `site`.
    pub running_graph: Option<PathBuf>,
    /// The files within `site` that were edited or added since mgmt installed it, relative to it.
    pub hand_edits: Vec<PathBuf>,
}
