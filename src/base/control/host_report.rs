//! What a host reports about itself for the page: a summary that every member may read, and its details.
//!
//! Both cross the mesh, so each field has a default for the hosts of other releases. Times are in RFC 3339.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::health::HostHealth;

/// The part of a host's status that an operator of many hosts needs first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostSummary {
    /// Read it with [`crate::verdict::health_of_peer`].
    pub health: HostHealth,
    /// The site that the host obeys, as `NAME:SHA256:HASH`.
    pub site: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The number of its last good version.
    pub deployed: Option<u64>,
    /// The version that is done, if the host runs an older one or none, and is not updating.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lacks: Option<u64>,
    /// The time of the last repair or refresh.
    pub last_change: Option<String>,
    /// The first critical reason of `health` that concerns the whole host.
    pub refusal: Option<String>,
    /// The number of resources that have failed, are retried, held or contested.
    pub failing: u64,
    /// Those, and then the ones that wait or are left alone, up to a limit.
    pub problems: Vec<PlacedProblem>,
    pub more_problems: u64,
    /// Up to a limit.
    pub pauses: Vec<ReportedPause>,
    /// The number of the warnings in its status.
    pub warnings: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacedProblem {
    pub resource: String,
    /// The word of its state.
    pub standing: String,
    pub fault: Option<String>,
    /// When it began in this run of the agent.
    pub since: Option<String>,
    /// The file and line that declare the resource.
    pub at: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedPause {
    pub target: String,
    pub by: String,
    pub since: String,
    pub until: String,
    /// Only in [`HostDetails`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The resources of a host, their differences, and its history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostDetails {
    /// The reader is no admin, and gets only what the status and the events of the host show to every member.
    pub is_restricted: bool,
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
    pub pauses: Vec<ReportedPause>,
    /// The files that declare the resources.
    pub modules: Vec<ModuleDetails>,
    /// The worst first, as many as fit into an answer.
    pub resources: Vec<ResourceDetails>,
    pub more_resources: u64,
    /// From and to, as positions in `resources`, and whether the edge notifies.
    pub edges: Vec<(usize, usize, bool)>,
    pub more_edges: u64,
    /// The latest first.
    pub history: Vec<HistoryLine>,
    /// Why the history on disk cannot be read. `history` then has the events of this run.
    pub history_error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ModuleDetails {
    pub file: String,
    /// The number of its resources by the word of their state, including those that do not fit into the answer.
    pub counts: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceDetails {
    pub resource: String,
    /// The word of its state.
    pub standing: String,
    /// The position of its file in [`HostDetails::modules`].
    pub module: usize,
    pub line: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// When the fault began in this run of the agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The resources or the value that it waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// The difference that a pause or `noop` keeps from being repaired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drift: Option<String>,
    /// Who has recently changed it, if it is contested, such as `by cp, cron.service`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed_by: Option<String>,
    /// The difference of its contents, as `plan` shows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diff: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryLine {
    pub time: String,
    /// The type, such as `changed`.
    pub event: String,
    pub text: String,
}
