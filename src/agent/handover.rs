//! `mgmt apply SITE --agent`: a command hands a copy of a site to the agent of its own host.
//!
//! The exchange uses one connection. The command sends a [`SiteOffer`], and the agent answers with a directory to fill.
//! The command copies the site there, plans the copy, and sends an empty line. Only then does the agent switch. It
//! reports events until nothing is left to do. If the connection ends before that line, the agent discards the copy.

pub(crate) mod admission;
pub mod copy;
pub(crate) mod installed_site;
pub(crate) mod site_directory;
pub(crate) mod steps;

use std::path::PathBuf;
use std::time::Duration;

use mgmt_base::event_log::EventRecord;
use serde::{Deserialize, Serialize};

use crate::prune::Operator;
use crate::run_result::RunResult;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HandoverRequest {
    Offer(SiteOffer, ResultWait),
    /// Continues the report after the site has made the agent restart.
    Follow(ResultWait),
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
}

/// Who waits for the result, and for how long.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResultWait {
    /// The name for the history.
    pub by: String,
    pub limit: Option<Duration>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HandoverReply {
    /// The agent is about to restart with new settings. Offer the site again afterwards.
    Restarting,
    Ready(CopyDestination),
    Installed {
        /// Where the previous site is now, if it may hold work that exists nowhere else.
        kept: Option<PathBuf>,
    },
    Event(EventRecord),
    /// The resources that take long.
    Working(String),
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
}
