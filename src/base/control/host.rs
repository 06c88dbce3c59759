//! The requests of an operator who works on one host, and their answers.

use serde::{Deserialize, Serialize};

/// A request about this host. Resources are written `kind[name]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostControlRequest {
    /// The resources of the graph, with their paths and places.
    Index,
    /// The same, but only the resources with these names, patterns and paths, and those that they refresh.
    Select {
        /// Names and patterns.
        names: Vec<String>,
        paths: Vec<std::path::PathBuf>,
    },
    /// Obey the pauses and accepted removals on disk. The answer lists the paused resources whose repair had begun.
    #[serde(rename = "read-brakes")]
    ReadPauses,
    /// A [`PendingWork`] for each of these paused resources that has some.
    Preview {
        resources: Vec<String>,
        /// Always false. An agent of 0.4.0 cannot decode the request without it.
        #[serde(default)]
        validate: bool,
        /// Instead, run their `check` commands on this version of their file, and answer with the refusals.
        draft: Option<std::path::PathBuf>,
    },
    /// Refresh these resources.
    Refresh(Vec<String>),
    /// Read the settings and the graph again, check all resources and ask all guards. Answers when that is done.
    Recheck,
    /// Make the removals to which the ledger has consent. Answers when nothing is at work.
    Prune,
    /// The metrics, as one text.
    Metrics,
    /// The [`super::host_report::HostSummary`]. In a mesh, the status has that of each member.
    Summary,
    /// The [`EnforcedGraph`]. Fails while a change is open that may still be rolled back.
    Enforced,
}

/// What the agent would put back if something else changed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnforcedGraph {
    /// The agent's own graph. `None` if it runs deployed versions.
    pub graph: Option<std::path::PathBuf>,
    /// False for an agent that `mgmt run` started, which accepts no site.
    pub is_service: bool,
    /// The resources that are OK, and neither paused nor in noop mode. Each has a key for the path, unit, package or
    /// account that it manages.
    pub resources: Vec<(String, Option<String>)>,
}

/// The work that the end of its pause brings for a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingWork {
    pub resource: String,
    /// The difference, or the refresh that is due.
    pub drift: String,
    /// The difference of its contents, as `plan` shows it.
    pub diff: Option<String>,
    /// Why its `check` command refuses the draft.
    pub refusal: Option<String>,
}
